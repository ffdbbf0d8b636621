"""Keeps a command from writing a manifest that the running operator, which is of another version, would refuse.

An operator refuses a manifest with a field that it does not know, and then plans nothing, not even a failover.
"""

import hashlib
from functools import cache
from pathlib import Path

from lakebase_operator import api
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import OPERATOR, Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.members import MARK
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.supervisor import running_supervisor


def check_operator_version(directory: Directory) -> None:
    """Raises: NotReady if a version with other models of the manifests has started the operator, and that one still runs."""
    wanted, host = directory.supervisor.wanted_member(OPERATOR), directory.host
    if wanted is not None and wanted.revision != operator_revision() and _keeps_running(directory):
        raise NotReady(
            "another version of Lakebase has started this lakebase, and its operator may refuse what this version writes. "
            f"Nothing was changed. Restart the lakebase with `{host.command('down')}`, which keeps the data, and {host.up}"
        )


@cache
def operator_revision() -> str:
    """Returns a digest of the models' source, which `up` records with the operator. Earlier releases recorded an empty text.

    The package's version would not do: all commits between two releases share it.
    """
    digest = hashlib.sha256()
    for file in sorted(Path(api.__file__).parent.rglob("*.py")):
        digest.update(file.read_bytes())
    return digest.hexdigest()


def _keeps_running(directory: Directory) -> bool:
    """Whether the supervisor or the operator runs. Each of them starts the other again."""
    files = directory.supervisor
    if running_supervisor(files) is not None:
        return True
    marks = (files.read_mark(procfs.environment(process.pid).get(MARK, "")) for process in left_behind(files))
    return any(mark is not None and mark[0] == OPERATOR for mark in marks)
