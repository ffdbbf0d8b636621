"""The status of member resources (`kubectl get computes`), and which changes are worth a write."""

import asyncio
from dataclasses import replace

import pytest

from control_plane.scenes import look, ready, with_compute
from lakebase_operator.api.members import MemberStatus
from lakebase_operator.plan.model import Event, Observed
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.member_statuses import MemberStatusWriter, report
from lakebase_operator.platform.kubernetes.watch_cache import Objects, labels, metadata
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.view_model import from_observed
from lakebase_testing.api_in_memory import ApiInMemory, served

OBSERVED = look(ready())
MIB = 1 << 20
COMPUTE = "/apis/lakebase.dev/v1alpha1/namespaces/shop/computes/demo-1"
POD = "/api/v1/namespaces/shop/pods/demo-1"


def unheard(found: Object, is_gone: bool) -> None:
    """A change callback that does nothing."""
    del found, is_gone


def said_of(observed: Observed, name: str, told: MemberStatus) -> MemberStatus:
    """Returns the new status for a member whose resource currently says `told`."""
    member = next(member for member in from_observed(observed).members if member.name == name)
    return report(observed, member, told)


def on_node(observed: Observed, name: str, *, lost: bool = False) -> Observed:
    """Returns the observation with the member placed on a node. lost: the node does not answer."""
    member = replace(observed.members[name], machine="worker2", lost=lost, sighted=not lost)
    return replace(observed, members={**observed.members, name: member})


def silent(observed: Observed, name: str, milliseconds: int) -> Observed:
    """Returns the observation with a compute that has been silent for this long."""
    heard = replace(observed.computes[name], age_ms=milliseconds, silent_ms=milliseconds, failures=3)
    return replace(observed, computes={**observed.computes, name: heard})


@pytest.mark.parametrize(
    ("observed", "name", "expected"),
    [
        (OBSERVED, "demo-0", ("primary", "runs", "", "")),
        (on_node(OBSERVED, "demo-1"), "demo-1", ("replica", "runs", "worker2", "")),
        (
            on_node(OBSERVED, "demo-1", lost=True),
            "demo-1",
            ("replica", "missing", "worker2", "its node does not answer"),
        ),
        (silent(OBSERVED, "demo-1", 5000), "demo-1", ("replica", "silent", "", "no answer to the operator")),
        (
            with_compute(OBSERVED, "demo-1", state="recovering", last_error="no page server answers"),
            "demo-1",
            ("replica", "recovering", "", "no page server answers"),
        ),
        (OBSERVED, "demo-sk-0", ("", "runs", "", "")),
        (OBSERVED, "demo-ps-0", ("", "runs", "", "")),
    ],
)
def test_member_status_shows_role_state_node_and_reason(
    observed: Observed, name: str, expected: tuple[str, ...]
) -> None:
    """This is the first thing to check in an outage. Regression: dead and live members looked the same."""
    found = said_of(observed, name, MemberStatus())

    assert (found.role, found.state, found.node, found.message) == expected


def test_short_lived_changes_do_not_change_the_status() -> None:
    """Log positions and short silences cause no writes, so an idle lakebase writes nothing and a busy lakebase little."""
    told = said_of(OBSERVED, "demo-1", MemberStatus()).model_copy(update={"since": "2026-01-01T00:00:00Z"})

    assert said_of(silent(OBSERVED, "demo-1", 1000), "demo-1", told) == told
    assert said_of(with_compute(OBSERVED, "demo-1", replay_lsn=1), "demo-1", told) == told
    assert said_of(silent(OBSERVED, "demo-1", 5000), "demo-1", told).since == "", "another state begins now"


@pytest.mark.parametrize(
    ("bytes_behind", "told", "expected"),
    [
        (15 * MIB, "", ""),
        (17 * MIB, "", "16 MiB"),
        (300 * MIB, "", "256 MiB"),
        (63 * MIB, "16 MiB", "16 MiB"),
        (9 * MIB, "16 MiB", "16 MiB"),
        (7 * MIB, "16 MiB", ""),
        (2048 * MIB, "16 MiB", "1 GiB"),
    ],
)
def test_lag_is_reported_in_coarse_steps(bytes_behind: int, told: str, expected: str) -> None:
    """The exact lag changes constantly, and each change would be a write."""
    member = next(member for member in from_observed(OBSERVED).members if member.name == "demo-1")
    known = said_of(OBSERVED, "demo-1", MemberStatus()).model_copy(update={"lag": told})

    assert report(OBSERVED, replace(member, lag_bytes=bytes_behind), known).lag == expected


def test_status_pod_label_and_event_are_written_once() -> None:
    """The event belongs to the member, so that `kubectl describe compute` shows it."""
    store, events = ApiInMemory(), list[tuple[Event, Object]]()
    marks = {"app.kubernetes.io/managed-by": "lakebase-operator", "lakebase.dev/cluster": "demo"}
    for path, kind in ((COMPUTE, "Compute"), (POD, "Pod")):
        store.write(path, {"kind": kind, "metadata": {"name": "demo-1", "namespace": "shop", "labels": marks}})

    async def whole() -> list[int]:
        async with served(store.answer) as access:
            api = Api(access)
            objects = Objects(api, ["shop"], unheard)
            for kind in ("Compute", "Pod"):
                found = await api.get(kind, "shop", "demo-1")
                assert found is not None
                objects.put(found)
            reports = MemberStatusWriter(api, objects, "shop", lambda event, about: events.append((event, about)))
            versions: list[int] = []
            for observed in (OBSERVED, replace(OBSERVED), on_node(OBSERVED, "demo-1", lost=True)):
                reports.tell(observed)
                assert reports.task is not None
                await reports.task
                versions.append(store.version)
            await reports.close()
            await api.close()
            return versions

    first, again, lost = asyncio.run(whole())

    assert first == again < lost
    assert labels(store.objects[POD])["lakebase.dev/postgres"] == "replica"
    status = MemberStatus.model_validate(store.objects[COMPUTE]["status"])
    assert (status.role, status.state, status.node) == ("replica", "missing", "worker2")
    assert status.since
    assert [(event.reason, event.message, metadata(about)["name"]) for event, about in events] == [
        ("MemberTrouble", "demo-1 on worker2 missing: its node does not answer", "demo-1")
    ]
