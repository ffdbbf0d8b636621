"""What `revert` asks the history about transactions. A branch's history begins with the branch, and its parent has the rest."""

from collections.abc import Collection
from dataclasses import dataclass

from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.history import search
from lakebase_operator.cli.verbs.past_wal import PastWal
from lakebase_operator.cli.verbs.undo.written import blocks_in_log
from lakebase_operator.platform.history.catalog import Catalog
from lakebase_operator.platform.history.servers import End, Servers
from lakebase_operator.platform.history.table_files import changed_parts, read_parts
from lakebase_operator.platform.history.xid_and_restore_point import find_commit
from lakebase_operator.user_messages import CommandFailed

_WAL_BYTES_MAX = 1 << 40
"""A rewrite with more WAL is not read to its start, and counts as a writer of its rows."""


@dataclass(frozen=True)
class Timeline:
    """The history of a lakebase or a branch, back to a transaction's commit."""

    stretches: tuple[tuple[Target, int], ...]
    """The target, then as many of its ancestors as are needed, each with the position after which its stretch begins."""
    end: End
    """The commit."""

    def holder(self, lsn: int) -> Target:
        """Returns the lakebase or the branch whose own history has the commit record that ends at this position."""
        return next(target for target, begin in self.stretches if lsn > begin)

    def ends(self, xids: Collection[int]) -> dict[int, End]:
        """Returns the commits of those transactions and subtransactions that did not end before `end`. Raises: CommandFailed."""

        async def ask(servers: Servers) -> dict[int, End]:
            await servers.extent(servers.first)
            return await servers.ends(dict.fromkeys(xids, 0))

        found: dict[int, End] = {}
        for target, _ in self.stretches:
            for xid, end in search(target.page_servers, ask).items():
                if end.committed and end.lsn >= self.end.lsn and self.holder(end.lsn) is target:
                    found.setdefault(xid, end)
        return found

    def has_rewritten(self, end: End, database: int, table: int) -> bool:
        """Whether a transaction copied a table's rows to a new file. TRUNCATE does not. Raises: CommandFailed."""
        return bool(self._rewritten_files(end, database, table))

    def has_only_rewritten(self, end: End, database: int, table: int) -> bool:
        """Whether a transaction rewrote a table, and its WAL shows that it updated and deleted no row there.

        Raises: CommandFailed, or Unreadable if the WAL is gone.
        """
        if not (files := self._rewritten_files(end, database, table)):
            return False
        with self.holder(end.lsn).primary_shell() as shell, PastWal(shell) as wal:
            blocks = blocks_in_log(wal, end, database, _WAL_BYTES_MAX, with_inserts=False)
        return blocks is not None and files.isdisjoint(blocks)

    def _rewritten_files(self, end: End, database: int, table: int) -> set[int]:
        """Returns the table's files before and after the transaction; none unless that rewrote the table."""

        async def ask(servers: Servers) -> set[int]:
            for name in servers.names:
                await servers.extent(name)
            catalog = Catalog(servers, database, end.lsn)
            before, after = [await read_parts(catalog, table, visible) for visible in (catalog.before, catalog.after)]
            is_rewritten = (await changed_parts(catalog, table, before, after)).get(table) == "rewrote"
            return {before[table].file, after[table].file} if is_rewritten else set()

        return search(self.holder(end.lsn).page_servers, ask)


def find_timeline(target: Target, transaction: int) -> tuple[Timeline, str]:
    """Returns the history since a transaction's commit, and a sentence about the commit. Raises: CommandFailed."""
    try:
        end, committed = search(target.page_servers, lambda servers: find_commit(servers, transaction))
    except CommandFailed as error:
        if target.name == target.host_name:
            raise
        return _find_in_parent(target, transaction, error)
    return Timeline(((target, 0),), end), committed


def _find_in_parent(branch: Target, transaction: int, error: CommandFailed) -> tuple[Timeline, str]:
    """Raises: the branch's own `error` if it has not inherited the transaction."""
    host = branch.named(branch.host_name)
    entry = next((it for it in host.read_status().branches if it.name == branch.name), None)
    if entry is None or not entry.lsn:
        raise error
    parent, begin = host.named(entry.parent or host.name), parse_lsn(entry.lsn)
    try:
        inherited, committed = find_timeline(parent, transaction)
    except CommandFailed as other:
        raise CommandFailed(
            f"{error}\nThe history of {branch.name} begins when it was made of {parent.name}, where the search gave: {other}"
        ) from other
    if inherited.end.lsn > begin:
        raise error
    if host.branches.read(branch.name).spec.on_create_sql:
        raise CommandFailed(
            f"{committed}, before the branch {branch.name} was made. Its earlier rows would bypass the branch's onCreateSQL, "
            f"which may mask data: use a branch without onCreateSQL, or run `{parent.command('revert', transaction)}`"
        )
    return Timeline(((branch, begin), *inherited.stretches), inherited.end), committed
