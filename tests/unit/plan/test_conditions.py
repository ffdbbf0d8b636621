"""The conditions of the status: each one answers one question, with a stable reason and message."""

from dataclasses import replace

import pytest

from control_plane.observations import changing
from control_plane.scenes import (
    acts,
    cluster,
    conditions,
    look,
    ready,
    silent,
    with_compute,
    with_status,
    without_safekeepers,
)
from lakebase_operator.api.quantities import Lsn
from lakebase_operator.api.status import Identity, SafekeeperGrant
from lakebase_operator.plan.model import (
    NAME_TAKEN,
    Applied,
    Endpoints,
    EnsureMember,
    Observed,
    Outcome,
    PointEndpoints,
    Result,
    StoreAnswer,
    TextRules,
)
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.reports import CallProblem, ComputeReport, ComputeRole, LastReport, StorageTrouble
from lakebase_operator.resources.safekeeper import safekeeper

OBSERVED = look(ready())


def told(observed: Observed) -> dict[str, tuple[str, str]]:
    """Status and reason of each condition."""
    return {
        kind: (condition.status, condition.reason) for kind, condition in conditions(plan(cluster(), observed)).items()
    }


def test_safekeepers_that_are_all_away_are_named() -> None:
    """Regression: the status said that there was no log yet, which reads like a loss of data."""
    away = {name: replace(last, age_ms=9000, silent_ms=9000, failures=9) for name, last in OBSERVED.safekeepers.items()}
    observed = replace(OBSERVED, safekeepers=away)

    assert conditions(plan(cluster(), observed))["WriteQuorum"].message == "0 of 3 safekeepers answer: commits wait"
    assert told(observed)["Degraded"] == ("True", "SafekeeperMissing")
    assert told(replace(observed, stored=None))["WriteQuorum"] == ("False", "NoMajority")


def test_a_replica_that_waits_for_a_checkpoint_does_not_read_like_lost_data() -> None:
    """Regression: a slow first `up` printed the agent's "0/47497A8 is no longer kept"."""
    observed = with_compute(OBSERVED, "demo-1", state="waiting_for_checkpoint", last_error="0/4 is no longer kept")

    degraded = conditions(plan(cluster(), observed))["Degraded"]

    assert degraded.message == "demo-1 starts as a replica after the next checkpoint of demo-0"


def test_an_extra_compute_is_no_replica_that_is_behind() -> None:
    """Regression: a lakebase without replicas said `ReplicaBehind`."""
    observed = with_compute(OBSERVED, "demo-1", state="recovering", last_error="no safekeeper answers")

    assert told(observed)["Degraded"] == ("True", "ReplicaBehind")
    assert conditions(plan(cluster(compute={"replicas": 0}), observed))["Degraded"].reason == "Well"


def test_a_cluster_that_is_well_says_so() -> None:
    """All conditions of a healthy cluster."""
    placed = replace(OBSERVED, members={name: replace(it, machine=name) for name, it in OBSERVED.members.items()})
    status = plan(cluster(), placed).status

    assert told(placed) == {
        "Ready": ("True", "Ready"),
        "Available": ("True", "PrimaryServes"),
        "WriteQuorum": ("True", "AllMembers"),
        "PageService": ("True", "AllShardsServe"),
        "ObjectStorage": ("True", "Answers"),
        "Certificates": ("True", "Current"),
        "FencingArmed": ("True", "MajorityFenced"),
        "FaultTolerant": ("True", "SurvivesNode"),
        "IoUring": ("True", "InUse"),
        "Progressing": ("False", "Settled"),
        "Degraded": ("False", "Well"),
        "Fenced": ("False", "NotDeclared"),
        "Paused": ("False", "NotDeclared"),
    }
    assert (status.phase, status.members.safekeepers, status.members.page_servers, status.members.replicas) == (
        "Ready",
        "3/3",
        "1/1",
        "2/2",
    )


def with_trouble(observed: Observed) -> Observed:
    """A page server that does not start."""
    member = replace(observed.members["demo-ps-0"], start_problem="port 7402 is in use")
    return replace(observed, members={**observed.members, "demo-ps-0": member})


def with_small_volume(observed: Observed) -> Observed:
    """A safekeeper's volume stays smaller than declared, since its storage class cannot extend volumes."""
    member = replace(observed.members["demo-sk-1"], stays_small=True, size_refusal="must support resize")
    return replace(observed, members={**observed.members, "demo-sk-1": member})


def with_wrong_certificate(observed: Observed) -> Observed:
    """A safekeeper's address answers with the certificate of another cluster."""
    heard = replace(observed.safekeepers["demo-sk-2"], age_ms=100, failures=1, problem=CallProblem.TLS)
    return replace(observed, safekeepers={**observed.safekeepers, "demo-sk-2": heard})


def with_full_disk(observed: Observed) -> Observed:
    """A safekeeper's disk is full."""
    heard = observed.safekeepers["demo-sk-1"]
    assert heard.report is not None
    full = replace(heard, report=replace(heard.report, disk_full=True))
    return replace(observed, safekeepers={**observed.safekeepers, "demo-sk-1": full})


def with_failed_disk(observed: Observed) -> Observed:
    """A write to a safekeeper's disk has failed."""
    heard = observed.safekeepers["demo-sk-1"]
    assert heard.report is not None
    logs = tuple(replace(log, serving=False, failed=True) for log in heard.report.logs)
    failed = replace(heard, report=replace(heard.report, logs=logs))
    return replace(observed, safekeepers={**observed.safekeepers, "demo-sk-1": failed})


def with_quick_ends(observed: Observed) -> Observed:
    """A member that ends right after each start, for example because its port is in use."""
    member = replace(observed.members["demo-2"], quick_ends=3, exit="exit status 1: no space left on device")
    return replace(observed, members={**observed.members, "demo-2": member})


def started_again(observed: Observed, name: str) -> Observed:
    """A process that has started so recently that it may not answer yet."""
    member = replace(observed.members[name], running_ms=100)
    return replace(observed, members={**observed.members, name: member})


def without_page_server(observed: Observed) -> Observed:
    """A page server does not answer."""
    heard = replace(observed.page_servers["demo-ps-0"], age_ms=5000, silent_ms=5000, failures=9)
    return replace(observed, page_servers={"demo-ps-0": heard})


def with_storage_trouble(observed: Observed, why: str, *, is_denied: bool = False) -> Observed:
    """A page server cannot write to object storage; with an empty `why`, it can."""
    heard = observed.page_servers["demo-ps-0"]
    assert heard.report is not None
    trouble = StorageTrouble(why, is_denied=is_denied) if why else None
    said = replace(heard.report, storage_trouble=trouble)
    return replace(observed, page_servers={"demo-ps-0": replace(heard, report=said)})


def failing(observed: Observed, name: str, failed_starts: int) -> Observed:
    """PostgreSQL does not start on a compute."""
    return with_compute(
        observed, name, state="recovering", failed_starts=failed_starts, start_error=f"no room for {name}"
    )


def with_pages_ahead(observed: Observed) -> Observed:
    """A page server has a later position than the log: another lakebase has written to its objects."""
    heard = observed.page_servers["demo-ps-0"]
    assert heard.report is not None
    ahead = replace(heard, report=replace(heard.report, ingested_lsn=Lsn(1 << 40)))
    return replace(observed, page_servers={"demo-ps-0": ahead})


@pytest.mark.parametrize(
    ("observed", "expected"),
    [
        (
            without_safekeepers(OBSERVED, 1),
            {"WriteQuorum": "Majority", "Degraded": "SafekeeperMissing"},
        ),
        (without_safekeepers(OBSERVED, 2), {"WriteQuorum": "NoMajority", "FencingArmed": "Unconfirmed"}),
        (without_page_server(OBSERVED), {"PageService": "PageServersSilent", "Ready": "PageServersSilent"}),
        (silent(OBSERVED, "demo-0", 5000), {"Available": "PrimaryServes", "Degraded": "AgentUnreachable"}),
        (silent(OBSERVED, "demo-2", 5000), {"Available": "PrimaryServes", "Degraded": "AgentUnreachable"}),
        (silent(OBSERVED, "demo-2", 1000), {"Degraded": "Well"}),
        (started_again(silent(OBSERVED, "demo-2", 5000), "demo-2"), {"Degraded": "Well"}),
        (with_compute(OBSERVED, "demo-0", quorum=False), {"Available": "NoQuorum", "Ready": "NoQuorum"}),
        (with_compute(OBSERVED, "demo-0", state="recovering"), {"Available": "PrimaryStarting"}),
        (with_pages_ahead(OBSERVED), {"Degraded": "Well"}),
        # A cold start writes its checkpoint between the reports of safekeepers and page servers.
        (with_compute(with_pages_ahead(OBSERVED), "demo-0", state="recovering"), {"Degraded": "Well"}),
        (
            with_compute(with_pages_ahead(OBSERVED), "demo-0", state="recovering", last_error="the log is too short"),
            {"Degraded": "PagesAheadOfLog"},
        ),
        (replace(OBSERVED, copy="Secret demo-ca came from a backup"), {"Degraded": "RestoredCopy"}),
        (with_compute(OBSERVED, "demo-1", driver="polling"), {"IoUring": "Forbidden"}),
        (with_compute(OBSERVED, "demo-1", unsupported_record="0/1: pgroonga"), {"Degraded": "UnsupportedRecord"}),
        (with_compute(OBSERVED, "demo-1", state="failed", role=ComputeRole.NONE), {"Degraded": "ComputeFailed"}),
        (failing(OBSERVED, "demo-1", failed_starts=1), {"Degraded": "Well"}),
        (failing(OBSERVED, "demo-1", failed_starts=2), {"Degraded": "StartFails"}),
        (with_compute(OBSERVED, "demo-1", failed_starts=2, start_error="no room"), {"Degraded": "Well"}),
        (with_compute(OBSERVED, "demo-1", refused_settings=("work_mem: lots",)), {"Degraded": "SettingsRefused"}),
        (replace(OBSERVED, text_rules=TextRules(("app",))), {"Degraded": "SortOrderChanged"}),
        (replace(OBSERVED, text_rules=TextRules(other_locales=("app …",))), {"Degraded": "LocaleDiffers"}),
        (with_compute(OBSERVED, "demo-1", replay_lag_ms=59_000), {"Degraded": "Well"}),
        (with_compute(OBSERVED, "demo-1", replay_lag_ms=60_000), {"Degraded": "ReplicaBehind"}),
        (
            with_compute(OBSERVED, "demo-1", state="recovering", last_error="page server 0 does not answer"),
            {"Degraded": "ReplicaBehind"},
        ),
        (with_compute(OBSERVED, "demo-1", state="recovering"), {"Degraded": "Well"}),
        (with_quick_ends(OBSERVED), {"Degraded": "CannotStart"}),
        (with_failed_disk(OBSERVED), {"Degraded": "DiskFailed"}),
        (replace(OBSERVED, endpoints=Endpoints()), {"Available": "EndpointElsewhere"}),
        (with_trouble(OBSERVED), {"Degraded": "CannotStart"}),
        (replace(OBSERVED, mistake="spec.failover.detection: below 500ms"), {"Degraded": "ManifestRefused"}),
        (with_wrong_certificate(OBSERVED), {"Degraded": "CertificateRefused"}),
        (with_full_disk(OBSERVED), {"Degraded": "DiskFull"}),
        (with_small_volume(OBSERVED), {"Degraded": "VolumeStaysSmall"}),
        (
            with_storage_trouble(OBSERVED, "object store did not put x in 9 attempts: connection refused"),
            {"ObjectStorage": "TakesNothing", "Degraded": "ObjectStorageFails", "Ready": "Ready"},
        ),
        (
            with_storage_trouble(OBSERVED, "object store denies to put x: 403", is_denied=True),
            {"ObjectStorage": "NoAccess", "Degraded": "ObjectStorageFails"},
        ),
        (
            replace(
                OBSERVED,
                store=StoreAnswer.UNKNOWN,
                description=None,
                store_trouble=StorageTrouble("connection refused"),
            ),
            {"ObjectStorage": "NoAnswer"},
        ),
        (
            replace(
                OBSERVED,
                store=StoreAnswer.UNKNOWN,
                description=None,
                store_trouble=StorageTrouble("403", is_denied=True),
            ),
            {"ObjectStorage": "NoAccess"},
        ),
        (
            replace(with_status(OBSERVED, conditions=()), store=StoreAnswer.UNKNOWN, description=None),
            {"ObjectStorage": "NotAsked", "Degraded": "Well"},
        ),
    ],
)
def test_each_trouble_has_its_reason(observed: Observed, expected: dict[str, str]) -> None:
    """People look up the reason in docs/reference/conditions.md, so it must name the problem."""
    reasons = {kind: reason for kind, (_, reason) in told(observed).items()}

    assert {kind: reasons[kind] for kind in expected} == expected


def test_the_status_names_a_member_that_kubernetes_refuses() -> None:
    """For example, a quota may be used up: only the operator's log once had the reason. Steps may finish in any order, but the
    message stays the same.
    """

    def refused(name: str) -> Applied:
        grant, identity = SafekeeperGrant(name=name, member=1), Identity(cluster="c", branch="b")
        step = EnsureMember(safekeeper("demo", identity, grant, OBSERVED.site))
        return Applied(step, Outcome(Result.REFUSED, message="exceeded quota"))

    for names in (("demo-sk-0", "demo-sk-1"), ("demo-sk-1", "demo-sk-0")):
        decided = plan(cluster(), replace(OBSERVED, outcomes=tuple(refused(name) for name in names)))

        degraded = conditions(decided)["Degraded"]
        assert (degraded.reason, degraded.message) == ("CannotStart", "demo-sk-0: exceeded quota")


def test_whose_name_is_needed_is_told_before_anything_else() -> None:
    """The text says whose it is and what to do, and no member's name comes before it."""
    text = "Service demo-rw belongs to Cluster demo: remove it, or give one of the two another name"
    outcome = Outcome(Result.REFUSED, word=NAME_TAKEN, message=text)

    decided = plan(cluster(), replace(OBSERVED, outcomes=(Applied(PointEndpoints(Endpoints()), outcome),)))

    degraded = conditions(decided)["Degraded"]
    assert (degraded.reason, degraded.message) == ("NameTaken", text)


@pytest.mark.parametrize(("word", "reason"), [("Forbidden", "CannotStart"), ("unreachable", "Well")])
def test_the_status_names_an_endpoint_that_kubernetes_refuses(word: str, reason: str) -> None:
    """For example, a quota for load balancers may be used up. A compute that has no address at the moment needs no person."""
    outcome = Outcome(Result.REFUSED, word=word, message="exceeded quota")

    assert told(replace(OBSERVED, outcomes=(Applied(PointEndpoints(Endpoints()), outcome),)))["Degraded"][1] == reason


def test_the_status_has_the_api_servers_reason_for_a_volume_that_cannot_grow() -> None:
    """Only the operator's log had it: the storage class cannot extend volumes, or a quota is used up."""
    degraded = conditions(plan(cluster(), with_small_volume(OBSERVED)))["Degraded"]

    assert degraded.message.endswith("replace the volumes one at a time: must support resize")


def test_the_status_keeps_the_first_error_of_a_member_that_keeps_ending() -> None:
    """For example, the image may lack the engine: the member's log is lost with each of its pods."""
    ending = with_quick_ends(OBSERVED)
    first = plan(cluster(), ending).status.first_errors
    again = replace(ending.members["demo-2"], exit="exit status 1: others")
    known = with_status(replace(ending, members={**ending.members, "demo-2": again}), first_errors=first)

    assert conditions(plan(cluster(), known))["Degraded"].message == (
        "demo-2 keeps exiting: exit status 1: no space left on device"
    )


def test_a_start_that_fails_is_told_with_postgresqls_own_words() -> None:
    """The status once had only "ended with status 1". If no compute starts, they fail in turn, but the message stays the same."""
    both = failing(failing(OBSERVED, "demo-0", 2), "demo-1", 2)
    told_first = plan(cluster(), failing(OBSERVED, "demo-1", 2)).status.conditions

    found = conditions(plan(cluster(), with_status(both, conditions=told_first)))

    assert found["Degraded"].message == "demo-1: no room for demo-1"
    assert found["Available"].message == "demo-0 is recovering: no room for demo-0"


def test_a_replica_that_was_behind_is_well_when_it_is_close() -> None:
    """With a single limit, a lag around that limit would change the condition each time, and wake every client that watches the
    status.
    """
    behind = with_compute(OBSERVED, "demo-1", replay_lag_ms=60_000)
    known = with_status(behind, conditions=plan(cluster(), behind).status.conditions)

    for lag_ms, reason in ((30_000, "ReplicaBehind"), (9_000, "Well")):
        assert told(with_compute(known, "demo-1", replay_lag_ms=lag_ms))["Degraded"][1] == reason


def test_a_position_that_moves_does_not_cause_a_write() -> None:
    """The status is written only when another fact changes, and then includes the current commit position."""
    heard = OBSERVED.safekeepers["demo-sk-0"]
    assert heard.report is not None
    log = replace(heard.report.logs[0], commit_lsn=1 << 40)  # pyright: ignore[reportArgumentType]  # A plain int stands in for an Lsn.
    moved = {**OBSERVED.safekeepers, "demo-sk-0": replace(heard, report=replace(heard.report, logs=(log,)))}

    decided = plan(cluster(), replace(OBSERVED, safekeepers=moved))

    assert (acts(decided), decided.steps) == ([], ())


def test_what_failed_with_settings_of_before_is_no_trouble_of_those_that_are_declared() -> None:
    """Otherwise `up` with the corrected setting would fail because of the old mistake."""
    corrected = cluster(postgres={"parameters": {"shared_buffers": "256MB"}})

    assert conditions(plan(corrected, failing(OBSERVED, "demo-1", 2)))["Degraded"].reason == "Well"


def test_one_failed_start_is_told_while_the_writer_changes() -> None:
    """If a setting lets no compute become the primary, each one fails once in its term. The status did not say why."""
    during = changing()
    failing_once = replace(
        during,
        computes={
            **during.computes,
            "demo-1": LastReport(
                ComputeReport("w", "recovering", ComputeRole.PRIMARY, failed_starts=1, start_error="no room")
            ),
        },
    )

    found = conditions(plan(cluster(), failing_once))["Degraded"]

    assert (found.reason, found.message) == ("StartFails", "demo-1: no room")


def test_the_status_keeps_the_first_error_of_object_storage() -> None:
    """The errors contain durations: with the latest text, the status would be written in each round, for hours."""
    failing = with_storage_trouble(OBSERVED, "connection refused after 1.2 s")
    told_first = plan(cluster(), failing).status.conditions
    known = with_status(failing, conditions=told_first)

    again = plan(cluster(), with_storage_trouble(known, "connection refused after 3.4 s"))

    assert again.status.conditions == told_first
    assert conditions(again)["ObjectStorage"].message == "demo-ps-0: connection refused after 1.2 s"
    assert told(with_storage_trouble(known, ""))["ObjectStorage"] == ("True", "Answers")


def test_the_cause_of_a_stores_error_survives_long_names_of_objects() -> None:
    """Regression: the message was cut off within the second name, before the cause."""
    key = "/".join(["0123abcd-0123-4567-89ab-0123456789ab"] * 4)
    observed = with_storage_trouble(OBSERVED, f"object store refuses to upload {key}: /objects/{key}: Not a directory")

    condition = conditions(plan(cluster(), observed))["ObjectStorage"]

    assert condition.message == "demo-ps-0: object store refuses to upload …: /objects/…: Not a directory"
