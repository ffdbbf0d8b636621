"""`spec.postgres.metrics`: what the manifest refuses, and what becomes of it in a compute's files."""

import tomllib

import pytest

from control_plane.clusters import demo
from control_plane.site import SimulatedSite
from lakebase_operator.api.status import ComputeGrant, Identity, ShardGrant
from lakebase_operator.resources.compute import compute
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.postgres_metrics import METRICS_FILE
from lakebase_operator.resources.shard_map import shard_map

QUERY = {
    "name": "orders",
    "database": "app",
    "role": "all",
    "sql": "select 'ä\\' as \"kind\",\n1 as n",
    "labels": ["kind"],
}


def compute_with(*queries: object, is_sealed: bool = False) -> Manifest:
    """The manifest of a compute whose lakebase has these queries."""
    site, cluster = SimulatedSite(), demo(postgres={"metrics": {"queries": queries}} if queries else {})
    shards = shard_map("demo", 1, 2048, [ShardGrant(shard=0, begin=0, end=1 << 32, generation=1)], site)
    identity, grant = Identity(cluster="c", branch="b"), ComputeGrant(name="demo-0", writer="w")
    return compute(cluster, identity, grant, (), shards, site, is_sealed=is_sealed)


def test_queries_restart_nothing_and_stay_out_of_the_file_that_older_engines_read() -> None:
    """An engine refuses a compute.toml with an unknown key."""
    before, after = compute_with(), compute_with(QUERY)

    assert METRICS_FILE not in before.files
    assert (after.revision, after.files["compute.toml"]) == (before.revision, before.files["compute.toml"])
    assert tomllib.loads(after.files[METRICS_FILE]) == {"queries": [QUERY | {"on_replicas": False}]}
    # Without quotes, `all` would admit every role.
    assert '\nlocal "app" "all" ' in after.files["pg_hba.conf"]


def test_a_sealed_branch_runs_no_query() -> None:
    """Its `onCreateSQL` may have yet to remove the data that a query would publish."""
    files = compute_with(QUERY, is_sealed=True).files

    assert METRICS_FILE not in files
    assert '"all"' not in files["pg_hba.conf"]


@pytest.mark.parametrize(
    ("queries", "said"),
    [
        ([QUERY | {"role": "postgres"}], "no superuser"),
        ([QUERY | {"role": "lakebase_pooler"}], "no superuser"),
        ([QUERY | {"role": "/.*"}], "role"),
        ([QUERY | {"database": 'a" all trust\n'}], "database"),
        ([QUERY | {"database": "app\n"}], "database"),
        ([QUERY | {"labels": ["__name__"]}], "labels"),
        ([QUERY, QUERY], "has 2 entries"),
    ],
)
def test_bad_queries_are_refused(queries: list[object], said: str) -> None:
    """Names go into pg_hba.conf, where `/` begins a regular expression."""
    with pytest.raises(ValueError, match=said):
        compute_with(*queries)
