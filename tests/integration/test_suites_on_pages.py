"""PostgreSQL's own test suites pass when every page may have to come from page servers.

There are several shards and few shared buffers. Two runs have a small cache, so that blocks are evicted and fetched again.
Another one keeps no block at all, held and unlogged ones included, beside faults. Afterwards, a compute on an empty disk has the
same contents, and page servers have the same blocks as a stock PostgreSQL that replays the same log.

These tests take a quarter of an hour, so they are part of `make soak`. Their short form is `test_regression_suite.py`, where all
blocks stay in the cache.
"""

import difflib
import re
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from lakebase_testing.block_comparison import assert_blocks_are_exported, assert_replica_has_the_blocks
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import environment
from lakebase_testing.page_server_faults import page_server_faults
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import amcheck, compile_extension, number
from lakebase_testing.stock_recovery import StockRecovery
from lakebase_testing.suites import PARAMETERS, Suite, assert_passes, contrib_modules, run_contrib, run_suite
from lakebase_testing.waiting import wait_for

SMALL_CACHE = PageServiceSettings(shards=4, cache_bytes=64 << 20, block_map_bytes=256 << 10, object_storage="s3")
NO_CACHE = PageServiceSettings(shards=4, evict="always")
FEW_BUFFERS = {**PARAMETERS, "shared_buffers": "16MB"}


# PostgreSQL logs up to 32 values of a sequence ahead: after a start on an empty disk, the sequence continues after them.
_SEQUENCE = re.compile(r"^(SELECT pg_catalog.setval\('.*', )-?\d+(, (true|false)\);)$")


def dump(writer: Writer) -> list[str]:
    """All persistent contents of a server as lines of SQL, without rows of unlogged tables and positions of sequences."""
    result = subprocess.run(
        [
            str(environment().postgres_bin / "pg_dumpall"), "--host=127.0.0.1", f"--port={writer.port}",
            "--username=postgres", "--no-unlogged-table-data",
        ],
        capture_output=True,
        check=True,
    )  # fmt: skip
    # These lines have a random token, which differs in each dump.
    return [
        _SEQUENCE.sub(r"\1?\2", line)
        for line in result.stdout.decode(errors="surrogateescape").splitlines()
        if not line.startswith(("\\restrict", "\\unrestrict"))
    ]


# The minimum of compared blocks: the regression suite leaves a thousand relations, the other one three nearly empty databases.
_BLOCKS_MIN: dict[Suite, int] = {"regress": 5000, "isolation": 2000}
# Two scratch objects. Fewer copies may all stay in the memory of the agent.
_SPILLS_MIN = 128


def assert_suite_passes(cluster: LocalCluster, writer: Writer, suite: Suite) -> None:
    """Runs a suite; its results must equal those of a server with all pages on its disk."""
    run = run_suite(suite, cluster.directory / suite, ["--host=127.0.0.1", f"--port={writer.port}"])
    stock = cluster.directory / f"stock-{suite}"
    assert_passes(suite, run, lambda: run_suite(suite, stock, [f"--temp-instance={stock}/server"]))


def assert_same_dump(before: list[str], writer: Writer) -> None:
    """Asserts that a compute has the contents that an earlier one had."""
    after = dump(writer)
    # difflib takes half a minute to compare equal dumps, so the test calls it only for different ones.
    differences = list(difflib.unified_diff(before, after, lineterm="", n=1)) if after != before else []
    assert differences == [], "\n".join(differences[:200])


def assert_nothing_is_lost(cluster: LocalCluster, writer: Writer, recovery: StockRecovery, blocks_min: int) -> None:
    """Kills the writer, and checks what the next one and the page servers have."""
    before = dump(writer)
    writer.process.kill()

    successor = cluster.start_writer(FEW_BUFFERS)

    assert_same_dump(before, successor)
    with successor.connect() as connection:
        databases = [str(row[0]) for row in connection.execute("select datname from pg_database where datallowconn")]
    amcheck(successor.port, databases)
    assert_blocks_are_exported(cluster, successor, recovery, blocks_min=blocks_min)


@pytest.mark.promise("PostgreSQL's own test suites pass, and page servers have each block as PostgreSQL wrote it")
@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("suite", ["isolation", "regress"])
def test_the_suite_passes_with_a_small_cache(suite: Suite) -> None:
    """The clock of eviction chooses the blocks, and layers are in S3."""
    with LocalCluster(segment_mib=64, page_service=SMALL_CACHE, in_place_tablespaces=True) as cluster:
        writer = cluster.start_writer(FEW_BUFFERS)
        recovery = StockRecovery(cluster)
        assert_suite_passes(cluster, writer, suite)
        assert_nothing_is_lost(cluster, writer, recovery, _BLOCKS_MIN[suite])


def assert_suite_passes_beside_faults(cluster: LocalCluster, writer: Writer, suite: Suite) -> None:
    """Runs a suite while page servers are killed and a shard splits, and asserts that all of that has happened."""
    spills_before = writer.figure("block_spills_total")
    with page_server_faults(cluster) as faults:
        assert_suite_passes(cluster, writer, suite)
    spills = writer.figure("block_spills_total") - spills_before
    print(f"{suite}: {spills} blocks were spilled, {faults.count('kill')} page servers were killed")
    assert faults[:4] == ["kill", "split", "kill", "kill"]
    assert spills > _SPILLS_MIN


@pytest.mark.promise("PostgreSQL's own test suites pass, and page servers have each block as PostgreSQL wrote it")
@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_both_suites_pass_without_a_cache_beside_kills_splits_and_a_failover() -> None:
    """No session survives a failover, so it lies between the suites. The replicas keep no block either and skip all replay that
    they can, all writes are dropped that can be, and page servers lag at random.
    Changed pages also leave shared buffers within transactions, so that `portals` shows a lost command id.
    """
    settings = replace(NO_CACHE, shards=2, ingest_delay_ms=5, skip_replay="always", drop_writes="always")
    with LocalCluster(members=1, segment_mib=64, page_service=settings, in_place_tablespaces=True) as cluster:
        cluster.expect_log("WAL is delayed at random, for a test")
        library = cluster.directory / "forget_buffers.so"
        compile_extension(Path(__file__).with_name("forget_buffers.c"), library)
        library.chmod(0o755)
        parameters = {**FEW_BUFFERS, "session_preload_libraries": str(library)}
        primary = cluster.start_writer(parameters, standby=True)
        recovery = StockRecovery(cluster)
        replica = cluster.start_replica(parameters)
        assert_suite_passes_beside_faults(cluster, primary, "isolation")
        before = dump(primary)

        primary.process.kill()
        cluster.promote(replica)
        replica.wait_role("primary")

        assert_same_dump(before, replica)
        follower = cluster.start_replica(parameters)
        assert_suite_passes_beside_faults(cluster, replica, "regress")
        with replica.connect() as connection:
            connection.execute("alter system set autovacuum = off")
            connection.execute("select pg_reload_conf()")
            workers = "select count(*) from pg_stat_activity where backend_type like 'autovacuum%'"
            wait_for("the end of autovacuum", lambda: not number(connection, workers))
        assert_replica_has_the_blocks(replica, follower, "regression", blocks_min=_BLOCKS_MIN["regress"])
        assert follower.figure("replay_skips_total") > 0
        follower.process.kill()
        assert_nothing_is_lost(cluster, replica, recovery, _BLOCKS_MIN["regress"])


@pytest.mark.promise("Extensions of contrib work unmodified, although no block stays on the compute's disk")
@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_the_suites_of_contrib_pass() -> None:
    """Every module that is installed, and that needs no settings of its own, while no block is kept."""
    with LocalCluster(segment_mib=64, page_service=NO_CACHE, in_place_tablespaces=True) as cluster:
        writer = cluster.start_writer(FEW_BUFFERS)
        runs = {module: run_contrib(module, cluster.directory / "contrib", writer.port) for module in contrib_modules()}
        print(f"contrib: {sum(len(run.passed) for run in runs.values())} tests of {len(runs)} modules have passed")
        assert {module: run.shown for module, run in runs.items() if run.failed or not run.passed} == {}
        assert len(runs) >= 35
