"""A thousand clients through a failover: at the computes' own ports, through the proxy, and through the pooler."""

import resource
from collections import Counter
from collections.abc import Iterator

import pytest

from failovers.clients import Server, SigningInserters
from failovers.verdict import reigns
from lakebase_operator.open_files import raise_open_files_limit
from lakebase_operator.platform.local import procfs
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.local import LocalLakebase
from lakebase_testing.pooled import wait_replica
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.soak

CLIENTS = 1000
USUAL_OPEN_FILES = 1024
ALL_SECONDS = 240


class Crowd(SigningInserters):
    """Clients that together commit 200 times a second, each on a connection of its own."""

    thinking_seconds = CLIENTS / 200
    retry_seconds = 1.0

    def wait_all(self, but_not_at: Server | None = None) -> Server:
        """Waits until the last commits of all clients were acknowledged by one server, and returns it."""

        def common() -> Server | None:
            counts = Counter(self.last_servers())
            return next((it for it, count in counts.items() if count == CLIENTS and it != but_not_at), None)

        return wait_for("a commit of every client", common, ALL_SECONDS)


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """A lakebase that is started with the usual limit of open files, which each member must raise if it needs more."""
    lakebase = LocalLakebase(replicas=1, parameters={"max_connections": str(CLIENTS + 50)})
    lakebase.change(pooler={})
    resource.setrlimit(resource.RLIMIT_NOFILE, (USUAL_OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    with lakebase:
        raise_open_files_limit()
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.mark.promise("A killed primary is replaced by a replica, and no commit is lost")
@pytest.mark.parametrize("way", ["own port", "proxy", "pooler"])
def test_a_thousand_clients_lose_no_commit_in_a_failover(lakebase: LocalLakebase, way: str) -> None:
    """All of them log in at once, at the next primary too, which must not be taken for dead meanwhile."""
    before = wait_replica(lakebase)
    dsn = lakebase.direct(before.primary) if way == "own port" else lakebase.dsn(pooler=way == "pooler")
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged")

    with Crowd(lambda: dsn, CLIENTS) as crowd:
        first = crowd.wait_all()
        assert crowd.errors == []
        # The kill comes while commits are under way.
        crowd.wait_more(CLIENTS // 2)
        procfs.kill_trees([lakebase.process(before.primary)])
        record = lakebase.wait_failover(before.term)
        if way == "own port":
            dsn = lakebase.direct(record.to.primary)
        second = crowd.wait_all(but_not_at=first)

    print(f"{way}: {crowd.count()} commits; {record.milliseconds}; {Counter(it[-60:] for it in crowd.errors)}")
    earlier, later = reigns(crowd.signed())
    assert (earlier.server, later.server) == (first, second)
    assert earlier.last_sent_at < later.first_received_at
    assert wait_replica(lakebase).term == record.to.term
    with lakebase.connect() as connection:
        assert crowd.ids() - stored_ids(connection) == set()
