"""Directories of lakebases that are moved, copied, or restored from a backup: a copy never takes anything from the original.

At the end, the tests count the acknowledged rows of each lakebase separately.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from lakebase_operator.cli.local.directories import existing
from lakebase_operator.platform.local.engine import NotReady
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import wait_for

ROWS = 30


def write(lakebase: LocalLakebase, whose: str) -> None:
    """Adds rows that are marked with `whose`; all are acknowledged when this returns."""
    with lakebase.connect() as connection:
        connection.execute("create table if not exists rows (whose text, i int)")
        for i in range(ROWS):
            connection.execute("insert into rows values (%s, %s)", (whose, i))


def whose_rows(lakebase: LocalLakebase) -> dict[str, int]:
    """The number of rows for each mark."""
    with lakebase.connect() as connection:
        return dict(connection.execute("select whose, count(distinct i) from rows group by whose").fetchall())


def down(lakebase: LocalLakebase) -> None:
    """Stops the lakebase; its data stays."""
    lakebase.command("down")


def copy(original: LocalLakebase, to: LocalLakebase) -> None:
    """Copies the directory with `cp`, as a person does. While the original runs, it removes files that `cp` has just listed."""
    line = ["cp", "-a", original.directory.root, to.directory.root]
    said = subprocess.run(line, env={**os.environ, "LC_ALL": "C"}, capture_output=True, text=True, check=False).stderr
    assert all("No such file or directory" in text for text in said.splitlines()), said


def make_old(lakebase: LocalLakebase) -> None:
    """Writes the settings in the format of the first release (bc584d94), which has an absolute path to the objects."""
    file = lakebase.directory.settings_file
    settings = json.loads(file.read_text())
    assert settings["object_storage_url"] == f"file://{lakebase.directory.root}/objects"
    del settings["root"], settings["mark"]
    file.write_text(json.dumps(settings))


@contextmanager
def stopped_lakebase() -> Generator[LocalLakebase]:
    """A stopped lakebase with rows marked `both`."""
    with LocalLakebase() as lakebase:
        write(lakebase, "both")
        lakebase.command("down")
        yield lakebase


@pytest.fixture
def stopped() -> Iterator[LocalLakebase]:
    """A stopped lakebase for one test."""
    with stopped_lakebase() as lakebase:
        yield lakebase


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase for the tests that leave its rows unchanged. Each starts or stops it as needed."""
    with stopped_lakebase() as lakebase:
        yield lakebase


@pytest.mark.parametrize(
    "is_old", [pytest.param(False, marks=pytest.mark.soak), True], ids=["", "of the first release"]
)
def test_a_moved_directory_is_the_same_lakebase(stopped: LocalLakebase, is_old: bool) -> None:
    """A moved lakebase once looked for its objects at the old place: "object storage has no manifest of this shard"."""
    if is_old:
        make_old(stopped)
    with LocalLakebase(up=False) as moved:
        ports = stopped.directory.ports.all()
        stopped.directory.root.rename(moved.directory.root)

        said = moved.up().stdout

        write(moved, "moved")
        assert whose_rows(moved) == {"both": ROWS, "moved": ROWS}
        assert moved.directory.ports.all() == ports
        assert "it has new ports" not in said
        assert not stopped.directory.root.exists()


@pytest.mark.parametrize(
    ("order", "is_old"),
    [
        pytest.param("copy first", False, marks=pytest.mark.soak),
        pytest.param("original first", False, marks=pytest.mark.soak),
        ("at once", False),
        pytest.param("copy first", True, marks=pytest.mark.soak),
    ],
    ids=["copy first", "original first", "at once", "of the first release"],
)
def test_a_copy_and_the_original_run_side_by_side(stopped: LocalLakebase, order: str, is_old: bool) -> None:
    """The copy once wrote into the objects of the original. The original then never started again: its log ended before the
    positions in the objects.
    """
    if is_old:
        make_old(stopped)
    with LocalLakebase(up=False) as other:
        copy(stopped, other)
        lakebases = {"copy": other, "original": stopped}
        first = {"copy first": ["copy"], "original first": ["original"], "at once": []}[order]
        for name in first:
            lakebases[name].up()
            write(lakebases[name], name)
        with ThreadPoolExecutor() as threads:
            list(threads.map(LocalLakebase.up, lakebases.values()))
            list(threads.map(write, lakebases.values(), lakebases))
            # A restart reads the disks again: each lakebase must find its own.
            list(threads.map(down, lakebases.values()))
            list(threads.map(LocalLakebase.up, lakebases.values()))

        assert {name: whose_rows(lakebase) for name, lakebase in lakebases.items()} == {
            "copy": {"both": ROWS, "copy": ROWS},
            "original": {"both": ROWS, "original": ROWS},
        }
        ports = [set(lakebase.directory.ports.all().values()) for lakebase in lakebases.values()]
        assert not ports[0] & ports[1]


@pytest.mark.soak
def test_a_copy_that_is_removed_leaves_the_original_as_it_is(shared: LocalLakebase) -> None:
    """The copy is deleted before anything ran in it, and once more after it has run."""
    down(shared)
    for runs in (False, True):
        with LocalLakebase(up=False) as other:
            copy(shared, other)
            if runs:
                other.up()
            other.command("down", "--delete-data")

    shared.up()
    assert whose_rows(shared) == {"both": ROWS}


def test_commands_in_an_unused_copy_do_not_touch_the_original(shared: LocalLakebase) -> None:
    """The copied files name the ports and process ids of the original: `kill` would hit the original's processes."""
    shared.up()
    with LocalLakebase(up=False) as other:
        copy(shared, other)
        before = shared.state("demo-sk-0").instance

        for line in (["kill", "demo-sk-0"], ["status"], ["dsn"]):
            result = other.command(*line, check=False)
            assert (result.returncode, len(result.stderr.splitlines())) == (1, 1)
            assert f"was moved or copied from {shared.directory.root}, and nothing has run here since" in result.stderr

        with pytest.raises(NotReady):
            existing(other.directory.root)
        assert shared.state("demo-sk-0").instance == before


def test_nothing_is_lost_by_a_copy_that_is_made_while_it_runs(shared: LocalLakebase) -> None:
    """The original keeps running, and keeps all acknowledged rows. The copy starts as after a crash, or reports why it cannot."""
    shared.up()
    with LocalLakebase(up=False) as other:
        with shared.connect() as connection:
            create_table(connection)
        dsn = shared.dsn()
        with Inserters(lambda: dsn) as inserters:
            wait_for("200 ids", lambda: inserters.count() >= 200)
            before = inserters.ids()
            copy(shared, other)
            result = other.up("--timeout", "60", check=False)
            wanted = inserters.count() + 200
            wait_for("200 more ids", lambda: inserters.count() >= wanted)
        with shared.connect() as connection:
            assert not inserters.ids() - stored_ids(connection)
        if result.returncode == 0:
            with other.connect() as connection:
                assert not before - stored_ids(connection)
        else:
            assert "all of it was copied while it ran" in result.stderr


def test_one_directory_under_two_names_is_one_lakebase(shared: LocalLakebase) -> None:
    """A bind mount shows the same directory under a second path, as in containers."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with LocalLakebase(up=False) as other:
        other.directory.root.mkdir()
        subprocess.run(["mount", "--bind", shared.directory.root, other.directory.root], check=True)
        try:
            shared.up()
            assert other.command("dsn").stdout.strip() == shared.dsn()
            other.command("down")
            assert f"--dir {shared.directory.root}" in other.up().stdout
            assert whose_rows(shared) == {"both": ROWS}
            other.command("down")
        finally:
            subprocess.run(["umount", "--lazy", other.directory.root], check=True)


def test_a_copy_does_not_take_pages_that_are_elsewhere() -> None:
    """The pages are in a bucket or, as here, in another directory: they belong to the original as long as it may exist."""
    storage = scratch("elsewhere")
    url = f"file://{storage}"
    with ExitStack() as stack:
        lakebase = stack.enter_context(LocalLakebase(up=False))
        lakebase.up("--object-storage", url)
        write(lakebase, "both")
        other = stack.enter_context(LocalLakebase(up=False))
        copy(lakebase, other)

        refused = other.up("--original-is-gone", check=False).stderr
        other.command("down", "--delete-data")
        write(lakebase, "original")
        lakebase.command("down")
        # The test makes a backup of the stopped original, and then hides the original.
        copy(lakebase, other)
        away = lakebase.root / "away"
        lakebase.directory.root.rename(away)
        doubtful = other.up(check=False).stderr
        away.rename(lakebase.directory.root)
        lakebase.up()
        rows = whose_rows(lakebase)
        lakebase.command("down")
        shutil.rmtree(lakebase.directory.root)
        said = other.up("--original-is-gone").stdout

        assert (
            f"is a copy of {lakebase.directory.root}, whose pages are in {url}, and would take them from it" in refused
        )
        assert f"lakebase export --to OUT --object-storage {url} --cluster " in refused
        assert "add --original-is-gone" in doubtful
        assert rows == {"both": ROWS, "original": ROWS}
        assert whose_rows(other) == rows, said
    assert not list(Path(storage).iterdir())
    shutil.rmtree(storage)


@pytest.mark.soak
def test_of_several_that_say_that_the_original_is_gone_one_has_the_shards_for_good() -> None:
    """Two copies that were started with `--original-is-gone` once took the shards from each other in turn, and continued with
    pages that the other one had written.
    """
    storage = scratch("elsewhere")
    with ExitStack() as stack:
        original, first, second = (stack.enter_context(LocalLakebase(up=False)) for _ in range(3))
        original.up("--object-storage", f"file://{storage}")
        write(original, "both")
        down(original)
        copy(original, first)
        copy(original, second)
        away = original.root / "away"
        original.directory.root.rename(away)

        first.up("--original-is-gone")
        write(first, "first")
        refused = second.up("--original-is-gone", check=False).stderr
        away.rename(original.directory.root)
        # The first copy has the same ports as the original, so it stops before the original starts.
        down(first)
        locked_out = original.up("--timeout", "15", check=False)
        down(original)

        assert f"{second.directory.root} is older than its pages in file://{storage}" in refused
        assert "the shard has another owner" in locked_out.stdout
        assert locked_out.returncode == 1
        first.up()
        assert whose_rows(first) == {"both": ROWS, "first": ROWS}
        # The second copy and the original no longer own the objects, so the test removes only their directories.
        shutil.rmtree(second.directory.root)
        shutil.rmtree(original.directory.root)
    assert not list(storage.iterdir())
    shutil.rmtree(storage)
