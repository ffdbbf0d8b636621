"""Backups that a manifest declares, and a restore from them after the loss of everything else, with real processes."""

import re
import shutil
import time
from datetime import datetime
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.members import MARK
from lakebase_operator.platform.local.running import left_behind
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.local import ODD_PATH, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

KEY = "BACKUP_AWS_SECRET_ACCESS_KEY"
# The wall clock may be slewed against the monotonic one while the test runs.
CLOCK_SECONDS = 0.05


def key_holders(lakebase: LocalLakebase) -> set[str]:
    """The members that have a process with the backups' key."""
    files = lakebase.directory.supervisor
    environments = [procfs.environment(process.pid) for process in left_behind(files)]
    return {mark[0] for each in environments if KEY in each and (mark := files.read_mark(each[MARK]))}


@pytest.mark.promise("A new lakebase that is restored from a backup has every commit from before that backup")
@pytest.mark.promise("After the loss of the bucket, a backup has every commit up to the one that the status named")
@pytest.mark.promise("Backups that have vanished from their store are reported")
def test_lakebase_that_lost_its_bucket_under_load_is_restored_up_to_the_commit_that_its_status_named(
    tmp_path: Path,
) -> None:
    """The backups' store is lost once, too. The restored lakebase must neither act for the original nor depend on the backup."""
    backups, keys = tmp_path / "backups", {KEY: "unused"}
    with LocalLakebase(up=False, shards=2, environment=keys, path=ODD_PATH) as first:
        first.change(backup={"to": {"url": f"file://{backups}"}, "schedule": "0 0 29 2 *", "prove": "never"})
        first.up()
        dsn = first.dsn()
        with first.connect() as connection:
            create_table(connection)
        with psycopg.connect(superuser_dsn(first.directory, first.status().primary), autocommit=True) as connection:
            connection.execute("create role reader login password 'kept'")
            connection.execute(
                "create subscription s connection 'host=/nonexistent' publication p with (connect = false)"
            )
            connection.execute("alter subscription s enable")
        assert "vanished" not in first.command("backup").stderr
        shutil.rmtree(backups)
        assert "have vanished" in first.command("backup").stderr
        assert "vanished" in first.command("status").stdout

        with Inserters(lambda: dsn) as inserters:
            wait_for("100 ids", lambda: inserters.count() >= 100)
            before_request, epoch = inserters.ids(), time.time() - time.monotonic()
            assert "it is kept at least until" in first.command("backup", "--keep=30d").stdout
            backed_up_at = time.monotonic()
            wait_for("50 ids after the backup", lambda: len(inserters.sent_after(backed_up_at)) >= 50)
            assert first.condition("BackedUp") == "True/BackupIsRecent"
            assert key_holders(first) == {"operator"}

            shutil.rmtree((first.directory.root / "objects").rename(first.root / "lost"))
            state = first.status().backup
            first.kill_everything()
    assert state is not None
    assert state.last is not None
    newest_at = datetime.fromisoformat(state.last.newest_commit).timestamp() - epoch

    with LocalLakebase(up=False, environment=keys) as second:
        no_foreign_tables = "current_setting('restrict_nonsystem_relation_kind') = 'foreign-table'"
        verify = {"sql": f"select count(*) >= {len(before_request)}, {no_foreign_tables} from acknowledged"}
        second.change(
            bootstrap={"restore": {"from": f"file://{backups}", "database": "other", "owner": "other"}},
            backup={"to": {"url": f"file://{tmp_path}/later"}, "verify": verify},
        )
        # Regression: `up` succeeded, and `dsn` led to a new, empty database.
        assert "has no database other, but app (owner: app)" in second.up(check=False).stderr
        second.change(bootstrap={"restore": {"from": f"file://{backups}"}})
        second.up()

        with second.connect() as connection:
            found = stored_ids(connection)
            assert value(connection, "select not subenabled and subslotname is null from pg_subscription")
        promised = {each.id for each in inserters.acknowledged() if each.received_at < newest_at - CLOCK_SECONDS}
        assert before_request | promised <= found
        assert found.isdisjoint(each.id for each in inserters.sent_after(newest_at + CLOCK_SECONDS))
        assert inserters.ids() - found, "the load did not outlast the backup"
        psycopg.connect(make_conninfo(second.dsn(), user="reader", password="kept")).close()
        with pytest.raises(psycopg.OperationalError, match="password"):
            psycopg.connect(make_conninfo(second.dsn(), password=conninfo_to_dict(dsn)["password"]))

        second.wait_status("all layers to be copied", lambda status: status.borrowing and status.borrowing.bytes == 0)
        wait_for("the page server to lose the key", lambda: key_holders(second) == {"operator"})
        shutil.rmtree(backups)
        second.wait_status("the first verification", lambda status: status.backup and status.backup.proofs.ended, 240)
        assert second.condition("BackupProven") == "True/ProofIsRecent"
        assert re.search(r"backup .*(ago, verified|was verified)", second.command("status").stdout)
        # Without their caches, the page server and the compute can read only what the new object storage has.
        status = second.status()
        second.command("kill", f"demo-ps-{status.shards[0].shard}", "--lose-disk")
        second.command("kill", "primary", "--lose-disk")
        second.wait_failover(status.term)
        second.wait_ready()
        with second.connect() as connection:
            assert stored_ids(connection) == found
