"""A customer's KMS keys, on real processes: a bucket refuses every write that does not name the key of its place."""

import random
import uuid
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.kms_policy import KmsPolicy, kms_policy
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, base_backup, value
from lakebase_testing.waiting import wait_for

OWN, NEXT, OF_BACKUPS, OF_RESTORED = (f"arn:aws:kms:eu-west-1:111122223333:key/{uuid.uuid4()}" for _ in range(4))
ROWS = 33
"""Of a MiB each: the engine uploads a layer of more than 32 MiB in parts."""
SUM = "select md5(string_agg(md5(bytes), '' order by md5(bytes))) from noise"


@pytest.fixture
def policy() -> Iterator[KmsPolicy]:
    """The bucket, behind its policy."""
    with kms_policy() as found:
        yield found


def stock_database(directory: Path) -> tuple[Path, object]:
    """Returns a stopped database whose rows cannot be compressed, and their checksum."""
    directory.mkdir()
    server = StockServer.create(directory, base_backup())
    server.start()
    try:
        with server.connect() as connection:
            connection.execute("create database shop")
        with psycopg.connect(host="127.0.0.1", port=server.port, user="postgres", dbname="shop") as connection:
            connection.execute("create table noise (bytes bytea); grant select on noise to public")
            for seed in range(ROWS):
                connection.execute("insert into noise values (%b)", [random.Random(seed).randbytes(1 << 20)])
            return server.data, value(connection, SUM)
    finally:
        server.stop()


def kinds(policy: KmsPolicy, directory: str) -> set[str]:
    """Returns the names of the directories and files that were written to."""
    return {part for write in policy.written(directory) for part in write.path.split("/")}


@pytest.mark.soak
def test_every_write_names_the_key_of_its_store(policy: KmsPolicy) -> None:
    """Both stores have the usual variables here, so the key of one could leak to the other."""
    own, backups, restored = (f"{name}-{uuid.uuid4()}" for name in ("own", "backups", "restored"))
    policy.keys = {own: {OWN}, backups: {OF_BACKUPS}, restored: {OF_RESTORED}}
    login = {"database": "shop", "owner": "app"}
    with LocalLakebase(up=False, shards=1, detection="10s", environment=policy.variables) as first:
        pgdata, checksum = stock_database(first.root / "stock")
        first.change(
            bootstrap={"import": {"from": {"path": str(pgdata)}, **login}},
            objectStorage={"url": f"{policy.url}/{own}", "kmsKey": OWN},
            backup={"to": {"url": f"{policy.url}/{backups}", "kmsKey": OF_BACKUPS}},
        )
        first.up(f"--object-storage={policy.url}/{own}")
        first.branch("trial")
        first.administer(first.status().primary, "psql", "-Xc", "select pg_switch_wal()", "-c", "checkpoint")
        wait_for("a segment in the archive", lambda: "wal" in kinds(policy, own) or policy.refused)
        first.wait_status("the first proof", lambda status: status.backup and status.backup.proofs.ended, 240)
        assert first.condition("BackupProven") == "True/ProofIsRecent"

        policy.keys[own].add(NEXT)
        compute = first.process(first.status().primary)
        first.change(objectStorage={"url": f"{policy.url}/{own}", "kmsKey": NEXT})
        first.up()
        policy.keys[own].remove(OWN)
        assert first.process(first.status().primary) == compute
        first.administer(first.status().primary, "psql", "-Xc", "select pg_switch_wal()", "-c", "checkpoint")
        first.reshard(2)
        wait_for(
            "a segment under the next key",
            lambda: any(write.key == NEXT and "/wal/" in write.path for write in policy.written(own)) or policy.refused,
        )
        first.command("down")

        holds = sum("/holds/" in write.path for write in policy.written(backups))
        with LocalLakebase(up=False, shards=1, detection="10s", environment=policy.variables) as second:
            second.change(
                bootstrap={"restore": {"from": f"{policy.url}/{backups}", "kmsKey": OF_BACKUPS, **login}},
                objectStorage={"url": f"{policy.url}/{restored}", "kmsKey": OF_RESTORED},
            )
            second.up(f"--object-storage={policy.url}/{restored}")
            second.wait_status(
                "all layers to be copied", lambda status: status.borrowing and not status.borrowing.bytes
            )
            with second.connect() as connection:
                assert value(connection, SUM) == checksum

    assert policy.refused == []
    assert {"cluster.json", "layers", "manifests", "claims", "branch-lists", "shard-maps", "wal"} <= kinds(policy, own)
    assert {"backups", "copies", "holds"} <= kinds(policy, backups)
    assert 0 < holds < sum("/holds/" in write.path for write in policy.written(backups))
    for directory in policy.keys:
        assert any(write.is_conditional for write in policy.written(directory)), directory
        assert any(write.is_in_parts for write in policy.written(directory)), directory


def test_write_with_another_key_is_refused_by_name(policy: KmsPolicy) -> None:
    """The store's own words reach the user. This also shows that the policy of the test above can refuse."""
    own = f"own-{uuid.uuid4()}"
    policy.keys = {own: {OWN}}
    with LocalLakebase(up=False, shards=1, environment=policy.variables) as lakebase:
        lakebase.change(objectStorage={"url": f"{policy.url}/{own}", "kmsKey": NEXT})

        refused = lakebase.up(f"--object-storage={policy.url}/{own}", check=False)

    assert refused.returncode == 1
    assert "not the bucket's key" in refused.stderr
    assert policy.written(own) == []
