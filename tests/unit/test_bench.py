"""How `make bench` selects its parts and handles their failures, tested with fake parts."""

import tempfile
from collections.abc import Generator
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest

from bench import autoscale, report, reshard, scale
from bench.report import Row, fact
from bench.servers import ending
from bench.variables import setting
from lakebase_testing.environment import Unavailable
from lakebase_testing.metrics import quantile
from lakebase_testing.postgres import StockServer
from lakebase_testing.process import Process

# Also because the benchmarks need the lakehouse and DuckDB, which `make test` does not install.
pytestmark = pytest.mark.long


def fails() -> list[Row]:
    """A benchmark part whose server does not start."""
    raise AssertionError("no server within 90 s\nand its log")


@pytest.fixture
def bench() -> ModuleType:
    """The program, imported late: it loads the libraries of the lakehouse, which take longer than the collection of all tests."""
    return import_module("bench.__main__")


@pytest.fixture(autouse=True)
def parts(bench: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Replaces the benchmark parts with three instant fakes, and redirects their output to a temporary directory."""
    monkeypatch.setattr(report, "RESULTS", tmp_path / "bench")
    monkeypatch.setattr(bench, "TIMES", tmp_path / "times")
    monkeypatch.setattr(bench, "LONG", ("large",))
    monkeypatch.setattr(
        bench,
        "PARTS",
        {
            "broken": (("P1",), fails),
            "small": (("P12-1GB",), lambda: [fact("P12-1GB", "a start", "s", 0.3)]),
            "large": (("P12-5GB",), lambda: [fact("P12-5GB", "a start", "s", 0.4)]),
        },
    )


def measured(tmp_path: Path) -> set[str]:
    """Returns the IDs of the rows that have saved results."""
    return {path.stem for path in (tmp_path / "bench").glob("*.json")}


def test_a_part_that_fails_costs_its_own_rows_only(
    bench: ModuleType, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A full run takes most of an hour, so one server that fails to start must not cost the whole table."""
    assert bench.main([]) == 1

    assert measured(tmp_path) == {"P12-1GB"}
    assert "failed: P1: no server within 90 s\n" in capsys.readouterr().out


def test_a_part_that_fails_at_its_end_keeps_what_it_has_measured(
    bench: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A failure in a part's last row must not discard the rows that took ten minutes to measure before it."""

    def part() -> Generator[Row]:
        yield fact("P1-first", "an append", "s", 0.1)
        fails()

    monkeypatch.setitem(bench.PARTS, "broken", (("P1-first", "P1-last"), part))

    assert bench.main([]) == 1

    assert measured(tmp_path) == {"P1-first", "P12-1GB"}
    assert "failed: P1-last: no server within 90 s\n" in capsys.readouterr().out


def test_a_part_that_fails_leaves_no_figures_of_an_earlier_run(bench: ModuleType, tmp_path: Path) -> None:
    """Stale results would be mistaken for new results. Rows that this run does not measure are kept."""
    for row in ("P1", "P1-tls", "P12-1GB-grant", "P12-5GB", "P12-5GB-grant"):
        fact(row, "measured yesterday", "s", 0.1).save()

    assert bench.main(["P12-1GB"]) == 0
    assert measured(tmp_path) == {"P1", "P1-tls", "P12-1GB", "P12-5GB", "P12-5GB-grant"}

    assert bench.main([]) == 1
    assert measured(tmp_path) == {"P12-1GB", "P12-5GB", "P12-5GB-grant"}


def test_a_row_goes_with_the_part_that_measures_it(
    bench: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Otherwise a failover run would delete the row `P13-page-server` by its prefix, without measuring that row again."""
    monkeypatch.setitem(bench.PARTS, "changes", (("P13", "P13-max"), lambda: [fact("P13", "a failover", "s", 0.4)]))
    monkeypatch.setitem(bench.PARTS, "lost", (("P13-page-server",), fails))
    fact("P13-page-server", "a loss", "s", 0.7).save()

    assert bench.main(["P13-max"]) == 0

    assert measured(tmp_path) == {"P13", "P13-page-server"}


def test_a_row_of_the_manual_runs_its_part(bench: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A mistyped row starts nothing."""
    monkeypatch.setitem(bench.PARTS, "ordinary", (("J",), lambda: [fact("J-tpcb", "TPC-B", "tps", 1)]))

    assert (bench.main(["J-tcpb"]), measured(tmp_path)) == (2, set())
    assert (bench.main(["J-tpcb"]), measured(tmp_path)) == (0, {"J-tpcb"})


@pytest.mark.parametrize("typed", ["1GB", "0", "-1", "1.5"])
def test_a_wrong_number_is_refused_by_name(monkeypatch: pytest.MonkeyPatch, typed: str) -> None:
    """These ended in a traceback, some only after the servers had run."""
    monkeypatch.setenv("LAKEBASE_BENCH_MB", typed)

    with pytest.raises(Unavailable, match=f"LAKEBASE_BENCH_MB is '{typed}': write a whole number above 0, such as 450"):
        setting("MB", 450)


def test_a_whole_run_names_what_it_leaves_out(bench: ModuleType, capsys: pytest.CaptureFixture[str]) -> None:
    """A row that is silently left out would go unnoticed."""
    bench.main([])
    assert 'make bench ONLY="P12-5GB"' in capsys.readouterr().out

    bench.main(["P12-1GB"])
    assert "ONLY=" not in capsys.readouterr().out


def test_a_part_that_has_counted_nothing_has_failed(
    bench: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The rows of the other parts are still saved."""
    counted: dict[float, int] = {}
    monkeypatch.setitem(bench.PARTS, "broken", (("P1",), lambda: [fact("P1", "rounds", "s", quantile(counted, 0.99))]))

    assert bench.main([]) == 1

    assert measured(tmp_path) == {"P12-1GB"}


def test_a_part_that_fails_leaves_no_server_behind(tmp_path: Path) -> None:
    """A leftover server would slow down the following parts for no visible reason."""
    process = Process("server", ["sleep", "600"], tmp_path / "log")

    def part() -> None:
        with ending(StockServer(tmp_path, 0, process)):
            process.start()
            fails()

    with pytest.raises(AssertionError, match="no server"):
        part()
    assert not process.is_running


@pytest.mark.parametrize(
    ("named", "rows"), [(["P12-5GB"], {"P12-5GB"}), (["P12"], {"P12-1GB", "P12-5GB"}), (["P12-1GB"], {"P12-1GB"})]
)
def test_long_part_runs_when_it_is_named(bench: ModuleType, tmp_path: Path, named: list[str], rows: set[str]) -> None:
    """Regression: `make bench ONLY=P12-5GB` succeeded with an empty table."""
    assert bench.main(named) == 0

    assert measured(tmp_path) == rows


def test_benchmarks_avoid_a_temporary_directory_in_memory(bench: ModuleType, monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian 13 mounts /tmp as tmpfs, where fsync is free for Lakebase and for the reference alike."""
    monkeypatch.setenv("TMPDIR", "/dev/shm")  # A tmpfs on every Linux system.
    monkeypatch.setattr(tempfile, "tempdir", None)

    bench.use_disk()

    assert tempfile.gettempdir() == "/var/tmp"


def test_longest_transaction_is_compared_over_equal_times() -> None:
    """A longer time without a change would have a longer transaction by chance, and hide a pause."""
    # The lines end 1, 3, 5 and 7 s into a time of 8 s; the client was 5 ms behind its schedule for each.
    lines = [f"0 1 {1000 * ms + 5000} 0 {at} 0 5000" for at, ms in ((101, 10), (103, 90), (105, 20), (107, 30))]
    transactions = [reshard.parse(line) for line in lines]

    usual = [round(reshard.usual_longest_ms(transactions, 100, 108, seconds=seconds)) for seconds in (2, 4, 60)]

    assert usual == [25, 60, 90]
    assert round(reshard.longest_ms(transactions, 100, 102.95)) == 90, "a transaction that began before the end counts"


def test_scale_is_refused_without_room_and_names_a_size_that_fits() -> None:
    """A full disk would end the run only after an hour."""
    with pytest.raises(Unavailable, match=r"50 GB need 116 GB of disk, and 54 GB are free: .*LAKEBASE_BENCH_GB=19$"):
        scale.larger_size(50, 54 * 10**9)
    assert scale.larger_size(19, 54 * 10**9) == 19


def test_rare_seconds_count_with_their_share_of_the_transactions() -> None:
    """Seconds above the request are played as often as common ones, so unweighted they would be the p99."""
    common, rare = autoscale.Moment(0.2, 0.5, weight=0.995), autoscale.Moment(0.6, 0.5, weight=0.005)

    assert autoscale.p99_ms([(common, [0.001] * 99 + [0.002]), (rare, [1.0] * 300)]) == 2
