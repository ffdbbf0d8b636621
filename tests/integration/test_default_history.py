"""The history of a lakebase that declares no period. `tests/month/test_defaults.py` has the same at full size, in real time."""

import re

import pytest

from lakebase_testing.jumping_clock import DAY, HOUR, JumpingClock
from lakebase_testing.local import LocalLakebase
from lakebase_testing.orders import collect_garbage, create_orders, look, overwrite
from lakebase_testing.waiting import wait_for

ROWS = 2000
"""Overwriting them takes four times the `historySize` of the test."""


@pytest.mark.promise("By default a mistake of any size can be taken back for a day, and older history is given up")
def test_a_large_mistake_can_be_taken_back_for_a_day() -> None:
    """Regression: only bytes counted, so a large UPDATE removed the moment before it once page servers were ten minutes old."""
    with LocalLakebase(up=False) as lakebase:
        clock = JumpingClock(lakebase, behind_seconds=2 * DAY)
        lakebase.change(retention={"historySize": "1Mi"})
        lakebase.up()
        with lakebase.connect() as connection:
            create_orders(connection, ROWS)
            too_old = look(connection)
            overwrite(connection, ROWS)
            # The history begins just before the last commit that is a day old.
            overwrite(connection, 10)
            clock.jump(2 * HOUR)
            overwrite(connection, 10)
            before = look(connection)
            overwrite(connection, ROWS)
        collect_garbage(lakebase)

        clock.jump(23 * HOUR)
        wait_for("older history to be given up", lambda: collect_garbage(lakebase) > too_old.lsn)

        assert collect_garbage(lakebase) <= before.lsn
        refusal = lakebase.command("restore", "--to", too_old.time, "--yes", check=False).stderr
        begin = re.search(r"is before the history.*\((.* UTC)\).*backup.*retention\.history", refusal)
        assert begin is not None, refusal
        line = f"history back to {begin[1]} (keeps 1 day)"
        wait_for(f"the status to say {line}", lambda: line in lakebase.command("status", "--verbose").stdout)
        lakebase.restore(before.time)
        with lakebase.connect() as connection:
            assert look(connection).checksum == before.checksum
