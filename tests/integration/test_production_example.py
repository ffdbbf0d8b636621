"""The whole life of `examples/production.yaml` on an S3 server: behind Amazon's rules, and on two other real servers."""

import shutil
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError

from lakebase_testing import other_s3_servers
from lakebase_testing.amazon_rules import BUSY
from lakebase_testing.clients import create_table, stored_ids
from lakebase_testing.environment import IS_SOAK, scratch
from lakebase_testing.examples import example_manifest
from lakebase_testing.local import LONG_DETECTION, NAME, LocalLakebase, load
from lakebase_testing.postgres import value
from lakebase_testing.s3 import amazons_client, s3_url, stored_keys
from lakebase_testing.waiting import wait_for

ORDERS = 200_000 if IS_SOAK else 10_000
SUM = "select sum(hashtext(note)) from orders"


@pytest.fixture(
    params=["amazon", *(pytest.param(it, marks=pytest.mark.soak(tool=it)) for it in other_s3_servers.NAMES)]
)
def bucket(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The URL of a bucket, whose keys are in the environment."""
    if request.param == "amazon":
        yield s3_url()
        return
    directory = scratch(request.param)
    with getattr(other_s3_servers, request.param)(directory) as variables:
        for name, setting in variables.items():
            monkeypatch.setenv(name, setting)
        yield f"s3://{other_s3_servers.BUCKET}"
    shutil.rmtree(directory)


def scaled_down(url: str, **sections: object) -> LocalLakebase:
    """Returns the example for a small machine, not yet started. Its sizes, name, bucket and detection time differ."""
    manifest = cast("dict[str, Any]", example_manifest("production.yaml"))
    spec = manifest["spec"]
    del spec["postgres"]["hba"]  # It demands TLS, which only Kubernetes offers to clients.
    del spec["backup"]  # Its bucket does not exist here.
    spec["compute"]["cache"] = spec["pageServers"]["cache"] = {"size": "1Gi"}
    if not IS_SOAK:
        spec["compute"]["replicas"], spec["pageServers"]["shards"] = 1, 2
    spec["objectStorage"]["url"] = url
    spec["failover"] = {"detection": LONG_DETECTION}
    lakebase = LocalLakebase(up=False, major=spec["postgres"]["majorVersion"])
    lakebase.manifest = {**manifest, "metadata": {"name": NAME}}
    lakebase.change(**sections)
    return lakebase


@pytest.mark.promise("The production example lives its whole life by Amazon's rules, and its removal leaves nothing")
@pytest.mark.timeout(1200)
def test_production_example_lives_on_the_store_and_leaves_nothing(bucket: str) -> None:
    """Regression: no lakebase could start on Amazon S3, which refuses a `Content-MD5` that is not signed."""
    own, backups, other = (f"{bucket}/{BUSY}-{name}-{uuid.uuid4()}" for name in ("own", "backups", "other"))
    with scaled_down(own, backup={"to": {"url": backups}, "schedule": "0 0 29 2 *", "prove": "never"}) as first:
        first.up(f"--object-storage={own}")
        with first.connect() as connection:
            create_table(connection)
            connection.execute(
                f"create table orders as select md5(i::text) note from generate_series(1, {ORDERS}) i".encode()
            )
            orders = value(connection, SUM)

        with load(first) as inserters:
            status = first.status()
            first.command("kill", "primary", "--lose-disk")
            first.wait_failover(status.term)
            shard = status.shards[0]
            first.command("kill", f"{NAME}-ps-{shard.shard}", "--lose-disk")
            first.wait_page_server(shard.shard, shard.generation)
        first.wait_ready()

        branch = first.branch("trial")
        with branch.connect() as connection:
            assert value(connection, SUM) == orders
            connection.execute("delete from orders")
        identity = branch.status().identity
        assert identity is not None
        assert any(identity.branch in key for key in stored_keys(own))
        branch.delete()
        wait_for("the branch's objects to go", lambda: all(identity.branch not in key for key in stored_keys(own)))

        with first.connect() as connection:
            before_mistake = str(value(connection, "select pg_current_wal_insert_lsn()"))
            connection.execute("drop table orders")
        first.restore(before_mistake)
        first.command("backup")
        assert first.condition("ObjectStorage") == "True/Answers"
    assert stored_keys(own) == []

    login = {"database": "shop", "owner": "shop"}
    small = {"compute": {"cache": {"size": "1Gi"}}, "pageServers": {"shards": 1}}
    with scaled_down(other, bootstrap={"restore": {"from": backups, **login}}, **small) as second:
        second.up(f"--object-storage={other}")
        with second.connect() as connection:
            assert value(connection, SUM) == orders
            assert inserters.ids() <= stored_ids(connection)
        second.wait_status("all layers to be copied", lambda it: it.borrowing and it.borrowing.bytes == 0)
    assert stored_keys(other) == []


@pytest.mark.promise("A store that ignores conditional writes gets no lakebase")
@pytest.mark.soak(tool="Ceph")
def test_versioned_bucket_of_ceph_is_refused_if_it_overwrites(tmp_path: Path) -> None:
    """Ceph 16 ignores the condition once a bucket has versioning. Amazon's client finds out what this release does."""
    with other_s3_servers.ceph(tmp_path) as variables, LocalLakebase(up=False, shards=1, environment=variables) as made:
        other_s3_servers.keep_versions(variables)
        client, place = amazons_client(variables), {"Bucket": other_s3_servers.BUCKET, "Key": "twice"}
        for body in (b"first", b"second"):
            with suppress(ClientError):
                client.put_object(**place, Body=body, IfNoneMatch="*")
        overwrites = client.get_object(**place)["Body"].read() == b"second"

        result = made.up(f"--object-storage=s3://{other_s3_servers.BUCKET}/own", check=False)

    assert (result.returncode, "ignores conditional writes" in result.stderr) == (int(overwrites), overwrites)
