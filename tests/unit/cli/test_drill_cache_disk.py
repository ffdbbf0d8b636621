"""When `drill` calls the disk under a cache slow, and what it says then."""

from pathlib import Path

import pytest
from rich.console import Console

from lakebase_operator.cli.target import ComputeDisk
from lakebase_operator.cli.verbs.drill.cache_disk import Cache, judge, measure
from lakebase_operator.cli.verbs.drill.report import Report, picture
from lakebase_operator.user_messages import CommandFailed


def printed(kind: str, pages: int, seconds: float) -> str:
    """One round, as GNU dd reports it."""
    records = f"{pages}+0 records in\n{pages}+0 records out\n"
    return f"{kind}:\n{records}{pages * 8192} bytes (2.1 MB, 2.0 MiB) copied, {seconds:g} s, 9 MB/s\n"


@pytest.mark.parametrize(
    ("reads_ms", "writes_ms", "expected"),
    [
        pytest.param((0.1, 0.1, 0.1), (0.02, 0.02, 0.02), (0.1, 0.02, False), id="local"),
        pytest.param((0.3, 0.3, 0.3), (0.3, 0.3, 0.3), (0.3, 0.3, False), id="at the limit"),
        pytest.param((0.333, 0.333, 0.333), (0.1, 0.1, 0.1), (0.333, 0.1, True), id="3,000 IOPS"),
        pytest.param((0.1, 0.1, 0.1), (2, 2, 2), (0.1, 2, True), id="the host caches reads"),
        pytest.param((0.1, 3.9, 0.2), (3.9, 0.1, 0.1), (0.2, 0.1, False), id="one stall"),
        pytest.param((0.1, 1, 1), (0.1, 1, 1), (1, 1, True), id="one burst"),
    ],
)
def test_disk_is_slow_if_most_rounds_of_reads_or_writes_are(
    reads_ms: tuple[float, ...], writes_ms: tuple[float, ...], expected: tuple[float, float, bool]
) -> None:
    """A single round says little on a busy node, or on a volume that allows bursts."""
    rounds = [*(("read", ms) for ms in reads_ms), *(("write", ms) for ms in writes_ms)]

    assert judge("a", "".join(printed(kind, 256, 0.256 * ms) for kind, ms in rounds)) == Cache("a", *expected)


def test_interrupted_round_counts_the_pages_that_it_has_finished() -> None:
    """On a starved node, dd may be interrupted before it can report anything."""
    rounds = ["read:\n", printed("write", 0, 1), printed("read", 50, 1)]

    assert judge("a", "".join(rounds)) == Cache("a", 20, 1000, is_slow=True)


def test_probe_without_times_gives_no_verdict(tmp_path: Path) -> None:
    """The report then says why the cache was not measured."""
    with pytest.raises(CommandFailed, match="no times"):
        judge("a", printed("read", 256, 1))
    with pytest.raises(CommandFailed, match=r"gone.*No such file"):
        measure("a", ComputeDisk((), str(tmp_path / "gone")))


def test_report_gives_advice_only_for_slow_caches() -> None:
    """Every cache has its row."""

    def shown(*caches: Cache) -> str:
        console = Console(width=80)
        with console.capture() as captured:
            console.print(picture(Report("demo", "drill", caches=list(caches))))
        return " ".join(captured.get().split())

    fast, slow = Cache("demo-0", 0.1, 0.02, is_slow=False), Cache("demo-1", 1, 2, is_slow=True)

    assert "demo-0 0.10 ms 0.02 ms" in shown(fast)
    assert "slow" not in shown(fast)
    assert "demo-1 1.00 ms 2.00 ms slow cache: the disk of demo-1 takes more than 0.3 ms" in shown(fast, slow)
