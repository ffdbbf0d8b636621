"""Tells which run of pytest a branch belongs to, and deletes the branches of runs that have ended.

A run's branches are annotated with its `Mark`. If its process can be seen from here, that process decides. Otherwise the run
lives as long as its seed branch, whose expiry it keeps moving.
"""

import json
import os
import socket
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Self

from lakebase._calls import Calls
from lakebase._databases import TIMEOUT_SECONDS
from lakebase_operator.cli.person import ANSWER_SECONDS
from lakebase_operator.naming import ANNOTATION_TEST_RUN
from lakebase_operator.platform.local import procfs


@dataclass(frozen=True)
class Mark:
    """A run, and its main process."""

    seed: str
    """The name of the run's seed branch."""
    host: str
    boot: str
    """Empty on a system without /proc."""
    pid_namespace: str
    pid: int
    start_ticks: int

    @classmethod
    def of(cls, seed: str, pid: int) -> Self:
        """Returns the mark of a run on this machine."""
        try:
            boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
            pid_namespace = str(Path("/proc/self/ns/pid").readlink())
        except OSError:
            boot = pid_namespace = ""
        process = procfs.find(pid) if boot else None
        return cls(seed, socket.gethostname(), boot, pid_namespace, pid, process.start_ticks if process else 0)

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Returns None for a text that is no mark of this version."""
        try:
            return cls(**json.loads(text))
        except ValueError, TypeError:
            return None

    @property
    def annotations(self) -> dict[str, str]:
        """What the run's branches are annotated with."""
        return {ANNOTATION_TEST_RUN: json.dumps(asdict(self))}


def has_ended(other: Mark, own: Mark, *, has_seed: bool, is_one_machine: bool) -> bool:
    """Whether another run will never use its branches again. is_one_machine: no other machine can use the lakebase."""
    if other.boot and own.boot:
        if other.boot != own.boot and is_one_machine:
            return True
        if (other.host, other.boot, other.pid_namespace) == (own.host, own.boot, own.pid_namespace):
            return not _is_alive(procfs.Process(other.pid, other.start_ticks))
    return not has_seed


def delete_ended(calls: Calls, own: Mark, *, is_one_machine: bool) -> None:
    """Deletes the branches of all runs that have ended. Raises: Error."""
    branches = calls.unnamed()
    living = {named.name for named, found in branches if not found.is_over}
    for named, found in branches:
        if (mark := Mark.parse(found.annotations.get(ANNOTATION_TEST_RUN, ""))) is None:
            continue
        # The list may be behind, so it cannot prove that a seed is gone.
        has_seed = mark.seed in living or calls.find(mark.seed) is not None
        if has_ended(mark, own, has_seed=has_seed, is_one_machine=is_one_machine):
            calls.delete(named, ANSWER_SECONDS)


def delete_own(calls: Calls, own: Mark) -> None:
    """Deletes this run's seed, and what a crashed worker or a test has left. Raises: Error."""
    for named, found in calls.unnamed():
        if own.annotations.items() <= found.annotations.items():
            calls.delete(named, TIMEOUT_SECONDS)


def _is_alive(process: procfs.Process) -> bool:
    try:
        os.kill(process.pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        # /proc may hide another user's process.
        return procfs.find(process.pid) in (None, process)
    return procfs.is_alive(process)
