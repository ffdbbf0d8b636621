"""Reads a lakebase's WAL backwards, and tells which transactions wrote where. Knows nothing about tables.

A primary keeps WAL only since its last checkpoint, but safekeepers also serve what they have archived. So `pg_receivewal` and
`pg_waldump` run beside the primary, with its certificate. They need no session of the primary and no slot, and keep one segment
and the rest of its last record in a temporary directory. The shell removes that when its input ends, also after a kill.
"""

import os
import re
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple, Self

from lakebase_operator.api.quantities import parse_lsn
from lakebase_operator.platform.history.servers import written
from lakebase_operator.postgres.psql import start_program
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.user_messages import CommandFailed

_XIDS = 1 << 32
_PAGE_BYTES, _HEADER_BYTES, _LONG_HEADER_BYTES = 8192, 24, 40
_END_SECONDS = 2
_SEGMENTS_MAX = 4
"""Of one stretch. A single record may have 1 GiB, which could fill the primary's disk."""
_NO_RECORD = "could not find a valid record"

# Sums up the records that change rows, so that little leaves the pod. A DELETE with the flag 0x08 takes back the speculative
# insertion of an INSERT ON CONFLICT. An UPDATE may name two blocks. Block numbers stay text: mawk may round those above 2^31.
_SUM_ROWS = r"""
{ sub(/^[^,]*, tx: +/, "") }
$7 ~ /^((MULTI_)?INSERT|(HOT_)?UPDATE|DELETE)(\+INIT)?$/ {
  kind = $7 ~ /INSERT/ ? "inserted" : $7 ~ /UPDATE/ ? "updated" : "deleted"
  rows = $8 == "ntuples:" ? $9 + 0 : 1
  if (kind == "deleted" && /flags: 0x.[89A-F]/) { kind = "inserted"; rows = -1 }
  for (i = 8; i < NF; i++) if ($i == "rel" && $(i + 2) == "blk" && split($(i + 1), place, "/") && place[2] == database) {
    block = $(i + 3); sub(/,/, "", block)
    sums[$1 " " kind " " place[3] " " (blocks ? block : 0)] += rows
    rows = 0
  }
}
END { for (key in sums) print "rows", key, sums[key] }
"""
# PREPARE prints a user's text, whose lines could pass for commits. A time follows it, in a zone with a random name.
_LIST_ENDS = r"""
/ desc: PREPARE / { in_text = 1 }
!in_text { sub(/^[^\/]*\/[^\/]*\/ */, "ended "); print }
index($0, " " zone) { in_text = 0 }
END { exit in_text }
"""
# A log is one sequence of bytes, so its newest timeline leads to all of it. `pg_receivewal` begins at a `.partial` file.
# Each kind of record has its own run of `pg_waldump` and its own prefix. A stage that fails may have printed half a line.
# The error stream stays open as 9: containerd ends the input when it is closed.
# A volume may have the directory of a pod that was killed.
_SCRIPT = r"""
exec 9>&2 2>&1 3>&1
bin=${1%/*} scratch=$2 sum_rows=$3 list_ends=$4; shift 4
export LC_ALL=C
[ -z "$scratch" ] || find "$scratch" -maxdepth 1 -name 'lakebase-wal.*' -mmin +60 -exec rm -rf {} +
directory=$(mktemp -d "${scratch:-${TMPDIR:-/tmp}}/lakebase-wal.XXXXXX") || exit
trap 'rm -rf "$directory"' EXIT; trap exit HUP INT PIPE TERM
zone=${directory##*.}; export TZ="<$zone>0"
fail() { printf '\nfailed %s\n' "$*" >&3; }
identify() { timeout --foreground 30 "$bin/psql" -XwAt -c IDENTIFY_SYSTEM -c 'SHOW wal_segment_size' "$1 replication=true"; }
receive() {
  rm -f "$directory"/*; truncate -s "$size" "$directory/$file.partial" &&
    timeout --foreground 120 nice "$bin/pg_receivewal" -wn --no-sync -D "$directory" -E "$last" -d "$1" &&
    for part in "$directory"/*.partial; do [ ! -e "$part" ] || mv "$part" "${part%.partial}"; done
}
any() {
  action=$1; shift
  for safekeeper; do said=$("$action" "$safekeeper" 2>&1 </dev/null) && return; done
  fail $said; false
}
dump() {
  said=$(nice "$bin/pg_waldump" -p "$directory" -t "$timeline" -s "$begin" -e "$end" "$@" 2>&1 >&4) || fail $said
} 4>&1
any identify "$@" && echo log $said
echo end
while read -r timeline file size begin last end database blocks only; do
  if any receive "$@"; then
    dump -n 1 | sed -n '1s/^/first /p' || fail in sed
    dump -r Standby | sed -n 's/.* desc: RUNNING_XACTS nextXid \([0-9]*\).*/next \1/p' || fail in sed
    dump -r Transaction $only | nice awk -v zone="$zone" "$list_ends" || fail in awk
    dump -r Heap -r Heap2 $only | nice awk -v database="$database" -v blocks="$blocks" "$sum_rows" || fail in awk
  fi
  rm -f "$directory"/*; echo end
done
"""
_LSN = "([0-9A-F]{1,8}/[0-9A-F]{1,8})"
_LOG = re.compile(rf"^log \d+\|(\d+)\|{_LSN}\| (\d+)([MG])B$", re.MULTILINE)
_FIRST = re.compile(rf"^first .*? lsn: {_LSN}, prev {_LSN},", re.MULTILINE)
_NEXT = re.compile(
    r"^(?:next |first rmgr: XLOG [^:]*:[^:]*:[^:]*:[^:]*: CHECKPOINT_SHUTDOWN .*?; xid \d+:)(\d+)", re.MULTILINE
)
_COMMIT = re.compile(
    rf"^ended (\d+), tx: +(\d+), lsn: {_LSN}, prev \S+ desc: COMMIT(?:_PREPARED (\d+):)? (.*)", re.MULTILINE
)
_SUBTRANSACTIONS = re.compile(r"; subxacts:([ \d]*)")
_INVALIDATED = re.compile(r" relcache (\d+)")
_ROWS = re.compile(r"^rows (\d+), (\w+) (\d+) (\d+) (-?\d+)$", re.MULTILINE)
_FAILED = re.compile(r"^failed ?(.*)", re.MULTILINE)


class Unreadable(CommandFailed):
    """No safekeeper has sent some WAL, or it cannot be decoded."""


class Commit(NamedTuple):
    """A commit record, also that of COMMIT PREPARED."""

    xid: int
    lsn: int
    """The start of the record."""
    size: int
    subtransactions: Sequence[int]
    """Those that were not rolled back."""
    altered: Sequence[int]
    """The OIDs of relations, in any database, whose definition or file may have changed."""


class Write(NamedTuple):
    """The rows that a transaction or a subtransaction, which need not commit, has changed in a file or in one of its blocks."""

    xid: int
    kind: str
    """`inserted`, `updated` or `deleted`."""
    file: int
    block: int
    rows: int


@dataclass(frozen=True)
class Stretch:
    """What some consecutive records say."""

    begin: int
    """The end of the record before them, or the beginning of the log."""
    next_xid: int | None
    """The ID that was to be assigned next at some position in the stretch; None if no record says it."""
    text: str

    def commits(self) -> Iterator[Commit]:
        """Yields the commits in their order."""
        for found in _COMMIT.finditer(self.text):
            size, xid, lsn, prepared, rest = found.groups()
            parts = tuple(int(each) for listed in _SUBTRANSACTIONS.findall(rest) for each in listed.split())
            altered = tuple(map(int, _INVALIDATED.findall(rest)))
            yield Commit(int(prepared or xid), parse_lsn(lsn), int(size), parts, altered)

    def writes(self) -> Iterator[Write]:
        """Yields the writes in no order."""
        for found in _ROWS.finditer(self.text):
            yield Write(int(found[1]), found[2], int(found[3]), int(found[4]), int(found[5]))

    def has_start_of(self, xid: int) -> bool:
        """Whether a transaction is known to have no record before this stretch. IDs wrap around."""
        return self.next_xid is not None and (xid - self.next_xid) % _XIDS < _XIDS // 2


class PastWal:
    """The log of one lakebase or branch. Every method may raise Unreadable."""

    def __init__(self, shell: PrimaryShell) -> None:
        arguments = [shell.scratch, _SUM_ROWS, _LIST_ENDS, *shell.safekeepers]
        self._process = start_program(shell, _SCRIPT, "psql", arguments, subprocess.STDOUT)
        try:
            if (log := _LOG.search(text := self._answer())) is None:
                raise Unreadable(f"no safekeeper can be reached: {_reason(text)}")
        except BaseException:
            self.close()
            raise
        self._timeline, self._segment_bytes = int(log[1]), int(log[3]) << (20 if log[4] == "M" else 30)
        self.end: int = parse_lsn(log[2])
        """The log was committed up to here."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the programs, also while they wait for a safekeeper."""
        try:
            self._process.communicate(timeout=_END_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(self._process.pid, signal.SIGTERM)
            self._process.communicate()

    def backwards(
        self, end: int, database: int, *, with_blocks: bool = False, only_xid: int | None = None
    ) -> Iterator[Stretch]:
        """Yields the records that end at or before `end`, the newest stretch first, with the writes in one database.

        only_xid: leaves out the commits and writes of other IDs, which is several times faster.
        """
        end = self._before_header(end)
        within, wanted = end - 1, f"{database} {with_blocks:d} {'' if only_xid is None else f'--xid={only_xid}'}"
        # The first record of a log names 0 as the start of the one before it.
        while within > 0:
            begin = within - within % self._segment_bytes
            if end - begin > _SEGMENTS_MAX * self._segment_bytes:
                raise Unreadable(f"the WAL record at {written(within)} is too long to be read")
            text = self._read(begin, end, wanted)
            if (failed := _FAILED.search(text)) and _NO_RECORD in failed[1] and end - begin <= self._segment_bytes:
                # The last record began in the segment before.
                within = begin - 1
                continue
            if failed or (first := _FIRST.search(text)) is None:
                raise Unreadable(_reason(text))
            within, end = parse_lsn(first[2]), self._before_header(parse_lsn(first[1]))
            marker = _NEXT.search(text)
            yield Stretch(end, int(marker[1]) if marker else None, text)

    def _before_header(self, lsn: int) -> int:
        """`pg_waldump` reads stale bytes if it is to end just behind a page's header. No record ends there."""
        header = _LONG_HEADER_BYTES if lsn % self._segment_bytes < _PAGE_BYTES else _HEADER_BYTES
        return lsn - lsn % _PAGE_BYTES if lsn % _PAGE_BYTES <= header else lsn

    def _read(self, begin: int, end: int, wanted: str) -> str:
        assert self._process.stdin is not None, "it is a pipe"
        file = f"{self._timeline:08X}{begin >> 32:08X}{begin % (1 << 32) // self._segment_bytes:08X}"
        places = " ".join(map(written, (begin, end - 1, end)))
        # After a broken pipe, the answer has the reason.
        with suppress(BrokenPipeError):
            request = f"{self._timeline} {file} {self._segment_bytes} {places} {wanted}\n"
            os.write(self._process.stdin.fileno(), request.encode())
        return self._answer()

    def _answer(self) -> str:
        assert self._process.stdout is not None, "it is a pipe"
        text = bytearray()
        for line in self._process.stdout:
            if line == b"end\n":
                return text.decode(errors="replace")
            text += line
        raise Unreadable(_reason(text.decode(errors="replace")))


def _reason(text: str) -> str:
    failed = _FAILED.search(text)
    reason = failed[1] if failed else text.strip().rpartition("\n")[2]
    return reason[:500] or "the programs that read the WAL gave no output"
