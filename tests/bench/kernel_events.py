"""Counts the system calls and wake-ups of processes with `perf stat`. Unlike times, they hardly depend on the machine's speed.

/proc has neither for a process that has ended, such as the backend of a job's client. Knows nothing about what the processes are.
"""

import functools
import os
import shutil
import subprocess
from collections.abc import Generator, Iterable, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from bench.usage import Usage

# A thread that leaves its core in the state S (1) or D (2) goes to sleep, and is woken again. Others are only preempted.
_EVENTS = ("--event=raw_syscalls:sys_enter", "--event=sched:sched_switch", "--filter=prev_state & 3")
_PERF = ("perf", "stat", "--field-separator=,", *_EVENTS)
_TRIES = 5


@functools.cache
def can_count() -> bool:
    """Whether `perf` is installed and may use the kernel's tracepoints, which usually needs root."""
    return bool(shutil.which("perf")) and subprocess.run([*_PERF, "true"], capture_output=True).returncode == 0


@contextmanager
def counting(processes: Mapping[str, Iterable[int]]) -> Generator[dict[str, Usage]]:
    """Counts for each named group of processes, and for the threads and children that they start during the block.

    The dictionary is filled when the block ends. It stays empty unless `can_count`.
    """
    counts: dict[str, Usage] = {}
    with ExitStack() as stack:
        counters = {name: stack.enter_context(_start(pids)) for name, pids in processes.items() if can_count()}
        yield counts
        for name, counter in counters.items():
            counts[name] = _finish(counter)


def _start(pids: Iterable[int]) -> subprocess.Popen[str]:
    """`perf` counts while its command runs. `cat` repeats a line as soon as it runs, and ends with its input.

    `perf` refuses to start if one of the processes has ended, such as the backend of the last job, so each try leaves those out.
    """
    said, pipe = "", subprocess.PIPE
    for _ in range(_TRIES):
        pids = [pid for pid in pids if Path(f"/proc/{pid}").exists()]
        command = [*_PERF, f"--pid={','.join(map(str, pids))}", "--", "cat"]
        counter = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
        assert counter.stdin
        assert counter.stdout
        with suppress(BrokenPipeError):
            os.write(counter.stdin.fileno(), b"\n")
        if counter.stdout.readline():
            return counter
        _, said = counter.communicate()
    raise AssertionError(f"perf did not start: {said}")


def _finish(counter: subprocess.Popen[str]) -> Usage:
    _, said = counter.communicate()
    rows = [line.split(",") for line in said.splitlines() if "," in line]
    # A process that never ran is "<not counted>".
    counts = {event: 0 if count == "<not counted>" else int(count) for count, _, event, *_ in rows}
    return Usage(system_calls=counts["raw_syscalls:sys_enter"], wake_ups=counts["sched:sched_switch"])
