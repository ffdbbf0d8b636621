"""The way back on the worst day, with default settings and the real clock. Takes a quarter of an hour, and 15 GiB of disk."""

import time

import pytest

from lakebase_testing.local import LocalLakebase
from lakebase_testing.orders import collect_garbage, create_orders, look, overwrite
from lakebase_testing.waiting import hold

pytestmark = [pytest.mark.soak, pytest.mark.timeout(2400)]

ROWS = 750_000
WAL_BYTES_MIN = 1.3 * (1 << 30)
AGE_SECONDS = 615
"""Page servers give up nothing in their first ten minutes."""


@pytest.mark.promise("By default a mistake of any size can be taken back for a day, and older history is given up")
def test_a_small_mistake_is_taken_back_after_a_large_one_and_a_failover() -> None:
    """Regression: five seconds after the large UPDATE, the moment before the small one was gone."""
    with LocalLakebase(up=False) as lakebase:
        lakebase.manifest["spec"] = {"objectStorage": {"url": "s3://bucket/prefix"}}
        lakebase.write_manifest()
        lakebase.up()
        began_at, shards = time.monotonic(), lakebase.wait_ready().shards
        with lakebase.connect() as connection:
            create_orders(connection, ROWS)
        hold(max(0, began_at + AGE_SECONDS - time.monotonic()))

        with lakebase.connect() as connection:
            before = look(connection)
            overwrite(connection, 1000)
            between = look(connection)
            overwrite(connection, ROWS)
            after = look(connection)
        assert len({before.checksum, between.checksum, after.checksum}) == 3
        assert after.lsn - between.lsn > WAL_BYTES_MIN
        term = lakebase.status().term
        lakebase.command("kill", "primary")
        lakebase.wait_failover(term, timeout_seconds=300)
        assert collect_garbage(lakebase) <= before.lsn
        assert [each.generation for each in lakebase.status().shards] == [each.generation for each in shards]

        assert "(keeps 1 day)" in lakebase.command("status", "--verbose").stdout
        assert f"{ROWS:,} rows updated in public.orders" in lakebase.command("history", "--since", "1 hour ago").stdout
        lakebase.restore(before.time)
        with lakebase.connect() as connection:
            assert look(connection).checksum == before.checksum
