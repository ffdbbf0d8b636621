"""Each of Debian's extensions passes its own regression suite on a lakebase as it does on stock PostgreSQL, and loses nothing.

`make soak ONLY=soak-extensions` runs all; `LAKEBASE_SOAK=1 pytest tests/extensions -k rum-17` runs one. Each pass is written to
`cli/extension_results.json`, from which `make generate` makes docs/reference/extensions.md.
"""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path

import pytest

from extensions.package_suites import SUITES, Suite
from extensions.server_pair import Pair, Server, Shape
from extensions.suite_runs import all_tests, debian_version, differences, run, source_of
from lakebase_operator.api.debian_packages import PACKAGES
from lakebase_operator.api.extension_needs import needs_of
from lakebase_operator.cli.extension_names import RESULTS, SuiteResult, known
from lakebase_operator.platform.local.added_extensions import VARIABLE
from lakebase_operator.platform.local.extension_fetch import version_of
from lakebase_operator.platform.local.files import locked
from lakebase_testing.environment import environment, fetched_extensions, give_to_postgres, scratch
from lakebase_testing.extension_data import WORKLOADS
from lakebase_testing.postgres import Connection

pytestmark = [pytest.mark.soak(tool="Debian's extensions"), pytest.mark.timeout(3600)]

_CACHE = fetched_extensions().parent
_VARIABLES = {VARIABLE: str(_CACHE / "added")}
# pg_dump leaves out what belongs to an extension, so its tables and the catalogs of its objects are read, too.
# Names have their schema, because a copy lacks the database's search_path.
_TABLES = """
SELECT format('%s.%I', relnamespace::regnamespace, relname), oid >= 16384 FROM pg_class
WHERE relkind IN ('r', 'm') AND relispopulated AND relpersistence = 'p'
  AND (oid >= 16384 OR relname IN ('pg_proc', 'pg_type', 'pg_operator', 'pg_opclass', 'pg_amop', 'pg_extension'))
"""
_METHODS = "SELECT DISTINCT amname FROM pg_class JOIN pg_am am ON am.oid = relam WHERE am.oid >= 16384 AND amtype = 'i'"
# A start on an empty disk skips up to 32 values of a sequence, and each dump has a random token.
_UNSTABLE = re.compile(r"SELECT pg_catalog.setval|\\(un)?restrict")
# Begins the name of a database that was made from another one.
_COPY = "copy_of_"


def names_of(suite: Suite) -> list[str]:
    """The package's extensions that are not refused."""
    return [it.name for it in known(suite.major).values() if it.package == suite.package and not it.refused]


def shape_of(suite: Suite) -> Shape:
    """Only extensions that need settings are declared, so that all other suites share a lakebase."""
    names = (*(names_of(suite) if suite.declared is None else suite.declared), *suite.also)
    declared = tuple(name for name in names if needs_of(name).files)
    return Shape(suite.major, declared, suite.database, tuple(suite.parameters.items()))


_IN_ORDER = sorted(SUITES, key=lambda suite: repr(shape_of(suite)))


class Pairs:
    """Keeps the servers of the last suite for the next one."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._kept: Pair | None = None

    def take(self, shape: Shape) -> Pair:
        """Returns a running pair without the data of any suite."""
        pair, self._kept = self._kept, None
        if pair is not None and pair.shape == shape:
            pair.server.clear()
            return pair
        self.close()
        pair = Pair(shape, _VARIABLES)
        self._stack.enter_context(pair.lakebase)
        pair.start()
        return pair

    def keep(self, pair: Pair) -> None:
        """Only after a suite has passed."""
        self._kept = pair

    def close(self) -> None:
        """Removes the lakebase."""
        self._stack.close()


@pytest.fixture(scope="module")
def pairs() -> Iterator[Pairs]:
    """The servers of all suites."""
    found = Pairs()
    yield found
    found.close()


@pytest.mark.parametrize("suite", _IN_ORDER, ids=lambda it: it.name)
def test_suite_gives_the_output_of_stock_postgres_and_its_data_outlive_the_primary(suite: Suite, pairs: Pairs) -> None:
    """The two outputs are compared with each other, since `expected` files may be of another release or locale."""
    add = [environment().lakebase, "extension", "add", f"--major={suite.major}", suite.package, *suite.also]
    subprocess.run(add, env=os.environ | _VARIABLES, cwd="/", check=True)
    source, origin = source_of(suite, _CACHE)
    pair, place = pairs.take(shape_of(suite)), give_to_postgres(scratch("suite")) / "source"
    listed = all_tests(suite, source, pair.server, place)
    tests = [name for name in listed if name not in suite.skipped]
    workloads = {name: WORKLOADS[name] for name in names_of(suite) if name in WORKLOADS}

    with pair.stock() as stock:
        theirs = run(suite, source, stock, place, tests)
        expected = write_workloads(suite, stock, list(workloads))
    # Otherwise both servers might fail alike, as without the extension.
    assert 2 * len(theirs.as_expected) >= len(theirs.outputs) >= max(len(set(tests)), 1) or origin, theirs.log
    if suite.database != "app":
        # Its worker ends for good with the database. On stock PostgreSQL it starts before there is one.
        pair.server.clear()
        pair.lose_primary()
    term = pair.lakebase.status().term
    ours = run(suite, source, pair.server, place, tests)

    assert ours.outputs.keys() == theirs.outputs.keys(), ours.log
    assert theirs.as_expected, theirs.log
    # Output that is the expected one is right, even if stock PostgreSQL has run into a timeout.
    doubtful = {name for name, lines in theirs.outputs.items() if ours.outputs[name] != lines} - ours.as_expected
    again = theirs
    if doubtful - suite.differing.keys():
        with pair.stock() as stock:
            again = run(suite, source, stock, place, tests)
    found = {name: differences(theirs.outputs[name], ours.outputs[name], again.outputs[name]) for name in doubtful}
    unknown = {name: lines for name, lines in found.items() if lines and name not in suite.differing}
    assert not unknown, "\n".join(f"=== {name}\n" + "\n".join(lines[:60]) for name, lines in unknown.items())
    assert pair.lakebase.status().term == term, "the primary has failed during the suite"

    if not workloads and not rows_in(contents(suite, pair.server)):
        pair.server.clear()
        run(suite, source, pair.server, place, tests, keeps=True)
    assert write_workloads(suite, pair.server, list(workloads)) == expected
    rows = assert_outlives_the_primary(suite, pair)
    assert answers(suite, pair.server, list(workloads)) == expected
    if suite.database == "app":
        assert answers(suite, pair.server, list(workloads), _COPY) == expected

    differing, count = sorted(name for name, lines in found.items() if lines), len(ours.outputs)
    print(f"{suite.name}: {len(theirs.as_expected)} of {count} tests as expected on stock, {rows} rows compared")
    skipped = len(listed) - len(tests)
    reasons = dict.fromkeys(
        [origin, *(suite.differing[name] for name in differing), *suite.skipped.values(), suite.remark]
    )
    version = version_of(_CACHE / "added" / str(suite.major) / suite.package) or debian_version(suite, _CACHE)
    note = ". ".join(filter(None, reasons))
    record(suite, SuiteResult(version, count, count + skipped, differing, rows, note))
    shutil.rmtree(place.parent)
    if not suite.is_alone:
        pairs.keep(pair)


def connect_for_workloads(suite: Suite, server: Server, prefix: str = "") -> Connection:
    """Connects to a database without the suite's leftovers, unless the extension works in only one."""
    name = "workload" if suite.database == "app" else suite.database
    if name not in server.databases():
        with server.connect() as connection:
            connection.execute(f"CREATE DATABASE {name} TEMPLATE template0".encode())
    connection = server.connect(prefix + name)
    # No manifest declares this database, so the operator loads nothing in it.
    for library in filter(None, (needs_of(it).session_library for it in names_of(suite) if it in WORKLOADS)):
        connection.execute(f"LOAD '{library}'".encode())
    return connection


def write_workloads(suite: Suite, server: Server, names: list[str]) -> list[object]:
    """Gives the extensions more data than their suites leave; returns `answers`."""
    for name in names:
        with connect_for_workloads(suite, server) as connection:
            connection.execute(f"CREATE EXTENSION IF NOT EXISTS {name} CASCADE".encode())
            WORKLOADS[name].write(connection)
    return answers(suite, server, names)


def answers(suite: Suite, server: Server, names: list[str], prefix: str = "") -> list[object]:
    """Returns what the workloads' queries find. prefix: of the database's name."""
    found: list[object] = []
    for name in names:
        with connect_for_workloads(suite, server, prefix) as connection:
            found.append(WORKLOADS[name].answers(connection))
    return found


def assert_outlives_the_primary(suite: Suite, pair: Pair) -> int:
    """Copies each database, kills the primary with its disk, and compares all databases; returns the rows of the originals."""
    server, read = pair.server, {it for name in names_of(suite) if name in WORKLOADS for it in WORKLOADS[name].methods}
    for database in server.databases():
        with server.connect(database) as connection:
            assert {name for (name,) in connection.execute(_METHODS)} <= read, "no query reads these indexes"
    create_if_missing(suite, server)
    tables, dumped = contents(suite, server), dumps(suite, server)
    assert tables
    # Otherwise the extension works in only one database.
    copied = server.databases() if suite.database == "app" else []
    for database in copied:
        server.copy(database, _COPY + database)
    in_copies = {_COPY + table: rows for table, rows in tables.items() if table.partition(" ")[0] in copied}
    dumped |= {name: lines for name, lines in dumps(suite, server).items() if name.startswith(_COPY)}

    pair.lose_primary()

    assert contents(suite, server) == tables | in_copies
    assert dumps(suite, server) == dumped
    assert pair.fetched_blocks() > 0
    return rows_in(tables)


def create_if_missing(suite: Suite, server: Server) -> None:
    """A suite may have dropped its extension, or have run only its scripts. The dumps must have it."""
    has = PACKAGES[suite.major][suite.package].extensions
    names = [name for name in names_of(suite) if name in has and not needs_of(name).is_module]
    for database in server.databases():
        with server.connect(database) as connection:
            if connection.execute("SELECT 1 FROM pg_extension WHERE extname = ANY(%s)", [names]).fetchall():
                return
    for name in names[:1]:
        with connect_for_workloads(suite, server) as connection:
            connection.execute(f"CREATE EXTENSION {name} CASCADE".encode())


def contents(suite: Suite, server: Server) -> dict[str, tuple[int, int]]:
    """Returns for each table the number of its rows, or 0 for a catalog, and their checksum."""
    found: dict[str, tuple[int, int]] = {}
    for database in (*server.databases(), *["postgres"] * suite.is_alone):
        with server.connect(database) as connection:
            for table, is_own in connection.execute(_TABLES).fetchall():
                if not re.search(suite.changing, table):
                    query = f"SELECT count(*), sum(pg_catalog.hashtextextended(ROW(t.*)::text, 0)) FROM ONLY {table} t"
                    [(count, checksum)] = connection.execute(query.encode())
                    found[f"{database} {table}"] = (count * is_own, checksum)
    return found


def rows_in(tables: dict[str, tuple[int, int]]) -> int:
    """Counts the rows of `contents`."""
    return sum(count for count, _ in tables.values())


def dumps(suite: Suite, server: Server) -> dict[str, list[str]]:
    """Returns the lines of each database's dump."""
    options = ["--no-unlogged-table-data", *(["--schema-only"] if suite.changing != Suite.changing else [])]
    found: dict[str, list[str]] = {}
    for database in (*server.databases(), *["postgres"] * suite.is_alone):
        command = [server.bin_dir / "pg_dump", *options, database]
        result = subprocess.run(command, env=server.variables, capture_output=True, errors="replace", check=False)
        assert result.returncode == 0, result.stderr
        found[database] = [line for line in result.stdout.splitlines() if not _UNSTABLE.match(line)]
    return found


def record(suite: Suite, tested: SuiteResult) -> None:
    """Writes one package's result, on a line of its own, and keeps the others."""
    with locked(Path(RESULTS).parent):
        results = json.loads(RESULTS.read_text()) | {suite.name: asdict(tested)}
        lines = [f"  {json.dumps(name)}: {json.dumps(result)}" for name, result in sorted(results.items())]
        RESULTS.write_text("{\n" + ",\n".join(lines) + "\n}\n")
