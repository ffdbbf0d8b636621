"""`lakehouse`: shows the mirrored tables, waits for them, and has both sides compared. The mirror does the work."""

import math

from pydantic import TypeAdapter

from lakebase_operator.api.lakehouse import MirrorReport, TableReport, TableState, Verdict
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target, only_lakebase
from lakebase_operator.user_messages import CommandFailed

_TABLES, _VERDICTS = TypeAdapter(list[TableReport]), TypeAdapter(list[Verdict])
_SYNCED = TypeAdapter[list[TableReport] | None](list[TableReport] | None)
_REPORT = TypeAdapter(MirrorReport)
_ANSWER_SECONDS = 60.0
_RETRY_SECONDS = 0.25
"""A mirror needs seconds to start, and frequent calls would slow it down."""
_START_SECONDS = 120.0
"""After a change of the manifest or a wake, the mirror's pod may have to wait for its image."""


def show(target: Target, person: Person, *, as_json: bool) -> None:
    """Prints each table's state, lag and location."""
    _check_target(target)
    _tell(
        target,
        person,
        _ask(target, person, "GET /v1/tables", _TABLES, person.seconds() + _START_SECONDS),
        as_json=as_json,
    )


def sync(target: Target, person: Person, *, as_json: bool, timeout: float) -> None:
    """Waits until the lake has all commits from before the command. Raises: CommandFailed if a table has stopped."""
    _check_target(target)
    tables = _await_tables(target, person, timeout)
    _tell(target, person, tables, as_json=as_json)
    if stopped := [_printable(it.table) for it in tables if it.state is TableState.STOPPED]:
        raise CommandFailed(
            f"mirroring of these tables has stopped: {', '.join(stopped)}. For the remedies, "
            'see "When a table stops or waits" in the manual'
        )


def verify(target: Target, person: Person, *, as_json: bool, timeout: float) -> None:
    """Compares all values of both sides. Raises: CommandFailed unless all tables are equal."""
    _check_target(target)
    verdicts = _await_verdicts(target, person, timeout)
    if as_json:
        person.tell_json(verdicts)
    for it in () if as_json else verdicts:
        person.tell(f"{_printable(it.table)}: {_printable(it.problem) or f'equal, {it.rows:,} rows'}")
    if not verdicts:
        person.remark("no table matches spec.lakehouse.tables")
    if others := [_printable(it.table) for it in verdicts if it.problem]:
        raise CommandFailed(
            f"these tables differ from their copies in the lake, or could not be compared: {', '.join(others)}. "
            "A table that differs is copied to the lake again automatically"
        )


def _check_target(target: Target) -> None:
    only_lakebase(target, "lakehouse")
    if target.declared_spec().lakehouse is None:
        raise CommandFailed(f"{target.name} has no lakehouse: add spec.lakehouse to its manifest")
    target.check_running()


def _wake(target: Target) -> None:
    """Comes before each attempt: the lakebase may fall asleep at any moment of a command."""
    if target.read_status().sleep is not None:
        with target.primary_shell():
            return


def _await_verdicts(target: Target, person: Person, seconds: float) -> list[Verdict]:
    """A comparison keeps the lakebase awake, but only once the operator has heard of it."""
    deadline = person.seconds() + seconds
    while True:
        _await_tables(target, person, seconds)
        try:
            return _VERDICTS.validate_json(target.call_mirror("POST", "/v1/verify", None))
        except CommandFailed:
            if target.read_status().sleep is None or person.seconds() > deadline:
                raise


def _await_tables(target: Target, person: Person, seconds: float) -> list[TableReport]:
    deadline = person.seconds() + seconds
    position = _end_of_log(target, person, deadline)
    while (tables := _ask(target, person, f"POST /v1/sync?position={position}", _SYNCED, deadline)) is None:
        known = _ask(target, person, "GET /v1/tables", _TABLES, deadline)
        behind = (it for it in known if it.state is not TableState.STOPPED and (it.position or 0) < position)
        why = _printable(next((f"{it.table}: {it.problem or it.state}" for it in behind), "the replica is behind"))
        if person.seconds() > deadline:
            raise CommandFailed(f"not done after {seconds:g} s: {why}")
        person.progress(why)
    return tables


def _end_of_log(target: Target, person: Person, deadline: float) -> int:
    """Returns a position that no acknowledged commit lies behind. Waits through a failover."""
    while True:
        try:
            _wake(target)
            with target.superuser() as ask:
                return int(ask("postgres", "SELECT (pg_current_wal_flush_lsn() - '0/0')::int8::text"))
        except CommandFailed as error:
            if person.seconds() > deadline:
                raise
            person.progress(f"waiting for the primary: {error}")
            person.pause()


def _ask[Answer](target: Target, person: Person, call: str, answer: TypeAdapter[Answer], deadline: float) -> Answer:
    """Waits for a mirror that is starting."""
    method, path = call.split()
    while True:
        try:
            _wake(target)
            return answer.validate_json(target.call_mirror(method, path, _ANSWER_SECONDS))
        except CommandFailed as error:
            why = next((it.message for it in target.read_status().conditions if it.type == "Lakehouse"), "") or str(
                error
            )
            if person.seconds() > deadline:
                raise CommandFailed(
                    f"the mirror, which copies tables to the lakehouse, does not work: {why}"
                ) from error
            person.progress(f"waiting for the mirror: {why}")
            again_at = person.seconds() + _RETRY_SECONDS
            while person.seconds() < again_at:
                person.pause()


def _tell(target: Target, person: Person, tables: list[TableReport], *, as_json: bool) -> None:
    declared = target.declared_spec().lakehouse
    if as_json:
        person.tell_json(tables)
        return
    for view in _ask(target, person, "GET /v1/status", _REPORT, person.seconds() + _START_SECONDS).unnamed_views:
        person.tell(
            f"{_printable(view)} is a materialized view: to mirror it, add its exact name to spec.lakehouse.tables"
        )
    if not tables or declared is None:
        person.tell("no table matches spec.lakehouse.tables yet")
        return
    # Not a table of rich, which would wrap the locations.
    width = max(len("TABLE"), *(len(it.table) for it in tables))
    person.tell(f"{'TABLE':{width}}  STATE    {'LAG':>5}  LOCATION")
    for it in tables:
        lag = "" if it.lag_seconds is None else f"{math.ceil(it.lag_seconds)} s"
        person.tell(_printable(f"{it.table:{width}}  {it.state.value:7}  {lag:>5}  {it.location}").rstrip())
    for it in (it for it in tables if it.left_out):
        person.tell(_printable(f"{it.table} is mirrored without these columns: {', '.join(it.left_out)}"))
    for it in (it for it in tables if it.problem):
        person.tell(_printable(f"{it.table}: {it.problem}"))
    if (first := next((it for it in tables if it.location and not it.problem), None)) is not None:
        # Only the catalog knows which version of such a table is the current one.
        place = (first.location if declared.catalog is None else first.metadata).replace("'", "''")
        person.tell(f"\nIn DuckDB:\n  SELECT * FROM iceberg_scan('{place}') LIMIT 10;")


def _printable(text: str) -> str:
    """The names of tables are users' text, and must not steer the terminal."""
    return "".join(char if char.isprintable() else "?" for char in text)
