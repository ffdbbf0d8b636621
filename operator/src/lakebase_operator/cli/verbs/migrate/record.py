"""What a migration remembers between commands: a row in the lakebase's database `postgres`, as durable as any commit."""

import hashlib
import json
from enum import StrEnum

from pydantic import BaseModel, Field

from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.postgres.psql import Database, Session, literal
from lakebase_operator.postgres.source_password import password_file
from lakebase_operator.user_messages import CommandFailed

SCHEMA = "lakebase_migration"
_TABLE = f"{SCHEMA}.migrations"
_LOCK = "hashtext('lakebase migrate')"


class Step(StrEnum):
    """In the order in which they are taken."""

    PREPARING = "preparing"
    COPYING = "copying"
    FOLLOWING = "following"
    COMPARED = "compared"
    """Writes are paused and both sides are equal. Only the source knows whether the move has happened (`pause.py`)."""
    MOVED = "moved"
    OPEN = "open"
    """The lakebase takes writes; the source is yet to be tidied."""
    KEEPING = "keeping the source current"
    COMPARED_BACK = "compared for the way back"
    MOVED_BACK = "moved back"
    OPEN_BACK = "open at the source"


class AccessBaseline(BaseModel):
    """Roles, and the database's rights and defaults, at the beginning of a stream (`access.py`). Values are digests."""

    accepted: set[str]
    """The differences between the two sides that may stay."""
    origin: dict[str, str]
    roles: set[str]
    """Those that the origin was seen to have."""
    own_roles: set[str] = set()
    """Those that the destination had at the beginning."""
    passwords: dict[str, set[str]]
    """Those that each role was seen to have at the origin."""


class Baseline(BaseModel):
    """What later changes are measured against, for one direction."""

    access: AccessBaseline | None = None
    origin_tables: dict[str, str] = {}
    destination_tables: dict[str, str] = {}
    """The version of each table's definition when its rows were last known to be equal (`redefined.py`)."""


class Migration(BaseModel):
    """The move of one database."""

    database: str
    """Its name in the lakebase."""
    name: str = Field(pattern=r"^\w+$")
    """Of the publication, the slot and the subscription."""
    lakebase: str
    """The UUID of the lakebase that began it. A copy of that lakebase must not touch the source."""
    branch: str
    """The UUID of its state then, which a restore changes."""
    source_conninfo: str
    password: str = Field(default="", repr=False, exclude=True)
    """Not stored here, where it would stay in the history, but by the target. Only a record of an earlier release has it."""
    needs_password: bool = False
    source_database: str
    maintenance_database: str
    """Another database of the source: no session may close its own."""
    connection_limit: int
    step: Step = Step.PREPARING
    started_seconds: float
    total_bytes: int
    earlier_database: str
    """The statement that makes the lakebase's empty database again; empty if there was none."""
    earlier_contents: str
    keeps_source: bool = False
    baseline: Baseline = Baseline()
    """Empty in a record of an earlier release, whose tables are therefore all compared whole."""
    baseline_back: Baseline = Baseline()
    verdicts: dict[str, bool] = {}
    """For each object that is dumped in two ways, by a digest of both texts: whether they mean the same (`schema.py`)."""

    @property
    def source(self) -> Database:
        """The database that moves."""
        return Database("the source", self.source_conninfo, self.password)

    @property
    def subscription_conninfo(self) -> str:
        """The connection string for the lakebase's subscription."""
        return make_conninfo(self.source_conninfo, passfile=password_file(self.name) if self.password else None)

    @property
    def name_back(self) -> str:
        """Of the publication, the slot, the subscription and the role of the way back."""
        return f"{self.name}_back"

    @property
    def name_trial(self) -> str:
        """Of the scratch database in which dumps are restored to compare them."""
        return f"{self.name}_trial"


def digest(*values: str | None) -> str:
    """Returns a short text that stands for these values in a record."""
    return hashlib.sha256(json.dumps(values).encode()).hexdigest()[:32]


def lock(session: Session) -> None:
    """Keeps other `migrate` commands out of the session's database, also the last statements of a killed one."""
    try:
        session.run(f"SELECT pg_advisory_lock({_LOCK})")
    except CommandFailed as error:
        if "lock timeout" in str(error):
            raise CommandFailed("another `migrate` command is running: wait for it, or stop it") from error
        raise


def read_all(control: Session) -> list[Migration]:
    """Returns the lakebase's migrations. control: a session in `postgres`."""
    if not control.holds(f"to_regclass('{_TABLE}') IS NOT NULL"):
        return []
    return [Migration.model_validate_json(it) for it in control.texts(f"SELECT record FROM {_TABLE} ORDER BY database")]


def save(control: Session, migration: Migration) -> None:
    """Writes a migration's record."""
    control.run(f"""
        CREATE SCHEMA IF NOT EXISTS {SCHEMA};
        CREATE TABLE IF NOT EXISTS {_TABLE} (database text PRIMARY KEY, record jsonb NOT NULL);
        INSERT INTO {_TABLE} VALUES ({literal(migration.database)}, {literal(migration.model_dump_json())})
        ON CONFLICT (database) DO UPDATE SET record = excluded.record""")


def save_verdicts(control: Session, migration: Migration) -> None:
    """Writes only `verdicts`, which a command may do without the lock."""
    verdicts = literal(json.dumps({"verdicts": migration.verdicts}))
    control.run(f"UPDATE {_TABLE} SET record = record || {verdicts} WHERE database = {literal(migration.database)}")


def forget(control: Session, migration: Migration) -> None:
    """Removes a migration's record, and the table with the last one."""
    # A killed command may have left it.
    control.run(f"DROP DATABASE IF EXISTS {migration.name_trial} WITH (FORCE)")
    control.run(f"BEGIN; DELETE FROM {_TABLE} WHERE database = {literal(migration.database)}")
    control.run("COMMIT" if read_all(control) else f"DROP SCHEMA {SCHEMA} CASCADE; COMMIT")
