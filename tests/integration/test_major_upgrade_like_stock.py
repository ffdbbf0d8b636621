"""PostgreSQL's regression database after our upgrade equals that after a stock `pg_upgrade`."""

import difflib
import shutil
import subprocess
from pathlib import Path

import pytest

from lakebase_testing.environment import environment, give_to_postgres, is_root, scratch
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.majors import amcheck, programs, upgradable, upgradable_environment
from lakebase_testing.ports import free_port
from lakebase_testing.waiting import wait_for

# Lakebase has no tablespaces. The functions of the suite's own library exist for one major only. A crash within the suite
# can leave functions that depend on temporary types, which no `pg_upgrade` can take along.
_CLEAN_UP = """
SELECT format('DROP FUNCTION IF EXISTS %s CASCADE', oid::regprocedure) FROM pg_proc WHERE probin ~ '^/' \\gexec
SELECT format('DROP SCHEMA %I CASCADE', nspname) FROM pg_namespace WHERE nspname ~ '^pg_temp_' \\gexec
CREATE TABLE locked (i int PRIMARY KEY); INSERT INTO locked VALUES (1);
BEGIN; SELECT FROM locked FOR KEY SHARE; SAVEPOINT s; SELECT FROM locked FOR UPDATE; COMMIT;
"""


def run(*command: str | Path, cwd: Path, text: str = "", check: bool = True) -> str:
    """Runs a program as PostgreSQL's user; returns its output."""
    user = environment().postgres_user if is_root() else None
    result = subprocess.run(command, input=text.encode(), capture_output=True, check=False, cwd=cwd, user=user)
    assert not check or result.returncode == 0, result.stdout + result.stderr
    return result.stdout.decode(errors="surrogateescape")


def dump(dsn: str, cwd: Path) -> list[str]:
    """Schema, rows and planner statistics. Unlogged tables lose their rows with any compute, and their sequences go back."""
    lines = run(programs(18) / "pg_dump", "--statistics", "--no-unlogged-table-data", dsn, cwd=cwd).splitlines()
    return [line for line in lines if not line.startswith(("\\restrict", "\\unrestrict"))]


@pytest.mark.promise("A major upgrade keeps tables, sequences, large objects, users and statistics")
@pytest.mark.soak
@pytest.mark.timeout(1500)
def test_the_regression_database_dumps_like_after_a_stock_upgrade() -> None:
    """The database has an epoch above 0, a live multixact and no checksums, which 18 would have by default."""
    root, old, new = give_to_postgres(scratch("upgrade")), upgradable(), programs(18)
    port, suite = free_port(), programs(17).parent / "tests/regress"
    where = ["--host=127.0.0.1", f"--port={port}", "--user=postgres"]
    options = f"--options=-p {port} -k {root} -c fsync=off -c autovacuum=off"
    initdb = ["--username=postgres", "--auth=trust", "--locale=C", "--encoding=UTF8", "--no-sync"]
    run(old / "initdb", "old", *initdb, cwd=root)
    run(old / "pg_resetwal", "--epoch=3", "old", cwd=root)
    run(old / "pg_ctl", "start", "--pgdata=old", "--log=old.log", options, cwd=root)
    try:
        places = [
            f"--bindir={old}",
            f"--inputdir={suite}",
            f"--dlpath={suite}",
            f"--schedule={suite}/parallel_schedule",
        ]
        assert "ok 200 " in run(suite / "pg_regress", *where, *places, cwd=root, check=False)
        # The suite of 17.12 tests fixes that a stock 17.11 lacks. That crashes a few times, and may be recovering now.
        wait_for("the old server", lambda: "accepting" in run(old / "pg_isready", *where, cwd=root, check=False))
        run(old / "psql", *where, "--set=ON_ERROR_STOP=1", "regression", text=_CLEAN_UP, cwd=root)
    finally:
        run(old / "pg_ctl", "stop", "--pgdata=old", cwd=root)

    with LocalLakebase(
        shards=2, parameters={"autovacuum": "off"}, environment=upgradable_environment(), major=17, up=False
    ) as lakebase:
        lakebase.change(bootstrap={"import": {"from": {"path": str(root / "old")}}})
        lakebase.up()
        lakebase.command("upgrade", "--to", "18", "--yes", "--may-empty-unlogged", timeout_seconds=600)
        ours = dump(superuser_dsn(lakebase.directory, lakebase.status().primary, "regression"), root)
        amcheck(lakebase)

    run(new / "initdb", "new", *initdb, "--no-data-checksums", cwd=root)
    run(new / "pg_upgrade", "--link", "--no-sync", "-U", "postgres", "-b", old, "-d", "old", "-D", "new", cwd=root)
    run(new / "pg_ctl", "start", "--pgdata=new", "--log=new.log", options, cwd=root)
    try:
        theirs = dump(f"host=127.0.0.1 port={port} user=postgres dbname=regression", root)
    finally:
        run(new / "pg_ctl", "stop", "--pgdata=new", cwd=root)
    print(f"the dump has {len(ours)} lines")
    differences = list(difflib.unified_diff(theirs, ours, lineterm="", n=1)) if ours != theirs else []
    assert (differences[:100], len(ours) > 100_000) == ([], True)
    shutil.rmtree(root)
