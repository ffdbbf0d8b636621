"""What extensions need beside CREATE EXTENSION, by their names in the manifest (`docs/guides/extensions.md`).

An extension that is not listed needs nothing. The facts are from the READMEs, the tests and `_PG_init` of Debian's packages.
`resources/preloads.py` turns them into settings, and `postgres/declare/` runs the statements.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from lakebase_operator.api.debian_extensions import package_of, package_of_library
from lakebase_operator.command_lines import Commands


@dataclass(frozen=True)
class Jobs:
    """How an extension's scheduled jobs are kept from running in a copy of a database."""

    table: str
    """The extension's table of jobs, without the schema."""
    stop: str
    """The part of an UPDATE that follows SET, and makes the jobs inactive."""
    held_by: Mapping[str, str]
    """Settings with which no job starts."""
    detach: str = ""
    """Set if the jobs are subscriptions, which also stop after a restore: takes the place of `stop` in a branch."""
    is_cached: bool = True
    """The scheduler reads the table again only when the extension's functions or triggers tell it to."""


@dataclass(frozen=True)
class Needs:
    """What one extension needs."""

    library: str = ""
    """Its entry in `shared_preload_libraries`. Libraries are loaded in the order of `NEEDS`."""
    session_library: str = ""
    """Its entry in `session_preload_libraries` of the databases that have it. That restarts nothing."""
    output_plugin: str = ""
    """Its entry in `output_plugin_libraries`. It also needs `wal_level: logical`."""
    is_module: bool = False
    """It has no CREATE EXTENSION."""
    requires: tuple[str, ...] = ()
    """The extensions that it requires and that have needs of their own."""
    settings: Mapping[str, str] = field(default_factory=dict[str, str])
    workers: int = 0
    """How much it adds to `max_worker_processes`."""
    database_setting: str = ""
    """The setting that names the only database of its worker: the first one that declares it."""
    databases_setting: str = ""
    """The setting that lists all databases that declare it, with commas."""
    autostart_setting: str = ""
    """Likewise, with spaces. A branch does not get it."""
    owner_setting: str = ""
    """The setting that names the role of its worker: the owner of the first database. It serves only that owner's."""
    after_creation: str = ""
    """A statement that starts its worker, which has ended if the extension was missing when PostgreSQL started."""
    own_logins: tuple[str, ...] = ()
    """It connects to its own server without a password: as members of these roles, and as its owner."""
    stays_loaded: bool = False
    """A database that has it is unusable without the library, so deleting its entry does not unload that."""
    jobs: Jobs | None = None
    refused: str = ""
    """Why it cannot work in a lakebase."""
    remark: str = ""
    """What its users would not expect of Debian's package."""

    @property
    def files(self) -> tuple[str, ...]:
        """The libraries that the server's settings name for it, without `.so`."""
        return tuple(dict.fromkeys(filter(None, (self.library, self.output_plugin))))


AUDIT, CRON, STATEMENTS = "pgaudit", "pg_cron", "pg_stat_statements"
ALWAYS_PRELOADED = (STATEMENTS, AUDIT, CRON)
"""Every engine image has these, and earlier releases have preloaded them, too."""

NEEDS: Mapping[str, Needs] = {
    # TimescaleDB asks to be loaded early. The manifest's own libraries still come before it.
    "timescaledb": Needs(
        library="timescaledb",
        settings={"timescaledb.telemetry_level": "off"},
        workers=16,  # The default of `timescaledb.max_background_workers`.
        stays_loaded=True,
        jobs=Jobs("bgw_job", "scheduled = false WHERE scheduled", {"timescaledb.max_background_workers": "0"}),
        remark="Debian has its Apache edition, without compression, continuous aggregates and policies",
    ),
    STATEMENTS: Needs(library=STATEMENTS),
    # Its event triggers make all DDL fail without the library.
    AUDIT: Needs(library=AUDIT, stays_loaded=True),
    CRON: Needs(
        library=CRON,
        # Otherwise a job connects over TCP without a password, and is refused.
        settings={"cron.use_background_workers": "on"},
        database_setting="cron.database_name",
        jobs=Jobs("job", "active = false WHERE active", {"cron.launch_active_jobs": "off"}),
    ),
    # In a database without the extension, AGE 1.5 makes some statements fail.
    "age": Needs(session_library="age"),
    "auto_explain": Needs(library="auto_explain", is_module=True),
    # `postgres/settings.py` has the setting with which it accepts the operator's hashed passwords.
    "credcheck": Needs(library="credcheck", workers=1),
    "decoderbufs": Needs(output_plugin="decoderbufs", is_module=True),
    "documentdb_core": Needs(library="pg_documentdb_core", stays_loaded=True),
    "documentdb": Needs(
        library="pg_documentdb",
        requires=("documentdb_core", CRON),
        # Without a host, libpq takes the server's own socket from PGHOST. The default is `host=localhost`.
        settings={"documentdb.localhost_connection_string": "sslmode=disable"},
        workers=8,  # Its own, and those of its jobs in pg_cron.
        database_setting="documentdb.bg_worker_database_name",
        own_logins=("documentdb_admin_role", "documentdb_readwrite_role", "documentdb_bg_worker_role"),
        stays_loaded=True,
    ),
    "documentdb_extended_rum": Needs(library="pg_documentdb_extended_rum", requires=("documentdb",), stays_loaded=True),
    "pg_hint_plan": Needs(library="pg_hint_plan"),
    "pg_ivm": Needs(library="pg_ivm", stays_loaded=True),
    "pg_partman": Needs(
        library="pg_partman_bgw",
        workers=2,
        databases_setting="pg_partman_bgw.dbname",
        # The worker runs what the table of jobs says, so as a superuser it would give that power to all who may write there.
        owner_setting="pg_partman_bgw.role",
        jobs=Jobs(
            "part_config",
            "automatic_maintenance = 'off' WHERE automatic_maintenance = 'on'",
            {"pg_partman_bgw.dbname": ""},
            is_cached=False,
        ),
    ),
    "pg_qualstats": Needs(library="pg_qualstats"),
    "pg_rewrite": Needs(library="pg_rewrite", output_plugin="pg_rewrite", workers=1),
    "pg_show_plans": Needs(library="pg_show_plans"),
    "pg_squeeze": Needs(
        library="pg_squeeze",
        output_plugin="pg_squeeze",
        settings={"squeeze.worker_role": "postgres"},
        workers=4,
        autostart_setting="squeeze.worker_autostart",
        after_creation="SELECT squeeze.start_worker()",
    ),
    "pg_stat_kcache": Needs(library="pg_stat_kcache", requires=(STATEMENTS,)),
    "pg_stat_log": Needs(library="pg_stat_log"),
    "pg_stat_plans": Needs(library="pg_stat_plans"),
    "pg_textsearch": Needs(library="pg_textsearch", stays_loaded=True),
    "pg_wait_sampling": Needs(library="pg_wait_sampling", workers=1),
    "pgauditlogtofile": Needs(library="pgauditlogtofile", requires=(AUDIT,), workers=1),
    "pgextwlist": Needs(session_library="pgextwlist", is_module=True),
    "pglogical": Needs(
        library="pglogical",
        output_plugin="pglogical_output",
        workers=8,  # A supervisor, and one for each database and subscription.
        stays_loaded=True,
        jobs=Jobs(
            "subscription",
            "sub_enabled = false WHERE sub_enabled",
            # It has no switch of its own.
            {"max_worker_processes": "0"},
            # Dropping a subscription drops its slot at the provider, which the original still needs.
            detach="sub_enabled = false, sub_slot_name = 'detached_' || sub_id",
        ),
    ),
    "pglogical_ticker": Needs(
        library="pglogical_ticker", requires=("pglogical",), workers=1, database_setting="pglogical_ticker.database"
    ),
    "pgnodemx": Needs(library="pgnodemx"),
    "pgsentinel": Needs(library="pgsentinel", requires=(STATEMENTS,), workers=1, database_setting="pgsentinel.db_name"),
    "pgtt": Needs(session_library="pgtt"),
    "pldbgapi": Needs(library="plugin_debugger"),
    "plprofiler": Needs(library="plprofiler"),
    "powa": Needs(library="powa", requires=(STATEMENTS,), workers=1, database_setting="powa.database"),
    "set_user": Needs(library="set_user"),
    "wal2json": Needs(output_plugin="wal2json", is_module=True),
    # These are refused.
    "bgw_replstatus": Needs(
        is_module=True, refused="no endpoint leads to its port; the endpoints already follow the primary"
    ),
    "documentdb_distributed": Needs(refused="it needs Citus, and a lakebase has one writer; use documentdb"),
    "pg_crash": Needs(
        is_module=True, refused="each crash that it causes is a failover; rehearse with the command `drill`"
    ),
    "pg_failover_slots": Needs(
        is_module=True,
        refused="it needs a primary that streams to its replicas; logical slots survive failovers without it",
    ),
    "pgautofailover": Needs(refused="it manages failovers, which the operator does here"),
    "pgfincore": Needs(refused="it maps the files of tables into memory, and those have only the cached pages"),
    "repmgr": Needs(refused="it manages replicas and failovers, which the operator does here"),
}
_NOTHING = Needs()


def needs_of(extension: str) -> Needs:
    """Returns the table's entry, or one without needs."""
    return NEEDS.get(extension, _NOTHING)


def with_required(extensions: Iterable[str]) -> list[str]:
    """Returns these extensions, each once and after those that it requires."""
    return list(dict.fromkeys(it for name in extensions for it in (*with_required(needs_of(name).requires), name)))


def how_to_install(extension: str, major: int, *, option: str = "") -> str:
    """Returns what a person can do about a missing extension; empty if Debian has none of that name."""
    if not (package_of(extension, major) or package_of_library(extension, major)):
        return ""
    # Whoever shows the text adds the target, with `Commands.with_directory`.
    command = Commands()("extension add", extension, *option.split())
    return f"run `{command}`, or on Kubernetes name it in spec.postgres.extensionImages"
