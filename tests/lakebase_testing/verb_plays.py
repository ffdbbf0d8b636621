"""Plays the operator and the members of a `verb_scene.Scene`, as far as each verb needs them."""

import json
import os
import shlex
import shutil
import socket
import stat
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import chdir, nullcontext
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import cast

from lakebase_operator import naming
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.plan.model import RequestKind
from lakebase_operator.platform import mirror_call
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.kubernetes.watch_cache import labels
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.branch_homes import all_branches
from lakebase_operator.platform.local.members import MemberState, Phase
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.postgres import connection
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.site import DATA
from lakebase_operator.resources.site import Port, Role
from lakebase_testing.verb_scene import MADE, MANIFEST, PODS, SHARD, SHOP, STORE, Scene
from lakebase_testing.waiting import PATIENCE_SECONDS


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


def play_orphans(scene: Scene) -> None:
    """Has the primary know one database, with one orphaned file."""
    found = json.dumps([{"file": 7, "size": "16 kB", "bytes": 16384}])
    scene.program("kubectl", f"""case "$*" in *lakebase_orphans*) echo '{found}';; *) echo '["app"]';; esac""")
    file = LocalSite(scene.directory, scene.directory.settings()).socket_of("demo-0")
    file.parent.mkdir(parents=True)
    os.mknod(file, stat.S_IFSOCK | 0o600)

    def ask(_: str, __: str, statements: str) -> str:
        return found if "lakebase_orphans" in statements else '["app"]'

    scene.monkeypatch.setattr(connection, "ask", ask)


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
    scene.monkeypatch.setattr(connection, "ask", ask)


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
    _play_empty_primary(scene)


def play_revival(scene: Scene) -> None:
    """Has the operator withdraw a seal."""
    scene.write(stream={**STORE, "sealedBy": "west"})
    available = [{"type": "Available", "status": "True", "reason": "PrimaryServes"}]
    scene.operator = lambda asked: {"lastRequest": asked, "stream": STORE, "conditions": available}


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
    _play_empty_primary(scene, old, new)


def _play_empty_primary(scene: Scene, old: str = "", new: str = "") -> None:
    """Answers each list with nothing, and with the release `old` for the lakebase and `new` for its branches."""

    def superuser(target: Target) -> object:
        def ask(_: str, query: str) -> str:
            return (old if target.name == "demo" else new) if "server_version_num" in query else "[]"

        return nullcontext(ask)

    def primary_shell(_: Target) -> object:
        return nullcontext()

    for target in (LocalTarget, KubernetesTarget):
        scene.monkeypatch.setattr(target, "superuser", superuser)
        scene.monkeypatch.setattr(target, "primary_shell", primary_shell)


def play_failover(scene: Scene) -> None:
    """Has the operator change the primary."""
    scene.operator = lambda asked: {"lastRequest": asked, "failovers": [record("Forced", asked)]}


def play_restart(scene: Scene) -> None:
    """Has the operator restart the members, which takes three seconds."""
    rollout: Object = {"rollout": {"progressMs": 1}}
    scene.operator = lambda asked: {"lastRequest": asked, "maintenance": rollout if scene.seconds < 3 else None}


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
    scene.monkeypatch.setattr(connection, "ask", lambda *_: (root / "rows").read_text())  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]  # It reads none of them.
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
