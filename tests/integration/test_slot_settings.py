"""Settings about slots and standbys that a user brings along from plain PostgreSQL, and a slot that is idle."""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_testing.clients import create_table
from lakebase_testing.consumers import LOGICAL, as_superuser, receiving
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, base_backup, value
from lakebase_testing.waiting import hold, wait_for


@pytest.fixture(scope="module")
def former_directory() -> Iterator[Path]:
    """The directory of the server that is imported."""
    directory = scratch("former")
    yield directory
    shutil.rmtree(directory)


@pytest.fixture(scope="module")
def lakebase(former_directory: Path) -> Iterator[LocalLakebase]:
    """A lakebase that was imported from a server with standbys. The role `app` may replicate."""
    settings = {
        "synchronized_standby_slots": "imported",
        "sync_replication_slots": "on",
        "wal_receiver_create_temp_slot": "on",
        "external_pid_file": str(former_directory / "former.pid"),
    }
    former = StockServer.create(former_directory, base_backup(), settings=settings)
    # An idle background writer sleeps for fifty times its delay, and writes its snapshot record that much later.
    parameters = LOGICAL | {"bgwriter_delay": "20ms"}
    with LocalLakebase(replicas=1, parameters=parameters, up=False) as lakebase:
        source = {"from": {"path": str(former.data)}, "database": "app", "owner": "app"}
        lakebase.change(bootstrap={"import": source}, roles=[{"name": "app", "login": True, "replication": True}])
        lakebase.up()
        yield lakebase


@pytest.mark.promise("Settings for the standbys of a former server do not hold up the consumer of a slot")
def test_settings_for_the_standbys_of_a_former_server_have_no_effect(
    lakebase: LocalLakebase, former_directory: Path, tmp_path: Path
) -> None:
    """Regression: a slot with `failover` waited for ever for a physical slot that had ended with its compute.

    The setting comes by the import and by `ALTER SYSTEM`. The former server's file for its process id was overwritten,
    and a replica logged without end that it cannot synchronize slots.
    """
    with lakebase.connect() as connection, as_superuser(lakebase) as superuser:
        superuser.execute("alter system set synchronized_standby_slots = 'altered'")
        superuser.execute("select pg_reload_conf()")
        create_table(connection)
        connection.execute("select pg_create_logical_replication_slot('feed', 'test_decoding', failover => true)")
        connection.execute("insert into acknowledged values (1, 'wanted')")

    with receiving(lakebase, "feed", tmp_path) as consumer:
        wait_for("the row at the consumer", lambda: consumer.ids() == {1})

    def is_read_from_a_replica() -> object:
        with lakebase.connect(read_only=True) as connection:
            return value(connection, "select pg_is_in_recovery()")

    # The status counts the replica before the endpoint leads there.
    wait_for("the read-only endpoint to lead to the replica", is_read_from_a_replica)
    with lakebase.connect(read_only=True) as replica:
        wait_for("the table on the replica", lambda: value(replica, "select to_regclass('acknowledged')"))
        assert value(replica, "select pg_is_in_recovery()") is True
        assert value(replica, "show sync_replication_slots") == "off"
    assert not (former_directory / "former.pid").exists()


@pytest.mark.promise("An idle slot with a connected consumer causes no WAL")
def test_an_idle_slot_writes_no_wal(lakebase: LocalLakebase, tmp_path: Path) -> None:
    """A slot's record must not cause the snapshot record that moves the slot, which PostgreSQL writes every 15 s."""
    with lakebase.connect() as connection:
        connection.execute("select pg_create_logical_replication_slot('idle', 'test_decoding')")
        since: dict[object, float] = {}

        def is_quiet() -> bool:
            position = value(connection, "select pg_current_wal_insert_lsn()")
            hold(1)
            return time.monotonic() - since.setdefault(position, time.monotonic()) > 20

        with receiving(lakebase, "idle", tmp_path):
            is_read = "select active from pg_replication_slots where slot_name = 'idle'"
            wait_for("the consumer", lambda: value(connection, is_read))

            wait_for("20 s without WAL", is_quiet, 300)
