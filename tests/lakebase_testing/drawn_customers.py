"""A database that customers share, and random statements of each, for the tests of `revert --to --where`.

A customer's statements read and write only its own rows, so stock PostgreSQL can run them in any order with those of others.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count, islice
from random import Random
from threading import Event

import lakebase as api
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import StockServer, value
from lakebase_testing.stock_twin import Side, in_lakebase, twins
from lakebase_testing.undoing import stored

CUSTOMERS = 5
# `tasks`, `comments`, `badges` and `notes` lack the customer's column. `users` and `projects` refer to each other.
# `plans` is shared. All customers use the same IDs in `invoices` and `seats`.
SCHEMA = f"""
SET ROLE app;
CREATE TABLE plans (code text PRIMARY KEY, price int);
CREATE TABLE tenants (id int PRIMARY KEY, name text, plan text REFERENCES plans);
CREATE TABLE users (
  id int PRIMARY KEY, tenant_id int REFERENCES tenants ON DELETE CASCADE, email text UNIQUE, favorite int, visits int);
CREATE TABLE projects (
  id int PRIMARY KEY, tenant_id int NOT NULL REFERENCES tenants ON DELETE CASCADE, title text,
  lead int REFERENCES users ON DELETE SET NULL);
ALTER TABLE users ADD FOREIGN KEY (favorite) REFERENCES projects ON DELETE SET NULL;
CREATE TABLE tasks (
  id int PRIMARY KEY, project int REFERENCES projects ON DELETE CASCADE, parent int REFERENCES tasks ON DELETE CASCADE,
  assignee int REFERENCES users ON DELETE SET NULL, title text, shout text GENERATED ALWAYS AS (upper(title)) STORED);
CREATE INDEX ON tasks (project); CREATE INDEX ON tasks (parent);
CREATE TABLE comments (task int REFERENCES tasks ON DELETE CASCADE, body text);
CREATE TABLE badges (holder int REFERENCES users ON DELETE CASCADE);
CREATE TABLE events (id int, day int, tenant_id int, payload jsonb, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
CREATE TABLE events_0 PARTITION OF events FOR VALUES IN (0); CREATE TABLE events_1 PARTITION OF events FOR VALUES IN (1);
CREATE TABLE notes (
  id int PRIMARY KEY, event int, day int, FOREIGN KEY (event, day) REFERENCES events ON DELETE CASCADE ON UPDATE CASCADE);
CREATE INDEX ON notes (event, day);
CREATE TABLE invoices (tenant_id int, id int, amount int, PRIMARY KEY (tenant_id, id));
CREATE TABLE seats (LIKE invoices INCLUDING ALL) PARTITION BY LIST (tenant_id);
{"".join(f"CREATE TABLE seats_{n} PARTITION OF seats FOR VALUES IN ({n});" for n in range(1, CUSTOMERS + 1))}
CREATE TABLE audit (tenant_id int, line text);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN INSERT INTO public.audit VALUES (NEW.tenant_id, ''joined''); RETURN NULL; END';
CREATE TRIGGER joined AFTER INSERT ON users FOR EACH ROW EXECUTE FUNCTION audit();
ALTER TABLE projects ENABLE ROW LEVEL SECURITY;
INSERT INTO plans VALUES ('free', 0), ('paid', 9);
INSERT INTO tenants SELECT n, 'Tenant ' || n, 'free' FROM generate_series(1, {CUSTOMERS}) n;
RESET ROLE
"""
LATER_DDL = """
SET ROLE app; CREATE TABLE events_2 PARTITION OF events FOR VALUES IN (2); ALTER TABLE tasks ADD due date;
UPDATE plans SET price = price + 1; RESET ROLE
"""
PLANTED_BUGS = {
    "the condition takes in another customer": ("WHERE (tenant_id = ", "WHERE (tenant_id < 3 OR tenant_id = "),
    "foreign keys are followed only one step": ("WHERE round = 1 ORDER", "WHERE false ORDER"),
    "rows are not matched by their keys": ("k.places = 'chosen'", "false"),
    "unchanged rows without a key are doubled": ("s.key[2]::tid", "NULL::tid"),
    "rows of other customers are not noticed": ("f.place = ", "false AND f.place = "),
    "a row that has moved under its key is lost": ("SELECT unnest('{", "SELECT NULL::tid FROM unnest('{"),
    "children of a moved row go back": ("pg_temp.shared WHERE round = 0", "pg_temp.shared WHERE false"),
}
"""A part of the revert's statements, and what replaces it."""
OF_THE_GUIDE = """
SET LOCAL ROLE app;
CREATE TABLE tenants (id int PRIMARY KEY); CREATE TABLE products (id int PRIMARY KEY);
CREATE TABLE deals (id int PRIMARY KEY, tenant_id int REFERENCES tenants, product int REFERENCES products, amount int);
CREATE TABLE notes (deal int PRIMARY KEY REFERENCES deals);
INSERT INTO tenants VALUES (7), (8); INSERT INTO deals VALUES (71, 7, NULL, 500), (81, 8, NULL, 900)
"""


@dataclass(frozen=True)
class Tangle:
    """Commits that tie a customer's row to another's. Stock PostgreSQL runs them all, and the revert must name a conflict."""

    earlier: str
    later: str
    table: str
    reason: str


def judge_customer(lakebase: LocalLakebase, stock: StockServer, seed: int, *, fails_over: bool) -> None:
    """Returns a customer to a moment. Stock PostgreSQL runs everything but that customer's later transactions, and must agree.

    In two seeds of three, rows are tied to another customer, and each tie must be a named conflict. In the third, the customer is
    deleted altogether.
    """
    random = Random(seed)
    customer, *others = random.sample(range(1, CUSTOMERS + 1), CUSTOMERS)
    tangles = _tangles(customer, others[0]) if seed % 3 < 2 else []

    def drawn(who: int, first_id: int, days: int) -> Iterator[str]:
        return _statements(Random(random.random()), who, first_id, days)

    earlier = [it for who in (customer, *others) for it in islice(drawn(who, 0, 2), 80)]
    earlier += (it.earlier for it in tangles)
    kept = [LATER_DDL, *(it.later for it in tangles)]
    wrong = [
        *islice(drawn(customer, 1000, 3), 40),
        *_mistake(random, customer, spares_tangles=bool(tangles)),
    ]
    streams, has_ended = [drawn(who, 1000, 3) for who in others], Event()

    def write(side: Side, stream: Iterator[str]) -> list[str]:
        done: list[str] = []
        with side.connect() as connection:
            while not has_ended.wait(0.1):
                done.append(next(stream))
                connection.execute(done[-1].encode())
        return done

    with twins(lakebase, stock, "shared", SCHEMA) as (ours, judge):
        ours.run(*earlier)
        with ours.connect() as across:
            # It has begun at the moment, but has not committed.
            across.execute(f"BEGIN; UPDATE tenants SET name = 'late' WHERE id = {customer}".encode())
            ours.run("SELECT pg_logical_emit_message(true, 'flush', '')")
            moment = str(value(across, "SELECT pg_current_wal_flush_lsn()::text"))
            across.execute("COMMIT")
        beside = [it for stream in streams for it in islice(stream, 20)]
        ours.run(*kept, *wrong, *beside)
        if fails_over:
            lakebase.command("failover", "--force")
            ours = in_lakebase(lakebase, "shared")
        database = api.local(stored(lakebase).directory.root)
        with ThreadPoolExecutor() as threads:
            writers = [threads.submit(write, ours, stream) for stream in streams]
            try:
                outcome = database.revert_rows(
                    f"tenant_id = {customer}", to=moment, database="shared", apply=True, skip_conflicts=True
                )
            finally:
                has_ended.set()
        judge.run(*earlier, *kept, *beside, *(it for writer in writers for it in writer.result()))

        assert all(writer.result() for writer in writers), "the others have written"
        found, expected = ours.contents(), judge.contents()
        assert found == expected, f"the rows of {[table for table in expected if found[table] != expected[table]]}"
        named = {(table.table, it.reason) for table in outcome.tables for it in table.conflicting_rows}
        assert named == {(f"public.{it.table}", it.reason) for it in tangles}, f"the conflicts: {named}"
        assert [it.table for it in outcome.other_tables] == ["public.plans"], "the tables that are left out"


def _tangles(ours: int, other: int) -> list[Tangle]:
    """Their rows have negative IDs, which `_statements` leaves alone."""
    return [
        Tangle(
            f"INSERT INTO projects VALUES (-1, {ours}, 'given'); INSERT INTO tasks VALUES (-1, -1); "
            "INSERT INTO comments VALUES (-1, 'old')",
            f"UPDATE projects SET tenant_id = {other} WHERE id = -1; UPDATE comments SET body = 'new' WHERE task = -1",
            "comments",
            "it refers to a row in public.tasks that is shared or has moved",
        ),
        Tangle(
            f"INSERT INTO projects VALUES (-2, {other}, 'taken')",
            f"UPDATE projects SET tenant_id = {ours} WHERE id = -2",
            "projects",
            "it has moved from or to another customer",
        ),
        Tangle(
            f"INSERT INTO projects VALUES (-3, {ours}, 'open'); INSERT INTO users VALUES (-3, {other})",
            "INSERT INTO tasks VALUES (-3, -3, NULL, -3, 'by a guest')",
            "tasks",
            "it refers or referred to another customer's row in public.users",
        ),
        Tangle(
            f"INSERT INTO users VALUES (-4, {ours}, 'wanted')",
            f"DELETE FROM users WHERE id = -4; INSERT INTO users VALUES (-5, {other}, 'wanted')",
            "users",
            "another row has its value in public.users_email_key",
        ),
        Tangle(
            f"INSERT INTO users VALUES (-6, {other})",
            f"INSERT INTO projects VALUES (-6, {ours}, 'liked'); UPDATE users SET favorite = -6 WHERE id = -6",
            "projects",
            "other rows refer to it by users_favorite_fkey",
        ),
        Tangle(
            f"INSERT INTO projects VALUES (-7, {other}, 'renumbered')",
            f"UPDATE projects SET id = -17, tenant_id = {ours} WHERE id = -7",
            "projects",
            "it has moved from or to another customer",
        ),
        Tangle(
            f"INSERT INTO audit VALUES ({ours}, 'given')",
            f"UPDATE audit SET tenant_id = {other} WHERE line = 'given'",
            "audit",
            "it has moved from or to another customer",
        ),
        *(
            Tangle(
                f"INSERT INTO {table} VALUES ({source}, {row}, 0)",
                f"UPDATE {table} SET tenant_id = {goal} WHERE id = {row}; UPDATE {table} SET id = id - 10 WHERE id = {row}",
                part,
                "it has moved from or to another customer",
            )
            for table, part in (("invoices", "invoices"), ("seats", f"seats_{ours}"))
            for row, source, goal in ((-1, ours, other), (-2, other, ours))
        ),
    ]


def _statements(random: Random, customer: int, first_id: int, days: int) -> Iterator[str]:
    """Yields a customer's transactions without end. Each round has every kind once. days: the number of partitions."""
    ids = count(customer * 10_000_000 + first_id)

    def own(table: str, columns: str = "id") -> str:
        rows = f"id / 10000000 = {customer} ORDER BY md5(id || '{random.random()}')"
        return f"(SELECT {columns} FROM {table} WHERE {rows} LIMIT 1)"

    while True:
        word, day = random.randrange(10**9), random.randrange(days)
        numbered = random.choice(["invoices", "seats"])
        inserts = [
            f"INSERT INTO users VALUES ({(user := next(ids))}, {customer}, '{user}@example.org', {own('projects')}, 0); "
            f"INSERT INTO badges VALUES ({user})",
            f"INSERT INTO projects VALUES ({next(ids)}, {customer}, 'P{word}', {own('users')})",
            f"INSERT INTO tasks SELECT {next(ids)}, id, NULL, {own('users')}, 'T{word}' FROM {own('projects')} p",
            *(f"INSERT INTO tasks SELECT {next(ids)}, NULL, id, NULL, 'part' FROM {own('tasks')} t" for _ in range(2)),
            f"INSERT INTO comments SELECT id, 'same' FROM {own('tasks')} t, generate_series(1, 2)",
            f"INSERT INTO events VALUES ({next(ids)}, {days - 1}, {customer}, '[{word}]')",
            f"INSERT INTO notes SELECT {next(ids)}, id, day FROM {own('events', 'id, day')} e",
            f"INSERT INTO {numbered} VALUES ({customer}, {word % 6}, {word}) ON CONFLICT DO NOTHING",
        ]
        changes = [
            f"UPDATE tenants SET name = 'N{word}', plan = '{random.choice(['free', 'paid'])}' WHERE id = {customer}",
            f"UPDATE users SET visits = visits + 1, favorite = {own('projects')} WHERE id = {own('users')}",
            f"UPDATE tasks SET title = 'U{word}', assignee = {own('users')} WHERE id = {own('tasks')}",
            f"UPDATE comments SET body = 'C{word}' WHERE task = {own('tasks')}",
            f"UPDATE events SET day = {day} WHERE id = {own('events')}",
            f"DELETE FROM {numbered} WHERE (tenant_id, id) = ({customer}, {day}); "
            f"UPDATE {numbered} SET id = {day} WHERE (tenant_id, id) = ({customer}, {word % 6})",
            *(
                f"DELETE FROM {it} WHERE id = {own(it)}"
                for it in random.sample(["users", "projects", "tasks", "events"], 1)
            ),
        ]
        yield from (*inserts, *random.sample(changes, len(changes)))


def _mistake(random: Random, customer: int, *, spares_tangles: bool) -> list[str]:
    """Returns statements that ruin a customer's rows. One leaves some of its first users without a customer."""
    wrong = [
        f"UPDATE users SET tenant_id = NULL, visits = -1 WHERE id % 3 = 0 AND id - {customer * 10_000_000} BETWEEN 0 AND 99",
        f"DELETE FROM projects WHERE tenant_id = {customer} AND id % 2 = {random.randrange(2)} AND id > 0",
        f"DELETE FROM audit WHERE tenant_id = {customer}",
    ]
    return wrong if spares_tangles else [*wrong, f"DELETE FROM tenants WHERE id = {customer}"]
