"""Runs a statement with a user's rights from a superuser's session, because it may call functions that the user wrote."""

import uuid

from psycopg.sql import SQL, Identifier, Literal

from lakebase_operator.postgres.connection import Connection

# REFRESH runs as the view's owner, and lets no code return to the superuser, as it could after SET ROLE.
_AS_OWNER = """
CREATE SCHEMA {schema};
GRANT USAGE ON SCHEMA {schema} TO {owner};
CREATE FUNCTION {schema}.run() RETURNS void LANGUAGE sql AS {statement};
GRANT EXECUTE ON FUNCTION {schema}.run() TO {owner};
CREATE MATERIALIZED VIEW {schema}.result AS SELECT {schema}.run()::text WITH NO DATA;
ALTER MATERIALIZED VIEW {schema}.result OWNER TO {owner};
REFRESH MATERIALIZED VIEW {schema}.result;
DROP SCHEMA {schema} CASCADE
"""


def run_as(connection: Connection, owner: str, statement: str) -> None:
    """Runs the statement, in the session's transaction or in one of its own. Raises: psycopg.Error."""
    schema = Identifier(f"lakebase_{uuid.uuid4().hex}")
    connection.execute(SQL(_AS_OWNER).format(schema=schema, owner=Identifier(owner), statement=Literal(statement)))
