"""`lakebase-operator local reshard`: sets `spec.pageServers.shards` in the stored manifest, and shows the progress."""

import time

from rich.console import Console

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.documents import read_manifest, read_status
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.progress import Progress
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.platform.local.up import declare
from lakebase_operator.platform.reshard import NotResharded, ShardsWish, counts_to_declare

_POLL_SECONDS = 0.02


def change_shards(directory: Directory, count: int, timeout_seconds: float) -> str:
    """Declares the number of page servers, shows the progress until that is in force, and returns the message for the user.

    Raises: NotReady.
    """
    if running_supervisor(directory.supervisor) is None:
        raise NotReady(f"nothing runs: start it with {directory.up}")
    known, text = read_manifest(directory), ""
    deadline = time.monotonic() + timeout_seconds
    try:
        with Progress(Console(highlight=False)) as progress:
            for each in counts_to_declare(known.spec.page_servers, _status(directory), count):
                page_servers = known.spec.page_servers.model_copy(update={"shards": each})
                spec = known.spec.model_copy(update={"page_servers": page_servers})
                wish = ShardsWish(each, declare(directory, known.model_copy(update={"spec": spec})), deadline)
                while not (text := wish.confirmation(status := _status(directory), time.monotonic())):
                    progress.show(status)
                    time.sleep(_POLL_SECONDS)
    except NotResharded as error:
        raise NotReady(str(error)) from error
    return text


def _status(directory: Directory) -> ClusterStatus:
    stored = read_status(directory)
    return stored.status if stored is not None else ClusterStatus()
