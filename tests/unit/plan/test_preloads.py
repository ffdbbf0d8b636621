"""Which libraries declared extensions add, and when computes restart for them."""

import tomllib

import pytest

from control_plane.maintenance import WINDOW
from control_plane.scenes import bring_up, cluster, look, ready, serving, status_of, until, with_compute
from control_plane.site import SimulatedSite
from control_plane.world import World
from lakebase_operator.api.debian_packages import PACKAGES
from lakebase_operator.api.extension_needs import NEEDS, Needs, needs_of, with_required
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import DeclareRoles
from lakebase_operator.resources.pg_hba import hba, ident
from lakebase_operator.resources.preloads import LIBRARIES, preload_settings
from lakebase_operator.resources.upgrade import with_cure

CRON = {LIBRARIES: "pg_cron", "cron.database_name": "shop", "cron.use_background_workers": "on"}
PLUGINS, LOGICAL = "output_plugin_libraries", {"wal_level": "logical"}
TIMESCALE = {"timescaledb.telemetry_level": "off", "max_worker_processes": "24"}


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


def files_of(world: World) -> dict[str, str]:
    """The configuration of each compute."""
    return {it.name: world.members.manifests[it.name].files["compute.toml"] for it in status_of(world).computes}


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


@pytest.mark.parametrize(
    ("databases", "parameters", "expected"),
    [
        (shop("wal2json"), {}, LOGICAL | {PLUGINS: "pgoutput,test_decoding,wal2json"}),
        (shop("wal2json"), {"WAL_level": "replica", PLUGINS: "pgoutput"}, {PLUGINS: "pgoutput,wal2json"}),
        (shop("wal2json"), {LIBRARIES: "", PLUGINS: "wal2json"}, LOGICAL),
        (shop("pgtt"), {}, {}),
        (shop("pg_stat_kcache"), {}, {LIBRARIES: "pg_stat_statements,pg_stat_kcache"}),
        (shop("pg_stat_statements", "timescaledb"), {}, TIMESCALE | {LIBRARIES: "timescaledb,pg_stat_statements"}),
        (
            shop("timescaledb"),
            {"max_worker_processes": "9", "timescaledb.telemetry_level": "basic"},
            {LIBRARIES: "timescaledb"},
        ),
        (shop("timescaledb"), {LIBRARIES: "timescaledb"}, {}),
        (
            shop("pg_partman") + shop("pg_partman", name='a "b", c') + shop("pg_partman", name="other", owner="ann"),
            {},
            {
                LIBRARIES: "pg_partman_bgw",
                "pg_partman_bgw.dbname": '"shop","a ""b"", c"',
                "pg_partman_bgw.role": "app",
                "max_worker_processes": "10",
            },
        ),
        (shop("repmgr"), {}, {}),
        (shop("documentdb", name="later") + shop("pg_cron"), {}, CRON),
    ],
)
def test_extensions_get_the_settings_of_the_table(
    databases: list[object], parameters: dict[str, str], expected: dict[str, str]
) -> None:
    """Lists of libraries are extended, and the manifest's other settings win."""
    spec = cluster(databases=databases, postgres={"parameters": parameters}).spec

    assert preload_settings(spec, SimulatedSite(), 17) == expected


def test_the_table_agrees_with_debians_packages() -> None:
    """A misspelt library would make PostgreSQL start without any, and one that is loaded too early would stop its start."""
    packages = [package for of_major in PACKAGES.values() for package in of_major.values()]
    libraries = {it for package in packages for it in package.libraries} | {"pg_stat_statements", "auto_explain"}
    requires = {name: set(required) for package in packages for name, required in package.extensions.items()}

    for position, (name, needs) in enumerate(NEEDS.items()):
        assert {*needs.files, needs.session_library} <= {*libraries, ""}, name
        assert name in (libraries if needs.is_module else {*requires, "pg_stat_statements"}), name
        assert set(needs.requires) <= set(list(NEEDS)[:position]), name
    for name, required in requires.items():
        with_needs = {it for it in required if needs_of(it).files}
        assert needs_of(name).refused or with_needs <= set(with_required([name])), name


def test_a_branch_does_not_rewrite_its_tables_by_itself() -> None:
    """pg_squeeze would copy the pages that the branch shares with its parent."""
    spec = cluster(databases=shop("pg_squeeze") + shop("pg_squeeze", name="a b")).spec

    found = [preload_settings(spec, SimulatedSite(), 17, is_branch=it) for it in (False, True)]

    assert [it.get("squeeze.worker_autostart") for it in found] == ["shop", None]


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


@pytest.mark.parametrize("maintenance", [{}, {"maintenance": WINDOW}], ids=["at once", "with a window"])
@pytest.mark.parametrize("listed", [{}, {LIBRARIES: "timescaledb"}], ids=["unlisted", "listed"])
@pytest.mark.long
def test_extensions_of_an_earlier_release_keep_their_settings(
    monkeypatch: pytest.MonkeyPatch, maintenance: dict[str, object], listed: dict[str, str]
) -> None:
    """Neither the operator's upgrade nor a later change of the entry may restart a compute, or start pg_partman's worker."""
    spec = {"postgres": {"image": "own", "parameters": listed}, **maintenance}
    names = ("timescaledb", "pg_partman", "pg_stat_kcache")
    with monkeypatch.context() as earlier:
        for name in names:
            earlier.setitem(NEEDS, name, Needs())
        world = ready(databases=shop(*names), **spec)
    assert status_of(world).extensions is None
    before = files_of(world)

    for keys in ({}, {"connectionLimit": 5}):
        world.cluster = cluster(databases=shop(*names, **keys), **spec)
        world.converge()
        state = status_of(world).maintenance
        assert (files_of(world), state.waiting if state else ()) == (before, ())


def test_timescaledb_stays_loaded_until_it_was_dropped_and_its_entry_deleted() -> None:
    """Without the library its tables are unreadable, also in the branches that keep them."""
    world = ready()
    absent = [{"name": "shop", "owner": "app", "extensions": [{"name": "timescaledb", "ensure": "absent"}]}]

    world.cluster = cluster(databases=shop("timescaledb", "pg_qualstats"))
    until(world, lambda: libraries(world) == ["timescaledb,pg_qualstats"] * 3)
    for databases, expected in (([], "timescaledb"), (absent, "timescaledb"), ([], "")):
        world.cluster = cluster(databases=databases)
        world.converge()
        assert libraries(world) == [expected] * 3
    assert status_of(world).extensions is None


def test_a_new_extension_gets_its_settings_in_the_window() -> None:
    """Its entry is in force without it meanwhile, which must not pass for the work of an earlier release."""
    world = ready(maintenance=WINDOW, databases=shop("vector"))

    world.cluster = cluster(maintenance=WINDOW, databases=shop("vector", "pg_partman"))
    world.rounds(5)
    state = status_of(world).maintenance
    assert (libraries(world), state and state.waiting) == ([""] * 3, ("the extension pg_partman",))

    world.now += 3_600_000
    until(world, lambda: libraries(world) == ["pg_partman_bgw"] * 3)


def test_a_missing_extension_restarts_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Not even for the installed one that it requires. Its entry is tried at once, and so names it."""
    monkeypatch.setattr(SimulatedSite, "has_library", lambda _site, name, _major: name != "pg_stat_kcache")  # pyright: ignore[reportUnknownLambdaType, reportUnknownArgumentType]
    world = ready()
    before = files_of(world)

    world.cluster = cluster(databases=shop("pg_stat_kcache"))
    until(world, lambda: any(it.digest for it in status_of(world).entries or ()))

    assert files_of(world) == before


def test_the_primary_is_asked_before_a_library_of_an_own_image_is_loaded() -> None:
    """If it were missing, PostgreSQL would restart without any library."""
    own = {"image": "own"}
    world, declared = ready(postgres=own), cluster(postgres=own, databases=shop("timescaledb"))

    steps = plan(declared, look(world)).steps
    assert [(type(it), getattr(it, "unconfirmed", None)) for it in steps[:-1]] == [(DeclareRoles, {"timescaledb"})]

    world.cluster = declared
    until(world, lambda: libraries(world) == ["timescaledb"] * 3 and status_of(world).holds("RolesApplied"))


@pytest.mark.parametrize(
    ("spec", "setting", "value"),
    [
        ({"databases": shop("timescaledb")}, "timescaledb.max_background_workers", "0"),
        ({"databases": shop("pglogical")}, "max_worker_processes", "0"),
        ({"databases": shop("pg_partman")}, "pg_partman_bgw.dbname", ""),
        # ALTER SYSTEM may load what is installed.
        ({"is_local": True}, "max_worker_processes", "0"),
        ({"postgres": {"image": "own"}}, "timescaledb.max_background_workers", "0"),
        (
            {"postgres": {"parameters": {LIBRARIES: "pg_partman_bgw", "PG_partman_bgw.dbname": "shop"}}},
            "pg_partman_bgw.dbname",
            "",
        ),
    ],
)
def test_the_first_start_of_a_branch_has_no_scheduler(spec: dict[str, object], setting: str, value: str) -> None:
    """A job that is due would run before the operator can connect."""
    world = serving(databases=spec.get("databases", []), postgres=spec.get("postgres", {}))
    world.site.has_volumes = "is_local" not in spec
    world.declare_branch("a")

    def files() -> list[str]:
        names = [it.name for it in world.agents.values() if world.members.owners[it.name] == "a"]
        return [world.members.manifests[name].files["compute.toml"] for name in names]

    until(world, lambda: bool(files()))
    parameters = tomllib.loads(files()[0])["postgres"]["parameters"]
    assert [it for name, it in parameters.items() if name.lower() == setting] == [value]


def test_only_documentdbs_roles_log_in_without_a_password() -> None:
    """Only in its database, from the server's own user, and not while the server is sealed."""
    declared, site = cluster(databases=shop("documentdb")), SimulatedSite()
    loaded = preload_settings(declared.spec, site, 18)

    added = set(hba(declared, site, loaded=loaded).splitlines()) - set(hba(declared, site).splitlines())

    roles = "+documentdb_admin_role,+documentdb_readwrite_role,+documentdb_bg_worker_role"
    assert added == {f'local "shop" {roles} peer map=lakebase_server'}
    assert ident(site, declared, loaded) == ident(site, declared) + "lakebase_server postgres all\n"
    assert "documentdb" not in hba(declared, site, loaded=loaded, is_sealed=True)


@pytest.mark.parametrize(
    ("objection", "cure"),
    [
        ("lacks pg_partman_bgw, which is in shared_preload_libraries: install it", "add pg_partman --major 18`"),
        (
            'cannot load $libdir/rum, which the database a uses (could not access file "rum"): install',
            "add rum --major 18`",
        ),
        ("cannot load $libdir/rum, which the database a uses (undefined symbol: x): install", "(undefined symbol: x)"),
        ("cannot load $libdir/timescaledb-2.19.3, which the database a uses (x): install", "uses: both majors need"),
        ("lacks own, which is in shared_preload_libraries: install it", "install it"),
    ],
)
def test_an_upgrade_says_how_to_get_a_missing_extension(objection: str, cure: str) -> None:
    """The engine knows only the library's name."""
    assert cure in with_cure(f"PostgreSQL 18.6 {objection}", 18)
