"""U: how long a major upgrade stops writes, by the size of the data and the number of tables."""

import statistics
import time
from collections.abc import Iterator

from bench.branches import LARGE_SCALE, SCALE, await_rows, pgbench_lakebase
from bench.report import Row, compare, fact
from lakebase_testing.clients import Inserters, longest_gap
from lakebase_testing.local import LocalLakebase
from lakebase_testing.majors import other_postgres, upgradable_environment

ROUNDS = 3
TABLES = 100
MANY_TABLES = 10_000


def measure() -> Iterator[Row]:
    """Each table has a primary key and a TOAST table, and so four relations."""
    with (
        other_postgres(upgradable_environment()),
        pgbench_lakebase(SCALE) as small,
        pgbench_lakebase(LARGE_SCALE) as large,
    ):
        for lakebase in (small, large):
            _add_tables(lakebase, range(TABLES))
        pairs = [(_standstill(large), _standstill(small)) for _ in range(ROUNDS)]
        what = f"a major upgrade of 0.5 GB in {TABLES} tables: writes stand still"
        yield fact("U-500MB", what, "s", statistics.median(pair[1] for pair in pairs), 10.0)
        yield compare("U-5GB", "the same for 5 GB ÷ for 0.5 GB", "s", pairs, 1.2, "lower")
        _add_tables(small, range(TABLES, MANY_TABLES))
        yield fact("U-tables", f"the same with {MANY_TABLES:,} tables, one round", "s", _standstill(small))


def _add_tables(lakebase: LocalLakebase, numbers: range) -> None:
    with lakebase.connect() as connection:
        for first in numbers[::100]:
            names = (f"t{number}" for number in range(first, first + 100))
            statements = (
                f"create table {it} (i int primary key, t text); insert into {it} values (1, '');" for it in names
            )
            connection.execute("".join(statements).encode())


def _standstill(lakebase: LocalLakebase) -> float:
    """Upgrades and undoes; returns the longest time without an acknowledged commit during the upgrade."""
    with Inserters(lakebase.dsn) as inserters:
        await_rows(inserters)
        began_at = time.monotonic()
        said = lakebase.command("upgrade", "--to", "18", "--yes", timeout_seconds=1800).stdout
        await_rows(inserters)
        seconds = longest_gap(inserters.acknowledged(), began_at, time.monotonic())
    print(f"  no write for {seconds:.1f} s. {said.splitlines()[0]}", flush=True)
    lakebase.undo()
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged")
    return seconds
