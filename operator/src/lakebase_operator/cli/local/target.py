"""The `Target` on this machine: the files of a directory."""

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Generator, Mapping
from contextlib import AbstractAsyncContextManager, closing, contextmanager
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import cast

from lakebase_operator.addresses import join_address
from lakebase_operator.api.backup import Backup
from lakebase_operator.api.backup_status import LastBackup
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.cluster import ClusterSpec, LakebaseCluster
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.local.branches import LocalBranches, apply_branches
from lakebase_operator.cli.local.declare import declare
from lakebase_operator.cli.local.directories import existing
from lakebase_operator.cli.local.faults import running
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.requests import wake_storage
from lakebase_operator.cli.target import ComputeDisk, PageServerShell, Target, living, no_standby
from lakebase_operator.cli.views.backups import backups_json
from lakebase_operator.file_presence import is_present
from lakebase_operator.naming import lakehouse, page_server
from lakebase_operator.plan.model import Request
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.platform.local import procfs, state_files
from lakebase_operator.platform.local.backup_store import job_environment
from lakebase_operator.platform.local.branches import change_branch, read_branch
from lakebase_operator.platform.local.directory import READ_WRITE, Directory
from lakebase_operator.platform.local.engine import NotReady, find_postgres
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.invocation import FOR_JSON
from lakebase_operator.platform.local.manifests import read_branches
from lakebase_operator.platform.local.members import MARK
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.postgres.connection import Ask
from lakebase_operator.postgres.login import Login
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.proxy.sockets import pinned_directory
from lakebase_operator.resources.backup import list_arguments
from lakebase_operator.resources.site import Port
from lakebase_operator.user_messages import CommandFailed

_POLL_SECONDS = 0.03
_METRICS_SECONDS = 10
_WAKE_SECONDS = 40
"""Longer than a proxy holds a client."""


def with_target(
    verb: Callable[..., None], root: Path, branch: str | None = None, file: Path | None = None, **options: object
) -> None:
    """Runs a verb of `cli/verbs/`. file: that of `branch -f`, which does here what `kubectl apply` does on Kubernetes."""
    directory = existing(root, branch)
    if file is None:
        with FOR_JSON.set(bool(options.get("as_json"))):
            verb(LocalTarget(directory), Person(_POLL_SECONDS), **options)
        return
    LocalTarget(directory).check_running()
    seconds = cast("float", options.pop("timeout"))
    if any(value not in (None, ()) and value is not False for value in options.values()):
        raise CommandFailed(
            f"-f cannot be combined with other options: put the branches' settings into {file}, or leave out -f"
        )
    apply_branches(directory, read_branches(file), seconds)


class LocalTarget(Target):
    """A lakebase or a branch. The HTTP client and psycopg are imported late: they would double the time of other verbs."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self.host_name = directory.settings().name
        self.name = directory.branch or self.host_name
        self.command = directory.command
        self.branches = LocalBranches(directory.host)
        self.events = str(directory.events)

    def named(self, name: str) -> Target:
        return LocalTarget(self._directory.host if name == self.host_name else self._directory.of_branch(name))

    def check_running(self) -> None:
        if running_supervisor(self._directory.supervisor) is None:
            raise CommandFailed(f"the lakebase is not running: start it with {self._directory.up}")

    def read_status(self) -> ClusterStatus:
        return living(self.name, state_files.present_status(self._directory))

    def login(self, *, user: str | None = None) -> Login:
        from lakebase_operator.cli.local.logins import declared_login
        from lakebase_operator.cli.local.tls import with_tls

        try:
            return with_tls(self._directory, declared_login(self._directory, READ_WRITE, pooler=False, user=user))
        except NotReady as error:
            raise CommandFailed(str(error)) from error

    def declared_spec(self) -> ClusterSpec:
        return Family(self._directory).manifest(self._directory.branch).spec

    def accepted_spec(self) -> ClusterSpec:
        return state_files.read_manifest(self._directory).spec

    def declare_fenced(self, is_fenced: bool) -> int:
        return declare(self._directory, _changed(state_files.read_manifest(self._directory), fenced=is_fenced))

    def declare_shards(self, count: int) -> int:
        def resharded[Manifest: (LakebaseCluster, Branch)](manifest: Manifest) -> Manifest:
            return _changed(manifest, page_servers=manifest.spec.page_servers.model_copy(update={"shards": count}))

        if not self._directory.branch:
            return declare(self._directory, resharded(state_files.read_manifest(self._directory)))
        known = read_branch(self._directory)
        return change_branch(self._directory, known, resharded(known.manifest)).manifest.metadata.generation

    def read_request(self) -> Request | None:
        return state_files.understood_request(self._directory)

    def swap_request(self, before: Request | None, request: Request) -> bool:
        return state_files.swap_request(self._directory, before, request)

    def page_servers(self) -> AbstractAsyncContextManager[Servers]:
        from lakebase_operator.platform.local.history import page_servers

        wake_storage(self, Person(_POLL_SECONDS))
        return page_servers(self._directory)

    @contextmanager
    def superuser(self) -> Generator[Ask]:
        from lakebase_operator.postgres.connection import DeclarationFailed, ask
        from lakebase_operator.postgres.conninfo import make_conninfo

        try:
            with self.primary_socket() as (host, port):
                yield partial(ask, make_conninfo(host=host, port=port, user="postgres"))
        except DeclarationFailed as error:
            raise CommandFailed(str(error)) from error

    @contextmanager
    def primary_socket(self) -> Generator[tuple[str, str]]:
        """Yields libpq's host and port for the socket at which the primary admits the superuser."""
        from lakebase_operator.platform.local.site import LocalSite

        self.read_status()
        primary = state_files.read_primary(self._directory)
        socket = LocalSite(self._directory, self._directory.settings()).socket_of(primary)
        try:
            with pinned_directory(socket) as host:
                yield host, socket.suffix.removeprefix(".")
        except OSError as error:
            raise CommandFailed(f"{primary} cannot be reached at {socket}: {error.strerror}") from error

    @contextmanager
    def primary_shell(self) -> Generator[PrimaryShell]:
        from lakebase_operator.cli.keep_awake import kept_awake
        from lakebase_operator.cli.wal_reader import wal_reader
        from lakebase_operator.platform.local.site import LocalSite

        self.check_running()
        settings, port = self._directory.settings(), self._directory.endpoint(READ_WRITE)
        major = self.read_status().postgres_major
        bin_dir = settings.engine.bin_dir(major) or find_postgres(major)
        # PGHOSTADDR or PGSERVICE would lead to another server.
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
        self.wake(f"{bin_dir}/psql", environment)
        with self.primary_socket() as (host, socket_port):
            descriptors = [int(link.readlink().name) for link in Path(host).iterdir()]
            address = join_address(settings.loopback, port)
            reader = wal_reader(settings.engine.lakebase, LocalSite(self._directory, settings), self.read_status())
            shell = PrimaryShell((), environment, descriptors, major, bin_dir, host, socket_port, address, reader)
            with kept_awake(self, shell):
                yield shell

    def wake(self, psql: str, environment: Mapping[str, str]) -> None:
        """Connects to a sleeping lakebase, which wakes it, and waits for its primary."""
        status = self.read_status()
        no_standby(self, status)
        if status.sleep is None:
            return
        deadline, port = time.monotonic() + _WAKE_SECONDS, self._directory.endpoint(READ_WRITE)
        knock = f"host={self._directory.loopback} port={port} connect_timeout={_WAKE_SECONDS}"
        subprocess.run([psql, "-Xw", "--command=", knock], env=environment, capture_output=True, check=False)
        while not self.read_status().primary and time.monotonic() < deadline:
            time.sleep(_POLL_SECONDS)

    def read_password(self, place: str) -> str:
        try:
            return Path(place).read_text(encoding="utf-8-sig")
        except (OSError, UnicodeDecodeError) as error:
            why = error.strerror if isinstance(error, OSError) else "it is not UTF-8"
            raise CommandFailed(f"the password in {place} cannot be read: {why}") from None

    def source_password(self, migration: str) -> str:
        return Passwords(self._directory.secrets).of_source(migration)

    def keep_source_password(self, migration: str, password: str | None) -> None:
        Passwords(self._directory.secrets).keep_of_source(migration, password)

    def page_server_shell(self) -> PageServerShell:
        settings = self._directory.settings()
        if (psql := settings.engine.psql) is None:
            raise CommandFailed(f"psql is neither in {settings.engine.postgres_bin_dir} nor on PATH: install it")
        _, process = running(self._directory, page_server(self.name, self.read_status().shards[0].shard))
        # The page server has the store's keys from `up`, which this shell may lack. PGHOSTADDR would lead psql elsewhere.
        inherited = procfs.environment(process.pid)
        environment = {name: it for name, it in inherited.items() if name != MARK and not name.startswith("PG")}
        port = self._directory.endpoint(READ_WRITE)
        return PageServerShell(
            (), environment, psql, settings.engine.lakebase, settings.loopback, port, settings.object_storage_url
        )

    def compute_disk(self, name: str) -> ComputeDisk:
        return ComputeDisk((), os.fspath(self._directory.volume(name) / "data"))

    def read_metrics(self, member: str) -> str:
        from http.client import HTTPConnection, HTTPException

        host, port = self._directory.where(member).host, self._directory.ports.all()[f"{member} {Port.METRICS}"]
        try:
            with closing(HTTPConnection(host, port, timeout=_METRICS_SECONDS)) as connection:
                connection.request("GET", "/metrics")
                return connection.getresponse().read().decode(errors="replace")
        except (OSError, HTTPException) as error:
            raise CommandFailed(f"port {port}: {error}") from error

    def call_mirror(self, method: str, path: str, seconds: float | None) -> str:
        from http.client import HTTPException

        from lakebase_operator.platform.mirror_call import call_mirror
        from lakebase_operator.resources.lakehouse import CONFIG_FILE

        name = lakehouse(self.name)
        try:
            return call_mirror(self._directory.member(name) / CONFIG_FILE, method, path, seconds)
        except TimeoutError as error:
            raise CommandFailed(f"{name}: no answer in time") from error
        except (OSError, ValueError, HTTPException) as error:
            raise CommandFailed(f"the request to the lakehouse's mirror failed: {error}") from error

    def kill_compute(self, name: str) -> None:
        if (
            not self._directory.branch
            or not re.fullmatch(rf"{self.name}-\d+", name)
            or not is_present(self._directory.member(name))
        ):
            raise CommandFailed(f"{name} was not killed: it is not a compute of a branch named {self.name}")
        procfs.send(running(self._directory, name)[1], signal.SIGKILL)

    def list_backups(self, declared: Backup, cluster: str, *, as_json: bool) -> str:
        command = [self._directory.settings().engine.lakebase, *list_arguments(declared, cluster)]
        command += ["--json"] if as_json else []
        listed = subprocess.run(command, env=job_environment(declared.to), capture_output=True, text=True, check=False)
        if listed.returncode != 0:
            raise CommandFailed(listed.stderr.strip().removeprefix("lakebase: "))
        if not as_json:
            return listed.stdout.rstrip()
        return backups_json([_backup(each) for lakebase in json.loads(listed.stdout) for each in lakebase["backups"]])


def _backup(summary: dict[str, object]) -> LastBackup:
    """Reads an entry of the engine's list."""
    known = {key: it for key, it in summary.items() if key in LastBackup.model_fields and it is not None}
    created = datetime.fromisoformat(str(summary["created"]))
    return LastBackup.model_validate(known | {"at_ms": int(created.timestamp() * 1000)})


def _changed[Manifest: (LakebaseCluster, Branch)](manifest: Manifest, **fields: object) -> Manifest:
    return manifest.model_copy(update={"spec": manifest.spec.model_copy(update=fields)})
