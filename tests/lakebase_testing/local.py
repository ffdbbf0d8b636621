"""A lakebase as users run it: by the commands of `lakebase-operator local`, from a manifest.

    with LocalLakebase(replicas=2) as lakebase:
        with lakebase.connect() as connection: ...
        lakebase.command("kill", "primary")
        lakebase.wait_failover(after_term=1)

At its end, the block stops the lakebase, and fails if a process is left. After a failed test, its directory is kept; after
Ctrl-C, nothing is.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Self, cast

import psycopg
from psycopg.conninfo import make_conninfo

from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.api.status import ClusterStatus, FailoverRecord
from lakebase_operator.naming import page_server
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.branches import read_branch
from lakebase_operator.platform.local.certificates import OPERATOR
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.interrupts import held
from lakebase_operator.platform.local.members import MemberState, Phase
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.state_files import present_status, read_manifest
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.proxy.sockets import libpq_host
from lakebase_operator.resources.site import Port
from lakebase_testing import running
from lakebase_testing.admin import AdminClient
from lakebase_testing.certificates import Credentials
from lakebase_testing.clients import Inserters, stored_ids
from lakebase_testing.environment import (
    IS_PYTEST,
    SAVES_CPU,
    TESTED_MAJOR,
    as_ordinary_user,
    environment,
    give_to_postgres,
    scratch,
)
from lakebase_testing.forked_command import run_forked
from lakebase_testing.postgres import Connection, parse_lsn, run_as_postgres
from lakebase_testing.settled import unsettled
from lakebase_testing.waiting import CONNECT_SECONDS, PATIENCE_SECONDS, wait_for

NAME = "demo"
ODD_PATH = f"""shop@2 'a' "b",c:d;#e $HOME %41&(f)=g\\h?`é日本/{"long " * 30}/.lakebase"""
"""Too long for a socket, and with all that a shell, a URL, a list or a configuration file could misread."""
LONG_DETECTION = "10s"
"""Overloaded cores can stall a healthy member for seconds. The end of a process is noticed at once all the same."""
SHORT_DETECTION = "1500ms"
"""The product's default: for benchmarks, and for tests about time or about members that are frozen or cut off."""
_LOG_LINES = 40
# PostgreSQL gets a minute for its checkpoint, every other process 20 s.
_DOWN_SECONDS = 200
# Some commands wait for up to a minute, and then name the reason themselves.
_COMMAND_SECONDS = 120
# The local proxy holds a client for 30 s while the lakebase wakes, and then names the reason itself.
_WAKE_SECONDS = 60
# The commits that `load` waits for before its block, and again after it. Four clients share them.
_COMMITS = 20 if SAVES_CPU else 50


class LocalLakebase:
    """One lakebase in a directory of its own."""

    def __init__(
        self,
        *,
        replicas: int = 0,
        shards: int = 1,
        safekeepers: int = 3,
        detection: str = LONG_DETECTION if IS_PYTEST else SHORT_DETECTION,
        parameters: Mapping[str, str] | None = None,
        environment: Mapping[str, str] | None = None,
        places: Mapping[str, object] | None = None,
        ordinary_user: bool = False,
        up: bool = True,
        major: int | None = None,
        path: str = "lakebase",
    ) -> None:
        self.major = major or TESTED_MAJOR
        """What the manifest declares; for 17 it names none."""
        self.root = scratch("local")
        self.directory = Directory(self.root / path)
        self.manifest_file = self.root / "cluster.yaml"
        self.manifest: dict[str, object] = {
            "apiVersion": "lakebase.dev/v1alpha1",
            "kind": "LakebaseCluster",
            "metadata": {"name": NAME},
            "spec": {
                "postgres": {"parameters": dict(parameters or {})},
                "compute": compute_spec(replicas),
                "safekeepers": {"count": safekeepers},
                "pageServers": {"shards": shards},
                "objectStorage": {"url": "s3://bucket/prefix"},
                "failover": {"detection": detection},
            },
        }
        self.environment = dict(environment or {})
        self.python = Path(sys.executable)
        """Runs the commands, with the operator of its environment."""
        self._wrapper: list[str] = []
        if ordinary_user:
            name = give_to_postgres(self.root).owner()
            self._wrapper = as_ordinary_user()
            self.environment |= {"HOME": str(self.root), "USER": name, "LOGNAME": name}
        self.forks = SAVES_CPU and not ordinary_user
        """Whether `command` may fork. A fork does not inherit the test's umask."""
        self._up = up
        self._dsns: dict[tuple[str, ...], str] = {}
        if places is not None:
            self.directory.root.mkdir()
            (self.directory.root / "places.json").write_text(json.dumps(places))
        self.write_manifest()

    # --- Life ----------------------------------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        if self._up:
            try:
                self.up()
            except BaseException as error:
                self._give_up(error)
                raise
        running.add(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        is_kept = running.remove(self)
        if value is not None:
            self._give_up(value)
            return
        if is_kept:
            self.kill_everything()
            return
        if self.directory.exists:
            self.command("down", "--delete-data", timeout_seconds=_DOWN_SECONDS)
        left = left_behind(self.directory.supervisor)
        self.kill_everything()
        assert not left, f"processes outlived `down`: {[procfs.command(process.pid) for process in left]}"
        shutil.rmtree(self.root)

    def _give_up(self, error: BaseException) -> None:
        """Ends all processes. After a failure, it keeps the files and prints their logs; after Ctrl-C, it removes the files."""
        if not isinstance(error, KeyboardInterrupt):
            print(self.report())
            self.kill_everything()
            return
        with held():
            self.kill_everything()
            shutil.rmtree(self.root)

    def kill_everything(self) -> None:
        """Kills supervisor, operator and all members, also frozen ones."""
        pid = running_supervisor(self.directory.supervisor)
        if pid is not None:
            # The frozen supervisor starts no member again. If it were dead, the operator would start another one.
            os.kill(pid, signal.SIGSTOP)
        while left := left_behind(self.directory.supervisor):
            for process in left:
                procfs.send(process, signal.SIGKILL)
        if pid is not None:
            os.kill(pid, signal.SIGKILL)
            wait_for("the end of the supervisor", lambda: running_supervisor(self.directory.supervisor) != pid)

    def report(self) -> str:
        """Returns the last lines of all logs, and the status: a failed test prints them."""
        parts = [f"--- files are kept in {self.root}"]
        patterns = ("*/*/log", "branches/*/members/*/log", "logs/*.log")
        for log in (path for pattern in patterns for path in sorted(self.directory.root.glob(pattern))):
            lines = log.read_text(errors="replace").splitlines()[-_LOG_LINES:]
            parts += [f"--- {log.relative_to(self.directory.root)}", *lines]
        for log in sorted(self.directory.root.glob("volumes/*/data/postgres.log")):
            parts += [
                f"--- {log.relative_to(self.directory.root)}",
                *log.read_text(errors="replace").splitlines()[-_LOG_LINES:],
            ]
        status = self.directory.root / "store" / "status.json"
        parts.append(status.read_text() if status.exists() else "--- no status")
        return "\n".join(parts)

    # --- Commands ------------------------------------------------------------------------------------------------------

    def write_manifest(self) -> None:
        """Writes the manifest as JSON, which is valid YAML."""
        spec = cast("dict[str, dict[str, object]]", self.manifest["spec"])
        named = {} if self.major == 17 else {"postgres": {"majorVersion": self.major, **spec.get("postgres", {})}}
        self.manifest_file.write_text(json.dumps({**self.manifest, "spec": spec | named}))

    def change(self, **sections: object) -> None:
        """Replaces whole sections of the spec: `compute={"replicas": 1}`."""
        spec = cast("dict[str, object]", self.manifest["spec"])
        spec.update(sections)
        self.write_manifest()

    def change_compute(self, **keys: object) -> None:
        """Sets keys of `spec.compute`, and keeps the others."""
        spec = cast("dict[str, dict[str, object]]", self.manifest["spec"])
        self.change(compute=spec["compute"] | keys)

    def declare(self, **sections: object) -> ClusterStatus:
        """Replaces sections of the spec, and runs `up` if that has changed it; returns the settled status.

        Tests that share a lakebase each declare what they need, so none depends on the one before.
        """
        spec = cast("dict[str, object]", self.manifest["spec"])
        if any(spec.get(name) != section for name, section in sections.items()):
            self.change(**sections)
            self.up()
        return self.settled()

    def spawn(
        self, *arguments: str, output: int | None = subprocess.PIPE, stdin: int = subprocess.DEVNULL
    ) -> subprocess.Popen[str]:
        """Starts a command and returns at once; with `output=None`, its output goes to that of the test."""
        program = [*self._wrapper, str(self.python), "-m", "lakebase_operator"]
        line = [*program, "local", *arguments, "--dir", str(self.directory.root)]
        return subprocess.Popen(
            line,
            stdin=stdin,
            stdout=output,
            stderr=output,
            text=True,
            env=os.environ | self.environment,
            start_new_session=True,
        )

    def command(
        self,
        *arguments: str,
        check: bool = True,
        timeout_seconds: float = _COMMAND_SECONDS,
        output: int | None = subprocess.PIPE,
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command; returns its status and, unless `output` sent it elsewhere, its output (see `spawn`)."""
        if arguments[0] == "upgrade":
            # It runs pg_upgrade twice, which takes a minute each beside other suites.
            timeout_seconds = max(timeout_seconds, 3 * _COMMAND_SECONDS)
        if arguments[0] == "backup":
            # Its job runs at the lowest priority, so other suites can starve it for minutes.
            timeout_seconds = max(timeout_seconds, 4 * _COMMAND_SECONDS)
        if arguments[0] in {"up", "down"}:
            self._dsns.clear()
        changes_start = any(name.startswith(("LD_", "PYTHON")) for name in self.environment)
        if self.forks and not changes_start and self.python == Path(sys.executable) and output == subprocess.PIPE:
            line = ["local", *arguments, "--dir", str(self.directory.root)]
            result = run_forked(line, os.environ | self.environment, timeout_seconds)
        else:
            result = self._run(arguments, timeout_seconds, output)
        assert not check or result.returncode == 0, f"{' '.join(arguments)}:\n{result.stdout}{result.stderr}"
        return result

    def _run(
        self, arguments: tuple[str, ...], timeout_seconds: float, output: int | None
    ) -> subprocess.CompletedProcess[str]:
        with self.spawn(*arguments, output=output) as process:
            try:
                said, errors = process.communicate(timeout=timeout_seconds)
            except subprocess.TimeoutExpired:
                process.kill()
                raise
            except KeyboardInterrupt:
                # The command has a session of its own, so Ctrl-C does not reach it. An interrupted `up` removes what it has
                # created.
                with held():
                    process.send_signal(signal.SIGINT)
                    process.wait(_DOWN_SECONDS)
                raise
        return subprocess.CompletedProcess(arguments, process.returncode, said or "", errors or "")

    def up(self, *options: str, check: bool = True, timeout_seconds: float = 240) -> subprocess.CompletedProcess[str]:
        """Runs `up`; returns when the lakebase is available."""
        arguments = ["up", "-f", str(self.manifest_file), *options]
        return self.command(*arguments, check=check, timeout_seconds=timeout_seconds)

    def reshard(self, count: int, timeout_seconds: float = 300) -> ClusterStatus:
        """Changes the number of page servers; returns the status when the old ones are retired. A later `up` keeps the number."""
        self.declare_shards(count)
        self.command("reshard", str(count), f"--timeout={timeout_seconds}", timeout_seconds=timeout_seconds + 30)
        return self.status()

    def declare_shards(self, count: int) -> None:
        """Writes the number of page servers into the manifest file, for the next `up`."""
        spec = cast("dict[str, dict[str, object]]", self.manifest["spec"])
        self.change(pageServers={**spec["pageServers"], "shards": count})

    def branch(self, name: str, *options: str) -> LocalBranch:
        """Makes a branch with the options of the command `branch`; returns when it is ready."""
        return LocalBranch(self, name, self.command("branch", "--name", name, *options).stdout.splitlines()[-1])

    def restore(self, to: str) -> RestoreRecord:
        """Restores in place to a time or a position, without the question; returns the record."""
        self.command("restore", "--to", to, "--yes")
        return self.status().restores[0]

    def undo(self, state: str = "") -> RestoreRecord:
        """Returns to a kept state, by default to the one that was left last; returns the record."""
        self.command("restore", f"--undo={state}", "--yes")
        return self.status().restores[0]

    def export(self, target: Path, *options: str) -> None:
        """Runs `lakebase export` against the page servers that serve."""
        status, ports = self.status(), self.directory.ports.all()
        assert status.identity is not None
        line = [environment().lakebase, "export", "--to", target, *options]
        line += ["--object-storage", self.directory.settings().object_storage_url]
        line += ["--cluster", status.identity.cluster, "--branch", status.identity.branch]
        line += ["--tls-dir", self.directory.certificates, "--tls-name", OPERATOR]
        for grant in status.serving_shards:
            line.append(f"--shard={grant.shard}=127.0.0.1:{ports[f'{page_server(NAME, grant.shard)} {Port.PAGES}']}")
        result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=600)
        assert result.returncode == 0, result.stdout + result.stderr

    # --- What a client sees ----------------------------------------------------------------------------------------------

    def dsn(self, *, read_only: bool = False, pooler: bool = False) -> str:
        """The connection string of the declared user. It is cached, since port and password stay as long as the data."""
        options = (*(["--read-only"] if read_only else []), *(["--pooler"] if pooler else []))
        if options not in self._dsns:
            self._dsns[options] = self.command("dsn", *options).stdout.strip()
        return self._dsns[options]

    def connect(self, *, read_only: bool = False) -> Connection:
        """Opens a connection in autocommit mode through an endpoint."""
        seconds = _WAKE_SECONDS if self.may_sleep else CONNECT_SECONDS
        return psycopg.connect(self.dsn(read_only=read_only), connect_timeout=seconds, autocommit=True)

    @property
    def may_sleep(self) -> bool:
        """Whether the manifest has `sleepAfter`, so that any connection may have to wait for a cold start."""
        spec = cast("dict[str, dict[str, object]]", self.manifest["spec"])
        return bool(spec.get("compute", {}).get("sleepAfter"))

    def direct(self, compute: str) -> str:
        """The connection string of one compute's own port, without the local proxy, which resets connections when the primary
        changes.
        """
        ports = self.directory.ports.all()
        return self.dsn().replace(f":{ports['read-write']}/", f":{ports[f'{compute} {Port.POSTGRES}']}/")

    @contextmanager
    def out_of_reach(self, compute: str) -> Generator[None]:
        """Makes a compute unreachable through the endpoints, and ends its client sessions.

        The local proxy and PostgreSQL run on the same machine, so a network cut cannot separate them.
        """
        place = self.directory.volume(compute) / "data" / "in"
        away = place.with_name("away")
        place.rename(away)
        try:
            end = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'"
            self.administer(compute, "psql", "--no-psqlrc", f"--command={end}", "postgres")
            yield
        finally:
            away.rename(place)

    def administer(
        self, compute: str, program: str, *arguments: str, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        """Runs a program of PostgreSQL as the superuser of a compute, through its Unix socket."""
        socket = self.directory.volume(compute) / "data" / "run"
        port = self.directory.ports.all()[f"{compute} {Port.POSTGRES}"]
        where = [f"--host={socket}", f"--port={port}", "--username=postgres"]
        return run_as_postgres(program, *where, *arguments, check=check)

    # --- What the operator says ------------------------------------------------------------------------------------------

    def status(self) -> ClusterStatus:
        """The stored status, as `status --json` prints it."""
        return present_status(self.directory)

    def condition(self, kind: str) -> str:
        """Status and reason of a condition, such as `True/PrimaryServes`."""
        found = [c for c in self.status().conditions if c.type == kind]
        return f"{found[0].status}/{found[0].reason}" if found else "absent"

    def wait_status(
        self, what: str, condition: Callable[[ClusterStatus], object], timeout_seconds: float = PATIENCE_SECONDS
    ) -> ClusterStatus:
        """Waits until the stored status fulfils a condition; returns it."""

        def look() -> ClusterStatus | None:
            status = self.status()
            return status if condition(status) else None

        return wait_for(what, look, timeout_seconds)

    def settled(self, timeout_seconds: float = PATIENCE_SECONDS) -> ClusterStatus:
        """Waits until the status has caught up with the manifest and with what clients see (`settled.py`); returns it."""
        return _wait_settled(self, self.status, read_manifest(self.directory).metadata.generation, timeout_seconds)

    def wait_ready(self, timeout_seconds: float = PATIENCE_SECONDS) -> ClusterStatus:
        """Waits until the phase is Ready."""
        return self.wait_status("the phase Ready", lambda status: status.phase == "Ready", timeout_seconds)

    def wait_asleep(self, timeout_seconds: float = PATIENCE_SECONDS) -> ClusterStatus:
        """Waits until the lakebase sleeps, and its computes are gone."""
        return self.wait_status(
            "sleep", lambda it: it.is_asleep and it.holds("Asleep") and not self.computes(), timeout_seconds
        )

    def computes(self) -> list[str]:
        """The names of the computes that have files, whether or not they run."""
        return sorted(path.name for path in self.directory.members.glob(f"{NAME}-[0-9]*"))

    def wait_failover(self, after_term: int, timeout_seconds: float = PATIENCE_SECONDS) -> FailoverRecord:
        """Waits until a change of the writer to a later term is done; returns its record."""
        status = self.wait_status(
            f"a change of the writer after term {after_term}",
            lambda s: s.failover is None and s.failovers and s.failovers[0].to.term > after_term,
            timeout_seconds,
        )
        return status.failovers[0]

    def admin(self, member: str) -> AdminClient:
        """A client for the admin port of a member, with the operator's certificate."""
        files = [self.directory.certificates / name for name in ("ca.pem", f"{OPERATOR}.pem", f"{OPERATOR}.key")]
        port, host = self.directory.ports.all()[f"{member} {Port.ADMIN}"], self.directory.where(member).host
        return AdminClient(port, Credentials(OPERATOR, *files), host=host)

    def metrics_port(self, member: str) -> int:
        """The port on which a member serves its metrics."""
        return self.directory.ports.all()[f"{member} {Port.METRICS}"]

    def wait_page_server(self, shard: int, after_generation: int, timeout_seconds: float = PATIENCE_SECONDS) -> None:
        """Waits until a later generation of a shard serves pages, up to the current end of the committed log.

        The page server itself is asked: the stored status still counts a lost one as serving during the detection time, and may
        count the next generation too early.
        """
        admin = self.admin(page_server(NAME, shard))
        committed = parse_lsn(str(self.admin(self.status().primary).get("/v1/status")["commit_lsn"]))

        def serves() -> bool:
            try:
                reply = admin.call("GET", "/v1/status")
            except OSError:
                return False  # The port opens when the page server has taken over the shard.
            return (
                # The previous owner may be about to end, and then answers with an error.
                reply.status == 200
                and int(str(reply.body["generation"])) > after_generation
                and parse_lsn(str(reply.body["ingested_lsn"])) >= committed
            )

        wait_for(f"shard {shard} to be served after generation {after_generation}", serves, timeout_seconds)

    # --- Processes -------------------------------------------------------------------------------------------------------

    def state(self, member: str) -> MemberState:
        """The supervisor's state of a member."""
        state = self.directory.supervisor.state(member)
        assert state is not None, f"{member} is not supervised"
        return state

    def process(self, member: str) -> procfs.Process:
        """The running process of a member."""
        state = self.state(member)
        assert state.phase is Phase.RUNNING, f"{member} is {state.phase.value}"
        assert state.pid is not None
        assert state.start_ticks is not None
        return procfs.Process(state.pid, state.start_ticks)

    def programs(self) -> set[Path]:
        """The executables of all running computes, safekeepers and page servers."""
        found: set[Path] = set()
        for name, state in self.directory.supervisor.member_states().items():
            if name.startswith(NAME) and state.phase is Phase.RUNNING:
                # The member may have ended since the supervisor's report.
                with suppress(FileNotFoundError, ProcessLookupError):
                    found.add(Path(f"/proc/{state.pid}/exe").readlink())
        return found

    def kill(self, member: str) -> procfs.Process:
        """Kills a member's process, also that of the operator; returns the process."""
        process = self.process(member)
        assert procfs.send(process, signal.SIGKILL)
        return process

    def kill_supervisor(self) -> int:
        """Kills the supervisor, whose members keep running; returns its process id."""
        pid = running_supervisor(self.directory.supervisor)
        assert pid is not None, "no supervisor runs"
        os.kill(pid, signal.SIGKILL)
        wait_for("the supervisor to be gone", lambda: running_supervisor(self.directory.supervisor) != pid)
        return pid

    def kill_supervisor_and_operator(self) -> None:
        """Kills both. Each would restart the other, so the operator is frozen first."""
        operator = self.process("operator")
        assert procfs.send(operator, signal.SIGSTOP)
        self.kill_supervisor()
        procfs.send(operator, signal.SIGKILL)

    def postgres(self, member: str) -> list[procfs.Process]:
        """All processes of a member's PostgreSQL."""
        below = procfs.descendants(self.process(member).pid)
        return [process for process in below if "postgres" in "".join(procfs.command(process.pid)[:1])]

    def postmaster(self, member: str) -> procfs.Process:
        """The first process of PostgreSQL, which has a real command line; the others show a title instead.

        The check of a new release starts a younger server beside it.
        """
        found = sorted(self.postgres(member), key=lambda process: process.start_ticks)
        return next(process for process in found if "".join(procfs.command(process.pid)[:1]).endswith("/postgres"))


class LocalBranch:
    """A branch of a `LocalLakebase`. `lakebase.process` and `lakebase.kill` take its members' names, too."""

    def __init__(self, lakebase: LocalLakebase, name: str, dsn: str = "") -> None:
        """dsn: the connection string, if it is known already."""
        self.name = name
        self.directory = lakebase.directory.of_branch(name)
        self._lakebase = lakebase
        self._dsn = dsn

    def command(self, verb: str, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command with `--branch`."""
        return self._lakebase.command(verb, "--branch", self.name, *arguments, check=check)

    def dsn(self) -> str:
        """The connection string of the declared user."""
        self._dsn = self._dsn or self.command("dsn").stdout.strip()
        return self._dsn

    def connect(self) -> Connection:
        """Opens a connection in autocommit mode through the read-write endpoint."""
        seconds = _WAKE_SECONDS if self._lakebase.may_sleep else CONNECT_SECONDS
        return psycopg.connect(f"{self.dsn()}?connect_timeout={seconds}", autocommit=True)

    def superuser(self, database: str = "app") -> str:
        """The connection string of the superuser, through the Unix socket of the primary."""
        return superuser_dsn(self.directory, self.status().primary, database)

    def status(self) -> ClusterStatus:
        """The branch's own stored status."""
        return present_status(self.directory)

    def settled(self, timeout_seconds: float = PATIENCE_SECONDS) -> ClusterStatus:
        """Waits until the branch's status has caught up with its manifest and with what clients see; returns it."""
        generation = read_branch(self.directory).manifest.metadata.generation
        return _wait_settled(self._lakebase, self.status, generation, timeout_seconds)

    def delete(self) -> None:
        """Deletes the branch; returns when its processes are gone. The lakebase removes its log and objects afterwards."""
        self._lakebase.command("branch", "--name", self.name, "--delete")


def _wait_settled(
    lakebase: LocalLakebase, read: Callable[[], ClusterStatus], generation: int, timeout_seconds: float
) -> ClusterStatus:
    reasons: list[str] = []

    def look() -> ClusterStatus | None:
        status = read()
        reasons[:] = unsettled(status, generation)
        # Right after a kill, the status is still the settled one from before.
        if not reasons and not status.is_fenced and not _is_primary(lakebase, status):
            reasons.append(f"{status.primary} is not the primary of term {status.term} any more")
        return None if reasons else status

    try:
        return wait_for("a settled status", look, timeout_seconds)
    except AssertionError as error:
        error.add_note("; ".join(reasons))
        raise


def _is_primary(lakebase: LocalLakebase, status: ClusterStatus) -> bool:
    """Whether the agent of the status's primary says that it writes in the status's term."""
    try:
        reply = lakebase.admin(status.primary).call("GET", "/v1/status")
    except KeyError, OSError:
        return False  # The compute has been removed with its ports, or has ended.
    wanted = {"role": "primary", "state": "running", "term": status.term}
    return reply.status == 200 and all(reply.body[key] == value for key, value in wanted.items())


def compute_spec(replicas: int, **keys: object) -> dict[str, object]:
    """Returns `spec.compute` for `LocalLakebase.declare`."""
    return {"replicas": replicas, "cache": {"size": "1Gi"}, **keys}


def superuser_dsn(directory: Directory, compute: str, database: str = "app") -> str:
    """Returns the connection string of the superuser, through the Unix socket of a compute."""
    port = directory.ports.all()[f"{compute} {Port.POSTGRES}"]
    host = libpq_host(directory.volume(compute) / "data" / "run", directory.root)
    return make_conninfo(host=host, port=port, user="postgres", dbname=database)


@contextmanager
def load(lakebase: LocalLakebase) -> Generator[Inserters]:
    """Clients that insert rows before, during and after the block; at the end, all acknowledged ids must be there.

    Raises: AssertionError where an id is missing, or where no row was acknowledged after the block.
    """
    dsn = lakebase.dsn()
    with lakebase.connect() as connection:
        connection.execute("truncate acknowledged")
    with Inserters(lambda: dsn) as inserters:
        inserters.wait_more(_COMMITS)
        yield inserters
        inserters.wait_more(_COMMITS)
    with lakebase.connect() as connection:
        missing = inserters.ids() - stored_ids(connection)
    assert not missing, f"{len(missing)} acknowledged ids are lost: {sorted(missing)[:10]}"


def time_of_first_write(dsn: str, statement: str, timeout_seconds: float = PATIENCE_SECONDS) -> float:
    """Repeats a statement on new connections until it is acknowledged; returns the seconds that it took.

    An acknowledgement may be lost, so the statement may run more than once, and must be harmless then. Raises: AssertionError
    after `timeout_seconds`, with the last error.
    """
    began_at = time.monotonic()
    error = ""
    while time.monotonic() - began_at < timeout_seconds:
        try:
            with psycopg.connect(dsn, connect_timeout=2, autocommit=True) as connection:
                connection.execute(statement.encode())
                return time.monotonic() - began_at
        except psycopg.OperationalError as problem:
            error = str(problem).strip()
            time.sleep(0.01)
    raise AssertionError(f"no write within {timeout_seconds:g} s: {error}")
