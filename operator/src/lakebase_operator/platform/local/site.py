"""Where members live on this machine: loopback as a rule, ports of their own, directories below that of the lakebase."""

import asyncio
import getpass
import os
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path

from lakebase_operator.addresses import join_address
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.file_presence import is_directory, is_present
from lakebase_operator.naming import page_server, pooler, safekeeper
from lakebase_operator.platform.admin_access import AdminAddress, Credentials
from lakebase_operator.platform.local.backup_store import STORAGE_VARIABLES, backup_directories
from lakebase_operator.platform.local.certificates import OPERATOR, Authority
from lakebase_operator.platform.local.client_certificates import ClientCertificates
from lakebase_operator.platform.local.confinement import Confinement
from lakebase_operator.platform.local.database_files import DatabaseFiles
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory, Settings, owner_of
from lakebase_operator.platform.local.lakehouse import lake_directory
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.platform.local.state_files import read_manifest
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.proxy.sockets import libpq_host
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Place, Port, Role

# Where builds of PostgreSQL keep the libraries of extensions, relative to the parent of their `bin`.
_LIBRARY_DIRECTORIES = ("lib", "lib/postgresql", "lib64", "lib64/pgsql")


class LocalSite:
    """The `Site` and the `AddressBook` of one directory, with the certificates and passwords that lie there."""

    operator_role = ""
    """No special role: the operator connects as the superuser over the Unix socket."""
    ends_with_term = False
    """All clients come through the local proxy, which resets their connections after a failover."""
    has_volumes = False
    """The members' data directories share one disk."""
    has_resources = False
    requires_tls = False
    """A manifest for large pods must run on a laptop, too, beside other lakebases."""

    def __init__(self, directory: Directory, settings: Settings, issuing: asyncio.Lock | None = None) -> None:
        """issuing: held while a certificate is made, and common to a lakebase and its branches."""
        self.directory = directory
        self.settings = settings
        self.vfs_library = settings.engine.vfs_library
        self.postgres_user = settings.engine.postgres_user
        self.postgres_parameters: Mapping[str, str] = {}
        self.object_storage_url = settings.object_storage_url
        self.authority = Authority(directory, settings, issuing)
        self.client_certificates = ClientCertificates(directory, settings)
        self.passwords = Passwords(directory.secrets)
        self.role_passwords = RolePasswords(directory.secrets)
        self.databases = DatabaseFiles(directory.secrets)
        self._credential_files = [
            directory.authority / name for name in ("ca.pem", f"{OPERATOR}.pem", f"{OPERATOR}.key")
        ]
        self._places: dict[str, Place] = {}
        self._removed: set[str] = set()

    @property
    def superusers(self) -> tuple[str, ...]:
        """The system users that may connect as the superuser: the current user, root, and PostgreSQL's user."""
        return tuple(dict.fromkeys([self._user, "root", self.postgres_user or self._user]))

    @cached_property
    def _user(self) -> str:
        return getpass.getuser()

    @property
    def local_proxy(self) -> str:
        """The address of the read-write endpoint."""
        return join_address(self.settings.loopback, self.read_write_port)

    @cached_property
    def read_write_port(self) -> int:
        """The port of the read-write endpoint. Read once: the file has the ports of all branches."""
        return self.directory.endpoint(READ_WRITE)

    def read_pooler(self, name: str) -> tuple[int, str]:
        """Returns the pooler's port for reads, which is chosen on the first call, and the read-only endpoint."""
        [port] = self.directory.ports.choose([f"{name} {Port.READ_ONLY.value}"])
        return port, join_address(self.settings.loopback, self.directory.endpoint(READ_ONLY))

    def postgres_bin_dir(self, major: int) -> str:
        """Returns the directory of this major's programs; without them Debian's, which the compute then reports as missing."""
        return self.settings.engine.bin_dir(major) or f"/usr/lib/postgresql/{major}/bin"

    def has_library(self, name: str, major: int) -> bool:
        """Whether PostgreSQL has this library now: a package may be installed while the lakebase runs."""
        prefix = Path(self.postgres_bin_dir(major)).resolve().parent
        return any((prefix / directory / f"{name}.so").exists() for directory in _LIBRARY_DIRECTORIES)

    def place(self, name: str, role: Role) -> Place:
        """Returns a member's addresses and paths. Its ports are chosen on the first call."""
        known = self._places.get(name)
        if known is None:
            certificates, host = self.directory.certificates, self.directory.where(name).host
            data_dir = self.directory.volume(name) / "data"
            known = self._places[name] = Place(
                host=host,
                listen_host=host,
                ports=self.directory.ports.member(name, role),
                data_dir=os.fspath(data_dir),
                handover_dir=os.fspath(data_dir / "in") if role is Role.COMPUTE else "",
                password_file=os.fspath(self.role_passwords.pooler_file) if role is Role.POOLER else "",
                certificate=os.fspath(certificates / f"{name}.pem"),
                key=os.fspath(certificates / f"{name}.key"),
                authority=os.fspath(self.directory.authority / "ca.pem"),
            )
        return known

    def variables(self, role: Role) -> dict[str, str]:
        """Returns what a member's environment needs on this platform, and creates the directory that it names."""
        if not ROLES[role].runs_postgres:
            return {}
        self.directory.checked_postgres.mkdir(mode=0o755, exist_ok=True)
        return {"LAKEBASE_CHECKED_POSTGRES": os.fspath(self.directory.checked_postgres)}

    def confinement(self, name: str, role: Role) -> Confinement | None:
        """Returns what a member may reach. A branch's compute sees only its own files, because its superuser can run programs."""
        directory = self.directory
        if not directory.branch or role is not Role.COMPUTE:
            return None
        # Symbolic links may lead to disks and objects outside the directory.
        places = [directory.root, *directory.root.iterdir(), *(directory.root / "volumes").iterdir()]
        if self.object_storage_url.startswith("file://"):
            places.append(Path(self.object_storage_url.removeprefix("file://")))
        spec = read_manifest(Directory(directory.root)).spec
        places += [path for path in (*backup_directories(spec), lake_directory(spec)) if path and is_directory(path)]
        outside = {real for path in places if not (real := path.resolve()).is_relative_to(directory.root)}
        shared = (directory.certificates, directory.authority / "ca.pem", directory.checked_postgres)
        return Confinement(
            hidden=sorted(map(os.fspath, (directory.root, *outside))),
            shown=list(map(os.fspath, (directory.member(name), *shared))),
            # Not the whole volume: the operator reads its `identity`.
            writable=os.fspath(directory.volume(name) / "data"),
            secret_variables=list(STORAGE_VARIABLES),
        )

    def note_removed(self, name: str) -> None:
        """Marks a member for `forget_removed`. Safe to call from any thread."""
        self._removed.add(name)

    def forget_removed(self, status: ClusterStatus) -> None:
        """Gives up the ports and certificates of removed members, unless they may start again.

        Call it only at the start of an observation: a place must not change while a round still uses the member's name.

        Raises: OSError; ValueError if a file is damaged.
        """
        for name in list(self._removed):
            self._removed.discard(name)
            if is_present(self.directory.member(name)) or self._keeps_place(name, status):
                continue
            self.directory.ports.release(name)
            self._places.pop(name, None)
            for suffix in ("pem", "key"):
                (self.directory.certificates / f"{name}.{suffix}").unlink(missing_ok=True)

    def _keeps_place(self, name: str, status: ClusterStatus) -> bool:
        """Whether a member is still granted, or something may lead to its ports: an endpoint, a log's membership, or
        the applications that know the pooler's address.
        """
        owner, targets = owner_of(name), self.directory.targets.wanted()
        if status.phase in (BranchState.EXPIRED, BranchState.REFUSED):
            return False
        states = [status, *([status.restore.successor] if status.restore and status.restore.successor else [])]
        shards = [*status.owned_shards, *(grant for state in states for grant in state.shards)]
        is_safekeeper = bool(owner) and name.startswith(safekeeper(owner, 0)[:-1])
        return is_safekeeper or name in (
            pooler(self.settings.name, 0),
            *(grant.name for state in states for grant in state.computes),
            *(page_server(owner, grant.shard) for grant in shards),
            *(target.member for target in (*targets.read_write, *targets.read_only)),
        )

    def socket_of(self, compute: str) -> Path:
        """Returns the Unix socket at which a compute admits the superuser."""
        place = self.place(compute, Role.COMPUTE)
        return Path(place.data_dir) / "run" / f".s.PGSQL.{place.ports[Port.POSTGRES]}"

    def superuser_at(self, compute: str) -> str:
        """Returns libpq's connection string of the superuser, through the socket of a compute, without a database."""
        port = self.place(compute, Role.COMPUTE).ports[Port.POSTGRES]
        host = libpq_host(self.socket_of(compute).parent, self.directory.volume(compute).parent)
        return make_conninfo(host=host, port=port, user="postgres")

    def admin(self, name: str, role: Role) -> AdminAddress:
        """Returns a member's admin address, whether or not the member runs."""
        place = self.place(name, role)
        return AdminAddress(place.address(Port.ADMIN), metrics=place.address(Port.METRICS))

    def postgres(self, compute: str) -> tuple[str, int]:
        """Returns the host and port of a compute's PostgreSQL."""
        place = self.place(compute, Role.COMPUTE)
        return place.host, place.ports[Port.POSTGRES]

    def credentials(self) -> Credentials | None:
        """Returns the operator's own certificate, None where there is none yet."""
        files = self._credential_files
        return Credentials(*files) if all(is_present(file) for file in files) else None
