"""Finds where the two schemas differ, by what `pg_dump` says of both. Logical replication does not carry DDL.

Equal objects may be dumped differently: by two majors, or after a restore, which changes some parentheses and casts. So a
difference counts only if it remains when the dumps are restored into a scratch database of the lakebase and dumped again.
"""

import re
from collections.abc import Mapping

from lakebase_operator.cli.verbs.migrate import dumps, record, roles
from lakebase_operator.cli.verbs.migrate.record import digest
from lakebase_operator.cli.verbs.migrate.sides import Sides
from lakebase_operator.postgres.psql import Session, identifier, shown

_MAINTAIN_MAJOR = 17
_TABLE_RIGHTS = "SELECT,INSERT,REFERENCES,DELETE,TRIGGER,TRUNCATE,UPDATE"
_NOT_NULL_NAMES_MAJOR = 18
_NOT_NULL_NAME = re.compile(r'CONSTRAINT (?:\w+|(?:"[^"]*")+) (?=NOT NULL)')
_TRIAL_LOCK = "hashtext('lakebase migrate trial')"
# Roles and databases have no readable version of their rows. The pause itself changes the rest of the database's row.
_SHARED_STATE = """
SELECT r::text FROM pg_roles r UNION ALL SELECT m::text FROM pg_auth_members m
UNION ALL SELECT s::text FROM pg_db_role_setting s UNION ALL SELECT d::text FROM pg_shdescription d
UNION ALL SELECT u::text FROM pg_user_mappings u
UNION ALL SELECT ROW(datdba, datacl)::text FROM pg_database WHERE datname = current_database()
"""
# Every catalog, with the column that names the object of a row. Those left out have statistics, data, or what stays behind.
_CATALOGS = """
SELECT format('SELECT xmin::text FROM %s %s', c.oid::regclass, (
  SELECT format('WHERE NOT EXISTS (SELECT FROM passing WHERE object = %s.%I)', relname, attname) FROM pg_attribute
  WHERE attrelid = c.oid AND atttypid = 'oid'::regtype AND (attnum = 1 OR attname = 'objid') ORDER BY attnum DESC LIMIT 1))
FROM pg_class c WHERE relnamespace = 'pg_catalog'::regnamespace AND relkind = 'r' AND has_table_privilege(c.oid, 'SELECT')
  AND (NOT relisshared OR relname IN ('pg_authid', 'pg_parameter_acl'))
  AND relname !~ '^pg_(class|statistic|statistic_ext_data|largeobject.*|publication.*|subscription.*)$'
"""
# Temporary objects come and go, and TRUNCATE, VACUUM and REFRESH change how a relation is stored. None of that is in a dump.
_FINGERPRINT = """
WITH RECURSIVE passing (object) AS (
  SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_(toast_)?temp_' UNION SELECT oid FROM pg_class WHERE relkind = 't'
  UNION SELECT objid FROM pg_depend JOIN passing ON refobjid = object)
SELECT count(*) || ' ' || sum(hashtextextended(state COLLATE "C", 0)) FROM (
  SELECT (to_jsonb(c) - ARRAY['relfilenode', 'reltoastrelid', 'relpages', 'reltuples', 'relallvisible', 'relallfrozen',
    'relfrozenxid', 'relminmxid', 'relhasindex', 'relhasrules', 'relhastriggers', 'relhassubclass', 'relispopulated'])::text
    || coalesce((SELECT reloptions::text FROM pg_class WHERE oid = c.reltoastrelid), '')
  FROM pg_class c WHERE NOT EXISTS (SELECT FROM passing WHERE object = c.oid)
  UNION ALL {states}
) AS states (state)
"""


def fingerprints(*sessions: Session) -> list[str]:
    """Returns for each side a text that changes with every change of its schema, rights or roles. Far cheaper than a dump."""
    for session in sessions:
        session.send(_FINGERPRINT.format(states=" UNION ALL ".join([_SHARED_STATE, *session.texts(_CATALOGS)])))
    return [line for session in sessions for line in session.receive()]


def differences(sides: Sides, *, trusts_verdicts: bool) -> list[str]:
    """Names the objects that the two sides do not have alike. Raises: CommandFailed.

    trusts_verdicts: takes an earlier finding that two texts differ for good. That two are equivalent is always taken.
    """
    migration = sides.migration
    scripts = sides.dump_source(), dumps.dump_schema(sides.shell, sides.postgres.named(migration.database))
    major = sides.there.major
    theirs, ours = (comparable(dumps.split_entries(it), major) for it in scripts)
    keys = {
        name: digest(name, theirs.get(name), ours.get(name))
        for name in sorted({*theirs, *ours})
        if theirs.get(name) != ours.get(name)
        and not _is_expected(name, theirs.get(name), ours.get(name), migration.earlier_contents)
    }
    known = {key: is_same for key, is_same in migration.verdicts.items() if is_same or trusts_verdicts}
    forms = {name: ({theirs.get(name)}, {ours.get(name)}) for name, key in keys.items() if key not in known}
    for side, script in enumerate(scripts):
        if all(a & b for a, b in forms.values()):
            break
        again, failed = _restored(sides, script)
        entries = comparable(dumps.split_entries(again), major)
        for name in forms.keys() - failed:
            forms[name][side].add(entries.get(name))
    verdicts = {
        key: known[key] if key in known else bool(forms[name][0] & forms[name][1]) for name, key in keys.items()
    }
    if verdicts != migration.verdicts:
        sides.migration = migration.model_copy(update={"verdicts": verdicts})
        record.save_verdicts(sides.control, sides.migration)
    return [shown(name) for name, key in keys.items() if not verdicts[key]]


def comparable(entries: Mapping[str, str], source_major: int) -> dict[str, str]:
    """Removes from a dump's entries what the same DDL gives only in the lakebase, since the source's major lacks it."""
    found: dict[str, str] = {}
    for name, text in entries.items():
        if source_major < _MAINTAIN_MAJOR and name.startswith(("rights on", "default privileges")):
            if rights := _without_maintain(text):
                found[name] = rights
        elif source_major < _NOT_NULL_NAMES_MAJOR and name.startswith(("table ", "foreign table ", "domain ")):
            found[name] = _NOT_NULL_NAME.sub("", text)
        else:
            found[name] = text
    return found


def _without_maintain(rights: str) -> str:
    """The other seven rights on a table are then all. An owner who has lost and regained all has what it had by default."""
    text = re.sub(r",MAINTAIN\b|\bMAINTAIN,", "", rights).replace(_TABLE_RIGHTS, "ALL")
    lines = [it for it in text.splitlines() if it and not re.search(r"(GRANT|REVOKE) MAINTAIN ON ", it)]
    undone: set[str] = set()
    for line in lines:
        grant = re.sub(r"REVOKE ALL (.*) FROM ", r"GRANT ALL \1 TO ", line)
        if grant != line and grant in lines:
            undone |= {line, grant}
    return "\n".join(sorted(it for it in lines if it not in undone))


def _is_expected(name: str, theirs: str | None, ours: str | None, earlier_contents: str) -> bool:
    """The lakebase's database may have had extensions before, and a mapping's options may be hidden from the source's user."""
    if theirs is not None:
        return name.startswith("user mapping") and ours is not None and "OPTIONS" not in theirs
    found = re.fullmatch(r"(?:comment on )?(extension|schema) (.*)", shown(name))
    if found is None:
        return False
    quoted = identifier(found[2].strip('"'))
    return f"{found[1].upper()} IF NOT EXISTS {quoted}" in earlier_contents


def _restored(sides: Sides, script: str) -> tuple[str, set[str]]:
    """Returns the dump of a restored dump, and the entries that could not be restored."""
    control, name = sides.control, sides.migration.name_trial
    properties = roles.read_properties(control, sides.migration.database)
    assert properties is not None, "it was just dumped"
    dropping = f"DROP DATABASE IF EXISTS {name} WITH (FORCE)"
    control.run(f"""
        SET lock_timeout = 0; SELECT pg_advisory_lock({_TRIAL_LOCK}); SET lock_timeout = '30s';
        {dropping}; {properties.creation(name)} CONNECTION LIMIT 0""")
    try:
        failed = dumps.restore(sides.shell, sides.postgres.named(name), script)
        return dumps.dump_schema(sides.shell, sides.postgres.named(name)), failed
    finally:
        control.run(f"{dropping}; SELECT pg_advisory_unlock({_TRIAL_LOCK})")
