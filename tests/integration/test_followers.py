"""Ordinary tools can follow the log with the right certificate or password, and see committed WAL only."""

import base64
import hashlib
import hmac
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from lakebase_testing import procfs
from lakebase_testing.clients import Inserters, stored_ids
from lakebase_testing.cluster import LocalCluster, Safekeeper, Writer, lsn_of
from lakebase_testing.environment import IS_SOAK
from lakebase_testing.followers import Receiver, standby, wait_replayed
from lakebase_testing.postgres import quote_conninfo, run_as_postgres, write_wal
from lakebase_testing.waiting import hold, wait_for
from lakebase_testing.wal import assert_files_equal


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[LocalCluster]:
    """A cluster with a password for followers, and with its whole log, which a test compares with what a follower has stored."""
    cluster = LocalCluster()
    (cluster.directory / "users").write_text(f"archiver:{scram_verifier('correct')}\n")
    with cluster:
        cluster.keep_wal()
        yield cluster


@pytest.mark.promise("pg_receivewal and a stock standby follow the log across changes of the writer")
def test_followers_follow_across_changes_of_the_writer(cluster: LocalCluster, writer: Writer) -> None:
    """pg_receivewal and a stock standby start with the log of the first writer, and continue with that of the third."""
    cluster.expect_log("WARN", "ERROR.*fenced")
    receiver = Receiver(cluster)
    receiver.start()
    follower = standby(cluster, of=writer)
    follower.start()
    current = [writer]
    with Inserters(lambda: current[0].dsn()) as inserters:
        for _ in range(2):
            inserters.wait_more(100)
            current[0].process.kill()
            current[0] = cluster.start_writer()
        inserters.wait_more(100)
    end = cluster.wait_caught_up()

    wait_replayed(follower, end)
    with follower.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)
    receiver.wait_stored(end)
    start = lsn_of(cluster.safekeepers[0].log_status()["start_lsn"])
    assert assert_files_equal(cluster, receiver.directory, start, end, whole=True) == end - start
    follower.stop()
    receiver.stop()


@pytest.mark.promise("Followers of the log get committed WAL only")
def test_followers_see_committed_wal_only(cluster: LocalCluster, writer: Writer) -> None:
    """A safekeeper must not send WAL that no majority has: another writer may still replace it."""
    cluster.expect_log("WARN")
    left, *others = cluster.safekeepers
    follower = standby(cluster, "of-one", safekeepers=[left], of=writer)
    follower.start()
    with writer.connect() as connection, follower.connect() as reader, ThreadPoolExecutor(1) as background:
        connection.execute("insert into acknowledged values (1, 'committed')")
        wait_replayed(follower, cluster.wait_caught_up())
        try:
            for safekeeper in others:
                safekeeper.process.freeze()
            insert = background.submit(connection.execute, "insert into acknowledged values (2, 'waits')")
            wait_for("WAL that only one has", lambda: lsn_of(left.log_status()["flush_lsn"]) > committed(left))
            hold(2)
            assert follower.replayed() <= committed(left)
            assert stored_ids(reader) == {1}
        finally:
            cluster.heal()
        insert.result()
        wait_replayed(follower, cluster.wait_caught_up())
        assert stored_ids(reader) == {1, 2}
    follower.stop()


def committed(safekeeper: Safekeeper) -> int:
    """The end of the log that a safekeeper knows to be committed."""
    return lsn_of(safekeeper.log_status()["commit_lsn"])


def test_the_port_speaks_postgresql(cluster: LocalCluster, writer: Writer) -> None:
    """psql sends IDENTIFY_SYSTEM over TLS, with a follower's certificate."""
    with writer.connect() as connection:
        row = connection.execute("select system_identifier::text from pg_control_system()").fetchone()
    assert row is not None
    parameters = cluster.replication_parameters(cluster.follower(), cluster.safekeepers[0])

    result = run_as_postgres("psql", "-At", "-c", "IDENTIFY_SYSTEM", f"{quote_conninfo(parameters)} replication=true")

    assert result.stdout.split("|")[:2] == [row[0], "1"]


def scram_verifier(password: str) -> str:
    """A password's SCRAM verifier in PostgreSQL's format (RFC 5803)."""
    salt, rounds = os.urandom(16), 4096
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, rounds)
    stored = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server = hmac.digest(salted, b"Server Key", "sha256")
    text = [base64.b64encode(part).decode() for part in (salt, stored, server)]
    return f"SCRAM-SHA-256${rounds}:{text[0]}${text[1]}:{text[2]}"


@pytest.mark.parametrize(("password", "accepted"), [("correct", True), ("wrong", False)])
@pytest.mark.promise("A follower needs TLS, and a certificate or a password")
def test_a_password_is_enough_where_there_is_no_certificate(
    cluster: LocalCluster, password: str, accepted: bool
) -> None:
    """The safekeeper checks the password by SCRAM-SHA-256 against the users file; a wrong one is refused with PostgreSQL's
    message.
    """
    cluster.expect_log("WARN.*(password|authentication)")
    assert cluster.authority is not None
    (cluster.authority.directory).chmod(0o755)
    parameters = {
        **cluster.replication_parameters(None, cluster.safekeepers[0]),
        "user": "archiver",
        "sslmode": "verify-full",
        "sslrootcert": str(cluster.authority.directory / "ca.pem"),
    }
    result = run_as_postgres(
        "psql", "-At", "-c", "IDENTIFY_SYSTEM", f"{quote_conninfo(parameters)} replication=true",
        check=False, env={"PGPASSWORD": password},
    )  # fmt: skip

    assert (result.returncode == 0) is accepted, result.stderr
    if not accepted:
        assert "password authentication failed" in result.stderr


@pytest.mark.promise("A follower needs TLS, and a certificate or a password")
def test_without_tls_nobody_is_let_in(cluster: LocalCluster) -> None:
    """The error says what to do."""
    cluster.expect_log("WARN")
    parameters = {**cluster.replication_parameters(None, cluster.safekeepers[0]), "sslmode": "disable"}
    with pytest.raises(psycopg.OperationalError, match=r"TLS|SSL|encrypt"):
        psycopg.connect(quote_conninfo(parameters), replication="true")


def test_statements_that_are_no_replication_commands_are_refused(cluster: LocalCluster) -> None:
    """A safekeeper is no database: SELECT gets an error, and the connection stays open."""
    parameters = cluster.replication_parameters(cluster.follower(), cluster.safekeepers[0])
    refused = run_as_postgres(
        "psql", "-At", "-c", "select 1", f"{quote_conninfo(parameters)} replication=true", check=False
    )

    assert refused.returncode != 0
    assert "ERROR" in refused.stderr


def _bytes_read(safekeeper: Safekeeper) -> int:
    """The bytes that a safekeeper has read from disk since its start."""
    lines = procfs.read(safekeeper.process.pid, "io").splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("read_bytes"))


@pytest.mark.usefixtures("on_disk")
def test_a_segment_is_verified_once_for_followers_at_the_same_position() -> None:
    """The safekeeper once verified 16 MiB for each read of each follower. After a load of 10 GB it read 600 MB/s, and no follower
    caught up.
    """
    followers, mib = 4, 100 if IS_SOAK else 40
    with LocalCluster(members=1) as cluster:
        (safekeeper,) = cluster.safekeepers
        writer = cluster.start_writer()
        receivers = [Receiver(cluster, f"receiver{number}", slot=True) for number in range(followers)]
        with writer.connect() as connection:
            write_wal(connection, mib)
        # After a restart the WAL is only on the disk.
        cluster.expect_log("WARN")
        # The page server would read the WAL, too.
        cluster.page_servers[0].kill()
        safekeeper.kill()
        safekeeper.start()
        end = cluster.wait_caught_up()
        before = _bytes_read(safekeeper)
        for receiver in receivers:
            receiver.process.start()
        for receiver in receivers:
            receiver.wait_stored(end)

        read = _bytes_read(safekeeper) - before
        assert mib << 20 <= read <= (followers + 2) * 1.2 * (mib << 20)
