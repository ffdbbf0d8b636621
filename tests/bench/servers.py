"""Runs pgbench against a server, and prepares and ends servers for it."""

import re
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass

import psycopg

from lakebase_testing.postgres import StockServer, run_as_postgres


@dataclass
class Bench:
    """The result of pgbench."""

    tps: float
    transactions: int


def pgbench(where: int | str, *arguments: str, commits_wait: bool = True) -> Bench:
    """Runs pgbench; returns its figures.

    where: a port of this machine, where the superuser needs no password; or a connection string.
    commits_wait: False where the test only needs the WAL: pgbench writes the same WAL several times as fast.
    """
    address = f"host=127.0.0.1 port={where} user=postgres dbname=postgres" if isinstance(where, int) else where
    env = {} if commits_wait else {"PGOPTIONS": "-c synchronous_commit=off"}
    done = run_as_postgres("pgbench", *arguments, address, env=env)
    if not commits_wait:
        # A commit that waits for its flush also flushes all earlier ones.
        pgbench(where, "--no-vacuum", "--transactions=1")
    failed = re.search(r"number of failed transactions: (\d+)", done.stdout)
    assert failed is None or failed.group(1) == "0", done.stdout
    tps = re.search(r"tps = ([\d.]+)", done.stdout)
    count = re.search(r"number of transactions actually processed: (\d+)", done.stdout)
    assert tps is not None, done.stdout
    assert count is not None, done.stdout
    return Bench(float(tps.group(1)), int(count.group(1)))


@contextmanager
def ending(server: StockServer) -> Generator[None]:
    """Kills the server at the end of the block: after a failed part it would slow down all further ones."""
    try:
        yield
    finally:
        if server.process.is_running:
            server.process.kill()


def warm_up(port: int) -> None:
    """Makes a server read all of its relations, into its memory as far as they fit."""
    with psycopg.connect(f"host=127.0.0.1 port={port} user=postgres dbname=postgres", autocommit=True) as connection:
        connection.execute("create extension if not exists pg_prewarm")
        connection.execute("select pg_prewarm(oid) from pg_class where relkind in ('r', 'i', 't', 'S')")


def initialise(port: int, scale: int) -> None:
    """Makes pgbench's tables, and writes them out."""
    server = ["--host=127.0.0.1", f"--port={port}", "--username=postgres"]
    run_as_postgres("pgbench", *server, "--initialize", "--quiet", f"--scale={scale}", "postgres", timeout_seconds=900)
    run_as_postgres("psql", *server, "--command=checkpoint", "postgres")
