"""The differences between the declared spec and the running members: the status names each one until there is none."""

from dataclasses import replace
from hashlib import sha256

from control_plane.scenes import cluster, conditions, look, ready, silent, status_of, with_compute, with_status
from control_plane.world import World
from lakebase_operator.api.status import Condition, Volumes
from lakebase_operator.plan.branch.differences import NOT_COMPARED
from lakebase_operator.plan.model import EnsureMember, Observed, Stored
from lakebase_operator.plan.planner import plan

LOWERED = {"parameters": {"max_connections": "50"}}
RAISED = ("max_connections = 200",)


def changed(observed: Observed) -> Observed:
    """The same observation with a later generation of the spec."""
    return replace(observed, generation=observed.generation + 1)


def progressing(observed: Observed) -> Condition:
    """The condition `Progressing`."""
    return conditions(plan(cluster(), observed))["Progressing"]


def test_a_change_is_in_force_when_the_last_member_has_been_restarted_with_it() -> None:
    """`up` once reported success, and half a minute later the primary changed because a restart was still missing."""
    world = ready()
    assert status_of(world).not_in_force == ()
    world.cluster = cluster(postgres=LOWERED)
    seen: list[tuple[str, ...]] = []
    for _ in range(300):
        world.round(world.operators[0])
        old = [
            name
            for name in ("demo-0", "demo-1", "demo-2")
            if '"50"' not in world.members.manifests[name].files["compute.toml"]
        ]
        known = status_of(world).not_in_force
        assert known is not None
        if known != (seen or [()])[-1]:
            seen.append(known)
        assert not (old and seen and known == ()), f"{old} run with what was declared before"
        if seen and known == ():
            break
        world.tick()

    assert len(seen[0]) == 3
    assert seen[-1] == ()


def test_the_status_names_a_setting_that_the_log_does_not_allow_yet() -> None:
    """After `max_connections` was lowered, the status once said Ready, but every server kept the old value."""
    observed = with_compute(look(ready()), "demo-1", raised_settings=RAISED, failed_starts=0)

    decided = plan(cluster(), observed)

    assert decided.status.not_in_force == ("demo-1 has max_connections = 200, more than declared",)
    assert decided.waiting == (
        "demo-1 has max_connections = 200, more than declared, as long as replaying the log needs it",
    )
    assert (
        progressing(observed).message
        == "the manifest is being applied: demo-1 has max_connections = 200, more than declared"
    )


def test_a_setting_that_needs_no_restart_is_in_force_when_the_agent_has_taken_it() -> None:
    """`up` once returned before that, and did not report settings that do not exist."""
    cheaper = cluster(postgres={"parameters": {"random_page_cost": "1.1"}})
    world = ready()
    world.cluster = cheaper
    world.settle()

    def left(followed: dict[str, str] | None) -> tuple[str, ...] | None:
        return plan(cheaper, with_compute(look(world), "demo-1", followed_settings=followed)).status.not_in_force

    assert left({}) == ("demo-1 is yet to reload the changed settings",)
    assert left({"random_page_cost": "1.1"}) == ()
    assert left(None) == (), "an agent of version 0.1.0 does not say it"


def test_a_changed_setting_is_not_in_force_on_a_compute_that_answers_late() -> None:
    """Regression: `up` returned at once if the compute missed the first round after the change."""
    cheaper = cluster(postgres={"parameters": {"random_page_cost": "1.1"}})

    found = plan(cheaper, silent(changed(look(ready())), "demo-1", 600)).status

    assert found.difference_of("demo-1") == "demo-1 is yet to get its changed configuration"


def test_the_status_says_how_to_lower_max_prepared_transactions() -> None:
    """A writer that has started with a higher limit keeps it, and the status once gave no reason."""
    raised = with_compute(look(ready()), "demo-0", raised_settings=("max_prepared_transactions = 5",), failed_starts=0)

    decided = plan(cluster(), raised)

    assert "Without them, a switchover lowers it" in decided.waiting[0]
    assert decided.status.not_in_force == ()


def test_a_difference_lasts_until_the_compute_is_back() -> None:
    """Only the restarted compute's own answer shows the settings that it has."""
    text = "demo-1 needs a restart for the changed manifest"
    observed = with_status(look(ready()), not_in_force=(text,))

    assert plan(cluster(), with_compute(observed, "demo-1", state="recovering")).status.not_in_force == (text,)
    assert plan(cluster(), observed).status.not_in_force == ()


def test_a_change_of_counts_is_in_force_when_the_last_one_serves() -> None:
    """With one more replica declared, `up` once returned before the new replica existed."""
    world = ready()
    world.cluster = cluster(compute={"replicas": 3}, safekeepers={"count": 5})

    seen: set[str] = set()
    for _ in range(600):
        world.round(world.operators[0])
        world.tick()
        seen |= set(status_of(world).not_in_force or ())
        if seen and status_of(world).not_in_force == ():
            break

    assert "5 safekeepers are declared, and 4 are in use" in seen
    assert "demo-3 is yet to be started" in seen
    assert (status_of(world).members.safekeepers, status_of(world).members.replicas) == ("5/5", "3/3")
    assert status_of(world).not_in_force == ()


def test_a_size_is_in_force_when_all_volumes_have_it() -> None:
    """Before that, the size can be corrected: the API server compares it with the size in this status."""
    observed, gib = look(ready()), 1 << 30

    def noted(declared: str, *sizes: int, before: Volumes | None = None) -> Volumes | None:
        members = dict(observed.members)
        for number, size in enumerate(sizes):
            name = f"demo-sk-{number}"
            members[name] = replace(members[name], disk_bytes=size * gib)
        seen = with_status(replace(observed, members=members), volumes=before)
        return plan(cluster(safekeepers={"storage": {"size": declared}}), seen).status.volumes

    first = noted("20Gi", 20, 20, 21)
    assert noted("20Gi", 20, 20, 0) is None
    assert first == Volumes(safekeepers="20Gi")
    assert noted("2000Gi", 20, 2000, 20, before=first) == first
    assert noted("40Gi", 40, 40, 40, before=first) == Volumes(safekeepers="40Gi")


def test_a_change_is_not_in_force_before_it_was_compared() -> None:
    """A paused operator compares no members, and neither does a plan that grants something."""
    observed = look(ready())

    assert plan(cluster(paused=True), observed).status.not_in_force == ()
    decided = plan(cluster(paused=True), changed(observed))
    assert decided.status.not_in_force == (NOT_COMPARED,)
    assert conditions(decided)["Progressing"].reason == "Settled"


def test_changed_rules_for_connections_are_in_force_when_their_file_is_there() -> None:
    """`up` returned before that, and where the file could not be written, revoked access stayed open."""
    observed = changed(look(ready()))
    changed_rules = cluster(postgres={"hba": ["host all all 10.0.0.0/8 scram-sha-256"]})
    text = "demo-1 is yet to get its changed configuration"

    decided = plan(changed_rules, observed)

    assert text in (decided.status.not_in_force or ())
    later = replace(observed, stored=Stored(decided.status, "later"))
    assert text in (plan(changed_rules, later).status.not_in_force or ()), "the file is still the old one"


def test_changed_rules_for_connections_are_in_force_only_when_postgresql_has_read_them() -> None:
    """The agent notices a new file within half a second, and a login right after `up` once met the old rules."""
    world = ready()
    world.cluster = cluster(postgres={"superuserAccess": True})
    manifests = [step.manifest for step in plan(world.cluster, look(world)).steps if isinstance(step, EnsureMember)]
    rules = next(each.files["pg_hba.conf"] for each in manifests if each.name == "demo-1")
    world.settle()

    def left(digest: str | None) -> tuple[str, ...] | None:
        observed = with_compute(changed(look(world)), "demo-1", hba_sha256=digest)
        return plan(world.cluster, observed).status.not_in_force

    assert left(sha256(b"the old rules").hexdigest()) == ("demo-1 is yet to get its changed configuration",)
    assert left(sha256(rules.encode()).hexdigest()) == ()
    assert left(None) == (), "an older agent does not say it"


def test_a_primary_of_the_first_release_with_more_than_declared_is_a_difference() -> None:
    """A replica that became the primary keeps `max_connections` of the log until its restart."""
    old = with_compute(look(ready()), "demo-0", raised_settings=RAISED, failed_starts=None)

    assert plan(cluster(), old).status.not_in_force == ("demo-0 has max_connections = 200, more than declared",)


def test_no_status_of_a_first_start_hides_entries_that_are_yet_to_be_applied() -> None:
    """Regression: for one round after the bootstrap all seemed in force, and `up` returned before an extension existed."""
    world = World(cluster(roles=[{"name": "ann"}]))

    def is_done() -> bool:
        stored = world.host.stored
        return stored is not None and stored.status.bootstrap.declared and stored.status.not_in_force == ()

    world.until("all is in force", is_done)

    assert status_of(world).holds("RolesApplied")
