"""`lakebase-operator local`: from a manifest to a lakebase that accepts connections, and the failures that it survives.

These lakebases have no read replicas: a compute that ends is started again from storage.
"""

import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
import pytest
from psycopg import sql

from lakebase_operator.platform.certificate_validity import lifetime
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.directory import READ_WRITE, Directory
from lakebase_operator.platform.local.members import Phase
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_testing.certificates import reissue
from lakebase_testing.clients import create_table
from lakebase_testing.environment import environment
from lakebase_testing.local import LocalLakebase, load
from lakebase_testing.postgres import value
from lakebase_testing.terminal import on_terminal
from lakebase_testing.waiting import hold, wait_for


@contextmanager
def made_with_umask(umask: int) -> Generator[LocalLakebase]:
    """A lakebase whose first `up` has this umask, and creates the directory's parent, too."""
    # pytest may run in a terminal that cannot redraw.
    with LocalLakebase(shards=2, environment={"TERM": "xterm"}, up=False) as lakebase:
        lakebase.directory = Directory(lakebase.root / "a" / "b")
        before, forks, lakebase.forks = os.umask(umask), lakebase.forks, False
        try:
            lakebase.up()
        finally:
            os.umask(before)
            lakebase.forks = forks
        with lakebase.connect() as connection:
            create_table(connection)
        yield lakebase


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase for tests that leave it unchanged."""
    with made_with_umask(0o077) as lakebase:
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> Iterator[LocalLakebase]:
    """The shared lakebase, for a test that stops its processes: it is ready again for the next test."""
    yield shared
    shared.up()
    shared.settled()


def assert_closed_to_others(lakebase: LocalLakebase) -> None:
    """Checks that other users can neither read nor write the files of a lakebase from `made_with_umask`."""
    root = lakebase.directory.root
    own = [root.parent, root, *root.glob("[!.]*"), *root.glob("members/*/*"), *root.glob("volumes/*/data/*.log")]
    assert root / "manifest.json" in own
    assert [path for path in own if path.stat().st_mode & 0o006] == []
    assert lakebase.directory.secrets.stat().st_mode & 0o077 == 0


@pytest.mark.promise("`up` works with a strict umask, and shows other users nothing")
def test_up_works_with_a_strict_umask_and_shows_other_users_nothing(shared: LocalLakebase) -> None:
    """Regression: as root, the new directories were closed to PostgreSQL's user, and the lakebase stayed half made.

    This test comes first, since later commands have the usual umask.
    """
    shared.settled()
    assert_closed_to_others(shared)


@pytest.mark.soak
@pytest.mark.promise("`up` works with a strict umask, and shows other users nothing")
def test_up_works_with_a_umask_that_is_open_to_the_group() -> None:
    """The secrets are closed to the group all the same."""
    with made_with_umask(0o027) as lakebase:
        lakebase.settled()
        assert_closed_to_others(lakebase)


def test_the_declared_user_owns_the_declared_database(shared: LocalLakebase) -> None:
    """PostgreSQL stores the user's password only as a SCRAM verifier."""
    with shared.connect() as connection:
        row = connection.execute(
            "select current_user::text, current_database()::text, pg_get_userbyid(datdba)::text, "
            "current_setting('is_superuser') from pg_database where datname = current_database()"
        ).fetchone()

    assert row == ("app", "app", "app", "off")


@pytest.mark.promise("The superuser cannot log in from the network unless the manifest allows it")
def test_the_superuser_does_not_come_in_from_the_network(shared: LocalLakebase) -> None:
    """Every password is refused while `superuserAccess` is false."""
    dsn = shared.dsn().replace("//app:", "//postgres:").replace("/app", "/postgres")

    with pytest.raises(psycopg.OperationalError, match="pg_hba"):
        psycopg.connect(dsn)


def test_waiting_for_a_position_returns_at_once_on_a_primary(shared: LocalLakebase) -> None:
    """A program may use one connection string for reads and writes, without knowing whether it talks to the primary."""
    with shared.connect() as connection:
        lsn = connection.execute("select pg_current_wal_insert_lsn() + 1000000").fetchone()
        connection.execute("select lakebase.wait_lsn(%s::pg_lsn, '1h')", lsn)


def test_status_shows_the_primary_and_is_readable_by_programs(shared: LocalLakebase) -> None:
    """`status` draws a picture; `--json` prints the status of the resource."""
    shared.settled()
    picture = shared.command("status", "--verbose").stdout
    status = shared.status()

    assert f"{status.primary} (primary" in picture
    assert f"connect     postgresql://app@127.0.0.1:{shared.directory.endpoint(READ_WRITE)}/app\n" in picture
    assert f"primary {status.primary}" in picture
    assert all(name in picture for name in ("demo-0", "demo-sk-2", "demo-ps-1"))
    assert shared.command("status", "--json").stdout.startswith("{")
    assert shared.condition("Available") == "True/PrimaryServes"


def test_status_leaves_its_work_to_the_operator(shared: LocalLakebase) -> None:
    """Regression: it loaded all models, which took ten times the CPU of `dsn`. Without the operator it says the same."""
    shared.settled()
    line = [sys.executable, "-X", "importtime", "-m", "lakebase_operator", "local", "status"]
    line += ["--dir", str(shared.directory.root)]

    asked = subprocess.run(line, capture_output=True, text=True, check=True)
    operator = shared.process("operator")
    assert procfs.send(operator, signal.SIGSTOP)
    try:
        alone = subprocess.run(line, capture_output=True, text=True, check=True)
    finally:
        procfs.send(operator, signal.SIGCONT)

    assert ("pydantic" in asked.stderr, "pydantic" in alone.stderr) == (False, True)
    # The figures in the first line may differ.
    assert asked.stdout.splitlines()[1:] == alone.stdout.splitlines()[1:]
    assert f"local dsn --dir {shared.directory.root}` prints the address with its password" in asked.stdout


def test_psql_ignores_the_demands_for_another_server(shared: LocalLakebase, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: `PGSSLMODE=require`, left from another project, kept it from connecting."""
    demands = {"PGSSLMODE": "require", "PGCHANNELBINDING": "require", "PGTARGETSESSIONATTRS": "standby"}
    monkeypatch.setattr(shared, "environment", shared.environment | demands | {"PGSSLROOTCERT": "system"})

    assert shared.command("psql", "-Atc", "select 1").stdout == "1\n"


def test_the_operator_has_metrics(shared: LocalLakebase) -> None:
    """Metrics of the lakebase's state, and of the operator's own steps."""
    port = shared.directory.ports.all()["operator metrics"]
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=10) as response:
        text = response.read().decode()

    assert f"lakebase_operator_term {float(shared.status().term)}" in text
    assert 'lakebase_operator_member_running{member="demo-sk-0"} 1.0' in text
    assert 'lakebase_operator_steps_total{result="done",step="EnsureMember"}' in text


@pytest.mark.promise("The page for browsers is switched on and off without restarting a member")
def test_the_page_can_be_switched_on_and_off(shared: LocalLakebase) -> None:
    """`up --ui` returns when the page answers, and `up --no-ui` ends it. Neither restarts a member."""
    before = shared.state(shared.status().primary).instance
    off = shared.command("ui", check=False)
    said = shared.up("--ui").stdout
    address = shared.command("ui").stdout.strip()

    def seen() -> dict[str, object] | None:
        with urllib.request.urlopen(address.replace("?", "/state?"), timeout=10) as response:
            return json.load(response)["lakebase"]

    lakebase = wait_for("what the operator sees", seen)
    with pytest.raises(urllib.error.HTTPError, match="403") as refused:
        urllib.request.urlopen(f"{address.partition('?')[0]}/state", timeout=10)
    refused.value.close()
    assert (shared.directory.root / "supervisor/page-token").stat().st_mode & 0o077 == 0
    kept = shared.up().stdout
    shared.up("--no-ui")

    assert "the status web page is off" in off.stderr
    assert address in said
    assert address in kept
    assert lakebase["primary"] == shared.status().primary
    assert shared.command("ui", check=False).returncode == 1
    with pytest.raises(urllib.error.URLError, match="refused"):
        urllib.request.urlopen(address, timeout=10)
    assert shared.state(shared.status().primary).instance == before


@pytest.mark.promise("Certificates are renewed in time, without a restart")
def test_certificates_are_renewed_in_time_without_a_restart(shared: LocalLakebase) -> None:
    """This includes the certificate of a member that needs no other change: after a year, no other member could talk to it."""
    certificate, before = shared.directory.certificates / "demo-sk-0.pem", shared.state("demo-sk-0").instance

    reissue(shared.directory.certificates, "demo-sk-0", begins_days=-200, ends_days=165)

    wait_for("another certificate", lambda: lifetime(certificate.read_text())[1] > time.time() + 300 * 86_400)
    shared.wait_ready()
    assert shared.state("demo-sk-0").instance == before


@pytest.mark.promise("A second `up` of the same manifest changes nothing")
def test_a_second_up_of_the_same_manifest_changes_nothing(shared: LocalLakebase) -> None:
    """An open connection survives it."""
    before = {name: state.instance for name, state in shared.directory.supervisor.member_states().items()}
    with shared.connect() as connection:
        shared.up()
        connection.execute("select 1")

    assert before == {name: state.instance for name, state in shared.directory.supervisor.member_states().items()}


def test_an_idle_lakebase_writes_no_status(shared: LocalLakebase) -> None:
    """On Kubernetes, each write wakes every client that watches the resource."""
    shared.wait_ready()

    def is_quiet() -> bool:
        version = shared.directory.status.read().version
        hold(3)
        return version == shared.directory.status.read().version

    # The operator may still write changes from the last test.
    wait_for("three seconds without a write", is_quiet)


def test_a_frozen_member_goes_on_by_itself(shared: LocalLakebase) -> None:
    """`freeze --seconds`: clients of the member wait that long."""
    primary = shared.wait_ready().primary
    with shared.connect() as connection:
        # The intervals have no gaps, since this process may itself stand still while the freeze begins. The freeze lies within
        # two of them, so one lasts half a second.
        moments = [time.monotonic()]
        with shared.spawn("freeze", "primary", "--seconds", "1") as freezing:
            while freezing.poll() is None:
                connection.execute("select 1")
                moments.append(time.monotonic())
                hold(0.01)
            moments.append(time.monotonic())
            said, errors = freezing.communicate()

    frozen = rf"{primary}: \d+ processes are frozen for 1 s \(Ctrl-C resumes them\)\n"
    assert re.fullmatch(rf"{frozen}{primary}: goes on\n", said)
    assert max(later - earlier for earlier, later in itertools.pairwise(moments)) > 0.4
    assert (errors, freezing.returncode) == ("", 0)


def test_status_watch_redraws_while_a_killed_member_comes_back(shared: LocalLakebase) -> None:
    """`status --watch` redraws the picture on a terminal until Ctrl-C; `kill random` names the member that it killed."""
    shared.wait_ready()
    with on_terminal(lambda theirs: shared.spawn("status", "--watch", output=theirs)) as watching:
        before = wait_for("a picture", lambda: watching.count("survives") or None)
        said = re.fullmatch(r"(demo-\S+): process (\d+) was killed\n", shared.command("kill", "random").stdout)
        assert said is not None
        wait_for(f"another process of {said[1]}", lambda: shared.state(said[1]).pid not in (None, int(said[2])))
        shared.settled()
        wait_for("more pictures", lambda: watching.count("survives") >= before + 3)
        assert watching.interrupt() == 130


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["kill", "demo-7"], "there is no member demo-7: write primary, random or one of demo-0,"),
        (["switchover", "--to", "demo-sk-0"], "there is no compute demo-sk-0"),
        (["freeze", "nobody"], "there is no member nobody"),
    ],
)
def test_a_wrong_member_name_is_reported(shared: LocalLakebase, arguments: list[str], text: str) -> None:
    """The error is one line, and the exit status is 1."""
    result = shared.command(*arguments, check=False)

    assert result.returncode == 1
    assert text in result.stderr
    assert len(result.stderr.splitlines()) == 1


def test_superuser_logs_and_export_need_only_the_directory(shared: LocalLakebase, tmp_path: Path) -> None:
    """`logs` has PostgreSQL's own lines, too."""
    said = shared.command("psql", "--superuser", "-At", "-c", "select user", "-c", "table no_such_table", check=False)
    shared.command("export", str(tmp_path / "out"))

    assert (said.stdout, said.returncode) == ("postgres\n", 1)
    wait_for("the error in the log", lambda: "no_such_table" in shared.command("logs", "--since", "10min").stdout)
    assert (tmp_path / "out" / "global" / "pg_control").exists()


@pytest.mark.promise("After `down` and `up`, rows, ports and password are the same")
@pytest.mark.promise("After `down`, all members run the engine that `up` finds")
@pytest.mark.promise("`up` replaces inner ports that other programs have taken")
def test_down_keeps_the_data_and_up_runs_it_with_the_engine_that_it_finds(lakebase: LocalLakebase) -> None:
    """Ports and password stay the same, every acknowledged row is there, and clients continue by themselves.

    Regression: after an upgrade to an engine at another path, safekeepers and page servers went on with the old program. And
    `up` failed if another program had taken a port that no client uses.
    """
    dsn = lakebase.dsn()
    (lakebase.root / "bin").mkdir()
    other = Path(shutil.copy(environment().lakebase, lakebase.root / "bin")).resolve()
    lakebase.command("psql", "-c", "create sequence ids; select nextval('ids')")

    with load(lakebase), ExitStack() as others:
        lakebase.command("down", timeout_seconds=200)
        for what in ("demo-sk-0 append", "demo-sk-1 append", "demo-sk-0 metrics", "demo-ps-0 pages", "demo-0 postgres"):
            others.enter_context(socket.create_server(("127.0.0.1", lakebase.directory.ports.all()[what])))
        left = left_behind(lakebase.directory.supervisor)
        lakebase.environment["LAKEBASE_BIN"] = str(other.parent)
        lakebase.up()

    assert not left
    assert dsn == lakebase.dsn()
    assert lakebase.programs() == {other}
    assert lakebase.command("psql", "-Atc", "select nextval('ids')").stdout == "2\n"


@pytest.mark.promise("`up` replaces expired certificates and a lost login")
def test_up_repairs_an_outdated_login_and_expired_certificates(lakebase: LocalLakebase) -> None:
    """If a person has changed the password, `dsn` says what to do. A directory from an old backup has new files with expired
    certificates, and may lack the login: `up` once reported `available`, but no client could log in.
    """
    password = "a/b @:%"
    login = lakebase.directory.secrets / "app.json"
    with lakebase.connect() as connection:
        connection.execute(sql.SQL("alter role app password {}").format(password))
    refused = lakebase.command("dsn")
    login.write_text(json.dumps({**json.loads(login.read_text()), "password": password}))
    known = lakebase.command("dsn")
    assert "a%2Fb%20%40%3A%25" in json.loads(login.read_text())["uri"], "programs read this one"
    lakebase.command("down")
    login.unlink()
    files = [file.stem for file in lakebase.directory.certificates.glob("*.pem") if file.stem != "ca"]
    for name in files:
        reissue(lakebase.directory.certificates, name, begins_days=-400, ends_days=-35)

    lakebase.up()

    with lakebase.connect() as connection:
        connection.execute("create table t ()")
    assert len(files) > 4
    assert 'password authentication failed for user "app"' in refused.stderr
    assert f'write the new one as "password" in {login}, or remove that file' in refused.stderr
    assert known.stderr == ""
    assert "a%2Fb%20%40%3A%25" in known.stdout


@pytest.mark.promise("Clients notice nothing when supervisor and operator are killed")
def test_members_outlive_supervisor_and_operator_and_are_adopted(lakebase: LocalLakebase) -> None:
    """Supervisor and operator are killed: clients notice nothing, and the second `up` starts no member that still runs."""
    names = [name for name in lakebase.directory.supervisor.member_states() if name != "operator"]
    before = {name: lakebase.state(name).instance for name in names}
    with lakebase.connect() as connection:
        operator = lakebase.process("operator")
        lakebase.kill_supervisor_and_operator()
        connection.execute("create table adopted ()")

        lakebase.up()

        connection.execute("drop table adopted")
    assert before == {name: lakebase.state(name).instance for name in names}
    assert lakebase.process("operator") != operator


def test_an_operator_without_a_supervisor_starts_one(lakebase: LocalLakebase) -> None:
    """The supervisor is killed, and no person has to notice. Regression: each round started one more, until one had the lock."""
    before = lakebase.state("demo-sk-0").instance
    killed = lakebase.kill_supervisor()

    again = wait_for("another supervisor", lambda: running_supervisor(lakebase.directory.supervisor))
    line = list(procfs.command(again))
    assert [int(it.name) for it in Path("/proc").glob("[0-9]*") if list(procfs.command(int(it.name))) == line] == [
        again
    ]
    wait_for("its report", lambda: lakebase.state("demo-sk-0").phase is Phase.RUNNING)

    assert again != killed
    assert before == lakebase.state("demo-sk-0").instance
    assert procfs.send(lakebase.process("demo-sk-0"), signal.SIGKILL)
    wait_for("another process", lambda: lakebase.state("demo-sk-0").instance != before)


@pytest.mark.promise("Rules of access change without a restart")
def test_who_may_connect_changes_without_a_restart(shared: LocalLakebase) -> None:
    """`spec.postgres.hba` of a running lakebase: open sessions continue, and new ones follow the new rules once `up` has
    returned. Then the test restores the old rules.
    """
    with shared.connect() as connection:
        for hba, is_let_in in ((["host all app all reject"], False), ([], True)):
            shared.change(postgres={"hba": hba})
            said = shared.up().stdout
            assert _is_let_in(shared) is is_let_in
            assert ("See spec.postgres.hba" not in said) is is_let_in
            connection.execute("select 1")


@pytest.mark.soak
@pytest.mark.promise("Settings that need no restart take effect in open sessions")
def test_settings_that_postgresql_can_take_over_change_without_a_restart(shared: LocalLakebase) -> None:
    """`spec.postgres.parameters` of a running lakebase: the change also applies to open sessions. Then the test restores the old
    value.
    """
    with shared.connect() as connection:
        for parameters, expected in (({"work_mem": "11MB"}, "11MB"), ({}, "4MB")):
            shared.change(postgres={"parameters": parameters})
            shared.up()
            wait_for(
                f"work_mem of {expected}",
                lambda expected=expected: value(connection, "show work_mem") == expected,
            )


@pytest.mark.promise("The status names a setting that PostgreSQL refuses")
def test_a_setting_that_postgresql_does_not_know_is_named(shared: LocalLakebase) -> None:
    """PostgreSQL keeps running with an unknown setting, and `up` does not wait for it: only the status shows the mistake."""
    for parameters, reason in (({"wrok_mem": "11MB"}, "True/SettingsRefused"), ({}, "False/Well")):
        shared.change(postgres={"parameters": parameters})
        shared.up()
        wait_for(reason, lambda reason=reason: shared.condition("Degraded") == reason)


def _is_let_in(lakebase: LocalLakebase) -> bool:
    try:
        lakebase.connect().close()
    except psycopg.OperationalError as error:
        if "pg_hba.conf rejects" not in str(error):
            raise
        return False
    return True


@pytest.mark.promise("`up` names an unsupported kernel or machine in one line")
@pytest.mark.parametrize(
    ("disguise", "text"),
    [
        (["--uname-2.6"], "is too old: 5.3 or later is needed"),
        (["i686"], "this is Linux on i686: a lakebase needs Linux on x86_64"),
    ],
)
def test_an_unsupported_kernel_is_named(shared: LocalLakebase, disguise: list[str], text: str) -> None:
    """`setarch` makes the kernel report another release or machine to the program."""
    directory = shared.root / "unsupported"
    line = ["setarch", *disguise, sys.executable, "-m", "lakebase_operator", "local", "up"]
    options = ["-f", str(shared.manifest_file), "--dir", str(directory)]
    outcome = subprocess.run([*line, *options], capture_output=True, text=True, check=False)

    assert outcome.returncode == 1
    assert text in outcome.stderr
    assert len(outcome.stderr.strip().splitlines()) == 1
    assert not directory.exists()


@pytest.mark.promise("`up` names a directory that it cannot write in one line")
def test_a_directory_that_cannot_be_written_is_named(shared: LocalLakebase) -> None:
    """As with a directory of another user; in /proc, even root cannot create one."""
    line = ["lakebase-operator", "local", "up", "-f", str(shared.manifest_file), "--dir", "/proc/lakebase"]
    outcome = subprocess.run(line, capture_output=True, text=True, check=False)

    assert outcome.returncode == 1
    assert "/proc/lakebase cannot be written" in outcome.stderr
    assert len(outcome.stderr.strip().splitlines()) == 1


def test_a_manifest_is_refused_with_the_path_of_the_field(shared: LocalLakebase) -> None:
    """The running lakebase stays as it is."""
    wrong = shared.root / "wrong.yaml"
    wrong.write_text(shared.manifest_file.read_text().replace('"count": 3', '"count": 2'))

    result = shared.command("up", "-f", str(wrong), check=False)

    assert result.returncode == 1
    assert "spec.safekeepers.count" in result.stderr
    assert "write 3 or 5" in result.stderr
