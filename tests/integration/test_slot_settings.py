"""Settings about slots and standbys that a user brings along from plain PostgreSQL."""

import shutil
from pathlib import Path

from lakebase_testing.clients import create_table
from lakebase_testing.consumers import LOGICAL, as_superuser, receiving
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, base_backup, value
from lakebase_testing.waiting import wait_for


def test_settings_for_the_standbys_of_a_former_server_have_no_effect(tmp_path: Path) -> None:
    """Regression: a slot with `failover` waited for ever for a physical slot that had ended with its compute.

    The setting comes by the import, the manifest and `ALTER SYSTEM`. The former server's file for its process id was overwritten,
    and a replica logged without end that it cannot synchronize slots.
    """
    directory = scratch("former")
    pid_file = directory / "former.pid"
    settings = {
        "synchronized_standby_slots": "imported",
        "sync_replication_slots": "on",
        "wal_receiver_create_temp_slot": "on",
        "external_pid_file": str(pid_file),
    }
    former = StockServer.create(directory, base_backup(), settings=settings)
    parameters = {**LOGICAL, "synchronized_standby_slots": "declared"}
    with LocalLakebase(replicas=1, shards=1, parameters=parameters, up=False) as lakebase:
        source = {"from": {"path": str(former.data)}, "database": "app", "owner": "app"}
        lakebase.change(bootstrap={"import": source}, roles=[{"name": "app", "login": True, "replication": True}])
        lakebase.up()
        with lakebase.connect() as connection, as_superuser(lakebase) as superuser:
            superuser.execute("alter system set synchronized_standby_slots = 'altered'")
            superuser.execute("select pg_reload_conf()")
            create_table(connection)
            connection.execute("select pg_create_logical_replication_slot('feed', 'test_decoding', failover => true)")
            connection.execute("insert into acknowledged values (1, 'wanted')")

        with receiving(lakebase, "feed", tmp_path) as consumer:
            wait_for("the row at the consumer", lambda: consumer.ids() == {1})

        with lakebase.connect(read_only=True) as replica:
            wait_for("the table on the replica", lambda: value(replica, "select to_regclass('acknowledged')"))
            assert value(replica, "select pg_is_in_recovery()") is True
            assert value(replica, "show sync_replication_slots") == "off"
        assert not pid_file.exists()
    shutil.rmtree(directory)


def test_the_status_names_the_idle_timeout_of_a_slot() -> None:
    """Regression: it said that the slot had lost its WAL. The setting exists from 18 on."""
    with LocalLakebase(shards=1, parameters={**LOGICAL, "idle_replication_slot_timeout": "1s"}, major=18) as lakebase:
        with as_superuser(lakebase) as superuser:
            superuser.execute("select pg_create_logical_replication_slot('idle', 'test_decoding')")

            def is_invalid() -> object:
                superuser.execute("checkpoint")
                return value(superuser, "select invalidation_reason from pg_replication_slots")

            reason = wait_for("the timeout", is_invalid)

        status = lakebase.wait_status("the invalid slot", lambda it: it.reason("SlotInvalid"))

        assert [slot.invalidation_reason for slot in status.slots or ()] == [reason]
        assert any("longer than idle_replication_slot_timeout" in it.message for it in status.conditions)
