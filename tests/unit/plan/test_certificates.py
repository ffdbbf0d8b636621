"""The renewal of certificates: when the authority is replaced, and when the status warns of certificates that are not renewed."""

from dataclasses import replace

import pytest

from control_plane.scenes import acts, cluster, conditions, ended, look, ready
from lakebase_operator.plan.certificate_model import Certificates, ObservedSigner, RenewAuthority
from lakebase_operator.plan.model import Observed
from lakebase_operator.plan.planner import plan

DAY_MS = 86_400_000
NOW_MS = 20_000 * DAY_MS
OBSERVED = replace(look(ready()), now_ms=NOW_MS)


def seen(**facts: object) -> Observed:
    """The ready lakebase with these facts about its certificates."""
    return replace(OBSERVED, certificates=Certificates(**facts))  # pyright: ignore[reportArgumentType]  # Fields are passed by name, untyped.


def told(observed: Observed, **spec: object) -> tuple[str, str]:
    """Reason and message of the condition `Certificates`."""
    found = conditions(plan(cluster(**spec), observed))["Certificates"]
    assert (found.status == "True") is (found.reason == "Current")
    return found.reason, found.message


@pytest.mark.parametrize(("due_ms", "is_renewed"), [(None, False), (NOW_MS + 1, False), (NOW_MS, True), (0, True)])
def test_the_authority_changes_when_it_is_due(due_ms: int | None, is_renewed: bool) -> None:
    """Clients need a year to get a new authority, so the change must not come late, and not early either. A person who cannot
    wait sets the time to 0.
    """
    steps = [step for step in acts(plan(cluster(), seen(authority=due_ms))) if isinstance(step, RenewAuthority)]

    assert [step.due_ms for step in steps] == ([due_ms] if is_renewed else [])


def test_the_authority_changes_only_with_all_running_members() -> None:
    """A stopped member reads the current files at its next start."""
    observed = ended(seen(authority=NOW_MS), "demo-2")

    (step,) = (step for step in acts(plan(cluster(), observed)) if isinstance(step, RenewAuthority))

    assert {name for name, _ in step.members} == set(observed.members) - {"demo-2"}


def test_nothing_is_renewed_during_a_pause_but_a_person_hears_of_it() -> None:
    """After months of a pause, the certificates would expire, and the lakebase would stop working."""
    observed = seen(members={"demo-sk-0": NOW_MS - 14 * DAY_MS}, authority=NOW_MS - 13 * DAY_MS)

    assert acts(plan(cluster(paused=True), observed)) == []
    assert told(observed, paused=True) == (
        "NotRenewed",
        "demo-sk-0: the renewal of the TLS certificate is long overdue: see the operator's log",
    )


@pytest.mark.parametrize(
    ("certificates", "reason"),
    [
        (Certificates({"demo-0": NOW_MS - 13 * DAY_MS}), "Current"),
        (Certificates({"demo-0": NOW_MS - 14 * DAY_MS}), "NotRenewed"),
        (Certificates(authority=NOW_MS - 14 * DAY_MS), "NotRenewed"),
        # A person requested an immediate renewal, which has not happened yet: that is no trouble.
        (Certificates({"demo-0": 0}, authority=0), "Current"),
        (Certificates(signer=ObservedSigner("there is no Secret company")), "SignerUnusable"),
        # The authority is valid for ten years: the warning comes a month before its end.
        (Certificates(signer=ObservedSigner("", NOW_MS - 3619 * DAY_MS, NOW_MS + 31 * DAY_MS)), "Current"),
        (Certificates(signer=ObservedSigner("", NOW_MS - 3620 * DAY_MS, NOW_MS + 30 * DAY_MS)), "SignerEnds"),
        # The authority is valid for 90 days, the default of cert-manager, which renews it 30 days before its end.
        (Certificates(signer=ObservedSigner("", NOW_MS - 61 * DAY_MS, NOW_MS + 29 * DAY_MS)), "Current"),
        (Certificates(signer=ObservedSigner("", NOW_MS - 68 * DAY_MS, NOW_MS + 22 * DAY_MS)), "SignerEnds"),
    ],
)
def test_a_certificate_that_nobody_renews_is_told_in_time(certificates: Certificates, reason: str) -> None:
    """There is no warning when a renewal is due, but has not happened yet."""
    assert told(replace(OBSERVED, certificates=certificates))[0] == reason
