"""Random changes of a lakebase's roles, databases and settings, by manifest and by SQL, and a dump that judges their survival."""

import copy
import random
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field

import psycopg

from lakebase_testing.local import LocalLakebase, superuser_dsn

ROLES = ("intern", "Zoë's role", "clerk", "former")
DATABASES = ("reports", "old books")
_EXTENSIONS = ("citext", "pg_trgm")
PARAMETERS = ("work_mem", "temp_buffers", "maintenance_work_mem")
_ATTRIBUTES = ("LOGIN", "NOLOGIN", "CREATEDB", "NOCREATEDB", "CONNECTION LIMIT 3", "PASSWORD NULL", "PASSWORD 'by SQL'")

Keys = dict[str, object]


@dataclass
class Declared:
    """The parts of a manifest that a standby should have alike."""

    roles: dict[str, Keys] = field(default_factory=dict[str, Keys])
    databases: dict[str, Keys] = field(default_factory=dict[str, Keys])
    parameters: dict[str, str] = field(default_factory=dict[str, str])
    hba: tuple[str, ...] = ()

    def changed(self, draw: random.Random, count: int) -> Declared:
        """Returns a copy with this many random changes, none of which can fail."""
        new = copy.deepcopy(self)
        for _ in range(count):
            role, database = draw.choice(ROLES), draw.choice(DATABASES)
            match draw.randrange(10):
                case 0 | 1 | 2:
                    new.roles[role] = {key: draw.random() < 0.5 for key in ("login", "createdb")}
                    new.roles[role] |= draw.choice(
                        ({}, {"inRoles": ["pg_monitor"]}, {"passwordSecret": {"name": "any"}})
                    )
                case 3:
                    new.roles[role] = {"ensure": "absent"}
                case 4 | 5:
                    extensions = [{"name": it, "ensure": draw.choice(("present", "absent"))} for it in _EXTENSIONS]
                    new.databases[database] = {"owner": draw.choice(("app", "postgres")), "extensions": extensions}
                case 6:
                    new.databases[database] = {"ensure": "absent"}
                case 7:
                    new.roles.pop(role, None)
                    new.databases.pop(database, None)
                case 8:
                    new.parameters[draw.choice(PARAMETERS)] = f"{draw.randrange(9, 99)}MB"
                case _:
                    new.hba = (f"host all banned{draw.randrange(99)} all reject",)
        return new

    def write(self, lakebase: LocalLakebase) -> None:
        """Puts these parts into the lakebase's manifest."""
        lakebase.change(
            roles=[{"name": name, **keys} for name, keys in self.roles.items()],
            databases=[{"name": name, **keys} for name, keys in self.databases.items()],
            postgres={"parameters": self.parameters, "hba": list(self.hba)},
        )

    def differing_entries(self, other: Declared) -> Iterator[str]:
        """Yields a regular expression for each role and database that the two do not declare alike."""
        yield from (f"role {it}" for it in ROLES if self.roles.get(it) != other.roles.get(it))
        for name in DATABASES:
            if self.databases.get(name) != other.databases.get(name):
                yield rf"(database|extension \w+ in) {name}"


def run_sql(lakebase: LocalLakebase, database: str, *statements: str) -> list[tuple[object, ...]]:
    """Runs statements as the superuser, and returns the rows of the last."""
    with psycopg.connect(
        superuser_dsn(lakebase.directory, lakebase.status().primary, database), autocommit=True
    ) as session:
        cursor = [session.execute(it.encode()) for it in statements][-1]
        return cursor.fetchall() if cursor.description else []


def change_by_sql(lakebase: LocalLakebase, draw: random.Random, count: int) -> None:
    """Runs random statements until this many have succeeded."""
    done = 0
    while done < count:
        role, other, extension = draw.choice(ROLES), draw.choice(DATABASES), draw.choice(_EXTENSIONS)
        present = {str(name) for (name,) in run_sql(lakebase, "postgres", "SELECT datname FROM pg_database")}
        inside, number = other if other in present else "app", draw.randrange(1000)
        database, statement = draw.choice(
            (
                ("postgres", f'CREATE ROLE "{role}" LOGIN'),
                ("postgres", f'DROP ROLE "{role}"'),
                *[("postgres", f'ALTER ROLE "{role}" {draw.choice(_ATTRIBUTES)}')] * 3,
                ("postgres", f'GRANT pg_read_all_data TO "{role}"'),
                ("postgres", f'REVOKE pg_monitor FROM "{role}"'),
                ("postgres", f'CREATE DATABASE "{other}"'),
                ("postgres", f'DROP DATABASE "{other}"'),
                ("postgres", f'ALTER DATABASE "{other}" CONNECTION LIMIT {number + 9}'),
                ("postgres", f'ALTER DATABASE "{other}" OWNER TO app'),
                (inside, f"CREATE EXTENSION {extension}"),
                (inside, f"DROP EXTENSION {extension}"),
                (inside, f"CREATE TABLE t{number} AS SELECT generate_series(1, 50)"),
                (inside, f"CREATE UNLOGGED TABLE u{number} (id serial); INSERT INTO u{number} DEFAULT VALUES"),
            )
        )
        # The object may exist already, or not any more.
        with suppress(psycopg.ProgrammingError):
            run_sql(lakebase, database, statement)
            done += 1


def dump_all(lakebase: LocalLakebase) -> dict[str, str]:
    """Returns the parts of `pg_dumpall` by what they are about, without the operator's schema `lakebase`.

    The key of a table's rows or of a sequence's value is `SCHEMA.NAME in DATABASE`.
    """
    text = lakebase.administer(lakebase.status().primary, "pg_dumpall").stdout
    text = re.sub(r"(?m)^\\(un)?restrict .*\n", "", text)
    shared, *rest = re.split(r'(?m)^-- Database "(.*)" dump$', text)
    parts = {"roles": shared}
    for database, dump in zip(rest[::2], rest[1::2], strict=True):
        for part in re.split(r"(?m)^--\n(?=-- (?:Data for )?Name: |-- PostgreSQL database dump complete)", dump):
            title = part.partition("\n")[0]
            data = re.search(r"Name: (\S+); Type: (?:TABLE DATA|SEQUENCE SET); Schema: (\w+)", title)
            if "lakebase" not in title:
                key = f"{data[2]}.{data[1]} in {database}" if data else f"{database}: {title}"
                parts[key] = parts.get(key, "") + part
    return parts
