"""A cloud's volume: ext4 with a journal, on a loop device, on nbdfuse, on nbdkit, on a sparse file.

The blkio controller adds no latency, and limits reads and writes separately. Here nbdkit delays each request, and FUSE has only
as many in flight as give the IOPS. Requests and answers cross one loopback interface, whose token bucket limits their bytes
together.
"""

import fcntl
import os
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

from bench.rig import cloud
from lakebase_testing.process import Process
from lakebase_testing.waiting import wait_for

_SIZE_BYTES = 64 << 30
# From linux/loop.h.
_LOOP_CTL_ADD, _LOOP_CTL_REMOVE = 0x4C80, 0x4C81
# Far from those that `losetup --find` hands out.
_LOOP_NUMBERS = range(1000, 1100)
_SECTOR_BYTES = 512
_IN_FLIGHT = round(cloud.DISK_IOPS * cloud.DISK_LATENCY_MS / 1000)
# The way through loop device, FUSE and NBD takes about a millisecond by itself.
_DELAY_MS = cloud.DISK_LATENCY_MS - 1
_BUCKET = "dev lo root tbf rate {}bps burst 256kb limit 64mb"
_LIFTED_FACTOR = 20
# Runs in a network namespace of its own, and ends when the file is unmounted. The bucket's queue has room for all requests.
# Two requests on one connection of nbdfuse hold each other up, so it gets spare connections.
_SERVE = f"""
ip link set lo up
tc qdisc add $2
cd "$1"
exec nbdkit --ipaddr=127.0.0.1 --threads=1 --filter=delay file image \
  delay-read={_DELAY_MS}ms delay-write={_DELAY_MS}ms --run "nbdfuse -C $3 fuse nbd://127.0.0.1"
"""
_TUNING = {
    # A volume has no cache of its own: a write is durable when it is answered, and a flush costs nothing more.
    "queue/write_cache": "write through",
    "queue/max_sectors_kb": cloud.DISK_REQUEST_KIB_MAX,
    "queue/nr_requests": 32,
    "queue/read_ahead_kb": 128,
    # A node of this size would let a fifth of its memory be dirty (vm.dirty_ratio). Version 1 of cgroups has no such limit.
    "bdi/strict_limit": 1,
    "bdi/max_bytes": (cloud.MEMORY_MIB << 20) // 5,
}


class Disk:
    """A new volume, mounted at `path`."""

    def __init__(self, stack: ExitStack, directory: Path, factor: int = 1) -> None:
        """Makes it in a new directory; `stack` unmounts it. factor: how many times the usual IOPS and bytes a second it has."""
        self._bytes_per_second, self._in_flight = cloud.DISK_BYTES_PER_SECOND * factor, _IN_FLIGHT * factor
        self.path, image, fuse = directory / "mounted", directory / "image", directory / "fuse"
        self.path.mkdir(parents=True)
        fuse.mkdir()
        with image.open("wb") as file:
            file.truncate(_SIZE_BYTES)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard", image)
        arguments = [str(directory), _BUCKET.format(self._bytes_per_second), str(2 * self._in_flight)]
        self.server = Process("disk", ["unshare", "--net", "sh", "-euc", _SERVE, "sh", *arguments], directory / "log")
        self.server.start()

        def is_served() -> bool:
            assert self.server.is_running, self.server.log_text()
            return (fuse / "nbd").exists()

        wait_for("nbdfuse", is_served)
        stack.callback(self.server.wait_end)
        stack.callback(run, "umount", "--lazy", fuse)
        # FUSE passes on only so many asynchronous requests at a time. Its control files are named by the mount's device number.
        self._in_flight_file = f"{os.minor(fuse.stat().st_dev)}/max_background"
        self._limit_requests(self._in_flight)
        device = _new_loop_device(stack)
        run("losetup", "--direct-io=on", "--sector-size=512", device, fuse / "nbd")
        stack.callback(run, "losetup", "--detach", device)
        self._settings = Path("/sys/block") / device.name
        for name, value in _TUNING.items():
            (self._settings / name).write_text(str(value))
        # Otherwise the kernel would fill the tables of inodes with zeros during the first jobs.
        run("mount", "-o", "noinit_itable", device, self.path)
        stack.callback(run, "umount", "--lazy", self.path)

    def lift_limit(self, *, is_lifted: bool) -> None:
        """Lifts the limit of bytes and doubles that of requests, or puts both back."""
        self._limit_requests(self._in_flight * (2 if is_lifted else 1))
        bucket = _BUCKET.format(self._bytes_per_second * (_LIFTED_FACTOR if is_lifted else 1))
        run("nsenter", f"--net=/proc/{self.server.pid}/ns/net", "tc", "qdisc", "change", *bucket.split())

    def read_and_written_bytes(self) -> tuple[int, int]:
        """Returns the counters of the device (Documentation/block/stat.rst)."""
        fields = (self._settings / "stat").read_text().split()
        return int(fields[2]) * _SECTOR_BYTES, int(fields[6]) * _SECTOR_BYTES

    def _limit_requests(self, in_flight: int) -> None:
        script = f'mount -t fusectl none "$0"; echo {in_flight} > "$0/{self._in_flight_file}"'
        run("unshare", "--mount", "sh", "-euc", script, self.path)


def run(*command: str | Path) -> str:
    """Runs a program; returns its output. Raises: AssertionError with its errors."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def _new_loop_device(stack: ExitStack) -> Path:
    """Adds a device. A free one of the machine would keep our settings for its next user."""
    control = os.open("/dev/loop-control", os.O_RDWR)
    stack.callback(os.close, control)

    def is_done(request: int, number: int) -> bool:
        with suppress(OSError):
            fcntl.ioctl(control, request, number)
            return True
        return False

    number = next(number for number in _LOOP_NUMBERS if is_done(_LOOP_CTL_ADD, number))
    stack.callback(wait_for, f"the removal of loop{number}", lambda: is_done(_LOOP_CTL_REMOVE, number))
    return Path(f"/dev/loop{number}")
