"""`kubectl lakebase psql`: which words name the namespace, which go to psql, and how it wakes a lakebase."""

import shlex
from collections.abc import Sequence
from pathlib import Path

import pytest
from aiohttp import web

from lakebase_operator.cli.plugin import main
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.api_in_memory import as_current_cluster


async def answer(request: web.BaseRequest) -> web.StreamResponse:
    """An API server that has a lakebase `demo`, restored from a backup and with a primary, in every namespace."""
    meta = {"name": "demo", "namespace": request.path.split("/")[-3], "uid": "u", "resourceVersion": "1"}
    spec = {"bootstrap": {"restore": {"from": "s3://backups/demo", "database": "shop"}}}
    return web.json_response({"metadata": meta, "spec": spec, "status": {"primary": "demo-0"}})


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
        ("psql demo --superuser -h x --help", "shop", "-h x --help"),
        ("psql demo -nAt", "shop", "-nAt"),
    ],
)
def test_namespace_is_taken_from_anywhere_before_the_double_dash(
    line: str, namespace: str, passed_on: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: `psql demo -n staging` opened a superuser's session in the namespace of the context. After a restore from a
    backup, the session was in the database `postgres`.
    """
    words: list[str] = []
    monkeypatch.setattr("lakebase_operator.cli.kubernetes.psql.become", words.extend)

    with as_current_cluster(answer, tmp_path, monkeypatch):
        main(shlex.split(line))

    assert words[:3] == ["exec", "--namespace", namespace]
    assert "PGDATABASE=shop" in words
    assert words[words.index("--username") + 2 :] == shlex.split(passed_on)


@pytest.mark.parametrize(
    ("error", "knocks", "status"),
    [
        ('Error from server (NotFound): pods "demo-ps-0" not found', 2, 0),
        ('error: Internal error occurred: unable to upgrade connection: container not found ("pageserver")', 2, 0),
        ('Error from server (Forbidden): pods "demo-ps-0" is forbidden: User "u" cannot create resource', 1, 1),
    ],
)
def test_a_page_server_that_has_just_gone_is_waited_for(
    error: str, knocks: int, status: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The command knocks from a page server's pod. Regression: it failed if storage fell asleep at that moment."""
    tries: list[Sequence[str]] = []
    shard = {"shard": 0, "begin": 0, "end": 1 << 32, "generation": 1}

    async def asleep(request: web.BaseRequest) -> web.StreamResponse:
        meta = {"name": "demo", "namespace": request.path.split("/")[-3], "uid": "u", "resourceVersion": "1"}
        said = {"primary": "demo-0"} if tries[1:] else {"sleep": {"phase": "asleep", "sinceMs": 1}, "shards": [shard]}
        return web.json_response({"metadata": meta, "spec": {"bootstrap": {}}, "status": said})

    def kubectl(arguments: Sequence[str], _seconds: float) -> str:
        tries.append(arguments)
        if not tries[1:]:
            raise CommandFailed(f"kubectl exec: {error}")
        return ""

    monkeypatch.setattr("lakebase_operator.cli.kubernetes.target.read", kubectl)
    monkeypatch.setattr("lakebase_operator.cli.kubernetes.psql.become", list[str]().extend)

    with as_current_cluster(asleep, tmp_path, monkeypatch):
        assert (main(["psql", "demo"]), len(tries)) == (status, knocks)
