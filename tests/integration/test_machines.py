"""The same short test where io_uring is forbidden, as an ordinary user, with large segments, without TLS, and with five
safekeepers.
"""

import pytest

from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.environment import environment, is_root
from lakebase_testing.faults import without_io_uring
from lakebase_testing.waiting import wait_for


def smoke(cluster: LocalCluster) -> None:
    """Commits, loses a safekeeper and then the writer, and checks that the next writer has everything."""
    cluster.expect_log("WARN")
    writer = cluster.start_writer()
    with writer.connect() as connection:
        create_table(connection)
    current = [writer]
    with Inserters(lambda: current[0].dsn()) as inserters:
        wait_for("100 acknowledgements", lambda: inserters.count() >= 100)
        cluster.safekeepers[0].kill()
        inserters.wait_more(100)
        current[0].process.kill()
        cluster.safekeepers[0].start()
        current[0] = cluster.start_writer()
        inserters.wait_more(100)
    with current[0].connect() as connection:
        assert inserters.ids() <= stored_ids(connection)
    cluster.wait_caught_up()


@pytest.mark.promise("The engine works where io_uring is forbidden, as in containers")
@pytest.mark.promise("With five safekeepers, commits go on while two are down")
def test_five_safekeepers_with_io_uring_forbidden() -> None:
    """A seccomp filter forbids io_uring as container runtimes do. Safekeepers probe it, and report their driver."""
    with LocalCluster(members=5, wrapper=without_io_uring()) as cluster:
        assert {safekeeper.status()["driver"] for safekeeper in cluster.safekeepers} == {"polling"}
        absent = cluster.safekeepers.pop()
        absent.kill()
        smoke(cluster)
        absent.start()
        cluster.safekeepers.append(absent)
        cluster.wait_caught_up()


@pytest.mark.promise("The engine needs no privileges")
def test_as_an_ordinary_user_without_tls_and_with_large_segments() -> None:
    """All members and PostgreSQL run as one unprivileged user; 64 MiB is the segment size of new clusters."""
    with LocalCluster(user=environment().postgres_user if is_root() else None, tls=False, segment_mib=64) as cluster:
        # The machine itself may forbid io_uring.
        assert {safekeeper.status()["driver"] for safekeeper in cluster.safekeepers} in ({"io_uring"}, {"polling"})
        smoke(cluster)
