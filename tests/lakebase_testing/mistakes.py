"""A shop with everything that makes a transaction hard to take back, and random statements on it.

Each statement touches the rows of one customer. So those for different customers commute, although their rows share blocks.
"""

from random import Random

from psycopg import Connection

CUSTOMERS = 12
TABLES = ("customers", "orders", "items", "events", "audit", "tags", "staging", "notes", "old_notes")

SHOP = f"""
CREATE TABLE customers (id int PRIMARY KEY, name text UNIQUE, spent numeric NOT NULL DEFAULT 0);
CREATE TABLE orders (
  id int PRIMARY KEY, customer int NOT NULL REFERENCES customers ON DELETE CASCADE, amount numeric CHECK (amount >= 0),
  doubled numeric GENERATED ALWAYS AS (amount * 2) STORED, letter text, extra json, weight float8, spot point);
CREATE TABLE items (
  "order" int REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE, line int, "it's; a \\ :name" text[],
  PRIMARY KEY ("order", line) DEFERRABLE);
CREATE TABLE events (id int, day int, customer int REFERENCES customers ON DELETE SET NULL, PRIMARY KEY (id, day))
  PARTITION BY RANGE (day);
CREATE TABLE events_early PARTITION OF events FOR VALUES FROM (0) TO (10);
CREATE TABLE events_late (customer int, day int NOT NULL, id int NOT NULL);
ALTER TABLE events ATTACH PARTITION events_late FOR VALUES FROM (10) TO (20);
CREATE TABLE audit (customer int, what text);
CREATE TABLE tags (customer int, tag text);
CREATE TABLE staging (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, at timestamptz);
CREATE TABLE notes (id int PRIMARY KEY, customer int, note text);
CREATE TABLE old_notes () INHERITS (notes);
CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
  UPDATE customers SET spent = spent + coalesce(NEW.amount, 0) - coalesce(OLD.amount, 0)
    WHERE id = coalesce(NEW.customer, OLD.customer);
  INSERT INTO audit VALUES (coalesce(NEW.customer, OLD.customer), TG_OP);
  RETURN NULL;
END $$;
CREATE TRIGGER book AFTER INSERT OR UPDATE OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION book();
INSERT INTO customers SELECT n, 'customer ' || n FROM generate_series(0, {CUSTOMERS - 1}) n;
INSERT INTO orders (id, customer, amount, letter, extra, weight, spot)
  SELECT n, n % {CUSTOMERS}, n / 4.0, E'a\\tb\\n\\\\.\\n"(,)', '{{"a":  1, "a": 2}}', 1.0 / 3 / (n + 1), point(n, 0.1)
  FROM generate_series(0, 599) n;
UPDATE orders SET letter = (SELECT string_agg(md5((id * n)::text), '') FROM generate_series(1, 400) n) WHERE id < 24;
INSERT INTO items SELECT id, line, ARRAY['', NULL, 'NULL'] FROM orders, generate_series(1, 2) line;
INSERT INTO events SELECT n, n % 20, n % {CUSTOMERS} FROM generate_series(0, 239) n;
INSERT INTO tags SELECT n % {CUSTOMERS}, nullif(n % 5, 0) FROM generate_series(0, 239) n;
INSERT INTO staging (at) SELECT '2020-01-01 00:00:00.000001+00' FROM generate_series(1, 20);
INSERT INTO notes SELECT n, n % {CUSTOMERS}, 'new' FROM generate_series(0, 23) n;
INSERT INTO old_notes SELECT n, n % {CUSTOMERS}, 'old' FROM generate_series(0, 23) n;
"""


def wide_table(name: str, blocks: int) -> str:
    """Returns the statements for a table with one row in each block, none of which is vacuumed. It takes little WAL."""
    return f"""
        CREATE TABLE {name} (id int PRIMARY KEY, v text) WITH (fillfactor = 10, autovacuum_enabled = off);
        INSERT INTO {name} SELECT generate_series(0, {blocks - 1}), repeat('x', 500)
    """


def statements(random: Random, customer: int) -> list[str]:
    """Returns one statement of each kind, in random order."""
    own, number = f"customer = {customer}", random.randrange(1, 10**6)
    some, fresh = f"{own} AND id % 7 = {random.randrange(7)}", (1000 + number) * CUSTOMERS + customer
    found = [
        f"UPDATE orders SET amount = amount + {number} WHERE {some}",
        f"UPDATE orders SET letter = letter || '{number}', weight = weight / 7 WHERE {own} AND id < 24",
        f"UPDATE orders SET id = -id - 1 WHERE {own} AND id % 5 = {random.randrange(5)}",
        f"DELETE FROM orders WHERE {own} AND id % 11 = {random.randrange(11)}",
        f"INSERT INTO orders (id, customer, amount) SELECT {fresh}, id, 1 FROM customers WHERE id = {customer}",
        f'UPDATE items SET line = 3 - line WHERE "order" IN (SELECT id FROM orders WHERE {some})',
        f"UPDATE events SET day = 19 - day WHERE {some}",
        f"UPDATE tags SET tag = '{number}' WHERE {own} AND tag = '{random.randrange(1, 5)}'",
        f"INSERT INTO tags VALUES ({customer}, NULL), ({customer}, NULL)",
        f"UPDATE notes SET note = note || '{number}' WHERE {own}",
        f"UPDATE customers SET name = name || '{number}' WHERE id = {customer}",
    ]
    random.shuffle(found)
    return found


def mistake(random: Random, changed: int, deleted: int) -> list[str]:
    """Returns the statements of one transaction, some of them in subtransactions that are kept or rolled back."""
    found = [*statements(random, changed), f"DELETE FROM customers WHERE id = {deleted}", "TRUNCATE staging"]
    random.shuffle(found)
    rolled_back = f"SAVEPOINT s; DELETE FROM orders WHERE customer = {changed}; ROLLBACK TO s; RELEASE s"
    forms = ("{}", "SAVEPOINT s; {}; RELEASE s", f"{rolled_back}; {{}}")
    return [random.choice(forms).format(statement) for statement in found]


def contents(connection: Connection) -> dict[str, list[str]]:
    """Returns the rows of all tables as text."""
    connection.execute("SET TimeZone = 'UTC'")
    return {
        table: sorted(row[0] for row in connection.execute(f"SELECT t::text FROM {table} t".encode()))
        for table in TABLES
    }
