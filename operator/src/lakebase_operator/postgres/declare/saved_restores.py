"""Carries out SaveRestores and ReadRestores: the records of restores, as JSON in a setting of the database `template0`.

Only a superuser can change that setting. No client's session has it, and neither dumps nor new databases get a copy.
"""

import asyncio

import psycopg
from psycopg import sql
from pydantic import TypeAdapter, ValidationError

from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.plan.operations.restore.step_types import ReadRestores, SavedRestores, SaveRestores
from lakebase_operator.postgres.connection import DeclarationFailed, session

_RECORDS = TypeAdapter(tuple[RestoreRecord, ...])
_SAVE = sql.SQL("ALTER DATABASE template0 SET lakebase.restores = {}")
_READ = """
SELECT option_value FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase, pg_options_to_table(setconfig)
WHERE datname = 'template0' AND setrole = 0 AND option_name = 'lakebase.restores'
"""


async def keep_restores(where: str, step: SaveRestores | ReadRestores) -> SavedRestores | None:
    """where: libpq's connection string of a superuser, without the database. Raises: DeclarationFailed."""
    try:
        return await asyncio.to_thread(_carry_out, where, step)
    except psycopg.Error as error:
        raise DeclarationFailed(str(error).strip()) from error
    except ValidationError as error:
        text = "they are damaged: ALTER DATABASE template0 RESET lakebase.restores gives them up"
        raise DeclarationFailed(text) from error


def _carry_out(where: str, step: SaveRestores | ReadRestores) -> SavedRestores | None:
    with session(where, "postgres") as connection:
        if isinstance(step, SaveRestores):
            connection.execute(_SAVE.format(_RECORDS.dump_json(step.records, by_alias=True).decode()))
            return None
        row = connection.execute(_READ).fetchone()
        return SavedRestores(() if row is None else _RECORDS.validate_json(str(row[0])))
