"""PostgreSQL's own test suites pass when every page may have to come from page servers.

There are four shards and few shared buffers. One run has a small cache, so that blocks are evicted and fetched again. The other
one keeps no block at all, held and unlogged ones included, and its page servers lag at random. Afterwards, a compute on an empty
disk has the same contents, and page servers have the same blocks as a stock PostgreSQL that replays the same log.
"""

import difflib
import re
import subprocess
from dataclasses import replace

import pytest

from lakebase_testing.block_comparison import assert_blocks_are_exported
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.environment import environment
from lakebase_testing.page_service import ObjectStorage, PageServiceSettings
from lakebase_testing.postgres import amcheck
from lakebase_testing.stock_recovery import StockRecovery
from lakebase_testing.suites import PARAMETERS, Suite, assert_passes, contrib_modules, run_contrib, run_suite

SMALL_CACHE = PageServiceSettings(shards=4, cache_bytes=64 << 20)
NO_CACHE = PageServiceSettings(shards=4, evict="always", ingest_delay_ms=20)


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

# These take a quarter of an hour, so they are part of `make soak`. Their short form is `test_regression_suite.py`, where all
# blocks stay in the cache.
WAYS = [
    ("isolation", NO_CACHE, "file"),
    ("isolation", SMALL_CACHE, "s3"),
    ("regress", SMALL_CACHE, "s3"),
    ("regress", NO_CACHE, "file"),
]


@pytest.mark.promise("PostgreSQL's own test suites pass, and page servers have each block as PostgreSQL wrote it")
@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("suite", "settings", "storage"),
    WAYS,
    ids=[f"{suite}, {'no block kept' if settings is NO_CACHE else 'small cache'}" for suite, settings, _ in WAYS],
)
def test_the_suite_passes(suite: Suite, settings: PageServiceSettings, storage: ObjectStorage) -> None:
    """The results equal those of a server with all pages on its disk, and no data is lost."""
    with LocalCluster(
        segment_mib=64,
        page_service=replace(settings, object_storage=storage),
        in_place_tablespaces=suite == "regress",
    ) as cluster:
        if settings.ingest_delay_ms:
            cluster.expect_log("WAL is delayed at random, for a test")
        writer = cluster.start_writer({**PARAMETERS, "shared_buffers": "16MB"})
        recovery = StockRecovery(cluster)
        run = run_suite(suite, cluster.directory / suite, ["--host=127.0.0.1", f"--port={writer.port}"])
        assert_passes(
            suite,
            run,
            lambda: run_suite(
                suite, cluster.directory / "stock", [f"--temp-instance={cluster.directory}/stock/server"]
            ),
        )
        if settings is NO_CACHE:
            print(f"{writer.figure('block_spills_total')} blocks were spilled")
            assert writer.figure("block_spills_total") > 0
        before = dump(writer)
        writer.process.kill()

        successor = cluster.start_writer({**PARAMETERS, "shared_buffers": "16MB"})

        after = dump(successor)
        # difflib takes half a minute to compare equal dumps, so the test calls it only for different ones.
        differences = list(difflib.unified_diff(before, after, lineterm="", n=1)) if after != before else []
        assert differences == [], "\n".join(differences[:200])
        with successor.connect() as connection:
            databases = [
                str(row[0])
                for row in connection.execute("select datname from pg_database where datallowconn").fetchall()
            ]
        amcheck(successor.port, databases)
        assert_blocks_are_exported(cluster, successor, recovery, blocks_min=_BLOCKS_MIN[suite])


@pytest.mark.promise("Extensions of contrib work unmodified, although no block stays on the compute's disk")
@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_the_suites_of_contrib_pass() -> None:
    """Every module that is installed, and that needs no settings of its own, while no block is kept."""
    with LocalCluster(
        segment_mib=64, page_service=replace(NO_CACHE, ingest_delay_ms=0), in_place_tablespaces=True
    ) as cluster:
        writer = cluster.start_writer({**PARAMETERS, "shared_buffers": "16MB"})
        runs = {module: run_contrib(module, cluster.directory / "contrib", writer.port) for module in contrib_modules()}
        print(f"contrib: {sum(len(run.passed) for run in runs.values())} tests of {len(runs)} modules have passed")
        assert {module: run.shown for module, run in runs.items() if run.failed or not run.passed} == {}
        assert len(runs) >= 35
