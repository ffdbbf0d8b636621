"""Finds what would stop a migration, and what a person should know before it. Changes nothing on either side."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from lakebase_operator.api.extension_needs import how_to_install, needs_of
from lakebase_operator.cli.verbs.migrate import postponed, roles, stream
from lakebase_operator.cli.verbs.migrate.dumps import dump_roles, dump_schema
from lakebase_operator.cli.verbs.migrate.leftovers import LARGE_OBJECTS_MAX, SEQUENCES
from lakebase_operator.cli.verbs.migrate.pause import lasting_sessions
from lakebase_operator.cli.verbs.migrate.tables import USER_SCHEMAS, Table, not_of_extension, read_tables
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.postgres.declare.bootstrap import md5_advice
from lakebase_operator.postgres.psql import SETTINGS, Database, Pooled, Session, identifier, literal, shown
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.resources.preloads import listed_in
from lakebase_operator.user_messages import CommandFailed, names_text, size_text

OLDEST_MAJOR = 13
_SLOTS = 3
"""One for the stream, and one for each of the two tables that are copied at a time."""
_OWN_DATABASES = ("postgres", "template0", "template1")

_SERVER = """
SELECT current_setting('server_version_num')::int / 10000 AS major, current_database() AS database, current_user AS role,
  pg_is_in_recovery() AS is_standby, current_setting('wal_level') AS wal_level,
  current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots) AS free_slots,
  current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication) AS free_senders,
  current_setting('max_slot_wal_keep_size') = '-1' AS keeps_all_wal,
  EXISTS (SELECT FROM pg_roles WHERE CASE rolname WHEN current_user THEN rolsuper OR rolreplication
                                     WHEN 'rds_replication' THEN pg_has_role(oid, 'USAGE') END) AS may_replicate,
  (SELECT pg_has_role(datdba, 'USAGE') FROM pg_database WHERE datname = current_database()) AS owns_database,
  (SELECT count(*) FROM pg_largeobject_metadata) AS large_objects
"""
CONTENTS = f"""
SELECT pg_describe_object(catalog, object, 0) FROM (
  SELECT tableoid, oid FROM pg_class WHERE relnamespace IN {USER_SCHEMAS} AND relkind NOT IN ('i', 'I')
  UNION ALL SELECT tableoid, oid FROM pg_proc WHERE pronamespace IN {USER_SCHEMAS}
  UNION ALL SELECT tableoid, oid FROM pg_type WHERE typnamespace IN {USER_SCHEMAS} AND typtype IN ('d', 'e', 'r')
  UNION ALL SELECT tableoid, oid FROM pg_namespace WHERE oid IN {USER_SCHEMAS} AND nspname <> 'public'
  UNION ALL SELECT 'pg_largeobject'::regclass, oid FROM pg_largeobject_metadata
) AS found (catalog, object) WHERE {not_of_extension("catalog", "object")}
"""
# The copy runs constraints, indexes and generated columns without a search path, and so does REFRESH from PostgreSQL 17 on.
_NEEDING_SEARCH_PATH = rf"""
WITH RECURSIVE run (catalog, object) AS (
  SELECT tableoid, oid FROM pg_class WHERE relkind = 'i' OR (relkind = 'm' AND relispopulated)
  UNION ALL SELECT tableoid, oid FROM pg_constraint WHERE contype = 'c' AND convalidated
  UNION ALL SELECT d.tableoid, d.oid FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
    WHERE attgenerated <> ''
  UNION SELECT used.* FROM run, LATERAL (
    SELECT refclassid, refobjid FROM pg_depend WHERE (classid, objid) = (catalog, object) AND (refclassid = 'pg_proc'::regclass
      OR (refclassid = 'pg_class'::regclass AND (SELECT relkind FROM pg_class WHERE oid = refobjid) = 'v'))
    UNION ALL SELECT tableoid, oid FROM pg_rewrite WHERE catalog = 'pg_class'::regclass AND ev_class = object) AS used)
SELECT p.oid::regprocedure FROM run JOIN pg_proc p ON (p.tableoid, p.oid) = (catalog, object),
  regexp_replace(prosrc, '--[^\n]*|''[^'']*''', ' ', 'g') AS body
WHERE prolang IN (SELECT oid FROM pg_language WHERE lanname IN ('sql', 'plpgsql')) AND pronamespace IN {USER_SCHEMAS}
  AND NOT EXISTS (SELECT FROM unnest(proconfig) AS setting WHERE setting LIKE 'search_path=%')
  AND (EXISTS (SELECT FROM regexp_matches(body, '\m(?:from|join)\s+"?(\w+)(?!"?[\w.(])', 'gi') AS word
               JOIN pg_class ON relname IN (word[1], lower(word[1])) AND relnamespace IN {USER_SCHEMAS})
    OR EXISTS (SELECT FROM regexp_matches(body, '(?<![\w."])"?(\w+)"?\s*\(', 'g') AS word
               JOIN pg_proc ON proname IN (word[1], lower(word[1]))
               GROUP BY proname HAVING bool_and(pronamespace IN {USER_SCHEMAS})))
ORDER BY 1
"""
# What a session gets that has no default of a role or of the database. Those move. Logging is the lakebase's own business.
_SERVER_SETTINGS = """
SELECT name, pg_catalog.current_setting(name) AS value, source <> 'default' AS is_chosen FROM pg_catalog.pg_settings
WHERE context IN ('user', 'superuser') AND source IN ('default', 'configuration file', 'command line', 'environment variable')
  AND name !~ '^(log_|debug_|lc_messages$|max_stack_depth$)'
"""
_UTC = ("UTC", "Etc/UTC", "GMT", "Etc/GMT")
_OBSTACLES = {
    "the functions {} refer to a table or a function without its schema, so they would fail while rows are copied or "
    "materialized views are refreshed: run ALTER FUNCTION … SET search_path on them": _NEEDING_SEARCH_PATH,
    "the source user's {} would cancel the copy of a large table: set it to 0 with ALTER ROLE … SET": """
        SELECT name FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout') AND reset_val <> '0'""",
    "the schema {} is reserved in a lakebase: rename it": """
        SELECT nspname FROM pg_namespace WHERE nspname = 'lakebase_migration' OR (nspname = 'lakebase'
          AND NOT EXISTS (SELECT FROM pg_proc WHERE pronamespace = pg_namespace.oid AND proname = 'wait_lsn'))""",
    "the source's user cannot read the sequences {}: grant it SELECT on them": (
        f"SELECT name FROM ({SEQUENCES}) AS s WHERE NOT is_readable"
    ),
    "the source's user cannot read the large objects owned by {}: make it a member of those roles": """
        SELECT DISTINCT lomowner::regrole FROM pg_largeobject_metadata WHERE NOT pg_has_role(lomowner, 'USAGE')""",
    "the triggers {} are enabled for replicas, and would fire a second time when rows are replicated to the lakebase: "
    "make them ordinary triggers with ALTER TABLE … ENABLE TRIGGER": f"""
        SELECT format('%I on %s', tgname, tgrelid::regclass) FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid
        WHERE tgenabled IN ('A', 'R') AND relnamespace IN {USER_SCHEMAS}""",
}
# A migration's record is a row in the lakebase's database `postgres`. Plugins other than pgoutput decode all tables.
_RECORD_OBSTACLES = {
    "the publications {} in the lakebase's database postgres are FOR ALL TABLES, so they would publish the migration's record "
    "with digests of passwords: replace them with publications that list their tables or schemas": """
        SELECT pubname FROM pg_publication WHERE puballtables ORDER BY 1""",
    "the replication slots {} decode all tables of the lakebase's database postgres, so their consumers would get the "
    "migration's record with digests of passwords: drop these slots first": """
        SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND plugin <> 'pgoutput' ORDER BY 1""",
}
_NOTES = {
    "only this database is migrated, not {}: migrate each one that you need": """
        SELECT datname FROM pg_database
        WHERE NOT datistemplate AND datname NOT IN (current_database(), 'postgres', 'rdsadmin') ORDER BY 1""",
    "the publications {} are not migrated: create them in the lakebase, and resynchronize their subscribers": """
        SELECT pubname FROM pg_publication WHERE pubname !~ '^lakebase_migration_' ORDER BY 1""",
    "the subscriptions {} are not migrated: disable them before `migrate finish`, and create them in the lakebase": """
        SELECT subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid WHERE datname = current_database()""",
    "the tablespaces {} are not migrated: their tables are copied to the default tablespace": """
        SELECT DISTINCT spcname FROM pg_class JOIN pg_tablespace t ON t.oid = reltablespace WHERE spcname <> 'pg_global'""",
    "the security labels of the providers {} are not migrated": "SELECT DISTINCT provider FROM pg_seclabel",
    "user mappings for the servers {} are migrated without their options, such as passwords, "
    "which the source's user cannot read: set the options in the lakebase": """
        SELECT DISTINCT srvname FROM pg_user_mappings WHERE umoptions IS NULL""",
    "the materialized views {} are refreshed, not copied, so their contents may be newer than at the source": """
        SELECT oid::regclass FROM pg_class WHERE relkind = 'm' AND relispopulated""",
    "the event triggers {} may fire when the migration runs CREATE PUBLICATION and DROP PUBLICATION at the source: "
    "make sure that they do not reject those statements": (
        "SELECT evtname FROM pg_event_trigger WHERE evtenabled <> 'D' ORDER BY 1"
    ),
    "the transactions {} are prepared: commit them or roll them back before `migrate finish`": """
        SELECT gid FROM pg_prepared_xacts WHERE database = current_database()""",
}


@dataclass(frozen=True)
class Server:
    """The source, as its user sees it."""

    major: int
    database: str
    role: str
    is_standby: bool
    wal_level: str
    free_slots: int
    free_senders: int
    keeps_all_wal: bool
    may_replicate: bool
    owns_database: bool
    large_objects: int


@dataclass(frozen=True)
class _ServerSetting:
    name: str
    value: str
    is_chosen: bool


@dataclass(frozen=True)
class Findings:
    """Each sentence has its cure."""

    obstacles: list[str]
    notes: list[str]
    maintenance_database: str = ""
    total_bytes: int = 0
    """The size of the tables that are streamed."""


def examine(shell: PrimaryShell, source: Database, lakebase: Database, database: str) -> Findings:
    """Looks at the source, and at the lakebase's database of this name. Raises: CommandFailed if one cannot be reached."""
    try:
        there = Session(shell, source)
    except Pooled as error:
        return Findings([str(error)], [])
    with there, Session(shell, lakebase) as here:
        if obstacle := version_obstacle(there.major, shell.major):
            return Findings([obstacle], [])
        (server,), tables = there.rows(Server, _SERVER), read_tables(there)
        theirs, ours = roles.read_properties(there, server.database), roles.read_properties(here, database)
        assert theirs is not None, "the session is in that database"
        maintenance = _maintenance_database(shell, source, server.database)
        obstacles = [*source_obstacles(server, tables, maintenance), *_listed(there, _OBSTACLES)]
        notes = [*table_notes(server, tables), *_role_notes(there, here, server.database), *_listed(there, _NOTES)]
        obstacles += [*stream.worker_obstacles(here, copies=True), *_listed(here, _RECORD_OBSTACLES)]
        notes += _setting_notes(shell, source, lakebase)
        lacking, unloaded = extension_findings(
            there.texts("SELECT extname FROM pg_extension ORDER BY 1"),
            here.texts("SELECT name FROM pg_available_extensions"),
            "".join(here.texts("SELECT current_setting('shared_preload_libraries')")),
            shell.major,
        )
        obstacles += lacking
        notes += unloaded
        obstacles += _database_obstacles(shell, lakebase, database, theirs, ours)
        if ours is not None and ours.locale != theirs.locale:
            notes.append(
                f"text may sort differently: the source has {theirs.locale}, and {database} has {ours.locale}. "
                "To keep the source's locale, choose a new database name with --database"
            )
        if not obstacles:
            obstacles += _restore_obstacles(shell, there, here, maintenance, database if ours else "template1")
        return Findings(obstacles, notes, maintenance, sum(it.size_bytes for it in tables if not it.why_not_streamed))


def version_obstacle(source: int, lakebase: int) -> str:
    """Empty if a database can move between these majors."""
    if source < OLDEST_MAJOR:
        return f"the source is PostgreSQL {source}, and `migrate` needs {OLDEST_MAJOR} or later: load a dump instead"
    if source > lakebase:
        return (
            f"the source is PostgreSQL {source}, but the lakebase is only PostgreSQL {lakebase}: "
            f"create a lakebase with `majorVersion: {source}`"
        )
    return ""


def extension_findings(
    extensions: Sequence[str], available: Sequence[str], preloaded: str, major: int
) -> tuple[list[str], list[str]]:
    """Returns the obstacles and the notes for the source's extensions. The other arguments describe the lakebase."""
    obstacles: list[str] = []
    notes: list[str] = []
    if missing := [name for name in extensions if name not in available]:
        usual = "install them on the lakebase's machine or in its image, or drop them at the source"
        cures = [f"; for {name}, {cure}" for name in missing if (cure := how_to_install(name, major))]
        obstacles.append(f"the lakebase lacks the extensions {names_text(missing)}: {usual}{''.join(cures)}")
    for name in extensions:
        needs = needs_of(name)
        if needs.library and needs.library not in listed_in(preloaded):
            text = f"the lakebase does not preload {name}: declare it in spec.databases, for the database that is to be filled"
            (obstacles if needs.stays_loaded else notes).append(text)
    return obstacles, notes


def source_obstacles(server: Server, tables: Sequence[Table], maintenance_database: str) -> Iterator[str]:
    """Yields what the source's settings and its user's rights lack."""
    if server.is_standby:
        yield "the source is a standby: give the address of its primary in --from"
    if server.wal_level != "logical":
        yield f"the source has wal_level = {server.wal_level}: set it to logical (RDS: rds.logical_replication), and restart"
    for setting, free in (("max_replication_slots", server.free_slots), ("max_wal_senders", server.free_senders)):
        if free < _SLOTS:
            yield (
                f"the source's {setting} is too low: the copy needs {_SLOTS} in addition to those in use, "
                f"but the setting leaves only {free}: raise it, and restart the source"
            )
    if not server.may_replicate:
        yield (
            f"{server.role} lacks the REPLICATION attribute at the source: "
            f"run ALTER ROLE {identifier(server.role)} REPLICATION (at RDS: GRANT rds_replication)"
        )
    if not server.owns_database:
        yield f"{server.role} does not own the database, and so cannot stop its writes: make it a member of the owner's role"
    if not maintenance_database:
        yield (
            f"{server.role} must connect to a second database of the source server to block writes "
            "during `migrate finish`: allow it to connect to postgres or template1 in pg_hba.conf"
        )
    own = [it for it in tables if not it.is_of_extension]
    if names := [shown(it.name) for it in own if not it.is_owned]:
        yield f"{server.role} does not own the tables {names_text(names)}: make it a member of their owners' roles"
    if names := [shown(it.name) for it in own if it.is_owned and not it.is_readable]:
        yield f"{server.role} cannot read all rows of {names_text(names)}: give it BYPASSRLS, and USAGE on their schemas"
    if server.large_objects > LARGE_OBJECTS_MAX:
        yield (
            f"the source has {server.large_objects:,} large objects, "
            f"and at most {LARGE_OBJECTS_MAX:,} can be migrated: use pg_dump instead"
        )


def table_notes(server: Server, tables: Sequence[Table]) -> Iterator[str]:
    """Yields what makes the pause longer, and what does not move."""
    paused = [it for it in reversed(tables) if it.why_not_streamed and it.is_readable]
    for why in dict.fromkeys(it.why_not_streamed for it in paused):
        names = [f"{shown(it.name)} ({size_text(it.size_bytes)})" for it in paused if it.why_not_streamed == why]
        cure = "; a primary key avoids that" if why.startswith("has no") else ""
        yield (
            f"a table that {why} is not replicated, but copied during `migrate finish`, "
            f"which blocks writes for longer{cure}: {names_text(names)}"
        )
    if server.large_objects:
        yield (
            f"large objects ({server.large_objects:,}) are compared and copied during `migrate finish`, "
            "which blocks writes for longer"
        )
    if names := [shown(it.name) for it in tables if it.is_of_extension and not it.is_readable]:
        yield (
            f"the rows of {names_text(names)} are not migrated, since {server.role} cannot read them all: "
            "insert them in the lakebase yourself"
        )
    if server.keeps_all_wal:
        yield (
            "the source keeps WAL until the lakebase has received it, so its disk can fill up: "
            "watch the migration's status, or set max_slot_wal_keep_size"
        )


def _role_notes(there: Session, here: Session, database: str) -> Iterator[str]:
    present = roles.role_names(here)
    users = [it for it in roles.read_roles(there) if it.can_log_in]
    if names := [it.name for it in users if it.name in present]:
        yield (
            f"the users {names_text(names)} already exist in the lakebase: they keep their passwords in the lakebase, "
            "and do not get those from the source"
        )
    if names := [it.name for it in users if it.name not in present and not it.verifier]:
        yield f"the users {names_text(names)} are migrated without a password: add them to spec.roles, or use ALTER ROLE"
    if advice := md5_advice(
        [it.name for it in users if it.name not in present and (it.verifier or "").startswith("md5")]
    ):
        yield advice
    if names := sorted({it.name for it in roles.read_settings(there, here)[1]}):
        yield f"the per-role or per-database settings for {names_text(names)} stay behind on the source, and are not migrated"
    if why := lasting_sessions(there, database):
        yield why


def _setting_notes(shell: PrimaryShell, source: Database, lakebase: Database) -> Iterator[str]:
    """The time zone counts even if nobody has chosen it. An extension's setting may be a secret, so its value is not shown."""
    found: list[dict[str, _ServerSetting]] = []
    for database in (source, replace(lakebase, conninfo=make_conninfo(lakebase.conninfo, options=""))):
        with Session(shell, database) as session:
            session.run("RESET ALL")
            found.append({it.name: it for it in session.rows(_ServerSetting, _SERVER_SETTINGS)})
    theirs, ours = found
    differing = [
        it.name if "." in it.name else f"{it.name} = {literal(it.value)}"
        for it in theirs.values()
        if (it.is_chosen or it.name == "TimeZone")
        and (here := ours.get(it.name)) is not None
        and here.value != it.value
        and not (here.value in _UTC and it.value in _UTC)
    ]
    if differing:
        yield (
            "the source server's settings are not migrated, "
            f"so add those that you need to spec.postgres.parameters: {', '.join(differing)}"
        )


def _restore_obstacles(
    shell: PrimaryShell, there: Session, here: Session, maintenance: str, database: str
) -> Iterator[str]:
    """Does in a database of the lakebase what `start` would do, and rolls it back."""
    try:
        script = dump_schema(shell, there.database)
        dump_roles(shell, there.database.named(maintenance))
    except CommandFailed as error:
        yield f"the schema or the roles cannot be dumped from {error}"
        return
    with Session(shell, here.database.named(database)) as trial:
        creation, defaults = roles.role_statements(there, here), roles.default_statements(there, here, database)
        try:
            trial.run(f"BEGIN; {creation} {defaults}\n{script}\n{SETTINGS}")
            postponed.leave_out(trial)
            trial.run("ROLLBACK")
        except CommandFailed as error:
            if "max_locks_per_transaction" in str(error):
                yield "the schema needs more locks: raise max_locks_per_transaction in the lakebase's spec.postgres.parameters"
            else:
                yield f"the schema cannot be created in {error}: change or drop that object at the source"


def _database_obstacles(
    shell: PrimaryShell, lakebase: Database, name: str, theirs: roles.Properties, ours: roles.Properties | None
) -> Iterator[str]:
    if name in _OWN_DATABASES:
        yield f"the database {name} is reserved in a lakebase: choose another name with --database"
    elif ours is None:
        options = f"lc_collate = {literal(theirs.collation)}, lc_ctype = {literal(theirs.character_type)}"
        if theirs.encoding == "UTF8" and _trial(shell, lakebase, f"CREATE COLLATION pg_temp.tried ({options});"):
            yield (
                f"the lakebase lacks the locale {theirs.collation}: add it to the machine or the image, "
                f"or create the database {name} with another locale first"
            )
    else:
        with Session(shell, lakebase.named(name)) as session:
            if found := [shown(it) for it in session.texts(CONTENTS)]:
                yield (
                    f"the lakebase's database {name} is not empty ({names_text(found)}): "
                    "choose another database with --database"
                )
        if ours.encoding != theirs.encoding:
            yield (
                f"{name} has the encoding {ours.encoding}, but the source has {theirs.encoding}: "
                "choose a new database name with --database"
            )


def _maintenance_database(shell: PrimaryShell, source: Database, moving: str) -> str:
    for name in ("postgres", "template1"):
        # The caller reports that none admits the user.
        with suppress(CommandFailed):
            if name != moving:
                Session(shell, source.named(name)).close()
                return name
    return ""


def _listed(session: Session, queries: dict[str, str]) -> Iterator[str]:
    for sentence, query in queries.items():
        if names := session.texts(query):
            yield sentence.format(names_text([shown(it) for it in names]))


def _trial(shell: PrimaryShell, database: Database, statements: str) -> str:
    """Runs statements, and rolls them back; returns their error."""
    with Session(shell, database) as session:
        try:
            session.run(f"BEGIN; {statements}\nROLLBACK")
        except CommandFailed as error:
            return str(error)
    return ""
