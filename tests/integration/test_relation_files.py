"""Relation files are caches with holes: every reader must get the right pages, or an error with the reason, but never zeros."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import Connection, compile_extension, number, value
from lakebase_testing.waiting import wait_for

_QUIET = {"autovacuum": "off"}
_PAGES = 17
_ROWS = 7 * _PAGES


@pytest.fixture(scope="module", params=["as_needed", pytest.param("always", marks=pytest.mark.soak)])
def unread(request: pytest.FixtureRequest) -> Iterator[tuple[LocalCluster, Writer]]:
    """A compute that has started with no page of the tables on its disk. Each way to read a file has a table of its own."""
    tables = (*_FUNCTIONS, "as_text", "copied", *map(table_of, _CALLS), "for_programs", "overwritten")
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=2, evict=request.param)) as cluster:
        writer = cluster.start_writer(_QUIET)
        with writer.connect() as connection:
            connection.execute("create extension pageinspect")
            connection.execute("create extension file_fdw")
            connection.execute("create table lines (line text)")
            for table in tables:
                # `create table as` would extend the file by more pages than it fills.
                connection.execute(f"create table {table} (i int, note text)".encode())
                rows = f"insert into {table} select i, repeat('x', 1000) from generate_series(1, {_ROWS}) i"
                connection.execute(rows.encode())
                assert number(connection, f"select pg_relation_size('{table}') / 8192") == _PAGES
        writer.process.kill()
        yield cluster, cluster.start_writer(_QUIET)


def table_of(call: str) -> str:
    """The name of the table that is read by a call."""
    return call.replace(" ", "_") + "_file"


def path_of(connection: Connection, table: str) -> str:
    """The absolute path of a table's file."""
    place = f"select current_setting('data_directory') || '/' || pg_relation_filepath('{table}')"
    return str(value(connection, place))


def assert_pages(connection: Connection, file: object) -> None:
    """Asserts that the bytes are the file of a table: each page has the right checksum for its contents and position."""
    assert isinstance(file, bytes)
    assert len(file) == _PAGES * 8192
    for block in range(_PAGES):
        page = file[block * 8192 : (block + 1) * 8192]
        assert any(page), f"page {block} is zeros"
        sums = "select page_checksum(%s, %s) = (page_header(%s)).checksum"
        assert connection.execute(sums, (page, block, page)).fetchone() == (True,), f"page {block}"


# Each function gets a table of its own, which no query has read before.
_FUNCTIONS = {
    "as_a_whole": "select pg_read_binary_file('{path}')",
    "in_part": "select pg_read_binary_file('{path}', 0, 8192) || pg_read_binary_file('{path}', 8192, 1000000)",
    "by_link": "select pg_read_binary_file('{link}')",
    "by_link_within": "select pg_read_binary_file('{within}')",
    "by_process": "select pg_read_binary_file('/proc/self/cwd/{relative}')",
    "imported": "select lo_import('{path}')",
    "imported_by_link": "select lo_import('{link}')",
    "imported_by_link_within": "select lo_import('{within}')",
    "imported_with_dots": "select lo_import('{pgdata}/base/../{relative}')",
    "imported_with_slashes": "select lo_import('{pgdata}/.//{relative}')",
}


@pytest.mark.promise("Whatever reads a relation's file gets its pages or an error with the reason, never zeros")
def test_functions_of_postgresql_read_pages_that_are_not_there(unread: tuple[LocalCluster, Writer]) -> None:
    """`pg_read_binary_file` once returned 139,264 zeros, and other bytes after the first scan. PostgreSQL reads the file as a
    stream there, and the C library makes the system calls internally.
    """
    cluster, writer = unread
    with writer.connect() as connection:
        for table, statement in _FUNCTIONS.items():
            path = path_of(connection, table)
            names = {
                "path": path,
                "relative": path.removeprefix(f"{writer.pgdata}/"),
                "pgdata": writer.pgdata,
                "link": cluster.directory / table,
                "within": writer.pgdata / table,
            }
            for link in (names["link"], names["within"]):
                Path(link).symlink_to(path)
            file = value(connection, statement.format(**names))
            assert_pages(connection, value(connection, f"select lo_get({file})") if isinstance(file, int) else file)

        # PostgreSQL fills a page from its end, so the first row is there.
        text = f"select pg_read_file('{path_of(connection, 'as_text')}', 3 * 8192 - 500, 400)"
        assert value(connection, text) == "x" * 400
        # As in stock PostgreSQL, neither a relation's pages nor the output of `COPY` is valid text here. The error shows that the
        # file was read, which needs `fileno` of its stream.
        connection.execute("create server files foreign data wrapper file_fdw")
        path = path_of(connection, "copied")
        connection.execute(
            f"create foreign table foreign_lines (line text) server files options (filename '{path}')".encode()
        )
        for statement in (f"copy lines from '{path}'", "select * from foreign_lines"):
            with pytest.raises(psycopg.errors.CharacterNotInRepertoire, match="0x00"):
                connection.execute(statement.encode())
        with pytest.raises(psycopg.errors.BadCopyFileFormat, match="signature"):
            connection.execute(f"copy lines from '{path}' (format binary)".encode())


# Calls that an extension may make, with the error that it gets; None: it gets the pages.
_CALLS = {
    "read": None,
    "readv": None,
    "a copy by fcntl": None,
    "a copy by dup3": None,
    "fdopen": None,
    "openat": None,
    "preadv2": "Operation not supported",
    "mmap": "No such device",
    "sendfile": "Invalid argument",
    "copy_file_range": "Invalid argument",
    "splice": "Invalid argument",
    "link": "Operation not permitted",
}


@pytest.mark.promise("Whatever reads a relation's file gets its pages or an error with the reason, never zeros")
@pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")
def test_calls_of_extensions_read_pages_or_are_refused(unread: tuple[LocalCluster, Writer]) -> None:
    """PostgreSQL itself makes none of these calls. An extension that made them once read zeros."""
    cluster, writer = unread
    with writer.connect() as connection:
        library = cluster.directory / "ways_to_a_file.so"
        compile_extension(Path(__file__).with_name("ways_to_a_file.c"), library)
        connection.execute(f"create function read_file_by(text, text) returns bytea language c as '{library}'".encode())
        for way, refusal in _CALLS.items():
            statement = f"select read_file_by('{way}', '{path_of(connection, table_of(way))}')"
            if refusal is None:
                assert_pages(connection, value(connection, statement))
            else:
                with pytest.raises(psycopg.Error, match=f"{way}: {refusal}"):
                    connection.execute(statement.encode())
            # Other files than those of relations are not affected.
            if way != "link":
                assert value(connection, f"select read_file_by('{way}', '{writer.pgdata}/PG_VERSION')") == b"17\n"
        said = "of a relation file is refused"
        wait_for("the reason in its log", lambda: said in writer.postgres_log.read_text())


_PROGRAMS = {
    "cat": "cat {path}",
    "the shell": "while read -r line; do echo $line; done < {path}",
    "relative": "cd base && cat ../{relative}",
    "cp": "cp {path} /dev/stdout",
    "od": "od {path}",
    "tar": "tar --create --file=archive {path}",
    "a link of its own": "ln {path} second && cat second",
    "writing": "echo damage > {path}",
}


@pytest.mark.promise("Whatever reads a relation's file gets its pages or an error with the reason, never zeros")
def test_a_program_that_postgresql_starts_may_not_open_a_relation(unread: tuple[LocalCluster, Writer]) -> None:
    """The virtual disk cannot fetch pages for other programs: `cat` once returned zeros, and an archive of the directory had
    holes.
    """
    _, writer = unread
    with writer.connect() as connection:
        path = path_of(connection, "for_programs")
        relative = path.removeprefix(f"{writer.pgdata}/")
        for program in _PROGRAMS.values():
            said = writer.postgres_log.read_text().count("programs may not open it")
            with pytest.raises(psycopg.errors.ExternalRoutineException, match="failed"):
                connection.execute(f"copy lines from program '{program.format(path=path, relative=relative)}'".encode())
            wait_for(
                f"the reason why {program} failed",
                lambda said=said: writer.postgres_log.read_text().count("programs may not open it") > said,
            )
        assert number(connection, "select count(*) from for_programs") == _ROWS

        # Other files and commands work as before.
        connection.execute("copy lines from program 'cat PG_VERSION; ls base | grep -c pgsql; echo $0'")
        assert connection.execute("select * from lines").fetchall()[0] == ("17",)


def test_statements_that_write_files_may_not_overwrite_a_relation(unread: tuple[LocalCluster, Writer]) -> None:
    """Such a file was there until the next start of a compute, and the table's own data was lost."""
    _, writer = unread
    with writer.connect() as connection:
        path = path_of(connection, "overwritten")
        connection.execute("select lo_from_bytea(4711, 'damage')")
        said = writer.postgres_log.read_text().count("would be lost")
        for statement in (f"copy overwritten to '{path}'", f"select lo_export(4711, '{path}')"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="not permitted"):
                connection.execute(statement.encode())
        wait_for("both reasons in its log", lambda: writer.postgres_log.read_text().count("would be lost") == said + 2)
        assert number(connection, "select count(*) from overwritten") == _ROWS
