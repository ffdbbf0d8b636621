"""Branches without an operator: `lakebase branch create`, a log, page servers and real PostgreSQL."""

import contextlib
import copy
import json
import uuid
from dataclasses import replace
from typing import cast

import pytest

from lakebase_testing.admin import Json
from lakebase_testing.cluster import LocalCluster, Writer, lsn_of
from lakebase_testing.page_service import PageServer, PageServiceSettings
from lakebase_testing.postgres import amcheck, format_lsn, number, value
from lakebase_testing.replicas import followed
from lakebase_testing.waiting import wait_for

SETTINGS = PageServiceSettings(shards=2, stripe_blocks=16)
PARAMETERS = {"max_prepared_transactions": "2", "track_commit_timestamp": "on"}
SYSTEM = "select system_identifier from pg_control_system()"
TIMELINE = "select ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int"
# The exit status of `lakebase inspect` for a lakebase or branch that does not exist.
NO_LAKEBASE = 66


def start_branch(parent: LocalCluster, name: str, shards: int, *options: str) -> LocalCluster:
    """Makes a branch with its log and page servers. It shares safekeepers and object storage with `parent`, and ends with it."""
    servers = [f"--pageserver={server.admin.url}" for server in parent.page_servers]
    made = parent.command("branch", "create", *servers, f"--name={name}", f"--shards={shards}", *options)
    branch = copy.copy(parent)
    branch.branch, branch.term = made.stdout.strip(), 0
    branch.page_service = replace(SETTINGS, shards=shards)
    branch.page_servers = [PageServer(branch, name, shard, branch.page_service) for shard in range(shards)]
    branch.create_log()
    for server in branch.page_servers:
        parent.add_process(server.process)
        server.start()
    for server in branch.page_servers:
        server.wait_ready()
    return branch


def notes(compute: Writer) -> object:
    """The rows of the table `notes`, in one line."""
    with compute.connect() as connection:
        return value(connection, "select string_agg(note, ' ' order by id) from notes")


def write(compute: Writer, note: str) -> str:
    """Commits a note; returns the position behind it."""
    with compute.connect() as connection:
        connection.execute("insert into notes (note) values (%s)", [note])
        return str(value(connection, "select pg_current_wal_flush_lsn()::text"))


def ask(compute: Writer, statement: str) -> int:
    """The number that a statement returns."""
    with compute.connect() as connection:
        return number(connection, statement)


def listed(cluster: LocalCluster) -> dict[str, Json]:
    """The entries of the branch list, by name."""
    store = ["--object-storage", cluster.object_storage, "--cluster", cluster.id]
    entries = cast(
        "list[Json]", json.loads(cluster.command("inspect", "branches", *store, tls=False).stdout)["branches"]
    )
    return {str(entry["name"]): entry for entry in entries}


def unnamed_and_missing(*branches: LocalCluster) -> tuple[set[str], set[str]]:
    """Layers in object storage that no manifest of these branches names, and named layers that are not there."""
    named: set[str] = set()
    for branch in branches:
        for server in branch.page_servers:
            source = ["--object-storage", branch.object_storage, *branch.log_arguments(), f"--shard={server.shard}"]
            layers = json.loads(branch.command("inspect", "layers", "--json", *source, tls=False).stdout)["layers"]
            named |= {f"{layer['branch']}/shards/{layer['id'].replace('/', '/layers/')}" for layer in layers}
    top = branches[0].objects.parent
    stored = {str(path.relative_to(top)) for path in top.glob("*/shards/*/layers/*")}
    return stored - named, named - stored


@pytest.mark.promise("A branch has its parent's commits up to its position, and none of the later ones")
def test_branches_have_their_parents_rows_up_to_a_position_and_go_their_own_way() -> None:
    """The parent is on its second timeline, whose history file no branch has, and has transactions open and prepared."""
    with LocalCluster(members=1, page_service=SETTINGS) as cluster:
        first = cluster.start_writer(PARAMETERS)
        with first.connect() as connection:
            connection.execute("create table notes (id serial primary key, note text)")
            connection.execute("create table numbers as select generate_series(1, 20000) as n")
        parent = cluster.start_replica(PARAMETERS)
        first.stop_cleanly()
        cluster.promote(parent, predecessor_ended=True)
        parent.wait_role("primary")
        assert ask(parent, TIMELINE) == 2
        early = write(parent, "early")
        with parent.connect() as unfinished, parent.connect() as connection:
            unfinished.execute("begin; insert into notes (note) values ('unfinished')")
            connection.execute("begin; insert into notes (note) values ('prepared'); prepare transaction 'p'")
            connection.execute("create subscription s connection '' publication p with (connect = false)")
            at = write(parent, "shared")
            unfinished.execute("commit")
        write(parent, "parent")

        branch = start_branch(cluster, "one", 1, f"--at={at}", "--keep-history")
        writer = branch.start_writer(PARAMETERS)
        replica = branch.start_replica(PARAMETERS)
        assert notes(writer) == "early shared"
        with writer.connect() as connection:
            connection.execute("commit prepared 'p'")
        write(writer, "branch")
        followed(writer, replica)
        assert notes(replica) == "early prepared shared branch"
        assert notes(parent) == "early unfinished shared parent"
        assert ask(replica, SYSTEM) == ask(writer, SYSTEM) != ask(parent, SYSTEM)
        writer.stop_cleanly()
        branch.promote(replica, predecessor_ended=True)
        replica.wait_role("primary")
        write(replica, "promoted")
        assert notes(replica) == "early prepared shared branch promoted"

        # A position from before the branch's own beginning, and more shards than its parent has.
        second = start_branch(branch, "two", 3, f"--at={early}")
        entries = listed(cluster)
        assert (entries["one"]["has_subscriptions"], entries["two"]["has_subscriptions"]) == (True, False)
        assert entries["two"]["parent"] == branch.branch
        replica.stop_cleanly()
        branch.page_servers[0].process.stop()
        asked = cluster.page_servers[0].admin
        cluster.command("branch", "remove", "--pageserver", asked.url, "--branch", branch.branch)
        for server in [*cluster.page_servers, *second.page_servers]:
            server.flush_layers()
            assert server.admin.call("POST", "/v1/compact").status == 200
        assert not branch.objects.exists()
        wait_for("only named layers", lambda: unnamed_and_missing(cluster, second) == (set(), set()))
        inspect = ["inspect", "lakebase", "--object-storage", cluster.object_storage, *branch.log_arguments()]
        assert cluster.command(*inspect, tls=False, check=False).returncode == NO_LAKEBASE
        last = second.start_writer(PARAMETERS)
        assert notes(last) == "early"
        assert ask(last, "select sum(n) from numbers") == 20000 * 20001 // 2
        amcheck(last.port, ["postgres"])


def clock(compute: Writer) -> int:
    """PostgreSQL's time, in microseconds since 1970."""
    with compute.connect() as connection:
        return number(connection, "select (extract(epoch from clock_timestamp()) * 1000000)::bigint")


def moment(cluster: LocalCluster, query: str = "") -> Json:
    """The page server's answer about a moment. It waits only 2 s for WAL; after `not_yet`, a caller has to ask again."""

    def answer() -> Json | None:
        body = cluster.page_servers[0].admin.call("GET", f"/v1/moment{query}").body
        return None if body.get("error") == "not_yet" else body

    return wait_for("the page server to have the whole log", answer)


def position(cluster: LocalCluster, time_us: int) -> int | str:
    """The position of a time as a number, or the word of the refusal."""
    body = moment(cluster, f"?time_us={time_us}")
    return str(body["error"]) if "error" in body else lsn_of(str(body["lsn"]))


@pytest.mark.promise("A branch has its parent's commits up to its position, and none of the later ones")
def test_a_branch_answers_no_time_with_a_later_state_or_with_its_parents_later_commits() -> None:
    """The parent's layer file goes on behind the branch point, with a commit that no branch has."""
    with LocalCluster(members=1, page_service=SETTINGS) as cluster:
        parent = cluster.start_writer({"autovacuum": "off"})
        with parent.connect() as connection:
            connection.execute("create table notes (id serial primary key, note text)")
        ends, times = zip(*((write(parent, note), clock(parent)) for note in ("one", "two", "three")), strict=True)
        one, two = (position(cluster, time) for time in times[:2])
        assert isinstance(one, int)
        assert isinstance(two, int)
        assert one <= lsn_of(ends[0]) < two <= lsn_of(ends[1])

        with_history = start_branch(cluster, "restored", 1, f"--at={ends[1]}", "--keep-history")
        without = start_branch(cluster, "copy", 1, f"--at={ends[1]}")

        assert position(with_history, times[0]) == one
        assert position(without, times[0]) == "before_history"
        for branch in (with_history, without):
            newest = moment(branch)
            assert times[0] // 1000 < int(str(newest["commit_ms"])) <= times[1] // 1000 + 1
            assert position(branch, times[1]) == position(branch, times[2]) == lsn_of(str(newest["lsn"]))


def test_a_half_made_branch_is_finished_by_the_next_owner_and_bad_requests_change_nothing() -> None:
    """No PostgreSQL runs: the branch is of the import."""
    with LocalCluster(members=1, page_service=SETTINGS) as cluster:
        first, other = cluster.page_servers
        start = str(first.status()["ingested_lsn"])
        whole = [{"shard": 0, "begin": 0, "end": 1 << 32}]
        branch = copy.copy(cluster)
        branch.branch = str(uuid.uuid4())
        path, new_path = f"/v1/branches/{branch.branch}", f"/v1/branches/{uuid.uuid4()}"
        request: Json = {"name": "half", "lsn": start, "shards": whole}
        assert first.admin.call("PUT", path, request).error == "not_yet", "the other shard has not shared its layers"
        assert other.admin.call("POST", "/v1/share", {"lsn": start}).status == 200
        assert first.admin.call("PUT", path, {**request, "lsn": "0/1"}).status == 200
        # Without its newest version, the list is as after a crash between the branch's manifests and the step `made`.
        first.kill()
        max((cluster.objects.parent / "branch-lists").iterdir()).unlink()
        cluster.restart_page_server(first, disk=False)
        assert first.admin.call("POST", f"{path}/main", {"from": cluster.branch}).error == "not_made"
        assert first.admin.call("PUT", path, request).status == 200
        assert (listed(cluster)["half"]["is_made"], listed(cluster)["half"]["lsn"]) == (True, start)

        version = first.status()["branch_list_version"]
        refusals: list[tuple[PageServer, str, str, Json | None, str]] = [
            (first, "PUT", new_path, request, "name_taken"),
            (first, "PUT", new_path, {"lsn": "0/1", "shards": whole}, "before_history"),
            (first, "PUT", new_path, {"lsn": format_lsn(lsn_of(start) + 8), "shards": whole}, "not_yet"),
            (first, "PUT", new_path, {"lsn": start, "shards": whole * 2}, "bad_branch"),
            (first, "PUT", f"/v1/branches/{cluster.branch}", request, "bad_branch"),
            (first, "DELETE", "/v1/branches/half", None, "bad_branch"),
            (first, "DELETE", f"/v1/branches/{cluster.branch}", None, "is_main"),
            (first, "POST", f"{path}/main", {"from": branch.branch}, "other_main"),
            (other, "GET", "/v1/branches", None, "no_metadata"),
        ]
        for server, method, target, body, word in refusals:
            assert server.admin.call(method, target, body).error == word, (method, target, body)
        assert first.admin.get("/v1/branches")["version"] == version

        # As after a restore: the first branch goes, and the layers of the import stay for its child.
        branch.page_servers = [PageServer(branch, "half", 0, replace(SETTINGS, shards=1))]
        (restored,) = branch.page_servers
        branch.create_log()
        cluster.add_process(restored.process)
        cluster.restart_page_server(restored, disk=True)
        assert first.admin.call("POST", f"{path}/main", {"from": cluster.branch}).body["main"] == branch.branch
        assert first.admin.call("DELETE", f"/v1/branches/{cluster.branch}").error == "is_own"
        other.process.stop()
        assert restored.admin.call("DELETE", f"/v1/branches/{cluster.branch}").body["removed"] == [cluster.branch]
        assert restored.admin.call("POST", "/v1/compact").status == 200
        assert not first.objects("manifests").exists() or not list(first.objects("manifests").iterdir())
        assert unnamed_and_missing(branch) == (set(), set())
        (entry,) = cast("list[Json]", restored.admin.get("/v1/branches")["branches"])
        assert entry["alone_bytes"] == restored.status()["layer_bytes"]
        assert restored.status()["main_branch"] == branch.branch
        with contextlib.suppress(OSError):  # The page server may end before it has answered.
            first.admin.call("GET", "/v1/branches")
        assert first.process.wait_end() != 0
        assert "its branch was removed" in first.process.log_text()
