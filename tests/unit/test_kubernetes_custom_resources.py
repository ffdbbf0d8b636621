"""Converts a LakebaseCluster between the API server's form and the planner's models."""

import pytest

from lakebase_operator.api.cluster import DeletionPolicy
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.status import ClusterStatus, Condition, FailoverCause, FailoverEnd, FailoverRecord
from lakebase_operator.plan.model import Event, RequestKind
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.kubernetes.custom_resources import (
    AcceptedManifest,
    read_manifest,
    read_request,
    read_status,
    with_mistake,
    with_status,
)
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.resources.kubernetes.meta import Object

FOUND: Object = {
    "apiVersion": "lakebase.dev/v1alpha1",
    "kind": "LakebaseCluster",
    "metadata": {
        "name": "demo",
        "namespace": "shop",
        "uid": "u",
        "generation": 4,
        "resourceVersion": "17",
        "managedFields": [],
        "annotations": {"lakebase.dev/request": '{"id": "1", "kind": "switchover", "to": "demo-1"}'},
    },
    "spec": {"objectStorage": {"url": "s3://bucket/demo"}},
}
STATUS = ClusterStatus(
    term=7,
    observed_generation=3,
    # Nulls must survive in fields that have no schema.
    accepted_spec={"objectStorage": {"url": "s3://bucket/demo"}, "overlay": {"compute": {"spec": {"affinity": None}}}},
    conditions=(Condition(type="Ready", status="True", reason="Ready"),),
)
WRONG: Object = {"failover": {"detection": "1ms"}}
"""A part of a spec that the operator's models refuse."""


def test_server_side_metadata_is_ignored() -> None:
    """The planner has no use for fields such as `managedFields`."""
    manifest = read_manifest(FOUND)

    assert (manifest.metadata.name, manifest.metadata.generation) == ("demo", 4)


def test_fields_of_a_later_version_do_not_stop_an_earlier_operator() -> None:
    """Unknown fields are ignored, because the CRDs may be newer than the operator.

    An upgrade applies the CRDs first, and a rollback keeps them. The API server then adds new defaults to every
    lakebase, so a strict operator would refuse all lakebases.
    """
    later = declaring(hibernation={"after": "1h"}, compute={"replicas": 1, "class": "small"})

    assert read_manifest(later) == read_manifest(declaring(compute={"replicas": 1}))


def declaring(**spec: object) -> Object:
    """Returns `FOUND` with these fields added to its spec."""
    return {**FOUND, "spec": {"objectStorage": {"url": "s3://bucket/demo"}, **spec}}


def test_last_valid_spec_stays_in_force_after_an_invalid_edit() -> None:
    """Regression: after an edit that only the operator refused, planning and failover stopped, and only the log said so."""
    told: list[Event] = []
    declared = AcceptedManifest(told.append)
    with pytest.raises(ManifestError):
        declared.read(declaring(**WRONG))

    before = declared.read(declaring(compute={"replicas": 1}))

    assert declared.read(declaring(**WRONG)) == before
    assert declared.read(declaring(**WRONG)) == before
    assert [event.reason for event in told] == ["ManifestRefused"] * 2


def test_restarted_operator_uses_the_accepted_spec_from_the_status() -> None:
    """Regression: a restarted operator ignored lakebases with an invalid manifest, so a lost primary was not replaced."""
    accepted = read_manifest({**FOUND, "metadata": {**metadata(FOUND), "generation": 3}, "spec": STATUS.accepted_spec})
    declared = AcceptedManifest(lambda _: None)

    known = declared.read(with_status(declaring(**WRONG), STATUS))

    assert (known, declared.has_accepted) == (accepted, True)
    assert declared.mistake.startswith("spec.failover.detection")
    assert declared.refused_generation == 4
    assert declared.accepted_spec == STATUS.accepted_spec, "the status would be written again"
    assert declared.read(declaring(**WRONG)) == accepted, "somebody has emptied the status meanwhile"
    assert declared.read(declaring(**WRONG, fenced=True)).spec.fenced


def test_hba_rules_accepted_by_an_earlier_operator_stay_in_force() -> None:
    """Stricter validation in a new operator must not leave a lakebase unmanaged. The mistake is still reported."""
    found = declaring(postgres={"hba": ["hostssl all all all scram-sha-256 clientcert=1"]})
    declared = AcceptedManifest(lambda _: None)

    known = declared.read({**found, "status": {"acceptedSpec": found["spec"]}})

    assert known.spec.postgres.hba == ("hostssl all all all scram-sha-256 clientcert=1",)
    assert declared.mistake.startswith("spec.postgres.hba: ")
    assert declared.accepted_spec == found["spec"]


@pytest.mark.parametrize(
    "status",
    [
        pytest.param(None, id="none"),
        pytest.param({"term": 7}, id="of an operator that did not keep it"),
        pytest.param({"acceptedSpec": {"objectStorage": "later"}}, id="in a form that is not ours"),
        pytest.param({"acceptedSpec": "later"}, id="unreadable"),
    ],
)
def test_manifest_error_is_raised_without_a_usable_accepted_spec(status: object) -> None:
    """The manifest's error is reported rather than the status's, because the user has to correct the manifest first."""
    declared = AcceptedManifest(lambda _: None)

    with pytest.raises(ManifestError, match="below 500ms"):
        declared.read({**declaring(**WRONG), "status": status})

    assert (declared.has_accepted, declared.accepted_spec) == (False, None)


def test_oversized_spec_is_not_copied_into_the_status() -> None:
    """The API server would refuse an oversized status, which would block every failover."""
    declared, statement = AcceptedManifest(lambda _: None), "SELECT 1;"

    for count, is_kept in ((1_000, True), (100_000, False)):
        found = declaring(bootstrap={"initdb": {"postInitSQL": [statement * count]}})
        declared.read(found)
        assert declared.accepted_spec == (found["spec"] if is_kept else None)


def test_mistake_that_stops_planning_is_written_to_the_status() -> None:
    """An event alone would expire after an hour. The status is written once per refused generation."""
    declared = AcceptedManifest(lambda _: None)
    with pytest.raises(ManifestError):
        declared.read(declaring(**WRONG))
    assert not declared.has_accepted

    told = with_mistake(with_status(FOUND, STATUS), declared.mistake, declared.refused_generation)

    assert told is not None
    stored = read_status(told)
    assert stored is not None
    assert (stored.status.term, stored.status.phase, stored.status.refused_generation) == (STATUS.term, "Degraded", 4)
    conditions = {condition.type: condition for condition in stored.status.conditions}
    assert (conditions["Ready"].reason, conditions["Degraded"].reason) == ("Ready", "ManifestRefused")
    assert conditions["Degraded"].message.startswith("spec.failover.detection: below 500ms")
    assert with_mistake(told, declared.mistake, 4) is None
    assert with_mistake(told, declared.mistake, 5) is not None
    assert with_mistake(FOUND, declared.mistake, 4) is not None


def test_paused_fenced_and_retain_apply_despite_an_invalid_manifest() -> None:
    """Regression: an unrelated mistake in the manifest made the operator ignore `fenced`, `paused` and `Retain`."""
    declared = AcceptedManifest(lambda _: None)
    declared.read(declaring(deletionPolicy="Delete"))

    protected = declared.read(declaring(**WRONG, paused=True, fenced=True, deletionPolicy="Retain")).spec
    released = declared.read(declaring(**WRONG, deletionPolicy="Delete")).spec
    silent = declared.read(declaring(**WRONG)).spec

    assert (protected.paused, protected.fenced, protected.deletion_policy) == (True, True, DeletionPolicy.RETAIN)
    assert (released.paused, released.fenced, released.deletion_policy) == (False, False, DeletionPolicy.DELETE)
    assert silent.deletion_policy is DeletionPolicy.RETAIN, "the line was taken out"


def test_a_status_is_read_back_as_it_was_written() -> None:
    """The planner never sees the transition times of conditions, so those times cause no writes."""
    written = with_status(FOUND, STATUS)

    stored = read_status(written)

    assert stored is not None
    assert (stored.status, stored.version) == (STATUS, "17")


def test_a_failover_that_lost_commits_is_read_back() -> None:
    """The number of lost commits is unknown (null), and the API server drops nulls.

    Regression: reading the status then failed.
    """
    record = FailoverRecord(
        cause=FailoverCause.FORCED,
        signals=(),
        source=FailoverEnd(primary="demo-0", term=6),
        to=FailoverEnd(primary="demo-1", term=7),
        end_of_log="0/3000000",
        milliseconds={},
        highest_commit_lsn_seen="0/4000000",
        acknowledged_commits_lost=None,
        finished_ms=1,
    )
    status = STATUS.model_copy(update={"failovers": (record,)})

    stored = read_status(with_status(FOUND, status))

    assert stored is not None
    assert stored.status == status


def test_a_condition_keeps_the_time_of_its_last_change() -> None:
    """`kubectl describe` shows `lastTransitionTime`."""
    first = with_status(FOUND, STATUS)
    conditions = first["status"]["conditions"]  # pyright: ignore[reportIndexIssue, reportUnknownVariableType]  # Untyped JSON.
    conditions[0]["lastTransitionTime"] = "2026-01-01T00:00:00Z"

    again = with_status(first, STATUS)
    other = STATUS.model_copy(update={"conditions": (Condition(type="Ready", status="False", reason="NoQuorum"),)})

    assert "2026-01-01T00:00:00Z" in str(again["status"])
    assert "2026-01-01T00:00:00Z" not in str(with_status(first, other)["status"])


def test_missing_status_is_none_and_an_unreadable_status_stops_planning() -> None:
    """An unreadable status must not be mistaken for a new lakebase."""
    assert read_status(FOUND) is None
    with pytest.raises(StatusUnreadable, match="can be emptied"):
        read_status({**FOUND, "status": {"term": "seven"}})


def test_request_is_read_from_the_annotation() -> None:
    """`kubectl lakebase switchover` writes the annotation."""
    request = read_request(FOUND)

    assert request is not None
    assert (request.kind, request.to) == (RequestKind.SWITCHOVER, "demo-1")


@pytest.mark.parametrize("text", ["switchover", '{"id": "1", "kind": "hibernation"}', "[]"])
def test_unreadable_request_does_not_stop_planning(text: str) -> None:
    """A user or a newer `kubectl lakebase` may write such a request. Regression: a lost primary was then not replaced."""
    request = read_request({**FOUND, "metadata": {**metadata(FOUND), "annotations": {"lakebase.dev/request": text}}})

    assert request is not None
    assert request.mistake.startswith("annotation lakebase.dev/request is not understood: ")
