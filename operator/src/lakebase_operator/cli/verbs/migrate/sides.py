"""The sessions that one `migrate` command has with the lakebase and with the source."""

import os
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import cached_property

from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.migrate import dumps, record
from lakebase_operator.cli.verbs.migrate.pause import Holder
from lakebase_operator.cli.verbs.migrate.record import Migration, Step
from lakebase_operator.postgres.psql import Database, Session, superuser_at
from lakebase_operator.postgres.settings import UNAUDITED_SETTINGS
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.postgres.source_password import writing
from lakebase_operator.user_messages import CommandFailed, names_text

_SOURCE_IS_OPEN = (Step.PREPARING, Step.COPYING, Step.FOLLOWING, Step.OPEN_BACK)


def own_database(shell: PrimaryShell) -> Database:
    """Returns the lakebase's database `postgres`. Its sessions log no statements, some of which have passwords."""
    return superuser_at(shell, "postgres", "the lakebase", UNAUDITED_SETTINGS)


class Sides:
    """One migration. Each session is opened when it is first used, and ends with the stack."""

    def __init__(self, stack: ExitStack, target: Target, shell: PrimaryShell, *, locks: bool) -> None:
        self._stack, self._locks, self.target, self.shell = stack, locks, target, shell
        self.postgres = own_database(shell)
        self.control = self._open(self.postgres)
        """In the lakebase's database `postgres`."""
        self.migration: Migration
        if locks:
            record.lock(self.control)

    def choose(self, database: str | None) -> None:
        """Sets `migration`: that of this database, or the only one. Raises: CommandFailed."""
        found = [it for it in record.read_all(self.control) if database in (None, it.database)]
        if not found:
            which = f" of {database}" if database else ""
            start = self.target.command("migrate start", "--from", "URL")
            raise CommandFailed(f"{self.target.name} has no migration{which}: `{start}` begins one")
        if found[1:]:
            raise CommandFailed(f"choose a migration with --database: {names_text([it.database for it in found])}")
        self.migration = found[0]
        if self.is_copy:
            return
        kept = self.target.source_password(self.migration.name)
        given = os.environ.get("PGPASSWORD", "") if self.migration.needs_password else ""
        if not kept and self.migration.password:
            self.keep_password(self.migration.password)
        elif password := kept or given:
            self.migration = self.migration.model_copy(update={"password": password, "needs_password": True})
            if self._locks and not self.is_restored:
                self.control.run(writing(self.migration.name, password))

    def keep_password(self, password: str) -> None:
        """Stores the source's password outside of the database, and gives it to the primary."""
        self.target.keep_source_password(self.migration.name, password)
        self.control.run(writing(self.migration.name, password))
        self.migration = self.migration.model_copy(update={"password": password, "needs_password": True})

    def forget(self) -> None:
        """Removes the migration's record, and then the source's password."""
        record.forget(self.control, self.migration)
        if self.migration.needs_password and not self.is_copy:
            self.control.run(writing(self.migration.name, ""))
            self.target.keep_source_password(self.migration.name, None)

    @property
    def undo_advice(self) -> str:
        """The sentence for a restore to a moment during a migration, which may have ended since."""
        undo = self.target.command("restore --undo")
        return (
            "If `migrate finish` had completed before the restore, "
            f"run `{undo}` to recover what was written to the lakebase afterwards: the source does not have those writes"
        )

    @property
    def source(self) -> Database:
        """The database that moves. Raises: CommandFailed if its password is gone."""
        if self.migration.needs_password and not self.migration.password:
            why = (
                f"the migration was interrupted by a restore. {self.undo_advice}. Otherwise: "
                if self.is_restored
                else ""
            )
            raise CommandFailed(f"{why}the source's password is no longer stored, so give it in PGPASSWORD")
        return self.migration.source

    def command(self, verb: str) -> str:
        """Returns the command line of a verb such as `migrate finish` for the chosen migration."""
        return self.target.command(verb, f"--database={self.migration.database}")

    def advance(self, step: Step, **changes: object) -> None:
        """Stores the next step."""
        self.migration = self.migration.model_copy(update={"step": step, **changes})
        record.save(self.control, self.migration)

    def dump_source(self) -> str:
        """Returns the source's schema, also if it admits no users any more. Raises: CommandFailed."""
        admission = None if self.migration.step in _SOURCE_IS_OPEN else self.source_holder.admitting_dump
        return dumps.dump_schema(self.shell, self.source, admission)

    def close(self) -> None:
        """Ends all sessions."""
        self._stack.close()

    @property
    def is_copy(self) -> bool:
        """Whether this is a branch, or was restored from a backup, of the lakebase that migrates."""
        identity = self.target.read_status().identity
        is_branch = self.target.name != self.target.host_name
        return is_branch or identity is None or identity.cluster != self.migration.lakebase

    @property
    def is_restored(self) -> bool:
        """Whether a restore or an upgrade has replaced the state in which the migration began."""
        identity = self.target.read_status().identity
        return identity is None or identity.branch != self.migration.branch

    @cached_property
    def here(self) -> Session:
        """In the lakebase's database."""
        session = self._open(self.postgres.named(self.migration.database))
        if self._locks:
            record.lock(session)
        return session

    @cached_property
    def there(self) -> Session:
        """In the source's database, also if it admits no users any more."""
        if self.migration.step in _SOURCE_IS_OPEN:
            return self._open(self.source)
        return self._stack.enter_context(self.source_holder.enter(self.source))

    @cached_property
    def beside_source(self) -> Session:
        """In another database of the source."""
        return self._open(self.maintenance)

    @cached_property
    def source_holder(self) -> Holder:
        """Pauses and opens the source's database."""
        return Holder(self.shell, self.maintenance, self.migration.source_database, self.beside_source)

    @cached_property
    def own_holder(self) -> Holder:
        """Pauses and opens the lakebase's database."""
        return Holder(self.shell, self.postgres, self.migration.database, self._open(self.postgres))

    @property
    def maintenance(self) -> Database:
        """Another database of the source."""
        return self.source.named(self.migration.maintenance_database)

    def _open(self, database: Database) -> Session:
        return self._stack.enter_context(Session(self.shell, database))


@contextmanager
def connected(target: Target, *, locks: bool = True) -> Generator[Sides]:
    """Connects to the primary. locks: keeps other `migrate` commands out. Raises: CommandFailed."""
    with target.primary_shell() as shell, ExitStack() as stack:
        yield Sides(stack, target, shell, locks=locks)
