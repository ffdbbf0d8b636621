"""terabyte: the same steps on a lakebase of 10 GB and on one of 1 TB, whose pages are nearly empty (`generated.py`).

Its variables are in `tests/README.md`, and its method in `docs/internals/scaling.md`.
"""

import hashlib
import os
import shutil
import signal
import statistics
import subprocess
import traceback
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, cast

from bench.distant_bucket import BUCKET, s3_server
from bench.peaks import peaks
from bench.report import Row, compare, fact
from bench.slow_relay import slow_relay
from bench.terabyte_steps import BACKUPS, OWN, STEP_SECONDS, STEPS, Sample, Steps
from bench.variables import setting
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.size import written_out
from lakebase_operator.platform.local.state_files import read_manifest
from lakebase_operator.resources.disk_budgets import disk_budgets
from lakebase_testing.environment import Unavailable, environment, scratch
from lakebase_testing.examples import example_manifest
from lakebase_testing.generated import PAGE_BYTES, TABLES, Store
from lakebase_testing.large_lakebase import LargeLakebase
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import number
from lakebase_testing.waiting import hold

SMALL_GB, LARGE_GB = 10, 1024
SHARDS = 4
HOT_SCALE = 68
"""pgbench's scale for a gigabyte."""
S3_LATENCY_SECONDS = 0.03
# The example's caches would not fit on one disk, and its buffers not twice into one machine.
COMPUTE_CACHE, PAGE_SERVER_CACHE, SHARED_BUFFERS = "2Gi", "512Mi", "1536MB"
COLD_CACHE_MIB = 16
COLD_STEPS, COLD_CACHE = ("scatter", "read"), f"{COLD_CACHE_MIB}Mi"
"""In these first steps the page servers' disks are so small that the smaller lakebase reads from object storage, too."""
BACKUP_STEPS = {"backup", "verification", "restore", "promotion"}
_STORE_GB_PER_GB, _ROOM_BESIDES_GB = 0.018, 12

# By the name of a sample: what it is, and its goal, as a ratio to the small size or in seconds.
_RATIOS = {
    "failover": ("kill of the primary until the next write", 1.5),
    "replica": ("kill of a replica until its first row", 1.5),
    "wake": ("a wake until the first row", 1.5),
    "branch": ("a branch until the first row", 1.5),
    "at": ("`psql --at` until the first row", 1.5),
    "tpcb": ("1,000 transactions of TPC-B on a hot gigabyte", 1.15),
    "read": ("a cold read by key, from object storage", 1.5),
    "read-again": ("the same rows on the replica, whose cache lacks them", 1.5),
    "backup": ("a further backup after 1,000 transactions", None),
    "backup-of-all-steps": ("the backup of the scattered writes and of TPC-B", None),
    "first-verification": ("a backup with the first verification", None),
    "verification": ("a backup with a further verification", None),
    "scatter": ("reading and changing a block in every 16 MiB", None),
    "start": ("the first `up` after the import", None),
}
_SECONDS = {
    "page-server": ("a page server loses its disk, until it answers", 30),
    "split": ("a split from 4 to 8 shards", 30),
    "restore": ("a restore until the first row", 30),
    "promotion": ("a promotion until the first row", 30),
}


def measure() -> Iterator[Row]:
    """Yields each row as soon as the larger size has it. Raises: Unavailable; AssertionError at the end if a step has failed."""
    names = os.environ.get("LAKEBASE_BENCH_STEPS", "").split() or list(STEPS)
    if unknown := set(names) - set(STEPS):
        raise Unavailable(f"LAKEBASE_BENCH_STEPS has {', '.join(sorted(unknown))}: there are {', '.join(STEPS)}")
    large_gb = setting("GB", LARGE_GB)
    failures: list[str] = []
    small: dict[str, list[Sample]] = {}
    with _stores() as directory:
        for gb in sorted({SMALL_GB, large_gb}):
            with _running(_store(directory, gb), has_backup=not BACKUP_STEPS.isdisjoint(names)) as (large, steps, used):
                known: set[str] = set()
                for name in (it for it in STEPS if it in names):
                    print(f"  {gb} GB: {name}", flush=True)
                    if problem := _attempt(partial(_step, name, large, steps, used)):
                        failures.append(f"{name} at {gb} GB: {problem}")
                    new = {it: some for it, some in steps.samples.items() if some and it not in known}
                    known |= new.keys()
                    if gb == SMALL_GB:
                        small |= new
                    if gb == large_gb:
                        yield from (row for it in new for row in _rows(it, gb, new[it], small.get(it, ())))
                print(f"  {gb} GB, peaks in MiB: {dict(used)}", flush=True)
                if gb == large_gb:
                    yield from _peak_rows(gb, used, read_manifest(large.lakebase.directory).spec)
    assert not failures, "; ".join(failures)


def _step(name: str, large: LargeLakebase, steps: Steps, used: Counter[tuple[str, str]]) -> None:
    lakebase = large.lakebase
    declared = cast("dict[str, Any]", lakebase.manifest)["spec"]["pageServers"]
    if name not in COLD_STEPS and declared["cache"]["size"] == COLD_CACHE:
        used["disk", "cold page-server"] = used.pop(("disk", "page-server"))
        lakebase.declare(pageServers=declared | {"cache": {"size": PAGE_SERVER_CACHE}})
    steps.settle()
    STEPS[name](steps)
    large.check_samples(large.lakebase.dsn())


def _attempt(work: Callable[[], None]) -> str:
    """Runs `work` for at most `STEP_SECONDS`; returns why it has failed, or ""."""

    def interrupt(*_: object) -> None:
        # This exception makes the harness kill a command that it waits for.
        raise subprocess.TimeoutExpired("the step", STEP_SECONDS)

    before = signal.signal(signal.SIGALRM, interrupt)
    signal.alarm(STEP_SECONDS)
    try:
        work()
    except Exception as fault:  # noqa: BLE001 (whatever the fault is, the other steps are still measured)
        traceback.print_exc()
        return str(fault).partition("\n")[0] or type(fault).__name__
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)
    return ""


def _rows(name: str, gb: int, large: Sequence[Sample], small: Sequence[Sample]) -> Iterator[Row]:
    """The medians of a measurement: its time, then its requests and its bytes."""
    what, goal = _RATIOS.get(name) or _SECONDS[name]
    row_id, sizes = f"terabyte-{name}", f"{gb:,} GB ÷ {SMALL_GB} GB"
    if name in _SECONDS:
        yield fact(row_id, f"{what}, {gb:,} GB", "s", statistics.median(it.seconds for it in large), goal)
        row_id, goal = f"{row_id}-ratio", None
    for field, suffix, text, unit in (
        ("seconds", row_id, what, "s"),
        ("requests", f"terabyte-{name}-requests", "its requests to object storage", ""),
        ("megabytes", f"terabyte-{name}-bytes", "their bytes", "MB"),
    ):
        ours, reference = (statistics.median([getattr(it, field) for it in some] or [0]) for some in (large, small))
        if ours and reference:
            yield compare(suffix, f"{text}, {sizes}", unit, [(ours, reference)], goal if unit == "s" else None, "lower")
        else:
            yield fact(suffix, f"{text}, {gb:,} GB", unit, ours)


def _peak_rows(gb: int, used: Mapping[tuple[str, str], int], spec: ClusterSpec) -> Iterator[Row]:
    beside_cache = disk_budgets(spec.compute, spec.postgres.parameters, spec.safekeepers.storage.size).total_bytes
    declared = {
        ("memory", "compute"): spec.compute.pod_resources.limits.memory,
        ("memory", "page-server"): spec.page_servers.resources.limits.memory,
        ("memory", "safekeeper"): spec.safekeepers.resources.limits.memory,
        ("disk", "compute"): spec.compute.cache.size + beside_cache,
        ("disk", "page-server"): spec.page_servers.cache.size,
        ("disk", "safekeeper"): spec.safekeepers.storage.size,
    }
    if ("disk", "cold page-server") in used:
        declared["disk", "cold page-server"] = COLD_CACHE_MIB << 20
    for (kind, role), limit in declared.items():
        assert limit, f"the example declares no {kind} for a {role}"
        assert used[kind, role], f"the {kind} of a {role} was never seen"
        what = f"peak {kind} of a {role.replace('-', ' ')}, {gb:,} GB ÷ what it declares"
        yield compare(
            f"terabyte-{kind}-{role}".replace(" ", "-"), what, "MiB", [(used[kind, role], limit >> 20)], 1, "lower"
        )
    yield fact("terabyte-memory-agent", f"peak memory of a compute's agent, {gb:,} GB", "MiB", used["memory", "agent"])


@contextmanager
def _running(store: Store, *, has_backup: bool) -> Generator[tuple[LargeLakebase, Steps, Counter[tuple[str, str]]]]:
    """A lakebase like the production example on a copy of the store, with S3's latency."""
    example = cast("dict[str, Any]", written_out(cast("dict[str, Any]", example_manifest("production.yaml"))["spec"]))
    with ExitStack() as stack:
        port, bucket, keys = stack.enter_context(s3_server())
        relay = stack.enter_context(slow_relay(port, S3_LATENCY_SECONDS))
        variables = keys | {"AWS_ENDPOINT_URL": relay.endpoint, "AWS_ALLOW_HTTP": "true"}
        parameters = {"shared_buffers": SHARED_BUFFERS}
        lakebase = LocalLakebase(up=False, parameters=parameters, environment=variables, major=store.major)
        stack.enter_context(lakebase)
        lakebase.change(
            compute=example["compute"] | {"replicas": 1, "cache": {"size": COMPUTE_CACHE}},
            safekeepers=example["safekeepers"],
            pageServers=example["pageServers"] | {"shards": store.shards, "cache": {"size": COLD_CACHE}},
        )
        store.lend(lakebase, bucket / OWN, f"s3://{BUCKET}/{OWN}")
        if has_backup:
            first_backup = _first_backup(store, variables | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}"})
            shutil.copytree(first_backup, bucket / BACKUPS, copy_function=os.link)
        large = LargeLakebase(lakebase, store, STEP_SECONDS)
        steps = Steps(large, relay, bucket)
        with peaks(lakebase) as used:
            with steps.timed("start"):
                lakebase.up(f"--timeout={STEP_SECONDS}", timeout_seconds=2 * STEP_SECONDS)
            # A store that was kept from an import without lists of lengths gets them with its first new layer.
            large.flush()
            with lakebase.connect() as connection:
                size = number(connection, "select pg_database_size('app')")
            assert size >= TABLES * store.rows * PAGE_BYTES, f"the database has only {size:,} bytes"
            print(f"  pg_database_size: {size:,}, in {large.of_page_servers('layers'):.0f} layers", flush=True)
            yield large, steps, used
        # The bucket is removed as a whole, which is much faster than `down --delete-data`.
        lakebase.kill_everything()
        shutil.rmtree(lakebase.directory.root)


@contextmanager
def _stores() -> Generator[Path]:
    """The directory of the stores, which stays only if the user has named it."""
    if kept := os.environ.get("LAKEBASE_BENCH_STORES"):
        Path(kept).mkdir(parents=True, exist_ok=True)
        yield Path(kept).resolve()
        return
    directory = scratch("stores")
    try:
        yield directory
    finally:
        shutil.rmtree(directory)


def _store(stores: Path, gb: int) -> Store:
    """Returns the kept store of this size, or generates it. Raises: Unavailable."""
    directory = stores / f"{gb}GB"
    store = Store.open(directory)
    needed_gb, free_gb = (
        _ROOM_BESIDES_GB + (0 if store else gb * _STORE_GB_PER_GB),
        shutil.disk_usage(stores).free / 1e9,
    )
    if free_gb < needed_gb:
        raise Unavailable(f"{gb} GB need {needed_gb:.0f} GB of disk in {stores}, and {free_gb:.0f} GB are free")
    if store is None:
        if directory.exists():
            shutil.rmtree(directory)  # An interrupted import has left it.
        store = Store.generate(directory, gb << 10, SHARDS, pgbench_scale=HOT_SCALE)
    assert TABLES * store.rows * PAGE_BYTES == gb << 30, f"{directory} has a store of another size"
    _tag(directory / "objects")
    return store


def _first_backup(store: Store, variables: Mapping[str, str]) -> Path:
    """Returns the backup of the imported store, which is made once and kept beside it.

    The real command makes it. Each copy then becomes a hard link to its equal, so that the disk holds the terabyte only once.
    """
    kept, new = store.directory / "backup", store.directory / "backup.new"
    if kept.exists():
        return kept
    if new.exists():
        shutil.rmtree(new)
    new.mkdir()
    # docs/formats/object-store.md and backups.md
    layers = {(it.parent.parent.name, it.name): it for it in store.directory.glob("objects/*/*/shards/*/layers/*")}

    def link_copies() -> None:
        for copy in new.glob("*/copies/*"):
            if "#" not in copy.name and not copy.name.startswith("."):
                _, _, shard, name, _ = copy.name.split("_")
                if not copy.samefile(layer := layers[shard, name]):
                    os.link(layer, new / "link")
                    (new / "link").replace(copy)

    command = [environment().lakebase, "backup", "create", f"--object-storage=s3://{BUCKET}/{OWN}"]
    command += [f"--cluster={store.cluster}", f"--to={new.as_uri()}"]
    with subprocess.Popen(command, env={**os.environ, **variables}) as backup:
        try:
            while backup.poll() is None:
                hold(2)
                link_copies()
        finally:
            backup.kill()
    assert backup.returncode == 0, "the first backup has failed"
    link_copies()
    _tag(new)
    return new.rename(kept)


def _tag(directory: Path) -> None:
    """Gives files the entity tag that the S3 server gives uploads. A backup knows unchanged layers by theirs."""
    for file in filter(Path.is_file, directory.rglob("*")):
        if "user.etag" not in os.listxattr(file):
            os.setxattr(file, "user.etag", f'"{hashlib.sha256(os.fsencode(file)).hexdigest()[:32]}"'.encode())
