"""The small model of `make bench ONLY=terabyte`: as many layers as the terabyte has, and counts in the place of times."""

import shutil
import urllib.request
from collections.abc import Iterator

import psycopg
import pytest

from lakebase_operator.naming import page_server
from lakebase_testing import metrics
from lakebase_testing.environment import scratch
from lakebase_testing.generated import Store
from lakebase_testing.large_lakebase import LargeLakebase
from lakebase_testing.local import NAME, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

LAYERS = 2048
STRIPE_BLOCKS = 32
"""Each stripe is a layer."""
# A manifest cannot declare this setting, so the page server starts with a changed copy of its file. Its memory holds only a
# fraction of the indexes.
_WITH_SETTINGS = """
{ echo 'index_cache_bytes = "512KiB"'; cat "$4"; } > "$4.small"
exec "$1" "$2" "$3" "$4.small"
"""


@pytest.fixture
def large() -> Iterator[LargeLakebase]:
    """A lakebase of one shard with a replica."""
    directory, stripe_bytes = scratch("many-layers"), STRIPE_BLOCKS * 8192
    options = (f"--stripe-blocks={STRIPE_BLOCKS}", f"--layer-bytes={stripe_bytes // 2}", "--length-lists-from-bytes=0")
    store = Store.generate(directory, LAYERS * stripe_bytes >> 20, shards=1, options=options)
    places = {page_server(NAME, 0): {"wrapper": ["sh", "-c", _WITH_SETTINGS, "sh"]}}
    with LocalLakebase(replicas=1, places=places, up=False) as lakebase:
        store.lend(lakebase, lakebase.root / "objects")
        lakebase.up()
        yield LargeLakebase(lakebase, store)
    shutil.rmtree(directory)


@pytest.mark.promise("Starts and branches do not read more because the database is larger")
def test_starts_do_not_load_an_index_for_each_layer(large: LargeLakebase) -> None:
    """Regression: each of these starts loaded the index of every layer, and a replica gave up before that had ended."""
    lakebase, first = large.lakebase, page_server(NAME, 0)
    counts = {"import": requests_so_far(large, first, lakebase.dsn())}
    assert large.scatter(4 * STRIPE_BLOCKS, parts=2) == LAYERS / 4
    assert large.of_page_servers("layers") > LAYERS

    large.lose_page_server()
    counts["page server"] = requests_so_far(large, first, lakebase.dsn())
    replica = large.replica()
    before = requests_so_far(large, first, lakebase.dsn())
    large.restart_replica(replica)
    counts["replica"] = requests_so_far(large, first, lakebase.direct(replica)) - before
    branch = lakebase.branch("b")
    (member,) = branch.directory.members.glob("*-ps-*")
    counts["branch"] = requests_so_far(large, member.name, branch.dsn())

    print(counts)
    # The catalogs lie in some hundred layers, at any size. Without lists of lengths, a page server asks for every layer.
    assert all(count < LAYERS * 3 / 4 for count in counts.values()), counts
    assert counts["branch"] > 0
    # The benchmark's figures mean something only if PostgreSQL takes the generated pages for its own.
    with psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True) as connection:
        connection.execute("create extension amcheck")
        assert value(connection, "select count(*) from verify_heapam('large_0')") == 0
        connection.execute("select bt_index_parent_check('large_0_pkey', heapallindexed => true)")


def requests_so_far(large: LargeLakebase, member: str, dsn: str) -> float:
    """Returns a page server's requests to object storage, without those for single blocks: indexes, whole layers and a few more.

    It updates its count of requests only now and then, so this checks rows, and waits until their requests show there.
    """

    def shown(metric: str) -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:{large.lakebase.metrics_port(member)}/metrics") as response:
            return metrics.total(response.read().decode(), f"lakebase_pageserver_{metric}_total")

    earlier, blocks = shown("storage_calls"), shown("remote_reads")
    large.check_samples(dsn)
    wait_for("the requests of those rows", lambda: shown("storage_calls") > earlier)
    return shown("storage_calls") - blocks
