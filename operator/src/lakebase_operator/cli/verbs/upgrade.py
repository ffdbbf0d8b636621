"""The command `upgrade` on both platforms: rehearses on a branch, asks, and has the operator upgrade in place.

The rehearsal is a Branch with `postgres.majorVersion`, and the rest is a restore (`restore.py`).
"""

import json
import math
import time
import uuid

from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.cli.verbs.branch import EXPIRES_AFTER_MS, branch_manifest, make_branch
from lakebase_operator.cli.verbs.restore import carry_out, present_state, preview, restore
from lakebase_operator.cli.verbs.unlogged import find_unlogged
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.postgres.connection import DATABASES, Ask
from lakebase_operator.postgres.inspect.upgraded_text import stored_values
from lakebase_operator.user_messages import CommandFailed, size_text, time_text

_SLOT_LAG_BYTES_MAX = 64 << 20
"""A consumer that is further behind would hardly catch up while the primary stops."""
_SLOTS = """
SELECT coalesce(json_agg(json_build_array(
    slot_name, active, invalidation_reason IS NULL, confirmed_flush_lsn, pg_current_wal_lsn() - confirmed_flush_lsn)), '[]')::text
FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary AND confirmed_flush_lsn IS NOT NULL
"""
_BRANCH_NAME_CHARACTERS = 40
_HAS_TABLES = "SELECT EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm', 'f'))::text"
_RELEASE = "SELECT current_setting('server_version_num')"
_OLDEST_WITH_ATTVER, _NEWEST_WITHOUT_ATTVER = "170012", "180006"
"""The releases of each major that write, and that do not know, the column option `pg_attver`."""


def upgrade(
    lakebase: Target,
    person: Person,
    *,
    to: int | None,
    rehearse: bool,
    give_up_after: float | None,
    yes: bool,
    may_empty_unlogged: bool,
    timeout: float,
) -> None:
    """Returns when the rehearsal, the upgrade or the undo is done. Raises: CommandFailed."""
    only_lakebase(lakebase, "upgrade")
    status, serving = present_state(lakebase)
    if to is None:
        restore(lakebase, person, to=None, before=None, undo=_state_before(lakebase, status), yes=yes, timeout=timeout)
        return
    present = status.postgres_major
    if to == present:
        person.tell(f"{lakebase.name} runs PostgreSQL {to} already")
        return
    if to < present:
        raise CommandFailed(
            f"{lakebase.name} runs PostgreSQL {present}, and you can upgrade only to a later major version: "
            f"`{lakebase.command('upgrade', '--undo')}` undoes an upgrade; "
            "otherwise, use pg_dump to move the data to an older version"
        )
    seconds = _rehearse(lakebase, person, to, timeout, keeps_branch=rehearse)
    unlogged = find_unlogged(lakebase)
    if yes and not rehearse and not may_empty_unlogged:
        unlogged.refuse_loss()
    for sentence in unlogged.sentences():
        person.tell(f"In the upgrade, {sentence}")
    if rehearse:
        return
    limit = give_up_after or math.ceil(60 + 3 * seconds)
    kept_for = format_duration(lakebase.accepted_spec().retention.undo_for)
    person.tell("Sessions are disconnected. Clients of a pooler in transaction mode stay connected and wait.")
    person.tell(
        f"If PostgreSQL {to} is not ready after {limit:g} s, the upgrade is cancelled and PostgreSQL {present} restarts."
    )
    person.tell(
        f"For {kept_for}, `{lakebase.command('upgrade', '--undo')}` returns to PostgreSQL {present}, "
        "but loses all writes made after the upgrade."
    )
    if not yes:
        person.confirm(f"Upgrade {lakebase.name} to PostgreSQL {to}?")
    request = Request(
        str(uuid.uuid4()),
        RequestKind.UPGRADE,
        str(to),
        asked_ms=person.now_ms(),
        from_branch=serving,
        limit_ms=math.ceil(limit * 1000),
    )
    try:
        status, record = carry_out(lakebase, person, request, timeout + limit)
    except CommandFailed:
        _await_old_primary(lakebase, person, request, timeout)
        raise
    person.tell(f"{lakebase.name} runs PostgreSQL {to}. Writes were blocked for {record.standstill_ms / 1000:.1f} s.")
    for kept in status.kept:
        if kept.branch == serving:
            person.tell(f"The PostgreSQL {present} data is kept for --undo until {time_text(kept.until_ms)}.")
    if lakebase.declared_spec().postgres.major_version != to:
        person.tell(f"Now set `majorVersion: {to}` under spec.postgres in the lakebase's manifest.")
    try:
        with lakebase.superuser() as ask:
            _tell_stored_values(person, stored_values(ask), to, "now")
    except CommandFailed as error:
        # The upgrade is done, so the exit status must not say that it has failed.
        person.remark(
            "the upgrade is done, but the check for outdated stored values failed. "
            f"If the rehearsal listed any above, compute them again now. The error was: {error}"
        )


def _rehearse(lakebase: Target, person: Person, major: int, timeout: float, *, keeps_branch: bool) -> float:
    """Tells what a branch with this major shows. Returns the seconds until it served. Raises: CommandFailed, the objection."""
    suffix = f"-pg{major}" if keeps_branch else f"-pg{major}-{uuid.uuid4().hex[:6]}"
    name = lakebase.name[: _BRANCH_NAME_CHARACTERS - len(suffix)] + suffix
    # It also expires, in case this command is killed.
    lifetime = format_duration(
        EXPIRES_AFTER_MS if keeps_branch else min(1000 * math.ceil(timeout + 60), EXPIRES_AFTER_MS)
    )
    spec = {"cluster": lakebase.name, "expiresAfter": lifetime, "postgres": {"majorVersion": major}}
    try:
        _check_slots(lakebase, person, timeout)
        person.remark(f"rehearsing on the branch {name}; {lakebase.name} keeps running unchanged")
        seconds = make_branch(lakebase, person, branch_manifest(name, spec), timeout, is_quiet=True)
        with lakebase.named(name).superuser() as ask:
            statements, warning = stored_values(ask), _warning_of_release(lakebase, ask)
    except CommandFailed as error:
        raise CommandFailed(f"the rehearsal has failed, and {lakebase.name} is unchanged: {error}") from error
    finally:
        if not keeps_branch and lakebase.branches.find(name) is not None:
            lakebase.branches.delete(name, timeout)
    if keeps_branch:
        # Not its connection string: that has the password, and a rehearsal's output is often kept in a log.
        branch = lakebase.named(name)
        person.tell(
            f"The branch {name} is kept for your tests: "
            f"connect with `{branch.command('psql')}`, or get its URI with `{branch.command('dsn')}`."
        )
        time.sleep(lakebase.branches.settle_seconds)
    verdict = warning or f"No objections to PostgreSQL {major}."
    person.tell(f"{verdict} Writes would wait for about {math.ceil(seconds)} s, as long as the rehearsal took.")
    _tell_stored_values(person, statements, major, "after the upgrade")
    return seconds


def _warning_of_release(lakebase: Target, ask_branch: Ask) -> str:
    """Empty unless the rehearsal has passed for lack of tables: up to 18.6, `pg_upgrade` refuses those of 17.12 and later."""
    if any(ask_branch(database, _HAS_TABLES) == "true" for database in json.loads(ask_branch("postgres", DATABASES))):
        return ""
    if (new := ask_branch("postgres", _RELEASE)) > _NEWEST_WITHOUT_ATTVER:
        return ""
    # The shell wakes a sleeping lakebase.
    with lakebase.primary_shell(), lakebase.superuser() as ask:
        old = ask("postgres", _RELEASE)
    if old < _OLDEST_WITH_ATTVER:
        return ""
    return (
        f"The rehearsal has passed only because {lakebase.name} has no tables yet: PostgreSQL 18.{int(new) % 100} "
        f"cannot upgrade tables from 17.{int(old) % 100}. Upgrade before you create any table, "
        "or use a later release of 18."
    )


def _tell_stored_values(person: Person, statements: dict[str, list[str]], major: int, when: str) -> None:
    if statements:
        person.tell(
            f"PostgreSQL {major} computes some stored values differently. To bring them up to date, run this {when}, "
            "as the tables' owner or the superuser:"
        )
    for database, lines in statements.items():
        person.tell("\n  ".join([f"  -- in the database {database}", *lines]))


def _check_slots(lakebase: Target, person: Person, timeout: float) -> None:
    """Raises: CommandFailed for a logical slot that would not be drained when the primary stops."""
    status = lakebase.read_status()
    if status.sleep is not None:
        if status.slots:
            raise CommandFailed(
                "logical slots must be read to the end before an upgrade, but the lakebase is asleep, "
                "so no consumer of its logical slots is connected: start the consumers, or drop the slots"
            )
        return
    with lakebase.superuser() as ask:
        slots = json.loads(ask("postgres", _SLOTS))
    for name, is_read, is_valid, confirmed, lag_bytes in slots:
        if not is_valid:
            raise CommandFailed(f"the logical slot {name} is invalid, and prevents the upgrade: drop it")
        if lag_bytes > _SLOT_LAG_BYTES_MAX:
            raise CommandFailed(
                f"the logical slot {name} is {size_text(lag_bytes)} behind, "
                "and must be read to the end before an upgrade: let its consumer catch up, or drop the slot"
            )
        if not is_read and ((answer := preview(lakebase, person, confirmed, timeout)).problem or answer.commits_after):
            raise CommandFailed(
                f"the logical slot {name} is behind, and no consumer is connected. "
                "It must be read to the end before an upgrade: start the consumer, or drop the slot"
            )


def _await_old_primary(lakebase: Target, person: Person, request: Request, seconds: float) -> None:
    """After an upgrade that was given up: waits until clients can write again, so that a script may go on."""
    deadline = person.seconds() + seconds
    while person.seconds() <= deadline:
        status = lakebase.read_status()
        is_given_up = any(it.request == request.id and it.problem for it in status.restores)
        if not is_given_up or status.holds("Available") or status.holds("Fenced"):
            return
        person.progress(f"the upgrade was cancelled: restarting PostgreSQL {status.postgres_major}")
        person.pause()


def _state_before(lakebase: Target, status: ClusterStatus) -> str:
    """Returns the UUID of the state that the last upgrade has left. Raises: CommandFailed."""
    record = next((it for it in status.restores if it.upgraded_to == status.postgres_major and not it.problem), None)
    if record is None:
        raise CommandFailed(f"{lakebase.name} has no upgrade to undo: it runs PostgreSQL {status.postgres_major}")
    if all(kept.branch != record.from_branch for kept in status.kept):
        raise CommandFailed(
            f"the state before the upgrade has expired: `{lakebase.command('restore', '--to', record.lsn)}` restores it if the "
            "history still reaches back that far"
        )
    return record.from_branch
