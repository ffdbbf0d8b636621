"""Kills page servers of a `LocalCluster` and splits a shard, while a test keeps its computes busy."""

import threading
from collections.abc import Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Literal, cast

from lakebase_testing.admin import Json
from lakebase_testing.cluster import NAME, LocalCluster, Writer, lsn_of
from lakebase_testing.page_service import PageServer
from lakebase_testing.waiting import wait_for

Fault = Literal["kill", "split"]

_PAUSE_SECONDS = 6


@contextmanager
def page_server_faults(cluster: LocalCluster) -> Generator[list[Fault]]:
    """Kills one page server after the other during the block, each second one with its disk. One split follows the first kill.

    Yields the faults so far. Each has begun during the block, and after the end of the one before it.
    """
    cluster.expect_log("no connection to the page server", "no WAL from a safekeeper")
    faults: list[Fault] = []
    ended = threading.Event()

    def cause() -> None:
        while not ended.wait(_PAUSE_SECONDS):
            if len(faults) == 1:
                split_first_shard(cluster)
                faults.append("split")
                continue
            turn, place = divmod(len(faults), len(cluster.page_servers))
            victim = cluster.page_servers[place]
            victim.kill()
            cluster.restart_page_server(victim, disk=(turn + place) % 2 == 1)
            faults.append("kill")

    with ThreadPoolExecutor(1) as threads:
        causing = threads.submit(cause)
        try:
            yield faults
        finally:
            ended.set()
            causing.result()


def split_first_shard(cluster: LocalCluster) -> None:
    """Replaces the shard with hash 0 by its halves, in the operator's steps (`docs/internals/resharding.md`)."""
    parent, *others = cluster.page_servers
    first = max(server.shard for server in cluster.page_servers) + 1
    heirs = [PageServer(cluster, NAME, shard, parent.settings) for shard in (first, first + 1)]
    middle = (parent.begin + parent.end) // 2
    heirs[0].begin, heirs[0].end, heirs[1].begin, heirs[1].end = parent.begin, middle, middle, parent.end
    cluster.page_servers = [*heirs, *others]
    cluster.add_process(parent.process)
    version = _map_version(parent.status())

    _take_step([parent, *others], {"after": version, "step": "begin", "heirs": [_range(heir) for heir in heirs]})
    for heir in heirs:
        heir.start()
    for heir in heirs:
        heir.wait_ready()
    cluster.wait_ingested(lsn_of(parent.status()["ingested_lsn"]))
    _take_step([*cluster.page_servers, parent], {"after": version + 1, "step": "switch"})
    wait_for("the heirs to admit readers", lambda: all(heir.status()["standing"] == "serving" for heir in heirs))
    for compute in cluster.writers:
        if compute.process.is_running:
            _move(compute, cluster.page_servers, version + 2)
    parent.process.stop()
    _take_step(cluster.page_servers, {"after": version + 2, "step": "finish"})
    for safekeeper in cluster.safekeepers:
        reply = safekeeper.admin.call("DELETE", f"{cluster.log_path}/shards/{parent.shard}")
        assert reply.status == 200, f"{safekeeper.name}: {reply.status} {reply.text}"


def _range(server: PageServer) -> Json:
    return {"shard": server.shard, "begin": server.begin, "end": server.end}


def _map_version(status: Json) -> int:
    """The version of the shard map in the status of a page server or compute; 0 before the first split."""
    return int(str(cast("Json", status["shard_map"])["version"])) if status.get("shard_map") else 0


def _take_step(servers: Sequence[PageServer], step: Json) -> None:
    """The first page server stores the step, and the others learn of it. An heir may be ready before its first manifest is."""

    def is_taken(server: PageServer) -> bool:
        reply = server.admin.call("POST", "/v1/shard-map", step)
        assert reply.status == 200 or "not_ready" in reply.text, f"{server.name}: {step}: {reply.status} {reply.text}"
        return reply.status == 200

    for server in servers:
        wait_for(f"{server.name} to take {step}", partial(is_taken, server))


def _move(compute: Writer, servers: Sequence[PageServer], version: int) -> None:
    """Returns when the compute needs no other page servers. With generation 0, it accepts any owner of a shard."""
    shards = [{**_range(server), "generation": 0, "pages": f"127.0.0.1:{server.reached_at}"} for server in servers]
    reply = compute.admin.call("PUT", "/v1/shards", {"version": version, "shards": shards})
    assert reply.status == 200, f"{compute.name}: {reply.status} {reply.text}"
    wait_for(f"{compute.name} to take the new shards", lambda: _map_version(compute.status()) == version)
