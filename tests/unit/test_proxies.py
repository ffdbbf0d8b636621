"""How the operator learns that a client waits at the proxy of a sleeping lakebase."""

import asyncio

from lakebase_operator.plan.client_model import ProxyReport
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.proxies import BranchKnocks, Knocks


def test_knock_is_heard_after_the_proxy_was_away() -> None:
    """The next round of a sleeping lakebase may be half a minute away, so the watch must outlive a restart of the proxy."""
    asked: list[str] = []

    async def restarting(name: str) -> ProxyReport:
        asked.append(name)
        if len(asked) == 1:
            raise CallFailed(CallProblem.REFUSED, "restarts")
        return ProxyReport(waiting=1)

    async def whole() -> None:
        knocked = asyncio.Event()
        knocks = Knocks(restarting, knocked.set)
        knocks.watch(["proxy"])
        knocks.watch(["proxy"])
        await asyncio.wait_for(knocked.wait(), 30)
        await knocks.close()

    asyncio.run(whole())

    assert asked == ["proxy", "proxy"]


def test_request_ends_when_the_proxy_is_no_longer_watched() -> None:
    """A lakebase that is awake costs no open request."""

    async def whole() -> None:
        answer = asyncio.Future[ProxyReport]()
        knocks = Knocks(lambda _: answer, lambda: None)
        knocks.watch(["proxy"])
        await asyncio.sleep(0)

        knocks.watch([])

        assert answer.cancelled()

    asyncio.run(whole())


def test_a_branchs_knock_is_heard_at_once_when_the_watch_is_renewed() -> None:
    """Regression: after the proxy's pod was replaced, the request to the old address kept a client waiting for ten seconds."""

    async def whole() -> str:
        lost, answered, knocked = asyncio.Future[list[str]](), asyncio.Future[list[str]](), asyncio.Queue[str]()
        answered.set_result(["pr-1"])
        answers = iter([lost, answered])
        knocks = BranchKnocks(lambda _: next(answers, answered))
        knocks.on_knock = knocked.put_nowait
        knocks.watch("proxy")
        await asyncio.sleep(0)

        knocks.watch(None)
        knocks.watch("proxy")

        name = await asyncio.wait_for(knocked.get(), 30)
        await knocks.close()
        return name

    assert asyncio.run(whole()) == "pr-1"
