"""Finds the present row of each step, if the mistake is still the last transaction that wrote it.

A row's `xmin` names its writer, and stays when the row is frozen or moved by VACUUM FULL or CLUSTER. Two kinds of later writers
only carry rows over from an earlier moment: the revert of a later transaction, and an ALTER TABLE that rewrites the table. Who
wrote such a row is looked up in a branch of that moment, where the answer may be another carrier.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.past_wal import Unreadable
from lakebase_operator.cli.verbs.undo.changes import adopt_labels, open_reader
from lakebase_operator.cli.verbs.undo.past import past_branches
from lakebase_operator.cli.verbs.undo.sessions import copy_rows, readable
from lakebase_operator.cli.verbs.undo.steps import Steps, equal, linear_joins, numbered
from lakebase_operator.cli.verbs.undo.timeline import Timeline
from lakebase_operator.platform.history.servers import RECORD_ALIGNMENT, written
from lakebase_operator.postgres.psql import Session

_BRANCHES_MAX = 20
"""Rows that have been carried over more often count as conflicts."""
_PRESENT = 0
# A moment is the end of a commit record, and means the state just before that commit. `alike` has the rows that look as the
# mistake left them, and `owned` counts those among them that were still the mistake's.
_TABLES = """
CREATE TEMP TABLE alike (relation oid, moment numeric, place tid, writer xid, image text COLLATE "C");
CREATE TEMP TABLE owned (relation oid, moment numeric, image text COLLATE "C", copies int8);
CREATE TEMP TABLE carriers (relation oid, writer xid, moment numeric)
"""
_IS_OWN = "IN (TABLE pg_temp.own)"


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
    seconds: float
    """To wait for a branch."""

    def trace(self, plan: Sequence[Steps]) -> None:
        """Fills the tables that `locate` reads. Locks nothing, since a branch takes seconds. Raises: CommandFailed."""
        live, wanted = self.live, defaultdict[int, list[Steps]](list)
        live.run(_TABLES)
        for steps in plan:
            has_reverts = any(oid == steps.table.oid and lsn > self._lsn for (oid, _), lsn in self.reverts.items())
            if has_reverts or steps.table.file != steps.then.file:
                _find_alike(live, steps, "true", locks=False)
                for moment in self._note_carriers(steps, _PRESENT, steps.table.file):
                    wanted[moment].append(steps)
        visited: list[tuple[int, list[Steps]]] = []
        while wanted and len(visited) < _BRANCHES_MAX:
            # A carrier leads only to earlier moments, so the latest one has all its tables by now.
            moment = max(wanted)
            visited.append((moment, wanted.pop(moment)))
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
                    live.run(f"INSERT INTO pg_temp.owned SELECT {steps.table.oid}, {moment}, * FROM ({counts})")

    @property
    def _lsn(self) -> int:
        return self.timeline.end.lsn

    def _note_carriers(self, steps: Steps, moment: int, file: int) -> set[int]:
        """Returns the moments from which rows of `alike` were carried over. file: the table's at this moment."""
        oid, rows = steps.table.oid, _alike(steps, moment)
        others = list(map(int, self.live.run(f"SELECT DISTINCT writer FROM {rows} WHERE NOT writer {_IS_OWN}")))
        carriers = {xid: lsn for xid in others if (lsn := self.reverts.get((oid, xid), 0)) > self._lsn}
        # A rewrite by ALTER TABLE leaves no row of an earlier writer, so only the first to commit can be one.
        if (
            others
            and file != steps.then.file
            and not self.live.holds(f"EXISTS (SELECT FROM {rows} WHERE writer {_IS_OWN})")
        ):
            (database,) = self.superuser.run("SELECT oid FROM pg_database WHERE datname = current_database()")
            for xid, end in sorted(self.timeline.ends(others).items(), key=lambda it: (it[1].lsn, it[0]))[:1]:
                try:
                    if self.timeline.has_only_rewritten(end, int(database), oid):
                        carriers[xid] = end.lsn
                except Unreadable as error:
                    self.person.remark(
                        f"transaction {end.xid} rewrote {readable(steps.table.name)}, and counts as the writer of its rows, "
                        f"because its WAL cannot be read: {error}"
                    )
        if values := ", ".join(f"({oid}, '{xid}', {lsn})" for xid, lsn in carriers.items()):
            self.live.run(f"""
                INSERT INTO pg_temp.carriers
                SELECT relation, writer::xid, moment FROM (VALUES {values}) AS v (relation, writer, moment)
                EXCEPT TABLE pg_temp.carriers
            """)
        return set(carriers.values())

    def _visit(self, moment: int, plan: Sequence[Steps]) -> list[tuple[Steps, int]]:
        """Adds the rows of a moment to `alike`. Returns the tables that could be compared, with their files then."""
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
                then, image = tables[steps.table.oid], steps.table.image("t")
                if then.is_unlogged or not {it.name for it in steps.table.columns} <= {it.name for it in then.columns}:
                    continue
                reader.run("TRUNCATE pg_temp.images")
                copy_rows(self.live, f"SELECT became FROM {steps.name}", reader, "pg_temp.images")
                reader.run("ANALYZE pg_temp.images; SET enable_nestloop = off")
                rows = f"FROM ONLY {then.name} t WHERE {image} IN (TABLE pg_temp.images)"
                copy_rows(
                    reader, f"SELECT {then.oid}, {moment}, t.ctid, t.xmin, {image} {rows}", self.live, "pg_temp.alike"
                )
                compared.append((steps, then.file))
        return compared


def locate(live: Session, steps: Steps) -> None:
    """Sets the `place` of each step whose row is still the mistake's, and locks that row. The others get a conflict."""
    # Most rows still are where the mistake left them. After a wait for a lock, the query may return a newer version.
    there = f"""
        SELECT t.ctid FROM ONLY {steps.table.name} t
        WHERE t.ctid = s.place AND {steps.table.image("t")} = s.became AND (t.xmin {_IS_OWN}) IS TRUE FOR UPDATE
    """
    live.run(f"UPDATE {steps.name} s SET place = NULL WHERE place IS NOT NULL AND place IS DISTINCT FROM ({there})")
    is_lost = "s.place IS NULL AND s.became IS NOT NULL AND s.conflict IS NULL"
    if not live.holds(f"EXISTS (SELECT FROM {steps.name} s WHERE {is_lost})"):
        return
    _find_alike(live, steps, is_lost, locks=True)
    taken = f"SELECT FROM {steps.name} s WHERE s.place = a.place"
    free = numbered(f"(SELECT * FROM {_accepted(steps, _PRESENT)} a WHERE NOT EXISTS ({taken}))")
    lost = numbered(f"(SELECT id, became AS image FROM {steps.name} s WHERE {is_lost})")
    later = f"SELECT image FROM {_alike(steps, _PRESENT)} a WHERE NOT EXISTS ({taken})"
    with linear_joins(live):
        live.run(f"""
            UPDATE {steps.name} s SET place = free.place FROM {lost} lost JOIN {free} free USING (image, copy)
              WHERE s.id = lost.id;
            UPDATE {steps.name} s SET conflict = 'a later transaction wrote the same values'
              WHERE {is_lost} AND became IN ({later});
            UPDATE {steps.name} s SET conflict = 'changed or deleted since' WHERE {is_lost};
            ANALYZE {steps.name} (place, conflict)
        """)


def _find_alike(live: Session, steps: Steps, condition: str, *, locks: bool) -> None:
    """Fills `alike` with the present rows that have the text of a step `s` which meets the condition."""
    table, image = steps.table, steps.table.image("t")
    columns = f"t.ctid AS place, t.xmin AS writer, {image} AS image FROM ONLY {table.name} t"
    if key := steps.key:
        same = equal("t", key.columns, key.operators, "(s.new)", key.columns)
        rows = f"""
            SELECT DISTINCT found.*
            FROM {steps.name} s, LATERAL (SELECT {columns} WHERE {same} OFFSET 0 {"FOR UPDATE" * locks}) found
            WHERE {condition} AND (found.image = s.became) IS TRUE
        """
    else:
        # `Steps.lock_mode` keeps writers out of such a table.
        rows = f"SELECT {columns} WHERE {image} IN (SELECT became FROM {steps.name} s WHERE {condition})"
    with linear_joins(live):
        live.run(f"""
            DELETE FROM pg_temp.alike WHERE relation = {table.oid} AND moment = {_PRESENT};
            INSERT INTO pg_temp.alike SELECT {table.oid}, {_PRESENT}, * FROM ({rows})
        """)


def _alike(steps: Steps, moment: int) -> str:
    return f"(SELECT * FROM pg_temp.alike WHERE relation = {steps.table.oid} AND moment = {moment})"


def _accepted(steps: Steps, moment: int) -> str:
    """Returns a subquery for the rows of `alike` that are the mistake's. A carrier cannot have added to their number."""
    return f"""(
        SELECT place, image FROM (
          SELECT place, image, is_own, copies, row_number() OVER (PARTITION BY image ORDER BY is_own DESC, copies) AS copy
          FROM (SELECT *, writer {_IS_OWN} AS is_own FROM {_alike(steps, moment)}) a
            LEFT JOIN (pg_temp.carriers JOIN pg_temp.owned USING (relation, moment)) c USING (relation, writer, image)
        ) WHERE is_own OR copy <= copies
    )"""
