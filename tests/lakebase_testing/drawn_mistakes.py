"""Random schemas, each with a mistake and with later writes. Knows nothing about servers: see `stock_twin.py`.

Every part of a mistake has rows of its own, so the parts and their later writes do not affect each other.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

_PAGILA = Path(__file__).with_name("pagila")
# A database's owner may set these, or have a superuser set them, for all sessions.
_SETTINGS = (
    "DateStyle = 'SQL, DMY'",
    "TimeZone = 'Asia/Kathmandu'",
    "IntervalStyle = sql_standard",
    "extra_float_digits = -3",
    "bytea_output = escape",
    "array_nulls = off",
    "xmloption = document",
    "transform_null_equals = on",
    "standard_conforming_strings = off",
    "default_transaction_isolation = serializable",
    "default_transaction_read_only = on",
    "statement_timeout = 1",
    "local_preload_libraries = missing",
    "enable_tidscan = off",
)
_COLUMNS = """
id int PRIMARY KEY, parent int, status text, position int, email text, is_deleted bool, during int4range, word text,
at timestamptz, ratio float8, span interval, raw bytea, tags text[], page xml
"""
_VALUES = """
n, n, 'paid', n / 2 + n / 20, n || '@example.org', false, int4range(n, n + 2), 'wörd ' || n,
timestamptz '2020-03-04 05:06:07.000008+00' + n * interval '1 day', 1.0 / 3 / (n + 1), interval '-1 year 2 days -3 hours',
decode('005c27ff', 'hex'), ARRAY['', NULL, 'NULL'], 'text and <b>an element</b>'
"""
_BLOCK_IDS = 20
"""Rows have the even ids. Each part of a mistake changes one block of ids, in a table and in those that refer to it."""
_BLOCKS = 12


@dataclass(frozen=True)
class Part:
    """A statement of the mistake, and what later transactions do to its rows."""

    wrong: str
    later: Sequence[str] = ()
    """If they write the same rows, they overwrite every value that the mistake has changed."""
    kept: Sequence[str] = ()
    """What must stay of the mistake, because the later statements would fail without it."""
    conflicts: bool = False


@dataclass(frozen=True)
class Draw:
    """A database and its history."""

    schema: str
    """Statements that also insert the rows."""
    settings: Sequence[str]
    publication: str
    """What follows FOR in CREATE PUBLICATION; empty for none."""
    parts: Sequence[Part]
    last_write: str
    """It follows the revert, and does not touch the mistake's rows."""
    dropped: str
    """A table for a second mistake."""


@dataclass(frozen=True)
class _Table:
    name: str
    leaves: Sequence[str]
    features: frozenset[str]


def pagila(random: Random) -> Draw:
    """Returns the sample database as it is shipped, with its triggers, partitions and a materialized view without data."""
    film, customer = random.randrange(1, 24), random.randrange(1, 10)
    of_films = [
        _overwritten("film", "film_id", "rental_rate", ("0.99", "2.99"), range(1, 26), film),
        Part("UPDATE film SET title = lower(title), special_features = NULL WHERE film_id > 40"),
        Part(f"DELETE FROM film_actor WHERE actor_id % 3 = {random.randrange(3)}"),
        Part("UPDATE category SET category_id = category_id + 100"),
    ]
    of_customers = [
        _overwritten("customer", "customer_id", "active", ("0", "2"), range(1, 12), customer),
        Part("DELETE FROM payment WHERE customer_id > 30; DELETE FROM rental WHERE customer_id > 30"),
        Part("UPDATE payment SET payment_date = payment_date + interval '31 days' WHERE customer_id = 20"),
        Part("UPDATE country SET country_id = -country_id"),
    ]
    others = random.choice([[Part("TRUNCATE country CASCADE")], random.sample(of_customers, 3)])
    return Draw(
        schema="".join((_PAGILA / name).read_text() for name in ("schema.sql", "rows.sql")),
        settings=(),
        publication=random.choice(["", "ALL TABLES"]),
        parts=[of_films[0], *random.sample(of_films[1:], 2), *others],
        last_write="INSERT INTO actor VALUES (99, 'Last', 'Actor')",
        dropped=random.choice(["payment", "payment_p2022_03", "rental", "film", "customer", "store"]),
    )


def generated(random: Random) -> Draw:
    """Returns three tables with random features, and a table without a key."""
    tables = [_table(random, name) for name in ("orders", '"Order Lines"', '"user"')]
    # The application finds this function only by its search_path.
    home = random.choice(["public", "tools"])
    schema = [
        "SET ROLE app; CREATE SCHEMA tools; SET search_path = public, tools",
        f"CREATE FUNCTION {home}.inner_part(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT reverse($1)'",
        "CREATE FUNCTION backwards(text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT inner_part($1)'",
        "CREATE TABLE log (line text); ALTER TABLE log REPLICA IDENTITY FULL; INSERT INTO log VALUES ('old'), ('old')",
    ]
    for number, table in enumerate(tables):
        schema += _creation(random, table, number, tables[number - 1] if number else None)
    # If a table has lost and gained keys, one conflict among them holds back all, so a draw does not have both.
    adds_keys = random.random() < 0.4
    parts = [
        Part("INSERT INTO log VALUES ('new')", ["INSERT INTO log VALUES ('new')"])
        if adds_keys
        else Part("TRUNCATE log", ["INSERT INTO log VALUES ('old')"])
    ]
    blocks = random.sample(range(_BLOCKS), _BLOCKS)
    for table in tables:
        choices = [
            list(_parts(random, table, blocks.pop(), adds_keys=adds_keys)) for _ in range(_BLOCKS // len(tables))
        ]
        kinds = random.sample(range(len(choices[0])), len(choices))
        parts += [some[kind] for some, kind in zip(choices, kinds, strict=True)]
    random.shuffle(parts)
    return Draw(
        schema=";\n".join([*schema, "RESET ROLE"]),
        settings=[*random.sample(_SETTINGS, 6), *(["search_path = public, tools"] if home == "tools" else [])],
        publication=random.choice(
            ["", "ALL TABLES", "ALL TABLES", f"TABLE log, {', '.join(it.name for it in tables)}"]
        ),
        parts=parts,
        last_write="INSERT INTO log VALUES ('last')",
        dropped=random.choice([name for table in tables for name in (table.name, table.leaves[0])]),
    )


def _table(random: Random, name: str) -> _Table:
    names = ("partitions", "generated", "partial", "exclusion", "unique", "foreign key", "view")
    features = frozenset(it for it in names if random.random() < 0.6)
    stem = name.strip('"')
    leaves = [f'"{stem} {it}"' for it in ("low", "high", "rest")] if "partitions" in features else [name]
    return _Table(name, leaves, features)


def _creation(random: Random, table: _Table, number: int, earlier: _Table | None) -> Iterator[str]:
    name, features = table.name, table.features
    computed = ", drow text GENERATED ALWAYS AS (backwards(word)) STORED" if "generated" in features else ""
    if "partitions" in features:
        low, high, rest = table.leaves
        yield f"""
            CREATE TABLE {name} ({_COLUMNS}{computed}) PARTITION BY RANGE (id);
            CREATE TABLE middle_{number} PARTITION OF {name} FOR VALUES FROM (0) TO (160) PARTITION BY RANGE (id);
            CREATE TABLE {low} PARTITION OF middle_{number} FOR VALUES FROM (0) TO (80);
            CREATE TABLE tools.{high} PARTITION OF middle_{number} FOR VALUES FROM (80) TO (160);
            CREATE TABLE {rest} PARTITION OF {name} DEFAULT
        """
    else:
        yield f"CREATE TABLE {name} ({_COLUMNS}{computed})"
    yield f"INSERT INTO {name} SELECT {_VALUES} FROM generate_series(0, {_BLOCKS * _BLOCK_IDS - 1}, 2) n"
    constraints = {
        "partial": "CREATE UNIQUE INDEX ON {} (lower(email)) WHERE NOT is_deleted",
        "exclusion": "ALTER TABLE {} ADD EXCLUDE USING gist (during WITH &&)",
        "unique": "ALTER TABLE {} ADD UNIQUE (position)",
    }
    yield from (form.format(leaf) for it, form in constraints.items() if it in features for leaf in table.leaves)
    if earlier and "foreign key" in features:
        action = random.choice(["CASCADE", "SET NULL"])
        yield f"ALTER TABLE {name} ADD FOREIGN KEY (parent) REFERENCES {earlier.name} ON UPDATE CASCADE ON DELETE {action}"
    if "view" in features:
        data = random.choice(["DATA", "NO DATA"])
        yield f"CREATE MATERIALIZED VIEW report_{number} AS SELECT status, count(*) FROM {name} GROUP BY 1 WITH {data}"


def _parts(random: Random, table: _Table, block: int, *, adds_keys: bool) -> Iterator[Part]:
    """Yields each kind of mistake that the table allows, for one block of ids."""
    name, ids = table.name, range(block * _BLOCK_IDS, (block + 1) * _BLOCK_IDS, 2)
    one, rows = random.choice(ids[:-2]), f"id BETWEEN {ids[0]} AND {ids[-1]}"
    yield _overwritten(name, "id", "status", ("'cancelled'", "'sent'"), ids, one)
    yield Part(f"""
        UPDATE {name} SET word = word || '!', at = at + span, ratio = ratio / 7, span = -span, raw = raw || raw,
          tags = tags[2:], page = '<a/>' WHERE {rows}
    """)
    # Each block's positions follow a gap, so this succeeds from the first row on. Its reverse does only from the last.
    yield Part(f"UPDATE {name} SET position = position - 1 WHERE {rows}")
    hiding = f"UPDATE {name} SET is_deleted = true WHERE"
    taking = f"INSERT INTO {name} (id, email, is_deleted) VALUES ({one + 1}, '{one}@EXAMPLE.org', false)"
    is_partial = "partial" in table.features
    yield Part(f"{hiding} {rows}", [taking], [f"{hiding} id = {one}"] * is_partial, conflicts=is_partial)
    deleting = f"DELETE FROM {name} WHERE"
    if adds_keys:
        yield Part(f"{deleting} {rows}")
        yield Part(f"UPDATE {name} SET id = id + 1000 WHERE {rows}")
        yield Part(f"INSERT INTO {name} (id) SELECT id + 1 FROM {name} WHERE {rows}")
    else:
        again = f"INSERT INTO {name} SELECT {_VALUES} FROM (VALUES ({one})) v (n) ON CONFLICT (id) DO NOTHING"
        yield Part(f"{deleting} {rows}", [again], conflicts=True)
        booking = f"INSERT INTO {name} (id, during) VALUES ({one + 1}, int4range({one}, {one + 1}))"
        excludes = "exclusion" in table.features
        yield Part(f"{deleting} {rows}", [booking], [f"{deleting} id = {one}"] * excludes, conflicts=excludes)


def _overwritten(table: str, key: str, column: str, values: tuple[str, str], ids: range, first: int) -> Part:
    """Returns an UPDATE of too many rows. Of three rows from `first` on, later writers give one the same value, one another
    value, and one both in turn.
    """
    wrong, other = (f"UPDATE {table} SET {column} = {value} WHERE {key}" for value in values)
    second, third = first + ids.step, first + 2 * ids.step
    later = [f"{wrong} = {first}", f"{other} IN ({second}, {third})", f"{wrong} = {third}"]
    return Part(f"{wrong} BETWEEN {ids[0]} AND {ids[-1]}", later, conflicts=True)
