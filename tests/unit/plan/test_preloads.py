"""Which libraries declared extensions add, and when computes restart for them."""

import tomllib

import pytest

from control_plane.scenes import bring_up, cluster, look, ready, serving, status_of, until, with_compute
from control_plane.site import SimulatedSite
from control_plane.world import World
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import DeclareRoles
from lakebase_operator.resources.preloads import LIBRARIES, preload_settings

CRON = {LIBRARIES: "pg_cron", "cron.database_name": "shop", "cron.use_background_workers": "on"}


class WithoutPgaudit(SimulatedSite):
    """A machine that lacks one library."""

    def has_library(self, name: str, major: int) -> bool:
        """All but pgaudit."""
        return name != "pgaudit"


def shop(*extensions: str, **keys: object) -> list[object]:
    """`spec.databases` with one database that has these extensions."""
    return [{"name": "shop", "owner": "app", "extensions": [{"name": name} for name in extensions], **keys}]


def libraries(world: World) -> list[str]:
    """What each compute loads, among the settings that its agent checks before a start."""
    files = [world.members.manifests[grant.name].files["compute.toml"] for grant in status_of(world).computes]
    return [tomllib.loads(text)["postgres"].get("reloadable", {}).get(LIBRARIES, "") for text in files]


@pytest.mark.parametrize(
    ("databases", "parameters", "expected"),
    [
        (shop("vector"), {}, {}),
        (shop("pg_cron"), {}, CRON),
        (shop("pg_cron", "pgaudit", "pg_stat_statements"), {}, CRON | {LIBRARIES: "pg_stat_statements,pg_cron"}),
        (shop("pg_cron"), {"Shared_Preload_Libraries": "auto_explain"}, CRON | {LIBRARIES: "auto_explain,pg_cron"}),
        (shop("pg_cron"), {"cron.database_name": "a", "Cron.use_background_workers": "off"}, {LIBRARIES: "pg_cron"}),
        (shop("pg_cron"), {LIBRARIES: 'auto_explain, "$libdir/pg_cron.so"'}, {}),
        (shop("pg_cron"), {LIBRARIES: ""}, {}),
        (shop("pg_cron", ensure="absent"), {}, {}),
        ([{"name": "shop", "owner": "app", "extensions": [{"name": "pg_cron", "ensure": "absent"}]}], {}, {}),
    ],
)
def test_installed_libraries_are_added_to_those_of_the_manifest(
    databases: list[object], parameters: dict[str, str], expected: dict[str, str]
) -> None:
    """The user's own settings win."""
    spec = cluster(databases=databases, postgres={"parameters": parameters}).spec

    assert preload_settings(spec, WithoutPgaudit(), 17) == expected


def test_the_list_of_an_imported_database_is_not_replaced_unseen() -> None:
    """Its postgresql.conf may load a library without which its tables cannot be read."""
    spec = cluster(databases=shop("pg_cron"), bootstrap={"import": {"from": {"path": "/old"}}}).spec

    assert preload_settings(spec, SimulatedSite(), 17) == {}


def test_an_entry_waits_until_the_primary_has_its_libraries() -> None:
    """CREATE EXTENSION would fail, and `up` would exit 1. Other entries do not wait."""
    declared, observed = cluster(databases=shop("pg_cron"), roles=[{"name": "ann"}]), look(ready())

    def applied(followed: dict[str, str]) -> list[str]:
        steps = plan(declared, with_compute(observed, "demo-0", followed_settings=followed)).steps
        return [entry.name for step in steps if isinstance(step, DeclareRoles) for entry in step.entries]

    assert applied({}) == ["ann"]
    assert applied({LIBRARIES: "pg_cron"}) == ["ann", "shop"]


def test_computes_without_the_libraries_restart_only_for_a_changed_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Earlier releases loaded none, and an upgrade of the operator must restart nothing. Later, no replica may be left out."""
    with monkeypatch.context() as earlier:
        earlier.setattr(SimulatedSite, "has_library", WithoutPgaudit.has_library)
        world = bring_up(databases=shop("pgaudit"))
    term = status_of(world).term

    world.converge()
    assert (libraries(world), status_of(world).term) == ([""] * 3, term)

    world.cluster = cluster(databases=shop("pgaudit", "vector"))
    until(world, lambda: libraries(world) == ["pgaudit"] * 3)


def test_pgaudit_stays_loaded_until_it_was_dropped() -> None:
    """Regression: a misspelt or deleted entry unloaded the library, and all DDL failed in a lakebase that said `Ready`."""
    world = ready(databases=shop("pgaudit"))

    for databases in (shop("pg_audit"), []):
        world.cluster = cluster(databases=databases)
        world.converge()
        assert libraries(world) == ["pgaudit"] * 3

    absent = [{"name": "pgaudit", "ensure": "absent"}]
    world.cluster = cluster(databases=[{"name": "shop", "owner": "app", "extensions": absent}])
    until(world, lambda: status_of(world).audited_databases is None)
    world.cluster = cluster(databases=shop("vector"))
    until(world, lambda: libraries(world) == [""] * 3)


def test_a_branch_of_a_lakebase_that_declares_pg_cron_starts_sealed() -> None:
    """Otherwise the parent's jobs could run in it."""
    world = serving(databases=shop("pg_cron"))
    world.declare_branch("a")

    def computes() -> list[str]:
        return [member.name for member in world.agents.values() if world.members.owners[member.name] == "a"]

    until(world, lambda: bool(computes()))
    assert all(map(world.members.is_sealed, computes()))


def test_pgaudit_stays_loaded_while_it_is_declared_absent() -> None:
    """Branches still have its event triggers, which fail without the library."""
    databases = [{"name": "shop", "owner": "app", "extensions": [{"name": "pgaudit", "ensure": "absent"}]}]

    assert preload_settings(cluster(databases=databases).spec, SimulatedSite(), 17) == {LIBRARIES: "pgaudit"}
