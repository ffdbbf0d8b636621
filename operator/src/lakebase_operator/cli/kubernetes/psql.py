"""`kubectl lakebase psql`: a superuser session on the primary."""

import sys
from typing import cast

from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.cli.foreground import run_in_foreground
from lakebase_operator.cli.kubernetes.kubectl import become, kubectl
from lakebase_operator.cli.kubernetes.target import KubernetesTarget, superuser_psql
from lakebase_operator.cli.verbs.undo.past import READ_ONLY, branch_for_psql
from lakebase_operator.resources.kubernetes.site import PodSite


def psql(lakebase: KubernetesTarget, *, at: str | None, before: int | None, passed_on: tuple[str, ...]) -> int:
    """Replaces this process with `kubectl exec`. psql uses the pod's Unix socket, so it needs no password."""
    if at is None and before is None:
        return become(_arguments(lakebase, passed_on))
    with branch_for_psql(lakebase, lakebase.session.person, at, before) as branch:
        past = KubernetesTarget(lakebase.session, branch.name)
        return run_in_foreground(kubectl(_arguments(past, passed_on, f"PGOPTIONS={READ_ONLY}")))


def _arguments(lakebase: KubernetesTarget, passed_on: tuple[str, ...], *variables: str) -> list[str]:
    status = lakebase.wake()
    # Read the spec without validation: an unrelated mistake in the manifest must not lock the user out.
    bootstrap = cast("dict[str, dict[str, dict[str, str]]]", lakebase.find_host()["spec"])["bootstrap"]
    declared = bootstrap.get("initdb") or bootstrap.get("import") or bootstrap.get("restore") or {}
    terminal = ["--stdin", *(["--tty"] if sys.stdin.isatty() else [])]
    # The first psql on an image's PATH is that of the default major.
    major = status.postgres_major
    program = "psql" if major == POSTGRES_MAJOR else f"{PodSite.postgres_bin_dir(major)}/psql"
    command = superuser_psql(declared.get("database", "postgres"), *variables, program=program)
    return ["exec", "--namespace", lakebase.namespace, *terminal, status.primary, "--", *command, *passed_on]
