"""Either side of a standby while the other region stays down, with real processes. Directories are the regions."""

from pathlib import Path

import psycopg
import pytest

from lakebase_testing.clients import stored_ids
from lakebase_testing.local import LocalLakebase
from lakebase_testing.regions import start_streaming, streaming_to


def check_start_waits_for(bucket: Path, source: LocalLakebase) -> None:
    """Regression: a source that started again accepted writes as soon as its shipper had failed once."""
    source.command("down")
    kept = bucket.rename(bucket.with_name("away"))
    bucket.touch()
    with source.spawn("up") as starting:
        source.wait_status("the wait for the bucket", lambda it: it.reason("AwaitsStream"))
        with pytest.raises(psycopg.OperationalError):
            source.connect()
        bucket.unlink()
        kept.rename(bucket)
        starting.communicate(timeout=120)
    assert starting.returncode == 0
    source.wait_status("the stream", lambda it: it.holds("Streaming"))


@pytest.mark.promise("A promoted standby does not depend on the region that it has replaced")
def test_promoted_standby_wakes_and_restarts_without_the_bucket_for_its_way_back(tmp_path: Path) -> None:
    """Regression: it fell asleep, and then refused all clients until its own stream's bucket was back."""
    url, lost = f"file://{tmp_path}/west", tmp_path / "east"
    # No directory can be made below a file.
    lost.touch()
    with LocalLakebase(up=False, replicas=0) as west:
        with LocalLakebase(up=False, replicas=0) as east:
            start_streaming(east, url)
            check_start_waits_for(tmp_path / "west", east)
            west.change(standby={"from": url, "prove": "never"}, backup=streaming_to(f"file://{lost}/backups"))
            west.change_compute(sleepAfter="5s")
            west.up()
            east.command("handover", "--yes")
        west.command("promote", "--yes")

        asleep = west.wait_asleep()

        assert not asleep.holds("Streaming")
        with west.connect() as connection:
            connection.execute("insert into acknowledged values (1, 'woken')")
        west.command("down")
        west.up()
        with west.connect() as connection:
            assert stored_ids(connection) == {1}
