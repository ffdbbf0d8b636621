"""Watches the memory and the disk of each member of a local lakebase, and keeps the highest of each role."""

import re
import subprocess
import threading
from collections import Counter
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from lakebase_testing import procfs
from lakebase_testing.local import NAME, LocalLakebase

_INTERVAL_SECONDS = 3
_ROLES = {"compute": rf"{NAME}-\d+", "page-server": rf"{NAME}-ps-\d+", "safekeeper": rf"{NAME}-sk-\d+"}


@contextmanager
def peaks(lakebase: LocalLakebase) -> Generator[Counter[tuple[str, str]]]:
    """Yields MiB by "memory" or "disk" and role, which rise during the block. "agent" is a compute without PostgreSQL."""
    found, ended = Counter[tuple[str, str]](), threading.Event()

    def note(what: str, role: str, mib: int) -> None:
        found[what, role] = max(found[what, role], mib)

    def look() -> None:
        for name, state in lakebase.directory.supervisor.member_states().items():
            role = next((role for role, pattern in _ROLES.items() if re.fullmatch(pattern, name)), None)
            if role is None or state.pid is None:
                continue
            own = _kib(state.pid, "status", "VmHWM")
            # PostgreSQL's processes share their buffers, so each counts with its share.
            below = sum(_kib(pid, "smaps_rollup", "Pss") for pid in procfs.descendants(state.pid))
            note("memory", role, (own + below) >> 10)
            note("disk", role, disk_mib(lakebase.directory.volume(name)))
            if role == "compute":
                note("memory", "agent", own >> 10)

    def watch() -> None:
        while not ended.wait(_INTERVAL_SECONDS):
            look()

    with ThreadPoolExecutor(1) as pool:
        watching = pool.submit(watch)
        try:
            yield found
        finally:
            ended.set()
        watching.result()


def disk_mib(directory: Path) -> int:
    """Returns the disk space of a directory without the temporary files of queries; 0 if it does not exist."""
    # Files come and go meanwhile, which `du` reports as errors.
    said = subprocess.run(["du", "-sm", "--exclude=pgsql_tmp", directory], capture_output=True, text=True, check=False)
    return int(said.stdout.split()[0]) if said.stdout else 0


def _kib(pid: int, file: str, field: str) -> int:
    """Returns 0 if the process has ended."""
    found = re.search(rf"^{field}:\s+(\d+) kB", procfs.read(pid, file), re.MULTILINE)
    return int(found[1]) if found else 0
