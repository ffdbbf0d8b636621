"""The stream that a manifest declares, and a second region that takes over, with real processes. Directories are the regions.

The commands of docs/guides/standby.md and of its procedures are run as they are written; only the paths of buckets are replaced.
"""

import re
import shutil
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from lakebase_operator.platform.local.passwords import Passwords
from lakebase_testing.clients import Inserters, create_table, stored_ids
from lakebase_testing.documents import TOP, blocks, commands, on_one_machine
from lakebase_testing.environment import scratch
from lakebase_testing.local import LocalLakebase
from lakebase_testing.regions import MOVED, acknowledged_before, reported_moment, start_streaming, streaming_to
from lakebase_testing.shell import typed
from lakebase_testing.waiting import wait_for


class Reader:
    """The directory in which the guide's commands are typed, with its four manifests."""

    def __init__(self, stack: ExitStack) -> None:
        self.place = scratch("standby")
        stack.callback(shutil.rmtree, self.place)
        names = ("east", "west", "rehearsal", "east-2")
        lakebases = [stack.enter_context(LocalLakebase(up=False, path=str(self.place / name))) for name in names]
        shown = (*blocks(TOP / "docs/guides/standby.md", "yaml"), *blocks(TOP / "docs/operations/way-back.md", "yaml"))
        for name, lakebase, block in zip(names, lakebases, shown, strict=True):
            spec = yaml.safe_load(block.replace("/srv/", f"{self.place}/"))["spec"]
            # No scheduled backup may mend what a test has broken, and verifications have tests of their own.
            quiet = {"backup": streaming_to(""), "standby": {"prove": "never"}}
            lakebase.change(**{key: quiet.get(key, {}) | section for key, section in spec.items()})
            (self.place / f"{name}.yaml").symlink_to(lakebase.manifest_file)
        self.east, self.west, _, self.east_2 = lakebases
        self.bucket = self.place / "west-bucket"

    def type(self, *script: str) -> str:
        """Runs those blocks of the manual that are for one machine; returns their output."""
        return typed("".join(("set -e\n", *on_one_machine([*script]))), self.place)

    def set_up(self) -> str:
        """Starts both sides, and makes a table that only the stream has; returns the source's connection string."""
        assert "standby: no server runs" in self.type(*commands("docs/guides/standby.md", "Set it up"))
        self.east.wait_status("the stream", lambda status: status.holds("Streaming"))
        with self.east.connect() as connection:
            create_table(connection)
        return self.east.dsn()

    def next_object(self) -> Path:
        """Waits for a new object of the stream that two more follow; returns its file. Under load, a restore needs it."""

        def files() -> set[Path]:
            return set(self.bucket.glob("*/stream/" + "?" * 16))

        earlier = files()
        wait_for("four more objects", lambda: len(files() - earlier) >= 4)
        # Names fall as numbers rise.
        return sorted(files() - earlier)[-2]


@pytest.fixture
def reader() -> Iterator[Reader]:
    """No lakebase runs yet."""
    with ExitStack() as stack:
        yield Reader(stack)


@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
@pytest.mark.promise("The commands of the manual work as they are written")
def test_takeover_checks_first_can_be_taken_back_and_has_all_commits_up_to_the_reported_moment(reader: Reader) -> None:
    """Under load: one promotion is refused, one fails after its seal, and the third follows a kill of the source.

    The source then returns, and a branch of it has every acknowledged commit.
    """
    east, west, dsn = reader.east, reader.west, reader.set_up()
    # Regression: the backups of a rehearsal at the same URL failed the real promotion, but not the dry run.
    (records,) = reader.bucket.glob("*/backups")
    shutil.copytree(records, reader.bucket / str(uuid.uuid4()) / "backups")
    with Inserters(lambda: dsn, threads=2) as inserters:
        victim = reader.next_object()
        west.command("promote", "--dry-run")
        assert re.search(r"stream +file://\S+ is \d\.\d s behind", east.command("status").stdout)
        watched = reader.type(*commands("docs/guides/standby.md", "Watch it"))
        assert re.search(r"is a standby.*was \d+\.\d s behind", watched, re.DOTALL)

        # Regression: the stream was sealed although an object was missing, and no region accepted writes any more.
        whole = victim.read_bytes()
        victim.unlink()
        for option in ("--dry-run", "--yes"):
            assert re.search("nothing was changed.* is missing", west.command("promote", option, check=False).stderr)
        inserters.wait_more(10)
        assert not inserters.errors

        victim.write_bytes(whole[:-1])
        assert "the command `revive` at the source" in west.command("promote", "--yes", check=False).stderr
        east.wait_status("the fence", lambda status: status.holds("Fenced"))
        revived = reader.type(*commands("docs/operations/lost-region.md", "If the promotion fails"))
        assert re.search(r"revived: \S+ goes on with all its commits", revived)

        outdated = west.directory.secrets / "app.json"
        outdated.write_text(outdated.read_text().replace(str(conninfo_to_dict(dsn)["password"]), "outdated"))
        inserters.wait_more(50)
        killed_at = time.time()
        east.kill_everything()

    said = reader.type(*commands("docs/operations/lost-region.md", "Take over"))

    assert "app keeps the source's password" in said
    assert re.search(
        r"is a standby.*later ones may be lost.*promoted: .*CREATE TABLE\n.*postgresql://", said, re.DOTALL
    )
    complete_at, login = reported_moment(said), Passwords(west.directory.secrets).application()
    assert login is not None
    promised = acknowledged_before(inserters, complete_at)
    with psycopg.connect(make_conninfo(dsn, host=login.host, port=login.port)) as connection:
        assert set() < promised <= stored_ids(connection)
        connection.execute("create table written_in_the_west ()")
    assert killed_at - complete_at < 5

    # Regression: only a primary could commit the end of the log, so the branch was refused.
    returned = reader.type(*commands("docs/operations/lost-region.md", "When the first region returns"))
    assert re.search("A standby has taken over, so.*acknowledged", returned, re.DOTALL)
    with psycopg.connect(east.command("dsn", "--branch", "lost").stdout.strip()) as connection:
        assert inserters.ids() <= stored_ids(connection)
    assert "has taken over" in east.command("fence", "--release", check=False).stderr
    assert re.search("stays fenced.*has taken over", east.command("revive", "--yes", check=False).stderr)
    assert "fenced" in _refusal(dsn)


@pytest.mark.soak
@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
def test_standby_verifies_the_stream_and_takes_over_from_a_sleeping_source(tmp_path: Path) -> None:
    """Nothing is lost, a second standby is refused, and the source does not wake. Its data stays readable in a branch."""
    url = f"file://{tmp_path}/backups"
    with LocalLakebase(up=False, replicas=0) as east, LocalLakebase(up=False, replicas=0) as west:
        start_streaming(east, url)
        dsn = east.dsn()
        with Inserters(lambda: dsn) as inserters:
            wait_for("100 ids", lambda: inserters.count() >= 100)
        east.change_compute(sleepAfter="5s")
        east.up()
        east.wait_status("the shipper to stop", lambda it: it.is_asleep and it.stream and not it.stream.shipper)

        west.change(
            standby={"from": url, "verify": {"sql": f"select count(*) >= {inserters.count()} from acknowledged"}}
        )
        west.up()
        verified = west.wait_status("the verification", lambda it: it.standby and it.standby.verification_ms, 240)
        assert verified.holds("Ready"), verified.summary
        assert "no password is stored here for app" in west.command("status", check=False).stdout
        assert "new password" in west.command("promote", "--dry-run").stdout
        assert "--yes" in west.command("promote", check=False).stderr
        west.command("promote", "--yes")
        with west.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)

        with LocalLakebase(up=False, replicas=0) as second:
            second.change(standby={"from": url, "prove": "never"})
            second.up()
            assert "has taken over already" in second.command("promote", "--yes", check=False).stderr
        with pytest.raises(psycopg.OperationalError, match="fenced"):
            psycopg.connect(dsn)
        assert "A standby has taken over" in east.command("status", check=False).stdout
        with east.branch("last").connect() as connection:
            assert inserters.ids() <= stored_ids(connection)


@pytest.mark.soak
@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
def test_rehearsal_and_planned_moves_there_and_back_under_load_lose_nothing(reader: Reader) -> None:
    """The first handover is cancelled once."""
    dsns = [reader.set_up()]
    reader.east.command("handover", "--yes")
    assert "the handover is cancelled" in reader.type(
        *commands("docs/operations/planned-move.md", "Stay at the source")
    )
    with Inserters(lambda: dsns[-1]) as inserters:
        assert "acknowledged" in reader.type(*commands("docs/guides/standby.md", "Rehearse"))
        inserters.wait_more(100)
        assert MOVED.search(said := reader.type(*commands("docs/operations/planned-move.md", "Move"))), said
        dsns.append(reader.west.dsn())
        assert "has taken over" in reader.east.command("handover", "--cancel", check=False).stderr
        reader.west.wait_status("the stream", lambda status: status.holds("Streaming"), 120)
        inserters.wait_more(100)
        assert MOVED.search(said := reader.type(*commands("docs/operations/way-back.md", "Return"))), said
    with reader.east_2.connect() as connection:
        assert inserters.ids() <= stored_ids(connection)


@pytest.mark.soak
@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
def test_recreated_standby_takes_over_from_a_lost_source_with_the_commits_before_a_missing_object(
    reader: Reader,
) -> None:
    """Regression: after a failed promotion, a recreated standby said that another one had taken over."""
    dsn = reader.set_up()
    with Inserters(lambda: dsn) as inserters:
        reader.next_object()
        victim = reader.next_object()
        reader.east.kill_everything()
    victim.write_bytes(victim.read_bytes()[:-1])
    assert "bootstrap.restore with at: " in reader.west.command("promote", "--yes", check=False).stderr
    reader.west.command("down", "--delete-data")
    reader.west.up()
    victim.unlink()

    said = reader.type(*commands("docs/operations/lost-region.md", "If the promotion is refused"))

    assert "this one takes its place" in said
    with reader.west.connect() as connection:
        assert set() < acknowledged_before(inserters, reported_moment(said)) <= stored_ids(connection) < inserters.ids()


def _refusal(dsn: str) -> str:
    with pytest.raises(psycopg.OperationalError) as refused:
        psycopg.connect(dsn)
    return str(refused.value)
