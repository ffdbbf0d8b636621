"""Throw-away branches of earlier moments. A killed command leaves them behind, and they expire."""

import re
import secrets
import signal
import threading
from collections.abc import Generator, Sequence
from contextlib import ExitStack, contextmanager

from lakebase_operator.cli.deadline import WithoutProgress
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.branch import await_ready, branch_manifest
from lakebase_operator.cli.verbs.history import find_target
from lakebase_operator.cli.verbs.undo.sessions import PAST, connect
from lakebase_operator.user_messages import CommandFailed

READ_ONLY = "-c default_transaction_read_only=on"
"""For PGOPTIONS."""

_NAME = re.compile("past-[0-9a-f]{8}")
_READY_SECONDS = WithoutProgress(600)


@contextmanager
def branch_for_psql(target: Target, person: Person, at: str | None, before: int | None) -> Generator[Target]:
    """Yields a branch of the moment that `--at` or `--before` names. Raises: CommandFailed."""
    moment = typed_moment(target, person, at, before)
    with past_branches(target, person, [moment], _READY_SECONDS, lifetime="1h") as (branch,):
        person.remark(
            f"this session is on a temporary copy of {target.name} as of that moment. "
            "It is read-only by default, and whatever you write to it is discarded when psql ends"
        )
        yield branch


def typed_moment(target: Target, person: Person, at: str | None, before: int | None) -> str:
    """Returns the moment as manifests have it. Raises: CommandFailed."""
    target.check_running()
    return find_target(target.page_servers, person, "--at", (at or "") if before is None else before)


@contextmanager
def past_branches(
    target: Target,
    person: Person,
    moments: Sequence[str],
    seconds: float,
    lifetime: str = "6h",
    parents: Sequence[Target] = (),
) -> Generator[list[Target]]:
    """Yields a ready branch for each moment, and deletes them: also after an error, Ctrl-C or SIGTERM. Raises: CommandFailed.

    parents: for each moment, the lakebase or branch whose history has it; by default the target.
    """
    parents = parents or [target] * len(moments)
    host = target.named(target.host_name)
    for entry in host.read_status().branches:
        if _NAME.fullmatch(entry.name) and (found := host.branches.find(entry.name)) is not None and found.is_over:
            _delete(host, person, entry.name)
    spec = {
        "cluster": host.name,
        "expiresAfter": lifetime,
        # A vacuum would remove the traces by which `revert` finds a transaction's rows.
        "postgres": {"parameters": {"autovacuum": "off"}},
    }
    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler))

        def declare(parent: Target, moment: str, *statements: str) -> str:
            name = f"past-{secrets.token_hex(4)}"
            stack.callback(_delete, host, person, name)
            origin = {"parent": None if parent.name == host.name else parent.name, "at": moment or None}
            host.branches.create(branch_manifest(name, {**spec, **origin, "onCreateSQL": list(statements)}))
            return name

        names = list(map(declare, parents, moments))
        for index, moment in enumerate(moments):
            await_ready(host.branches, person, names[index], seconds)
            if _has_prepared_transactions(host.named(names[index])):
                # Their locks would block the reading. A branch with any statement rolls them back, at the cost of a restart.
                _delete(host, person, names[index])
                names[index] = declare(parents[index], moment, "SELECT 1")
        for name in names:
            await_ready(host.branches, person, name, seconds)
        yield [host.named(name) for name in names]


def _has_prepared_transactions(branch: Target) -> bool:
    with branch.primary_shell() as shell, connect(shell, "postgres", PAST) as session:
        return session.holds("EXISTS (TABLE pg_prepared_xacts)")


def _delete(host: Target, person: Person, name: str) -> None:
    try:
        if host.branches.find(name) is not None:
            host.branches.mark_deleted(name)
    except CommandFailed as error:
        person.remark(f"could not delete the temporary branch {name}, which will expire by itself: {error}")
