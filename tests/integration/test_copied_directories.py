"""Directories of lakebases that are moved, copied, or restored from a backup: a copy never takes anything from the original.

At the end, the tests count the acknowledged rows of each lakebase separately. Each start costs seconds, so the tests that need a
running original come first.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from lakebase_operator.cli.local.directories import existing
from lakebase_operator.platform.local.engine import NotReady
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import PATIENCE_SECONDS, wait_for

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
    """Copies the directory with `cp`, as a person does. A running original removes and replaces files that `cp` has listed."""
    line = ["cp", "-a", original.directory.root, to.directory.root]
    said = subprocess.run(line, env={**os.environ, "LC_ALL": "C"}, capture_output=True, text=True, check=False).stderr
    harmless = ("No such file or directory", "as it was replaced while being copied")
    assert all(text.endswith(harmless) for text in said.splitlines()), said


def make_old(lakebase: LocalLakebase) -> None:
    """Writes the settings in the format of the first release (bc584d94), which has an absolute path to the objects."""
    file = lakebase.directory.settings_file
    settings = json.loads(file.read_text())
    assert settings["object_storage_url"] == f"file://{lakebase.directory.root}/objects"
    del settings["root"], settings["mark"]
    file.write_text(json.dumps(settings))


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """One lakebase for all tests; each starts or stops it as needed."""
    with LocalLakebase() as lakebase:
        yield lakebase


@pytest.fixture
def running(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase, started, with no other rows than those marked `both`."""
    shared.up()
    with shared.connect() as connection:
        connection.execute("drop table if exists rows")
    write(shared, "both")
    return shared


@pytest.fixture
def stopped(running: LocalLakebase) -> LocalLakebase:
    """The same lakebase, stopped."""
    down(running)
    return running


@pytest.mark.promise("Commands in a copied directory never touch the original")
def test_commands_in_an_unused_copy_do_not_touch_the_original(running: LocalLakebase) -> None:
    """The copied files name the ports and process ids of the original: `kill` would hit the original's processes."""
    with LocalLakebase(up=False) as other:
        copy(running, other)
        before = running.state("demo-sk-0").instance

        for line in (["kill", "demo-sk-0"], ["status"], ["dsn"]):
            result = other.command(*line, check=False)
            assert (result.returncode, len(result.stderr.splitlines())) == (1, 1)
            assert (
                f"was moved or copied from {running.directory.root}, and has not been started at its new path"
                in result.stderr
            )

        with pytest.raises(NotReady):
            existing(other.directory.root)
        assert running.state("demo-sk-0").instance == before


@pytest.mark.promise("A lakebase loses nothing by a copy that is made while it runs")
def test_nothing_is_lost_by_a_copy_that_is_made_while_it_runs(running: LocalLakebase) -> None:
    """The original keeps running, and keeps all acknowledged rows. The copy starts as after a crash, or reports why it cannot."""
    with LocalLakebase(up=False) as other:
        with running.connect() as connection:
            create_table(connection)
        dsn = running.dsn()
        with Inserters(lambda: dsn) as inserters:
            wait_for("50 ids", lambda: inserters.count() >= 50)
            before = inserters.ids()
            copy(running, other)
            result = other.up("--timeout", "60", check=False)
            wanted = inserters.count() + 50
            wait_for("50 more ids", lambda: inserters.count() >= wanted)
        with running.connect() as connection:
            assert not inserters.ids() - stored_ids(connection)
        if result.returncode == 0:
            with other.connect() as connection:
                assert not before - stored_ids(connection)
        else:
            assert "the lakebase was copied while it was running" in result.stderr


@pytest.mark.promise("A copied directory is a lakebase of its own, which runs beside the original")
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
    positions in the objects. Deleting a copy, whether it has run or not, leaves the original as it is.
    """
    if is_old:
        make_old(stopped)
    with LocalLakebase(up=False) as unused:
        copy(stopped, unused)
        unused.command("down", "--delete-data")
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
            list(threads.map(down, lakebases.values()))
        assert not set(other.directory.ports.all().values()) & set(stopped.directory.ports.all().values())

        # A restart reads the disks again: each lakebase must find its own.
        other.up()
        assert whose_rows(other) == {"both": ROWS, "copy": ROWS}
        other.command("down", "--delete-data")
    stopped.up()
    assert whose_rows(stopped) == {"both": ROWS, "original": ROWS}


@pytest.mark.soak
@pytest.mark.promise("A moved directory is the same lakebase")
def test_one_directory_under_two_names_is_one_lakebase(running: LocalLakebase) -> None:
    """A bind mount shows the same directory under a second path, as in containers."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    with LocalLakebase(up=False) as other:
        other.directory.root.mkdir()
        subprocess.run(["mount", "--bind", running.directory.root, other.directory.root], check=True)
        try:
            assert other.command("dsn").stdout.strip() == running.dsn()
            other.command("down")
            assert f"--dir {running.directory.root}" in other.up().stdout
            assert whose_rows(running) == {"both": ROWS}
        finally:
            subprocess.run(["umount", "--lazy", other.directory.root], check=True)


@pytest.mark.promise("A moved directory is the same lakebase")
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
        down(moved)
        moved.directory.root.rename(stopped.directory.root)


@pytest.mark.promise("A copy leaves pages in a bucket alone until a person says that the original is gone")
@pytest.mark.promise("Of several copies that replace a lost original, only the first gets its pages")
def test_a_copy_takes_pages_that_are_elsewhere_only_when_told_and_then_for_good() -> None:
    """The pages are in a bucket or, as here, in another directory: they belong to the original as long as it may exist.

    Regression: two copies that were started with `--original-is-gone` took the shards from each other in turn, and continued
    with pages that the other one had written.
    """
    storage = scratch("elsewhere")
    url = f"file://{storage}"
    with ExitStack() as stack:
        original, first, second = (stack.enter_context(LocalLakebase(up=False)) for _ in range(3))
        original.up("--object-storage", url)
        write(original, "both")
        copy(original, first)
        refused = first.up("--original-is-gone", check=False).stderr
        assert f"is a copy of {original.directory.root}, whose pages are in {url}, and would take them" in refused
        assert f"lakebase engine export --to OUT --object-storage {url} --cluster " in refused
        first.command("down", "--delete-data")
        write(original, "original")

        # The test makes backups of the stopped original, and then hides the original for a while.
        down(original)
        copy(original, first)
        away = original.root / "away"
        original.directory.root.rename(away)
        assert "add --original-is-gone" in first.up(check=False).stderr
        away.rename(original.directory.root)
        original.up()
        assert whose_rows(original) == {"both": ROWS, "original": ROWS}
        down(original)
        copy(original, second)
        original.directory.root.rename(away)

        first.up("--original-is-gone")
        write(first, "first")
        refused = second.up("--original-is-gone", check=False).stderr
        assert f"{second.directory.root} is older than its pages in {url}" in refused
        # The first copy has the same ports as the original, so it stops before the original starts.
        down(first)
        away.rename(original.directory.root)
        with original.spawn("up", "-f", str(original.manifest_file)) as locked_out:
            assert locked_out.stdout is not None
            assert any("the shard has another owner" in line for line in locked_out.stdout)
            down(original)
            locked_out.communicate(timeout=PATIENCE_SECONDS)
        assert locked_out.returncode == 1

        first.up()
        assert whose_rows(first) == {"both": ROWS, "original": ROWS, "first": ROWS}
        # The second copy and the original no longer own the objects, so the test removes only their directories.
        shutil.rmtree(second.directory.root)
        shutil.rmtree(original.directory.root)
    assert not list(storage.iterdir())
    shutil.rmtree(storage)
