"""`kubectl lakebase psql`: a superuser session on the primary."""

import argparse
import sys
from typing import cast

from lakebase_operator.plugin.kubectl import become
from lakebase_operator.plugin.lakebase import Lakebase, NotDone
from lakebase_operator.resources.kubernetes.site import DATA


async def psql(lakebase: Lakebase, arguments: argparse.Namespace) -> int:
    """Replaces this process with `kubectl exec`. psql uses the pod's Unix socket, so it needs no password."""
    primary = (await lakebase.status()).primary
    if not primary:
        raise NotDone("there is no primary")
    # Read the spec without validation: an unrelated mistake in the manifest must not lock the user out.
    bootstrap = cast("dict[str, dict[str, dict[str, str]]]", (await lakebase.find_host())["spec"])["bootstrap"]
    declared = bootstrap.get("initdb") or bootstrap.get("import") or {}
    terminal = ["--stdin", *(["--tty"] if sys.stdin.isatty() else [])]
    command = ["psql", "--host", f"{DATA}/run", "--username", "postgres"]
    command += ["--dbname", declared.get("database", "postgres")]
    become(["exec", "--namespace", lakebase.namespace, *terminal, primary, "--", *command, *arguments.arguments])
