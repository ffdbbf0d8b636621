"""A client that keeps changing the schema and the files of a database, so that a random position falls into such a change."""

import threading
from collections.abc import Callable
from random import Random
from typing import Self

import psycopg

from lakebase_testing.environment import SAVES_CPU

_PAUSE_SECONDS = 0.15 if SAVES_CPU else 0.05
_TABLES = 4
# Every change works on a table in any state, and follows `_CREATE`: a restore may take earlier changes back at any moment.
_CREATE = "create table if not exists {t} (id bigserial, n int, text text)"
_CHANGES = (
    "insert into {t} (n, text) select g, md5(g::text) from generate_series(1, 300) g",
    "insert into {t} (n, text) select 0, string_agg(md5(g::text), '') from generate_series(1, 400) g",
    "update {t} set n = n + 1 where id % 3 = 0",
    "delete from {t} where id % 2 = 0",
    "create index if not exists {t}_n on {t} (n)",
    "begin; select from {t} for share; savepoint s; update {t} set n = -1; rollback to s; update {t} set n = 1; commit",
    "begin; delete from {t}; rollback",
    "vacuum {t}",
    "vacuum full {t}",
    "truncate {t}",
    "drop table {t}",
)


class Churn:
    """One thread of random changes. `target` returns the connection string of the current writer, or None while there is none."""

    def __init__(self, target: Callable[[], str | None], random: Random) -> None:
        self._target = target
        self._random = random
        self._ended = threading.Event()
        self._failures: list[psycopg.Error] = []
        self._thread = threading.Thread(target=self._run, name="churn", daemon=True)
        self.changes = 0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join(30)
        assert not self._thread.is_alive(), "the churn hangs"
        assert not self._failures, f"the churn met: {self._failures}"

    def _run(self) -> None:
        while not self._ended.wait(_PAUSE_SECONDS):
            dsn = self._target()
            if dsn is None:
                continue
            try:
                with psycopg.connect(dsn, autocommit=True) as connection:
                    while not self._ended.wait(_PAUSE_SECONDS):
                        table = f"churn_{self._random.randrange(_TABLES)}"
                        for statement in (_CREATE, self._random.choice(_CHANGES)):
                            connection.execute(statement.format(t=table).encode())
                        self.changes += 1
            except psycopg.OperationalError, psycopg.InterfaceError:
                continue  # The server has gone away, as it does in a restore.
            except psycopg.Error as error:
                self._failures.append(error)
                return
