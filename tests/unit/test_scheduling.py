"""How tests are divided among the workers of a run."""

import pytest

from lakebase_testing.scheduling import part_of, ports_of


def test_a_file_stays_together_and_each_suite_goes_alone() -> None:
    """The tests of a file share a lakebase; suites share nothing, and take minutes each."""
    assert part_of("integration/test_a.py::test_one[x::y]") == part_of("integration/test_a.py::test_two")
    assert part_of("suites/test_programs.py::test_rust") != part_of("suites/test_programs.py::test_sim")


@pytest.mark.parametrize("workers", [1, 4, 6, 16])
def test_no_two_workers_have_the_same_port(workers: int) -> None:
    """Nor does one have a port of the Rust tests, or of the commands in the documents."""
    bounds = [tuple(map(int, ports_of(worker, workers).split("-"))) for worker in range(workers)]
    ports = [port for first, last in bounds for port in range(first, last + 1)]

    assert len(set(ports)) == len(ports) >= 1_000 * workers
    assert set(ports) <= set(range(15_000, 31_000))
