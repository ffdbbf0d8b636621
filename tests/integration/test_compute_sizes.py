"""On one machine, the size for `compute.autoscale` comes from the agent's processes and its block map, and is shown."""

from collections.abc import Iterator

import pytest

from lakebase_operator.plan.operations.sizes.rule import size_of
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

MIB = 1 << 20
AUTOSCALE = {"cpu": {"min": "10m", "max": 2}, "memory": {"min": "64Mi", "max": "1Gi"}, "shrinkAfter": "10s"}
TABLE_BYTES = 48 * MIB


@pytest.fixture
def lakebase() -> Iterator[LocalLakebase]:
    """The smallest lakebase with ranges."""
    with LocalLakebase(parameters={"shared_buffers": "1MB"}, up=False) as found:
        found.change_compute(autoscale=AUTOSCALE)
        found.up()
        yield found


@pytest.mark.promise("A compute's size follows the pages that it reads")
def test_reads_raise_the_size_and_idleness_lowers_it(lakebase: LocalLakebase) -> None:
    """The table is far larger than the buffers, so each scan reads its files."""
    with lakebase.connect() as connection:
        connection.execute("create unlogged table wide (id int, text char(900)) with (fillfactor = 10)")
        connection.execute("insert into wide select generate_series(1, %s::int), ''", [TABLE_BYTES // 8192])

        def why_memory() -> str:
            size = lakebase.status().compute_size
            return size.memory.why if size and size.memory else ""

        def has_grown() -> bool:
            value(connection, "select count(*) from wide")
            read = why_memory().partition("and read ")[2].split()
            return read[1:2] == ["MiB"] and TABLE_BYTES <= int(read[0]) * MIB < TABLE_BYTES + 16 * MIB

        wait_for("the table is in the working set", has_grown)
        large = size_of(lakebase.status().compute_size)
        shown = " ".join(lakebase.command("status").stdout.split())
        wait_for("the table has left it", lambda: size_of(lakebase.status().compute_size).memory < large.memory)

        assert 10 < large.cpu < 2000
        assert "of cached pages; not enforced on one machine" in shown
        assert lakebase.condition("ComputesSized") == "True/NotEnforced"
