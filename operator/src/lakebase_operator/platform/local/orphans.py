"""`lakebase-operator local orphans`: runs the SQL of `platform/orphans.py` as the superuser, over the primary's socket."""

from psycopg.conninfo import make_conninfo

from lakebase_operator.door.sockets import pinned_directory
from lakebase_operator.platform.database import DeclarationFailed, ask
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.documents import read_primary
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.platform.orphans import orphans, report


def show_orphans(directory: Directory, *, remove: bool) -> str:
    """Returns the report on orphaned relation files; remove: also removes them.

    Raises: NotReady.
    """
    if running_supervisor(directory.supervisor) is None:
        raise NotReady(f"nothing runs: start it with {directory.up}")
    site, primary = LocalSite(directory, directory.settings()), read_primary(directory)
    try:
        with pinned_directory(site.socket_of(primary)) as host:
            where = make_conninfo(site.superuser_at(primary), host=host)
            found = orphans(lambda database, statements: ask(where, database, statements), remove=remove)
        return report(found, removed=remove)
    except OSError as error:
        raise NotReady(f"{primary} cannot be reached at {site.socket_of(primary)}: {error.strerror}") from error
    except DeclarationFailed as error:
        raise NotReady(str(error)) from error
