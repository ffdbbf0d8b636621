"""TPC-B through the poolers of a lakebase on Kubernetes, as the judge of changes that no client may notice."""

import re
from collections.abc import Callable, Generator
from contextlib import contextmanager

from lakebase_testing.kubernetes import Lakebase, run_client, sql, wait_for

Client = Callable[[str], str]

# pgbench reports only when its time is up, so it runs in turns. The rate leaves processor time to the nodes.
# Each client has a thread. pgbench prepares statements synchronously, so a paused client would hold up another's transaction.
_TPCB = """
cd /tmp && rm -f stop log pgbench_log.*
{ until [ -e stop ]; do pgbench -n -M prepared -c 4 -j 4 -R 20 -T 8 --log || echo "error $?"; done; echo ended; } > log 2>&1 &
"""
_LONGEST_MS = "awk '$3 - $7 > most { most = $3 - $7 } END { print int(most / 1000) }' /tmp/pgbench_log.*"


def pooled_client(lakebase: Lakebase) -> Client:
    """Starts a client of the poolers' Service that checks their certificates, and creates pgbench's tables."""
    settings = {"PGHOST": "demo-pooler", "PGSSLMODE": "verify-full", "PGSSLROOTCERT": "/tmp/ca.crt"}
    found = run_client(lakebase, "tellers", settings)
    authority = lakebase.namespace.kubectl("get", "secret", "demo-ca", "-o", r"jsonpath={.data.ca\.crt}")
    found(f"echo {authority} | base64 -d > /tmp/ca.crt")
    wait_for("the Service leads to a pooler", lambda: found("psql -AtXc 'SELECT 1'"), 60)
    found("pgbench --initialize --quiet")
    return found


@contextmanager
def unnoticed(lakebase: Lakebase, client: Client) -> Generator[None]:
    """Runs TPC-B during the block. Asserts that no client failed, no pooler restarted, and each commit is there once."""

    def committed() -> int:
        return int(sql(lakebase, "SELECT count(*) FROM pgbench_history"))

    before, poolers = committed(), lakebase.pods("pooler")
    client(_TPCB)
    try:
        wait_for("TPC-B runs", lambda: committed() > before, 60)
        yield
    finally:
        client("touch /tmp/stop")
        log = wait_for("TPC-B has ended", lambda: client("grep -qx ended /tmp/log && cat /tmp/log"), 90)
    acknowledged = sum(map(int, re.findall(r"actually processed: (\d+)", log)))
    print(f"{acknowledged} transactions, the longest took {client(_LONGEST_MS)} ms")
    assert re.findall(r"(?im)^.*(?:error|fatal|failed transactions: [^0]).*$", log) == []
    assert committed() - before == acknowledged
    assert lakebase.pods("pooler") == poolers
