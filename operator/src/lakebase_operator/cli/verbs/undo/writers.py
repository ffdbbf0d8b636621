"""Finds the present row of each step, if the mistake is still the last transaction that wrote it.

A row's `xmin` names its writer, and stays when the row is frozen or moved by VACUUM FULL or CLUSTER. Two kinds of later writers
only carry rows over from an earlier moment: the revert of a later transaction, and an ALTER TABLE that rewrites the table. Who
wrote such a row is looked up in a branch of that moment, where the answer may be another carrier.

If a command takes back several transactions, its own writing of a later one is a carrier, too. That transaction's earlier rows
are at hand, so they need no branch.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.past_wal import Unreadable
from lakebase_operator.cli.verbs.undo.changes import adopt_labels, open_reader
from lakebase_operator.cli.verbs.undo.columns import find_changed_rows, merge_rows
from lakebase_operator.cli.verbs.undo.logins import Confined
from lakebase_operator.cli.verbs.undo.past import past_branches
from lakebase_operator.cli.verbs.undo.sessions import copy_rows, database_oid, readable
from lakebase_operator.cli.verbs.undo.steps import Steps, equal, linear_joins, numbered
from lakebase_operator.cli.verbs.undo.timeline import Timeline
from lakebase_operator.platform.history.servers import RECORD_ALIGNMENT, written
from lakebase_operator.postgres.psql import Session

_BRANCHES_MAX = 20
"""Rows that have been carried over more often count as conflicts."""
_PRESENT = 0
# A moment is the end of a commit record, and means the state just before that commit. `alike` has the rows that look as the
# mistake left them, and `owned` counts those among them that were still the mistake's. `steps` is a `Steps.number`.
_TABLES = """
CREATE TEMP TABLE alike (steps int8, moment numeric, place tid, writer xid, image text COLLATE "C");
CREATE TEMP TABLE owned (steps int8, moment numeric, image text COLLATE "C", copies int8);
CREATE TEMP TABLE carriers (steps int8, writer xid, moment numeric);
CREATE TEMP TABLE replaced (steps int8, place tid, writer xid, image text COLLATE "C")
"""


def create_traces(live: Session) -> None:
    """Creates the tables that `Tracer` fills and `locate` reads."""
    live.run(_TABLES)


def keep_replaced(live: Session, steps: Steps) -> None:
    """Keeps the rows of `olds`, for the `Tracer` of an earlier transaction."""
    live.run(f"INSERT INTO pg_temp.replaced SELECT {steps.number}, at, writer, image FROM pg_temp.olds")


def note_carriers(live: Session, steps: Steps, moments: Mapping[int, int]) -> None:
    """moments: by the ID of each writer, the moment from which it has carried rows over."""
    if values := ", ".join(f"('{xid}', {lsn})" for xid, lsn in moments.items()):
        live.run(f"""
            INSERT INTO pg_temp.carriers SELECT {steps.number}, writer::xid, moment FROM (VALUES {values}) AS v (writer, moment)
            EXCEPT TABLE pg_temp.carriers
        """)


@dataclass(frozen=True)
class Tracer:
    """Follows rows back through the transactions that carried them over."""

    person: Person
    timeline: Timeline
    superuser: Session
    live: Session
    reverts: Mapping[tuple[int, int], int]
    """By the table and an ID with which a revert wrote to it, the position of the transaction that it took back.

    That transaction's own ID is there too, for the rows that it overwrote with equal values, which the revert has left alone.
    """
    later: Mapping[int, Collection[Steps]]
    """By their positions, the steps of the later transactions that this command takes back first."""
    seconds: float
    """To wait for a branch."""

    def trace(self, plan: Sequence[Steps]) -> None:
        """Fills the tables that `locate` reads. Locks nothing, since a branch takes seconds. Raises: CommandFailed."""
        live, wanted = self.live, defaultdict[int, list[Steps]](list)
        for steps in plan:
            for moment, others in self.later.items():
                for other in (it for it in others if it.table.oid == steps.table.oid):
                    # Rows that the later transaction overwrote with equal values will keep its ID.
                    note_carriers(live, steps, dict.fromkeys(map(int, live.run(other.own)), moment))
                    wanted[moment].append(steps)
            has_reverts = any(oid == steps.table.oid and lsn > self._lsn for (oid, _), lsn in self.reverts.items())
            if has_reverts or steps.table.file != steps.then.file:
                _find_alike(live, steps, "true", locks=False)
                for moment in self._note_carriers(steps, _PRESENT, steps.table.file):
                    wanted[moment].append(steps)
        visited: list[tuple[int, list[Steps]]] = []
        while wanted and len(visited) < _BRANCHES_MAX + len(self.later):
            # A carrier leads only to earlier moments, so the latest one has all its tables by now.
            moment = max(wanted)
            visited.append((moment, list(dict.fromkeys(wanted.pop(moment)))))
            for steps, file in self._visit(*visited[-1]):
                for earlier in self._note_carriers(steps, moment, file):
                    wanted[earlier].append(steps)
        if wanted:
            self.person.remark(
                f"some rows have been through more than {_BRANCHES_MAX} reverts or rewrites since, and count as conflicts"
            )
        with linear_joins(live):
            for moment, tables in reversed(visited):
                for steps in tables:
                    counts = f"SELECT image, count(*) FROM {_accepted(steps, moment)} GROUP BY image"
                    live.run(f"INSERT INTO pg_temp.owned SELECT {steps.number}, {moment}, * FROM ({counts})")

    @property
    def _lsn(self) -> int:
        return self.timeline.end.lsn

    def _note_carriers(self, steps: Steps, moment: int, file: int) -> set[int]:
        """Returns the moments from which rows of `alike` were carried over. file: the table's at this moment."""
        oid, rows = steps.table.oid, _alike(steps, moment)
        others = list(map(int, self.live.run(f"SELECT DISTINCT writer FROM {rows} WHERE NOT writer IN {steps.own}")))
        carriers = {xid: lsn for xid in others if (lsn := self.reverts.get((oid, xid), 0)) > self._lsn}
        # A rewrite by ALTER TABLE leaves no row of an earlier writer, so only the first to commit can be one.
        if (
            others
            and file != steps.then.file
            and not self.live.holds(f"EXISTS (SELECT FROM {rows} WHERE writer IN {steps.own})")
        ):
            for xid, end in sorted(self.timeline.ends(others).items(), key=lambda it: (it[1].lsn, it[0]))[:1]:
                try:
                    if self.timeline.has_only_rewritten(end, database_oid(self.superuser), oid):
                        carriers[xid] = end.lsn
                except Unreadable as error:
                    self.person.remark(
                        f"transaction {end.xid} rewrote {readable(steps.table.name)}, and counts as the writer of its rows, "
                        f"because its WAL cannot be read: {error}"
                    )
        note_carriers(self.live, steps, carriers)
        return set(carriers.values())

    def _visit(self, moment: int, plan: Sequence[Steps]) -> list[tuple[Steps, int]]:
        """Adds the rows of a moment to `alike`. Returns the tables that could be compared, with their files then."""
        known, others = {it.table.oid: it for it in self.later.get(moment, ())}, list[Steps]()
        compared = list[tuple[Steps, int]]()
        for steps in plan:
            # After an added column the texts differ, and a new file may hide a rewrite.
            other = known.get(steps.table.oid)
            if other is None or other.added != steps.added or other.then.file != steps.then.file:
                others.append(steps)
                continue
            with linear_joins(self.live):
                self.live.run(f"""
                    INSERT INTO pg_temp.alike SELECT {steps.number}, {moment}, place, writer, image FROM pg_temp.replaced
                    WHERE steps = {other.number} AND image IN (SELECT {steps.became} FROM {steps.name} s)
                """)
            compared.append((steps, steps.then.file))
        return compared + (self._visit_branch(moment, others) if others else [])

    def _visit_branch(self, moment: int, plan: Sequence[Steps]) -> list[tuple[Steps, int]]:
        self.person.progress("looking up which transactions wrote the rows before a later revert or rewrite")
        (database,) = self.superuser.texts("SELECT current_database()")
        at, compared = written(moment - RECORD_ALIGNMENT), list[tuple[Steps, int]]()
        with ExitStack() as stack:
            (branch,) = stack.enter_context(
                past_branches(self.timeline.holder(moment), self.person, [at], self.seconds)
            )
            shell = stack.enter_context(branch.primary_shell())
            reader, tables, _ = open_reader(stack, shell, database)
            adopt_labels(self.superuser, shell, database)
            reader.run('CREATE TEMP TABLE images (image text COLLATE "C")')
            for steps in plan:
                then, image = tables[steps.table.oid], steps.image("t")
                if then.is_unlogged or not {it.name for it in steps.then.columns} <= {it.name for it in then.columns}:
                    continue
                reader.run("TRUNCATE pg_temp.images")
                copy_rows(self.live, f"SELECT {steps.became} FROM {steps.name} s", reader, "pg_temp.images")
                reader.run("ANALYZE pg_temp.images; SET enable_nestloop = off")
                rows = f"FROM ONLY {then.name} t WHERE {image} IN (TABLE pg_temp.images)"
                copy_rows(
                    reader,
                    f"SELECT {steps.number}, {moment}, t.ctid, t.xmin, {image} {rows}",
                    self.live,
                    "pg_temp.alike",
                )
                compared.append((steps, then.file))
        return compared


def locate(live: Confined, steps: Steps) -> None:
    """Sets the `place` of each step whose row is still the mistake's, and locks that row. The others get a conflict."""
    # Most rows still are where the mistake left them. Only a new file can have put another of its rows there.
    is_same = "true" if steps.table.file == steps.then.file else f"{steps.image('t')} = {steps.became}"
    # After a wait for a lock, the query may return a newer version.
    there = f"""
        SELECT t.ctid FROM ONLY {steps.table.name} t
        WHERE t.ctid = s.place AND {is_same} AND (t.xmin IN {steps.own}) IS TRUE FOR UPDATE
    """
    live.run(f"UPDATE {steps.name} s SET place = NULL WHERE place IS NOT NULL AND place IS DISTINCT FROM ({there})")
    is_lost = "s.place IS NULL AND s.became IS NOT NULL AND s.conflict IS NULL"
    if has_lost := live.holds(f"EXISTS (SELECT FROM {steps.name} s WHERE {is_lost})"):
        _find_alike(live, steps, is_lost, locks=True)
        taken = f"SELECT FROM {steps.name} s WHERE s.place = a.place OFFSET 0"
        free = numbered(f"(SELECT * FROM {_accepted(steps, _PRESENT)} a WHERE NOT EXISTS ({taken}))")
        lost = numbered(f"(SELECT id, {steps.became} AS image FROM {steps.name} s WHERE {is_lost})")
        later = f"SELECT image FROM {_alike(steps, _PRESENT)} a WHERE NOT EXISTS ({taken})"
        with linear_joins(live):
            live.run(f"""
                UPDATE {steps.name} s SET place = free.place FROM {lost} lost JOIN {free} free USING (image, copy)
                WHERE s.id = lost.id AND {is_lost}
            """)
        find_changed_rows(live, steps, is_lost)
        is_unfollowed = bool(steps.kept) and steps.table.file != steps.then.file
        reverted = ",".join(str(it.number) for it in steps.reverted)
        with linear_joins(live):
            live.run(f"""
                UPDATE {steps.name} s SET conflict = 'a later transaction wrote the same values'
                  WHERE {is_lost} AND {steps.became} IN ({later});
                UPDATE {steps.name} s SET conflict = 'its table was rewritten, so it may be another row with the same key'
                  WHERE {is_lost} AND {is_unfollowed} AND NOT s.clashes && '{{{reverted}}}';
                UPDATE {steps.name} s SET conflict = 'changed or deleted since' WHERE {is_lost};
                ANALYZE {steps.name} (place, conflict)
            """)
    merge_rows(live, steps, has_lost=has_lost)


def _find_alike(live: Session, steps: Steps, condition: str, *, locks: bool) -> None:
    """Fills `alike` with the present rows that have the text of a step `s` which meets the condition."""
    table, image = steps.table, steps.image("t")
    columns = f"t.ctid AS place, t.xmin AS writer, {image} AS image FROM ONLY {table.name} t"
    if key := steps.key:
        same = equal("t", key.columns, key.operators, "(s.new)", key.columns)
        rows = f"""
            SELECT DISTINCT found.*
            FROM {steps.name} s, LATERAL (SELECT {columns} WHERE {same} OFFSET 0 {"FOR UPDATE" * locks}) found
            WHERE {condition} AND (found.image = {steps.became}) IS TRUE
        """
    else:
        # `Steps.lock_mode` keeps writers out of such a table.
        rows = f"SELECT {columns} WHERE {image} IN (SELECT {steps.became} FROM {steps.name} s WHERE {condition})"
    with linear_joins(live):
        live.run(f"""
            DELETE FROM pg_temp.alike WHERE steps = {steps.number} AND moment = {_PRESENT};
            INSERT INTO pg_temp.alike SELECT {steps.number}, {_PRESENT}, * FROM ({rows})
        """)


def _alike(steps: Steps, moment: int) -> str:
    return f"(SELECT * FROM pg_temp.alike WHERE steps = {steps.number} AND moment = {moment})"


def _accepted(steps: Steps, moment: int) -> str:
    """Returns a subquery for the rows of `alike` that are the mistake's. A carrier cannot have added to their number."""
    return f"""(
        SELECT place, image FROM (
          SELECT place, image, is_own, copies, row_number() OVER (PARTITION BY image ORDER BY is_own DESC, copies) AS copy
          FROM (SELECT *, writer IN {steps.own} AS is_own FROM {_alike(steps, moment)}) a
            LEFT JOIN (pg_temp.carriers JOIN pg_temp.owned USING (steps, moment)) c USING (steps, writer, image)
        ) WHERE is_own OR copy <= copies
    )"""
