"""The package `lakebase`, `branch reset` and `branch diff`, on one lakebase. tests/wheel has the fixture for pytest."""

import asyncio
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest

import lakebase
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import wait_for


@pytest.fixture(scope="module")
def running() -> Iterator[LocalLakebase]:
    """A lakebase with one row."""
    with LocalLakebase(shards=1, detection="10s") as made:
        run(made.dsn(), "create table notes as select 'first' as note")
        yield made


def run(dsn: str, statements: str) -> list[tuple[object, ...]]:
    """Commits the statements, and returns the rows of the first."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        cursor = connection.execute(statements.encode())
        return cursor.fetchall() if cursor.description else []


def test_a_branch_is_compared_reset_at_its_address_and_deleted(running: LocalLakebase) -> None:
    """An application keeps its connection string over a reset, and the branch keeps its statements and its expiry."""
    host = lakebase.local(running.directory.root)
    with host.branch("work", expires_after="2h", on_create_sql="update notes set note = upper(note)") as branch:
        expires_ms = running.status().branches[0].expires_ms
        assert branch.diff() == ""
        run(branch.dsn, 'alter table notes add "größe" int; delete from notes')
        run(host.dsn, "insert into notes values ('second')")

        diff = running.command("branch", "diff", "work").stdout
        branch.reset()

        changed = [line for line in diff.splitlines() if line[0] in "+-"]
        assert changed == ["--- demo", "+++ work", "-    note text", "+    note text,", '+    "größe" integer']
        assert run(branch.dsn, "table notes order by 1") == [("FIRST",), ("SECOND",)]
        assert abs(running.status().branches[0].expires_ms - expires_ms) < 30_000
        mapping = "create foreign data wrapper w; create server s foreign data wrapper w; create user mapping for app server s"
        running.command("psql", "--superuser", "-d", "app", "-c", f"{mapping} options (password 'it''s secret')")
        assert "-    password '…'\n" in branch.diff()
        with pytest.raises(lakebase.Error, match='database "nowhere" does not exist'):
            branch.diff("nowhere")

    assert host.find("work") is None
    branch.delete()
    with pytest.raises(lakebase.Error, match="has no branch work"):
        branch.reset()


def test_what_a_killed_program_left_goes_after_its_expiry(running: LocalLakebase) -> None:
    """An expired branch stays declared, and 200 of them would refuse every further one. This call comes from an event loop."""
    host = lakebase.local(running.directory.root)
    left = host.branch()
    left.extend("1s")
    wait_for("the expiry", lambda: host.find(left.name) is None)

    async def from_a_coroutine() -> None:
        with pytest.raises(lakebase.Error, match="in the future"):
            host.branch(at="2099-01-01 00:00Z")

    asyncio.run(from_a_coroutine())

    assert not running.directory.of_branch(left.name).home.exists()


def test_mistakes_are_named(running: LocalLakebase, tmp_path: Path) -> None:
    """Every refusal is the package's one exception."""
    host = lakebase.local(running.directory.root)

    with pytest.raises(lakebase.Error, match=str(tmp_path)):
        lakebase.local(tmp_path)
    with pytest.raises(lakebase.Error, match=r"^name: "):
        host.branch("../Feature_1")
    with pytest.raises(lakebase.Error, match=r"^expires_after: "):
        host.branch(expires_after="soon")
    with pytest.raises(lakebase.Error, match="not a timedelta"):
        host.branch(expires_after=timedelta(hours=1))  # pyright: ignore[reportArgumentType]  # The mistake under test.
