"""V: whether ordinary jobs compare with stock PostgreSQL on 18 as they do on 17."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

from bench.comparison import OURS, PEER, Comparison, Contender, chosen
from bench.jobs import ORDINARY, Size
from bench.report import Row, compare
from bench.systems import Lakebase, Peer, Shape, System
from bench.variables import setting
from lakebase_testing.majors import other_postgres, programs


def measure() -> Iterator[Row]:
    """All four systems run in each round, so that a machine whose speed changes favours neither major."""
    jobs, size = chosen(ORDINARY), Size(setting("MB", 150), setting("SECONDS", 8))
    contenders = {
        f"{name} {major}": Contender(partial(_start, major, start), jobs)
        for major in (17, 18)
        for name, start in (
            (OURS, partial(Lakebase, shape=Shape(major=major))),
            (PEER, partial(Peer, data_mb=size.data_mb)),
        )
    }
    results = Comparison("V", contenders, size, setting("ROUNDS", 2)).results

    def ratios(major: int, job: str) -> list[float]:
        pairs = zip(results[f"{OURS} {major}", job], results[f"{PEER} {major}", job], strict=True)
        return [ours.rate / peer.rate for ours, peer in pairs]

    for name, job in jobs.items():
        yield compare(
            f"V-{name}", job.what, "", list(zip(ratios(18, name), ratios(17, name), strict=True)), 0.9, "higher"
        )


def _start(major: int, start: Callable[[ExitStack], System], stack: ExitStack) -> System:
    stack.enter_context(other_postgres({"LAKEBASE_TEST_PG": str(programs(major))}))
    system = start(stack)
    assert system.primary.info.server_version // 10_000 == major
    return system
