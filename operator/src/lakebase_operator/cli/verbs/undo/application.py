"""The settings with which the application writes a table, on which the functions in its constraints and columns may depend."""

import re
from dataclasses import dataclass

from lakebase_operator.postgres.psql import Session, identifier, literal

# These change what a function computes, but not how the text of a row from a branch is read.
_NAMES = "'search_path', 'TimeZone', 'DateStyle', 'IntervalStyle', 'default_text_search_config'"
# In PostgreSQL's order of precedence. A name with a dot that no library has defined is the application's own.
_SETTINGS = f"""
SELECT DISTINCT ON (lower(name)) lower(name) AS name, value FROM (
  SELECT split_part(entry, '=', 1), substr(entry, strpos(entry, '=') + 1), (setrole = 0)::int * 2 + (setdatabase = 0)::int
    FROM pg_db_role_setting, unnest(setconfig) AS entry
    WHERE setrole IN (0, {{role}}) AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
  UNION ALL SELECT name, setting, 4 FROM pg_file_settings WHERE applied AND name !~ '[.]'
  UNION ALL SELECT name, boot_val, 5 FROM pg_settings WHERE name IN ({_NAMES})
) AS found (name, value, rank)
WHERE lower(name) IN ({_NAMES.lower()})
  OR name ~ '[.]' AND name !~* '^plpgsql[.]' AND lower(name) NOT IN (SELECT lower(name) FROM pg_settings)
ORDER BY lower(name), rank
"""
# The schemas in which a role that lacks the rights of `role` can create objects.
_OPEN_SCHEMAS = """
SELECT nspname FROM pg_namespace n, LATERAL (
  SELECT nspowner UNION SELECT grantee FROM aclexplode(nspacl) WHERE privilege_type = 'CREATE'
) AS creators (creator), pg_database d
WHERE datname = current_database() AND CASE creator
  WHEN 0 THEN true
  WHEN 'pg_database_owner'::regrole THEN NOT pg_has_role(datdba, {role}, 'MEMBER')
  ELSE NOT pg_has_role(creator, {role}, 'MEMBER') END
"""
# A login ignores an invalid value, too. A setting that needs privileges belongs to a library, and not to the application.
_SET = """
BEGIN PERFORM pg_catalog.set_config({name}, {value}, false);
EXCEPTION WHEN insufficient_privilege OR invalid_parameter_value OR invalid_name OR undefined_object OR cant_change_runtime_param
THEN NULL; END;
"""
_PATH_ELEMENT = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')


@dataclass(frozen=True)
class _Setting:
    name: str
    value: str


def application_settings(superuser: Session, role: str, *, trusts_owners: bool) -> str:
    """Returns the statement that gives a session the settings of a role's own logins. role: an expression for its OID.

    A function that another role has put on the path would run with this role's rights. So the path has only schemas in which no
    such role can create objects, unless the user trusts the owners.
    """
    settings = {it.name: it.value for it in superuser.rows(_Setting, _SETTINGS.format(role=role))}
    (user,) = superuser.texts(f"SELECT pg_get_userbyid({role})")
    unsafe = () if trusts_owners else superuser.texts(_OPEN_SCHEMAS.format(role=role))
    # As `::name` cuts a long name, so does the path.
    names = ", ".join(literal(user if it == "$user" else it) for it in _schemas(settings["search_path"]))
    schemas = superuser.texts(f"SELECT unnest(ARRAY[{names}]::name[])")
    path = (identifier(it) for it in schemas if it not in unsafe and it not in ("", "pg_catalog", "pg_temp", "$user"))
    # The path comes first, since it finds the text search configuration.
    del settings["search_path"]
    settings = {"search_path": ", ".join(["pg_catalog", *path, "pg_temp"]), **settings}
    blocks = (_SET.format(name=literal(name), value=literal(value)) for name, value in settings.items())
    return "DO " + literal(f"BEGIN {''.join(blocks)} END")


def _schemas(path: str) -> list[str]:
    """Splits a `search_path`, as PostgreSQL's `SplitIdentifierString` does."""
    return [
        quoted.replace('""', '"') or plain.encode().lower().decode() for quoted, plain in _PATH_ELEMENT.findall(path)
    ]
