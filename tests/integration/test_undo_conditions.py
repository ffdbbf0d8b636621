"""Which tables and rows a condition of `revert --where` chooses. Stock PostgreSQL is enough: a copy stands in for the branch."""

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field

import pytest
from psycopg.conninfo import conninfo_to_dict

from lakebase_operator.cli.person import Person
from lakebase_operator.cli.verbs.undo.choices import Choices
from lakebase_operator.cli.verbs.undo.customer import Customer, open_moment, take_back_between
from lakebase_operator.cli.verbs.undo.customer_scope import Prober, find_scope, read_schema
from lakebase_operator.cli.verbs.undo.effect import Effect
from lakebase_operator.cli.verbs.undo.sessions import connect, readable
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed
from lakebase_testing.environment import environment
from lakebase_testing.postgres import StockServer
from lakebase_testing.stock_twin import Side, in_stock, stock_server

TABLES = """
CREATE TABLE tenant (id int PRIMARY KEY, name text);
CREATE TABLE orders (id int PRIMARY KEY, tenant int REFERENCES tenant, code int);
CREATE TABLE lines (of int REFERENCES orders);
CREATE TABLE tags (code text);
CREATE UNLOGGED TABLE cache (tenant int)
"""
# Customer 7 goes back. `labels` and `audit` have no key.
SHOP = """
CREATE TYPE kind AS ENUM ('old');
CREATE TABLE tenants (id int PRIMARY KEY, name text);
CREATE TABLE users (id int PRIMARY KEY, tenant_id int REFERENCES tenants ON DELETE SET NULL);
CREATE TABLE deals (id int PRIMARY KEY, tenant_id int REFERENCES tenants ON DELETE SET NULL);
CREATE TABLE labels (deal int REFERENCES deals, label text);
CREATE TABLE bids (id int PRIMARY KEY, deal int REFERENCES deals, bidder int REFERENCES users, amount int);
CREATE TABLE quotas (tenant_id int, kind kind, name text COLLATE "C", PRIMARY KEY (tenant_id, kind, name));
CREATE TABLE sites (id int PRIMARY KEY, tenant_id int, host text UNIQUE);
CREATE TABLE pages (id int PRIMARY KEY, host text REFERENCES sites (host) ON DELETE CASCADE);
CREATE TABLE tokens (id int PRIMARY KEY, tenant_id int, site int REFERENCES sites ON DELETE CASCADE);
INSERT INTO sites VALUES (1, 7, 'a.example'); INSERT INTO pages VALUES (1, 'a.example'); INSERT INTO tokens VALUES (1, 7, 1);
CREATE TABLE audit (tenant_id int, line text);
CREATE TABLE calls (id int, deal int); CREATE TABLE calls_1 (FOREIGN KEY (deal) REFERENCES deals) INHERITS (calls);
CREATE TABLE paid_calls (price int) INHERITS (calls); CREATE TABLE own_calls (tenant_id int) INHERITS (calls);
CREATE FUNCTION tenant_named(text) RETURNS int STABLE LANGUAGE sql AS 'SELECT id FROM tenants WHERE name = $1';
INSERT INTO tenants VALUES (7, 'acme'), (8, 'other'); INSERT INTO users VALUES (70, 7), (80, 8);
INSERT INTO deals VALUES (71, 7), (81, 8), (1, NULL); INSERT INTO labels SELECT id, 'hot' FROM deals, generate_series(1, 2);
INSERT INTO calls_1 VALUES (1, 71), (2, 81); INSERT INTO paid_calls VALUES (3, 71, 5), (4, 81, 5);
INSERT INTO own_calls VALUES (5, 71, 8), (6, NULL, 7);
INSERT INTO bids VALUES (1, 71, 80, 10), (2, 71, NULL, 10); INSERT INTO audit VALUES (7, 'joined'), (8, 'joined')
"""


@dataclass(frozen=True)
class History:
    """What happens in `SHOP` after the moment."""

    wrong: str
    """Must go back."""
    kept: str = "SELECT"
    """Comes first, and must stay."""
    meanwhile: str = "SELECT"
    """Is committed after the command has read the rows, and must stay."""
    conflicts: dict[str, str] = field(default_factory=dict[str, str])
    """A part of the reason, by the table."""
    condition: str = "tenant_id = 7"
    excepted: tuple[str, ...] = ()
    takes_shared: bool = False


HISTORIES = {
    "rows without a key are not doubled when their parent has lost its customer": History(
        "DELETE FROM tenants WHERE id = 7", kept="INSERT INTO labels VALUES (1, 'new')"
    ),
    "nor deleted when their parent has gained one": History("UPDATE deals SET tenant_id = 7 WHERE id = 1"),
    "nor when their table was rewritten": History(
        "UPDATE deals SET tenant_id = 7 WHERE id = 1", kept="CREATE INDEX o ON labels (deal); CLUSTER labels USING o"
    ),
    "nor when their parent comes back from another customer": History(
        "UPDATE deals SET tenant_id = 8 WHERE id = 71", takes_shared=True
    ),
    "nor when a subquery finds the customer at only one moment": History(
        "UPDATE tenants SET name = 'gone' WHERE id = 7",
        condition="tenant_id = (SELECT id FROM tenants WHERE name = 'acme')",
    ),
    "a function of the condition finds its tables": History(
        "UPDATE deals SET tenant_id = NULL WHERE id = 71", condition="tenant_id = tenant_named('acme')"
    ),
    "a key has a label that the past lacks": History(
        "INSERT INTO quotas VALUES (7, 'new', 'disk')", kept="ALTER TYPE kind ADD VALUE 'new'"
    ),
    "a row that has moved to a new child is not doubled": History(
        "DELETE FROM calls WHERE id = 1; INSERT INTO calls_2 VALUES (1, 71); INSERT INTO long_calls VALUES (7, 71, 60)",
        kept="SET ROLE app; CREATE TABLE calls_2 () INHERITS (calls); CREATE TABLE long_calls (minutes int) INHERITS (calls)",
    ),
    "a child with columns of its own goes back with its parent": History(
        "UPDATE paid_calls SET price = 0 WHERE deal = 71",
        kept="UPDATE paid_calls SET price = 6 WHERE deal = 81",
        condition="calls.deal = 71",
    ),
    "but its own condition comes before the foreign key of its parent": History(
        "UPDATE calls SET id = -id WHERE id IN (1, 3, 6)", kept="UPDATE calls SET id = -id WHERE id IN (2, 4, 5)"
    ),
    "a skipped table does not hide the commit of another customer": History(
        "UPDATE bids SET amount = 0 WHERE id = 2",
        kept="UPDATE bids SET amount = 20 WHERE id = 1",
        conflicts={"public.bids": "public.users, which --except skips"},
        excepted=("users",),
    ),
    "nor does a foreign key that is younger than the moment": History(
        "UPDATE bids SET amount = 0 WHERE id = 2",
        kept="ALTER TABLE bids ADD broker int REFERENCES users; INSERT INTO bids VALUES (3, 71, NULL, 30, 80)",
        conflicts={"public.bids": "another customer's row in public.users"},
    ),
    "a row does not come back under another customer's parent": History(
        "DELETE FROM audit WHERE tenant_id = 7",
        kept="DELETE FROM sites; INSERT INTO sites VALUES (1, 8, 'b.example')",
        conflicts={"public.sites": "has moved", "public.pages": "shared or has moved", "public.tokens": "is another"},
    ),
    "nor if the foreign key refers to another index than the key": History(
        "DELETE FROM audit WHERE tenant_id = 7",
        kept="DELETE FROM sites; INSERT INTO sites VALUES (2, 8, 'a.example')",
        conflicts={"public.sites": "has its value", "public.pages": "is another", "public.tokens": "is gone"},
    ),
    "nor if the key is taken while the command runs": History(
        "DELETE FROM audit WHERE tenant_id = 7",
        kept="DELETE FROM sites",
        meanwhile="INSERT INTO sites VALUES (1, 8, 'b.example')",
        conflicts={"public.sites": "has its value", "public.pages": "is gone", "public.tokens": "is another"},
    ),
}


class Interrupter(Person):
    """Commits a statement when the command begins to compare its rows with the present."""

    def __init__(self, side: Side, statement: str) -> None:
        super().__init__(0)
        self.side, self.pending = side, [statement]

    def progress(self, text: str) -> None:
        """Shows nothing."""
        if text.startswith("comparing") and self.pending:
            self.side.run(self.pending.pop())


@pytest.fixture(scope="module")
def server() -> Iterator[StockServer]:
    """Has `TABLES`, and `SHOP` in a database of that name."""
    with stock_server() as server:
        in_stock(server).run(TABLES, "CREATE DATABASE shop OWNER app")
        in_stock(server, "shop").run(f"SET ROLE app; {SHOP}")
        yield server


@pytest.fixture(scope="module")
def shell(server: StockServer) -> PrimaryShell:
    """Leads to the server."""
    where = conninfo_to_dict(server.dsn())
    return PrimaryShell((), None, (), 0, str(environment().postgres_bin), str(where["host"]), str(where["port"]), "")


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
        ("tenant = '\udcff'", "is no condition"),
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


@pytest.mark.parametrize("name", HISTORIES)
def test_only_the_customers_commits_go_back(server: StockServer, shell: PrimaryShell, name: str) -> None:
    """The judge is the past, after it has run the commits that must stay. Regression: each case failed or left wrong rows."""
    history, (past, present) = (HISTORIES[name], (in_stock(server, it) for it in ("past", "present")))
    for copy in ("past", "present"):
        in_stock(server).run(f"DROP DATABASE IF EXISTS {copy}", f"CREATE DATABASE {copy} OWNER app TEMPLATE shop")
    present.run(history.kept, history.wrong)
    customer = Customer((history.condition,), takes_shared=history.takes_shared)
    person = Interrupter(present, history.meanwhile)
    choices = Choices(applies=True, skips_conflicts=True, excepted=history.excepted)

    with ExitStack() as stack:
        then, now = (open_moment(stack, shell, it, it) for it in ("past", "present"))
        outcome = take_back_between(person, Effect(""), "0/1", then, now, customer, choices)

    past.run(history.kept, history.meanwhile)
    assert present.contents() == past.contents()
    reasons = {table.table: it.reason for table in outcome.tables for it in table.conflicting_rows}
    assert reasons.keys() == history.conflicts.keys()
    assert all(part in reasons[table] for table, part in history.conflicts.items())
