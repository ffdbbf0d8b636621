"""One cluster and its primary for the tests of a file, which take turns.

It is for tests that replace the primary or choose its settings. Others take the fixtures of tests/integration/conftest.py.

    with shared.turn() as cluster:
        writer = shared.primary()
        ...
        writer = shared.cold_start()

Each turn begins with an empty schema `public`, and without replicas. All else stays: other databases, `ALTER SYSTEM`, layers.
A test must leave all safekeepers and page servers running, and no prepared transaction.
"""

from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager

from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.page_service import PageServiceSettings
from lakebase_testing.postgres import run_as_postgres


class SharedCluster:
    """Starts a cluster for the first test, and another one after a test that has failed."""

    def __init__(
        self,
        settings: PageServiceSettings,
        parameters: Mapping[str, str] | None = None,
        *,
        members: int = 1,
        standby: bool = False,
    ) -> None:
        """parameters: PostgreSQL's settings on all computes. standby: a fenced primary becomes a replica."""
        self._settings = settings
        self._parameters = parameters or {}
        self._members = members
        self._standby = standby
        self._stack = ExitStack()
        self._running: LocalCluster | None = None
        self._started_with: dict[Writer, tuple[Mapping[str, str], PageServiceSettings | None]] = {}
        self._has_old_tables = False

    @contextmanager
    def turn(self, settings: PageServiceSettings | None = None) -> Generator[LocalCluster]:
        """Lends the cluster to one test. settings: for the computes of this test; page servers keep theirs."""
        self._has_old_tables = self._running is not None
        if self._running is None:
            self._running = self._stack.enter_context(LocalCluster(members=self._members, page_service=self._settings))
        cluster = self._running
        cluster.page_service = settings or self._settings
        try:
            yield cluster
            cluster.end_computes(but=self._present_primary())
            cluster.check_logs()
        except BaseException:
            self._running = None
            # The cluster sees the failure, so it prints its logs and keeps its files.
            with self._stack:
                raise

    def close(self) -> None:
        """Ends the cluster."""
        self._stack.close()

    def primary(self, parameters: Mapping[str, str] | None = None) -> Writer:
        """Returns the primary that the last test has left if it has these settings, and else a new one."""
        present = self._present_primary()
        if present is None or self._started_with.get(present) != self._wanted(parameters):
            return self.cold_start(parameters)
        return self._without_old_tables(present)

    def cold_start(self, parameters: Mapping[str, str] | None = None) -> Writer:
        """Kills the primary if it runs, and starts another one on an empty disk."""
        if present := self._present_primary():
            present.process.kill()
        wanted = self._wanted(parameters)
        writer = self._cluster.start_writer(wanted[0], standby=self._standby)
        self._started_with[writer] = wanted
        return self._without_old_tables(writer)

    def start_replica(self, parameters: Mapping[str, str] | None = None) -> Writer:
        """Starts a replica. If the test promotes it, it is the next test's primary."""
        wanted = self._wanted(parameters)
        replica = self._cluster.start_replica(wanted[0])
        self._started_with[replica] = wanted
        return replica

    @property
    def _cluster(self) -> LocalCluster:
        assert self._running is not None, "computes start only during a turn"
        return self._running

    def _wanted(self, parameters: Mapping[str, str] | None) -> tuple[Mapping[str, str], PageServiceSettings | None]:
        return {**self._parameters, **(parameters or {})}, self._cluster.page_service

    def _present_primary(self) -> Writer | None:
        cluster = self._cluster
        return next((one for one in cluster.writers if one.term == cluster.term > 0 and one.process.is_running), None)

    def _without_old_tables(self, primary: Writer) -> Writer:
        if self._has_old_tables:
            self._has_old_tables = False
            with primary.connect() as connection:
                connection.execute("drop schema public cascade; create schema public")
                # Replicas start at the last checkpoint, and need not replay the earlier tests.
                connection.execute("checkpoint")
        return primary


def amcheck_public(writer: Writer, *databases: str) -> None:
    """Like `amcheck`, for the schema `public` only: the catalogs, which few tests change, take most of its time."""
    run_as_postgres(
        "pg_amcheck", "--host=127.0.0.1", f"--port={writer.port}", "--username=postgres", "--install-missing",
        *(f"--schema={database}.public" for database in databases or ["postgres"]), "--heapallindexed", "--checkunique",
    )  # fmt: skip
