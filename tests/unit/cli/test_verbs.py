"""Each verb on both targets: a directory without processes, and an API server in memory. The test plays the operator."""

import fcntl
import json
import os
import re
import shlex
import shutil
import signal
import socket
import stat
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack, chdir, contextmanager, nullcontext
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import cast

import pytest

from control_plane.clusters import demo
from control_plane.scenes import ready, status_of, until
from lakebase_operator import naming
from lakebase_operator.__main__ import main
from lakebase_operator.api.pooler import RECONNECTED
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli import commands_and_options, plugin
from lakebase_operator.cli.kubernetes.session import connected
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.local.up import declare
from lakebase_operator.cli.parsing import Program, Verb
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.users import find_user
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.platform import bootstrap_database, mirror_call
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.kubernetes.watch_cache import labels
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.branch_homes import all_branches, is_deleted
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.members import MemberState, Phase
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.login import Login
from lakebase_operator.platform.user_messages import CommandFailed
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.site import DATA
from lakebase_operator.resources.site import Port, Role
from lakebase_testing.api_in_memory import ApiInMemory, as_current_cluster
from lakebase_testing.waiting import PATIENCE_SECONDS

SHOP = "/apis/lakebase.dev/v1alpha1/namespaces/shop"
PODS = "/api/v1/namespaces/shop/pods"
MADE = "1970-01-01T00:00:02Z"
SECRETS = "/api/v1/namespaces/shop/secrets"
MANIFEST = demo(
    objectStorage={"url": "s3://bucket/demo"},
    bootstrap={"initdb": {"database": "app", "owner": "app"}},
    pageServers={"shards": 2, "cache": {"size": "1Gi"}},
    backup={"to": {"url": "s3://other/backups"}},
    pooler={},
    lakehouse={"to": {"url": "s3://lake/demo"}},
    roles=[{"name": "clerk", "login": True, "passwordSecret": {"name": "till"}}],
    databases=[{"name": "shop", "owner": "clerk"}],
)
SHARD = {"shard": 0, "begin": 0, "end": 1, "generation": 1}
STORE = {"url": "s3://other/backups"}
READY: Object = {
    "phase": "Ready",
    "primary": "demo-0",
    "term": 3,
    "observedGeneration": 9,
    "identity": {"cluster": "c", "branch": "present"},
    "backup": STORE,
}
_LOGIN = ("PGDATABASE", "PGPASSWORD")
WAITING = Request("earlier", RequestKind.SWITCHOVER)


class Scene:
    """The lakebase `demo`. Each pause of a command takes a second, in which the operator writes the status."""

    def __init__(self, directory: Directory, request: pytest.FixtureRequest, *, is_local: bool) -> None:
        self.directory, self.api, self.is_local = directory, ApiInMemory(), is_local
        self.monkeypatch = cast("pytest.MonkeyPatch", request.getfixturevalue("monkeypatch"))
        self._capsys = cast("pytest.CaptureFixture[str]", request.getfixturevalue("capsys"))
        self.seconds = 0.0
        self.cleanup = ExitStack()
        request.addfinalizer(self.cleanup.close)
        self.operator: Callable[[str], Object] = lambda _: {}
        """Returns how the status differs from READY, given the id of the stored request."""

    @contextmanager
    def target(self) -> Generator[Target]:
        """Yields another person's view of the lakebase."""
        with connected(None) as session:
            yield LocalTarget(self.directory) if self.is_local else KubernetesTarget(session, "demo")

    def request(self, new: Request | None = None) -> Request:
        """Returns the stored request, after storing `new`."""
        with self.target() as target:
            assert new is None or target.swap_request(target.read_request(), new)
            return target.read_request() or Request("", RequestKind.PREVIEW)

    def write(self, **changes: object) -> None:
        """Writes the status of the lakebase and of its branches."""
        status = ClusterStatus.model_validate(READY | changes).model_dump(mode="json", by_alias=True)
        for each in (self.directory, *all_branches(self.directory)) if self.is_local else ():
            each.status.replace(each.status.read().version, status)
        for path in [path for path in self.api.objects if path.startswith(SHOP)]:
            self.api.write(path, {"metadata": {}, "status": status})

    def program(self, name: str, script: str) -> None:
        """Has the engine, psql or kubectl be this shell script."""
        (self.directory.root / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.directory.root / name).chmod(0o755)

    def pause(self) -> None:
        """Lets the operator work."""
        self.seconds += 1
        for branch in filter(is_deleted, all_branches(self.directory)):
            shutil.rmtree(branch.home)
        self.write(**self.operator(self.request().id))

    def type(self, verb: str, rest: str = "", expected: int = 0) -> str:
        """Runs a verb, checks its exit status, and returns all that it has printed."""
        if self.is_local:
            ended = main(["local", *verb.split(), "--dir", str(self.directory.root), *shlex.split(rest)])
        else:
            ended = plugin.main([*verb.split(), "demo", *shlex.split(rest)])
        shown = "".join(self._capsys.readouterr())
        assert ended == expected, shown
        return shown


@pytest.fixture(params=["local", "kubernetes"])
def scene(
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Scene]:
    """The engine, psql and kubectl are scripts that print their arguments."""
    root = tmp_path_factory.mktemp("v")
    found = Scene(directory := Directory(root), request, is_local=request.param == "local")
    directory.create(Settings("demo", Engine(f"{root}/lakebase", "", str(root), ""), "s3://bucket/demo"))
    for program in ("lakebase", "psql", "kubectl"):
        found.program(program, 'echo "$@"')
    declare(directory, MANIFEST)
    Passwords(directory.secrets).keep(Login("127.0.0.1", 1, "app", "secret", "app"))
    document: Object = MANIFEST.model_dump(mode="json", by_alias=True, exclude_unset=True)
    found.api.write(
        f"{SHOP}/lakebaseclusters/demo",
        {**document, "metadata": {"name": "demo", "namespace": "shop", "generation": 1}},
    )
    found.api.write(f"{SECRETS}/demo-app", {"metadata": {}, "stringData": {"password": "secret"}})
    found.write()

    def become(_: str, words: list[str], environment: dict[str, str] | None = None) -> None:
        print(*(f"{name}={it}" for name, it in sorted((environment or {}).items()) if name in _LOGIN), *words)

    for name in ("execv", "execve", "execvp"):
        monkeypatch.setattr(os, name, become)
    monkeypatch.setenv("PATH", str(root))
    for name in _LOGIN:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(Person, "pause", found.pause)
    monkeypatch.setattr(Person, "seconds", staticmethod(lambda: found.seconds))
    monkeypatch.setattr("lakebase_operator.cli.kubernetes.branches.SETTLE_MS", 0)
    with directory.supervisor.lock.open("w") as lock, as_current_cluster(found.api.answer, root, monkeypatch):
        fcntl.flock(lock, fcntl.LOCK_EX)
        print(os.getpid(), file=lock, flush=True)
        yield found
    # `psql` prepares this for the program that replaces the process.
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)


def record(cause: str, request: str = "", primary: str = "demo-1") -> Object:
    """A finished change of the primary."""
    ends = {"from": {"primary": "demo-0", "term": 3}, "to": {"primary": primary, "term": 4}}
    rest: Object = {
        "signals": [],
        "endOfLog": "0/30",
        "milliseconds": {},
        "highestCommitLsnSeen": "0/30",
        "finishedMs": 1,
    }
    return {"cause": cause, "request": request, **ends, **rest}


def test_switchover_reports_its_own_record(scene: Scene) -> None:
    """Another request may have been handled before the command looks again. An older operator names no request."""
    later = record("Forced", "later", "demo-2")
    scene.operator = lambda asked: {"lastRequest": "later", "failovers": [later, record("Switchover", asked)]}
    assert "demo-1" in scene.type("switchover")
    scene.write(lastRequest=scene.request().id)
    assert "demo-2 failed to take over" in scene.type("switchover", "--to demo-2")

    scene.write(lastRequest=scene.request().id)
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Switchover")]}
    assert "demo-1" in scene.type("switchover", "--to demo-1")


def test_a_refused_switchover_fails_although_it_woke_the_lakebase(scene: Scene) -> None:
    """Regression: the plugin took the record of the wake for its success."""
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Wake")]}
    assert "in the event RequestRefused" in scene.type("switchover", expected=1)

    scene.operator = lambda asked: {"lastRequest": asked, "refusal": {"request": asked, "problem": "no replicas"}}
    assert "the request was refused: switchover: no replicas" in scene.type("switchover", expected=1)


def test_only_a_failover_replaces_a_pending_request(scene: Scene) -> None:
    """Regression: a backup erased a switchover that waited for its replica."""
    scene.request(WAITING)

    for verb, rest in (("backup", ""), ("restore", "--to 0/30"), ("switchover", "")):
        assert "an earlier switchover is still pending" in scene.type(verb, rest, 1)
    with scene.target() as target:
        assert not target.swap_request(None, Request("late", RequestKind.BACKUP))
    assert scene.request() == WAITING

    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Forced", asked)]}
    assert "is the primary now" in scene.type("failover", "--force")


def test_a_replaced_switchover_says_so(scene: Scene) -> None:
    """Regression: after two minutes it claimed to be still asked for."""
    scene.operator = lambda _: {"lastRequest": scene.request(Request("other", RequestKind.FAILOVER)).id}

    assert "another command replaced this request" in scene.type("switchover", expected=1)


def test_a_switchover_that_has_begun_is_not_replaced_by_the_next_request(scene: Scene) -> None:
    """An older operator names a request only in `lastRequest`. The advice to try again would cause a second switchover."""
    world = ready()
    world.request = Request("r", RequestKind.SWITCHOVER)
    until(world, lambda: status_of(world).failover is not None)
    running = status_of(world).model_dump(by_alias=True)["failover"] | {"request": ""}

    def operator(asked: str) -> Object:
        scene.request(Request("next", RequestKind.BACKUP))
        return (
            {"lastRequest": asked, "failover": running} if scene.seconds < 9 else {"failovers": [record("Switchover")]}
        )

    scene.operator = operator
    assert "demo-1" in scene.type("switchover")


def test_a_refused_backup_gives_the_reason(scene: Scene) -> None:
    """It does not wait for a run that never comes."""
    scene.operator = lambda asked: {"refusal": {"request": asked, "problem": "no duration"}}

    assert "the backup was refused: no duration" in scene.type("backup", expected=1)


@pytest.mark.parametrize("scene", ["local"], indirect=True)
def test_logs_follow_no_link_and_print_no_control_character(scene: Scene) -> None:
    """A branch's superuser decides what is in its data directory."""
    files = [scene.directory.volume(f"demo-{number}") / "data" / "postgres.log" for number in range(4)]
    for number, file in enumerate(files):
        file.parent.mkdir(parents=True)
        scene.directory.member(f"demo-{number}").mkdir()
        scene.directory.log(f"demo-{number}").touch()
    files[0].write_text("a\x1b[2J\n")
    files[1].symlink_to(files[0])
    os.mkfifo(files[2])
    files[3].parent.rmdir()
    files[3].parent.symlink_to(files[0].parent)

    assert scene.type("logs") == "demo-0  a?[2J\n"


def test_cancel_withdraws_only_what_has_not_begun(scene: Scene) -> None:
    """A switchover to a replica that never answers would otherwise keep restores and backups out."""
    scene.request(WAITING)
    assert "the operator has not confirmed" in scene.type("cancel")
    # Regression: a preview took its place, which halts the local operator of the first release.
    assert (scene.request().kind, scene.request().mistake) == (RequestKind.SWITCHOVER, "the switchover was withdrawn")
    scene.request(WAITING)
    scene.operator = lambda asked: {"lastRequest": asked}
    assert scene.type("cancel") == "the switchover is withdrawn\n"
    assert scene.type("cancel") == "no request is pending\n"

    scene.request(WAITING)
    scene.operator = lambda _: {"lastRequest": WAITING.id}
    assert "already begun" in scene.type("cancel", expected=1)


def test_fence_and_reshard_change_only_their_field(scene: Scene) -> None:
    """The other settings of the page servers stay."""
    scene.operator = lambda _: {"conditions": [{"type": "Fenced", "status": "True", "reason": "MajorityFenced"}]}
    assert scene.type("fence").startswith("fenced: no client can write")
    scene.write(shards=[SHARD])
    assert scene.type("reshard", "1") == "1 page server serves\n"

    servers = MANIFEST.spec.page_servers.model_copy(update={"shards": 1})
    with scene.target() as target:
        assert (target.declared_spec().fenced, target.declared_spec().page_servers) == (True, servers)


def test_reshard_says_what_it_waited_for(scene: Scene) -> None:
    """The change goes on after --timeout."""
    scene.operator = lambda _: {"declaredShards": 3, "waiting": ["for a node"]}
    scene.pause()

    assert "but resharding continues in the background: for a node" in scene.type("reshard", "3 --timeout 2", 1)


def test_branches_are_created_extended_listed_and_deleted(scene: Scene) -> None:
    """On one machine, a deletion is done when the operator has removed the files."""
    assert "branch dev is ready" in scene.type("branch create", "dev")
    assert "branch dev never expires" in scene.type("branch extend", "dev never")
    scene.write(branches=[{"name": "dev", "branch": "b", "state": "Made"}])
    assert [row["name"] for row in json.loads(scene.type("branch list", "--json"))] == ["dev"]
    assert "branch dev is deleted" in scene.type("branch delete", "dev")
    assert "demo has no branch dev" in scene.type("branch delete", "dev", 1)


def test_restore_shows_the_answer_to_its_preview(scene: Scene) -> None:
    """Without a terminal and --yes, it stops there."""
    answer = {"branch": "present", "lsn": "0/30", "newestLsn": "0/40"}
    scene.operator = lambda asked: {"restoreAnswer": {"request": asked, **answer}}

    assert "demo goes back to LSN 0/30" in scene.type("restore", "--to 0/30", 1)


def test_backup_waits_for_its_turn_and_reports_the_run(scene: Scene) -> None:
    """`list` needs neither the store's URL nor the UUID."""
    scene.request(WAITING)
    failed = {**STORE, "backups": {"ended": 1, "problem": "denied"}}
    scene.operator = lambda asked: {"lastRequest": asked, "backup": STORE if asked == WAITING.id else failed}

    assert "the backup failed: denied" in scene.type("backup create", "--keep 30d", 1)
    assert scene.request().to == "30d"
    assert "backup list --from=s3://other/backups --of=c" in scene.type("backup list")


@pytest.mark.parametrize("timeout", ["1", "600"])
def test_an_unanswered_backup_is_withdrawn(scene: Scene, timeout: str) -> None:
    """Regression: the request stayed, and kept switchovers and restores out."""
    assert "so it was cancelled" in scene.type("backup", f"--timeout {timeout}", 1)
    assert scene.type("cancel") == "no request is pending\n"


def test_a_failover_replaces_an_unreadable_request(scene: Scene) -> None:
    """Regression: on one machine, where such a request halts the operator, the command failed on it, too."""
    scene.directory.request.replace(0, {"kind": "newer"})
    annotations = {naming.ANNOTATION_REQUEST: '{"kind": "newer"}'}
    scene.api.write(f"{SHOP}/lakebaseclusters/demo", {"metadata": {"annotations": annotations}})
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Forced", asked)]}

    assert "is the primary now" in scene.type("failover", "--force")


@pytest.mark.parametrize("scene", ["local"], indirect=True)
def test_psql_has_the_password_of_the_role_that_is_named(scene: Scene) -> None:
    """Regression: it tried the owner's password for every role."""
    (scene.directory.secrets / "roles").mkdir()
    (scene.directory.secrets / "roles" / "till").write_text("a/b\n")

    for option in ("--user clerk", "-Uclerk", "--username=clerk"):
        assert re.fullmatch("PGDATABASE=shop PGPASSWORD=a/b .* --username clerk\n", scene.type("psql", option))
    assert re.fullmatch("PGDATABASE=app /.* --username other\n", scene.type("psql", "-U other"))


@pytest.mark.parametrize("scene", ["local"], indirect=True)
def test_psql_explains_that_a_declared_role_has_no_password_yet(scene: Scene) -> None:
    """Regression: psql was started without one, and reported only that the login failed."""
    assert "has no password yet" in scene.type("psql", "--user clerk", 1)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"maxLossMs": 0}, "raised or removed"),
        ({"maxLossMs": 20_000}, "raised or removed"),
        ({"hasGap": True}, "got a gap"),
        ({"maxLossMs": 5000}, "last promised maxLoss: 5s"),
    ],
)
def test_promote_stops_if_the_bound_gets_worse_while_it_asks(scene: Scene, change: Object, words: str) -> None:
    """The question may be open for hours."""
    reach: Object = {"completeMs": 2000, "maxLossMs": 10_000}
    play_standby(scene, reach=reach)

    def confirm(_person: Person, _question: str) -> None:
        play_standby(scene, reach=reach | change)

    scene.monkeypatch.setattr(Person, "confirm", confirm)
    is_worse = "promised" not in words

    assert words in scene.type("promote", "", int(is_worse))
    assert (scene.request().kind is RequestKind.LOOK) is is_worse


def test_promote_does_not_take_its_own_seal_for_that_of_another_standby(scene: Scene) -> None:
    """Regression: it did after the seal's job had died."""
    play_standby(scene, cluster="own", promotion="own", reach={"sealedBy": "own", "maxLossMs": 10_000})
    assert "an earlier promotion continues" in scene.type("promote", "--yes", 1)


def test_promote_and_handover_name_the_logins_and_slots_that_would_not_move(scene: Scene) -> None:
    """Before they ask."""
    play_standby(scene, comparedMs=3400, loginProblem="no password is stored here for clerk")
    assert "for clerk" in scene.type("promote", "--dry-run")

    scene.write(stream=STORE, slots=[{"name": "orders"}])
    assert "new copy: orders" in scene.type("handover", "", 1)


def test_dsn_has_the_password_and_the_database_of_a_role(scene: Scene) -> None:
    """Without --user, those of the application user."""
    (scene.directory.secrets / "roles").mkdir()
    (scene.directory.secrets / "roles" / "till").write_text("a/b\n")
    scene.api.write(f"{SECRETS}/till", {"metadata": {}, "stringData": {"password": "a/b"}})

    clerk = json.loads(scene.type("dsn", "--user clerk --json"))

    assert clerk["host"] == ("127.0.0.1" if scene.is_local else "demo-rw.shop")
    assert clerk["uri"] == f"postgresql://clerk:a%2Fb@{clerk['host']}:{clerk['port']}/shop"
    assert scene.type("dsn") == f"postgresql://app:secret@{clerk['host']}:{clerk['port']}/app\n"
    with pytest.raises(CommandFailed, match="not applied to a branch"):
        find_user(MANIFEST.spec, "clerk", is_branch=True)
    assert "one of app, clerk" in scene.type("dsn", "--user postgres", 1)


def test_status_and_psql_find_the_primary(scene: Scene) -> None:
    """psql gets the words that the verb does not know."""
    assert json.loads(scene.type("status", "--json"))["primary"] == "demo-0"
    assert re.search("PGDATABASE=app .* -c select 1\n$", scene.type("psql", "-c 'select 1'"))
    # Regression: psql ignored this word, because an option had named the database.
    assert "--dbname" not in scene.type("psql", "shop")


def test_logs_are_merged_by_time(scene: Scene) -> None:
    """A line without a time stays behind the one before it."""
    logs = {
        "demo-0": ["2026-01-01 10:00:01.5 UTC a", "  b", "2026-01-01T10:00:03Z d"],
        "demo-1": ["2026-01-01T10:00:02Z c"],
    }
    script = ["#!/bin/sh"]
    for name, lines in logs.items():
        scene.directory.member(name).mkdir()
        scene.directory.log(name).write_text("\n".join([*lines, ""]))
        script += [f"echo '[pod/{name}/compute] 2026-01-01T10:00:0{'abcd'.index(line[-1])}Z {line}'" for line in lines]
    (scene.directory.root / "kubectl").write_text("\n".join(script))

    assert [line[5] + line[-1] for line in scene.type("logs").splitlines()] == ["0a", "0b", "1c", "0d"]


def test_verbs_that_need_a_member_say_which_is_missing(scene: Scene) -> None:
    """Each would otherwise fail with an error of the connection."""
    scene.write(primary="")
    declare(scene.directory, MANIFEST.model_copy(update={"spec": MANIFEST.spec.model_copy(update={"pooler": None})}))
    cast("Object", scene.api.objects[f"{SHOP}/lakebaseclusters/demo"]["spec"]).pop("pooler")

    assert "there is no primary" in scene.type("orphans", expected=1)
    assert "has no pooler" in scene.type("reconnect", expected=1)
    assert "demo has no data yet" in scene.type("export", "out" if scene.is_local else "--to out", 1)
    assert "demo has no page servers now" in scene.type("history", expected=1)


def play_orphans(scene: Scene) -> None:
    """Has the primary know one database, with one orphaned file."""
    found = json.dumps([{"file": 7, "size": "16 kB", "bytes": 16384}])
    scene.program("kubectl", f"""case "$*" in *lakebase_orphans*) echo '{found}';; *) echo '["app"]';; esac""")
    file = LocalSite(scene.directory, scene.directory.settings()).socket_of("demo-0")
    file.parent.mkdir(parents=True)
    os.mknod(file, stat.S_IFSOCK | 0o600)

    def ask(_: str, __: str, statements: str) -> str:
        return found if "lakebase_orphans" in statements else '["app"]'

    scene.monkeypatch.setattr(bootstrap_database, "ask", ask)


def play_mirror(scene: Scene) -> None:
    """Has the mirror know one table, in one reply with the fields for all calls but that for the status."""
    play_orphans(scene)
    reply = json.dumps([{"table": "public.t\x1b", "state": "current", "location": "s3://lake/it's", "rows": 1000}])
    script = (
        f"""case "$*" in *flush_lsn*) echo 7;; */v1/status*) echo {{}};; *) printf %s {shlex.quote(reply)};; esac"""
    )
    scene.program("kubectl", script)

    def call_mirror(_file: Path, _method: str, path: str, _seconds: float | None) -> str:
        return "{}" if path == "/v1/status" else reply

    def ask(_where: str, _database: str, _statements: str) -> str:
        return "7"

    scene.monkeypatch.setattr(mirror_call, "call_mirror", call_mirror)
    scene.monkeypatch.setattr(bootstrap_database, "ask", ask)


def play_history(scene: Scene) -> None:
    """Has the page server know one restore point. It gives one reply, with the fields for all questions."""
    note = {"kind": 5, "xid": 0, "database": 0, "file": 0, "lsn": "0/20", "rows": 0, "name": "61", "time_us": 2_000_000}
    extent = {"horizon_lsn": "0/10", "newest_lsn": "0/30", "max_full_xid": 9, "behind": ""}
    reply: Object = {**extent, "notes": [note], "complete_after": "0/0", "ends": {}}
    relay = f"import json, sys\nfor line in sys.stdin: print(json.dumps([{reply}] * len(json.loads(line))), flush=True)"
    scene.program("kubectl", f"exec {sys.executable} -Sc {shlex.quote(relay)}")

    async def ask(_: Clients, __: str, questions: list[Object]) -> list[Object]:
        return [reply] * len(questions)

    scene.monkeypatch.setattr(Clients, "ask_history", ask)
    scene.write(shards=[SHARD])


def play_pooler(scene: Scene) -> None:
    """Has PgBouncer's console accept a login and one command."""
    if not scene.is_local:
        return
    run = scene.directory.volume(naming.pooler("demo", 0)) / "data" / "run"
    run.mkdir(parents=True)
    listener = socket.socket(socket.AF_UNIX)
    with chdir(run):
        listener.bind(".s.PGSQL.1")
    listener.listen()
    listener.settimeout(PATIENCE_SECONDS)

    def serve() -> None:
        with listener, listener.accept()[0] as client:
            while client.recv(1024):
                client.sendall(b"Z\0\0\0\5I")

    threading.Thread(target=serve, daemon=True).start()


def play_export(scene: Scene) -> None:
    """Has the export's pod succeed."""
    scene.write(shards=[SHARD])
    spec = {"containers": [{"name": "pageserver", "image": "engine"}]}
    scene.api.write(f"{PODS}/demo-ps-0", {"metadata": {}, "spec": spec})

    def finish(_: float) -> None:
        pod = scene.api.objects[f"{PODS}/demo-export"]
        ended = {"exitCode": 0, "startedAt": MADE, "finishedAt": MADE}
        pod["status"] = {
            "containerStatuses": [{"name": labels(pod)[naming.LABEL_ROLE], "state": {"terminated": ended}}]
        }

    scene.monkeypatch.setattr("lakebase_operator.cli.kubernetes.export.sleep", finish)


def play_backups(scene: Scene) -> None:
    """Has the store and the status know one backup, and the operator make another."""
    listed = {"number": 7, "created": MADE, "branched": None, "lsn": "0/30", "newest_commit": None, "bytes": 9}
    scene.program("lakebase", f"echo '{json.dumps([{'backups': [listed]}])}'")
    state: Object = {**STORE, "last": {"number": 7, "atMs": 2000, "lsn": "0/30", "bytes": 9}, "completeMs": 2000}
    scene.write(backup=state)
    scene.operator = lambda asked: {"lastRequest": asked, "backup": {**state, "backups": {"ended": 1}}}


def redeclare(scene: Scene, **spec: object) -> None:
    """Adds to the stored manifest."""
    document: Object = MANIFEST.model_dump(mode="json", by_alias=True, exclude_unset=True)
    document["spec"] = {**cast("Object", document["spec"]), **spec}
    scene.directory.manifest_file.write_text(json.dumps(document))
    scene.api.write(f"{SHOP}/lakebaseclusters/demo", {"metadata": {}, "spec": document["spec"]})


def play_standby(scene: Scene, **more: object) -> None:
    """Has the operator look at the stream, and then promote."""
    redeclare(scene, standby={"from": "s3://west/demo"})
    state: Object = {"source": "s3://west/demo", "lookedMs": 3400, "reach": {"completeMs": 2000}, **more}
    waiting: Object = {"phase": "Standby", "identity": None, "standby": state}
    promoted: Object = {"standby": state, "conditions": [{"type": "Ready", "status": "True", "reason": "Ready"}]}
    scene.write(**waiting)
    scene.operator = lambda asked: {
        "lastRequest": asked,
        **(promoted if scene.request().kind is RequestKind.PROMOTE else waiting),
    }


def play_handover(scene: Scene) -> None:
    """Has the operator make a backup, and then end the stream."""
    play_backups(scene)
    back_up = scene.operator
    scene.write(backup=STORE, stream=STORE)
    ended = {**STORE, "handover": {"phase": "ended", "number": 1}}
    scene.operator = lambda asked: {**back_up(asked), "stream": ended}


def play_restore(scene: Scene) -> None:
    """Has the operator answer the preview, and then restore."""
    answer = {"branch": "present", "lsn": "0/30", "newestLsn": "0/40"}
    done = {
        "kind": "Restore",
        "fromBranch": "present",
        "branch": "new",
        "lsn": "0/30",
        "milliseconds": 1,
        "finishedMs": 1,
    }
    scene.operator = lambda asked: (
        {"restores": [{"request": asked, **done}]}
        if scene.request().kind is RequestKind.RESTORE
        else {"restoreAnswer": {"request": asked, **answer}}
    )


def play_upgrade(scene: Scene, old: str = "170011", new: str = "180006") -> None:
    """Has the operator open the branch of the rehearsal, and then upgrade between these releases. There is no slot or table."""
    done = {"kind": "Restore", "fromBranch": "present", "branch": "new", "upgradedTo": 18, "standstillMs": 7000}
    scene.operator = lambda asked: {"restores": [{"request": asked, "finishedMs": 1, **done}]}

    def superuser(target: Target) -> object:
        def ask(_: str, query: str) -> str:
            return (old if target.name == "demo" else new) if "server_version_num" in query else "[]"

        return nullcontext(ask)

    def primary_shell(_: Target) -> object:
        return nullcontext()

    for target in (LocalTarget, KubernetesTarget):
        scene.monkeypatch.setattr(target, "superuser", superuser)
        scene.monkeypatch.setattr(target, "primary_shell", primary_shell)


@pytest.mark.parametrize(
    ("old", "new", "verdict"),
    [
        ("170011", "180006", "No objections"),
        ("170012", "180006", "has no tables yet: PostgreSQL 18.6 cannot upgrade tables from 17.12"),
        ("170012", "180007", "No objections"),
    ],
)
def test_a_rehearsal_without_tables_foresees_their_refusal(scene: Scene, old: str, new: str, verdict: str) -> None:
    """Regression: it had no objections until there was a table. It also printed its branch's URI, with the password."""
    play_upgrade(scene, old, new)

    shown = scene.type("upgrade", "--to 18 --rehearse")

    assert (verdict in shown, "postgresql://" in shown) == (True, False)


def play_failover(scene: Scene) -> None:
    """Has the operator change the primary."""
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Forced", asked)]}


def play_branch(scene: Scene) -> None:
    """Has the branch `dev` exist."""
    scene.type("branch create", "dev")
    scene.write(branches=[{"name": "dev", "branch": "b", "state": "Made", "aloneBytes": 9}])


def play_available_branch(scene: Scene) -> None:
    """Has the branch `dev` exist, and both primaries dump different schemas."""
    play_branch(scene)
    available = [{"type": "Available", "status": "True", "reason": "PrimaryServes"}]
    scene.write(conditions=available, branches=[{"name": "dev", "branch": "b", "state": "Made"}])
    for program in ("pg_dump", "kubectl"):
        scene.program(program, 'read -r last < "$0.seen"; echo "CREATE TABLE ${last:-parent};"; echo own > "$0.seen"')
    for directory in (scene.directory, *all_branches(scene.directory)):
        file = LocalSite(directory, directory.settings()).socket_of("demo-0")
        if not file.exists():
            file.parent.mkdir(parents=True)
            os.mknod(file, stat.S_IFSOCK | 0o600)


def play_log(scene: Scene) -> None:
    """Has a member log a line."""
    scene.directory.member("demo-0").mkdir()
    scene.directory.log("demo-0").write_text("ready\n")
    scene.program("kubectl", f"echo '[pod/demo-0/compute] {MADE} ready'")


def play_member(scene: Scene, name: str, role: Role, branch: str = "") -> Callable[[], bool]:
    """Has a member of the lakebase or of a branch run, as a process or a pod. Returns whether it still does."""
    if not scene.is_local:
        owner = {naming.LABEL_BRANCH: branch} if branch else {naming.LABEL_CLUSTER: "demo"}
        scene.api.write(f"{PODS}/{name}", {"metadata": {"labels": {**owner, naming.LABEL_ROLE: role.value}}})
        return lambda: f"{PODS}/{name}" in scene.api.objects
    process = scene.cleanup.enter_context(subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE))
    found = procfs.find(process.pid)
    assert found is not None
    scene.directory.supervisor.report(
        MemberState(name, Phase.RUNNING, 1, 1, "", found.pid, found.start_ticks, 0, None, None)
    )
    (scene.directory.of_branch(branch) if branch else scene.directory).member(name).mkdir()
    return lambda: process.poll() is None


def play_drill(scene: Scene, *, honours_conditions: bool = True) -> None:
    """Has the operator replace the primary of the drill's branch twice, while a psql stores and prints ids in real time.

    dd reports a slow disk for `demo-0`, and `demo-1` has no disk.
    """
    name, root = "drill-abcdef", scene.directory.root
    store = json.dumps({"conditional_writes": honours_conditions, "write_seconds": [0.1], "read_seconds": [0.1]})
    (root / "server").write_text("0")
    row = f"read -r id </proc/sys/kernel/random/uuid; read -r server <{root}/server; echo $id >>{root}/rows"
    scene.program("psql", f'while :; do {row}; echo "$id|$server"; /bin/sleep 0.02; done')
    scene.program("lakebase", f"echo '{store}'")
    scene.program("dd", r"printf '9+0 records in\n9+0 records out\n73728 bytes copied, 0.9 s, 82 kB/s\n' >&2")
    for program in ("mktemp", "rm", "timeout"):
        (root / program).symlink_to(str(shutil.which(program, path=os.defpath)))
    (disk := scene.directory.volume("demo-0") / "data").mkdir(parents=True)
    in_compute = f'*" demo-0 --container compute -- "*" {DATA}") shift 7; "$1" "$2" "$3" "$4" {disk};;'
    in_others = f"*check-store*) lakebase;; *string_agg*) /bin/cat {root}/rows;; *INSERT*) psql;;"
    scene.program("kubectl", f'case "$*" in {in_compute} {in_others} esac')
    scene.monkeypatch.setattr("secrets.token_hex", lambda _=0: "abcdef")
    scene.monkeypatch.setattr(bootstrap_database, "ask", lambda *_: (root / "rows").read_text())  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]  # It reads none of them.
    scene.monkeypatch.setattr(Person, "seconds", staticmethod(time.monotonic))
    primary: list[Callable[[], bool]] = []

    def begin() -> None:
        primary.append(play_member(scene, f"{name}-0", Role.COMPUTE, name))
        play_member(scene, f"{name}-ps-0", Role.PAGE_SERVER, name)
        if scene.is_local:
            site = LocalSite(scene.directory.of_branch(name), scene.directory.settings())
            site.socket_of(f"{name}-0").parent.mkdir(parents=True)
            os.mknod(site.socket_of(f"{name}-0"), stat.S_IFSOCK | 0o600)
            port = site.place(f"{name}-0", Role.COMPUTE).ports[Port.METRICS]
            metrics = scene.cleanup.enter_context(HTTPServer(("127.0.0.1", port), BaseHTTPRequestHandler))
            threading.Thread(target=metrics.serve_forever, args=(0.02,), daemon=True).start()
            scene.cleanup.callback(metrics.shutdown)
        else:
            scene.api.write(f"{SHOP}/branches/{name}", {"metadata": {"generation": 1}})

    def operator(_: str) -> Object:
        time.sleep(0.05)
        with scene.target() as target:
            if target.branches.find(name) is None:
                return {"shards": [SHARD]}
            asked = target.named(name).read_request()
        if not primary:
            begin()
        changes = [] if primary[0]() else [record("PrimaryUnreachable")]
        changes = [record("Forced", asked.id), *changes] if asked else changes
        (root / "server").write_text(str(len(changes)))
        computes = [{"name": f"demo-{number}", "writer": "w"} for number in range(2)]
        return {"shards": [SHARD], "primary": f"{name}-0", "failovers": changes, "computes": computes}

    scene.write(shards=[SHARD])
    scene.operator = operator


def test_drill_fails_on_a_bucket_that_ignores_conditions(scene: Scene) -> None:
    """It reports all the same, names what it could not measure, and deletes its branch."""
    play_drill(scene, honours_conditions=False)

    shown = scene.type("drill", "--seconds 1", 1)

    for part in ("conditional writes: IGNORED", "not measured: commit on a quorum: ", "drill-abcdef is deleted"):
        assert part in shown
    assert "slow cache: the disk of demo-0 takes" in shown
    assert "not measured: cache of demo-1: " in shown


def test_only_a_compute_of_the_branch_can_be_killed(scene: Scene) -> None:
    """Even if a branch's status named a member of its lakebase as the primary."""
    scene.type("branch create", "dev")
    members = [("demo-0", Role.COMPUTE, ""), ("demo-sk-0", Role.SAFEKEEPER, ""), ("dev-ps-0", Role.PAGE_SERVER, "dev")]
    runs = [play_member(scene, *member) for member in members]

    with scene.target() as target:
        for owner in (target, target.named("dev")):
            for name, _, _ in members:
                with pytest.raises(CommandFailed, match="was not killed"):
                    owner.kill_compute(name)

    assert all(each() for each in runs)


@pytest.mark.parametrize(
    ("status", "said"),
    [
        ({}, "demo has no page servers yet"),
        ({"shards": [SHARD], "phase": "Degraded", "summary": "a disk is full"}, "demo is Degraded (a disk is full)"),
    ],
)
def test_drill_refuses_a_lakebase_that_is_not_healthy(scene: Scene, status: Object, said: str) -> None:
    """It declares no branch."""
    scene.write(**status)

    assert said in (shown := scene.type("drill", expected=1))
    assert "making the branch" not in shown


def test_drill_gives_the_reason_why_its_branch_is_refused(scene: Scene) -> None:
    """On one machine the command counts the branches, and on Kubernetes the operator."""
    scene.monkeypatch.setattr("lakebase_operator.platform.local.branches.BRANCHES_MAX", 0)
    scene.write(shards=[SHARD])
    refusal = {"type": "Ready", "status": "False", "reason": "Refused", "message": "it can have no more"}
    scene.operator = lambda _: {"phase": "Refused", "conditions": [refusal]}

    assert "can have no more" in scene.type("drill", expected=1)
    assert not [path for path in scene.api.objects if "/branches/" in path]


FENCED: Object = {"conditions": [{"type": "Fenced", "status": "True", "reason": "MajorityFenced"}]}
SUCCESSES: dict[str, tuple[Callable[[Scene], object], str, str]] = {
    "psql": (Scene.write, "", "PGDATABASE=app"),
    "dsn": (Scene.write, "", "postgresql://app:secret@"),
    "status": (Scene.write, "--json", '"primary": "demo-0"'),
    "logs": (play_log, "", "demo-0 ready"),
    "branch": (play_branch, "", "dev running demo"),
    "branch create": (Scene.write, "dev", "branch dev is ready"),
    "branch list": (play_branch, "--json", '"atMs": 0, "expiresMs": 0, "aloneBytes": 9'),
    "branch extend": (play_branch, "dev 1d", "branch dev expires at"),
    "branch reset": (play_available_branch, "dev", "branch dev is reset"),
    "branch diff": (play_available_branch, "dev", "-CREATE TABLE parent; +CREATE TABLE own;"),
    "branch delete": (play_branch, "dev", "branch dev is deleted"),
    "history": (play_history, "--json", '"atMs": 2000, "lsn": "0/20", "transaction": null, "what": "restore point a"'),
    "restore": (play_restore, "--to 0/30 --yes", "demo is restored to LSN 0/30"),
    "upgrade": (play_upgrade, "--to 18 --yes", "demo runs PostgreSQL 18. Writes were blocked for 7.0 s."),
    "backup": (play_backups, "", "backup 7 of 1970-01-01 00:00:02 UTC"),
    "backup create": (play_backups, "", "backup 7 of 1970-01-01 00:00:02 UTC"),
    "backup list": (
        play_backups,
        "--json",
        '[ { "number": 7, "atMs": 2000, "lsn": "0/30", "newestCommit": "", "bytes": 9,',
    ),
    "lakehouse": (play_mirror, "", "SELECT * FROM iceberg_scan('s3://lake/it''s')"),
    "lakehouse sync": (play_mirror, "--json", '"table": "public.t\\u001b", "state": "current"'),
    "lakehouse verify": (play_mirror, "", "public.t?: equal, 1,000 rows"),
    "export": (play_export, "", "--cluster=c --branch=present|was exported to the PersistentVolumeClaim out"),
    "switchover": (play_failover, "", "demo-1 is the primary now, in place of demo-0"),
    "failover": (play_failover, "--force", "demo-1 is the primary now, in place of demo-0"),
    "cancel": (lambda scene: scene.request(WAITING), "", "the switchover is withdrawn"),
    "promote": (play_standby, "--yes", "every commit from before 1970-01-01T00:00:02Z (1.4 s ago)"),
    "handover": (play_handover, "--yes", "the stream has every commit"),
    "fence": (lambda scene: scene.write(**FENCED), "", "fenced: no client can write"),
    "drill": (play_drill, "--seconds 1", "conditional writes: honoured acknowledged commits lost: 0 of"),
    "reshard": (lambda scene: scene.write(shards=[SHARD]), "1", "1 page server serves"),
    "reconnect": (play_pooler, "", f"{naming.pooler('demo', 0)} {RECONNECTED}"),
    "orphans": (play_orphans, "--json", '[ { "database": "app", "file": 7, "bytes": 16384 } ]'),
}
"""By verb: what the test plays, the arguments, and a part of the output (`LOCAL|KUBERNETES` where they differ)."""


@pytest.mark.parametrize("verb", SUCCESSES)
def test_each_verb_succeeds(scene: Scene, verb: str) -> None:
    """The integration tests and the scenarios run them with real members."""
    play, rest, expected = SUCCESSES[verb]
    play(scene)
    if verb == "export":
        rest = "out" if scene.is_local else "--to out --size 1Gi"

    assert expected.split("|")[0 if scene.is_local else -1] in " ".join(scene.type(verb, rest).split())


def test_undoing_needs_a_moment_that_the_history_has(scene: Scene) -> None:
    """No branch is made otherwise."""
    play_history(scene)

    assert "the history has no commit of transaction 7" in scene.type("revert", "7", expected=1)
    assert "the history has no commit of transaction 7" in scene.type("psql", "--before 7", expected=1)
    assert "\nNo rows were changed." in scene.type("revert", "7", expected=1)
    assert "--at MOMENT\nNo existing data was changed." in scene.type("recover", "--table t", expected=1)


def test_no_verb_lacks_its_success() -> None:
    """A new verb needs a row in SUCCESSES, or a place among those of one platform."""

    def verbs(program: Program) -> set[str]:
        found = {name: verb.forms for name, verb in program.commands.items() if isinstance(verb, Verb)}
        return {*found, *(f"{name} {form}" for name, forms in found.items() for form in forms)} - {"completion"}

    # These two are conversations with real servers: see `test_undo.py` of the integration tests and the scenarios.
    shared = {*SUCCESSES, "revert", "recover"}
    assert verbs(commands_and_options.lakebase()) - {"up", "down", "ui", "kill", "freeze"} == shared
    assert verbs(commands_and_options.plugin()) - {"report", "render"} == shared
