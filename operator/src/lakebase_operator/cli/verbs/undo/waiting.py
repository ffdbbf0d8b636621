"""Keeps a revert that waits for a lock from stalling the application with the locks that it already has.

The superuser's session watches the one that writes. If that is stuck, it is ended, and the revert starts again when the blockers
have finished. A `lock_timeout` could do neither: it does not know who waits for the revert, nor for whom the revert has waited.
"""

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.undo.logins import Confined
from lakebase_operator.platform.history.catalog import printable
from lakebase_operator.postgres.psql import Session, literal
from lakebase_operator.user_messages import CommandFailed

_STALLING_SECONDS = 0.5
"""After so long a wait, the revert gives way to a session that waits for it. PostgreSQL looks for deadlocks after 1 s."""
_STUCK_SECONDS = 5
"""After so long, it gives way anyhow: NOWAIT and SKIP LOCKED do not show as waiting."""
_BLOCKER_SECONDS = 30
"""So long the command waits for the blockers, without any lock. Then it fails."""
_ATTEMPTS_MAX = 5
"""If it is blocked so often, the command fails."""
# Autovacuum gives way by itself, after 1 s. `pg_blocking_pids` has 0 for a prepared transaction, and `pg_locks` null.
_BLOCKERS = f"""
WITH stuck AS MATERIALIZED (
  SELECT own.pid, pg_blocking_pids(own.pid) AS blockers, extract(epoch FROM clock_timestamp() - waitstart) AS seconds
  FROM pg_stat_activity own JOIN pg_locks USING (pid) WHERE usename = '{{role}}' AND NOT granted
)
SELECT DISTINCT virtualtransaction AS transaction, CASE WHEN l.pid IS NULL THEN 'a prepared transaction (see pg_prepared_xacts)'
  ELSE format('process %s (%s)', l.pid, concat_ws(', ', 'user ' || a.usename, 'application ' || nullif(a.application_name, ''),
    a.state, 'transaction open for ' || extract(epoch FROM now() - a.xact_start)::int8 || ' s')) END AS description
FROM stuck JOIN pg_locks l ON coalesce(l.pid, 0) = ANY (blockers) LEFT JOIN pg_stat_activity a ON a.pid = l.pid
WHERE seconds > {_STUCK_SECONDS} OR seconds > {_STALLING_SECONDS} AND a.backend_type IS DISTINCT FROM 'autovacuum worker'
  AND EXISTS (SELECT FROM pg_stat_activity w WHERE w.wait_event_type = 'Lock' AND stuck.pid = ANY (pg_blocking_pids(w.pid)))
"""


@dataclass(frozen=True)
class _Blocker:
    transaction: str
    """`virtualtransaction` in `pg_locks`."""
    description: str


class _Blocked(Exception):
    """The revert's session was ended, because it waited for these."""

    def __init__(self, blockers: Sequence[_Blocker]) -> None:
        super().__init__(printable(", ".join(dict.fromkeys(it.description for it in blockers)).encode()))
        self.transactions = [it.transaction for it in blockers]


def until_unblocked[Result](person: Person, superuser: Session, attempt: Callable[[], Result]) -> Result:
    """Repeats an attempt that has given way in `giving_way`. Raises: CommandFailed."""
    attempts = 0
    while True:
        try:
            return attempt()
        except _Blocked as blocked:
            attempts += 1
            if attempts == _ATTEMPTS_MAX or not _await_end(person, superuser, blocked):
                raise CommandFailed(
                    f"the revert needs a lock that is held by {blocked}: run the command again when that transaction has ended"
                ) from None


@contextmanager
def giving_way(superuser: Session, live: Confined) -> Generator[None]:
    """Ends `live` and the attempt if a statement is stuck. `superuser` must be idle while `live` works."""
    own = f"FROM pg_stat_activity WHERE usename = '{live.role}'"

    def look() -> None:
        if superuser.holds(f"EXISTS (SELECT {own} AND wait_event_type = 'Lock')") and (
            blockers := superuser.rows(_Blocker, _BLOCKERS.format(role=live.role))
        ):
            superuser.run(f"SELECT pg_terminate_backend(pid) {own}")
            raise _Blocked(blockers)

    live.while_waiting = look
    try:
        yield
    finally:
        live.while_waiting = None


def _await_end(person: Person, superuser: Session, blocked: _Blocked) -> bool:
    """Returns whether the blockers have ended in time."""
    person.remark(f"waiting for {blocked}. The revert holds no locks meanwhile")
    locks = f"SELECT FROM pg_locks WHERE virtualtransaction IN ({', '.join(map(literal, blocked.transactions))})"
    deadline = person.seconds() + _BLOCKER_SECONDS
    while superuser.holds(f"EXISTS ({locks})"):
        if person.seconds() > deadline:
            return False
        person.pause()
    return True
