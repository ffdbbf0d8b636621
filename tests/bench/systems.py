"""The two systems of `comparison.py`: a lakebase as `up` starts it, and its peer, PostgreSQL with two synchronous standbys.

Knows nothing about the jobs that they run.
"""

import os
import shutil
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from uuid import uuid4

import psycopg
from psycopg.conninfo import make_conninfo

from bench.report import TOP
from bench.rig import cloud
from bench.rig.nodes import Rig
from bench.usage import Usage, of_processes
from lakebase_operator import naming
from lakebase_testing import procfs
from lakebase_testing.certificates import Authority
from lakebase_testing.environment import as_ordinary_user, give_to_postgres, scratch
from lakebase_testing.local import NAME, LocalLakebase, superuser_dsn
from lakebase_testing.postgres import (
    Connection,
    StockServer,
    base_backup,
    number,
    parse_lsn,
    quote_conninfo,
    segment_name,
    value,
)
from lakebase_testing.waiting import hold, wait_for

# A job, or its catching up, fails after this time.
JOB_SECONDS_MAX = 3600
# Among the members, the name of the programs that imitate disks and zones.
RIG = "the rig itself"
# Follows a compute's name where its PostgreSQL is counted apart from its agent.
_POSTGRES = " PostgreSQL"
SAFEKEEPERS = [naming.safekeeper(NAME, member) for member in range(3)]
# For both systems. An automatic VACUUM would land in any job.
_SETTINGS = {"shared_buffers": "256MB", "autovacuum": "off"}
_PEER_CHECKPOINT_SECONDS = 900
_PEER_SETTINGS = {
    "fsync": "on",
    "wal_compression": "lz4",
    "wal_buffers": "64MB",
    "checkpoint_timeout": f"{_PEER_CHECKPOINT_SECONDS}s",
    "max_wal_size": "8GB",
    "min_wal_size": "4GB",
    "effective_io_concurrency": "64",
    "maintenance_io_concurrency": "256",
    "vacuum_buffer_usage_limit": "32MB",
    "ssl": "on",
}
_PEER_RULES = "hostssl replication postgres all cert\nhost all postgres all trust\nhost all all all scram-sha-256\n"
_STANDBYS = ("standby_1", "standby_2")
_PEER_ZONES = {"primary": 0} | {name: zone for zone, name in enumerate(_STANDBYS, start=1)}
# On the rig, this is the primary. Two times in three, a page server is not in the primary's zone.
_FIRST_COMPUTE = naming.compute(NAME, 0)
_ZONES = {name(NAME, zone): zone for name in (naming.compute, naming.safekeeper) for zone in range(3)}
_SEGMENT_BYTES = 16 << 20
# More WAL than the peer writes between two checkpoints: for a load with its indexes and page images, and for transactions.
_WAL_BYTES_PER_MB, _WAL_BYTES_OF_TRANSACTIONS = 2_500_000, 128 << 20
# Safekeepers look for full segments once a second. The time of a job does not wait for the last second's worth, on either side.
_UNARCHIVED_SEGMENTS_MAX = 4
# A member works while it uses more than this in a slice of time: three ticks of the kernel, since an idle one may get two. It has
# finished after `_QUIET_SECONDS` of less.
_SLICE_SECONDS, _BUSY_CPU_SECONDS, _BUSY_BYTES = 0.1, 0.025, 100_000
_QUIET_SECONDS = 1.5


class System(ABC):
    """A running primary with all that follows it."""

    dsn: str
    """For the owner of the database `app`, with a password. Without TLS, which `up` does not offer to clients."""
    primary: Connection
    """A session of the superuser; likewise `replicas`."""
    replicas: list[Connection]
    _rig: Rig | None

    def flush(self) -> int:
        """Makes all WAL durable; returns its end."""
        self.primary.execute("select pg_logical_emit_message(true, 'bench', '')")
        return parse_lsn(str(value(self.primary, "select pg_current_wal_flush_lsn()::text")))

    def catch_up(self) -> float:
        """Waits for replicas, archive and page server; returns the seconds until they had done their work."""
        begun, end = time.monotonic(), self.flush()

        def has_followed() -> bool:
            return self._is_replayed(end) and self._unarchived_segments(end) <= _UNARCHIVED_SEGMENTS_MAX

        wait_for("replicas and archive", has_followed, JOB_SECONDS_MAX)
        seconds = self._wait_pages(end) - begun
        wait_for("the whole archive", lambda: self._unarchived_segments(end) <= 0, JOB_SECONDS_MAX)
        return seconds

    def wait_replayed(self) -> None:
        """Waits for the replicas only."""
        end = self.flush()
        wait_for("the replicas", lambda: self._is_replayed(end), JOB_SECONDS_MAX)

    def settle(self) -> None:
        """Waits for work that no client would wait for, so that it is counted for its own job and does not slow the next."""
        os.sync()

    @contextmanager
    def untimed(self) -> Generator[None]:
        """Gives the rig faster disks and more memory for work that is not measured."""
        if self._rig:
            self._rig.lift_limits(are_lifted=True)
        yield
        if self._rig:
            self._rig.lift_limits(are_lifted=False)

    def checkpoint(self) -> None:
        """Makes a checkpoint on each server, which recycles its WAL segments."""
        self.primary.execute("checkpoint")
        self.catch_up()
        for replica in self.replicas:
            replica.execute("checkpoint")

    def usage(self) -> dict[str, Usage]:
        """Returns the counters of each group of `processes`."""
        found = {name: self._used(name, *pids) for name, pids in self.processes().items()}
        return found | ({RIG: self._rig.own_usage()} if self._rig else {})

    def processes(self) -> dict[str, list[int]]:
        """Returns the processes of each member."""
        return {name: [pid, *procfs.descendants(pid)] for name, pid in self._members().items()}

    def _is_replayed(self, end: int) -> bool:
        return all(number(replica, "select pg_last_wal_replay_lsn() - '0/0'") >= end for replica in self.replicas)

    def _used(self, member: str, *pids: int) -> Usage:
        used = of_processes(pids)
        if self._rig and member.endswith(_POSTGRES):
            # The rig counts a whole volume, and its bytes stand in the agent's line.
            return Usage(used.cpu_seconds)
        return self._rig.counted(member, pids[0], used) if self._rig else used

    @abstractmethod
    def begin_checkpoint(self, seconds: float) -> None:
        """Starts a checkpoint at the pace that it would have if one were due every `seconds`."""

    @abstractmethod
    def _members(self) -> Mapping[str, int]:
        """Returns the first process of each member."""

    @abstractmethod
    def _unarchived_segments(self, end: int) -> int:
        """Returns how many full segments before the position `end` the archive lacks."""

    def _wait_pages(self, end: int) -> float:
        """Waits for other work on the WAL before `end`; returns the monotonic time at which it ended."""
        return time.monotonic()


@dataclass(frozen=True)
class Shape:
    """The computes of a lakebase beside its primary, its shards, and its release; by default the checkout's programs."""

    replicas: int = 2
    spares: int = 0
    commit: str = ""
    major: int | None = None
    shards: int = 1

    def prepare(self) -> Path | None:
        """Builds the release if it is missing, which takes minutes; returns its directory."""
        if not self.commit:
            return None
        return Path(subprocess.check_output([TOP / "scripts" / "released", self.commit, "release"], text=True).strip())


class Lakebase(System):
    """A lakebase with the defaults of a manifest: three safekeepers and a page server."""

    def __init__(self, stack: ExitStack, shape: Shape, hardware: cloud.Hardware | None = None) -> None:
        """Starts it, with `hardware` on the rig; `stack` removes it."""
        rig = self._rig = None
        disks, places = dict[str, Path](), None
        self._page_servers = [naming.page_server(NAME, number) for number in range(shape.shards)]
        if hardware:
            zones = _ZONES | {name: (1 + number) % 3 for number, name in enumerate(self._page_servers)}
            rig = self._rig = Rig(stack, zones, has_bucket=hardware.has_bucket)
            for name in zones:
                is_local = hardware.is_all_local or (hardware.has_local_caches and name not in SAFEKEEPERS)
                disks[name] = rig.add_disk(name, is_local=is_local)
            places = {
                name: {"host": rig.address(name), "wrapper": rig.wrapper(name), "zone": str(zones[name])}
                for name in zones
            }
        lakebase = LocalLakebase(
            shards=shape.shards, parameters=_settings(hardware), places=places, up=False, major=shape.major
        )
        self.local = stack.enter_context(lakebase)
        computes = {"replicas": shape.replicas} | ({"spares": shape.spares} if shape.spares else {})
        lakebase.change(compute=computes, failover={})
        if released := shape.prepare():
            # PostgreSQL's user must be able to read the library.
            programs = shutil.copytree(released / "bin-release", lakebase.root / "released")
            lakebase.environment |= {
                "LAKEBASE_BIN": str(programs),
                "LAKEBASE_VFS": str(programs / "liblakebase_vfs.so"),
            }
            lakebase.python = released / "operator/.venv/bin/python"
        self._objects = lakebase.directory.root / "objects"
        if rig and rig.s3_environment:
            self._objects = rig.bucket / NAME
            lakebase.environment |= rig.s3_environment
            # `up` begins only in an empty directory, so the volumes move to their disks afterwards.
            lakebase.up("--object-storage", f"s3://{rig.bucket.name}/{NAME}")
            lakebase.wait_ready()
            lakebase.command("down")
            for name, disk in disks.items():
                _move(lakebase.directory.volume(name), disk)
        lakebase.up()
        if lakebase.wait_ready().primary != _FIRST_COMPUTE and rig:
            lakebase.command("switchover", "--to", _FIRST_COMPUTE)
        status = lakebase.wait_ready()
        self._primary_name = status.primary
        self.dsn = make_conninfo(lakebase.dsn(), sslmode="disable")
        if rig:
            # The endpoint would hand a loopback connection over, which is cheaper than the way that the peer's clients take.
            self.dsn = make_conninfo(
                lakebase.direct(_FIRST_COMPUTE), host=rig.address(_FIRST_COMPUTE), sslmode="disable"
            )

        def connect(compute: str) -> Connection:
            return stack.enter_context(psycopg.connect(superuser_dsn(lakebase.directory, compute), autocommit=True))

        def replicas() -> list[str]:
            others = (grant.name for grant in status.computes if grant.name != status.primary)
            reports = {name: lakebase.admin(name).get("/v1/status") for name in others}
            return [name for name, it in reports.items() if (it["role"], it["state"]) == ("replica", "running")]

        wait_for("the replicas", lambda: len(replicas()) == shape.replicas)
        self._is_released, self.connect, self._replica_names = bool(released), connect, replicas()

        def connect_replicas() -> list[Connection] | None:
            # A new replica may not have replayed the creation of the database yet.
            with suppress(psycopg.OperationalError):
                return [connect(name) for name in self._replica_names]
            return None

        self.primary = connect(status.primary)
        self.replicas = wait_for("sessions on the replicas", connect_replicas) if shape.replicas else []
        self._first_segment = self.flush() // _SEGMENT_BYTES

    def settle(self) -> None:
        """The archive has a segment when one safekeeper has stored it. The others may still have work with it."""
        self._wait_quiet(*SAFEKEEPERS)
        super().settle()

    def processes(self) -> dict[str, list[int]]:
        """A compute has two groups: its agent, and its PostgreSQL."""
        groups: dict[str, list[int]] = {}
        for name, (first, *others) in super().processes().items():
            is_compute = name in (self._primary_name, *self._replica_names)
            groups |= {name: [first], name + _POSTGRES: others} if is_compute else {name: [first, *others]}
        return groups

    def begin_checkpoint(self, seconds: float) -> None:
        """Makes a whole checkpoint: those of a compute have no pauses."""
        self.primary.execute("checkpoint")

    def _is_replayed(self, end: int) -> bool:
        """A replica that falls behind the safekeepers' oldest WAL is made anew, and skips work. Only a release may do that."""
        try:
            return super()._is_replayed(end)
        except psycopg.OperationalError:
            if not self._is_released:
                raise
        with suppress(psycopg.OperationalError):
            self.replicas = [self.connect(name) for name in self._replica_names]
            print("    a replica was made anew, and has skipped WAL", flush=True)
        return False

    def _members(self) -> Mapping[str, int]:
        assert self.local.status().primary == self._primary_name, "the primary has changed"
        states = sorted(self.local.directory.supervisor.member_states().items())
        return {name: state.pid for name, state in states if state.pid}

    def _unarchived_segments(self, end: int) -> int:
        # Releases archive without compression. Other suffixes mark unfinished uploads.
        segments = (path for path in self._objects.glob("*/*/wal/*") if len(path.name.removesuffix(".lz4")) == 16)
        there = {int(path.stem, 16) // _SEGMENT_BYTES for path in segments}
        # Old segments may have been removed again.
        first = max(self._first_segment, min(there, default=0))
        return len(set(range(first, end // _SEGMENT_BYTES)) - there)

    def _wait_pages(self, end: int) -> float:
        admins = [self.local.admin(name) for name in self._page_servers]

        def has_ingested() -> bool:
            return all(parse_lsn(str(admin.get("/v1/status")["ingested_lsn"])) >= end for admin in admins)

        wait_for("ingest", has_ingested, JOB_SECONDS_MAX)
        return self._wait_quiet(*self._page_servers)

    def _wait_quiet(self, *members: str) -> float:
        """Returns the monotonic time at which members last worked. No route says whether they do, so this watches their usage."""
        pids = {name: self.local.process(name).pid for name in members}
        begun = busy_at = time.monotonic()
        while time.monotonic() - busy_at < _QUIET_SECONDS:
            assert time.monotonic() - begun < JOB_SECONDS_MAX, f"{', '.join(members)}: the work does not end"
            before = {name: self._used(name, pid) for name, pid in pids.items()}
            hold(_SLICE_SECONDS)
            used = [self._used(name, pid) - before[name] for name, pid in pids.items()]
            if any(one.cpu_seconds > _BUSY_CPU_SECONDS or one.disk_bytes + one.s3_bytes > _BUSY_BYTES for one in used):
                busy_at = time.monotonic()
        return busy_at


class Peer(System):
    """A primary and two standbys, one of which must confirm each commit; with checksums, mutual TLS and a compressed archive."""

    def __init__(self, stack: ExitStack, data_mb: int, hardware: cloud.Hardware | None = None) -> None:
        """Starts it, with `hardware` on the rig; `stack` removes it. On the rig, each server has a second volume for its WAL.

        data_mb: the most that a job loads.
        """
        rig = self._rig = Rig(stack, _PEER_ZONES, has_bucket=hardware.has_bucket) if hardware else None
        hosts = {name: rig.address(name) if rig else "127.0.0.1" for name in _PEER_ZONES}
        root = scratch("peer")
        stack.callback(shutil.rmtree, root)
        keys = Authority(root / "certificates", str(uuid4())).issue_for_postgres("client", "postgres")
        self._servers: dict[str, StockServer] = {}

        def start(name: str, conninfo: Mapping[str, str] | None, **own: str) -> Connection:
            (root / name).mkdir()
            tls = {"ssl_ca_file": str(keys.ca), "ssl_cert_file": str(keys.certificate), "ssl_key_file": str(keys.key)}
            settings = _settings(hardware) | _PEER_SETTINGS | tls | own
            settings["listen_addresses"] = hosts[name]
            server = StockServer.create(root / name, base_backup(), primary_conninfo=conninfo, settings=settings)
            (server.data / "pg_hba.conf").write_text(_PEER_RULES)
            if rig and hardware:
                for directory in (server.data / "pg_wal", server.data):
                    disk = rig.add_disk(name, is_local=hardware.is_all_local, factor=hardware.peer_volume_factor)
                    _move(directory, disk)
                server.process.user, server.process.wrapper = None, [*rig.wrapper(name), *as_ordinary_user()]
            with self.untimed():
                _add_segments(server.data / "pg_wal", data_mb * _WAL_BYTES_PER_MB + _WAL_BYTES_OF_TRANSACTIONS)
            self._servers[name] = server
            server.process.start()
            stack.callback(_end, server)

            def connect() -> Connection | None:
                assert server.process.is_running, server.process.log_text()
                with suppress(psycopg.OperationalError):
                    return psycopg.connect(make_conninfo(server.dsn(), host=hosts[name]), autocommit=True)
                return None

            return stack.enter_context(wait_for(f"the peer's {name}", connect))

        archive = root / "archive"
        archive.mkdir()
        give_to_postgres(archive)
        command = f"lz4 -qf %p {archive}/%f && sync {archive}/%f"
        if rig and rig.s3_environment:
            command = f"lz4 -qf %p {archive}/next && {' '.join(rig.s3_request('%f'))} --upload-file {archive}/next"
        self.primary = start("primary", None, archive_mode="on", archive_command=command)
        address = {"host": hosts["primary"], "port": str(self._servers["primary"].port)}
        for name in _STANDBYS:
            self.primary.execute("select pg_create_physical_replication_slot(%s, true)", [name])
        conninfo = address | keys.libpq() | {"user": "postgres", "sslmode": "verify-ca"}
        self.replicas = [start(one, conninfo | {"application_name": one}, primary_slot_name=one) for one in _STANDBYS]
        for statement in (
            "create role app login password 'app'",
            "create database app owner app template template0 locale 'C.UTF-8'",
            f"alter system set synchronous_standby_names = 'ANY 1 ({','.join(_STANDBYS)})'",
            "select pg_reload_conf()",
        ):
            self.primary.execute(statement.encode())
        in_step = (
            "select count(*) from pg_stat_replication join pg_stat_ssl using (pid) where sync_state = 'quorum' and ssl"
        )
        wait_for("synchronous standbys", lambda: number(self.primary, in_step) == len(_STANDBYS))
        self.dsn = quote_conninfo(address | {"user": "app", "password": "app", "dbname": "app", "sslmode": "disable"})

    def begin_checkpoint(self, seconds: float) -> None:
        """CHECKPOINT would flood the disk. A backup asks for a spread one, which goes on when the backup is cancelled."""
        share = 0.9 * min(1, seconds / _PEER_CHECKPOINT_SECONDS)
        self.primary.execute(f"alter system set checkpoint_completion_target = {share}".encode())
        self.primary.execute("select pg_reload_conf()")
        with suppress(psycopg.errors.QueryCanceled), self.primary.transaction():
            self.primary.execute("set local statement_timeout = '500ms'")
            self.primary.execute("select pg_backup_start('bench', fast => false)")
            self.primary.execute("select pg_backup_stop(wait_for_archive => false)")

    def _members(self) -> Mapping[str, int]:
        return {name: server.process.pid for name, server in self._servers.items()}

    def _unarchived_segments(self, end: int) -> int:
        return number(self.primary, "select count(*) from pg_ls_archive_statusdir() where name like '%.ready'")


def _settings(hardware: cloud.Hardware | None) -> dict[str, str]:
    return _SETTINGS | ({"shared_buffers": f"{hardware.buffers_mib}MB"} if hardware else {})


def _add_segments(directory: Path, total_bytes: int) -> None:
    """Gives a new server the spare segments of one that has been running. Commits would wait while it fills them with zeros."""
    for start in range(_SEGMENT_BYTES, total_bytes, _SEGMENT_BYTES):
        if not (segment := directory / segment_name(1, start, _SEGMENT_BYTES)).exists():
            with segment.open("wb") as file:
                file.write(bytes(_SEGMENT_BYTES))
                os.fsync(file.fileno())
                # This write leaves folios of megabytes in the page cache, and each commit would make a whole one dirty.
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            give_to_postgres(segment)


def _move(directory: Path, disk: Path) -> None:
    """Moves a directory to a disk, with its owners, and leaves a symbolic link."""
    subprocess.run(["mv", directory, disk], check=True)
    directory.symlink_to(disk / directory.name)


def _end(server: StockServer) -> None:
    """An immediate shutdown. Unlike a kill, it waits for all of the server's processes, and frees its shared memory."""
    procfs.send_signal(server.process.pid, signal.SIGQUIT)
    server.process.wait_end()
