"""The stream that a manifest declares, and a second region that takes over, with real processes. Directories are the regions."""

import re
import shutil
import time
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from lakebase_operator.platform.local.passwords import Passwords
from lakebase_testing.clients import Inserters, stored_ids
from lakebase_testing.local import LocalLakebase
from lakebase_testing.regions import acknowledged_before, reported_moment, start_streaming
from lakebase_testing.waiting import wait_for


@pytest.mark.promise("A promoted standby has every commit up to the reported moment, and its source fences itself")
def test_standby_has_all_commits_up_to_the_reported_moment_and_the_source_fences_itself(tmp_path: Path) -> None:
    """The source is killed under load, and returns after the promotion. A branch of it has every acknowledged commit."""
    url = f"file://{tmp_path}/backups"
    with LocalLakebase(up=False, replicas=0) as east, LocalLakebase(up=False, replicas=0) as west:
        start_streaming(east, url)
        dsn = east.dsn()
        with Inserters(lambda: dsn) as inserters:
            west.change(standby={"from": url, "prove": "never"})
            assert "standby: no server runs" in west.up().stdout
            shutil.copytree(east.directory.secrets, west.directory.secrets, dirs_exist_ok=True)
            outdated = west.directory.secrets / "app.json"
            outdated.write_text(outdated.read_text().replace(str(conninfo_to_dict(dsn)["password"]), "outdated"))
            assert re.search(r"stream +file://\S+ is \d\.\d s behind", east.command("status").stdout)
            assert re.search(r"is a standby.*was \d+\.\d s behind", west.command("status").stdout, re.DOTALL)
            wait_for("200 ids", lambda: inserters.count() >= 200)
            killed_at = time.time()
            east.kill_everything()

        said = west.command("promote", "--yes").stdout

        assert "app keeps the source's password" in said
        complete_at, login = reported_moment(said), Passwords(west.directory.secrets).application()
        assert login is not None
        promised = acknowledged_before(inserters, complete_at)
        with psycopg.connect(make_conninfo(dsn, host=login.host, port=login.port)) as connection:
            assert set() < promised <= stored_ids(connection)
            connection.execute("create table written_in_the_west ()")
        assert killed_at - complete_at < 5

        east.up()
        east.wait_status("the fence", lambda status: status.holds("Fenced"))
        assert "has taken over" in east.command("fence", "--release", check=False).stderr
        # The forwarder learns the reason a moment after the status has it.
        wait_for("the fence in the refusal", lambda: "fenced" in _refusal(dsn))
        # Regression: only a primary could commit the end of the log, so this branch was refused.
        with east.branch("lost").connect() as connection:
            assert inserters.ids() <= stored_ids(connection)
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
def test_planned_moves_there_and_back_under_load_lose_nothing(tmp_path: Path) -> None:
    """The first handover is cancelled once."""
    urls = [f"file://{tmp_path}/{name}" for name in ("west", "east")]
    with ExitStack() as stack:
        first, second, third = (stack.enter_context(LocalLakebase(up=False, replicas=0)) for _ in range(3))
        start_streaming(first, urls[0])
        first.command("handover", "--yes")
        first.command("handover", "--cancel")
        second.change(backup={"to": {"url": urls[1]}, "prove": "never", "stream": True})
        dsns = [first.dsn()]
        with Inserters(lambda: dsns[-1]) as inserters:
            for source, standby, url in ((first, second, urls[0]), (second, third, urls[1])):
                source.wait_status("the stream", lambda status: status.holds("Streaming"), 120)
                standby.change(standby={"from": url, "prove": "never"})
                standby.up()
                since = time.monotonic()
                wait_for("100 more ids", lambda since=since: len(inserters.sent_after(since)) >= 100)
                source.command("handover", "--yes")
                assert "no commit is lost" in standby.command("promote", "--yes").stdout
                dsns.append(standby.dsn())
                assert "has taken over" in source.command("handover", "--cancel", check=False).stderr
                source.command("down")
        with third.connect() as connection:
            assert inserters.ids() <= stored_ids(connection)


def _refusal(dsn: str) -> str:
    with pytest.raises(psycopg.OperationalError) as refused:
        psycopg.connect(dsn)
    return str(refused.value)
