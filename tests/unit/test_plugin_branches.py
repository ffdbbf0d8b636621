"""`kubectl lakebase branch` and `restore`, and the other verbs on a branch, against an API server in memory."""

import json
import os
import shlex
import signal
import subprocess
import sys
import time
import zipfile
from collections.abc import Iterator, Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import cast
from unittest.mock import Mock

import pytest
from aiohttp import web

import lakebase
from lakebase._calls import Calls
from lakebase._channel import Helper
from lakebase._leftovers import Mark, delete_ended
from lakebase._run_settings import RunSettings
from lakebase_operator import naming
from lakebase_operator.api.quantities import parse_duration
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.plugin import main
from lakebase_operator.platform.kubernetes.watch_cache import annotations, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory, as_current_cluster
from lakebase_testing.waiting import PATIENCE_SECONDS

SHOP = "/apis/lakebase.dev/v1alpha1/namespaces/shop"
DEMO, BRANCHES = f"{SHOP}/lakebaseclusters/demo", f"{SHOP}/branches"
ORIGIN = {"parent": "demo", "lsn": "0/30", "at": "2026-12-22T07:00:00Z", "expires": "2026-12-29T07:00:00Z"}
READY: Object = {"phase": "Ready", "primary": "pr-1-0", "origin": ORIGIN, "observedGeneration": 1}
EXPIRED: Object = {
    "phase": "Expired",
    "summary": f"Expired: it expired at {ORIGIN['expires']}",
    "conditions": [
        {"type": "Ready", "status": "False", "reason": "Expired", "message": f"it expired at {ORIGIN['expires']}"}
    ],
    "origin": ORIGIN,
    "observedGeneration": 1,
}


class Cluster(ApiInMemory):
    """An API server with the lakebase `demo`, and an operator that gives each new Branch the status `fate`."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        super().__init__()
        self._capsys = capsys
        self.fate: Mapping[str, object] = READY
        spec = {"objectStorage": {"url": "s3://bucket/demo"}, "bootstrap": {"initdb": {"database": "shop"}}}
        status: Object = {"identity": {"cluster": "c", "branch": "present"}}
        self.add(DEMO, "LakebaseCluster", {**spec, "retention": {"undoFor": "2h"}}, status)

    def add(self, path: str, kind: str, spec: Object, status: Object) -> None:
        """Stores a resource."""
        meta = {"name": path.rpartition("/")[2], "namespace": "shop", "generation": 1}
        self.write(
            path,
            {"apiVersion": "lakebase.dev/v1alpha1", "kind": kind, "metadata": meta, "spec": spec, "status": status},
        )

    def add_branch(self, name: str, status: Object, cluster: str = "demo") -> None:
        """Stores a Branch."""
        self.add(f"{BRANCHES}/{name}", "Branch", {"cluster": cluster, "onCreateSQL": ["SELECT 'private'"]}, status)

    def spec(self, name: str) -> Object:
        """Returns a Branch's spec."""
        return cast("Object", self.objects[f"{BRANCHES}/{name}"]["spec"])

    def type(self, line: str, expected: int = 0) -> str:
        """Runs the plugin, checks its exit status, and returns all that it has printed."""
        ended = main(shlex.split(line))
        shown = "".join(self._capsys.readouterr())
        assert ended == expected, shown
        return shown

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Answers, and then lets the operator work."""
        answer = await super().answer(request)
        for path, found in list(self.objects.items()):
            if path.startswith(BRANCHES) and "status" not in found:
                self.write(path, {"metadata": {}, "status": self.fate})
        if text := annotations(self.objects[DEMO]).get(naming.ANNOTATION_REQUEST):
            preview = {"request": json.loads(text)["id"], "branch": "present", "lsn": "0/30", "newestLsn": "0/40"}
            cast("Object", self.objects[DEMO]["status"])["restoreAnswer"] = preview
        return answer


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Iterator[Cluster]:
    """The cluster that the kubeconfig names."""
    monkeypatch.setattr("lakebase_operator.cli.kubernetes.branches.SETTLE_MS", 0)
    found = Cluster(capsys)
    with as_current_cluster(found.answer, tmp_path, monkeypatch):
        yield found


def test_a_branch_is_declared_with_only_what_was_asked_for(cluster: Cluster) -> None:
    """A time is stored in UTC, and a branch expires after a week unless the person says otherwise."""
    shown = cluster.type("branch demo --name pr-1 --at '2026-12-22 08:00+01:00' -n shop")
    cluster.type("branch pr-1 --name pr-2 --expires-after never --on-create-sql 'SELECT 1' --on-create-sql 'SELECT 2'")

    assert cluster.spec("pr-1") == {"cluster": "demo", "at": "2026-12-22T07:00:00Z", "expiresAfter": "7d"}
    assert cluster.spec("pr-2") == {"cluster": "demo", "parent": "pr-1", "onCreateSQL": ["SELECT 1", "SELECT 2"]}
    assert "a copy of demo as of 2026-12-22 07:00:00 UTC, expires at 2026-12-29 07:00:00 UTC" in shown
    assert "Service pr-1-rw, login in Secret pr-1-app; `kubectl lakebase psql pr-1 -n shop`" in shown


def test_a_branch_that_cannot_be_made_gets_a_sentence_and_leaves_nothing(cluster: Cluster) -> None:
    """Above all, a taken name must not cost its owner anything."""
    cluster.add_branch("pr-1", READY)
    cluster.add_branch("old", EXPIRED)
    cluster.add_branch("theirs", EXPIRED, cluster="other")
    cluster.add(f"{SHOP}/lakebaseclusters/other", "LakebaseCluster", {}, {})
    refused = {"type": "Ready", "status": "False", "reason": "Refused", "message": "the history begins later"}
    cluster.fate = {"phase": "Refused", "summary": f"Refused: {refused['message']}", "conditions": [refused]}
    before = dict(cluster.objects)
    sentences = {
        "--name pr-1": "there is a branch pr-1 already",
        "--name demo": "demo is the name of the lakebase",
        "--name other": "other is the name of a lakebase in namespace shop",
        "--name theirs": "theirs is the name of a branch of other",
        "--name theirs --delete": "demo has no branch theirs",
        "--name new --from gone": "demo has no branch gone",
        "--name new --from old": "branch old has expired at 2026-12-29 07:00:00 UTC",
        "--name old --extend 1d": "branch old has expired",
        "--name new --at soon": "--at: 'soon' is no moment",
        "--name new --at ''": "--at: '' is no moment",
        "--name new --at 0/1": "branch new is refused: the history begins later",
        "--name pr-1 --delete --at 0/1": "--at is for a new branch",
        "--delete": "--delete needs the branch's name",
    }

    for options, sentence in sentences.items():
        assert sentence in cluster.type(f"branch demo {options}", 1)
    failed = {"type": "Degraded", "status": "True", "reason": "StatementFails", "message": "syntax error"}
    cluster.fate = {"phase": "Bootstrapping", "conditions": [failed]}
    assert "or onCreateSQL): syntax error" in cluster.type("branch demo --name new --on-create-sql SELEC", 1)
    cluster.refused, cluster.refusal = BRANCHES, {"code": 404}
    assert "lacks the CustomResourceDefinition branches.lakebase.dev" in cluster.type("branch demo --name new", 1)

    assert cluster.objects == before


def test_an_expired_branch_gives_up_its_name(cluster: Cluster) -> None:
    """A pull request that is opened again asks for the same name."""
    cluster.add_branch("pr-1", EXPIRED)
    uid = metadata(cluster.objects[f"{BRANCHES}/pr-1"])["uid"]

    cluster.type("branch demo --name pr-1")

    assert metadata(cluster.objects[f"{BRANCHES}/pr-1"])["uid"] != uid


@pytest.mark.parametrize(("waiting", "why"), [(["pr-1-0: no node"], "pr-1-0: no node"), ([], "starting storage")])
def test_a_branch_that_is_not_ready_in_time_stays_declared(cluster: Cluster, waiting: list[str], why: str) -> None:
    """It may only be waiting for a node."""
    cluster.fate = {"phase": "Creating", "waiting": waiting}

    assert f"continues to start in the background: {why}" in cluster.type("branch demo --name pr-1 --timeout 0.01", 1)
    assert cluster.spec("pr-1")


def test_python_keeps_its_branch_over_a_reset_and_spares_a_later_one(cluster: Cluster) -> None:
    """Regression: the end of a `with` block deleted the branch that another job had made under the same name."""
    cluster.objects[DEMO]["status"] = {"conditions": [{"type": "Available", "status": "True", "reason": "Up"}]}
    with lakebase.kubernetes("demo", namespace="shop").branch("pr-1") as old:
        cluster.type("branch reset demo pr-1")
        old.extend("1d")
        cluster.type("branch delete demo pr-1")
        cluster.type("branch create demo pr-1")
        later = dict(cluster.objects[f"{BRANCHES}/pr-1"])

        for call in (old.reset, old.diff, old.branch, lambda: old.extend("1h"), lambda: old.dsn):
            with pytest.raises(lakebase.Error, match="another branch has that name now"):
                call()

    assert cluster.objects[f"{BRANCHES}/pr-1"] == later


@pytest.mark.parametrize(("answer", "option", "status"), [("n", "", 1), ("y", "", 0), ("n", "--yes", 0)])
def test_a_reset_asks_on_a_terminal(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, answer: str, option: str, status: int
) -> None:
    """Regression: it discarded the branch's data while "n" waited on the terminal. A script has none, and is not asked."""
    cluster.objects[DEMO]["status"] = {"conditions": [{"type": "Available", "status": "True", "reason": "Up"}]}
    cluster.add_branch("pr-1", READY)
    uid = metadata(cluster.objects[f"{BRANCHES}/pr-1"])["uid"]
    monkeypatch.setattr(sys, "stdin", Mock(isatty=lambda: True, readline=lambda: answer))

    cluster.type(f"branch reset demo pr-1 {option}", status)

    assert (metadata(cluster.objects[f"{BRANCHES}/pr-1"])["uid"] == uid) == bool(status)
    assert sorted(cluster.objects) == [f"{BRANCHES}/pr-1", DEMO]


def test_a_deleted_branch_is_not_listed_as_starting(cluster: Cluster) -> None:
    """The lakebase's status lists it until its data is removed."""
    cluster.objects[DEMO]["status"] = {"branches": [{"name": "pr-1", "branch": "b", "state": "Made"}]}

    assert "deleting" in cluster.type("branch list demo")


@pytest.mark.parametrize(("name", "left"), [(None, 0), ("pr-1", 1)])
def test_an_interrupt_deletes_only_a_branch_without_a_name(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, name: str | None, left: int
) -> None:
    """Nobody would know what to delete."""
    cluster.fate = {"phase": "Creating"}
    monkeypatch.setattr(Person, "pause", Mock(side_effect=KeyboardInterrupt))

    with pytest.raises(KeyboardInterrupt):
        lakebase.kubernetes("demo", namespace="shop").branch(name)

    assert len([path for path in cluster.objects if path.startswith(BRANCHES)]) == left


def test_branches_of_a_run_on_another_machine_go_when_its_seed_has_expired(cluster: Cluster) -> None:
    """A program's branch without a name belongs to no run."""
    own, calls = Mark.of("tmp-00000000", os.getpid()), Calls.kubernetes("demo", "shop")
    seeds = {"tmp-1000000a": "tmp-1000000a", "tmp-1000000b": "tmp-1000000a"}
    seeds |= {"tmp-2000000a": "tmp-2000000a", "tmp-2000000b": "tmp-2000000a", "tmp-30000000": ""}
    for name, seed in seeds.items():
        cluster.add_branch(name, EXPIRED if name == "tmp-2000000a" else READY)
        notes = replace(own, seed=seed, boot="another").annotations if seed else {}
        metadata(cluster.objects[f"{BRANCHES}/{name}"])["annotations"] = notes
    cluster.objects[DEMO]["status"] = {"branches": [{"name": it, "branch": it, "state": "Made"} for it in seeds]}

    delete_ended(calls, own, is_one_machine=False)

    assert [named.name for named, _ in calls.unnamed()] == ["tmp-1000000a", "tmp-1000000b", "tmp-30000000"]


@pytest.mark.long
def test_the_helper_of_the_fixtures_keeps_the_cluster_of_the_runs_start(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A test of the project may point KUBECONFIG elsewhere. A helper that was killed gives a sentence, and no hang."""
    cluster.add_branch("pr-1", READY)
    settings = RunSettings("0" * 8, "/nonexistent", os.getpid(), False, "/", "kubernetes:shop/demo", "/", False)
    environment = dict(os.environ)
    monkeypatch.setenv("KUBECONFIG", "/nonexistent")
    helper = Helper([json.dumps(asdict(settings))], environment)
    try:
        assert helper.call("use_calls", "find", ("pr-1",), {}).name == "pr-1"

        os.kill(helper.pid, signal.SIGKILL)

        with pytest.raises(lakebase.Error, match="the helper process of the fixtures has ended"):
            helper.call("use_calls", "find", ("pr-1",), {})
    finally:
        helper.close()


def test_an_extension_counts_from_now(cluster: Cluster) -> None:
    """`spec.expiresAfter` counts from the branch's creation, so one more day of an old branch is not `1d`."""
    cluster.add_branch("pr-1", READY)
    created = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - 6 * 86_400))
    cluster.write(f"{BRANCHES}/pr-1", {"metadata": {"creationTimestamp": created}})

    cluster.type("branch demo --name pr-1 --extend 2d")
    assert 0 <= parse_duration(cluster.spec("pr-1")["expiresAfter"]) - 8 * 86_400_000 < PATIENCE_SECONDS * 1000
    cluster.type("branch demo --name pr-1 --extend never")
    assert "expiresAfter" not in cluster.spec("pr-1")
    cluster.type("branch demo --name pr-1 --delete")
    assert list(cluster.objects) == [DEMO]
    assert "demo has no branches" in cluster.type("branch demo")


def test_other_verbs_take_the_name_of_a_branch(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """psql opens the database that the lakebase declares. An expired branch has no pod to ask, and says so."""
    cluster.add_branch("pr-1", READY)
    cluster.add_branch("old", EXPIRED)
    run: list[str] = []

    def execvp(_: str, words: list[str]) -> None:
        run.extend(words)
        raise SystemExit

    monkeypatch.setattr("os.execvp", execvp)
    with pytest.raises(SystemExit):
        main(["psql", "pr-1"])

    assert (run[run.index("--") - 1], run[run.index("env") + 1]) == ("pr-1-0", "PGDATABASE=shop")
    assert cluster.type("status pr-1").startswith("pr-1 is healthy")
    assert cluster.type("status old", 1).startswith("old has expired\n")
    for verb in ("psql", "logs", "switchover"):
        assert "branch old has expired" in cluster.type(f"{verb} old", 1)
    assert "`fence` works only on a lakebase" in cluster.type("fence pr-1", 1)
    assert "pr-1 is a branch, which cannot be restored" in cluster.type("restore pr-1 --undo", 1)


@pytest.mark.parametrize(("name", "file"), [("demo", "branches.yaml"), ("pr-1", "host.yaml")])
def test_a_report_has_the_branch_without_its_statements(cluster: Cluster, name: str, file: str, tmp_path: Path) -> None:
    """Statements that make data anonymous name that data, and may set passwords."""
    cluster.add_branch("pr-1", READY)

    cluster.type(f"report {name} -o {tmp_path}/report.zip")

    with zipfile.ZipFile(tmp_path / "report.zip") as archive:
        assert "demo" in archive.read(file).decode()
        whole = "".join(archive.read(each).decode() for each in archive.namelist())
    assert "onCreateSQL: (removed)" in whole
    assert "private" not in whole


def test_logs_select_the_pods_of_the_branch(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They do not have the label that the pods of a lakebase have."""
    cluster.add_branch("pr-1", READY)
    (tmp_path / "kubectl").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "kubectl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    assert "--selector lakebase.dev/branch=pr-1,lakebase.dev/branch-of=demo " in cluster.type("logs pr-1")
    assert "--selector lakebase.dev/cluster=demo,lakebase.dev/member=demo-0 " in cluster.type("logs demo demo-0")


def test_restore_without_a_terminal_only_shows_what_would_be_lost(cluster: Cluster) -> None:
    """The request travels in the annotation, and the time for an undo comes from the manifest."""
    shown = cluster.type("restore demo --to '2026-12-22 08:00 UTC'", 1)

    assert "demo goes back to 2026-12-22 08:00:00 UTC (LSN 0/30)" in shown
    assert "kept for 2h: `kubectl lakebase restore demo -n shop --undo`" in shown
    assert "add --yes" in shown
    assert json.loads(annotations(cluster.objects[DEMO])[naming.ANNOTATION_REQUEST])["kind"] == "preview"


def test_backup_is_refused_for_a_branch_and_without_a_place_for_it(cluster: Cluster) -> None:
    """Neither leaves a request behind."""
    cluster.add_branch("pr-1", READY)

    assert "`backup` works only on a lakebase" in cluster.type("backup pr-1", 1)
    assert "demo has no backup destination" in cluster.type("backup demo --prove", 1)
    assert naming.ANNOTATION_REQUEST not in annotations(cluster.objects[DEMO])


@pytest.mark.long
def test_a_session_fixture_may_choose_the_cluster(cluster: Cluster, tmp_path: Path) -> None:
    """Regression: the helper ignored the fixture's KUBECONFIG, and would have made branches in the shell's cluster."""
    cluster.add_branch("pr-1", READY)
    (tmp_path / "test_it.py").write_text(f"""
import os, pytest
from lakebase._run import RUN

@pytest.fixture(scope="session", autouse=True)
def kind(pytestconfig):
    os.environ.update(KUBECONFIG={os.environ["KUBECONFIG"]!r}, PYTHONHOME="/nowhere", PATH="/nowhere")
    pytestconfig.option.lakebase = "kubernetes:shop/demo"

def test_it(pytestconfig):
    assert pytestconfig.stash[RUN]._calls.find("pr-1").name == "pr-1"
""")

    ran = subprocess.run(
        [sys.executable, "-m", "pytest", "--lakebase=kubernetes:other/none"],
        cwd=tmp_path, env=os.environ | {"KUBECONFIG": "/nonexistent"}, capture_output=True, text=True, check=False,
    )  # fmt: skip

    assert " 1 passed" in ran.stdout, ran.stdout
