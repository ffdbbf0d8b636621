"""The suites that are programs of their own: Rust tests, simulations and random faults.

Python tests are here if they need a process to themselves: for another PostgreSQL, or for servers that run until it ends.
Suites that compile run under `nice`, so that the tests beside them keep their timeouts.
"""

import re
import shlex

import pytest

from lakebase_testing.commands import Commands
from lakebase_testing.environment import scratch_place

pytestmark = pytest.mark.timeout(3600)

IN_MEMORY = f"export TMPDIR={shlex.quote(str(scratch_place()))};"


@pytest.mark.promise("No order of messages and crashes lets two writers commit, or loses a commit")
@pytest.mark.promise("WAL is decoded as pg_waldump decodes it")
@pytest.mark.promise("Page servers make the same pages and files from WAL as PostgreSQL's own recovery")
@pytest.mark.promise("A page server that dies between any two steps loses nothing")
@pytest.mark.promise("A read visits few layers, however long the history is")
def test_rust(run: Commands) -> None:
    """The tests of all crates. With LAKEBASE_LONG=1, as in `make test-all`, random walks are longer.

    Only `make soak` draws new cases of properties: a rare counterexample must not fail a change that has nothing to do with it.
    """
    run.cargo(f"{IN_MEMORY} cd engine; PROPTEST_RNG_SEED=1 cargo test --locked --workspace --tests --no-fail-fast")


def test_rust_quick(run: Commands) -> None:
    """The Rust tests of `make test`: without the crates whose tests compare with PostgreSQL or crash servers for minutes."""
    slow = " ".join(
        f"--exclude {crate}" for crate in ("pageserver", "redo", "remote-storage", "shard", "transfer", "vfs")
    )
    run.cargo(
        f"{IN_MEMORY} cd engine; PROPTEST_RNG_SEED=1 cargo test --locked --workspace {slow} --tests --no-fail-fast"
    )


@pytest.mark.promise("No commit and no page is lost when disks, network, clocks and object storage fail together")
def test_sim(run: Commands) -> None:
    """The machines of the log and of page servers in a simulated world."""
    run.program("nice make sim SEEDS=2000")


def test_interleavings(run: Commands) -> None:
    """The block map's protocol in every interleaving, and with planted mistakes that must be found."""
    run.cargo("cd engine; nice cargo test --locked --workspace --features vfs-abi/loom --test interleavings")


@pytest.mark.promise("Damaged messages and files are refused, and crash no decoder")
def test_fuzz(run: Commands) -> None:
    """A second for each decoder, always with the same inputs. The nightly run draws new ones."""
    run.program("nice make fuzz FUZZ_SECONDS=1 SEED=1")


@pytest.mark.promise("Pages can be kept in S3 and in Azure's Blob Storage")
def test_object_store(run: Commands) -> None:
    """The object store's Rust tests once more, with real servers."""
    output = run.cargo(f"{IN_MEMORY} tests/object_store.sh")

    assert re.findall(r"^object-store: (\S+) at", output, re.MULTILINE) == ["S3", "Azure"]


@pytest.mark.promise("The WAL of earlier minor releases gives the same pages as their own recovery")
def test_minors(run: Commands) -> None:
    """Redo and metadata against 17.11, whose WAL differs."""
    run.cargo(f"{IN_MEMORY} tests/minors.sh 17.11")


@pytest.mark.promise("On PostgreSQL 18, page servers make the same pages as its own recovery")
def test_rust_18(run: Commands) -> None:
    """Redo and metadata against the server, and the library's reads, flushes and starts. These run on a disk."""
    tests = "consistency:: record_types:: recoveries:: blocks::waiting in_flight:: start::"
    cargo = "cargo test --locked --workspace --test all --test server"
    run.cargo(f"cd engine; LAKEBASE_RECOVERIES=2 {cargo} -- {tests}", major=18)


@pytest.mark.promise("On PostgreSQL 18, extensions, settings and failovers work as on 17")
def test_integration_18(run: Commands) -> None:
    """A few whole paths."""
    tests = (
        "test_extensions.py::test_extensions_work",
        "test_settings.py::test_settings_change_under_open_sessions",
        "test_replicas_promotion.py::test_two_failovers_in_a_row_and_a_replica_from_before_the_switch",
    )
    run.pytest(" ".join(f"tests/integration/{test}" for test in tests), major=18)


@pytest.mark.promise("No acknowledged commit is lost while members, disks and object storage fail at random")
def test_chaos_pages(run: Commands) -> None:
    """Even the shortest run has every kind of fault."""
    run.program("LAKEBASE_SAVES_CPU=1 PYTHONPATH=tests python -m chaos --page-servers 2 --seconds 45")


@pytest.mark.promise("A fenced primary that thaws answers nobody")
def test_fenced_reads(run: Commands) -> None:
    """Clients have open sessions on it."""
    run.program("PYTHONPATH=tests python -m chaos.fenced_reads --repetitions 2")


@pytest.mark.promise("Many failovers in a row, also within a bulk load, lose no commit")
@pytest.mark.promise("Commits continue after PostgreSQL is killed, and none is lost")
def test_failovers(run: Commands) -> None:
    """By kill, by freeze and on purpose. No primary that was replaced acknowledges a commit."""
    run.program("LAKEBASE_SAVES_CPU=1 PYTHONPATH=tests python -m failovers --count 9")


def test_wheel(run: Commands) -> None:
    """The wheel, installed outside of the checkout and used by an ordinary user."""
    run.pytest("tests/wheel")


def test_browser(run: Commands) -> None:
    """The operator's page in Chromium. The pictures are in build/browser/."""
    run.pytest("tests/browser")


def test_api_server(run: Commands) -> None:
    """The operator on a real API server with simulated nodes. It needs root, so it runs only when it is named."""
    run.pytest("tests/api_server", before="scripts/kubernetes;")


def test_soak_slice(run: Commands) -> None:
    """The few tests of `make soak` whose turn it is. It runs only when it is named."""
    run.pytest("-p lakebase_testing.soak_slice tests/integration --timeout 1200", before="LAKEBASE_SOAK=1")
