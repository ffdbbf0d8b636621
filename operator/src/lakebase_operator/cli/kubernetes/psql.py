"""`kubectl lakebase psql`: a superuser session on the primary."""

import sys
import time
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.kubernetes.kubectl import become, inside, read
from lakebase_operator.cli.kubernetes.target import KubernetesTarget, superuser_psql
from lakebase_operator.platform.user_messages import CommandFailed
from lakebase_operator.resources.kubernetes.site import POSTGRES_BIN, PodSite
from lakebase_operator.resources.site import Role

_WAKE_SECONDS = 40
"""Longer than a door holds a client."""


def psql(lakebase: KubernetesTarget, *, passed_on: tuple[str, ...]) -> None:
    """Replaces this process with `kubectl exec`. psql uses the pod's Unix socket, so it needs no password."""
    status = lakebase.read_status()
    primary = _wake(lakebase, status) if status.is_asleep or status.is_waking else status.primary
    if not primary:
        raise CommandFailed("there is no primary")
    # Read the spec without validation: an unrelated mistake in the manifest must not lock the user out.
    bootstrap = cast("dict[str, dict[str, dict[str, str]]]", lakebase.find_host()["spec"])["bootstrap"]
    declared = bootstrap.get("initdb") or bootstrap.get("import") or {}
    terminal = ["--stdin", *(["--tty"] if sys.stdin.isatty() else [])]
    # The first psql on an image's PATH is that of the default major.
    major = status.postgres_major
    program = "psql" if major == POSTGRES_MAJOR else f"{PodSite.postgres_bin_dir(major)}/psql"
    command = superuser_psql(declared.get("database", "postgres"), program=program)
    become(["exec", "--namespace", lakebase.namespace, *terminal, primary, "--", *command, *passed_on])


def _wake(lakebase: KubernetesTarget, status: ClusterStatus) -> str:
    """Connects to the door from a page server's pod, and returns the woken primary. Raises: CommandFailed, ApiFailed."""
    deadline = time.monotonic() + _WAKE_SECONDS
    server = naming.page_server(lakebase.name, status.shards[0].shard)
    knock = [f"{POSTGRES_BIN}/pg_isready", "--host", naming.read_write(lakebase.name), "--username", "postgres"]
    try:
        read(
            [*inside(lakebase.namespace, server, Role.PAGE_SERVER), *knock, "--timeout", str(_WAKE_SECONDS)],
            _WAKE_SECONDS,
        )
    except CommandFailed as error:
        raise CommandFailed(f"it does not wake: {'; '.join(lakebase.read_status().waiting) or error}") from error
    while not (status := lakebase.read_status()).primary:
        if time.monotonic() > deadline:
            raise CommandFailed(f"it does not wake: {'; '.join(status.waiting) or 'does the operator run?'}")
        lakebase.session.person.pause()
    return status.primary
