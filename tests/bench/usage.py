"""What each member of a system has used: processor time, memory and bytes. Knows nothing about what the members are."""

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

    def __add__(self, other: "Usage") -> "Usage":
        return Usage(*(a + b for a, b in zip(astuple(self), astuple(other), strict=True)))

    def __sub__(self, other: "Usage") -> "Usage":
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
    lines = [f"{'':22}{'CPU s':>9}{'read MB':>10}{'written MB':>12}{'zone MB':>10}{'S3 MB':>10}"]
    for name, used in [*members.items(), ("all", sum(members.values(), Usage()))]:
        read, written, zone, s3 = (count / 1e6 for count in astuple(used)[1:])
        lines.append(f"{name:22}{used.cpu_seconds:9.2f}{read:10.1f}{written:12.1f}{zone:10.1f}{s3:10.1f}")
    return lines
