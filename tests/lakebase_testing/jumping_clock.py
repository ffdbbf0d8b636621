"""Lets hours or days pass at once for a `LocalLakebase`, so that its real timers run out (`docs/internals/timers.md`)."""

import struct
import subprocess
import time
from pathlib import Path

from lakebase_testing.local import LocalLakebase

HOUR = 3600
DAY = 24 * HOUR


class JumpingClock:
    """The time of day of a lakebase's processes and commands, and the uptime of its page servers."""

    def __init__(self, lakebase: LocalLakebase, behind_seconds: int) -> None:
        """Call it before `up`. The clock begins in the past, so that the test accepts all certificates that are issued."""
        self._file, library = lakebase.root / "clock", lakebase.root / "clock.so"
        self._behind_seconds, self._jumped_seconds = behind_seconds, 0
        self._file.touch()
        self.jump(0)
        options = ["-std=gnu23", "-O2", "-fPIC", "-shared", "-Wall", "-Werror", f'-DOFFSETS="{self._file}"']
        subprocess.run(["cc", *options, "-o", library, Path(__file__).with_suffix(".c")], check=True)
        for path in (self._file, library):
            path.chmod(0o755)
        lakebase.environment["LD_PRELOAD"] = str(library)

    def jump(self, seconds: int) -> None:
        """Puts the clock forward."""
        self._jumped_seconds += seconds
        assert self._jumped_seconds <= self._behind_seconds, "the clock would pass the real time"
        # In place, since the processes have mapped the file.
        with self._file.open("r+b") as file:
            file.write(struct.pack("qq", self._jumped_seconds - self._behind_seconds, self._jumped_seconds))

    def now_ms(self) -> int:
        """The lakebase's Unix time in milliseconds."""
        return int((time.time() + self._jumped_seconds - self._behind_seconds) * 1000)
