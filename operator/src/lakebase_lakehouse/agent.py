"""The mirror's process: one thread makes the rounds, and the others answer the operator, commands and Prometheus.

It never shuts down in order. Whatever a kill interrupts is not committed, and is done again.
"""

import asyncio
import logging
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector
from psycopg.conninfo import make_conninfo
from pydantic_core import to_json

from lakebase_lakehouse.catalogs import Rest, VersionFiles
from lakebase_lakehouse.config import Config, catalog_secrets, use_store_variables
from lakebase_lakehouse.lake_rows import Limits
from lakebase_lakehouse.mirror import Mirror, ReplicaFailed
from lakebase_lakehouse.mirrored_table import Lake
from lakebase_lakehouse.row_index import IndexFile
from lakebase_lakehouse.store import Store, StoreFailed
from lakebase_operator.api.lakehouse import STARTING, MirrorReport, TableReport, TableState, Verdict
from lakebase_operator.proxy.member_ports import follow_certificates, is_from, refusal, serve_pages, serving_tls
from lakebase_operator.proxy.sockets import libpq_host

_log = logging.getLogger("lakebase.lakehouse")

_VIEWS_MAX = 20
"""The report names no more, since the operator asks for it several times a second."""
_RETRY_SECONDS = 1.0
_HURRIED_SECONDS = 0.2
"""The pause between rounds while a command waits for them."""
_SYNC_SECONDS = 10.0
"""`POST /v1/sync` answers after this time at the latest. The command then shows what it waits for, and asks again."""


def run(config: Config) -> None:
    """Runs until a signal ends the process. Raises: OSError."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    # The first process of a container ignores a signal that it does not handle.
    signal.signal(signal.SIGTERM, lambda _number, _frame: os._exit(0))
    use_store_variables(config)
    config.data_dir.mkdir(parents=True, exist_ok=True)
    asyncio.run(Agent(config).serve())


class Agent(Collector):
    """The mirror of one lakebase, with its ports."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._mirror: Mirror | None = None
        self._problem, self._began_at = STARTING, time.monotonic()
        self._rounds, self._busy_seconds = 0, 0.0
        self._hurry = threading.Event()
        self._verification: Future[list[Verdict]] | None = None
        self._certificates = config.tls.contents()
        self._tls = config.tls.context(is_mutual=True)

    async def serve(self) -> None:
        """Runs for ever."""
        config, registry = self._config, CollectorRegistry()
        registry.register(self)

        def page(path: str) -> tuple[int, str]:
            if path == "/metrics":
                return 200, generate_latest(registry).decode()
            return (200, "ok\n") if path == "/healthz" else (404, "not found\n")

        def renew() -> None:
            self._tls = config.tls.context(is_mutual=True)

        serve_pages(config.listen.metrics, page)
        async with serving_tls(config.listen.admin, lambda: self._tls, self._answer):
            threading.Thread(target=self._make_rounds, name="rounds", daemon=True).start()
            await follow_certificates(config.tls, self._certificates, renew)

    def report(self) -> MirrorReport:
        """Sums up the tables."""
        # In this order: a round that runs meanwhile may find a new table, or a table that differs.
        is_verifying = self._verification is not None
        listed, tables = (self._mirror.listed, self._mirror.reports()) if self._mirror else (0, [])
        moving = [it for it in tables if it.position is not None]
        troubled = sorted((it for it in tables if it.problem), key=lambda it: it.state is not TableState.STOPPED)
        states = Counter(it.state for it in tables)
        unknown_seconds = time.monotonic() - self._began_at if self._problem and not self._rounds else 0
        return MirrorReport(
            problem=self._problem,
            tables=len(tables),
            copying=states[TableState.COPYING],
            stopped=states[TableState.STOPPED],
            first_problem=f"{troubled[0].table}: {troubled[0].problem}" if troubled else "",
            lag_seconds=max((it.lag_seconds or 0 for it in moving), default=unknown_seconds),
            position=min([listed, *(it.position or 0 for it in moving)]),
            is_verifying=is_verifying,
            unnamed_views=self._mirror.unnamed_views[:_VIEWS_MAX] if self._mirror else (),
            unsaved_left_out=self._mirror.unsaved_left_out if self._mirror else "",
            erase_ms=self._mirror.erase_ms if self._mirror else None,
        )

    def collect(self) -> Iterator[Metric]:
        """Yields the metrics. They name no table: anybody may read them."""
        report = self.report()
        yield GaugeMetricFamily("lakebase_lakehouse_lag_seconds", "The largest lag of a table.", report.lag_seconds)
        yield GaugeMetricFamily("lakebase_lakehouse_tables", "Tables that are to be mirrored.", report.tables)
        yield GaugeMetricFamily("lakebase_lakehouse_copying_tables", "Tables that are read whole.", report.copying)
        yield GaugeMetricFamily("lakebase_lakehouse_stopped_tables", "Tables that have stopped.", report.stopped)
        yield CounterMetricFamily("lakebase_lakehouse_rounds", "Rounds.", self._rounds)
        yield CounterMetricFamily("lakebase_lakehouse_busy_seconds", "Time in rounds.", self._busy_seconds)

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        cluster = self._config.cluster
        if not is_from(request, cluster, "operator") and not is_from(request, cluster, "client", self._config.name):
            return refusal(403, "only the operator of this lakebase may call")
        if (request.method, request.path) == ("GET", "/v1/status"):
            return _json(self.report())
        if self._mirror is None or self._problem:
            return refusal(503, self._problem)
        match request.method, request.path:
            case "GET", "/v1/tables":
                return _json(self._mirror.reports())
            case "POST", "/v1/sync":
                return _json(await self._hurry_until(self._mirror, int(request.query["position"])))
            case "POST", "/v1/verify":
                verification = self._verification = self._verification or Future()
                self._hurry.set()
                try:
                    return _json(await asyncio.shield(asyncio.wrap_future(verification)))
                except (ReplicaFailed, StoreFailed) as error:
                    return refusal(503, str(error))
            case _:
                return refusal(404, "this member has no such call")

    async def _hurry_until(self, mirror: Mirror, position: int) -> list[TableReport] | None:
        """Returns the tables when each has all commits up to a position, or has stopped; None if that takes long."""
        asked_at, rounds = time.monotonic(), self._rounds
        mirror.retry_now()
        while time.monotonic() - asked_at < _SYNC_SECONDS:
            self._hurry.set()
            await asyncio.sleep(_HURRIED_SECONDS)
            # A round that had begun already has not tried the stopped tables.
            if self._rounds > rounds + 1 and (tables := mirror.reports_at(position)) is not None:
                return tables
        return None

    def _make_rounds(self) -> None:
        try:
            index = IndexFile(self._config.data_dir / "index.sqlite")
            while True:
                self._hurry.clear()
                began_at = time.monotonic()
                pause_seconds = self._make_round(index)
                self._busy_seconds += time.monotonic() - began_at
                self._hurry.wait(began_at + pause_seconds - time.monotonic())
        except BaseException:  # noqa: BLE001  # A process without rounds must not pass its probes.
            _log.exception("the rounds have failed")
            os._exit(1)

    def _make_round(self, index: IndexFile) -> float:
        """Returns the time from its beginning to that of the next one."""
        verification = self._verification
        try:
            mirror = self._mirror = self._mirror or self._new_mirror(index)
            if verification is not None:
                verdicts, self._verification = mirror.verify(), None
                verification.set_result(verdicts)
            has_more = verification is not None or mirror.run_round()
        except (ReplicaFailed, StoreFailed) as error:
            if verification is not None:
                self._verification = None
                verification.set_exception(error)
            problem = f"{'its replica' if isinstance(error, ReplicaFailed) else 'object storage'}: {error}"
            if problem != self._problem:
                _log.warning("no table is mirrored: %s", problem)
            self._problem = problem
            return _RETRY_SECONDS
        self._problem, self._rounds = "", self._rounds + 1
        return 0 if has_more else self._config.every_ms / 1000

    def _new_mirror(self, index: IndexFile) -> Mirror:
        config, store = self._config, Store(self._config.url)
        catalog = VersionFiles(store) if config.catalog is None else Rest(store, config.catalog | catalog_secrets())
        lake = Lake(config.cluster, store, catalog, index, config.data_dir, config.keep_ms, Limits())
        replica = dict(config.replica)
        if replica["host"].startswith("/"):
            # On one machine the socket lies in `volumes/NAME/data/run`.
            replica["host"] = libpq_host(Path(replica["host"]), Path(replica["host"]).parent.parent.parent)
        return Mirror(lake, make_conninfo("", **replica), config.branch, config.database, config.selection)


def _json(answer: object) -> web.Response:
    return web.Response(body=to_json(answer), content_type="application/json")
