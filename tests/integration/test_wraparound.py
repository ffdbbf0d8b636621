"""Transaction ids, multixacts and their members wrap around, and autovacuum truncates their files across the wrap."""

import json
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.environment import give_to_postgres
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.old_database import EAGER_AUTOVACUUM, LAST_FILES, WRAP, before_the_wraparound, last_files, use_ids
from lakebase_testing.postgres import Connection, number, value
from lakebase_testing.undoing import commit, rows, stored, superuser
from lakebase_testing.waiting import wait_for

NOW = "select to_json(clock_timestamp()) #>> '{}'"
IDS = "select array_agg(id order by id) from t"


def lock_together(one: Connection, other: Connection) -> None:
    """Leaves a multixact in the row 0 that has updated it."""
    with one.transaction():
        one.execute("select from t where id = 0 for key share")
        other.execute("update t set note = note + 1 where id = 0")


@pytest.mark.promise("Transaction ids and multixacts may wrap around between cold starts")
@pytest.mark.soak
def test_ids_wrap_around_beside_a_replica_a_branch_a_slot_a_backup_and_a_revert(tmp_path: Path) -> None:
    """Each of them begins before the wraparound, and is used after the files from before it are gone."""
    parameters = {**EAGER_AUTOVACUUM, "wal_level": "logical"}
    with LocalLakebase(replicas=1, parameters=parameters, up=False) as lakebase:
        (stock := lakebase.root / "stock").mkdir()
        source = {"from": {"path": str(before_the_wraparound(give_to_postgres(stock), ids_left=2000))}}
        lakebase.change(
            bootstrap={"import": {**source, "database": "app", "owner": "app"}},
            backup={"to": {"url": f"file://{tmp_path}"}, "schedule": "0 0 29 2 *"},
        )
        lakebase.up()
        changes: list[str] = []

        def consume(admin: Connection) -> None:
            found = rows(admin, "select data from pg_logical_slot_get_changes('kept', null, null)")
            changes.extend(str(data) for (data,) in found if str(data).startswith("table public.t: DELETE"))

        with lakebase.connect() as app, superuser(lakebase) as admin:
            admin.execute("select pg_create_logical_replication_slot('kept', 'test_decoding')")
            app.execute("create table t (id int primary key, note int); insert into t select generate_series(0, 4), 0")
            lock_together(app, admin)
            at_first = str(value(app, NOW))
            early = commit(app, "delete from t where id = 1")
            stored(lakebase).command("backup")
            branch = lakebase.branch("early")
            assert int(commit(app, "select")) < WRAP
            assert last_files(admin) == LAST_FILES

            use_ids(app, transactions=2100, multixacts=2100)
            lock_together(app, admin)
            late = commit(app, "delete from t where id = 2")
            assert int(late) > WRAP

            def is_truncated() -> bool:
                use_ids(app, transactions=30_000, multixacts=4000)
                admin.execute("select pg_log_standby_snapshot()")
                consume(admin)
                return not last_files(admin)

            wait_for("autovacuum to truncate across the wraparound", is_truncated, 240)
            lock_together(app, admin)
            commit(app, "delete from t where id = 3")

        replica = next(name for name in lakebase.computes() if name != lakebase.status().primary)
        with psycopg.connect(superuser_dsn(lakebase.directory, replica), autocommit=True) as reader:
            wait_for("the replica to follow", lambda: value(reader, IDS) == [0, 4])
            assert (number(reader, "select note from t where id = 0"), last_files(reader)) == (3, set())

        term = lakebase.status().term
        lakebase.kill(lakebase.status().primary)
        lakebase.wait_failover(term)
        listing = json.loads(stored(lakebase).command("history", "--table", "t", "--since", at_first, "--json").stdout)
        deletions = [int(it["transaction"]) % WRAP for it in listing["entries"] if it["deleted"]]
        assert deletions[:2] == [int(early), int(late) % WRAP], listing
        for xid in (early, late):
            lakebase.command("revert", xid, "--apply")
        with superuser(lakebase) as admin:
            assert value(admin, IDS) == [0, 1, 2, 4]
            consume(admin)
            assert [change[-1] for change in changes] == ["1", "2", "3"]

        # The branch begins with the first id of the next epoch.
        with branch.connect() as connection:
            assert int(commit(connection, "delete from t where id = 4")) > WRAP
            assert value(connection, IDS) == [0, 2, 3]
        with lakebase.branch("late").connect() as connection:
            assert value(connection, IDS) == [0, 1, 2, 4]
        lakebase.command("backup", "--prove")
        lakebase.restore(at_first)
        with superuser(lakebase) as admin:
            use_ids(admin, transactions=2100, multixacts=2100)
            assert (value(admin, IDS), number(admin, "select note from t where id = 0")) == ([0, 1, 2, 3, 4], 1)
