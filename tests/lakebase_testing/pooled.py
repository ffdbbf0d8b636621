"""A local lakebase behind its pooler, and the changes of its primary that tests and benchmarks make under load."""

import time
import uuid
from collections.abc import Generator
from contextlib import contextmanager

import psycopg

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.state_files import read_request, swap_request
from lakebase_testing.clients import Pgbench
from lakebase_testing.local import LONG_DETECTION, LocalLakebase
from lakebase_testing.tellers import Tellers
from lakebase_testing.waiting import wait_for


@contextmanager
def pooled_lakebase(scale: int = 1, detection: str = LONG_DETECTION) -> Generator[LocalLakebase]:
    """A lakebase with a replica, a pooler and pgbench's tables."""
    lakebase = LocalLakebase(replicas=1, detection=detection)
    lakebase.change(pooler={"mode": "transaction"})
    with lakebase:
        Pgbench.initialise(lakebase.dsn(), scale)
        yield lakebase


def wait_replica(lakebase: LocalLakebase) -> ClusterStatus:
    """Waits until the replica serves."""
    return lakebase.wait_status("the replica", lambda s: s.phase == "Ready" and s.members.replicas == "1/1")


def switch_over(lakebase: LocalLakebase, tellers: Tellers) -> None:
    """Makes the replica the primary, and waits until every client has committed there."""
    before = wait_replica(lakebase)
    [replica] = [grant.name for grant in before.computes if grant.name != before.primary]
    # As the command does, whose start alone takes longer than a switchover.
    request = Request(str(uuid.uuid4()), RequestKind.SWITCHOVER, replica, asked_ms=time.time_ns() // 1_000_000)
    assert swap_request(lakebase.directory, read_request(lakebase.directory), request)
    assert lakebase.wait_failover(before.term).to.primary == replica
    tellers.wait_commits()


def kill_primary(lakebase: LocalLakebase, tellers: Tellers) -> tuple[float, float]:
    """Kills the primary, and waits until every client has committed again. Returns a death for `Tellers.unexplained`."""
    dsn = lakebase.dsn(pooler=True)
    before, began_at = wait_replica(lakebase), time.monotonic()
    tellers.wait_commits()
    processes = lakebase.postgres(before.primary)
    lakebase.kill(before.primary)
    wait_for("the end of PostgreSQL", lambda: not any(map(procfs.is_alive, processes)))
    gone_at = time.monotonic()
    # A new client has to wait for the next primary, and must not be refused.
    psycopg.connect(dsn).close()
    lakebase.wait_failover(before.term)
    tellers.wait_commits()
    return began_at, gone_at
