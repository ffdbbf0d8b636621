"""A run with simulated nodes notices when its operator exits."""

from pathlib import Path

import pytest

from simulated_nodes.operator_process import OperatorProcess


def test_check_fails_when_the_operator_has_exited(tmp_path: Path) -> None:
    """Benchmark P15 would otherwise wait up to five hours for its lakebases."""
    operator = OperatorProcess("one", tmp_path, "http://127.0.0.1:1", ["false"], 8080)
    operator.process.start()
    operator.process.wait_end()

    with pytest.raises(AssertionError, match="one has ended"):
        operator.check()
