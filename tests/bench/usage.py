"""What each member of a system has used: processor time, memory, bytes and kernel events.

Knows nothing about what the members are.
"""

import os
from collections.abc import Iterable, Mapping
from dataclasses import astuple, dataclass
from pathlib import Path

from lakebase_testing import procfs


@dataclass(frozen=True)
class Usage:
    """Counters of one member, or their differences. Only the rig has zones and S3."""

    cpu_seconds: float = 0
    read_bytes: float = 0
    written_bytes: float = 0
    zone_bytes: float = 0
    """Sent to other zones."""
    s3_bytes: float = 0
    """Sent and received."""
    system_calls: float = 0
    wake_ups: float = 0
    """How often one of its threads went to sleep. `kernel_events.py` counts these and the system calls."""

    def __add__(self, other: Usage) -> Usage:
        return Usage(*(a + b for a, b in zip(astuple(self), astuple(other), strict=True)))

    def __sub__(self, other: Usage) -> Usage:
        return Usage(*(a - b for a, b in zip(astuple(self), astuple(other), strict=True)))

    @property
    def disk_bytes(self) -> float:
        """Bytes read and written: a cloud's volume has one limit for both."""
        return self.read_bytes + self.written_bytes


def of_processes(pids: Iterable[int]) -> Usage:
    """Returns the sum for processes, with the children that they have waited for (proc_pid_stat(5), proc_pid_io(5)).

    A write through the page cache counts when it makes a page dirty, unless the file is removed before the page is written.
    """
    total = Usage()
    for pid in pids:
        stat, io = procfs.read(pid, "stat"), procfs.read(pid, "io")
        if stat and io:
            ticks = sum(map(int, stat.rpartition(")")[2].split()[11:15]))
            counts = {name: int(count) for name, count in (line.split(": ") for line in io.splitlines())}
            written = counts["write_bytes"] - counts["cancelled_write_bytes"]
            total += Usage(ticks / os.sysconf("SC_CLK_TCK"), counts["read_bytes"], written)
    return total


def cpu_seconds(pid: int) -> float:
    """User and system time of a process in seconds, ended threads included."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_kib(pid: int, *, peak: bool = False) -> float:
    """Memory of a process that is in RAM, in KiB: now, or at its peak."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:" if peak else "VmRSS:"):
            return float(line.split()[1])
    raise AssertionError("no VmRSS in /proc")


def table(members: Mapping[str, Usage]) -> list[str]:
    """Returns a line for each member, and one for their sum."""
    headings = ("CPU s", "system calls", "wake-ups", "read MB", "written MB", "zone MB", "S3 MB")
    lines = [" " * 26 + "".join(f"{heading:>13}" for heading in headings)]
    for name, used in [*members.items(), ("all", sum(members.values(), Usage()))]:
        sizes = (used.read_bytes, used.written_bytes, used.zone_bytes, used.s3_bytes)
        megabytes = "".join(f"{size / 1e6:13.1f}" for size in sizes)
        lines.append(f"{name:26}{used.cpu_seconds:13.2f}{used.system_calls:13,.0f}{used.wake_ups:13,.0f}{megabytes}")
    return lines
