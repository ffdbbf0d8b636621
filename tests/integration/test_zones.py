"""Members learn their zones while they run. They then read WAL in their own zone, and compress what leaves it."""

import json
import os
import re
import shutil
import signal
import subprocess
from functools import partial
from typing import cast

import psycopg
import pytest

from lakebase_operator import naming
from lakebase_operator.resources.site import Port
from lakebase_testing.admin import figure
from lakebase_testing.local import NAME, LocalLakebase, superuser_dsn
from lakebase_testing.networks import Networks
from lakebase_testing.postgres import Connection, number, parse_lsn, value
from lakebase_testing.waiting import wait_for

PAGE_SERVER = naming.page_server(NAME, 0)
SAFEKEEPERS = [naming.safekeeper(NAME, member) for member in range(3)]
ROWS = 20_000


@pytest.mark.promise("Readers take WAL from their own zone, or else from another one")
def test_readers_stay_in_their_zone_and_bytes_that_leave_one_are_compressed() -> None:
    """The kernel counts the bytes of each connection, with TLS. The page server is alone in its zone at first."""
    with LocalLakebase(replicas=1) as lakebase:
        status = lakebase.wait_ready()
        (replica,) = (grant.name for grant in status.computes if grant.name != status.primary)
        ports, members = lakebase.directory.ports.all(), [status.primary, replica, PAGE_SERVER]
        processes = [lakebase.process(name).pid for name in members]
        with (
            psycopg.connect(superuser_dsn(lakebase.directory, status.primary), autocommit=True) as writer,
            psycopg.connect(superuser_dsn(lakebase.directory, replica), autocommit=True) as reader,
        ):

            def sources() -> list[str]:
                """The safekeepers of the replica and of the page server."""
                feed = str(lakebase.admin(PAGE_SERVER).get("/v1/status")["source"]).rpartition(":")[2]
                found = (str(value(reader, "select max(sender_port) from pg_stat_wal_receiver")), feed)
                names = {str(port): name.split()[0] for name, port in ports.items()}
                return [names.get(port, "") for port in found]

            # The replica has to move, whichever safekeeper it has drawn.
            first = wait_for("the WAL receiver", lambda: sources()[0])
            near, home = (name for name in SAFEKEEPERS if name != first)
            zones = {status.primary: "a", home: "a", replica: "b", near: "b", first: "c", PAGE_SERVER: "d"}
            feeds = logged(lakebase, SAFEKEEPERS, "feeding a shard")
            place(lakebase, zones, members)
            wait_for("the replica's move", lambda: sources()[0] == near)
            wait_for("a compressed feed", lambda: logged(lakebase, SAFEKEEPERS, "feeding a shard") != feeds)

            def received() -> dict[str, int]:
                counts = {name: traffic(ports[f"{name} {Port.APPEND}"], "bytes_received") for name in SAFEKEEPERS}
                feed = sum(traffic(ports[f"{name} {Port.APPEND}"], "bytes_sent") for name in SAFEKEEPERS)
                return counts | {"feed": feed, "pages": traffic(ports[f"{PAGE_SERVER} {Port.PAGES}"], "bytes_sent")}

            before, begin = received(), wal_end(writer)
            writer.execute(
                f"create table t as select n, 'row ' || n as text from generate_series(1, {ROWS}) n".encode()
            )
            end = wal_end(writer)
            wait_followed(lakebase, reader, end)
            shares = {name: (count - before[name]) / (end - begin) for name, count in received().items()}
            assert shares[home] > 1, shares
            assert all(0.1 < shares[name] < 0.6 for name in (near, first, "feed")), shares

            # No compute has read the catalogs of this database.
            before, pages = received(), served_pages(lakebase)
            with psycopg.connect(superuser_dsn(lakebase.directory, replica), dbname="template1") as cold:
                assert number(cold, "select count(prosrc) from pg_proc") > 3000
            pages = served_pages(lakebase) - pages
            assert pages > 50
            assert 0.1 < (received()["pages"] - before["pages"]) / (pages * 8192) < 0.6

            place(lakebase, zones | {PAGE_SERVER: "b"}, [PAGE_SERVER])
            wait_for("the page server's move", lambda: sources() == [near, near])
            frozen = lakebase.process(near).pid
            os.kill(frozen, signal.SIGSTOP)
            writer.execute("delete from t where n > 1")
            wait_followed(lakebase, reader, wal_end(writer))
            os.kill(frozen, signal.SIGCONT)
            assert number(reader, "select count(*) from t") == 1
            # The replica returns as it moved above, but only after its pause.
            wait_for("the page server's return", lambda: sources()[1] == near)
        assert [lakebase.process(name).pid for name in members] == processes


@pytest.mark.soak
@pytest.mark.promise("Readers take WAL from their own zone, or else from another one")
def test_readers_leave_a_safekeeper_that_is_cut_off_and_follow_its_replacement() -> None:
    """The safekeeper of their zone still answers them, but gets no WAL. The replica's session lasts through all of it."""
    if reason := Networks.unavailable():
        pytest.skip(reason)
    primary, replica, successor = naming.compute(NAME, 0), naming.compute(NAME, 1), naming.safekeeper(NAME, 3)
    zones = dict(zip([*SAFEKEEPERS, successor, primary, replica, PAGE_SERVER], "abcbabb", strict=True))
    with Networks(list(zones)) as networks:
        places = {name: cast("dict[str, object]", it) | {"zone": zones[name]} for name, it in networks.places().items()}
        with LocalLakebase(replicas=1, places=places) as lakebase:
            if lakebase.wait_ready().primary != primary:
                lakebase.command("switchover")
                lakebase.wait_ready()
            with (
                psycopg.connect(superuser_dsn(lakebase.directory, primary), autocommit=True) as writer,
                psycopg.connect(superuser_dsn(lakebase.directory, replica), autocommit=True) as reader,
            ):

                def read_from(safekeeper: str) -> list[bool]:
                    """Commits; returns whether the replica and the page server have this source."""
                    writer.execute("select pg_logical_emit_message(true, 'test', '')")
                    reply = lakebase.admin(PAGE_SERVER).try_get("/v1/status") or {"source": ""}
                    hosts = value(reader, "select max(sender_host) from pg_stat_wal_receiver"), reply["source"]
                    return [str(host).partition(":")[0] == networks.address(safekeeper) for host in hosts]

                near = SAFEKEEPERS[1]
                wait_for("both in their zone", lambda: all(read_from(near)))
                networks.cut(primary, [near])
                writer.execute("create table t as select 1 as n")
                wait_for("replay", lambda: number(reader, "select count(to_regclass('t'))"))
                assert number(reader, "select n from t") == 1
                wait_for("both elsewhere", lambda: not any(read_from(near)))
                networks.heal()
                wait_for("their return", lambda: all(read_from(near)))

                shutil.rmtree(lakebase.directory.volume(near))
                lakebase.kill(near)
                wait_for("both at the new safekeeper", lambda: all(read_from(successor)))


def place(lakebase: LocalLakebase, zones: dict[str, str], told: list[str]) -> None:
    """Gives members zones, and waits until those in `told` have read what the operator makes of them."""
    changes = partial(logged, lakebase, told, "members of this zone have changed")
    before, draft = changes(), lakebase.root / "places.json"
    draft.write_text(json.dumps({name: {"zone": zone} for name, zone in zones.items()}))
    draft.replace(lakebase.directory.root / "places.json")
    wait_for("the zones", lambda: all(map(int.__gt__, changes(), before, strict=False)))


def logged(lakebase: LocalLakebase, members: list[str], text: str) -> list[int]:
    """How often each member has logged a text."""
    return [lakebase.directory.log(name).read_text().count(text) for name in members]


def traffic(port: int, counter: str) -> int:
    """Sums a counter of the kernel over the open connections of a server."""
    listed = subprocess.check_output(["ss", "-tinH", "state", "established", f"sport = :{port}"], text=True)
    return sum(map(int, re.findall(rf"\b{counter}:(\d+)", listed)))


def wal_end(writer: Connection) -> int:
    """The end of the committed WAL."""
    return number(writer, "select pg_current_wal_flush_lsn() - '0/0'")


def served_pages(lakebase: LocalLakebase) -> float:
    """The pages that the page server has sent."""
    return figure(lakebase.metrics_port(PAGE_SERVER), "pageserver_pages_total")


def wait_followed(lakebase: LocalLakebase, reader: Connection, end: int) -> None:
    """Waits until the replica and the page server have the WAL up to `end`."""
    admin = lakebase.admin(PAGE_SERVER)
    wait_for("replay", lambda: number(reader, "select pg_last_wal_replay_lsn() - '0/0'") >= end)
    wait_for("ingest", lambda: parse_lsn(str(admin.get("/v1/status")["ingested_lsn"])) >= end)
