"""Carries out the calls of `_databases.py` with the verbs and targets of the command line."""

import logging
import re
import secrets
import uuid
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from datetime import UTC, datetime
from importlib.util import find_spec
from pathlib import Path
from typing import Self, TypedDict, Unpack

from lakebase._databases import Named
from lakebase._error import Error
from lakebase._event_loop import outside_event_loop
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.cli import values
from lakebase_operator.cli.errors import EXPECTED
from lakebase_operator.cli.local.directories import existing
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.target import FoundBranch, Target, only_lakebase
from lakebase_operator.cli.verbs import branch
from lakebase_operator.cli.verbs.branch_diff import schema_diff
from lakebase_operator.cli.verbs.history import Wanted, read_history
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.customer import Customer, CustomerOutcome, take_back_customer
from lakebase_operator.cli.verbs.undo.outcome import Outcome, why_not_applied
from lakebase_operator.cli.verbs.undo.recover import recover
from lakebase_operator.cli.verbs.undo.revert import take_back
from lakebase_operator.naming import (
    ANNOTATION_IDENTITY,
    ANNOTATION_KEEPS,
    KEEPS_PASSWORDS,
    KEEPS_SERVERS,
    check_cluster_name,
)
from lakebase_operator.platform.history.listing import Listing
from lakebase_operator.platform.local.invocation import FROM_PYTHON
from lakebase_operator.platform.local.known_directories import default_directory
from lakebase_operator.postgres.login import Login
from lakebase_operator.postgres.psql import identifier, literal

_UNNAMED = re.compile("tmp-[0-9a-f]{8}")
_UNNAMED_LIFETIME = "1d"
IS_INTERRUPTED = ContextVar[Callable[[], bool]]("is_interrupted", default=lambda: False)
"""In the fixtures' helper process, which gets no Ctrl-C, tells whether the caller has stopped waiting."""


class _Program(Person):
    """A caller without a terminal. Results are dropped, since they can have a password; progress goes to the log."""

    def tell(self, shown: object) -> None:
        pass

    def remark(self, text: str) -> None:
        logging.getLogger("lakebase").info("%s", text)

    def pause(self) -> None:
        if IS_INTERRUPTED.get()():
            raise KeyboardInterrupt
        super().pause()


class _Choices(TypedDict):
    """The fields of `Choices`, which the caller's process need not import."""

    applies: bool
    skips_conflicts: bool
    trusts_owners: bool
    excepted: tuple[str, ...]
    whole_rows: bool
    kept_columns: tuple[str, ...]
    seconds: float


class Calls:
    """The way to one lakebase. Every method may raise Error."""

    def __init__(self, connect: Callable[[], AbstractContextManager[Target]], poll_seconds: float) -> None:
        self._connect, self._poll_seconds = connect, poll_seconds
        self.lakebase = Named(self._run(lambda host, _: host.name))
        self.annotations: dict[str, str] = {}
        """What branches without a name and an expiry of their own are annotated with."""

    @classmethod
    def local(cls, start: Path, directory: Path | None) -> Self:
        """Finds the lakebase of a directory that is relative to `start`; by default the nearest one, as commands do."""
        root = (default_directory(start) if directory is None else start / directory).absolute()
        return cls(lambda: nullcontext(LocalTarget(existing(root))), poll_seconds=0.03)

    @classmethod
    def kubernetes(cls, name: str, namespace: str | None) -> Self:
        """Finds a LakebaseCluster."""
        if find_spec("kubernetes") is None:
            raise Error(
                "a lakebase on Kubernetes needs the package `kubernetes`: "
                "install the wheel lakebase-client again, with its extra `[kubernetes]`"
            )
        # The client of Kubernetes takes a second to import.
        from lakebase_operator.cli.kubernetes.session import connected
        from lakebase_operator.cli.kubernetes.target import KubernetesTarget

        @contextmanager
        def connect() -> Generator[Target]:
            with connected(namespace) as session:
                session.person.remark = _Program(0).remark
                only_lakebase(target := KubernetesTarget(session, name), "kubernetes()")
                yield target

        _parsed("name", check_cluster_name, name)
        return cls(connect, poll_seconds=0.1)

    def login(self, database: Named, user: str | None = None) -> Login:
        """Returns a login at the lakebase or at a branch; by default the application's."""
        return self._run(lambda host, _: _checked(host, database).login(user=user))

    def dsn(self, database: Named) -> str:
        """Returns the application's login as a URI."""
        return self.login(database).uri

    def is_asleep(self) -> bool:
        """Whether the lakebase sleeps. It is an error if it is stopped."""

        def is_asleep(host: Target, _: Person) -> bool:
            host.check_running()
            return host.read_status().is_asleep

        return self._run(is_asleep)

    def find(self, name: str) -> Named | None:
        """Returns the lakebase's branch of this name, if it has data."""
        name = _parsed("name", values.branch_name, name)
        found = self._run(lambda host, _: _find(host, name))
        return None if found is None or found.is_over else Named(name, found.identity)

    def unnamed(self) -> list[tuple[Named, FoundBranch]]:
        """Returns the declared branches that were made without a name."""

        def find_all(host: Target, _: Person) -> list[tuple[Named, FoundBranch]]:
            names = [entry.name for entry in host.read_status().branches if _UNNAMED.fullmatch(entry.name)]
            return [(Named(name, found.identity), found) for name in names if (found := _find(host, name))]

        return self._run(find_all)

    def create(
        self,
        parent: Named,
        name: str | None,
        *,
        at: str | datetime | None = None,
        lifetime: str | None = None,
        sql: tuple[str, ...] = (),
        superuser_access: bool = False,
        is_temporary: bool = False,
        is_of_seed: bool = False,
        timeout: float,
    ) -> Named:
        """Makes a branch. If the call fails or is interrupted, a branch without a name is deleted.

        is_temporary: the branch is treated like one without a name. is_of_seed: the parent is a test run's own branch, so
        its passwords and foreign servers are those that the tests have set up.
        """
        # A test that gives its branch an expiry wants to keep it beyond the run.
        of_run = self.annotations if is_temporary or (name is None and lifetime is None) else {}
        is_temporary = is_temporary or name is None
        chosen = f"tmp-{secrets.token_hex(4)}" if name is None else _parsed("name", values.branch_name, name)
        made = Named(chosen, str(uuid.uuid4()))
        annotations = {ANNOTATION_IDENTITY: made.identity}
        if is_of_seed:
            annotations[ANNOTATION_KEEPS] = f"{KEEPS_SERVERS},{KEEPS_PASSWORDS}"
        if is_temporary:
            lifetime, annotations = lifetime or _UNNAMED_LIFETIME, annotations | of_run
        lifetime_ms = None if lifetime is None else _parsed("expires_after", values.lifetime_ms, lifetime)
        at = _moment("at", at)
        making = branch.Making(at=at, before=None, parent=parent.name, expires_after=lifetime_ms, on_create_sql=sql)

        def create(host: Target, person: Person) -> None:
            host.check_running()
            _checked(host, parent)
            # What a killed program has left stays declared after its expiry, and would count towards the limit for ever.
            for entry in host.read_status().branches:
                if entry.state is BranchState.EXPIRED and _UNNAMED.fullmatch(entry.name):
                    _delete(host, Named(entry.name), timeout)
            branch.create(
                host,
                person,
                name=made.name,
                timeout=timeout,
                annotations=annotations,
                superuser_access=superuser_access,
                **making,
            )

        try:
            self._run(create)
        except BaseException as failure:
            if is_temporary:
                self._abandon(made, failure)
            raise
        return made

    def _abandon(self, made: Named, failure: BaseException) -> None:
        try:
            if self._run(lambda host, _: _delete(host, made, ANSWER_SECONDS)):
                failure.add_note(
                    f"branch {made.name} was deleted, because it was a temporary branch (no name was given)"
                )
        except Error as error:
            failure.add_note(f"branch {made.name} could not be deleted, and may remain until it expires: {error}")

    def reset(self, it: Named, timeout: float) -> None:
        """As `branch reset`."""
        self._run(
            lambda host, person: branch.reset(
                host, person, name=it.name, timeout=timeout, yes=True, identity=it.identity
            )
        )

    def diff(self, it: Named, database: str | None) -> str:
        """As `branch diff`."""
        return self._run(lambda host, _: schema_diff(host, _checked(host, it).name, database))

    def extend(self, it: Named, duration: str) -> None:
        """As `branch extend`."""
        lifetime_ms = _parsed("duration", values.lifetime_ms, duration)
        self._run(
            lambda host, person: branch.extend(
                host, person, name=it.name, lifetime_ms=lifetime_ms, identity=it.identity
            )
        )

    def delete(self, it: Named, timeout: float) -> None:
        """As `branch delete`, but a missing branch is no error."""
        self._run(lambda host, _: _delete(host, it, timeout))

    def history(
        self,
        it: Named,
        table: str | None,
        database: str | None,
        since: str | datetime | None,
        until: str | datetime | None,
        key: Mapping[str, object] | int | str | uuid.UUID | None,
        rows_min: int | None,
        limit: int,
    ) -> Listing:
        """As `history`."""
        typed = () if key is None else (literal(str(key)),)
        if isinstance(key, Mapping):
            typed = tuple(f"{identifier(column)}={literal(str(value))}" for column, value in key.items())
        rows_min = None if rows_min is None else _parsed("min_rows", values.rows, str(rows_min))
        limit = _parsed("limit", values.entries, str(limit))
        wanted = Wanted(_moment("since", since), _moment("until", until), limit, table, database, typed, rows_min)
        return self._run(lambda host, person: read_history(_checked(host, it), person, wanted))

    def revert(self, it: Named, transactions: Sequence[str], **choices: Unpack[_Choices]) -> Outcome:
        """As `revert`."""
        xids = [_parsed("transaction", values.transaction, each) for each in transactions]
        if not xids:
            raise Error("transaction: give at least one")
        outcome = self._run(lambda host, person: take_back(_checked(host, it), person, xids, _chosen(choices)))
        if choices["applies"] and outcome.reverted_by is None:
            raise Error(why_not_applied(outcome))
        return outcome

    def revert_rows(
        self,
        it: Named,
        conditions: tuple[str, ...],
        to: str | datetime | None,
        before: int | None,
        database: str | None,
        takes_shared: bool,
        **choices: Unpack[_Choices],
    ) -> CustomerOutcome:
        """As `revert --where`."""
        before = None if before is None else _parsed("before", values.transaction, str(before))
        conditions = tuple(_parsed("where", str, each) for each in conditions)
        customer = Customer(conditions, _moment("to", to), before, database, takes_shared)
        outcome = self._run(
            lambda host, person: take_back_customer(_checked(host, it), person, customer, _chosen(choices))
        )
        if choices["applies"] and outcome.reverted_by is None and outcome.tables:
            raise Error(why_not_applied(outcome, outcome.schema))
        return outcome

    def recover(
        self,
        it: Named,
        table: str | None,
        database: str | None,
        at: str | datetime | None,
        before: int | None,
        trusts_owners: bool,
        timeout: float,
    ) -> str:
        """As `recover`; returns the name of the copy."""
        if (table is None and database is None) or (at is None) == (before is None):
            raise Error("specify a table or a database, and exactly one of `at` or `before`")
        at = _moment("at", at)
        before = None if before is None else _parsed("before", values.transaction, str(before))
        return self._run(
            lambda host, person: recover(
                _checked(host, it),
                person,
                table=table,
                database=database,
                at=at,
                before=before,
                trusts_owners=trusts_owners,
                timeout=timeout,
            )
        )

    def _run[Result](self, call: Callable[[Target, Person], Result]) -> Result:
        def run() -> Result:
            before = FROM_PYTHON.set(True)
            try:
                with self._connect() as host:
                    return call(host, _Program(self._poll_seconds))
            except (*EXPECTED, OSError) as error:
                raise Error(str(error)) from error
            finally:
                FROM_PYTHON.reset(before)

        return outside_event_loop(run)


def _find(host: Target, name: str) -> FoundBranch | None:
    found = host.branches.find(name)
    return found if found is not None and found.lakebase == host.name else None


def _checked(host: Target, database: Named) -> Target:
    """Raises: CommandFailed if the branch is gone, also if another one has its name."""
    if database.name != host.name:
        branch.living_branch(host, database.name, database.identity)
    return host.named(database.name)


def _delete(host: Target, it: Named, timeout: float) -> bool:
    """Returns whether the branch was there."""
    found = _find(host, it.name)
    if found is None or (it.identity and found.identity != it.identity):
        return False
    host.check_running()
    host.branches.delete(it.name, timeout)
    return True


def _chosen(choices: _Choices) -> Choices:
    if choices["whole_rows"] and choices["kept_columns"]:
        raise Error("whole_rows is not allowed with keep_columns")
    return Choices(**choices)


def _moment(argument: str, given: str | datetime | None) -> str | None:
    """Returns a moment as it is typed. A `datetime` without a zone is in that of this machine."""
    if isinstance(given, datetime):
        return given.astimezone(UTC).isoformat()
    return None if given is None else _parsed(argument, str, given)


def _parsed[Result](argument: str, parse: Callable[[str], Result], text: object) -> Result:
    if not isinstance(text, str):
        raise Error(f"{argument}: must be a string, as on the command line, not a {type(text).__name__}")
    try:
        return parse(text)
    except ValueError as error:
        raise Error(f"{argument}: {error}") from None
