"""The watchdog exits an operator whose event loop hangs, so that the kubelet restarts it."""

import subprocess
import sys

PROGRAM = """
import asyncio, time
from lakebase_operator.platform.kubernetes.watchdog import guard

async def work():
    guarding = asyncio.create_task(guard(2.5))
    await asyncio.sleep(3)
    print("works", flush=True)
    {then}
    guarding.cancel()
    await asyncio.wait({{guarding}})
    time.sleep(2.7)
    print("ended in order")

asyncio.run(work())
"""


def run(then: str) -> subprocess.CompletedProcess[str]:
    """Runs a program under the watchdog that executes the statement `then` in its event loop."""
    return subprocess.run(
        [sys.executable, "-c", PROGRAM.format(then=then)], capture_output=True, text=True, check=False
    )


def test_a_loop_that_hangs_ends_the_process_and_says_where() -> None:
    """A hung operator loses its lease and, without a restart, would never lead again."""
    ended = run("time.sleep(30)")

    assert (ended.returncode, ended.stdout) == (1, "works\n")
    assert "in work" in ended.stderr


def test_a_task_that_does_not_stop_ends_the_process() -> None:
    """A former leader that waits for it would answer its probes, and never lead again."""
    program = """
import asyncio
from lakebase_operator.platform.kubernetes.watchdog import stopping_within

async def work():
    with stopping_within(0.1):
        pass
    await asyncio.sleep(0.3)
    print("follows", flush=True)
    with stopping_within(0.1):
        await asyncio.sleep(30)

asyncio.run(work())
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert (ended.returncode, ended.stdout) == (1, "follows\n")
    assert "its work has not stopped" in ended.stderr


def test_responsive_loop_is_left_alone() -> None:
    """A cancelled watchdog also stays quiet when the process blocks afterwards."""
    ended = run("pass")

    assert (ended.returncode, ended.stdout) == (0, "works\nended in order\n"), ended.stderr
