"""A start creates the files of many relations only when they are used (`docs/formats/deferred-files.md`)."""

import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import number, value
from lakebase_testing.replicas import followed

# More than a start creates at once, and more maps than 64 MiB of files hold.
_TABLES = 2800
_QUIET = {"autovacuum": "off"}
_MAKE_TABLES = f"""
do $$ begin
  for i in 1..{_TABLES} loop
    execute format('create table t%s as select %1$s as i', i);
  end loop;
end $$
"""
_WITH_ROOM = "select count(*) from pg_class where relname ~ '^t[0-9]+$' and pg_freespace(oid, 0) > 8000"
_FORKS = "select pg_relation_size(%(t)s), pg_relation_size(%(t)s, 'fsm'), pg_relation_size(%(t)s, 'vm')"


def files(compute: Writer, database: int, pattern: str = "*") -> int:
    """The number of files that a database has on the compute's disk."""
    return len(list((compute.pgdata / "base" / str(database)).glob(pattern)))


@pytest.mark.promise("A new compute reuses the free space of tables")
def test_files_that_a_start_left_out_are_there_for_every_use() -> None:
    """Regressions: a start took 17 s with 120,000 relations, and all but 2,700 tables lost their free-space maps."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1, hot_blocks=False)) as cluster:
        writer = cluster.start_writer(_QUIET)
        with writer.connect() as connection:
            connection.execute("create database many")
            database = number(connection, "select oid::int from pg_database where datname = 'many'")
        with writer.connect("many") as connection:
            for statement in ("create extension pg_freespacemap", _MAKE_TABLES, "vacuum"):
                connection.execute(statement.encode())
            forks = connection.execute(_FORKS, {"t": "t1"}).fetchall()
            path = value(connection, "select pg_relation_filepath('t2')")
        writer.stop_cleanly()

        writer = cluster.start_writer(_QUIET)
        with writer.connect("many") as connection:
            assert connection.execute(_FORKS, {"t": "t1"}).fetchall() == forks
            assert number(connection, f"select length(pg_read_binary_file('{writer.pgdata}/./{path}'))") == 8192
            connection.execute("drop table t3")
            connection.execute("truncate t4")
            connection.execute("insert into t4 values (44)")
            connection.execute("insert into t5 values (55)")
            assert number(connection, "select pg_relation_size('t5')") == 8192
        assert files(writer, database) < 200
        # The maps that were not used must outlive this stop.
        writer.stop_cleanly()

        writer = cluster.start_writer(_QUIET)
        replica = cluster.start_replica(_QUIET)
        with writer.connect() as connection:
            # Both the primary and replay list the directory, and copy what they find.
            connection.execute("create database small strategy file_copy")
        followed(writer, replica)
        with writer.connect("many") as connection:
            assert number(connection, "select pg_database_size('many')") > _TABLES * 5 * 8192
            # VACUUM has not seen the truncated table.
            assert number(connection, f"{_WITH_ROOM} and relname <> 't4'") == _TABLES - 2
        with replica.connect("small") as connection:
            assert number(connection, "select count(*) from pg_proc") > 3000
        writer.process.kill()
        cluster.promote(replica, predecessor_ended=True)
        replica.wait_role("primary")
        with replica.connect("many") as connection:
            connection.execute("insert into t6 values (66)")
            sums = [number(connection, f"select sum(i) from t{table}") for table in (4, 5, 6, _TABLES)]
            assert sums == [44, 60, 72, _TABLES]
            assert number(connection, f"select pg_freespace('t{_TABLES}', 0)") > 8000
        # A replica fetches the first blocks of tables. But neither its start nor its promotion may create all files.
        assert files(replica, database, "*_fsm") < 50
        with replica.connect() as connection:
            connection.execute("drop database many")
        assert not (replica.pgdata / "base" / str(database)).exists()
        assert "invalid page" not in writer.postgres_log.read_text(errors="replace")


@pytest.mark.promise("Free-space maps keep to their share of a compute's disk")
def test_new_free_space_maps_keep_to_their_limit() -> None:
    """Regression: only the maps that a start had restored counted. The limit is 64 MiB and half of the cache; these need 75."""
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1, cache_bytes=16 << 20)) as cluster:
        writer = cluster.start_writer(_QUIET)
        with writer.connect() as connection:
            for statement in ("create extension pg_freespacemap", _MAKE_TABLES.replace(str(_TABLES), "3200"), "vacuum"):
                connection.execute(statement.encode())
            connection.execute("checkpoint")

            assert 60 << 20 < sum(path.stat().st_blocks * 512 for path in writer.pgdata.rglob("*_fsm")) <= 72 << 20

            # A dropped table makes room for another.
            connection.execute(f"drop table {', '.join(f't{table}' for table in range(1, 3200, 100))}".encode())
            for statement in ("create table late as select 1 i", "vacuum late", "checkpoint"):
                connection.execute(statement.encode())
            assert (writer.pgdata / f"{value(connection, "select pg_relation_filepath('late')")}_fsm").stat().st_blocks
