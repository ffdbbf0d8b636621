"""PostgreSQL's own regression suite passes on a writer, and page servers have every block that it wrote."""

import pytest

from lakebase_testing.block_comparison import assert_blocks_are_exported
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.suites import PARAMETERS, assert_passes, run_suite


@pytest.mark.promise("PostgreSQL's own test suites pass, and page servers have each block as PostgreSQL wrote it")
@pytest.mark.timeout(1500)
def test_the_parallel_schedule_passes() -> None:
    """Runs all of pg_regress against the writer, then an export, which reads every block from page servers."""
    with LocalCluster(
        members=1, segment_mib=64, page_service=PageServiceSettings(shards=2), in_place_tablespaces=True
    ) as cluster:
        writer = cluster.start_writer({**PARAMETERS, "shared_buffers": "256MB"})
        run = run_suite("regress", cluster.directory / "regress", ["--host=127.0.0.1", f"--port={writer.port}"])
        assert_passes(
            "regress",
            run,
            lambda: run_suite(
                "regress", cluster.directory / "stock", [f"--temp-instance={cluster.directory}/stock/server"]
            ),
        )
        assert_blocks_are_exported(cluster, writer)
