"""Branches and restores by the commands of `lakebase-operator local`, and by the package `lakebase`.

All tests share one lakebase, in any order. tests/wheel has the fixture for pytest.
"""

import asyncio
import json
import os
import pty
import re
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from time import monotonic
from typing import cast

import psycopg
import pytest
from psycopg import sql
from psycopg.conninfo import make_conninfo

from lakebase import Error, local
from lakebase_operator.cli.verbs.branch import branch_manifest
from lakebase_operator.platform.admin_replies import LogStatus
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.branches import create_branch
from lakebase_operator.platform.local.confinement import shortcomings
from lakebase_operator.platform.local.directory import (
    LOCAL_PROXY,
    OPERATOR,
    READ_WRITE,
    is_free,
    owner_of,
    owner_of_port,
)
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.resources.site import Port
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase, superuser_dsn, time_of_first_write
from lakebase_testing.postgres import Connection, parse_lsn, value
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for

SECRET = "not-for-branches"


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase for all tests. A credential in its environment must not reach a branch."""
    with LocalLakebase(environment={"AWS_SECRET_ACCESS_KEY": SECRET}) as started:
        yield started


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The lakebase, with the row 1 in the table `t`. Each test deletes its branches."""
    with shared.connect() as connection:
        connection.execute("drop table if exists t; create table t as select 1 as id")
    return shared


def insert(database: LocalLakebase | LocalBranch, row: int) -> str:
    """Commits a row; returns a time behind that commit."""
    with database.connect() as connection:
        connection.execute("insert into t values (%s)", [row])
        time = value(connection, "select clock_timestamp()")
        assert isinstance(time, datetime)
        return time.isoformat()


def rows(database: LocalLakebase | LocalBranch) -> object:
    """The rows of `t`."""
    with database.connect() as connection:
        return value(connection, "select array_agg(id order by id) from t")


def as_superuser(dsn: str) -> Connection:
    """Opens a connection in autocommit mode."""
    return psycopg.connect(dsn, autocommit=True)


def refusal(lakebase: LocalLakebase, *arguments: str) -> str:
    """Runs a command that must fail; returns its last line."""
    result = lakebase.command(*arguments, check=False)
    assert result.returncode == 1, result.stdout + result.stderr
    assert "Traceback" not in result.stderr
    return result.stderr.splitlines()[-1]


def wait_no_branch_is_left(lakebase: LocalLakebase) -> None:
    """Checks that no process, port, disk or certificate of a branch is left, and waits until their logs are gone."""
    directory = lakebase.directory
    names = [path.stem for place in ("volumes", "certificates") for path in (directory.root / place).iterdir()]
    assert {*map(owner_of, (*names, *directory.supervisor.names())), *map(owner_of_port, directory.ports.all())} == {
        "",
        NAME,
    }
    assert not list(directory.branches.glob("[a-z]*"))
    status = lakebase.wait_status(
        "the removal of the branches", lambda status: not status.branches and not status.removing
    )
    # Logs are deleted only after the branch list has recorded the removal.
    admin, count = lakebase.admin(f"{NAME}-sk-0"), 1 + len(status.kept)
    wait_for("their logs to be deleted", lambda: len(cast("list[object]", admin.get("/v1/status")["logs"])) == count)


@pytest.mark.promise("A branch begins at the chosen time or position, and outlives its parent")
def test_branches_begin_at_their_moment_and_outlive_their_parent(lakebase: LocalLakebase) -> None:
    """Now, a time, and a branch of a branch. None sees what another one writes. `test_restores.py` has positions."""
    insert(lakebase, 2)
    time = insert(lakebase, 3)
    insert(lakebase, 4)

    # The longest name does not fit into the path of a socket, and `demo-0` is the name of a compute, too.
    now = lakebase.branch("a-branch-with-a-name-of-forty-characters")
    by_time = lakebase.branch(f"{NAME}-0", "--at", time)
    insert(lakebase, 5)
    insert(now, 6)
    child = lakebase.branch("child", "--from", now.name)
    insert(child, 7)

    expected = {lakebase: [1, 2, 3, 4, 5], now: [1, 2, 3, 4, 6], by_time: [1, 2, 3]}
    assert {database: rows(database) for database in expected} == expected
    assert by_time.command("psql", "-Atc", "select count(*) from t").stdout == "3\n"
    assert "child-0 (primary" in child.command("status").stdout
    assert {now.name, "child"} <= set(lakebase.command("branch").stdout.split())
    # A branch serves before its host's status has noted that.
    lakebase.wait_status("all branches made", lambda status: all(it.state == "Made" for it in status.branches))
    [listed] = [it for it in json.loads(lakebase.command("branch", "--json").stdout) if it["name"] == "child"]
    # Each of the three safekeepers has a segment of its WAL.
    assert (listed["state"], listed["diskBytes"] > 3 * 16 * 2**20) == ("Made", True)
    assert "--from child --at MOMENT" in refusal(lakebase, "restore", "--branch", "child", "--to", time)
    parents_login = make_conninfo(lakebase.dsn(), port=now.directory.endpoint(READ_WRITE))
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(parents_login)
    assert "there is a branch child already" in refusal(lakebase, "branch", "--name", "child")

    port = now.directory.endpoint(READ_WRITE)
    for branch in (now, by_time):
        branch.delete()
    lakebase.wait_status("the removal", lambda status: len(status.branches) == 1 and not status.removing)
    wait_for("its port to be free", lambda: is_free(port))
    # The child has to read its pages from object storage again.
    term = child.status().term
    child.command("kill", "child-ps-0", "--lose-disk")
    child.command("failover", "--force")
    assert child.status().term > term
    assert rows(child) == [1, 2, 3, 4, 6, 7]
    child.delete()
    wait_no_branch_is_left(lakebase)


def test_a_damaged_copy_of_a_branchs_log_is_replaced(lakebase: LocalLakebase) -> None:
    """Regression: the lakebase's own log was whole, so nothing replaced the safekeeper, and the branch stayed a copy short."""
    branch, damaged = lakebase.branch("damaged"), f"{NAME}-sk-2"
    insert(branch, 2)
    identity = branch.settled().identity
    assert identity is not None
    log = lakebase.directory.volume(damaged) / "data" / "logs" / identity.cluster / identity.branch

    def has_joined() -> bool:
        status = cast("dict[str, list[object]]", lakebase.admin(damaged).get("/v1/status"))
        reports = map(LogStatus.model_validate, status["logs"])
        return any(it.branch == identity.branch and it.configuration.new_members is None for it in reports)

    said = len(lakebase.directory.log(damaged).read_text())
    # Frozen, it cannot write the control files again.
    assert procfs.send(lakebase.process(damaged), signal.SIGSTOP)
    for copy in ("control.0", "control.1"):
        (log / copy).write_bytes(bytes((log / copy).stat().st_size))
    lakebase.kill(damaged)
    wait_for(
        "the deletion of the damaged copy", lambda: "log deleted" in lakebase.directory.log(damaged).read_text()[said:]
    )
    wait_for("the end of the change of members", has_joined)

    # Now a commit needs the new copy.
    other = lakebase.process(f"{NAME}-sk-0")
    assert procfs.send(other, signal.SIGSTOP)
    try:
        insert(branch, 3)
    finally:
        procfs.send(other, signal.SIGCONT)
    assert rows(branch) == [1, 2, 3]
    branch.delete()
    wait_no_branch_is_left(lakebase)


@pytest.mark.promise("No client connects to a branch before its onCreateSQL has run")
def test_nobody_connects_before_a_branch_is_prepared(lakebase: LocalLakebase) -> None:
    """`onCreateSQL` makes data anonymous, and a copy's subscription would take changes away from its original."""
    parent = superuser_dsn(lakebase.directory, lakebase.status().primary)
    with as_superuser(parent) as connection:
        connection.execute("create subscription s connection 'host=/nowhere' publication p with (connect = false)")
        connection.execute("alter subscription s enable")
    branch = LocalBranch(lakebase, "anonymous")
    # The first statement waits until this test has tried to connect.
    gate = "do $$ begin while not exists (select from t where id = 0) loop perform pg_sleep(0.02); end loop; end $$"
    statements = ("--on-create-sql", gate, "--on-create-sql", "update t set id = id + 100")

    with lakebase.spawn("branch", "--name", branch.name, *statements) as command:

        def waiting() -> bool:
            try:
                with as_superuser(branch.superuser()) as connection:
                    return bool(value(connection, "select count(*) from pg_stat_activity where query like 'do $$%%'"))
            except KeyError, psycopg.OperationalError:
                return False

        wait_for("onCreateSQL to run", waiting)
        assert branch.directory.targets.wanted().read_write == []
        own_port = lakebase.directory.ports.all()[f"{branch.status().primary} {Port.POSTGRES}"]
        with pytest.raises(psycopg.OperationalError, match=r"pg_hba\.conf"):
            psycopg.connect(make_conninfo(lakebase.dsn(), port=own_port))
        with as_superuser(branch.superuser()) as connection:
            connection.execute("insert into t values (0)")
        said, errors = command.communicate()

    assert command.returncode == 0, said + errors
    assert (rows(branch), rows(lakebase)) == ([100, 101], [1])
    with as_superuser(branch.superuser()) as copy, as_superuser(parent) as original:
        assert [value(each, "select subenabled from pg_subscription") for each in (copy, original)] == [False, True]
        original.execute("alter subscription s disable; alter subscription s set (slot_name = none)")
        original.execute("drop subscription s")
    branch.delete()


@pytest.mark.promise("A refused branch gets a sentence, and leaves nothing behind")
def test_a_refused_branch_leaves_nothing(lakebase: LocalLakebase) -> None:
    """Each refusal is a sentence."""
    for options, expected in (
        (["--at", "2001-01-01T00:00:00Z"], "history"),
        (["--at", "2999-01-01T00:00:00Z"], "future"),
        (["--on-create-sql", "delete from missing"], 'relation "missing" does not exist'),
    ):
        assert expected in refusal(lakebase, "branch", "--name", "refused", *options)

    wait_no_branch_is_left(lakebase)


def run(dsn: str, statements: str) -> list[tuple[object, ...]]:
    """Commits the statements, and returns the rows of the first."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(statements.encode())
        return cursor.fetchall() if cursor.description else []


@pytest.mark.promise("A branch that is reset keeps its address, its password and its expiry")
def test_python_compares_a_branch_resets_it_at_its_address_and_deletes_it(lakebase: LocalLakebase) -> None:
    """An application keeps its connection string over a reset, and the branch keeps its statements and its expiry."""
    host = local(lakebase.directory.root)
    run(host.dsn, "create table notes as select 'first' as note")

    def expiry_ms() -> int:
        return next(it.expires_ms for it in lakebase.status().branches if it.name == "work")

    with host.branch("work", expires_after="2h", on_create_sql="update notes set note = upper(note)") as branch:
        expires_ms = expiry_ms()
        assert branch.diff() == ""
        run(branch.dsn, 'alter table notes add "größe" int; delete from notes')
        run(host.dsn, "insert into notes values ('second')")

        diff = lakebase.command("branch", "diff", "work").stdout
        branch.reset()

        changed = [line for line in diff.splitlines() if line[0] in "+-"]
        assert changed == ["--- demo", "+++ work", "-    note text", "+    note text,", '+    "größe" integer']
        assert run(branch.dsn, "table notes order by 1") == [("FIRST",), ("SECOND",)]
        assert abs(expiry_ms() - expires_ms) < 30_000
        mapping = "create foreign data wrapper w; create server s foreign data wrapper w; create user mapping for app server s"
        lakebase.command("psql", "--superuser", "-d", "app", "-c", f"{mapping} options (password 'it''s secret')")
        assert "-CREATE USER MAPPING FOR app SERVER s;\n" in branch.diff()
        with pytest.raises(Error, match='database "nowhere" does not exist'):
            branch.diff("nowhere")

    assert host.find("work") is None
    branch.delete()
    with pytest.raises(Error, match="has no branch work"):
        branch.reset()
    with host.branch("work"):
        # Regression: the old object deleted the later branch of its name.
        branch.delete()
        assert host.find("work") is not None


@pytest.mark.promise("A reset never gives up a working branch for one that cannot start")
def test_a_reset_that_cannot_start_keeps_the_branch_and_a_failed_branch_says_so(lakebase: LocalLakebase) -> None:
    """Regression: after a column was renamed, the reset left a branch that admitted nobody, and was listed as starting."""
    run(lakebase.dsn(), "create table people as select 'ana' as mail")
    masking = "update people set mail = 'masked'"
    branch = lakebase.branch("masked", "--on-create-sql", masking)
    run(branch.dsn(), "insert into people values ('own')")
    run(lakebase.dsn(), "alter table people rename mail to address")

    said = refusal(lakebase, "branch", "reset", "masked")

    assert run(branch.dsn(), "table people order by 1") == [("masked",), ("own",)]
    assert re.search('nothing was changed.*column "mail".*--on-create-sql', said)
    lakebase.command("branch", "reset", "masked", "--on-create-sql", "update people set address = 'nobody'")
    assert run(branch.dsn(), "table people") == [("nobody",)]
    branch.delete()

    create_branch(lakebase.directory, branch_manifest("broken", {"cluster": NAME, "onCreateSQL": [masking]}))
    wait_for("the failure", lambda: re.search("broken +failed", lakebase.command("branch", "list").stdout))
    status = lakebase.command("status", "--branch", "broken", check=False)
    assert (status.returncode, "cannot start" in status.stdout) == (1, True), status.stdout
    lakebase.command("branch", "delete", "broken")


def test_what_a_killed_program_left_goes_after_its_expiry(lakebase: LocalLakebase) -> None:
    """An expired branch stays declared, and 200 of them would refuse every further one. This call comes from an event loop."""
    host = local(lakebase.directory.root)
    left = host.branch()
    left.extend("1s")
    wait_for("the expiry", lambda: host.find(left.name) is None)

    async def from_a_coroutine() -> None:
        with pytest.raises(Error, match="in the future"):
            host.branch(at="2099-01-01 00:00Z")

    asyncio.run(from_a_coroutine())

    assert not lakebase.directory.of_branch(left.name).home.exists()


def test_mistakes_in_python_are_named(lakebase: LocalLakebase, tmp_path: Path) -> None:
    """Every refusal is the package's one exception."""
    host = local(lakebase.directory.root)

    with pytest.raises(Error, match=f"`lakebase up --dir {tmp_path}`"):
        local(tmp_path)
    with pytest.raises(Error, match=r"^name: "):
        host.branch("../Feature_1")
    with pytest.raises(Error, match=r"^expires_after: "):
        host.branch(expires_after="soon")
    with pytest.raises(Error, match="not a timedelta"):
        host.branch(expires_after=timedelta(hours=1))  # pyright: ignore[reportArgumentType]  # The mistake under test.


def answer(lakebase: LocalLakebase, typed: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs a command with a terminal as its input, on which a line is typed."""
    ours, theirs = pty.openpty()
    try:
        with lakebase.spawn(*arguments, stdin=theirs) as command:
            os.write(ours, f"{typed}\n".encode())
            said, errors = command.communicate(timeout=PATIENCE_SECONDS)
    finally:
        os.close(ours)
        os.close(theirs)
    return subprocess.CompletedProcess(arguments, command.returncode, said, errors)


def commit_until_cut_off(connection: Connection) -> int:
    """Commits without a pause until the server ends the connection; returns a position in the last acknowledged transaction."""
    position, deadline = 0, monotonic() + PATIENCE_SECONDS
    with suppress(psycopg.OperationalError):
        while monotonic() < deadline:
            position = parse_lsn(str(value(connection, "update t set id = id returning pg_current_wal_insert_lsn()")))
    return position


@pytest.mark.promise("A restore asks first, keeps address and password, and leaves branches alone")
def test_a_restore_asks_first_and_can_be_undone(lakebase: LocalLakebase) -> None:
    """The address and the password stay, old connections end, and a branch of the state that is left goes on."""
    time = insert(lakebase, 2)
    insert(lakebase, 3)
    branch, ports = lakebase.branch("beside"), len(lakebase.directory.ports.all())

    declined = answer(lakebase, "n", "restore", "--to", time)
    assert (declined.returncode, rows(lakebase)) == (1, [1, 2, 3])
    assert "Lost: " in declined.stdout
    with (
        lakebase.connect() as old,
        # The local proxy ends its clients' connections. Only the fence stops a client on the primary's own socket in time.
        psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True) as direct,
        ThreadPoolExecutor() as pool,
    ):
        last_commit = pool.submit(commit_until_cut_off, direct)
        accepted = answer(lakebase, "y", "restore", "--to", time)
        assert accepted.returncode == 0, accepted.stdout + accepted.stderr
        with pytest.raises(psycopg.OperationalError):
            old.execute("insert into t values (9)")
    assert 0 < last_commit.result() < parse_lsn(lakebase.status().restores[0].end_of_log)
    insert(lakebase, 4)
    assert (rows(lakebase), rows(branch)) == ([1, 2, 4], [1, 2, 3])

    lakebase.undo()
    assert rows(lakebase) == [1, 2, 3]
    wait_for("the ports of the old members to be given back", lambda: len(lakebase.directory.ports.all()) == ports)
    assert "no interrupted transaction" in lakebase.command("orphans").stdout
    branch.delete()


@pytest.mark.promise("A branch survives restarts until it expires")
@pytest.mark.promise("A branch's superuser reaches neither the files nor the keys of its lakebase")
def test_a_manifest_declares_a_branch_that_survives_restarts_until_it_expires(
    lakebase: LocalLakebase, tmp_path: Path
) -> None:
    """Its superuser reaches nothing of the lakebase, although both run as one system user.

    This test comes last, so that `down` and `up` meet a lakebase that was restored.
    """
    head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": "kept"}}
    file = tmp_path / "branch.yaml"
    file.write_text(
        json.dumps({**head, "spec": {"cluster": NAME, "postgres": {"superuserAccess": not shortcomings()}}})
    )
    branch = LocalBranch(lakebase, "kept", lakebase.command("branch", "-f", str(file)).stdout.splitlines()[-1])
    insert(branch, 2)
    check_confined(lakebase, branch)

    lakebase.kill_supervisor()
    wait_for("another supervisor", lambda: running_supervisor(lakebase.directory.supervisor))
    for name in (OPERATOR, LOCAL_PROXY, branch.status().primary):
        lakebase.kill(name)
    time_of_first_write(branch.dsn(), "insert into t select 3 where not exists (select from t where id = 3)")
    lakebase.command("down")
    lakebase.command("up", "-f", str(file))
    assert (rows(branch), rows(lakebase)) == ([1, 2, 3], [1])

    lakebase.command("branch", "--name", branch.name, "--extend", "1s")
    wait_for("its expiry", lambda: branch.status().phase == "Expired" and not branch.directory.volumes())
    assert "has expired" in refusal(lakebase, "psql", "--branch", branch.name)
    branch.delete()
    wait_no_branch_is_left(lakebase)


def check_confined(lakebase: LocalLakebase, branch: LocalBranch) -> None:
    """The lakebase's own superuser can run each of these programs, and the branch's cannot."""
    directory, primary = lakebase.directory, lakebase.status().primary
    parent = superuser_dsn(directory, primary)
    data, postmaster = directory.volume(primary) / "data", lakebase.postmaster(primary).pid
    programs = [f"env | grep {SECRET}"]
    if not shortcomings():
        programs += [
            f"{directory.settings().engine.postgres_bin_dir}/psql -Atc 'select 1' \"{parent}\"",
            f"cat {data}/pgdata/PG_VERSION",
            f"cat /proc/{postmaster}/cwd/PG_VERSION",
            *(f"test -e {directory.root / name}" for name in ("certificates/ca.key", "secrets", "objects")),
        ]

    def succeeding(dsn: str) -> list[str]:
        found: list[str] = []
        with as_superuser(dsn) as connection:
            connection.execute("create temporary table output (line text)")
            for program in ("true", *programs):
                with suppress(psycopg.errors.ExternalRoutineException):
                    connection.execute(sql.SQL("copy output from program {}").format(program))
                    found.append(program)
        return found

    assert succeeding(parent) == ["true", *programs]
    assert succeeding(branch.superuser()) == ["true"]
    if shortcomings():
        return
    own = branch.directory.volume(branch.status().primary)
    [socket], [parents] = (list((place / "run").glob(".s.PGSQL.*[0-9]")) for place in (own / "data", data))
    with as_superuser(branch.superuser()) as connection:
        connection.execute(sql.SQL("copy (select where false) to program {}").format(f"test ! -e {own}/identity"))
        connection.execute(sql.SQL("copy (select where false) to program {}").format(f"ln -sf {parents} {socket}"))
    assert "it is no socket" in refusal(lakebase, "orphans", "--branch", branch.name)
