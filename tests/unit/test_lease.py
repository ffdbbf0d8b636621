"""Which of the operator's replicas leads, and until when."""

import asyncio
import time
from types import SimpleNamespace
from typing import cast

import pytest
from aiohttp import web

from lakebase_operator.addresses import join_address
from lakebase_operator.platform.kubernetes import lease
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.lease import LeadershipLost, Lease
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_testing.api_in_memory import ApiInMemory, served
from lakebase_testing.steady_loop import loop_time, run_steadily

PATH = "/apis/coordination.k8s.io/v1/namespaces/system/leases/lakebase-operator"


@pytest.fixture(autouse=True)
def tenths(monkeypatch: pytest.MonkeyPatch) -> None:
    """Divides all times of the lease by ten, and measures them with the clock of the event loop."""
    monkeypatch.setattr(lease, "time", SimpleNamespace(monotonic=loop_time))
    for name in ("DURATION", "RENEW", "_GIVE_UP", "_RETRY", "_READ", "_OVERDUE", "_CONNECT"):
        monkeypatch.setattr(lease, f"{name}_SECONDS", getattr(lease, f"{name}_SECONDS") / 10)


def test_a_leader_that_gets_no_answer_ends_before_another_one_begins() -> None:
    """Requests time out after ten seconds by default, which is longer than the lease."""
    store, hangs = ApiInMemory(), asyncio.Event()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if hangs.is_set():
            await asyncio.sleep(60)
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access, served(store.answer) as another:
            first, second = Api(access), Api(another)
            leader = Lease(first, "system", "first")
            await leader.acquire()
            keeping = asyncio.create_task(leader.keep())
            next_one = asyncio.create_task(Lease(second, "system", "second").acquire())
            await asyncio.sleep(3 * lease.RENEW_SECONDS)
            assert not keeping.done()

            hangs.set()
            await asyncio.wait({keeping, next_one}, return_when=asyncio.FIRST_COMPLETED)

            assert not next_one.done()
            with pytest.raises(LeadershipLost, match="no answer"):
                await keeping
            await asyncio.wait_for(next_one, 10)
            await first.close()
            await second.close()

    run_steadily(whole())


def test_a_lease_is_renewed_by_one_request_and_taken_for_lost_only_when_it_is() -> None:
    """With a read before each write, an API server that takes three seconds a request makes the replicas lead in turns."""
    store, asked = ApiInMemory(), asyncio.Queue[str]()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        found = await store.answer(request)
        asked.put_nowait(request.method)
        return found

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            leader = Lease(api, "system", "first")
            await leader.acquire()
            keeping = asyncio.create_task(leader.keep())
            assert [await asked.get() for _ in range(4)] == ["GET", "POST", "PUT", "PUT"]

            store.write(PATH, {"metadata": {"annotations": {"note": "of a person"}}})
            assert [await asked.get() for _ in range(4)] == ["PUT", "GET", "PUT", "PUT"]

            store.write(PATH, {"metadata": {}, "spec": {"holderIdentity": "second"}})
            with pytest.raises(LeadershipLost, match="another replica"):
                await asyncio.wait_for(keeping, 10)
            await api.close()

    run_steadily(whole())


def test_one_request_without_an_answer_does_not_cost_the_leadership() -> None:
    """If one request got all the remaining time, one dead connection would leave every lakebase without an operator."""
    store, asked, unanswered = ApiInMemory(), list[str](), asyncio.Event()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        asked.append(request.method)
        if len(asked) == 4:
            unanswered.set()
            await asyncio.sleep(60)
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            leader = Lease(api, "system", "first")
            await leader.acquire()
            keeping = asyncio.create_task(leader.keep())
            await unanswered.wait()
            await asyncio.wait({keeping}, timeout=2 * lease.DURATION_SECONDS)
            assert not keeping.done()
            assert asked[:6] == ["GET", "POST", "PUT", "PUT", "GET", "PUT"]
            keeping.cancel()
            await api.close()

    run_steadily(whole())


@pytest.mark.parametrize(
    ("accepted_before", "accepts", "renews", "is_taken", "host"),
    [
        pytest.param(True, False, False, True, "127.0.0.1", id="the leader is gone"),
        pytest.param(True, False, False, True, "::1", id="the leader is gone, with IPv6"),
        pytest.param(True, True, False, False, "127.0.0.1", id="the leader is busy"),
        pytest.param(True, False, True, False, "127.0.0.1", id="the replicas are cut off from each other"),
        pytest.param(False, False, False, False, "127.0.0.1", id="a network policy keeps the replicas apart"),
    ],
)
def test_a_lease_is_taken_early_only_when_two_signals_agree(
    monkeypatch: pytest.MonkeyPatch, accepted_before: bool, accepts: bool, renews: bool, is_taken: bool, host: str
) -> None:
    """A primary that is lost together with the leader's node must not wait for the lease to run out."""
    monkeypatch.setattr(lease, "DURATION_SECONDS", 3600)
    store, reads, probed = ApiInMemory(), asyncio.Queue[None](), asyncio.Event()
    is_renewed = True

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "GET":
            if is_renewed:
                store.write(PATH, {"metadata": {}, "spec": {"holderIdentity": "first", "renewTime": str(time.time())}})
            reads.put_nowait(None)
        return await store.answer(request)

    def accept(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()
        probed.set()

    async def read_times(count: int) -> None:
        for _ in range(count):
            await reads.get()

    async def whole() -> None:
        nonlocal is_renewed
        port = await asyncio.start_server(accept, host)
        async with port, served(store.answer) as access, served(answer) as another:
            first, second = Api(access), Api(another)
            await Lease(first, "system", "first", join_address(host, port.sockets[0].getsockname()[1])).acquire()
            if not accepted_before:
                port.close()
            standby = asyncio.create_task(Lease(second, "system", "second").acquire())
            await asyncio.wait_for(read_times(3), 10)
            assert probed.is_set() is accepted_before

            is_renewed = renews
            if not accepts:
                port.close()
            # Four times as many reads as it takes until a renewal is overdue.
            reading = asyncio.create_task(read_times(12))
            await asyncio.wait({standby, reading}, return_when=asyncio.FIRST_COMPLETED)

            assert standby.done() is is_taken
            for task in (standby, reading):
                task.cancel()
            await first.close()
            await second.close()

    run_steadily(whole())


def test_a_release_outlasts_a_late_renewal() -> None:
    """Regression: a cancelled renewal arrived between the release's read and its write, and the operator ended with an error."""
    store, late = ApiInMemory(), list[str]()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "PUT" and late:
            store.write(PATH, {"metadata": {}, "spec": {"holderIdentity": late.pop()}})
        return await store.answer(request)

    async def whole() -> None:
        async with served(answer) as access:
            api = Api(access)
            leader = Lease(api, "system", "first")
            await leader.acquire()
            late.append("first")
            await leader.release()
            await api.close()

    run_steadily(whole())

    assert (late, cast("Object", store.objects[PATH]["spec"])["holderIdentity"]) == ([], "")
