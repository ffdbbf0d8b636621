"""Throw-away branches of earlier moments. A killed command leaves them behind, and they expire."""

import re
import secrets
import signal
import threading
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Self

from lakebase_operator.cli.deadline import WithoutProgress
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import FoundBranch, Target
from lakebase_operator.cli.verbs.branch import await_ready, branch_manifest
from lakebase_operator.cli.verbs.history import find_target
from lakebase_operator.cli.verbs.undo.sessions import PAST, connect
from lakebase_operator.naming import ANNOTATION_KEEPS, KEEPS_JOBS, KEEPS_SERVERS
from lakebase_operator.resources.held_jobs import NO_FOREIGN_TABLES, NO_WORKERS
from lakebase_operator.user_messages import CommandFailed

READ_ONLY = "-c default_transaction_read_only=on"
"""For PGOPTIONS."""

_NAME = re.compile("past-[0-9a-f]{8}")
_READY_SECONDS = WithoutProgress(600)
_LIFETIME_HOURS = 6
_KEPT_MS_MAX = 3_600_000
"""A branch with more time left is in use, or was left by a killed command."""
_ANY_STATEMENT = "SELECT 1"


@contextmanager
def branch_for_psql(target: Target, person: Person, at: str | None, before: int | None) -> Generator[Target]:
    """Yields a branch of the moment that `--at` or `--before` names. Raises: CommandFailed."""
    moment = typed_moment(target, person, at, before)
    with ThrowAways(target, person, _READY_SECONDS, lifetime="1h") as branches:
        branch = branches.ready(branches.declare(target, moment, is_for_person=True))
        person.remark(
            f"this session is on a temporary copy of {target.name} as of that moment. "
            "It is read-only by default, and whatever you write to it is discarded when psql ends"
        )
        yield branch


def typed_moment(target: Target, person: Person, at: str | None, before: int | None, option: str = "--at") -> str:
    """Returns the moment as manifests have it. Raises: CommandFailed."""
    target.check_running()
    return find_target(target.page_servers, person, option, (at or "") if before is None else before)


@contextmanager
def past_branches(
    target: Target,
    person: Person,
    moments: Sequence[str],
    seconds: float,
    parents: Sequence[Target] = (),
) -> Generator[list[Target]]:
    """Yields a ready branch for each moment, and deletes them: also after an error, Ctrl-C or SIGTERM. Raises: CommandFailed.

    parents: for each moment, the lakebase or branch whose history has it; by default the target.
    """
    with ThrowAways(target, person, seconds) as branches:
        declared = list(map(branches.declare, parents or [target] * len(moments), moments, strict=True))
        yield list(map(branches.ready, declared))


@dataclass
class Declared:
    """A throw-away branch. It gets another name if it must be made again."""

    name: str
    make_again: Callable[[], str] | None = None
    """Declares it with a statement. None once it is known to have no prepared transactions."""


class ThrowAways:
    """Makes branches, and deletes them on exit: also after an error, Ctrl-C or SIGTERM. Every method may raise CommandFailed."""

    def __init__(self, target: Target, person: Person, seconds: float, lifetime: str = f"{_LIFETIME_HOURS}h") -> None:
        """seconds: to wait for each branch."""
        self.person, self._host, self._seconds = person, target.named(target.host_name), seconds
        self._lifetime, self._stack, self._names = lifetime, ExitStack(), set[str]()

    def __enter__(self) -> Self:
        for name, found in self._existing():
            if found.is_over:
                _delete(self._host, self.person, name)
        if threading.current_thread() is threading.main_thread():
            self._stack.callback(
                signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler)
            )
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def declare(
        self, parent: Target, moment: str, annotations: Mapping[str, str] | None = None, *, is_for_person: bool = False
    ) -> Declared:
        """Lets a branch start, without waiting for it. parent: the lakebase or branch whose history has the moment.

        is_for_person: a person's SQL will run in it, so its foreign servers are disconnected. Otherwise they stay as they were,
        to be compared or copied, and a setting forbids the use of foreign tables.
        """
        keeps = KEEPS_JOBS if is_for_person else f"{KEEPS_JOBS},{KEEPS_SERVERS}"
        annotations = {**(annotations or {}), ANNOTATION_KEEPS: keeps}
        spec = {
            "cluster": self._host.name,
            "parent": self._parent_name(parent),
            "at": moment or None,
            "expiresAfter": self._lifetime,
            # A vacuum would remove the traces by which `revert` finds a transaction's rows.
            "postgres": {
                "parameters": {"autovacuum": "off", **NO_WORKERS, **({} if is_for_person else NO_FOREIGN_TABLES)}
            },
        }

        def create(*statements: str) -> str:
            name = self._own(f"past-{secrets.token_hex(4)}")
            self._host.branches.create(branch_manifest(name, {**spec, "onCreateSQL": list(statements)}, annotations))
            return name

        return Declared(create(), lambda: create(_ANY_STATEMENT))

    def ready(self, branch: Declared) -> Target:
        """Waits until the branch accepts sessions."""
        await_ready(self._host.branches, self.person, branch.name, self._seconds)
        make_again, branch.make_again = branch.make_again, None
        if make_again and _has_prepared_transactions(self._host.named(branch.name)):
            # Their locks would block the reading. A branch with any statement rolls them back, at the cost of a restart.
            self.delete(branch)
            branch.name = make_again()
            await_ready(self._host.branches, self.person, branch.name, self._seconds)
        return self._host.named(branch.name)

    def delete(self, branch: Declared) -> None:
        """Deletes a branch before the exit. A failure is only a remark."""
        self._names.discard(branch.name)
        _delete(self._host, self.person, branch.name)

    def keep(self, branch: Declared, minutes: int) -> None:
        """Lets a branch outlive this command, and expire so many minutes from now."""
        self._expire(branch.name, minutes)
        self._names.discard(branch.name)

    def kept(self, annotation: str) -> list[str]:
        """Returns the branches with this annotation that commands have kept and that none uses now, the newest first."""
        names: list[str] = []
        for name, found in sorted(self._existing(), key=lambda it: -it[1].created_ms):
            if annotation in found.annotations and name not in self._names:
                # Another command may have deleted it just now.
                with suppress(CommandFailed):
                    ends_ms = found.created_ms + (self._host.branches.read(name).spec.expires_after or 0)
                    names += [name] * (0 < ends_ms - self.person.now_ms() <= _KEPT_MS_MAX)
        return names

    def take_over(self, name: str, parent: Target, annotations: Mapping[str, str]) -> Declared | None:
        """Treats a kept branch as this command's own, if `declare` has made it of this parent with these annotations."""
        if (found := self._host.branches.find(name)) is None or not annotations.items() <= found.annotations.items():
            return None
        spec = self._host.branches.read(name).spec
        if (spec.parent or None) != self._parent_name(parent) or set(spec.on_create_sql) - {_ANY_STATEMENT}:
            return None
        self._expire(self._own(name), _LIFETIME_HOURS * 60)
        return Declared(name)

    def _own(self, name: str) -> str:
        self._names.add(name)
        self._stack.callback(lambda: name in self._names and self.delete(Declared(name)))
        return name

    def _expire(self, name: str, minutes: int) -> None:
        if (found := self._host.branches.find(name)) is not None:
            age_seconds = max(0, self.person.now_ms() - found.created_ms) // 1000
            self._host.branches.set_expiry(name, (age_seconds + minutes * 60) * 1000)

    def _parent_name(self, parent: Target) -> str | None:
        return None if parent.name == self._host.name else parent.name

    def _existing(self) -> list[tuple[str, FoundBranch]]:
        names = (entry.name for entry in self._host.read_status().branches if _NAME.fullmatch(entry.name))
        return [(name, found) for name in names if (found := self._host.branches.find(name)) is not None]


def _has_prepared_transactions(branch: Target) -> bool:
    with branch.primary_shell() as shell, connect(shell, "postgres", PAST) as session:
        return session.holds("EXISTS (TABLE pg_prepared_xacts)")


def _delete(host: Target, person: Person, name: str) -> None:
    try:
        if host.branches.find(name) is not None:
            host.branches.mark_deleted(name)
    except CommandFailed as error:
        person.remark(f"could not delete the temporary branch {name}, which will expire by itself: {error}")
