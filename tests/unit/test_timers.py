"""Timers of the operator that no other test outlasts (`docs/internals/timers.md`), each with a smaller setting."""

import asyncio

import pytest
from aiohttp import web

from control_plane.clusters import demo
from lakebase_operator.plan.model import JobState
from lakebase_operator.plan.operations.backup.step_types import ProofJob
from lakebase_operator.platform.kubernetes import nodes, watch_cache
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.local import jobs
from lakebase_operator.platform.local.directory import Directory, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_testing.api_in_memory import ApiInMemory, served


def test_a_silent_watch_begins_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    """A connection that died without a word would hide every later change of a pod."""
    monkeypatch.setattr(watch_cache, "_SILENCE_SECONDS", 0.2)
    store, watches = ApiInMemory(), asyncio.Queue[None]()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if "watch" in request.query and request.path.endswith("/pods"):
            watches.put_nowait(None)
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access, asyncio.timeout(30):
            api = Api(access)
            watching = asyncio.create_task(watch_cache.Objects(api, ["shop"], lambda found, is_gone: None).run())
            for _ in range(2):
                await watches.get()
            assert watching.cancel()
            await asyncio.wait({watching})
            await api.close()

    asyncio.run(whole())


def test_a_node_is_polled_only_while_it_is_suspect(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each node that was ever asked about would cost a request every ten seconds."""
    asked: list[str] = []

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        asked.append(request.query["fieldSelector"])
        return web.json_response({"items": []})

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            known = nodes.Nodes(api)
            known.is_down("a")
            await known.refresh()
            monkeypatch.setattr(nodes, "_SUSPECT_SECONDS", 0)
            await known.refresh()
            await api.close()

    asyncio.run(whole())
    assert asked.count("metadata.name=a") == 1


def test_a_local_job_that_hangs_is_ended(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its record says why."""
    monkeypatch.setattr(jobs, "_JOB_SECONDS", 0.1)
    root = tmp_path_factory.mktemp("j")
    (root / "engine").write_text("#!/bin/sh\nexec sleep 600\n")
    (root / "engine").chmod(0o755)
    directory = Directory(root / "d")
    settings = Settings("demo", Engine(str(root / "engine"), "/vfs.so", "/bin", ""), f"file://{root}/objects")
    directory.create(settings)
    cluster, running = demo(backup={"to": {"url": f"file://{root}/backups"}}), jobs.Jobs(directory, settings)

    async def whole() -> None:
        assert cluster.spec.backup is not None
        running.start(cluster, ProofJob(cluster.spec.backup, "c", "key"))
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()}, timeout=60)

    asyncio.run(whole())
    job = running.seen()["proof"]
    assert job.state is JobState.FAILED
    assert "still runs after 0.1 s" in job.message
