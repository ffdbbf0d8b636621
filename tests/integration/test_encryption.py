"""A customer's KMS keys, on real processes: a bucket refuses every write that does not name the key of its place."""

import io
import random
import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from lakebase_lakehouse.store import Store, StoreFailed
from lakebase_operator.platform.local import procfs
from lakebase_operator.resources.encryption import kms_variables
from lakebase_testing.backups import run_engine
from lakebase_testing.environment import IS_SOAK, scratch
from lakebase_testing.kms_policy import KmsPolicy, kms_policy
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, base_backup, value
from lakebase_testing.waiting import wait_for

OWN, NEXT, OF_BACKUPS, OF_RESTORED = (f"arn:aws:kms:eu-west-1:111122223333:key/{uuid.uuid4()}" for _ in range(4))
ROWS_IN_PARTS = 33
"""Of a MiB each: the engine uploads a layer of more than 32 MiB in parts."""
SUM = "select md5(string_agg(md5(bytes), '' order by md5(bytes))) from noise"


@pytest.fixture
def policy() -> Iterator[KmsPolicy]:
    """The bucket, behind its policy."""
    with kms_policy() as found:
        yield found


def stock_database(directory: Path, rows: int) -> tuple[Path, object]:
    """Returns a stopped database whose rows cannot be compressed, and their checksum."""
    directory.mkdir()
    server = StockServer.create(directory, base_backup())
    server.start()
    try:
        with server.connect() as connection:
            connection.execute("create database shop")
        with psycopg.connect(host="127.0.0.1", port=server.port, user="postgres", dbname="shop") as connection:
            connection.execute("create table noise (bytes bytea); grant select on noise to public")
            for seed in range(rows):
                connection.execute("insert into noise values (%b)", [random.Random(seed).randbytes(1 << 20)])
            return server.data, value(connection, SUM)
    finally:
        server.stop()


def kinds(policy: KmsPolicy, directory: str) -> set[str]:
    """Returns the names of the directories and files that were written to."""
    return {part for write in policy.written(directory) for part in write.path.split("/")}


@pytest.mark.promise("Every write to object storage names the KMS key of its store, also after a change of the key")
@pytest.mark.parametrize("rows", [1, pytest.param(ROWS_IN_PARTS, marks=pytest.mark.soak)])
def test_every_write_names_the_key_of_its_store(policy: KmsPolicy, rows: int) -> None:
    """Both stores have the usual variables here, so the key of one could leak to the other."""
    own, backups, restored = (f"{name}-{uuid.uuid4()}" for name in ("own", "backups", "restored"))
    policy.keys = {own: {OWN}, backups: {OF_BACKUPS}, restored: {OF_RESTORED}}
    login = {"database": "shop", "owner": "app"}
    with LocalLakebase(up=False, environment=policy.variables) as first:
        pgdata, checksum = stock_database(first.root / "stock", rows)
        first.change(
            bootstrap={"import": {"from": {"path": str(pgdata)}, **login}},
            objectStorage={"url": f"{policy.url}/{own}", "kmsKey": OWN},
        )
        first.up(f"--object-storage={policy.url}/{own}")
        first.branch("trial")
        first.administer(first.status().primary, "psql", "-Xc", "select pg_switch_wal()", "-c", "checkpoint")
        wait_for("a segment in the archive", lambda: "wal" in kinds(policy, own) or policy.refused)

        policy.keys[own].add(NEXT)
        compute, of_branch = first.process(first.status().primary), first.process("trial-ps-0")
        first.change(objectStorage={"url": f"{policy.url}/{own}", "kmsKey": NEXT})
        first.up()
        # `up` does not wait for the restart of a branch's page server, which writes with the former key until it has ended.
        wait_for("the restart of the branch's page server", lambda: not procfs.is_alive(of_branch))
        policy.keys[own].remove(OWN)
        assert first.process(first.status().primary) == compute
        first.administer(first.status().primary, "psql", "-Xc", "select pg_switch_wal()", "-c", "checkpoint")
        first.reshard(2)
        wait_for(
            "a segment under the next key",
            lambda: any(write.key == NEXT and "/wal/" in write.path for write in policy.written(own)) or policy.refused,
        )

        first.change(backup={"to": {"url": f"{policy.url}/{backups}", "kmsKey": OF_BACKUPS}})
        first.up()
        # A verification writes its hold first. Then it only reads, which is slow behind the proxies of this test.
        wait_for("the hold of the first verification", lambda: "holds" in kinds(policy, backups) or policy.refused, 480)
        if IS_SOAK:
            first.wait_status(
                "the first verification", lambda status: status.backup and status.backup.proofs.ended, 240
            )
            assert first.condition("BackupProven") == "True/ProofIsRecent"
        first.command("down")

        holds = sum("/holds/" in write.path for write in policy.written(backups))
        with LocalLakebase(up=False, environment=policy.variables) as second:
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
        assert rows < ROWS_IN_PARTS or any(write.is_in_parts for write in policy.written(directory)), directory


def test_an_upload_in_parts_names_the_key(policy: KmsPolicy) -> None:
    """It begins with another request than a small upload. An import shows that without a running lakebase."""
    own, directory = f"own-{uuid.uuid4()}", scratch("encrypted")
    policy.keys = {own: {OWN}}
    pgdata, _ = stock_database(directory / "stock", ROWS_IN_PARTS)
    arguments = ["import", f"--from-pgdata={pgdata}", f"--object-storage={policy.url}/{own}"]

    run_engine(arguments, 0, policy.variables | kms_variables(OWN))

    assert policy.refused == []
    assert any(write.is_in_parts for write in policy.written(own))
    shutil.rmtree(directory)


def test_write_with_another_key_is_refused_by_name(policy: KmsPolicy) -> None:
    """The store's own words reach the user. This also shows that the policy of the tests above can refuse."""
    own = f"own-{uuid.uuid4()}"
    policy.keys = {own: {OWN}}
    with LocalLakebase(up=False, environment=policy.variables) as lakebase:
        lakebase.change(objectStorage={"url": f"{policy.url}/{own}", "kmsKey": NEXT})

        refused = lakebase.up(f"--object-storage={policy.url}/{own}", check=False)

    assert refused.returncode == 1
    assert "not the bucket's key" in refused.stderr
    assert policy.written(own) == []


def test_store_that_ignores_the_key_gets_no_data(policy: KmsPolicy) -> None:
    """Regression: all was stored unencrypted, and nothing said so."""
    own = f"own-{uuid.uuid4()}"
    policy.keys, policy.confirms = {own: {OWN}}, False
    with LocalLakebase(up=False, environment=policy.variables) as lakebase:
        lakebase.change(objectStorage={"url": f"{policy.url}/{own}", "kmsKey": OWN})

        refused = lakebase.up(f"--object-storage={policy.url}/{own}", check=False)

    assert refused.returncode == 1
    assert "does not confirm that it encrypts" in refused.stderr
    assert {write.path.rpartition("/")[2] for write in policy.written(own)} == {"kms-check"}


def test_lake_that_ignores_the_key_gets_no_data(policy: KmsPolicy, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: only the engine's uploads were checked."""
    own = f"lake-{uuid.uuid4()}"
    policy.keys, policy.confirms = {own: {OWN}}, False
    for name, text in (policy.variables | kms_variables(OWN)).items():
        monkeypatch.setenv(name, text)
    store = Store(f"{policy.url}/{own}")

    with pytest.raises(StoreFailed, match="does not confirm that it encrypts"):
        store.put(f"{store.url}/refused", io.BytesIO(b"row"))
    policy.confirms = True
    store.put(f"{store.url}/admitted", io.BytesIO(b"row"))

    assert {write.path.rpartition("/")[2] for write in policy.written(own)} == {"kms-check", "admitted"}
    assert list(store.names(f"{store.url}/_lakebase")) == []
