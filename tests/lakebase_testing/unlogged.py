"""An unlogged table with a sequence, TOAST, and an index of every access method."""

from lakebase_testing.postgres import Connection, number

# For each access method: the indexed column, and a condition that only the row with the id 77 meets.
_INDEXES = {
    "btree": ("id", "id = 77"),
    "hash": ("name", "name = '77'"),
    "gin": ("tags", "tags @> '{77}'"),
    "gist": ("span", "span @> 77"),
    "spgist": ("place", "place ~= '(77,77)'"),
    "brin": ("ranged", "ranged = 77"),
    "bloom": ("hashed", "hashed = 77"),
}


def create_unlogged(connection: Connection, table: str) -> None:
    """Creates the table, without rows."""
    connection.execute("create extension if not exists bloom")
    columns = "id serial, name text, tags int[], span int4range, place point, ranged int, hashed int"
    connection.execute(f"create unlogged table {table} ({columns})".encode())
    for method, (column, _) in _INDEXES.items():
        connection.execute(f"create index {table}_{method} on {table} using {method} ({column})".encode())


def fill_unlogged(connection: Connection, table: str, rows: int) -> None:
    """Inserts rows, whose ids the sequence gives."""
    values = "i, array[i], int4range(i, i + 1), point(i, i), i, i"
    columns = "name, tags, span, place, ranged, hashed"
    connection.execute(f"insert into {table} ({columns}) select {values} from generate_series(1, {rows}) i".encode())


def assert_indexes_find_the_row(connection: Connection, table: str) -> None:
    """Looks a row up through each index. The table must have been filled once, and its sequence must have begun at 1."""
    connection.execute("set enable_seqscan = off")
    for method, (_, condition) in _INDEXES.items():
        query = f"select id from {table} where {condition}"
        assert f"{table}_{method}" in str(connection.execute(f"explain {query}".encode()).fetchall())
        assert number(connection, query) == 77, method
