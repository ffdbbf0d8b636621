"""The pooler of a local lakebase: its port, and what `up` checks before it declares one."""

import os

from lakebase_operator import naming
from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.installation import installed_pgbouncers
from lakebase_operator.platform.local.state_files import read_manifest
from lakebase_operator.proxy.find_pgbouncer import PgBouncerMissing, find_pgbouncer
from lakebase_operator.resources.site import Port, Role


def pgbouncer_for(directory: Directory, declared: LakebaseCluster) -> str:
    """Returns the path of PgBouncer; empty if no pooler is declared. Raises: NotReady if the pooler could not run."""
    if declared.spec.pooler is None:
        return ""
    name = naming.pooler_service(declared.metadata.name)
    if is_present(directory.of_branch(name).home):
        raise NotReady(f"spec.pooler: the compute of the branch {name} has the pooler's name: delete that branch first")
    try:
        return os.fspath(find_pgbouncer(installed_pgbouncers()))
    except PgBouncerMissing as error:
        raise NotReady(str(error)) from error


def pooler_port(directory: Directory, *, read_only: bool = False) -> int:
    """Returns the port for the pooler's clients. Raises: NotReady if no such pooler is declared."""
    if directory.branch:
        raise NotReady("a branch has no pooler: leave out --pooler")
    declared, apply = read_manifest(directory), directory.command("up -f FILE")
    if declared.spec.pooler is None:
        raise NotReady(
            f"this lakebase has no pooler: add `pooler: {{}}` to the spec of its manifest, and run `{apply}`"
        )
    name = naming.pooler(declared.metadata.name, 0)
    if not read_only:
        return directory.ports.member(name, Role.POOLER)[Port.POSTGRES]
    if not declared.spec.has_read_pooler:
        raise NotReady(f"the pooler has no port for reads: set spec.pooler.readOnly to true, and run `{apply}`")
    return directory.ports.choose([f"{name} {Port.READ_ONLY.value}"])[0]
