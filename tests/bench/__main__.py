"""`python -m bench [J W ...]`: measures the rows named, or all but those of `LONG`; prints a table, writes build/bench/."""

import json
import os
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from bench import (
    autoscale,
    backups,
    branches,
    bulk_load,
    cold_start,
    deployed,
    history,
    lakehouse,
    majors,
    migration,
    old,
    operator_load,
    ordinary,
    pooler,
    relations,
    replicas,
    reshard,
    scale,
    sharded_ingest,
    sleep,
    sleeping_branches,
    standby,
    terabyte,
    undo,
    upgrade,
    warm_again,
    writer_changes,
    zones,
)
from bench.report import RESULTS, Row, draw, forget, table
from bench.rig import check
from lakebase_testing.environment import Unavailable
from lakebase_testing.estimate import TIMES, Estimate
from lakebase_testing.postgres import remove_templates

# Which rows a part measures, or the prefixes of their ids. The rows of one part share servers, so a part always runs whole.
PARTS: dict[str, tuple[Sequence[str], Callable[[], Iterable[Row]]]] = {
    "ordinary": (("J",), ordinary.measure),
    "sharded_ingest": (("P10-shards",), sharded_ingest.measure),
    "cold_start": (("P12-200MB", "P12-1GB", "P12-disks", "P12-tables", "P12-relation"), cold_start.measure),
    "cold_start_large": (("P12-5GB",), cold_start.measure_large),
    "old": (("old",), old.measure),
    "replicas": (("R-start", "R-lag-p50", "R-lag-p99", "R-replay"), replicas.measure),
    "reshard": (("R-reshard-read", "R-reshard-commit", "R-reshard-500MB"), reshard.measure),
    "reshard_large": (("R-reshard-5GB",), reshard.measure_large),
    "branch": (("R-branch-500MB",), branches.measure),
    "branch_large": (("R-branch-5GB",), branches.measure_large),
    "restore": (("R-restore",), branches.measure_restore),
    "majors": (("V",), majors.measure),
    "upgrade": (("U",), upgrade.measure),
    "migration": (("G",), migration.measure),
    "idle_branches": (("R-idle-memory", "R-idle-commits", "R-idle-each"), branches.measure_idle),
    "sleeping_branches": (("R-asleep",), sleeping_branches.measure),
    "requests_in_sleep": (("R-requests",), sleeping_branches.measure_requests),
    "lakehouse_copy": (("I-copy",), lakehouse.measure_copy),
    "lakehouse": (("I-lag", "I-memory", "I-cpu"), lakehouse.measure),
    "lakehouse_large": (("I-large",), lakehouse.measure_large),
    "fixture": (("R-fixture",), sleeping_branches.measure_fixture),
    "history": (("H-notes", "H-list"), history.measure),
    "undo": (("undo",), undo.measure),
    "backups": (("K-first", "K-incremental", "K-commits"), backups.measure),
    "slow_backups": (("K-commits-slow",), backups.measure_slow),
    "backup_restores": (("K-restore",), backups.measure_restores),
    "standby": (("standby",), standby.measure),
    "pooler": (("W-pooler-planned", "W-pooler-kill", "W-pooler-tpcb"), pooler.measure),
    "pooler_in_pod": (("W-pooler-reads",), pooler.measure_in_pod),
    "sleep": (("W-wake",), sleep.measure),
    "warm_again": (("warm-failover", "warm-wake"), warm_again.measure),
    "autoscale": (("autoscale",), autoscale.measure),
    "bulk_load": (("B-tpcb", "B-during", "B-after", "B-later"), bulk_load.measure),
    "scale": (("scale",), scale.measure),
    "relations": (("relations",), relations.measure),
    "terabyte": (("terabyte",), terabyte.measure),
    "writer_changes": (("P13", "P13-max", "P13-planned", "P13-planned-max"), writer_changes.measure),
    "page_server_lost": (("P13-page-server",), writer_changes.measure_page_server),
    "operator_load": (
        ("P15", "P15-round", "P15-memory", "P15-start", "P15-converge", "P15-writes"),
        operator_load.measure,
    ),
    "lost_node": (("lost-node",), operator_load.measure_lost_node),
    "zones": (("zones",), zones.measure),
    "rig_check": (("rig-check",), check.measure),
    **{name: (deployed.prefixes(name), partial(deployed.measure, name)) for name in deployed.RUNS},
}
# These parts prepare for minutes to measure for seconds, and a whole run has to end within an hour on two cores.
LONG: Sequence[str] = (
    ()
    if os.environ.get("LAKEBASE_BENCH_LARGE")
    else (
        "cold_start_large",
        "old",
        "reshard_large",
        "branch_large",
        "majors",
        "upgrade",
        "migration",
        "idle_branches",
        "sleeping_branches",
        "requests_in_sleep",
        "lakehouse_copy",
        "lakehouse",
        "lakehouse_large",
        "fixture",
        "history",
        "undo",
        "backups",
        "slow_backups",
        "backup_restores",
        "standby",
        "autoscale",
        "lost_node",
        "bulk_load",
        "relations",
        "scale",
        "terabyte",
        "zones",
        "rig_check",
        *deployed.RUNS,
    )
)
_ON_DISK = "/var/tmp"
_PUBLISHED = Path(__file__).resolve().parents[2] / "docs" / "benchmarks.json"
# A stolen core stalls every process that waits for it: with a sixth of the time stolen, TPC-B ran at a third of its rate.
_STOLEN_SHARE_MAX = 0.03


def use_disk() -> None:
    """Puts all temporary files on a disk: Debian 13 has /tmp in memory, where a flush costs nothing and gigabytes do not fit."""
    place = tempfile.gettempdir()
    command = ["stat", "--file-system", "--format=%T", place]
    if subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip() == "tmpfs":
        print(f"{place} is in memory: files are in {_ON_DISK}")
        # The environment variable is for the programs that we start.
        os.environ["TMPDIR"] = tempfile.tempdir = _ON_DISK


def _stolen_seconds() -> float:
    """The mean time since boot in which a core of this virtual machine waited for its host (`steal` in proc_stat(5))."""
    ticks = int(Path("/proc/stat").read_text().split()[8])
    return ticks / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


def _is_of(row: str, name: str) -> bool:
    """Whether a row has this id, or one that begins with it."""
    return row == name or row.startswith(f"{name}-")


def _part_of(row: str) -> str | None:
    """The part that measures a row: that with the longest matching prefix, since `P13-page-server` is not measured with `P13`."""
    named = [(len(name), part) for part, (names, _) in PARTS.items() for name in names if _is_of(row, name)]
    return max(named)[1] if named else None


def _as_listed(name: str, known: Sequence[str]) -> str:
    """Replaces a row of the manual, such as `J-tpcb`, by the prefix under which `PARTS` has it. Other names stay."""
    prefixes = [prefix for prefix in known if _is_of(name, prefix)]
    is_published = any(row["id"] == name for row in json.loads(_PUBLISHED.read_text()))
    return max(prefixes, key=len) if prefixes and is_published else name


def main(wanted: Sequence[str]) -> int:
    """Measures the wanted rows; returns the exit status. A missed goal is a figure, not an error; a row that could not be
    measured is an error.

    When a part fails, only the rows that it has not returned yet are missing. Ctrl-C keeps the rows that are complete.
    """
    known = [row for rows, _ in PARTS.values() for row in rows]
    wanted = [_as_listed(name, known) for name in wanted]
    unknown = [name for name in wanted if not any(_is_of(row, name) for row in known)]
    if unknown:
        print(f"no such row: {', '.join(unknown)}; there are {', '.join(known)}", file=sys.stderr)
        return 2
    print(f"load average {os.getloadavg()[0]:.2f} on {os.cpu_count()} cores", flush=True)
    rows: list[Row] = []
    left_out: list[str] = []

    def is_wanted(part: str, row: str) -> bool:
        return any(_is_of(row, one) for one in wanted) if wanted else part not in LONG

    def missing(part: str) -> str:
        ids = [one for one in chosen[part] if not any(_is_of(row.id, one) for row in rows)]
        return ", ".join(ids) or f"the end of {part}"

    chosen = {name: [row for row in ids if is_wanted(name, row)] for name, (ids, _) in PARTS.items()}
    parts = [name for name, some in chosen.items() if some]
    forget(lambda row: _part_of(row) in parts)
    estimate = Estimate(parts, TIMES / "bench.json")
    started = time.monotonic()
    for name in parts:
        ids, measure = PARTS[name]
        print(f"--- {estimate}; {name}: {' '.join(ids)}", flush=True)
        begun, stolen_before = time.monotonic(), _stolen_seconds()
        try:
            for row in measure():
                row.save()
                rows.append(row)
                print(f"  {table([row]).splitlines()[1]}", flush=True)
        except Unavailable as why:
            left_out.append(f"not measured: {missing(name)}: {why}")
            estimate.took(name, None)
            continue
        except Exception as fault:  # noqa: BLE001 (whatever the fault is, the other parts are still measured)
            traceback.print_exc()
            why, _, _ = str(fault).partition("\n")
            left_out.append(f"failed: {missing(name)}: {why}")
            estimate.took(name, None)
            continue
        except KeyboardInterrupt:
            print(f"interrupted: rows that are measured are in {RESULTS}", file=sys.stderr)
            return 130
        finally:
            remove_templates()
        seconds = time.monotonic() - begun
        estimate.took(name, seconds)
        if (stolen := (_stolen_seconds() - stolen_before) / seconds) > _STOLEN_SHARE_MAX:
            print(f"  the hypervisor took {stolen:.0%} of the processor time: measure {name} again", flush=True)
    print("\n".join([table(rows), *left_out]))
    if not wanted and LONG:
        long = " ".join(row for part in LONG for row in PARTS[part][0])
        print(f'left out, since it takes long: make bench ONLY="{long}"')
    print(f"{len(rows)} rows in {(time.monotonic() - started) / 60:.0f} minutes; as a picture: {draw()}")
    return 1 if left_out else 0


if __name__ == "__main__":
    use_disk()
    sys.exit(main(sys.argv[1:]))
