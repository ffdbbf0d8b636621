"""What a test of size does to a lakebase of `generated.py`. The benchmark `terabyte` times it, and its small model counts it."""

import random
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import psycopg

from lakebase_operator.naming import page_server
from lakebase_testing.admin import figure
from lakebase_testing.generated import TABLES, Place, Store, check_rows, expected
from lakebase_testing.local import NAME, LocalLakebase
from lakebase_testing.postgres import value
from lakebase_testing.waiting import CONNECT_SECONDS, PATIENCE_SECONDS, wait_for

_SAMPLES = 6
_ROWS_PER_COMMIT = 16
_WRITERS = 64
_POLL_SECONDS = 0.02
_STARTED = "select pg_postmaster_start_time()"


class LargeLakebase:
    """A running lakebase, and what its rows should be."""

    def __init__(self, lakebase: LocalLakebase, store: Store, patience_seconds: float = PATIENCE_SECONDS) -> None:
        self.lakebase = lakebase
        self.store = store
        self.added = Counter[Place]()
        """What was added to rows since the import."""
        self.chance = random.Random(store.rows)
        self.first = store.places(1, self.chance)[0]
        """The row that ends the time of a start."""
        self._patience_seconds = patience_seconds

    def check_first(self, dsn: str) -> None:
        """Reads and checks the row `first`."""
        self._check(dsn, [self.first])

    def check_samples(self, dsn: str) -> None:
        """Reads and checks new samples: rows from anywhere, and changed ones."""
        changed = self.chance.sample(list(self.added), min(_SAMPLES, len(self.added)))
        self._check(dsn, [*self.store.places(_SAMPLES, self.chance), *changed])

    def _check(self, dsn: str, places: Sequence[Place]) -> None:
        with psycopg.connect(dsn, autocommit=True, connect_timeout=int(self._patience_seconds)) as connection:
            check_rows(connection, places, self.added)

    def scatter(self, every_blocks: int, parts: int) -> int:
        """Changes a row in each run of so many blocks, in random order; returns their number. Each part becomes a layer."""
        runs = [(table, first) for table in range(TABLES) for first in range(0, self.store.rows, every_blocks)]
        places = [(table, self.chance.randrange(it, min(it + every_blocks, self.store.rows))) for table, it in runs]
        self.chance.shuffle(places)
        for part in range(parts):
            self.change(places[part::parts])
            self.flush()
        return len(places)

    def change(self, places: Sequence[Place]) -> None:
        """Adds 1 to each of these rows, which must differ, and checks its new value."""
        dsn, is_given_up = self.lakebase.dsn(), Event()
        batches = [places[at : at + _ROWS_PER_COMMIT] for at in range(0, len(places), _ROWS_PER_COMMIT)]
        writers = min(_WRITERS, len(batches))

        def write(writer: int) -> None:
            limit = f"-c statement_timeout={int(self._patience_seconds)}s"
            with psycopg.connect(dsn, options=limit) as connection:
                for batch in batches[writer::writers]:
                    if is_given_up.is_set():
                        return
                    for place in batch:
                        table, row = place
                        # An unchanged row is the first of its block, which saves a cold read of the key.
                        where = f"id = {row}" if self.added[place] else f"ctid = '({row},1)'"
                        statement = f"update large_{table} set value = value + 1 where {where} returning id, value"
                        found = connection.execute(statement.encode()).fetchall()
                        assert found == [(row, expected(place) + self.added[place] + 1)], f"{place} is {found}"
                    connection.commit()
                    self.added.update(batch)

        with ThreadPoolExecutor(writers) as pool:
            try:
                list(pool.map(write, range(writers)))
            finally:
                is_given_up.set()

    def flush(self) -> None:
        """Puts all commits into layers in object storage."""
        for grant in self.lakebase.status().serving_shards:
            self.lakebase.wait_page_server(grant.shard, 0, self._patience_seconds)
            reply = self.lakebase.admin(page_server(NAME, grant.shard)).call("POST", "/v1/freeze")
            assert reply.status == 200, reply

    def of_page_servers(self, metric: str) -> float:
        """Returns the sum of a metric over the page servers that serve."""
        names = (page_server(NAME, grant.shard) for grant in self.lakebase.status().serving_shards)
        return sum(figure(self.lakebase.metrics_port(name), metric) for name in names)

    def replica(self) -> str:
        """Returns the name of the one replica, once it serves."""
        ready = self.lakebase.wait_status(
            "the replica", lambda it: it.phase == "Ready" and it.members.replicas == "1/1", self._patience_seconds
        )
        (name,) = set(self.lakebase.computes()) - {ready.primary}
        return name

    def restart_replica(self, name: str) -> None:
        """Kills a replica; returns when its successor has answered with a row."""
        dsn = self.lakebase.direct(name)

        def started_at() -> object:
            try:
                with psycopg.connect(dsn, connect_timeout=CONNECT_SECONDS) as connection:
                    return value(connection, _STARTED)
            except psycopg.OperationalError:
                return None

        before = wait_for("the replica", started_at, self._patience_seconds)
        self.lakebase.kill(name)
        wait_for(
            "the replica's next start",
            lambda: started_at() not in (None, before),
            self._patience_seconds,
            interval_seconds_max=_POLL_SECONDS,
        )
        self.check_first(dsn)

    def lose_page_server(self) -> None:
        """Kills the first page server and deletes its disk; returns when its successor has answered with a page."""
        grant = self.lakebase.status().serving_shards[0]
        name, dsn = page_server(NAME, grant.shard), self.lakebase.dsn()
        self.lakebase.command("kill", name, "--lose-disk")
        self.lakebase.wait_page_server(grant.shard, grant.generation, self._patience_seconds)

        def has_answered() -> bool:
            self._check(dsn, self.store.places(1, self.chance))
            return figure(self.lakebase.metrics_port(name), "pages_total") > 0

        wait_for(f"a page from {name}", has_answered, self._patience_seconds, interval_seconds_max=_POLL_SECONDS)
