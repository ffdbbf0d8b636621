"""Times the disk under a compute's cache with `dd`, which every image has, and says whether that disk is slow.

No member has a figure for it: PostgreSQL reads and writes its cache through the kernel's.
"""

import re
import subprocess
from dataclasses import dataclass
from statistics import median

from lakebase_operator.cli.target import ComputeDisk
from lakebase_operator.user_messages import CommandFailed

SLOW_MS = 0.3
"""A network volume with the usual 3,000 IOPS needs 0.33 ms for a page at best. Local NVMe is specified well below that."""
_ROUNDS, _ROUND_PAGES = 3, 256
_PROBE_SECONDS = 30
"""For a disk or a kubectl that hangs. On a disk that is merely slow, each round ends after a second."""
_REASON_CHARACTERS = 300
# The file loses its name at once, so a killed probe leaves nothing. O_DIRECT bypasses the kernel's cache, and random bytes keep
# a thin volume from answering without its disk. On SIGINT dd reports how far it has come; without --foreground it would get a
# second one, and die before that.
_SCRIPT = f"""
export LC_ALL=C
file=$(mktemp "$1/drill.XXXXXX")
exec 3<"$file"
rm "$file"
dd if=/dev/urandom of=/dev/fd/3 bs={8 * _ROUND_PAGES}k count={_ROUNDS} iflag=fullblock oflag=direct status=none
round() {{
  echo "$1:"
  shift
  timeout --foreground --signal=INT 1 dd bs=8k count={_ROUND_PAGES} "$@" 2>&1 || [ $? = 124 ]
}}
for first in {" ".join(str(number * _ROUND_PAGES) for number in range(_ROUNDS))}; do
  round read if=/dev/fd/3 of=/dev/null iflag=direct skip=$first
  round write if=/dev/zero of=/dev/fd/3 oflag=direct conv=notrunc seek=$first
done
"""
_ROUND = re.compile(r"^(read|write):\n.* records in\n(\d+)\+\d+ records out\n.* copied, ([\d.e-]+) s", re.MULTILINE)


@dataclass(frozen=True)
class Cache:
    """How long the disk under a compute's cache takes for one page of 8 KiB."""

    compute: str
    read_ms: float
    write_ms: float
    is_slow: bool


def measure(compute: str, disk: ComputeDisk) -> Cache:
    """Writes a file of 6 MiB beside the cache, and reads and overwrites it a page at a time. Raises: CommandFailed."""
    command = [*disk.prefix, "/bin/sh", "-ec", _SCRIPT, "sh", disk.directory]
    try:
        result = subprocess.run(
            command, input="", capture_output=True, errors="replace", check=False, timeout=_PROBE_SECONDS
        )
    except subprocess.TimeoutExpired as error:
        raise CommandFailed(f"no result within {_PROBE_SECONDS} s") from error
    if result.returncode != 0:
        raise CommandFailed(" ".join((result.stdout + result.stderr).split())[-_REASON_CHARACTERS:])
    return judge(compute, result.stdout)


def judge(compute: str, printed: str) -> Cache:
    """Goes by the median of the rounds that the probe has printed, so one stall makes no disk slow. Raises: CommandFailed."""
    page_ms: dict[str, list[float]] = {"read": [], "write": []}
    for kind, pages, seconds in _ROUND.findall(printed):
        # A round may end before its first page has arrived.
        page_ms[kind].append(1000 * float(seconds) / max(1, int(pages)))
    if not all(page_ms.values()):
        raise CommandFailed("dd has printed no times")
    read_ms, write_ms = (round(median(page_ms[kind]), 3) for kind in ("read", "write"))
    return Cache(compute, read_ms, write_ms, is_slow=max(read_ms, write_ms) > SLOW_MS)
