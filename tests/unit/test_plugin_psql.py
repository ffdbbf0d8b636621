"""`kubectl lakebase psql`: which words name the namespace, and which go to psql."""

import asyncio
import json
import os
import shlex
import sys
from pathlib import Path

import pytest
from aiohttp import web

from lakebase_testing.api_in_memory import served

PLUGIN = "import sys; from lakebase_operator.plugin.command_line import main; sys.exit(main())"


async def answer(request: web.BaseRequest) -> web.StreamResponse:
    """An API server that has a lakebase `demo` with a primary in every namespace."""
    meta = {"name": "demo", "namespace": request.path.split("/")[-3], "uid": "u", "resourceVersion": "1"}
    return web.json_response({"metadata": meta, "spec": {"bootstrap": {}}, "status": {"primary": "demo-0"}})


@pytest.mark.parametrize(
    ("line", "namespace", "passed_on"),
    [
        ("psql demo -n staging", "staging", ""),
        ("psql demo -nstaging", "staging", ""),
        ("psql demo -n=staging", "staging", ""),
        ("psql demo --namespace staging -- -At", "staging", "-At"),
        ("-n other psql demo -c 'select 1' --namespace=staging -At", "staging", "-c 'select 1' -At"),
        ("psql -n staging demo -c 'select 1'", "staging", "-c 'select 1'"),
        ("psql demo -c 'select 1'", "shop", "-c 'select 1'"),
        ("psql demo -- -n app", "shop", "-n app"),
        ("psql demo -q -- -n app -F --", "shop", "-q -n app -F --"),
        ("psql -- demo -n app", "shop", "-n app"),
        # Without a value, `-n` is psql's --no-readline.
        ("psql demo -n -c 'select 1'", "shop", "-n -c 'select 1'"),
        ("psql demo -nAt", "shop", "-nAt"),
    ],
)
def test_namespace_is_taken_from_anywhere_before_the_double_dash(
    line: str, namespace: str, passed_on: str, tmp_path: Path
) -> None:
    """Regression: `psql demo -n staging` opened a superuser's session in the namespace of the context."""
    (tmp_path / "kubectl").write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / "kubectl").chmod(0o755)

    async def whole() -> list[str]:
        async with served(answer) as access:
            content = {
                "clusters": [{"name": "c", "cluster": {"server": access.configuration.host}}],
                "users": [{"name": "u", "user": {"token": "secret"}}],
                "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u", "namespace": "shop"}}],
                "current-context": "x",
            }
            (tmp_path / "config").write_text(json.dumps(content))
            variables = os.environ | {"KUBECONFIG": str(tmp_path / "config"), "PATH": str(tmp_path)}
            command = [sys.executable, "-c", PLUGIN, *shlex.split(line)]
            process = await asyncio.create_subprocess_exec(*command, env=variables, stdout=asyncio.subprocess.PIPE)
            return (await process.communicate())[0].decode().splitlines()

    words = asyncio.run(whole())

    assert words[:3] == ["exec", "--namespace", namespace]
    assert words[words.index("--dbname") + 2 :] == shlex.split(passed_on)
