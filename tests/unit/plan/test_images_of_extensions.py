"""What the planner does while computes are yet to get the image of an extension."""

from dataclasses import replace

from control_plane.maintenance import HOUR_MS, WINDOW
from control_plane.scenes import acts, cluster, conditions, look, ready, serving, with_status
from lakebase_operator.plan.cluster.extensions import wanted_preloads
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.model import Observed
from lakebase_operator.plan.operations.maintenance.held import held_values, in_force
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import DeclareRoles, label

DATABASES = [
    {"name": "shop", "owner": "app", "extensions": [{"name": "rum"}, {"name": "hstore"}]},
    {"name": "blog", "owner": "app", "extensions": [{"name": "hstore"}]},
]


def with_rum(observed: Observed, *lacking: str) -> Observed:
    """The same observation, but the image of rum is declared, and these computes lack it."""
    members = {name: replace(it, lacks_extensions=name in lacking) for name, it in observed.members.items()}
    return replace(observed, members=members, fleet=replace(observed.fleet, extension_images={"rum": ""}))


def test_entry_waits_until_the_primary_has_the_image() -> None:
    """Other databases do not."""

    def applied(*lacking: str) -> list[str]:
        steps = acts(plan(cluster(databases=DATABASES), with_rum(look(ready()), *lacking)))
        return [label(entry) for step in steps if isinstance(step, DeclareRoles) for entry in step.entries]

    assert (applied("demo-0"), applied()) == (["database blog"], ["database shop", "database blog"])


def test_entry_waits_while_its_image_is_withheld() -> None:
    """Regression: after a wake without the image, the entry failed with the advice to install the extension."""
    observed = look(ready())
    withheld = replace(observed, fleet=replace(observed.fleet, withheld_extension_images=("rum",)))

    [step] = [it for it in acts(plan(cluster(databases=DATABASES), withheld)) if isinstance(it, DeclareRoles)]

    assert list(map(label, step.entries)) == ["database blog"]


def test_lakebase_stays_awake_until_the_primary_has_the_image() -> None:
    """If it cannot be pulled, the next wake would get no compute."""
    outdated = with_status(look(ready()), not_in_force=("demo-0 needs a restart for the changed manifest",))

    asleep = conditions(plan(cluster(compute={"sleepAfter": "1h"}), with_rum(outdated, "demo-0")))["Asleep"]

    assert (asleep.status, asleep.message) == ("False", "the changed pod of the computes is yet to start")


def test_library_is_loaded_only_while_its_untried_image_is_in_the_pods() -> None:
    """The platform leaves such an image out if no primary can start with it. PostgreSQL would then lack a library of its list."""
    declared = cluster(databases=[{"name": "shop", "owner": "app", "extensions": [{"name": "timescaledb"}]}])
    observed, images = look(ready()), {"timescaledb": ""}

    def is_loaded(*, used: bool, then: dict[str, str]) -> bool:
        fleet = replace(observed.fleet, extension_images=images, used_extension_images=images if used else {})
        noted = with_status(observed, extensions=plan(declared, replace(observed, fleet=fleet)).status.extensions)
        return bool(wanted_preloads(Draft(declared, replace(noted, fleet=replace(fleet, extension_images=then)))))

    assert [is_loaded(used=False, then=it) for it in (images, {})] == [True, False]
    assert is_loaded(used=True, then=images)


def test_status_keeps_the_images_that_were_used() -> None:
    """A lakebase that sleeps has no pod that could tell."""
    observed = look(ready())
    used = replace(observed, fleet=replace(observed.fleet, used_extension_images={"rum": ""}))

    assert [plan(cluster(), it).status.extension_images for it in (observed, used)] == [None, {"rum": ""}]


def test_new_image_and_its_extension_wait_for_the_window() -> None:
    """The rest of the database's entry does not wait."""
    world = serving(maintenance=WINDOW)
    world.declare(databases=DATABASES)
    observed, declared = with_rum(look(world)), world.cluster

    def after(now_ms: int) -> tuple[object, ...]:
        status = plan(declared, replace(observed, now_ms=now_ms)).status
        held = held_values(declared.spec, status, observed.fleet)
        assert status.maintenance is not None
        assert held is not None
        assert held.spec is not None
        extensions = [it.name for it in in_force(declared, held).spec.databases[0].extensions]
        return status.maintenance.waiting, held.spec.extension_images, extensions

    assert after(observed.now_ms) == (("the image of rum",), {}, ["hstore"])
    assert after(observed.now_ms + HOUR_MS) == ((), {"rum": ""}, ["rum", "hstore"])
