"""A minor release of PostgreSQL that is newer than the engine runs if it behaves like the known ones, and otherwise not.

The releases are the installed PostgreSQL behind a script, which names another version and may preload `planted_wal_change.c`.
"""

import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from lakebase_operator.api.status import ClusterStatus
from lakebase_testing.environment import IS_SOAK, environment, is_root, postgres_owner, scratch
from lakebase_testing.local import LocalLakebase, time_of_first_write
from lakebase_testing.postgres import compile_extension, number, value
from lakebase_testing.waiting import wait_for

pytestmark = pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")


class Installation:
    """A directory of PostgreSQL's programs, whose `postgres` is replaced as by a package manager."""

    def __init__(self, root: Path) -> None:
        self.root, self.bin = root, root / "bin"
        self.bin.mkdir()
        for name in ("initdb", "psql"):
            (self.bin / name).symlink_to((environment().postgres_bin / name).resolve())
        compile_extension(Path(__file__).with_name("planted_wal_change.c"), root / "planted.so")

    def install(self, version: str, planted: str = "") -> None:
        """Replaces `postgres`. planted: the change of its WAL, if any."""
        lines = ["#!/bin/sh", f'[ "$1" != --version ] || exec echo "postgres (PostgreSQL) {version}"']
        if planted:
            lines.append(f'export PLANTED={planted} LD_PRELOAD="$LD_PRELOAD "{shlex.quote(f"{self.root}/planted.so")}')
        lines.append(f'exec {shlex.quote(str((environment().postgres_bin / "postgres").resolve()))} "$@"\n')
        new = self.bin / "postgres.new"
        new.write_text("\n".join(lines))
        new.chmod(0o755)
        new.replace(self.bin / "postgres")

    def check(self) -> subprocess.CompletedProcess[str]:
        """Runs `lakebase check-postgres`, and makes sure that it leaves no files."""
        user = ["--postgres-user", postgres_owner().pw_name] if is_root() else []
        command = [environment().lakebase, "check-postgres", "--postgres-bin", self.bin, "--scratch", self.root, *user]
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600)
        assert sorted(path.name for path in self.root.iterdir()) == ["bin", "planted.so"]
        return result


@pytest.fixture
def postgres() -> Iterator[Installation]:
    """An installation that has no `postgres` yet."""
    root = scratch("minor")
    yield Installation(root)
    shutil.rmtree(root)


def said(status: ClusterStatus, reason: str) -> str:
    """The message of the condition with this reason; empty if there is none."""
    found = status.reason(reason)
    return found.message if found else ""


@pytest.mark.promise("`check-postgres` passes a new minor release, or names how its WAL differs")
@pytest.mark.parametrize(
    ("version", "planted", "expected"),
    [
        ("17.99", "", "PostgreSQL 17.99 has passed"),
        pytest.param(
            "17.99", "block", "with an unknown block reference 1 (fork VisibilityMap)", marks=pytest.mark.soak
        ),
        # The command believes no version number.
        ("17.12", "kind", "(XLOG), kind 0xc0, an unknown kind"),
        ("17.10", "", "Install 17.11 or later"),
    ],
)
def test_check_names_what_differs(postgres: Installation, version: str, planted: str, expected: str) -> None:
    """The exit status stops the build of an image, and the message is all that its builder sees."""
    postgres.install(version, planted)

    result = postgres.check()

    assert expected in result.stdout + result.stderr
    assert result.returncode == (0 if "passed" in expected else 1)


def test_a_release_does_not_pass_by_the_work_of_its_replacement(postgres: Installation) -> None:
    """A package manager replaces a bad release after `initdb` has begun. A mark for it would let it run later without a check."""
    postgres.install("17.99")
    good = (postgres.bin / "postgres").replace(postgres.bin / "postgres.good")
    postgres.install("17.98", "meaning")
    initdb = postgres.bin / "initdb"
    real = initdb.resolve()
    initdb.unlink()
    initdb.write_text(f'#!/bin/sh\ncat {good} > {postgres.bin}/postgres\nexec {shlex.quote(str(real))} "$@"\n')
    initdb.chmod(0o755)
    (postgres.bin / "postgres").chmod(0o777)

    result = postgres.check()

    assert "17.98 has failed the check: the program `postgres` was replaced during the check" in result.stderr
    assert result.returncode == 1


@pytest.mark.promise("A minor release that fails its check is not rolled out, and the lakebase goes on serving")
def test_rollout_waits_for_a_release_that_passes(postgres: Installation) -> None:
    """The planted record has a known shape: only the comparison of pages finds it, and in the log it would falsify a row."""
    postgres.install("17.12")
    with LocalLakebase(replicas=1, shards=1, environment={"LAKEBASE_TEST_PG": str(postgres.bin)}) as lakebase:
        before = lakebase.wait_ready()
        assert lakebase.condition("PostgresChecked") == "absent"
        session, replica = lakebase.connect(), next(it for it in lakebase.computes() if it != before.primary)
        session.execute("create table t as select 1 i")
        running = {name: lakebase.postmaster(name) for name in lakebase.computes()}

        postgres.install("17.98", "meaning")
        lakebase.change(postgres={"parameters": {"max_connections": "111"}})
        assert lakebase.up("--timeout", "1", check=False).returncode == 1

        def is_stopped(status: ClusterStatus) -> bool:
            return any("waits for a PostgreSQL that passes its check" in line for line in status.waiting)

        status = lakebase.wait_status("the rollout to stop", is_stopped)
        cause = "17.98 has failed the check: a record of Heap, kind 0x70, is not replayed correctly: the page differs"
        assert cause in said(status, "PostgresCheckFailed")
        assert (status.holds("Ready"), lakebase.condition("PostgresChecked")) == (True, "False/CheckFailed")
        session.execute("insert into t values (2)")
        assert {name: lakebase.postmaster(name) for name in running} == running
        session.close()

        # The replica still runs the old program, and takes over. The compute that restarts does not start the new one.
        lakebase.kill(before.primary)
        assert lakebase.wait_failover(before.term).to.primary == replica

        def has_refused() -> bool:
            # The agent opens its port some time after its process has started.
            report = lakebase.admin(before.primary).try_get("/v1/status")
            return report is not None and cause in str(report["start_error"])

        wait_for("the refusal of the restarted compute", has_refused)
        assert lakebase.postgres(before.primary) == []
        with lakebase.connect() as connection:
            connection.execute("insert into t values (3)")

        postgres.install("17.99")
        status = lakebase.wait_status("the rollout", lambda it: it.phase == "Ready" and not it.not_in_force)

        assert "PostgreSQL 17.99 is newer" in said(status, "CheckPassed")
        with lakebase.connect() as connection:
            assert (number(connection, "select sum(i) from t"), value(connection, "show max_connections")) == (6, "111")

        def checks_again(name: str) -> bool:
            branch = lakebase.branch(name)
            with branch.connect() as connection:
                assert number(connection, "select sum(i) from t") == 6
            log = lakebase.directory.of_branch(name).log(branch.status().primary).read_text()
            assert "has passed the check" in log
            return "checking it" in log

        # The compute of a branch is confined. It finds the mark of the pass, and can do without.
        assert not checks_again("marked")
        (mark,) = lakebase.directory.checked_postgres.iterdir()
        if IS_SOAK:
            mark.unlink()
            assert checks_again("unmarked")


@pytest.mark.promise("No WAL record of an unknown shape is acknowledged, even from a release that was not checked")
def test_unchecked_release_gets_no_unknown_record_acknowledged(postgres: Installation) -> None:
    """Without the flag no writer starts, and the status says why. With it, the writer still judges each record."""
    postgres.install("17.99", "flag")
    variables = {"LAKEBASE_TEST_PG": str(postgres.bin)}
    with LocalLakebase(shards=1, environment=variables, up=False) as lakebase:
        assert lakebase.up("--timeout", "1", check=False).returncode == 1
        # This waits for a whole first start and a check, so it gets as much time as `up`.
        status = lakebase.wait_status("the first start to fail", lambda it: said(it, "PostgresCheckFailed"), 240)
        assert "unknown flags 0x80" in said(status, "PostgresCheckFailed")
        assert not status.holds("Available")

        lakebase.change(postgres={"allowUntestedMinor": True})
        lakebase.up()
        with lakebase.connect() as connection:
            connection.execute("create table t as select 1 i")
            with pytest.raises(psycopg.OperationalError):
                connection.execute("insert into t select generate_series(1, 100)")

        # The status can show the refusal while it still counts the killed PostgreSQL as available.
        time_of_first_write(lakebase.dsn(), "select 1")
        status = lakebase.wait_status("the refusal", lambda it: said(it, "UnsupportedRecord") and it.holds("Available"))
        assert "unknown flags 0x80" in said(status, "UnsupportedRecord")
        assert lakebase.condition("PostgresChecked") == "False/CheckSkipped"
        with lakebase.connect() as connection:
            assert number(connection, "select count(*) from t") == 1
