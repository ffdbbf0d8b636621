"""Names the unlogged tables and sequences, whose contents are in no WAL, and so reach no upgrade, standby or export."""

import json
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass

from lakebase_operator.cli.target import Target
from lakebase_operator.postgres.connection import DATABASES, DeclarationFailed
from lakebase_operator.user_messages import CommandFailed

_NAMES_MAX = 50
"""Further names of one kind are only counted."""
# `pg_relation_size` would wait for the locks of users. The sequence of an unlogged table's column matters only with its rows.
_UNLOGGED = """
SELECT coalesce(json_agg(json_build_array(relkind, oid::regclass::text, CASE relkind
    WHEN 'r' THEN coalesce((pg_stat_file(pg_relation_filepath(oid), true)).size > 0, false)
    ELSE NOT EXISTS (
        SELECT FROM pg_depend JOIN pg_class owner ON owner.oid = refobjid
        WHERE (classid, objid, refclassid) = (c.tableoid, c.oid, c.tableoid) AND owner.relpersistence = 'u')
    END) ORDER BY oid::regclass::text), '[]')::text
FROM pg_class c WHERE relpersistence = 'u' AND relkind IN ('r', 'S')
"""


@dataclass(frozen=True)
class Unlogged:
    """The unlogged relations of a lakebase, each as `NAME in DATABASE`."""

    tables: Sequence[str] = ()
    """Also the empty ones, which may get rows before writes end."""
    sequences: Sequence[str] = ()
    filled: Sequence[str] = ()
    """The tables and sequences that may have contents now."""
    problems: Sequence[str] = ()
    """Why the lists may be incomplete."""

    def sentences(self) -> Iterator[str]:
        """Yields what an upgrade or a move does to them."""
        yield from self.problems
        if self.tables:
            yield f"these unlogged tables lose their rows: {listed(self.tables)}"
        if self.sequences:
            yield f"these unlogged sequences start again: {listed(self.sequences)}"

    def refuse_loss(self) -> None:
        """For a command that asks nobody. Raises: CommandFailed if it might lose contents."""
        if self.filled:
            raise CommandFailed(
                f"nothing was changed, since these are unlogged and would lose their contents: {listed(self.filled)}. "
                "Keep them with ALTER TABLE or ALTER SEQUENCE ... SET LOGGED, or give them up with --may-empty-unlogged"
            )
        if self.problems:
            raise CommandFailed(
                f"nothing was changed, since {self.problems[0]}. Try again, or give their rows up with --may-empty-unlogged"
            )


def find_unlogged(lakebase: Target) -> Unlogged:
    """Asks the primary, and wakes a sleeping lakebase for that. Finds nothing in a fenced one, which has lost the contents."""
    status = lakebase.read_status()
    if status.sleep is None and status.holds("Fenced"):
        return Unlogged()
    found: dict[str, list[str]] = {"r": [], "S": []}
    filled: list[str] = []
    problems: list[str] = []
    try:
        with lakebase.primary_shell() if status.sleep else nullcontext(), lakebase.superuser() as ask:
            for database in json.loads(ask("postgres", DATABASES)):
                try:
                    for kind, name, is_filled in json.loads(ask(database, _UNLOGGED)):
                        found[kind].append(f"{name} in {database}")
                        if is_filled:
                            filled.append(found[kind][-1])
                except (CommandFailed, DeclarationFailed) as error:
                    problems.append(f"the unlogged tables in {database} could not be listed: {error}")
    except CommandFailed as error:
        problems.append(f"the unlogged tables could not be listed: {error}")
    return Unlogged(found["r"], found["S"], filled, problems)


def left_out_of_export(lakebase: Target) -> Iterator[str]:
    """Yields what an export lacks. Wakes nothing, since an export needs no primary."""
    status = lakebase.read_status()
    if status.sleep is not None or not status.holds("Available"):
        yield "unlogged tables, if there are any, are empty in the export"
        return
    found = find_unlogged(lakebase)
    yield from found.problems
    if names := listed([*found.tables, *found.sequences]):
        yield f"these are unlogged and start empty in the export, so copy their contents with pg_dump: {names}"


def listed(names: Sequence[str]) -> str:
    """Joins names for a sentence."""
    return ", ".join(names[:_NAMES_MAX]) + (f" and {len(names) - _NAMES_MAX} more" if names[_NAMES_MAX:] else "")
