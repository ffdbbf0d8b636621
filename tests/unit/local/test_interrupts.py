"""Ctrl-C during work that must not be interrupted."""

import gc
import signal
import sys
from collections.abc import Callable
from types import FrameType

import pytest
import yaml
from pydantic import TypeAdapter
from pydantic_core import PydanticSerializationError

from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.platform.local.interrupts import held, unwrapped
from lakebase_testing.documents import TOP

EXAMPLE = TOP / "examples" / "cluster.yaml"


def test_ctrl_c_waits_until_a_held_block_is_done() -> None:
    """This also holds for nested blocks, and for repeated presses."""
    done: list[str] = []

    def work() -> None:
        with held():
            with held():
                signal.raise_signal(signal.SIGINT)
                signal.raise_signal(signal.SIGINT)
                done.append("inner")
            done.append("outer")
        done.append("afterwards")

    with pytest.raises(KeyboardInterrupt):
        work()

    assert done == ["inner", "outer"]


def test_a_held_block_restores_the_signal_handler() -> None:
    """An error in the block reaches the caller."""
    before = signal.getsignal(signal.SIGINT)

    with pytest.raises(OSError, match="no space"), held():
        raise OSError("no space")

    assert signal.getsignal(signal.SIGINT) is before


def _run_interrupted(work: Callable[[], object], at_call: int | None) -> int:
    """Runs `work`, and presses Ctrl-C when its call number `at_call` of a Python function begins. Returns the number of calls."""
    calls = 0

    def count(_frame: FrameType, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event == "call"
        if calls == at_call:
            raise KeyboardInterrupt

    # A garbage collection would add calls of its callbacks.
    gc.disable()
    sys.setprofile(count)
    try:
        work()
    finally:
        sys.setprofile(None)
        gc.enable()
    return calls


@pytest.mark.parametrize("method", ["model_dump", "model_dump_json"])
def test_ctrl_c_is_recognised_at_every_point_of_writing_a_manifest(method: str) -> None:
    """Otherwise an interrupted `up` ends with a traceback, and does not say what it has removed."""
    write = getattr(LakebaseCluster.model_validate(yaml.safe_load(EXAMPLE.read_text())), method)
    write()
    calls = _run_interrupted(write, at_call=None)
    assert calls > 1, "no serialiser of a field ran"

    for number in range(1, calls + 1):
        with pytest.raises(KeyboardInterrupt), unwrapped():
            _run_interrupted(write, at_call=number)


def test_a_value_that_cannot_be_written_stays_an_error() -> None:
    """Only Ctrl-C is unwrapped."""
    with pytest.raises(PydanticSerializationError), unwrapped():
        TypeAdapter(object).dump_json(object())
