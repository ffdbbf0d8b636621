"""PostgreSQL's regression database moves whole, but for what `migrate check` names."""

import difflib
import subprocess

import pytest

from lakebase_testing.environment import TESTED_MAJOR, as_ordinary_user, environment
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.migration import contents, inside, migrate, source

_OBSTACLES = {
    "triggers aft_row on public.trigger_parted_p2_2": "alter table trigger_parted_p2_2 enable trigger aft_row"
}
_LEFT_OUT = ("--no-tablespaces", "--no-publications", "--no-subscriptions", "--exclude-schema=lakebase")


def schema(dsn: str) -> list[str]:
    """Returns the sorted lines of a dump without rows: any restore puts a child table's inherited columns first."""
    command = [environment().postgres_bin / "pg_dump", "--schema-only", *_LEFT_OUT, dsn]
    lines = subprocess.check_output(command, text=True).splitlines()
    return sorted(it.removesuffix(",") for it in lines if "restrict " not in it)


@pytest.mark.promise("A database moves in whole, with its rows, sequences and schema")
@pytest.mark.soak
@pytest.mark.timeout(1500)
def test_the_regression_database_moves_whole() -> None:
    """Rows, sequences and the dumped schema are equal afterwards."""
    suite = environment().postgres_tests / "regress"
    with source(TESTED_MAJOR, "select") as old, LocalLakebase(shards=1) as lakebase:
        where = ["--host=127.0.0.1", f"--port={old.server.port}", "--user=postgres", f"--bindir={old.bin_dir}"]
        files = [f"--inputdir={suite}", f"--dlpath={suite}", f"--schedule={suite}/parallel_schedule"]
        line = [*as_ordinary_user(), suite / "pg_regress", *where, *files]
        assert (
            "ok 200 "
            in subprocess.run(line, cwd=old.server.directory, capture_output=True, text=True, check=False).stdout
        )
        address = old.server.dsn("regression")
        for named, cure in _OBSTACLES.items():
            assert named in migrate(lakebase, "check", "--from", address, check=False)
            old.run(cure, "regression")

        print(migrate(lakebase, "start", "--from", address))
        print(migrate(lakebase, "finish", "--yes", "--compare=all"))

        theirs, ours = contents(old.server.connect("regression")), contents(inside(lakebase, "regression"))
        assert [name for name in {*theirs, *ours} if theirs.get(name) != ours.get(name)] == []
        moved = schema(superuser_dsn(lakebase.directory, lakebase.status().primary, "regression"))
        assert list(difflib.unified_diff(schema(address), moved, lineterm="", n=1))[:100] == []
        print(f"{len(ours)} tables and sequences, {len(moved)} lines of schema")
        assert len(ours) > 500
