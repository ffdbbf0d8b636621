"""A lakebase of real processes on this machine: safekeepers, page servers, and one writer after the other.

    with LocalCluster() as cluster:
        writer = cluster.start_writer()
        with writer.connect() as connection: ...
        cluster.safekeepers[0].kill()
        writer = cluster.start_writer()

At its end, the block stops all processes by their ids. It fails if an ended agent has left a process behind, or if a log has
warnings or errors that the test did not announce with `expect_log`. The tests of a file can share a cluster: see
tests/integration/conftest.py.
"""

import os
import re
import shutil
import signal
import subprocess
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self, cast

import psycopg

from lakebase_operator import naming
from lakebase_operator.platform.local.interrupts import held
from lakebase_testing import imports, procfs, running
from lakebase_testing.admin import AdminClient, Json, figure, wait_answering
from lakebase_testing.certificates import Authority, Credentials
from lakebase_testing.environment import environment, give_to_postgres, is_root, postgres_owner, scratch
from lakebase_testing.faults import without_io_uring
from lakebase_testing.page_service import (
    PageServer,
    PageServiceSettings,
    compute_section,
    object_directory,
    storage_url,
)
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import Connection, base_backup
from lakebase_testing.process import Process, is_suspicious
from lakebase_testing.waiting import CONNECT_SECONDS, PATIENCE_SECONDS, wait_for

NAME = "demo"
_ONE_SHARD = PageServiceSettings(shards=1)
# The programs of a cluster. The harness looks for no other processes on the machine, and ends no others.
_PROGRAMS = frozenset({"lakebase", "postgres", "pg_receivewal"})

# Warnings that are normal when members wait seconds for a processor, as beside other suites. If there are more, the load is not
# the reason.
_SAID_OF_A_SLOW_MACHINE = re.compile(
    r"WARN .*(no answer in time|no (answer|connection|TLS handshake)\b.* within \d|silent for \d|it has committed only"
    r"|WAL does not arrive although it is there)"
)
_SLOW_MOMENTS_MAX = 3


def _moments(lines: Sequence[str]) -> int:
    """Counts groups of log lines by time: lines within 5 s have one cause, since all members wait for the same processor."""
    clocks = [found.groups() for line in lines if (found := re.search(r"T(\d\d):(\d\d):(\d\d)", line))]
    seconds = sorted(3600 * int(hours) + 60 * int(minutes) + int(seconds) for hours, minutes, seconds in clocks)
    count, begun = 0, -10
    for second in seconds:
        if second - begun > 5:
            count, begun = count + 1, second
    return count


class Safekeeper:
    """One safekeeper process and its data."""

    def __init__(self, cluster: LocalCluster, ordinal: int, wrapper: Sequence[str] = ()) -> None:
        self.member = ordinal + 1
        self.name = naming.safekeeper(NAME, ordinal)
        self.directory = cluster.directory / self.name
        self.directory.mkdir()
        self.data = self.directory / "data"
        self.ports = {key: free_port() for key in ("append", "replication", "admin", "metrics")}
        self.config = self.directory / "safekeeper.toml"
        self._cluster = cluster
        self.admin = AdminClient(self.ports["admin"], cluster.operator)
        self.config.write_text(self.configuration())
        self.process = Process(
            name=self.name,
            command=[str(environment().lakebase), "safekeeper", "--config", str(self.config)],
            log=self.directory / "log",
            user=cluster.user,
            wrapper=wrapper,
        )
        cluster.adopt(self.directory)

    def configuration(self) -> str:
        """The text of safekeeper.toml."""
        listen = "\n".join(f'{key} = "127.0.0.1:{port}"' for key, port in self.ports.items())
        # With a users file, followers without a certificate need a password. Without TLS, the agent's WAL receiver has neither,
        # so there is no users file then.
        service = self._cluster.page_service
        archive = f'[archive]\nobject_storage = "{self._cluster.object_storage}"' if service and service.archive else ""
        users = f'users_file = "{self._cluster.directory / "users"}"' if self._cluster.operator else ""
        return f"""
member = {self.member}
data_dir = "{self.data}"
cores = 1

[listen]
{listen}

[tls]
{self._cluster.tls("safekeeper", self.name)}

[disk]
headroom = "{self._cluster.headroom}"
spare_segments = 2

[replication]
{users}

{archive}
"""

    def start(self) -> None:
        """Starts the process and waits until its admin port answers."""
        self.process.start()
        self.wait_ready()

    def wait_ready(self) -> None:
        """Waits until the admin port answers."""
        wait_answering(self.process, self.admin)

    def kill(self) -> None:
        """Kills the process (SIGKILL)."""
        self.process.kill()

    def status(self) -> Json:
        """The status of the safekeeper."""
        return self.admin.get("/v1/status")

    def log_status(self) -> Json:
        """The safekeeper's status of the cluster's log: the state of the acceptor."""
        return self.admin.get(self._cluster.log_path)

    def wal_directory(self) -> Path:
        """The directory of the log's segments."""
        return self.data / "logs" / self._cluster.id / self._cluster.branch / "wal"


class Writer:
    """One compute: an agent and its PostgreSQL."""

    def __init__(
        self,
        cluster: LocalCluster,
        ordinal: int,
        parameters: Mapping[str, str],
        wrapper: Sequence[str],
        *,
        standby: bool = False,
    ) -> None:
        self.name = naming.compute(NAME, ordinal)
        self.id = str(uuid.uuid4())
        self.term = 0
        self.directory = cluster.directory / self.name
        self.directory.mkdir()
        self.data = self.directory / "data"
        self.port = free_port()
        self.admin_port = free_port()
        self.metrics_port = free_port()
        self.config = self.directory / "compute.toml"
        self._cluster = cluster
        self._parameters = parameters
        self._reloadable: Mapping[str, str] = {}
        self.standby = standby
        self.admin = AdminClient(self.admin_port, cluster.operator)
        self.config.write_text(self.configuration())
        self.process = Process(
            name=self.name,
            command=[str(environment().lakebase), "compute", "--config", str(self.config)],
            log=self.directory / "log",
            user=cluster.user,
            wrapper=wrapper,
        )
        cluster.adopt(self.directory)

    @property
    def pgdata(self) -> Path:
        """The PGDATA directory."""
        return self.data / "pgdata"

    @property
    def postgres_log(self) -> Path:
        """The file with PostgreSQL's log."""
        return self.data / "postgres.log"

    def configuration(self, tls: str = "") -> str:
        """The text of compute.toml. tls: that section, if no new certificate is wanted."""
        cluster = self._cluster
        parameters, reloadable = (
            "\n".join(f'"{key}" = "{value}"' for key, value in settings.items())
            for settings in (self._parameters, self._reloadable)
        )
        members = "\n".join(
            f"[[safekeepers]]\nmember = {sk.member}\n"
            f'append = "127.0.0.1:{sk.ports["append"]}"\nreplication = "127.0.0.1:{sk.ports["replication"]}"\n'
            for sk in cluster.safekeepers
        )
        user = f'user = "{environment().postgres_user}"' if cluster.user is None and is_root() else ""
        tablespaces = "test_in_place_tablespaces = true" if cluster.in_place_tablespaces else ""
        base = f'base_backup = "{cluster.base_backup}"' if cluster.page_service is None else ""
        pages = compute_section(cluster.page_service, cluster.page_servers) if cluster.page_service else ""
        return f"""
cluster = "{cluster.id}"
branch = "{cluster.branch}"
writer = "{self.id}"
data_dir = "{self.data}"
{base}
lease_wait_timeout = "{cluster.lease_wait_timeout}"
standby = {"true" if self.standby else "false"}

[postgres]
bin_dir = "{environment().postgres_bin}"
{user}
listen_addresses = "127.0.0.1"
port = {self.port}
vfs_library = "{environment().vfs}"
{tablespaces}

[postgres.parameters]
{parameters}

[postgres.reloadable]
{reloadable}

{members}
{pages}
[listen]
admin = "127.0.0.1:{self.admin_port}"
metrics = "127.0.0.1:{self.metrics_port}"

[tls]
{tls or cluster.tls("compute", self.name)}
"""

    def change_settings(self, reloadable: Mapping[str, str]) -> None:
        """Writes the configuration file with other reloadable settings, which a running PostgreSQL takes over."""
        self._reloadable = reloadable
        # A new certificate would be written in two steps, between which the agent may read it.
        tls = self.config.read_text().partition("[tls]\n")[2].rstrip("\n")
        self.config.write_text(self.configuration(tls))

    def dsn(self, database: str = "postgres") -> str:
        """The connection string of the superuser."""
        return f"host=127.0.0.1 port={self.port} user=postgres dbname={database} connect_timeout=5"

    def connect(self, database: str = "postgres") -> Connection:
        """Opens a connection in autocommit mode."""
        return psycopg.connect(self.dsn(database), autocommit=True, connect_timeout=CONNECT_SECONDS)

    def status(self) -> Json:
        """The status of the agent."""
        return self.admin.get("/v1/status")

    def figure(self, name: str) -> int:
        """The value of one of the agent's metrics."""
        return int(figure(self.metrics_port, name))

    def state(self) -> str | None:
        """The state of the agent, or None when it does not answer."""
        status = self.admin.try_get("/v1/status")
        return None if status is None else str(status["state"])

    def start(self) -> None:
        """Starts the agent, which then waits for a grant; returns when its admin port answers."""
        self.process.start()
        wait_for(f"{self.name} to answer", lambda: self._alive() and self.state())

    def wait_running(self, timeout_seconds: float = PATIENCE_SECONDS) -> None:
        """Waits until PostgreSQL accepts statements under this writer's term."""

        def running() -> bool:
            assert self._alive()
            state = self.state()
            assert state not in ("failed", "fenced"), f"{self.name} is {state}:\n{self.process.log_text()[-4000:]}"
            return state == "running"

        wait_for(f"{self.name} to run", running, timeout_seconds)

    def wait_role(self, role: str, timeout_seconds: float = PATIENCE_SECONDS) -> None:
        """Waits until PostgreSQL accepts statements as a `primary` or a `replica`."""

        def has_role() -> bool:
            assert self._alive()
            status = self.admin.try_get("/v1/status")
            return status is not None and (status["role"], status["state"]) == (role, "running")

        wait_for(f"{self.name} to run as {role}", has_role, timeout_seconds)

    def _alive(self) -> bool:
        assert self.process.is_running, f"{self.name} ended:\n{self.process.log_text()[-4000:]}"
        return True

    def postgres_pids(self) -> list[int]:
        """Returns the ids of all processes of PostgreSQL."""
        return [
            pid
            for pid in procfs.descendants(self.process.pid)
            if procfs.command_line(pid).startswith(("postgres", str(environment().postgres_bin)))
        ]

    def stop_cleanly(self) -> None:
        """Stops PostgreSQL and the agent with SIGTERM, as in a planned switchover."""
        status = self.process.stop(timeout_seconds=120)
        assert status == 0, f"{self.name} ended with {status}:\n{self.process.log_text()[-4000:]}"


class LocalCluster:
    """Safekeepers, page servers and writers, with the certificate of an operator."""

    def __init__(
        self,
        *,
        members: int = 3,
        segment_mib: int = 16,
        tls: bool = True,
        user: str | None = None,
        wrapper: Sequence[str] = (),
        headroom: str = "16MiB",
        lease_wait_timeout: str = "60s",
        backup: Path | None = None,
        page_service: PageServiceSettings | None = _ONE_SHARD,
        in_place_tablespaces: bool = False,
    ) -> None:
        """Describes a cluster; entering the `with` block starts its safekeepers and creates its log.

        backup: a cleanly shut down PGDATA with the first contents.
        page_service: imports the backup and starts page servers; writers start on an empty disk. With None, each writer starts
        from a copy of the backup, which no operator sets up.
        in_place_tablespaces: computes allow these tablespaces, which PostgreSQL's regression suite needs, but lose their contents
        at the next start.
        user: runs all processes as this user; only for root.
        wrapper: a command line that is put before each process. With LAKEBASE_FORBID_IO_URING=1 in the environment, io_uring is
        forbidden to all of them.
        """
        self.directory = scratch("cluster")
        self.base_backup = backup or base_backup(segment_mib)
        # A subclass may get its first layers in another way, for which it needs new ids.
        self._import = None
        if type(self) is LocalCluster and backup is None and page_service and page_service.object_storage == "file":
            self._import = imports.take(self.base_backup, page_service.shards, page_service.stripe_blocks)
        self.id = self._import.cluster if self._import else str(uuid.uuid4())
        self.branch = self._import.branch if self._import else str(uuid.uuid4())
        self.user = user
        forbid = os.environ.get("LAKEBASE_FORBID_IO_URING") == "1" and not wrapper
        self.wrapper = without_io_uring() if forbid else list(wrapper)
        self.headroom = headroom
        self.lease_wait_timeout = lease_wait_timeout
        self.in_place_tablespaces = in_place_tablespaces
        self.segment_bytes = segment_mib << 20
        self.term = 0
        self.writers: list[Writer] = []
        self.processes: list[Process] = []
        self.expected: list[re.Pattern[str]] = []
        self._expected_always: list[re.Pattern[str]] = []
        self._expected_before: list[re.Pattern[str]] = []
        # The number of lines of each log that `check_logs` has seen.
        self._checked: dict[Path, int] = {}
        if forbid:
            self.expect_log("io_uring is forbidden or absent here", always=True)
        if page_service is None:
            self.expect_log("a lakebase without page servers is deprecated", always=True)
        if in_place_tablespaces:
            self.expect_log("tablespaces are let through, for a test", always=True)
        self._tls = tls
        self.authority = Authority(self.directory / "certificates", self.id) if tls else None
        self.operator = self.authority.issue("operator", "operator") if self.authority else None
        (self.directory / "users").touch()
        self.page_service = page_service
        self.object_storage = "" if page_service is None else storage_url(page_service.object_storage, self.directory)
        self.page_servers: list[PageServer] = []
        self.safekeepers: list[Safekeeper] = []
        self._all_safekeepers: list[Safekeeper] = []
        for _ in range(members):
            self.add_safekeeper()
        if page_service is not None:
            shards = range(page_service.shards)
            self.page_servers = [PageServer(self, NAME, shard, page_service) for shard in shards]

    # --- Life ---------------------------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        try:
            for safekeeper in self.safekeepers:
                safekeeper.process.start()
            for safekeeper in self.safekeepers:
                safekeeper.wait_ready()
            if self.page_service is not None:
                self.import_backup(self.page_service)
            self.create_log()
            for page_server in self.page_servers:
                page_server.start()
            for page_server in self.page_servers:
                page_server.wait_ready()
        except KeyboardInterrupt:
            self._give_up()
            raise
        except BaseException:
            self._end_processes()
            raise
        running.add(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        is_kept = running.remove(self)
        if isinstance(value, KeyboardInterrupt):
            self._give_up()
            return
        left = self._end_processes()
        if kind is not None:
            print(self.report())
            return
        assert not left, f"processes outlived their parent: {left}"
        self.check_logs()
        if not is_kept:
            self.remove()

    def check_logs(self) -> None:
        """Fails if a log has got a warning or an error since the last call that `expect_log` has not announced.

        Tests that share a cluster call it at their end. What a test has announced is still accepted in the next one, since a
        member may report a fault after it was healed, and is then forgotten.
        """
        expected = [*self._expected_always, *self._expected_before, *self.expected]
        self._expected_before, self.expected = self.expected, []

        def new_lines(log: Path, text: str) -> list[str]:
            lines, seen = text.splitlines(), self._checked.get(log, 0)
            self._checked[log] = len(lines)
            # A log that has become shorter is a new file.
            return lines[seen:] if seen <= len(lines) else lines

        trouble = [
            f"{process.name}: {line}"
            for process in self._all_processes()
            for line in new_lines(process.log, process.log_text())
            if is_suspicious(line) and not any(pattern.search(line) for pattern in expected)
        ]
        slow = [line for line in trouble if _SAID_OF_A_SLOW_MACHINE.search(line)]
        if _moments(slow) <= _SLOW_MOMENTS_MAX:
            trouble = [line for line in trouble if line not in slow]
        trouble += [
            f"{writer.name} PostgreSQL: {line}"
            for writer in self.writers
            if writer.postgres_log.exists()
            for line in new_lines(writer.postgres_log, writer.postgres_log.read_text(errors="replace"))
            if "PANIC" in line and not any(pattern.search(line) for pattern in expected)
        ]
        assert not trouble, "unexpected log lines:\n" + "\n".join(trouble[:40])

    def heal(self) -> None:
        """Continues and starts again every safekeeper and page server that a test has left frozen, starved or ended."""
        for member in (*self.safekeepers, *self.page_servers):
            if member.process.is_running:
                member.process.feed()
                member.process.thaw()
            else:
                member.start()
                member.wait_ready()

    def _give_up(self) -> None:
        """Ends all processes and removes the files, since no person looks at an interrupted test."""
        with held():
            self._end_processes()
            self.remove()

    def remove(self) -> None:
        """Removes the files of a stopped cluster."""
        shutil.rmtree(self.directory)
        if self._import is not None:
            imports.give_back(self._import)
            self._import = None

    def _all_processes(self) -> list[Process]:
        return [
            *(writer.process for writer in self.writers),
            *self.processes,
            *(page_server.process for page_server in self.page_servers),
            *(safekeeper.process for safekeeper in self._all_safekeepers),
        ]

    def _end_processes(self) -> list[str]:
        """Ends all processes; returns the command lines of processes that outlived their parent."""
        for process in self._all_processes():
            if process.is_running:
                process.feed()
                tree = process.tree()
                for pid in tree:
                    procfs.send_signal(pid, signal.SIGCONT)
                process.kill()
        # PostgreSQL ends with its killed agent; the kernel needs a moment for many backends.
        try:
            wait_for("the end of all children", lambda: not procfs.users_of(self.directory, _PROGRAMS))
        except AssertionError:
            left = {pid: procfs.command_line(pid) for pid in procfs.users_of(self.directory, _PROGRAMS)}
            for pid in left:
                procfs.send_signal(pid, signal.SIGKILL)
            return list(left.values())
        return []

    def report(self, lines: int = 60) -> str:
        """Returns the last lines of all logs, which a failed test prints."""
        parts: list[str] = [f"--- files are kept in {self.directory}"]
        for process in self._all_processes():
            parts.append(f"--- {process.name}")
            parts.extend(process.log_text().splitlines()[-lines:])
        for writer in self.writers:
            if writer.postgres_log.exists():
                parts.append(f"--- {writer.name} PostgreSQL")
                parts.extend(writer.postgres_log.read_text(errors="replace").splitlines()[-lines:])
        return "\n".join(parts)

    def expect_log(self, *patterns: str, always: bool = False) -> None:
        """Announces log lines that this test provokes, or with `always` every test of the cluster: they are no failure."""
        (self._expected_always if always else self.expected).extend(re.compile(pattern) for pattern in patterns)

    def adopt(self, directory: Path) -> None:
        """Gives a member's directory to the user of its process."""
        if self.user is not None and is_root():
            shutil.chown(directory, self.user, self.user)
            for path in directory.iterdir():
                shutil.chown(path, self.user, self.user)

    def tls(self, role: str, name: str) -> str:
        """Issues a member's certificate; returns the lines of its `[tls]` section."""
        if self.authority is None:
            return 'mode = "off"\ni_know_this_is_insecure = true'
        made = self.authority.issue(role, name)
        if self.user is not None and is_root():
            shutil.chown(made.key, self.user, self.user)
        return f'mode = "required"\nca = "{made.ca}"\ncertificate = "{made.certificate}"\nkey = "{made.key}"'

    # --- The operator's commands --------------------------------------------------------------------------------

    @property
    def log_path(self) -> str:
        """The path of the cluster's log on an admin port."""
        return f"/v1/logs/{self.id}/{self.branch}"

    def command(
        self, *arguments: str, check: bool = True, tls: bool = True, timeout_seconds: float = 120
    ) -> subprocess.CompletedProcess[str]:
        """Runs `lakebase ARGUMENTS`, with the operator's certificate unless `tls` is unset; returns status and output."""
        certificate: list[str] = []
        if tls and self.authority is not None and self.operator is not None:
            certificate = ["--tls-dir", str(self.authority.directory), "--tls-name", self.operator.name]
        line = [str(environment().lakebase), *arguments, *certificate]
        result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=timeout_seconds)
        assert not check or result.returncode == 0, f"{' '.join(line)}:\n{result.stdout}{result.stderr}"
        return result

    def safekeeper_arguments(self, safekeepers: Sequence[Safekeeper] | None = None) -> list[str]:
        """The command-line arguments that name the safekeepers' admin ports."""
        return [
            argument
            for safekeeper in (self.safekeepers if safekeepers is None else safekeepers)
            for argument in ("--safekeeper", safekeeper.admin.url)
        ]

    def log_arguments(self) -> list[str]:
        """The command-line arguments that name the cluster's log."""
        return ["--cluster", self.id, "--branch", self.branch]

    def import_backup(self, settings: PageServiceSettings) -> None:
        """Makes the first layers of the cluster from the base backup."""

        def import_to(url: str) -> None:
            self.command(
                "import", "--from-pgdata", str(self.base_backup), "--object-storage", url, *self.log_arguments(),
                "--shards", str(settings.shards), "--stripe-blocks", str(settings.stripe_blocks),
                tls=False, timeout_seconds=600,
            )  # fmt: skip

        if self._import is None:
            import_to(self.object_storage)
        else:
            self._import.copy_to(object_directory("file", self.directory), import_to)
        if self.user is not None and is_root() and settings.object_storage == "file":
            subprocess.run(["chown", "-R", f"{self.user}:", str(self.directory / "objects")], check=True)

    def export(
        self, target: Path, *options: str, check: bool = True, storage_alone: bool = False
    ) -> subprocess.CompletedProcess[str]:
        """Writes the database to an ordinary PGDATA, which belongs to PostgreSQL's user; returns status and output."""
        servers = [] if storage_alone else self.page_servers
        shards = [f"--shard={server.shard}=127.0.0.1:{server.reached_at}" for server in servers]
        result = self.command(
            "export", "--to", str(target), "--object-storage", self.object_storage, *self.log_arguments(), *shards, *options,
            check=check, timeout_seconds=600, tls=not storage_alone,
        )  # fmt: skip
        if is_root() and target.exists():
            owner = postgres_owner()
            subprocess.run(["chown", "-R", f"{owner.pw_uid}:{owner.pw_gid}", str(target)], check=True)
        return result

    def create_log(self, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Creates the log on all safekeepers, from the base backup or from the imported layers."""
        source = ["--base-backup", str(self.base_backup)]
        if self.page_service is not None:
            source = ["--from-store", self.object_storage]
        return self.command("log", "create", *self.safekeeper_arguments(), *self.log_arguments(), *source, check=check)

    def keep_wal(self) -> None:
        """Has the safekeepers keep the whole log, also what page servers no longer need, for a test that reads it later."""
        for safekeeper in self.safekeepers:
            body: Json = {"confirmed_lsn": safekeeper.log_status()["start_lsn"]}
            reply = safekeeper.admin.call("PUT", f"{self.log_path}/consumers/test", body)
            assert reply.status == 200, f"{safekeeper.name}: consumer: {reply.status} {reply.text}"

    def fence(self, term: int, writer: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Fences all earlier writers: from now on, `term` belongs to `writer`."""
        arguments = ["--term", str(term), "--writer", writer]
        return self.command("fence", *self.safekeeper_arguments(), *self.log_arguments(), *arguments, check=check)

    def grant(self, writer: Writer, *, new_term: bool = True) -> None:
        """Fences the safekeepers to the next term, or to the writer's own one again, and grants it to the writer."""
        if new_term:
            self.term += 1
            writer.term = self.term
        self.fence(writer.term, writer.id)
        self.command("grant", "--compute", writer.admin.url, "--term", str(writer.term))

    def promote(self, replica: Writer, *, predecessor_ended: bool = False) -> None:
        """Gives a running replica the next term: fences the safekeepers, then grants. Returns after the grant, before the
        promotion is done.
        """
        self.term += 1
        replica.term = self.term
        self.fence(replica.term, replica.id)
        body: Json = {"term": replica.term, "writer": replica.id, "predecessor_ended": predecessor_ended}
        reply = replica.admin.call("POST", "/v1/grant", body)
        assert reply.status == 200, f"{replica.name}: grant: {reply.status} {reply.text}"

    def demote(self, writer: Writer) -> Json:
        """Demotes a writer as the operator does; returns the agent's answer, which comes when PostgreSQL has ended."""
        reply = writer.admin.call("POST", "/v1/demote", {"term": writer.term})
        assert reply.status == 200, f"{writer.name}: demote: {reply.status} {reply.text}"
        return reply.body

    # --- Writers ------------------------------------------------------------------------------------------------

    def new_writer(
        self,
        parameters: Mapping[str, str] | None = None,
        wrapper: Sequence[str] | None = None,
        *,
        standby: bool = False,
    ) -> Writer:
        """Describes another compute without data, which is not started. With `standby`, it is a read replica while it has no
        grant.
        """
        wrapper = self.wrapper if wrapper is None else wrapper
        writer = Writer(self, len(self.writers), parameters or {}, wrapper, standby=standby)
        self.writers.append(writer)
        return writer

    def start_writer(
        self,
        parameters: Mapping[str, str] | None = None,
        timeout_seconds: float = PATIENCE_SECONDS,
        *,
        standby: bool = False,
    ) -> Writer:
        """Starts a new compute under the next term and waits until it runs."""
        writer = self.new_writer(parameters, standby=standby)
        writer.start()
        self.grant(writer)
        writer.wait_running(timeout_seconds)
        return writer

    def start_replica(
        self, parameters: Mapping[str, str] | None = None, timeout_seconds: float = PATIENCE_SECONDS
    ) -> Writer:
        """Starts a new read replica and waits until it accepts statements."""
        replica = self.new_writer(parameters, standby=True)
        replica.start()
        replica.wait_role("replica", timeout_seconds)
        return replica

    def end_computes(self, but: Writer | None = None) -> None:
        """Kills all computes, or all but one."""
        for compute in self.writers:
            if compute is not but and compute.process.is_running:
                compute.process.kill()

    def restart_page_server(self, page_server: PageServer, *, disk: bool) -> None:
        """Starts an ended page server as the next generation of its shard, with its local files or without."""
        if not disk:
            page_server.lose_disk()
        page_server.start()
        page_server.wait_ready()

    def restart_writer(self, writer: Writer, timeout_seconds: float = PATIENCE_SECONDS) -> None:
        """Starts an ended compute again: same writer, same term, next attempt."""
        writer.start()
        if writer.state() == "waiting_for_grant":
            self.grant(writer, new_term=False)
        writer.wait_running(timeout_seconds)

    # --- The state of the log ---------------------------------------------------------------------------------------

    def add_safekeeper(self) -> Safekeeper:
        """Describes one more safekeeper; it is not started, and not yet a member of the log."""
        safekeeper = Safekeeper(self, len(self._all_safekeepers), self.wrapper)
        self._all_safekeepers.append(safekeeper)
        self.safekeepers.append(safekeeper)
        return safekeeper

    @property
    def objects(self) -> Path:
        """The directory with the objects of the cluster's branch."""
        assert self.page_service is not None
        return object_directory(self.page_service.object_storage, self.directory) / self.id / self.branch

    def majority(self) -> int:
        """The number of safekeepers in a quorum."""
        return len(self.safekeepers) // 2 + 1

    def positions(self, key: str = "flush_lsn") -> list[int]:
        """Returns the given position of the log on each safekeeper."""
        return [lsn_of(safekeeper.log_status()[key]) for safekeeper in self.safekeepers]

    def wait_caught_up(self, timeout_seconds: float = PATIENCE_SECONDS) -> int:
        """Waits until all safekeepers have the same log and know that it is committed; returns its end."""

        def equal() -> int | None:
            positions = {*self.positions("flush_lsn"), *self.positions("commit_lsn")}
            return positions.pop() if len(positions) == 1 else None

        return wait_for("all safekeepers to hold the same log", equal, timeout_seconds)

    def wait_ingested(self, lsn: int, timeout_seconds: float = PATIENCE_SECONDS) -> None:
        """Waits until all page servers have ingested the WAL up to `lsn`."""
        for page_server in self.page_servers:
            wait_for(
                f"{page_server.name} to ingest {lsn:#x}",
                lambda page_server=page_server: lsn_of(page_server.status()["ingested_lsn"]) >= lsn,
                timeout_seconds,
            )

    def replication_parameters(self, credentials: Credentials | None, *safekeepers: Safekeeper) -> dict[str, str]:
        """The parameters of a libpq connection to the safekeepers' replication ports."""
        chosen = safekeepers or tuple(self.safekeepers)
        return {
            "host": ",".join("127.0.0.1" for _ in chosen),
            "port": ",".join(str(safekeeper.ports["replication"]) for safekeeper in chosen),
            "user": "lakebase",
            "connect_timeout": "5",
            **(credentials.libpq() if credentials else {"sslmode": "disable"}),
        }

    def follower(self, name: str = "follower") -> Credentials | None:
        """A follower's certificate with a key that PostgreSQL's programs can read."""
        if self.authority is None:
            return None
        give_to_postgres(self.authority.directory)
        self.authority.directory.chmod(0o755)
        return self.authority.issue_for_postgres("follower", name)

    def add_process(self, process: Process) -> Process:
        """Registers a process, such as a follower or a proxy, which the cluster ends with its own."""
        self.processes.append(process)
        return process


def lsn_of(value: object) -> int:
    """Reads a WAL position from JSON: a number, or PostgreSQL's text."""
    if isinstance(value, int):
        return value
    high, low = cast("str", value).split("/")
    return int(high, 16) << 32 | int(low, 16)
