"""Computes in a namespace whose LimitRange limits their disks."""

import json

import pytest

from lakebase_testing.kubernetes import CommandFailed, Lakebase, Namespace, Writer, sql, wait_for
from lakebase_testing.waiting import hold

_MIB = 1 << 20
_CACHE_MIB, _LIMIT_MIB = 256, 1024
_ROWS = 5 * _CACHE_MIB * 1024
_LIMIT_RANGE = {
    "apiVersion": "v1",
    "kind": "LimitRange",
    "metadata": {"name": "disks"},
    "spec": {
        "limits": [
            {
                "type": "Container",
                "default": {"ephemeral-storage": f"{_LIMIT_MIB}Mi"},
                "defaultRequest": {"ephemeral-storage": "1Mi"},
            }
        ]
    },
}
# A kubelet measures the volumes of its pods once a minute, and evicts at its next round of 10 s.
_EVICTION_SECONDS = 90


@pytest.mark.promise("The WAL on a compute's disk stays within its budget")
def test_five_times_the_cache_is_loaded_under_a_limit_range(namespace: Namespace) -> None:
    """Regression: one INSERT had the primary evicted. The limit is below the default budgets, and below the table's size."""
    namespace.kubectl("apply", "-f", "-", text=json.dumps(_LIMIT_RANGE))
    lakebase = Lakebase(
        namespace, compute={"replicas": 1, "cache": {"size": f"{_CACHE_MIB}Mi"}}, pageServers={"shards": 1}
    )
    lakebase.wait_ready()
    [replica], computes, writer = lakebase.replicas(), lakebase.pods("compute"), Writer(lakebase)
    for name in computes:
        limit = "jsonpath={.spec.containers[0].resources.limits.ephemeral-storage}"
        assert namespace.kubectl("get", "pod", name, "-o", limit) == "1Gi"

    load = f"CREATE TABLE large AS SELECT i, repeat(md5(i::text), 32) AS line FROM generate_series(1, {_ROWS}) i"
    psql = ["psql", "-h", "/var/lib/lakebase/run", "-U", "postgres", "-d", "app", "-qAtX", "-c"]
    namespace.kubectl("exec", lakebase.primary(), "--", *psql, load, seconds=900)
    with pytest.raises(CommandFailed, match=r"spec\.compute\.temporarySize"):
        namespace.kubectl(
            "exec", lakebase.primary(), "--", *psql, "CREATE TEMP TABLE again AS TABLE large", seconds=900
        )
    has_table = "SELECT to_regclass('large') IS NOT NULL"
    wait_for("the replica has the table", lambda: sql(lakebase, has_table, replica).strip() == "t", 600)
    hold(_EVICTION_SECONDS)

    assert int(sql(lakebase, "SELECT pg_table_size('large')")) > 5 * _CACHE_MIB * _MIB
    counted = namespace.kubectl("exec", replica, "--", *psql, "SELECT count(*) FROM large", seconds=900)
    assert int(counted) == _ROWS
    for name in computes:
        used = namespace.kubectl("exec", name, "--", "sh", "-c", "du -sm /var/lib/lakebase | cut -f1")
        assert int(used) < _LIMIT_MIB
    assert "Evicted" not in namespace.kubectl("get", "events")
    assert lakebase.pods("compute") == computes
    writer.stop_and_judge()
