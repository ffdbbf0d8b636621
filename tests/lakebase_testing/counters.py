"""Uses the extension in `integration/custom_resource_manager.c`, whose pages only its own WAL resource manager can replay."""

from pathlib import Path

from lakebase_testing.documents import TOP
from lakebase_testing.postgres import Connection, compile_extension, value

# The ways to register a block, each with a table of that name. A witness is a second block that the record does not change.
# The last four make changes that are in none of their records.
WAYS = (
    "plain",
    "standard",
    "no_image",
    "will_init",
    "by_number",
    "shared_witness",
    "pinned_witness",
    "generic",
    "builtin_witness",
    "never_logged",
    "logged_once",
    "changed_late",
    "changed_before_generic",
)
_BLOCKS = 40
_FUNCTIONS = (
    "counter_add(regclass, int, bigint, text) returns void",
    "counter_page(regclass, int) returns bytea",
    "scribble(regclass, int) returns void",
    "write_note(text) returns void",
    "write_without_page(regclass, bool, bool) returns void",
)


def compile_counters(directory: Path) -> Path:
    """Returns the library, for `shared_preload_libraries`."""
    library = directory / "counters.so"
    compile_extension(TOP / "tests" / "integration" / "custom_resource_manager.c", library)
    return library


def create_counters(connection: Connection, library: Path) -> None:
    """Creates the functions and the empty tables."""
    for function in _FUNCTIONS:
        connection.execute(f"create function {function} language c as '{library}'".encode())
    for way in WAYS:
        connection.execute(f"create table {way} () with (autovacuum_enabled = off)".encode())


def count(connection: Connection, amount: int) -> None:
    """Changes every page of every table, each by a different amount."""
    for way in WAYS:
        connection.execute(
            "select counter_add(%s::text::regclass, block, block + %s, %s) from generate_series(0, %s::int) block",
            (way, amount, way, _BLOCKS - 1),
        )


def pages(connection: Connection) -> dict[str, object]:
    """A checksum of the pages of each table."""
    checksum = "select md5(string_agg(counter_page('{}', block), '' order by block)) from generate_series(0, {}) block"
    return {way: value(connection, checksum.format(way, _BLOCKS - 1)) for way in WAYS}
