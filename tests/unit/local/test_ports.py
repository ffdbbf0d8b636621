"""Ports of several lakebases on one machine: a port belongs to one lakebase from the moment of its choice."""

import gc
import json
import socket
from pathlib import Path

import pytest

from lakebase_operator.api.manifest import read_databases
from lakebase_operator.platform.local.database_files import DatabaseFiles
from lakebase_operator.platform.local.directory import Directory, Ports, Settings, is_free, port_range
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.known_directories import remember
from lakebase_operator.platform.local.port_changes import choose_ports
from lakebase_testing.documents import TOP

NAMES = ["read-write", "read-only", "operator metrics"]


def is_unclaimed(port: int) -> bool:
    """Whether no lakebase of a concurrent test has claimed the port."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as claim:
        try:
            claim.bind(f"\0lakebase port {port}")
        except OSError:
            return False
    return True


@pytest.fixture
def few(monkeypatch: pytest.MonkeyPatch) -> range:
    """A range of six free ports."""
    # Lakebase objects of earlier tests hold their ports until Python collects them.
    gc.collect()
    ports = port_range()
    found = next(
        range(first, first + 6)
        for first in range(ports.stop - 6, ports.start, -6)
        if all(is_free(port) and is_unclaimed(port) for port in range(first, first + 6))
    )
    monkeypatch.setenv("LAKEBASE_PORTS", f"{found.start}-{found.stop - 1}")
    return found


@pytest.mark.promise("Two lakebases that begin at the same moment get different ports")
def test_two_lakebases_that_begin_at_once_have_different_ports(few: range, tmp_path: Path) -> None:
    """Before this, the second lakebase chose ports on which the first one did not listen yet: its local proxy ended again and
    again.
    """
    first, second, third = (Ports(tmp_path / name) for name in "abc")

    chosen = first.choose(NAMES) + second.choose(NAMES)

    assert sorted(chosen) == list(few)
    with pytest.raises(NotReady, match=f"no port from {few.start} to {few.stop - 1} is free"):
        third.choose(NAMES)
    with pytest.raises(NotReady, match=f"port {chosen[0]} is in use by another program: choose another --port"):
        third.choose(["read-write"], {"read-write": chosen[0]})
    # The first lakebase has ended, and no process listens on its ports.
    del first
    gc.collect()
    assert sorted(third.choose(NAMES)) == sorted(chosen[:3])


def test_ports_that_are_known_are_kept_from_others_before_their_members_listen(few: range, tmp_path: Path) -> None:
    """A stopped lakebase may start again at the moment when another one chooses its ports."""
    Ports(tmp_path / "a").choose(NAMES)
    gc.collect()
    again = Ports(tmp_path / "a")

    known = again.choose(NAMES)

    assert not set(known) & set(Ports(tmp_path / "b").choose(NAMES))
    assert set(known) < set(few)


def test_ports_of_a_removed_member_are_free_again(tmp_path: Path) -> None:
    """Each change of the shards brings page servers with new names, whose ports would use up the range."""
    ports = Ports(tmp_path / "ports.json")
    gone, kept = ports.choose(["demo-ps-1 pages", "demo-ps-10 pages"])

    ports.release("demo-ps-1")

    assert ports.all() == {"demo-ps-10 pages": kept}
    assert (is_unclaimed(gone), is_unclaimed(kept)) == (True, False)


@pytest.fixture
def stopped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Directory:
    """A stopped lakebase, which is the user's only one."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    directory = Directory(tmp_path / "stopped")
    directory.create(Settings("demo", Engine("", "", "", ""), ""))
    remember(directory.root)
    return directory


def test_client_ports_of_a_stopped_lakebase_are_chosen_last(few: range, stopped: Directory, tmp_path: Path) -> None:
    """Regression: a new lakebase took them, and the two could never run together."""
    stopped.ports.write({"read-write": few[0], "read-only": few[1], "branch a read-write": few[2]})

    assert set(Ports(tmp_path / "new").choose(NAMES)) == set(few[3:])


@pytest.mark.parametrize("what", ["read-write", "read-only", "demo-pooler-0 postgres", "branch a read-write"])
def test_a_taken_client_port_moves_only_on_request(stopped: Directory, what: str) -> None:
    """Applications have it in their settings. All other ports stay."""
    with socket.create_server(("127.0.0.1", 0)) as other:
        stopped.ports.write({what: (port := other.getsockname()[1])})

        with pytest.raises(NotReady, match=rf"uses port {port} \({what}\).* up --move-ports"):
            choose_ports(stopped, None, may_move=False)
        before = stopped.ports.all()
        said = choose_ports(stopped, None, may_move=True)

    assert before[what] == port
    assert said == [f"port {port} ({what}) is in use, and has moved to {stopped.ports.all()[what]}"]


def test_the_port_of_the_option_displaces_an_inner_one(few: range, stopped: Directory) -> None:
    """Logins follow the port, also those of Databases."""
    stopped.ports.write({"read-write": few[0], "read-only": few[1], "operator metrics": few[3], "operator ui": few[4]})
    files, [orders] = DatabaseFiles(stopped.secrets), read_databases((TOP / "examples/database.yaml").read_text())
    files.declare(orders, "127.0.0.1", few[0])
    files.follow_tls("127.0.0.1", few[0], is_on=True)
    before = json.loads(files.file(orders).read_text())["uri"]
    assert before.endswith("?sslmode=require")

    choose_ports(stopped, few[2], may_move=False)

    assert list(stopped.ports.all().values()) == [few[2], few[3], few[5], few[4]]
    assert json.loads(files.file(orders).read_text())["uri"] == before.replace(f":{few[0]}/", f":{few[2]}/")
