"""Which tables a condition of `revert --where` chooses. Only the catalogs matter, so stock PostgreSQL is enough."""

from collections.abc import Iterator

import pytest
from psycopg.conninfo import conninfo_to_dict

from lakebase_operator.cli.verbs.undo.customer_scope import Prober, find_scope, read_schema
from lakebase_operator.cli.verbs.undo.sessions import connect, readable
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.environment import environment
from lakebase_testing.stock_twin import in_stock, stock_server

TABLES = """
CREATE TABLE tenant (id int PRIMARY KEY, name text);
CREATE TABLE orders (id int PRIMARY KEY, tenant int REFERENCES tenant, code int);
CREATE TABLE lines (of int REFERENCES orders);
CREATE TABLE tags (code text);
CREATE UNLOGGED TABLE cache (tenant int)
"""


@pytest.fixture(scope="module")
def shell() -> Iterator[PrimaryShell]:
    """Leads to a server with `TABLES`."""
    with stock_server() as server:
        in_stock(server).run(TABLES)
        where = conninfo_to_dict(server.dsn())
        yield PrimaryShell((), None, (), 0, str(environment().postgres_bin), str(where["host"]), str(where["port"]), "")


def chosen(shell: PrimaryShell, *conditions: str) -> list[str]:
    """Returns the tables that match or follow. Every other table must be named as left out."""
    with connect(shell, "postgres", "the test") as session:
        schema = read_schema(session)
        scope = find_scope(Prober(session, session, trusts_owners=False), conditions, schema, schema, ())
    names = [schema.tables[root].name for root in scope.roots]
    assert sorted([*names, *scope.left_out]) == sorted(table.name for table in schema.tables.values())
    return [readable(name).removeprefix("public.") for name in names]


@pytest.mark.parametrize(
    ("conditions", "tables"),
    [
        (["tenant IN (SELECT id FROM tenant WHERE name = 'it''s') -- a comment"], ["tenant", "orders", "lines"]),
        (["public.orders.id = 7"], ["orders", "lines"]),
        (["lines.of = 7", "tags.code = 'a'"], ["lines", "tags"]),
    ],
)
def test_condition_chooses_its_tables(shell: PrimaryShell, conditions: list[str], tables: list[str]) -> None:
    """A table with the name of a column is not taken for that column, and an unlogged table has no past."""
    assert chosen(shell, *conditions) == tables


@pytest.mark.parametrize(
    ("condition", "message"),
    [
        ("tenant = 7) OR (true", "is no condition"),
        ("true THEN 1 END; DROP TABLE tags; SELECT CASE WHEN true", "is no condition"),
        ("", "is no condition"),
        ("1 = 1", "names no column"),
        ("tenant_id = 7", r'fits no table of that moment \(column "tenant_id" does not exist'),
        ("code = 7", "public.tags: operator does not exist: .*text.* = integer"),
        ("orders.tenant", "must be type boolean"),
    ],
)
def test_wrong_condition_is_refused_with_its_cause(shell: PrimaryShell, condition: str, message: str) -> None:
    """A text that could leave its parentheses never runs."""
    with pytest.raises(CommandFailed, match=message):
        chosen(shell, condition)
