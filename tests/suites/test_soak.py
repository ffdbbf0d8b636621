"""The suites of `make soak`: other tests with more seeds, sizes and repetitions, and those that need slow tools.

The Rust tests use the profile of `make test`: its hot code is optimised too, and a release build costs more than it saves.
"""

import pytest

from lakebase_testing.commands import Commands
from lakebase_testing.failures import LOGS

pytestmark = [pytest.mark.soak, pytest.mark.timeout(6 * 3600)]

# Suites that compile or compute take turns, and yield to the tests that have timeouts.
IN_TURN = f"nice flock --close {LOGS}/computing.lock"
CARGO = f"cd engine; {IN_TURN} cargo test --locked"
CHAOS = "PYTHONPATH=tests python -m chaos"
DROP_AND_SKIP = (
    f"export LAKEBASE_ALWAYS_DROP_AND_SKIP=1; {CHAOS} --page-servers 2 --seconds 120;"
    f" {CHAOS}.fenced_reads --repetitions 20; make --old-file=build soak-failover"
)
TESTS = "tests/integration"
# The integration tests that no other suite of this file has.
OTHERS = (
    f"{TESTS} --ignore={TESTS}/test_suites_on_pages.py --ignore={TESTS}/test_production_example.py"
    " --ignore-glob='*/test_attack_*.py' --ignore-glob='*/test_migration*.py' --timeout 1200"
)
RUST = f"{CARGO} --workspace --tests --no-fail-fast -- --skip crashes::crash_between --skip shape::"
REDO = f"{CARGO} -p redo --features suites --test all -- consistency::"


def test_soak_repetitions(run: Commands) -> None:
    """All Python tests at full load, with further stores, numbers of shards and orders."""
    run.pytest(f"{OTHERS} tests/unit")


def test_soak_attacks(run: Commands) -> None:
    """PostgreSQL's suites on page servers, and random attacks on cold starts, replaced writers and workloads."""
    run.pytest(f"{TESTS}/test_suites_on_pages.py {TESTS}/test_attack_*.py", before="LAKEBASE_ATTACK_SEEDS=5")


def test_soak_migrations(run: Commands) -> None:
    """`migrate` from 13, 15, 17 and 18, killed before each step, and with the regression database."""
    run.pytest(f"{TESTS}/test_migration*.py")


def test_soak_extensions(run: Commands) -> None:
    """The regression suite of each of Debian's extensions, beside stock PostgreSQL, and the loss of the primary after it."""
    run.pytest("tests/extensions")


def test_soak_stores(run: Commands) -> None:
    """The whole life of examples/production.yaml on Ceph's gateway and on SeaweedFS."""
    run.pytest(f"{TESTS}/test_production_example.py")


def test_soak_fixture(run: Commands) -> None:
    """A hundred tests with the fixture `lakebase_branch`, in a project that has only the wheel, and beside pytest's plugins."""
    run.pytest("tests/wheel/test_fixture.py --timeout 1200")


def test_soak_month(run: Commands) -> None:
    """A lakebase lives through a month of its timers."""
    run.pytest("tests/month")


def test_soak_years(run: Commands) -> None:
    """Nothing grows in 2,000 failovers, branches and backups, and 1,000 connections come through a failover."""
    run.pytest("tests/years -s")


def test_soak_api_server(run: Commands) -> None:
    """A hundred lakebases, fifty branches, IPv6 and further faults. It needs root, so it runs only when it is named."""
    run.pytest("tests/api_server -m soak", before="scripts/kubernetes;")


def test_soak_no_io_uring(run: Commands) -> None:
    """The commit path and the safekeepers' faults where io_uring is forbidden."""
    tests = f"{TESTS}/test_commit_path.py {TESTS}/test_safekeeper_faults.py"
    run.pytest(tests, before="LAKEBASE_FORBID_IO_URING=1")


def test_soak_transfer(run: Commands) -> None:
    """1.5 GB are imported and exported."""
    tests = f"{TESTS}/test_import_export.py -k same_after_import --timeout 1200"
    run.pytest(tests, before="LAKEBASE_TRANSFER_SCALE=100")


def test_soak_branches(run: Commands) -> None:
    """Twenty further branches, restores and undos at random positions."""
    run.pytest(f"{TESTS}/test_restores.py -k equal_exports --timeout 1200", before="LAKEBASE_ROUNDS=5")


def test_soak_outage(run: Commands) -> None:
    """Ingest goes on without object storage for ten minutes, and catches up."""
    run.pytest(f"{TESTS}/test_page_faults.py -k goes_on_without", before="LAKEBASE_OUTAGE_SECONDS=600")


def test_soak_upgrade(run: Commands) -> None:
    """Lakebases of the released commits, which are built from git, under today's programs and back."""
    build = f"for commit in bc584d94 85773778 7c589dac 7961f5b6 1dd8abc1; do {IN_TURN} scripts/released $commit; done;"
    run.pytest("tests/upgrade", before=build)


def test_soak_git_url(run: Commands) -> None:
    """`pip install` from a git URL compiles the engine."""
    run.pytest("tests/wheel/test_git_url.py")


def test_wheel_postgres(run: Commands) -> None:
    """The wheel of PostgreSQL is built, installed, moved, and run by an ordinary user."""
    run.pytest("tests/wheel_postgres", before=f"{IN_TURN} scripts/wheel-postgres;")


def test_soak_chaos(run: Commands) -> None:
    """Ten minutes of random faults without page servers."""
    run.program(f"{CHAOS} --page-servers 0 --seconds 600")


def test_soak_chaos_pages(run: Commands) -> None:
    """The same with four page servers."""
    run.program(f"{CHAOS} --page-servers 4 --seconds 600")


def test_soak_fenced_reads(run: Commands) -> None:
    """A fenced primary thaws, 200 times."""
    run.program(f"{CHAOS}.fenced_reads --repetitions 200")


def test_soak_drop_and_skip(run: Commands) -> None:
    """Chaos, thawed primaries and failovers, while computes drop every write and skip every record that they can."""
    run.program(DROP_AND_SKIP)


def test_soak_linearizable(run: Commands) -> None:
    """Porcupine judges what clients saw in five minutes of faults."""
    run.pytest("tests/linearizable -s")


def test_soak_rust(run: Commands) -> None:
    """The Rust tests with all their seeds, positions and cases."""
    run.cargo(RUST)


def test_soak_properties(run: Commands) -> None:
    """Twenty runs of the properties of generated histories, each with other cases."""
    tests = "copies::copy_in rules::damaged model:: generated::"
    run.cargo(f"for run in $(seq 20); do ({CARGO} --quiet --workspace --test all -- {tests}); done")


def test_soak_wal(run: Commands) -> None:
    """The decoder against `pg_waldump`, over the WAL of PostgreSQL's regression suite."""
    make = 'export LAKEBASE_TEST_WAL=$PWD/build/regress-wal; rm -rf "$LAKEBASE_TEST_WAL"'
    make += '; tests/wal/regress_wal.sh "$LAKEBASE_TEST_WAL"'
    run.cargo(f"{make}; {CARGO} --workspace --test all -- pg_waldump::")


def test_soak_layers(run: Commands) -> None:
    """The layers that a read visits, with a hundred times the history and the data."""
    run.cargo(f"{CARGO} --workspace --test all -- shape:: --nocapture")


def test_soak_redo(run: Commands) -> None:
    """Every page that redo makes in PostgreSQL's regression and isolation suites, against PostgreSQL's own."""
    run.cargo(REDO)


def test_soak_crashes(run: Commands) -> None:
    """Page servers die between any two steps, on further histories."""
    run.cargo(f"{CARGO} -p pageserver --test all -- crashes:: --nocapture")


def test_soak_shards(run: Commands) -> None:
    """Shards that are fed the WAL of the regression suite, against the files that the server left."""
    run.cargo(f"{CARGO} -p shard --features suites --test all -- whole_server:: cuts_and_resumes::")


def test_soak_metadata(run: Commands) -> None:
    """Everything beside relations, against stock recoveries to a hundred random positions."""
    run.cargo(f"export LAKEBASE_RECOVERIES=100; {CARGO} --workspace --test all -- files_of_a_server:: --nocapture")


def test_soak_recoveries(run: Commands) -> None:
    """Pages, lengths and visibility maps, against stock recoveries to a hundred random positions."""
    run.cargo(f"export LAKEBASE_RECOVERIES=100; {CARGO} --workspace --test all -- recoveries:: --nocapture")


def test_soak_minors(run: Commands) -> None:
    """Redo and metadata against 17.10."""
    run.cargo("tests/minors.sh 17.10")


def test_soak_consensus(run: Commands) -> None:
    """Every state of consensus within its full bounds."""
    run.cargo(f"export LAKEBASE_EXHAUSTIVE=full; {CARGO} --workspace --test exhaustive -- --nocapture")


def test_soak_sim_pages(run: Commands) -> None:
    """The simulator plays splits, merges and removals of layers under a million seeds."""
    run.program(f"{IN_TURN} make sim WORLD=pages SEEDS=1000000")


def test_soak_arm64(run: Commands) -> None:
    """The engine compiles for arm64, and qemu runs the tests that need no server."""
    run.cargo(f"{IN_TURN} scripts/arm64 test")


def test_exhaustive_bugs(run: Commands) -> None:
    """The exhaustive check of consensus finds the bugs that are planted for it."""
    run.program(f"{IN_TURN} sh engine/crates/consensus/planted-bugs.sh")


def test_planted_bugs(run: Commands) -> None:
    """The simulator finds each bug that is switched on."""
    run.program(f"{IN_TURN} tests/sim/planted_bugs.sh")


def test_soak_18_rust(run: Commands) -> None:
    """soak-rust on PostgreSQL 18."""
    run.cargo(RUST, major=18)


def test_soak_18_redo(run: Commands) -> None:
    """soak-redo on PostgreSQL 18."""
    run.cargo(REDO, major=18)


def test_soak_18_suites(run: Commands) -> None:
    """The regression, isolation, contrib and decoding suites of PostgreSQL 18 on page servers."""
    run.pytest(f"{TESTS}/test_suites_on_pages.py {TESTS}/test_decoding_suite.py", major=18)


def test_soak_18_integration(run: Commands) -> None:
    """All other integration tests on PostgreSQL 18."""
    run.pytest(f"{OTHERS} -k 'not major_upgrade and not spark'", major=18)


def test_soak_18_migrations(run: Commands) -> None:
    """`migrate` into a lakebase of PostgreSQL 18."""
    run.pytest(f"{TESTS}/test_migration.py -k moves_in", major=18)


def test_soak_18_chaos(run: Commands) -> None:
    """soak-chaos-pages on PostgreSQL 18."""
    run.program(f"{CHAOS} --page-servers 4 --seconds 600", major=18)


def test_soak_18_drop_and_skip(run: Commands) -> None:
    """soak-drop-and-skip on PostgreSQL 18."""
    run.program(DROP_AND_SKIP, major=18)


def test_soak_18_linearizable(run: Commands) -> None:
    """soak-linearizable on PostgreSQL 18."""
    run.pytest("tests/linearizable -s", major=18)
