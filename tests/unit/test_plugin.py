"""`kubectl lakebase` without an API server: its output and its checks of arguments."""

from pathlib import Path
from typing import cast

import pytest
import yaml

from control_plane.clusters import demo
from lakebase_operator.__main__ import main as operator
from lakebase_operator.api.status import ClusterStatus, Condition, FailoverCause, FailoverPhase, FailoverState
from lakebase_operator.cli.kubernetes.logs import merged
from lakebase_operator.cli.kubernetes.render import objects_of
from lakebase_operator.cli.kubernetes.status import as_text
from lakebase_operator.cli.plugin import main
from lakebase_operator.cli.verbs.fence import confirmation, unconfirmed
from lakebase_operator.platform.kubernetes.custom_resources import with_mistake, with_status
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.templates import Defaults

TOP = Path(__file__).parents[2]
FOUND: Object = {
    "apiVersion": "lakebase.dev/v1alpha1",
    "kind": "LakebaseCluster",
    "metadata": {"name": "demo", "namespace": "shop", "uid": "u", "generation": 4, "resourceVersion": "17"},
    "spec": {"objectStorage": {"url": "s3://bucket/demo"}},
}


def test_a_status_shows_what_is_wrong_and_what_is_being_done() -> None:
    """Healthy conditions are not shown."""
    change = FailoverState(
        phase=FailoverPhase.PROMOTE,
        cause=FailoverCause.SWITCHOVER,
        from_primary="demo-0",
        target="demo-1",
        writer="w",
        term=8,
        started_ms=0,
        phase_started_ms=0,
    )
    conditions = (
        Condition(type="Available", status="False", reason="FailoverInProgress", message="term 8 goes to demo-1"),
        Condition(type="WriteQuorum", status="True", reason="AllMembers"),
        Condition(type="Degraded", status="False", reason="Well"),
        Condition(type="Paused", status="False", reason="NotDeclared"),
    )
    status = ClusterStatus(observed_generation=4, phase="FailingOver", primary="demo-0", term=8)
    status = status.model_copy(update={"conditions": conditions, "failover": change, "waiting": ("demo-1: starts",)})

    lines = as_text(with_status(FOUND, status)).splitlines()

    assert lines[0].startswith("lakebase demo  FailingOver  primary demo-0  term 8")
    assert lines[1:] == [
        "Available=False FailoverInProgress: term 8 goes to demo-1",
        "waiting  demo-1: starts",
        "changing the primary, phase promote: Switchover: demo-0 -> demo-1, term 8",
    ]


def test_outdated_status_is_flagged() -> None:
    """Without an operator the status never changes, and could be mistaken for current."""
    assert "check that the operator is running" in as_text(FOUND)


def test_status_works_for_a_refused_manifest() -> None:
    """Regression: `status` and `report` crashed with a traceback on a refused manifest, just when they were needed most."""
    wrong: Object = {**FOUND, "spec": {**cast("Object", FOUND["spec"]), "failover": {"detection": "1ms"}}}

    told = with_mistake(wrong, "spec.failover.detection: below 500ms", 4)

    assert told is not None
    assert as_text(told).splitlines()[1:] == ["Degraded=True ManifestRefused: spec.failover.detection: below 500ms"]
    assert "check that the operator is running" in as_text(wrong)
    worse = ClusterStatus(
        refused_generation=4,
        conditions=(Condition(type="Degraded", status="True", reason="DiskFull", message="demo-sk-0"),),
    )
    assert as_text(with_status(wrong, worse)).splitlines()[1:] == [
        "Degraded=True DiskFull: demo-sk-0",
        "the manifest is refused: its event ManifestRefused says why",
    ]


def test_fence_is_confirmed_despite_an_invalid_manifest() -> None:
    """Regression: the command reported a timeout although the fence was in force.

    An earlier fence must not confirm a new fence.
    """
    refused = (
        Condition(type="Degraded", status="True", reason="ManifestRefused", message="spec.postgres.hba: no method"),
    )
    fenced = (*refused, Condition(type="Fenced", status="True", reason="MajorityFenced"))
    before = ClusterStatus(observed_generation=3, refused_generation=4, term=7, conditions=fenced)

    assert confirmation(before, 5, release=False) == ""
    assert "fenced: " in confirmation(before.model_copy(update={"refused_generation": 5}), 5, release=False)
    # No release is confirmed while the status still says Fenced.
    assert confirmation(before, 4, release=True) == ""
    assert unconfirmed(before).endswith("the manifest is refused: spec.postgres.hba: no method")
    assert unconfirmed(ClusterStatus()).endswith("the operator and a majority of the safekeepers are running")


def test_a_fence_that_waits_for_the_end_of_a_pause_says_so() -> None:
    """Regression: the message blamed the operator and the safekeepers, although the cause was `paused: true`."""
    paused = Condition(type="Paused", status="True", reason="Declared")

    text = unconfirmed(ClusterStatus(conditions=(paused,)))

    assert text.endswith("the lakebase is paused, so the operator changes nothing: set spec.paused to false")


def test_logs_of_all_members_are_one_text_in_order_of_time() -> None:
    """kubectl prints pod after pod, each in its node's time zone. Error lines have no timestamp."""
    printed = [
        "[pod/demo-0/compute] 2026-01-01T10:00:01.000000001Z electing\n",
        "[pod/demo-0/compute] 2026-01-01T10:00:03.5Z running\x9b\n",
        "unable to retrieve container logs\n",
        "[pod/demo-sk-0/safekeeper] 2026-01-01T12:00:02.123456789+02:00 fenced [term 7]\n",
        "[pod/demo-sk-0/safekeeper] 2026-01-01T12:00:04+02:00 \n",
    ]

    assert merged(printed) == [
        "demo-0  electing",
        "demo-sk-0  fenced [term 7]",
        "demo-0  running?",
        "unable to retrieve container logs",
        "demo-sk-0  ",
    ]


@pytest.mark.parametrize("words", [["--namespace", "shop", "render"], ["render", "-n", "shop"]])
@pytest.mark.long
def test_a_manifest_is_rendered_without_a_cluster(
    words: list[str], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`render` shows all members, and no Secret, for review. The namespace option works before and after the subcommand."""
    monkeypatch.setenv("KUBECONFIG", "/nowhere")
    example = TOP / "examples" / "cluster.yaml"

    assert main([*words, "-f", str(example)]) == 0

    documents = cast("list[Object]", list(yaml.safe_load_all(capsys.readouterr().out)))
    names = {kind: [metadata(d)["name"] for d in documents if d["kind"] == kind] for kind in ("Pod", "Secret")}
    members = ["demo-sk-0", "demo-sk-1", "demo-sk-2", "demo-ps-0", "demo-ps-1", "demo-0", "demo-1", "demo-2"]
    assert names == {"Pod": ["demo-import", *members], "Secret": []}
    assert {metadata(document)["namespace"] for document in documents} == {"shop"}


def test_failover_requires_force_on_both_platforms(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A slip of the fingers must not replace a healthy primary."""
    monkeypatch.setenv("KUBECONFIG", "/nowhere")
    for command, words in ((main, ["failover", "demo"]), (operator, ["local", "failover"])):
        with pytest.raises(SystemExit):
            command(words)
        assert "required: --force" in capsys.readouterr().err

    assert main(["failover", "demo", "--force"]) == 1
    assert "/nowhere" in capsys.readouterr().err


def test_a_paused_lakebase_is_rendered_like_any_other() -> None:
    """`render` shows what the operator would create, even though a paused operator creates nothing."""
    defaults = Defaults("lakebase/engine:1")

    assert objects_of(demo(paused=True, fenced=True), "", defaults) == objects_of(demo(), "", defaults)


@pytest.mark.parametrize("names", [["database"], ["cluster", "database"]])
def test_render_takes_the_files_of_up(names: list[str], capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """Regression: it refused a Database, alone or beside its lakebase."""
    file = tmp_path / "all.yaml"
    file.write_text("---\n".join((TOP / "examples" / f"{name}.yaml").read_text() for name in names))

    assert main(["render", "-f", str(file)]) == 0

    printed = capsys.readouterr().out
    assert "# The Database orders is valid" in printed
    assert ("kind: Pod" in printed) == ("cluster" in names)


def test_render_reports_manifest_errors(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    """`render` refuses the same manifests as `kubectl apply` and `local up`."""
    file = tmp_path / "cluster.yaml"
    file.write_text((TOP / "examples" / "cluster.yaml").read_text().replace("count: 3", "count: 4"))

    assert main(["render", "-f", str(file)]) == 1

    assert "spec.safekeepers.count: 4 safekeepers are not supported" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["lakebase/demo", "", "..", "Demo"])
def test_invalid_lakebase_name_is_a_usage_error(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Regression: the name went into the request's URL, where it addressed a different resource."""
    with pytest.raises(SystemExit) as ended:
        main(["fence", name])

    assert ended.value.code == 2
    assert f"cluster name {name!r}: 1 to 40 characters" in capsys.readouterr().err


def test_unreachable_cluster_points_to_the_current_context(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Most users have several contexts, and may have selected the wrong context."""
    file = tmp_path / "config"
    content = {
        "clusters": [{"name": "c", "cluster": {"server": "http://127.0.0.1:1"}}],
        "users": [{"name": "u", "user": {"token": "secret"}}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u"}}],
        "current-context": "x",
    }
    file.write_text(yaml.safe_dump(content))
    monkeypatch.setenv("KUBECONFIG", str(file))

    assert main(["status", "demo"]) == 1

    assert "cluster shown by `kubectl config current-context` is running" in capsys.readouterr().err
