"""Builds and starts `toy_pages`, the yardstick of a page server, and keeps programs on their cores."""

import os
import subprocess
from pathlib import Path

from lakebase_testing.environment import scratch
from lakebase_testing.waiting import wait_for

SOURCES = Path(__file__).parent / "yardstick"
SERVER_CORE, CLIENT_CORE = 0, 1


def pin(core: int) -> list[str]:
    """The command line that keeps a program on one core."""
    return ["taskset", "-c", str(core % (os.cpu_count() or 1))]


def compiled() -> Path:
    """Compiles the yardstick and its client into a new directory; returns the directory."""
    directory = scratch("toy")
    for name in ("toy_pages", "load"):
        command = ["cc", "-O2", "-g", "-o", str(directory / name), str(SOURCES / f"{name}.c")]
        subprocess.run(command, check=True, capture_output=True)
    return directory


def wait_listening(port: int, server: "subprocess.Popen[bytes]") -> None:
    """Waits until the yardstick listens."""

    def listening() -> bool:
        assert server.poll() is None, f"the toy ended with {server.returncode}: io_uring forbidden?"
        hex_port = f":{port:04X} "
        return any(hex_port in line and " 0A " in line for line in Path("/proc/net/tcp").read_text().splitlines())

    wait_for("the toy to listen", listening, 30)
