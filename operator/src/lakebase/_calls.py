"""Carries out the calls of `_databases.py` with the verbs and targets of the command line."""

import asyncio
import logging
import re
import secrets
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Self, TypeVar

from lakebase._error import Error
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.cli import values
from lakebase_operator.cli.errors import EXPECTED
from lakebase_operator.cli.local.directories import existing
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.cli.verbs import branch
from lakebase_operator.cli.verbs.branch_diff import schema_diff
from lakebase_operator.cli.verbs.undo.recover import recover
from lakebase_operator.cli.verbs.undo.revert import Outcome, take_back, why_not_applied
from lakebase_operator.naming import check_cluster_name

_Result = TypeVar("_Result")

_UNNAMED = re.compile("tmp-[0-9a-f]{8}")
_UNNAMED_LIFETIME = "1d"


class _Program(Person):
    """A caller without a terminal. Results are dropped, since they can have a password; progress goes to the log."""

    def tell(self, shown: object) -> None:
        pass

    def remark(self, text: str) -> None:
        logging.getLogger("lakebase").info("%s", text)


class Calls:
    """The way to one lakebase. Every method may raise Error."""

    def __init__(self, connect: Callable[[], AbstractContextManager[Target]], poll_seconds: float) -> None:
        self._connect, self._poll_seconds = connect, poll_seconds
        self.lakebase = self._run(lambda host, _: host.name)

    @classmethod
    def local(cls, root: Path) -> Self:
        """Finds the lakebase of a directory."""
        return cls(lambda: nullcontext(LocalTarget(existing(root))), poll_seconds=0.03)

    @classmethod
    def kubernetes(cls, name: str, namespace: str | None) -> Self:
        """Finds a LakebaseCluster."""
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

    def dsn(self, name: str) -> str:
        """Returns the URI of the lakebase or of a branch."""
        return self._run(lambda host, _: host.named(name).login().uri)

    def exists(self, name: str) -> bool:
        """Whether the lakebase has such a branch, with data."""
        name = _parsed("name", values.branch_name, name)
        found = self._run(lambda host, _: host.branches.find(name))
        return found is not None and found.lakebase == self.lakebase and not found.is_over

    def create(
        self, parent: str, name: str | None, at: str | None, lifetime: str | None, sql: tuple[str, ...], timeout: float
    ) -> str:
        """Makes a branch, and returns its name."""
        if name is None:
            name, lifetime = f"tmp-{secrets.token_hex(4)}", lifetime or _UNNAMED_LIFETIME
        name = _parsed("name", values.branch_name, name)
        lifetime_ms = None if lifetime is None else _parsed("expires_after", values.lifetime_ms, lifetime)
        at = None if at is None else _parsed("at", str, at)
        making = branch.Making(at=at, before=None, parent=parent, expires_after=lifetime_ms, on_create_sql=sql)

        def create(host: Target, person: Person) -> None:
            host.check_running()
            # What a killed program has left stays declared after its expiry, and would count towards the limit for ever.
            for entry in host.read_status().branches:
                if entry.state is BranchState.EXPIRED and _UNNAMED.fullmatch(entry.name):
                    _delete(host, entry.name, timeout)
            branch.create(host, person, name=name, timeout=timeout, **making)

        self._run(create)
        return name

    def reset(self, name: str, timeout: float) -> None:
        """As `branch reset`."""
        self._run(lambda host, person: branch.reset(host, person, name=name, timeout=timeout))

    def diff(self, name: str, database: str | None) -> str:
        """As `branch diff`."""
        return self._run(lambda host, _: schema_diff(host, name, database))

    def extend(self, name: str, duration: str) -> None:
        """As `branch extend`."""
        lifetime_ms = _parsed("duration", values.lifetime_ms, duration)
        self._run(lambda host, person: branch.extend(host, person, name=name, lifetime_ms=lifetime_ms))

    def delete(self, name: str, timeout: float) -> None:
        """As `branch delete`, but a missing branch is no error."""
        self._run(lambda host, _: _delete(host, name, timeout))

    def revert(
        self,
        name: str,
        transaction: int,
        applies: bool,
        skips_conflicts: bool,
        excepted: tuple[str, ...],
        timeout: float,
    ) -> Outcome:
        """As `revert`."""
        xid = _parsed("transaction", values.transaction, str(transaction))
        outcome = self._run(
            lambda host, person: take_back(host.named(name), person, xid, applies, skips_conflicts, excepted, timeout)
        )
        if applies and outcome.reverted_by is None:
            raise Error(why_not_applied(outcome))
        return outcome

    def recover(
        self, name: str, table: str | None, database: str | None, at: str | None, before: int | None, timeout: float
    ) -> str:
        """As `recover`; returns the name of the copy."""
        if (table is None and database is None) or (at is None) == (before is None):
            raise Error("name a table or a database, and the moment by either `at` or `before`")
        at = None if at is None else _parsed("at", str, at)
        before = None if before is None else _parsed("before", values.transaction, str(before))
        return self._run(
            lambda host, person: recover(
                host.named(name), person, table=table, database=database, at=at, before=before, timeout=timeout
            )
        )

    def _run(self, call: Callable[[Target, Person], _Result]) -> _Result:
        def run() -> _Result:
            try:
                with self._connect() as host:
                    return call(host, _Program(self._poll_seconds))
            except (*EXPECTED, OSError) as error:
                raise Error(str(error)) from error

        if not _is_in_event_loop():
            return run()
        # The targets run event loops of their own, and a thread can have only one.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(run).result()


def _delete(host: Target, name: str, timeout: float) -> None:
    if (found := host.branches.find(name)) is not None and found.lakebase == host.name:
        host.check_running()
        host.branches.delete(name, timeout)


def _parsed(argument: str, parse: Callable[[str], _Result], text: object) -> _Result:
    if not isinstance(text, str):
        raise Error(f"{argument}: write a text, as on the command line, not a {type(text).__name__}")
    try:
        return parse(text)
    except ValueError as error:
        raise Error(f"{argument}: {error}") from None


def _is_in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
