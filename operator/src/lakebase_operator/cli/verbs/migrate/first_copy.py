"""From an empty database to one that follows the source, and the removal of that again. Each step can be repeated."""

import uuid

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.target import Target
from lakebase_operator.cli.verbs.migrate import access, leftovers, postponed, record, redefined, roles, stream
from lakebase_operator.cli.verbs.migrate.health import Health, check_stream, read_copy
from lakebase_operator.cli.verbs.migrate.obstacles import CONTENTS, Findings
from lakebase_operator.cli.verbs.migrate.record import Baseline, Migration, Step
from lakebase_operator.cli.verbs.migrate.sides import Sides, connected
from lakebase_operator.cli.verbs.migrate.tables import read_tables
from lakebase_operator.postgres.conninfo import conninfo_to_dict
from lakebase_operator.postgres.declare.bootstrap import OWN_SCHEMA
from lakebase_operator.postgres.psql import SETTINGS, Database, Session, identifier, literal
from lakebase_operator.user_messages import CommandFailed

_REPORT_SECONDS = 5
_FAILING_REPORTS_MAX = 4
"""PostgreSQL repeats a failed copy every 5 s. After so many reports with new errors and no new table, a person has to look."""
_RECONNECT_SECONDS = 120
"""Longer than a failover of the lakebase or a restart of the source."""
_COPY_SETTINGS = (
    "role = none",
    "temp_file_limit = -1",
    "default_transaction_isolation = 'read committed'",
    f"{roles.READ_ONLY} = off",
)
"""The database's own defaults for these could fail the build of a key."""
_EXTENSIONS = """
SELECT format('CREATE SCHEMA IF NOT EXISTS %I; CREATE EXTENSION IF NOT EXISTS %I SCHEMA %1$I CASCADE;', nspname, extname)
FROM pg_extension e JOIN pg_namespace n ON n.oid = extnamespace WHERE nspname !~ '^pg_'
UNION ALL SELECT format('CREATE EXTENSION IF NOT EXISTS %I;', extname) FROM pg_extension WHERE extnamespace = 11
"""


def begin(sides: Sides, source: Database, database: str, findings: Findings, now_seconds: float) -> None:
    """Stores the record, before anything else is made on either side."""
    identity, name = sides.target.read_status().identity, str(conninfo_to_dict(source.conninfo)["dbname"])
    earlier, contents = roles.read_properties(sides.control, database), ""
    if earlier is not None:
        with Session(sides.shell, sides.postgres.named(database)) as session:
            own = OWN_SCHEMA if session.holds("to_regnamespace('lakebase') IS NOT NULL") else ""
            contents = "".join([own, *session.texts(_EXTENSIONS)])
    with Session(sides.shell, source) as there:
        theirs = roles.read_properties(there, name)
    assert identity is not None, "the lakebase has a primary"
    assert theirs is not None, "the session was in that database"
    sides.migration = Migration(
        database=database,
        name=f"lakebase_migration_{uuid.uuid4().hex[:12]}",
        lakebase=identity.cluster,
        branch=identity.branch,
        source_conninfo=source.conninfo,
        source_database=name,
        maintenance_database=findings.maintenance_database,
        connection_limit=theirs.connection_limit,
        started_seconds=now_seconds,
        total_bytes=findings.total_bytes,
        earlier_database=earlier.creation(database) if earlier else "",
        earlier_contents=contents,
    )
    if source.password:
        sides.keep_password(source.password)
    sides.advance(Step.PREPARING, baseline=Baseline(access=access.first_baseline(sides)))


def prepare(sides: Sides, person: Person) -> None:
    """Makes the roles, the database and its schema, and subscribes. From then on PostgreSQL copies by itself."""
    migration, control, there = sides.migration, sides.control, sides.there
    person.remark("creating the roles and the schema")
    control.run(f"BEGIN; {roles.role_statements(there, control)} COMMIT")
    theirs = roles.read_properties(there, migration.source_database)
    assert theirs is not None, "the session is in that database"
    if roles.read_properties(control, migration.database) is None:
        control.run(theirs.creation(migration.database))
    if not postponed.has_begun(sides.here):
        _restore_schema(sides)
    stream.publish(there, migration.name, read_tables(there))
    if not stream.is_subscribed(sides.here, migration.name):
        versions = {"origin_tables": redefined.read_versions(there, migration.name)}
        sides.advance(Step.PREPARING, baseline=migration.baseline.model_copy(update=versions))
    person.remark("creating the replication slot, which waits for the source's running transactions")
    stream.create_slot(there, migration.name)
    stream.subscribe(sides.here, migration.name, migration.subscription_conninfo, copies=True)
    sides.advance(Step.COPYING, started_seconds=person.now().timestamp())


def await_copy(target: Target, person: Person, database: str) -> None:
    """Returns when all tables are copied, also through a failover. Other commands may run meanwhile. Raises: CommandFailed."""
    heard_at = person.seconds()
    while True:
        try:
            with connected(target, locks=False) as sides:
                if all(it.database != database for it in record.read_all(sides.control)):
                    problem = "the migration was aborted"
                    break
                sides.choose(database)
                sides.beside_source.run("")
                heard_at = None
                problem = _watch_copy(sides, person)
                break
        except CommandFailed as error:
            heard_at = heard_at or person.seconds()
            if person.seconds() - heard_at > _RECONNECT_SECONDS:
                raise
            person.progress(f"connecting again: {error}")
            _wait(person, 1)
    if problem:
        raise CommandFailed(problem)


def complete(sides: Sides, person: Person) -> None:
    """After the copy: builds the postponed indexes, fills what is not streamed, and gathers statistics."""
    here, there = sides.here, sides.there
    waiting = postponed.statements(here)
    for done, creation in enumerate(waiting):
        person.progress(f"building {len(waiting)} indexes and constraints: {10 * done // len(waiting) * 10} %")
        postponed.make_up(here, creation)
    tables = leftovers.unstreamed(read_tables(there, sides.migration.name), here, with_jobs=False)
    leftovers.copy_leftovers(there, here, tables)
    person.progress("gathering statistics")
    here.run("SET lock_timeout = 0; ANALYZE; SET lock_timeout = '30s'")
    for failure in leftovers.refresh_views(there, here):
        person.remark(failure)
    versions = {"destination_tables": redefined.read_versions(here, sides.migration.name)}
    sides.advance(Step.FOLLOWING, baseline=sides.migration.baseline.model_copy(update=versions))


def remove_copy(sides: Sides, source: Session | None) -> bool:
    """Removes the stream from both sides, and leaves the lakebase's database as it was before: empty, or absent.

    Returns False, and keeps the database, if somebody has filled it in another way.
    """
    migration, control, name = sides.migration, sides.control, identifier(sides.migration.database)
    exists = roles.read_properties(control, migration.database) is not None
    is_ours = not exists or postponed.has_begun(sides.here) or not sides.here.texts(CONTENTS)
    stream.remove(migration.name, source, sides.here if exists else None)
    if is_ours:
        control.run(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")
    else:
        control.run(f"ALTER DATABASE {name} CONNECTION LIMIT -1; ALTER ROLE postgres IN DATABASE {name} RESET ALL")
    if is_ours and migration.earlier_database:
        control.run(migration.earlier_database)
        with Session(sides.shell, sides.postgres.named(migration.database)) as session:
            session.run(migration.earlier_contents)
    sides.forget()
    return is_ours


def _restore_schema(sides: Sides) -> None:
    """The copy would run a user's trigger as the superuser. So owner and rights of the database are postponed, too."""
    migration, control, here, name = sides.migration, sides.control, sides.here, identifier(sides.migration.database)
    defaults = roles.default_statements(sides.there, control, migration.database)
    copying = f"ALTER ROLE postgres IN DATABASE {name}"
    # The limit stays until the move: a pooler would keep the read-only default for all its later clients.
    control.run(f"""
        BEGIN; {defaults} {"".join(f"{copying} SET {it};" for it in _COPY_SETTINGS)}
        ALTER DATABASE {name} OWNER TO postgres; REVOKE ALL ON DATABASE {name} FROM PUBLIC;
        ALTER DATABASE {name} CONNECTION LIMIT 0;
        COMMIT;
        SELECT pg_terminate_backend(pid) FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid
        WHERE datname = {literal(migration.database)} AND NOT rolsuper""")
    script = sides.dump_source()
    here.run(f"BEGIN; SET quote_all_identifiers = off;\n{script}\n{SETTINGS}")
    postponed.leave_out(here)
    afterwards = f"""
        ALTER SUBSCRIPTION {migration.name} SET (run_as_owner = {stream.needs_owners_rights(here)});
        {roles.access_statements(sides.there, migration.source_database, migration.database)}
        {copying} RESET ALL; {defaults}
        ALTER DATABASE {name} SET {roles.READ_ONLY} = on"""
    postponed.add(here, afterwards)
    here.run("COMMIT")


def _watch_copy(sides: Sides, person: Person) -> str:
    """Returns a problem that a person has to solve; empty when the copy is done."""
    failing, last = 0, None
    while True:
        health = Health(sides.migration.database, Step.COPYING)
        found = read_copy(sides, health, person.now().timestamp())
        check_stream(sides, health, found)
        if found is None or health.problems or found.copied_tables == found.tables:
            return "; ".join(health.problems)
        person.progress(f"copied: {health.progress}")
        if last is not None and last.copied_tables < found.copied_tables:
            failing = 0
        elif last is not None and last.copy_errors + last.apply_errors < found.copy_errors + found.apply_errors:
            failing += 1
        if failing >= _FAILING_REPORTS_MAX:
            logs = sides.target.command("logs")
            return (
                f"the copy keeps failing, and `{logs}` shows why: "
                f"fix the cause and run this command again, or run `{sides.command('migrate abort')}`"
            )
        last, until = found, person.seconds() + _REPORT_SECONDS
        while person.seconds() < until and sides.here.holds(
            "EXISTS (SELECT FROM pg_subscription_rel WHERE srsubstate <> 'r')"
        ):
            _wait(person, 0.2)


def _wait(person: Person, seconds: float) -> None:
    until = person.seconds() + seconds
    while person.seconds() < until:
        person.pause()
