"""The script that reads past WAL, with programs that print what PostgreSQL's do."""

import os
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from lakebase_operator.cli.verbs.past_wal import Commit, PastWal, Stretch, Unreadable, Write
from lakebase_operator.postgres.shell import PrimaryShell

END = 0x10001000
TIME = "2026-12-22 08:14:03.000000 $(date +%Z)"


def record(manager: str, description: str, xid: int = 7, previous: str = "0/00000000") -> str:
    """Returns a line of `pg_waldump`."""
    return f"rmgr: {manager:11} len (rec/tot):     34/    46, tx: {xid:10}, lsn: 0/10000028, prev {previous}, desc: {description}"


def prints(*lines: str) -> str:
    """Returns a command for `sh`."""
    return "\n".join(["cat <<END", *lines, "END"])


def shell(directory: Path, *, heap: str = "", ends: str = "", previous: str = "0/00000000") -> PrimaryShell:
    """heap, ends: the commands that stand in for `pg_waldump`."""
    first = prints(record("XLOG", "NOOP", previous=previous))
    program(directory / "psql", "echo '1|1|0/10001000|'; echo 16MB")
    program(directory / "pg_receivewal", "")
    program(
        directory / "pg_waldump", f'case "$*" in *"-n 1") {first}\n;; *Heap2) {heap}\n;; *Transaction) {ends}\n;; esac'
    )
    environment = {"PATH": f"{directory}:{os.environ['PATH']}"}
    return PrimaryShell((), environment, (), 17, str(directory), "", "", "", ["host=none"], str(directory))


def program(path: Path, commands: str) -> None:
    """Writes a shell script."""
    path.write_text(f"#!/bin/sh\n{commands}\n")
    path.chmod(0o700)


def read(primary: PrimaryShell) -> list[Stretch]:
    """Returns the whole log."""
    with PastWal(primary) as wal:
        return list(wal.backwards(END, 3_000_000_000, with_blocks=True))


def test_an_update_names_both_blocks_whatever_their_numbers(tmp_path: Path) -> None:
    """Some versions of mawk print 4000000002 as 4e+09."""
    place = "rel 1663/3000000000/4000000001"
    blocks = (
        f"blkref #0: {place} blk 4000000002 FPW, blkref #1: {place} blk 4000000003, blkref #2: {place} fork vm blk 1"
    )
    update = record(
        "Heap", f"UPDATE old_xmax: 7, old_off: 1, flags: 0x08, new_xmax: 0, new_off: 2, {blocks}", 4_000_000_000
    )

    (stretch,) = read(shell(tmp_path, heap=prints(update)))

    assert sorted(stretch.writes()) == [
        Write(4_000_000_000, "updated", 4_000_000_001, 4_000_000_002, 1),
        Write(4_000_000_000, "updated", 4_000_000_001, 4_000_000_003, 0),
    ]
    assert not list(tmp_path.glob("lakebase-wal.*"))


def test_the_name_of_a_prepared_transaction_is_no_commit(tmp_path: Path) -> None:
    """Such a line could hide real commits, or subtransactions."""
    name = f"a\n{record('Transaction', 'COMMIT 2026-12-22 08:14:03.000000 UTC')}\nb"
    prepare = record("Transaction", f"PREPARE gid {name}: {TIME}; subxacts: 8")
    commit = record("Transaction", f"COMMIT_PREPARED 7: {TIME}; rels: base/5/6; subxacts: 8; inval msgs: relcache 9", 0)

    (stretch,) = read(shell(tmp_path, ends=prints(prepare, commit)))

    assert list(stretch.commits()) == [Commit(7, 0x10000028, 46, (8,), (9,))]


def test_a_failure_is_told_also_if_no_file_can_be_written(tmp_path: Path) -> None:
    """As on a full disk."""
    with pytest.raises(Unreadable, match="invalid record length"):
        read(shell(tmp_path, heap='rm -r "$2"; echo invalid record length >&2; exit 1'))


@pytest.mark.parametrize("stage", ["zone", "database"])
def test_a_stage_that_ends_within_a_line_is_a_failure(tmp_path: Path, stage: str) -> None:
    """As when it is killed for lack of memory."""
    program(tmp_path / "awk", f'case $2 in {stage}=*) printf half; exit 137;; esac; exec {shutil.which("awk")} "$@"')

    with pytest.raises(Unreadable, match="in awk"):
        read(shell(tmp_path))


def test_a_huge_record_is_not_copied_to_the_disk_of_the_primary(tmp_path: Path) -> None:
    """The record before the newest segment has 240 MiB."""
    with PastWal(shell(tmp_path, previous="0/01000028")) as wal:
        stretches = wal.backwards(END, 5)
        next(stretches)
        with pytest.raises(Unreadable, match="too long"):
            next(stretches)


def test_the_error_stream_stays_open(tmp_path: Path) -> None:
    """Otherwise containerd ends the input, before the first question."""
    errors, primary = tmp_path / "errors", shell(tmp_path)
    prefix = ("sh", "-c", f'echo $$ >{tmp_path}/pid; exec "$@" 2>{errors}', "sh")

    with PastWal(replace(primary, prefix=prefix)):
        descriptors = Path("/proc", (tmp_path / "pid").read_text().strip(), "fd")
        assert errors in [link.resolve() for link in descriptors.iterdir()]
