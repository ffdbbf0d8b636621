"""The rules of the fixtures for pytest that need no lakebase. `tests/wheel/test_fixture.py` runs the fixtures."""

import asyncio
import os
from collections.abc import Iterator
from dataclasses import replace

import pytest

from lakebase import Error
from lakebase._leftovers import Mark, has_ended
from lakebase.pytest_plugin import call_seed

OWN = Mark.of("tmp-00000000", os.getpid())
LIVING = replace(OWN, seed="tmp-11111111")
KILLED = replace(LIVING, start_ticks=OWN.start_ticks - 1)
"""Its pid has passed to another process."""


@pytest.mark.parametrize(
    ("other", "has_seed", "is_one_machine", "expected"),
    [
        pytest.param(LIVING, False, True, False, id="a living process keeps its branches"),
        pytest.param(KILLED, True, False, True, id="a killed one loses them at once"),
        pytest.param(replace(LIVING, boot="earlier"), True, True, True, id="from before a reboot"),
        pytest.param(replace(KILLED, boot="other"), True, False, False, id="another machine"),
        pytest.param(replace(KILLED, host="clone"), True, False, False, id="a clone of this virtual machine"),
        pytest.param(replace(KILLED, pid_namespace="pid:[1]"), True, False, False, id="another pod of this node"),
        pytest.param(replace(KILLED, boot=""), True, True, False, id="a system without /proc"),
        pytest.param(replace(LIVING, boot="other"), False, False, True, id="another machine, whose seed has expired"),
    ],
)
def test_a_run_has_ended_only_if_its_process_or_its_seed_is_gone(
    other: Mark, has_seed: bool, is_one_machine: bool, expected: bool
) -> None:
    """A pid says nothing about a process of another machine or pod."""
    assert has_ended(other, OWN, has_seed=has_seed, is_one_machine=is_one_machine) is expected


def test_an_unknown_mark_is_left_alone() -> None:
    """A later version may write another one."""
    assert [Mark.parse(text) for text in OWN.annotations.values()] == [OWN]
    assert [Mark.parse(text) for text in ("", "[]", '{"seed": "tmp-00000000"}')] == [None] * 3


def test_an_async_seed_runs_also_within_an_event_loop() -> None:
    """An `async` test can ask for the fixture with `getfixturevalue`."""
    seen: list[str] = []

    async def seed(dsn: str) -> None:
        await asyncio.sleep(0)
        seen.append(dsn)

    async def test() -> None:
        call_seed(seed, "inside")

    call_seed(seed, "outside")
    asyncio.run(test())

    assert seen == ["outside", "inside"]


def test_a_seed_that_would_not_run_is_refused() -> None:
    """Tests would otherwise run on an empty database."""

    def generator(dsn: str) -> Iterator[str]:
        yield dsn

    with pytest.raises(Error, match="has a `yield`"):
        call_seed(generator, "")
    with pytest.raises(Error, match="but returned str"):
        call_seed("CREATE TABLE orders ()", "")
