"""The faults of the harness are real: a test that relies on an imaginary fault proves nothing."""

import errno
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from lakebase_testing import procfs
from lakebase_testing.clients import Acknowledgement, longest_gap
from lakebase_testing.cluster import LocalCluster
from lakebase_testing.environment import scratch
from lakebase_testing.faults import FailingDisk, SmallDisk, failing_call, without_io_uring
from lakebase_testing.postgres import StockServer, base_backup, format_lsn, parse_lsn, segment_name
from lakebase_testing.process import Process
from lakebase_testing.waiting import hold, wait_for

PROBE = """
import ctypes, os, sys
libc = ctypes.CDLL(None, use_errno=True)
parameters = (ctypes.c_ubyte * 120)()
result = libc.syscall(425, 4, parameters)
print(result if result >= 0 else -ctypes.get_errno())
"""


def test_io_uring_is_forbidden_under_its_wrapper() -> None:
    """io_uring fails with EPERM, as under container runtimes; other system calls work."""
    result = subprocess.run(
        [*without_io_uring(), sys.executable, "-c", PROBE], capture_output=True, text=True, check=True
    )
    assert int(result.stdout) == -errno.EPERM


def test_an_injected_failure_is_seen_by_the_program(tmp_path: Path) -> None:
    """The third fdatasync fails with EIO, the second one succeeds; the process keeps its id."""
    program = (
        "import os\nfile = os.open('x', os.O_CREAT | os.O_RDWR)\nfor _ in range(2): os.fdatasync(file)\n"
        "try: os.fdatasync(file)\nexcept OSError as error: print(os.getpid(), error.errno)"
    )
    wrapper = failing_call("fdatasync", "EIO", "3", tmp_path / "strace")
    process = subprocess.Popen(
        [*wrapper, sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, cwd=tmp_path
    )
    output, _ = process.communicate(timeout=120)
    assert output.split() == [str(process.pid), str(errno.EIO)]


def test_a_small_disk_gets_full_and_empty() -> None:
    """Writes in the disk's mount namespace fail with ENOSPC until the test removes the ballast."""
    directory = scratch("disk")
    with SmallDisk(directory / "small", 8) as disk:
        write = [*disk.wrapper, "dd", "if=/dev/zero", f"of={disk.mount_point}/file", "bs=1M", "count=2", "conv=fsync"]
        disk.fill()
        full = subprocess.run(write, capture_output=True, text=True, check=False)
        assert "No space left" in full.stderr
        disk.empty()
        subprocess.run(write, capture_output=True, check=True)
    assert list((directory / "small").iterdir()) == [], "the disk was mounted for everyone"
    (directory / "small").rmdir()
    directory.rmdir()


def test_a_failing_disk_answers_eio() -> None:
    """The disk works at first; after `fail`, every access gets an I/O error, also with direct I/O."""
    if reason := FailingDisk.unavailable():
        pytest.skip(reason)
    directory = scratch("disk")
    with FailingDisk(directory / "failing") as disk:
        write = [
            "dd",
            "if=/dev/zero",
            f"of={disk.mount_point}/file",
            "bs=1M",
            "count=64",
            "oflag=direct",
            "conv=notrunc,fsync",
        ]
        subprocess.run(write, capture_output=True, check=True)
        disk.fail()
        failed = subprocess.run(write, capture_output=True, text=True, check=False)
        assert "Input/output error" in failed.stderr
    (directory / "failing").rmdir()
    directory.rmdir()


def spinner(directory: Path) -> Process:
    """A process that uses all the processor time that it gets."""
    return Process("spinner", [sys.executable, "-c", "while True: pass"], directory / "log")


def used_seconds(pid: int) -> float:
    """The processor time of a process in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / 100


def test_a_starved_process_gets_little_time(tmp_path: Path) -> None:
    """The process gets a few percent of the processor time, and all of it again afterwards."""
    process = spinner(tmp_path)
    process.start()
    wait_for("the start", lambda: used_seconds(process.pid) > 0.1)
    process.starve(share=0.05)

    def share() -> float:
        before, began = used_seconds(process.pid), time.monotonic()
        hold(1)
        return (used_seconds(process.pid) - before) / (time.monotonic() - began)

    # The thread that freezes the process needs processor time, too, so the first second may not count.
    wait_for("a second with little time", lambda: share() < 0.15)
    process.feed()
    wait_for("all of it", lambda: share() > 0.15)
    process.kill()


def test_a_frozen_process_stands_still(tmp_path: Path) -> None:
    """The process has state T until its thaw; a kill still ends it."""
    process = spinner(tmp_path)
    process.start()
    process.freeze()
    before = used_seconds(process.pid)
    hold(0.2)
    assert used_seconds(process.pid) == before
    process.thaw()
    wait_for("the thaw", lambda: procfs.state(process.pid) in ("R", "S"))
    assert process.kill() == -signal.SIGKILL


def test_suspicious_lines_are_found_unless_announced() -> None:
    """The harness checks the log of each process at the end of each test, also where tests share a cluster."""
    cluster = LocalCluster(members=1, tls=False)
    said = "INFO fine\\n\\033[33mWARN\\033[0m odd\\nthread panicked at x\\n"
    talker = cluster.add_process(Process("talker", ["printf", said], cluster.directory / "log"))

    def talk_and_check() -> None:
        talker.start()
        talker.wait_end()
        cluster.check_logs()

    with pytest.raises(AssertionError, match=r"lines:\ntalker: WARN odd\ntalker: thread panicked at x$"):
        talk_and_check()
    cluster.expect_log("odd", always=True)
    cluster.expect_log("panicked")
    for _ in ("the test that has announced the line", "the next test"):
        talk_and_check()
    with pytest.raises(AssertionError, match=r"lines:\ntalker: thread panicked at x$"):
        talk_and_check()
    cluster.remove()


def test_gaps_count_from_the_start_to_the_end() -> None:
    """A stall that lasts until the end of the observation counts, too."""
    at = [Acknowledgement(number, 0, moment) for number, moment in enumerate((1.0, 1.5, 9.0))]
    assert longest_gap(at, 0.9, 4.0) == pytest.approx(2.5)


def test_positions_and_segment_names_are_postgresqls() -> None:
    """The harness computes the same positions and segment names as PostgreSQL's own functions."""
    assert parse_lsn("16/B374D848") == 0x16B374D848
    directory = scratch("stock")
    server = StockServer.create(directory, base_backup(64))
    server.start()
    with server.connect() as connection:
        row = connection.execute(
            "select pg_current_wal_insert_lsn()::text, pg_walfile_name(pg_current_wal_insert_lsn())"
        ).fetchone()
    server.stop()
    assert row is not None
    assert format_lsn(parse_lsn(row[0])) == row[0]
    assert segment_name(1, parse_lsn(row[0]), 64 << 20) == row[1]
    subprocess.run(["rm", "-rf", str(directory)], check=True)


def test_waiting_ends_with_the_reason() -> None:
    """The error of a timeout names the condition."""
    began = time.monotonic()
    with pytest.raises(AssertionError, match="the impossible"):
        wait_for("the impossible", lambda: False, 0.1)
    assert time.monotonic() - began < 5
