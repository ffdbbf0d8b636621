"""When computes are asked for their activity, and which answers count as fresh."""

import asyncio
import time

from lakebase_operator.plan.client_model import ActivityReport
from lakebase_operator.plan.reports import LastReport
from lakebase_operator.platform import CallRefused
from lakebase_operator.platform.activity_poll import ActivityPoll

IDLE = ActivityReport(running_ms=1)
MINUTE_MS = 60_000


async def idle(_: str) -> ActivityReport:
    """A compute that nobody uses."""
    return IDLE


def test_report_is_kept_with_its_age_until_the_next_is_due() -> None:
    """Each answer costs an SQL session, and only a fresh one may let the lakebase sleep."""

    async def whole() -> None:
        poll, now = ActivityPoll(idle), time.monotonic()
        await asyncio.wait(poll.begin(["a"], MINUTE_MS, now))
        assert poll.last_report(now) == {"a": LastReport(IDLE)}

        assert not poll.begin(["a"], MINUTE_MS, now + 59)
        kept = poll.last_report(now + 59)["a"]
        assert (kept.report, kept.now, kept.failures) == (IDLE, None, 0)

        assert not poll.begin(["a"], None, now + 61)
        assert poll.last_report(now + 61) == {}

    asyncio.run(whole())


def test_answer_to_an_earlier_observation_is_not_fresh() -> None:
    """A client may have connected after that request, and before the endpoints closed."""

    async def whole() -> None:
        poll, now = ActivityPoll(idle), time.monotonic()
        earlier = poll.begin(["a"], MINUTE_MS, now)
        assert not poll.begin(["a"], 0, now + 1)
        await asyncio.wait(earlier)

        assert poll.last_report(now + 1)["a"].now is None

    asyncio.run(whole())


def test_only_the_first_failures_are_retried_soon() -> None:
    """A starting PostgreSQL answers in a moment; an old engine never does."""

    async def old_engine(name: str) -> ActivityReport:
        raise CallRefused(404, "not_found", f"{name}: no such route")

    async def whole() -> None:
        poll = ActivityPoll(old_engine)
        for second in range(60):
            await asyncio.gather(*poll.begin(["a"], MINUTE_MS, second))

        last = poll.last_report(60)["a"]
        assert (last.failures, last.message) == (6, "a: no such route")

    asyncio.run(whole())
