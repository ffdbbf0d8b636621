"""The layout of a local lakebase's directory, and what is chosen once for it: its programs and ports.

settings.json         programs, object storage, and which directory this is
.gitignore            keeps all of this out of git
mark                  distinguishes the directory from copies (`directory_fingerprint.py`)
places.json           members that live elsewhere than on loopback, if there are any
ports.json            every port; `port_changes.py` replaces some
manifest.json         the manifest with its generation
store/                the stored status, and the user's request
supervisor/           the wanted processes, and their states
endpoints/            the targets of the two ports
members/NAME/         configuration and log of a member
volumes/NAME/         its disk
checked-postgres/     a mark for each untested PostgreSQL that has passed a compute's check
certificates/ secrets/ jobs/ objects/ logs/ events.jsonl
branches/NAME/        what a branch has of its own (`branches.py`); its disks are in volumes/, its ports in ports.json
"""

import base64
import hashlib
import json
import os
import random
import re
import socket
import time
import weakref
from collections.abc import Callable, Collection, Generator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from lakebase_operator.command_lines import Commands
from lakebase_operator.file_presence import is_present
from lakebase_operator.listening import bound_socket
from lakebase_operator.naming import MEMBER_ENDS, compute, pooler
from lakebase_operator.platform.local import invocation
from lakebase_operator.platform.local.directory_fingerprint import is_same, make_mark, mark_of
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.files import (
    adapter_of,
    below,
    locked,
    make_way,
    read_as,
    read_json,
    write_durably,
)
from lakebase_operator.platform.local.git_ignore import keep_out_of_git
from lakebase_operator.platform.local.known_directories import remembered
from lakebase_operator.platform.local.members import MemberFiles
from lakebase_operator.platform.local.status_file import Store
from lakebase_operator.resources.site import Port, Role

if TYPE_CHECKING:
    from lakebase_operator.platform.local.local_proxy import TargetFiles

# Below the kernel's ephemeral range, so that no outgoing connection takes the port of a member that is down.
_PORTS = "15000-31999"
_PORT_TRIES = 1_000
# The ports of a new branch are chosen one by one, and all within this time.
_RESERVED_SECONDS = 1.0
LOOPBACK = "127.0.0.1"
LOOPBACK_IPV6 = "::1"
# The supervisor's names for the background processes.
OPERATOR = "operator"
LOCAL_PROXY = "forwarder"
"""The proxy's name in the supervisor's files and in `logs/`. Existing directories have this spelling."""
# Names of ports that belong to no member.
READ_WRITE = "read-write"
READ_ONLY = "read-only"
METRICS = "operator metrics"
UI = "operator ui"
OWN_NAMES = frozenset(
    {".gitignore", "settings.json", "mark", "places.json", "ports.json", "manifest.json", "events.jsonl"}
    | {"store", "supervisor", "endpoints", "members", "volumes", "checked-postgres", "certificates", "secrets"}
    | {"jobs", "objects", "objects.new", "logs", "branches"}
)
"""All that a lakebase has at the top of its directory. `own_files.py` lists what it has in those directories."""
# Files that the user may put into the directory before the first `up`.
_PREPARED = {"places.json", "ports.json"}
# A longer name of a branch is shortened in the names of its volumes. Existing directories depend on this number.
_VOLUME_NAME_CHARACTERS_MAX = 12
_HASH_CHARACTERS = 7
_BRANCH_PORT = "branch "
_POOLER_END = pooler("a", 0).removeprefix("a")


@dataclass(frozen=True)
class Placement:
    """A member's host address, a prefix for its command line (to enter a network namespace, say), and its zone."""

    host: str = ""
    wrapper: list[str] = field(default_factory=list[str])
    zone: str = ""


@dataclass(frozen=True)
class Settings:
    """What `up` detected or was given as options."""

    name: str
    engine: Engine
    object_storage_url: str
    root: str = ""
    """The directory's path when the lakebase was last started."""
    mark: str = ""
    """The directory's fingerprint (`directory_fingerprint.py`), which differs in a copy."""
    pgbouncer: str = ""
    """The path of the program; empty without a pooler."""
    loopback: str = LOOPBACK
    """The address of all ports. It never changes: certificates and clients know it."""


class Directory:
    """The directory of one lakebase, as the lakebase itself or one of its branches uses it."""

    @classmethod
    def named(cls, path: Path) -> Directory:
        """Returns the directory at `path`. If it has several paths (a bind mount), uses the one that its processes were started
        with.

        Raises: NotReady if its settings are damaged.
        """
        found = cls(path)
        before = Path(found.settings().root) if found.exists else found.root
        return cls(before) if before.exists() and before.samefile(path) else found

    def __init__(self, root: Path, branch: str = "", host: Directory | None = None) -> None:
        """branch and host: for `of_branch`."""
        self.host: Directory = host or self
        self.branch = branch
        # What the lakebase and its branches have in common.
        self.root = root if host else root.resolve()
        self.settings_file = self.root / "settings.json"
        self.manifest_file = self.root / "manifest.json"
        self.authority = self.root / "certificates"
        self.checked_postgres = self.root / "checked-postgres"
        self.jobs = self.root / "jobs"
        self.logs = self.root / "logs"
        self.branches = self.root / "branches"
        self.supervisor = MemberFiles(self.root / "supervisor")
        self.ports: Ports = (
            host.ports if host else Ports(self.root / "ports.json", partial(_loopback_in, self.settings_file))
        )
        # What each of them has of its own.
        self.home = self.branches / branch if branch else self.root
        self.events = self.home / "events.jsonl"
        self.certificates = self.home / "certificates"
        self.secrets = self.home / "secrets"
        self.members = self.home / "members"
        self.endpoints = self.home / "endpoints"
        self.status = Store(self.home / "store" / "status.json")
        self.request = Store(self.home / "store" / "request.json")
        # The named pipe that starts the next round of the operator.
        self.listener = self.home / self.supervisor.listener.name if branch else self.supervisor.listener

    @cached_property
    def targets(self) -> TargetFiles:
        """The files of the local proxy, which is imported late: `dsn` and the supervisor start faster without it."""
        from lakebase_operator.platform.local.local_proxy import TargetFiles

        return TargetFiles(self.endpoints, self.listener)

    @property
    def loopback(self) -> str:
        """The address on which the lakebase and its branches listen. Raises: FileDamaged."""
        return _loopback_in(self.settings_file)

    def of_branch(self, name: str) -> Directory:
        """Returns the directory as a branch uses it. The branch need not exist, but its name must be valid."""
        return Directory(self.root, name, self.host)

    def endpoint_name(self, which: str) -> str:
        """Returns the name in `ports.json` of the endpoint READ_WRITE or READ_ONLY."""
        return f"{_BRANCH_PORT}{self.branch} {which}" if self.branch else which

    def endpoint(self, which: str) -> int:
        """Returns the port of the endpoint READ_WRITE or READ_ONLY. Raises: NotReady if it is new, and no port is free."""
        return self.ports.choose([self.endpoint_name(which)])[0]

    @property
    def command(self) -> Commands:
        """Builds the command lines for this lakebase or branch, for messages."""
        return invocation.commands(self.root).of_branch(self.branch)

    @property
    def exists(self) -> bool:
        """Whether a lakebase was created here."""
        return is_present(self.settings_file)

    @property
    def up(self) -> str:
        """The `up` command for this directory, for messages. Without `--dir` it would create another lakebase."""
        return self.up_with()

    def up_with(self, *options: str) -> str:
        """Like `up`, with further options."""
        # A user of `lakebase up` may have no file, and needs one only if the stored manifest is lost.
        needs_file = not invocation.is_short() or (self.exists and not is_present(self.manifest_file))
        return f"`{self.command.anywhere('up -f FILE' if needs_file else 'up', *options)}`"

    @property
    def status_command(self) -> str:
        """The `status` command for this directory, for messages."""
        return f"`{self.command('status')}`"

    def cluster(self) -> str:
        """Returns the UUID of the lakebase that is here; empty: there is none, or it has no authority yet."""
        path = self.authority / "cluster"
        return path.read_text().strip() if is_present(path) else ""

    def check_unused(self) -> None:
        """Checks that the directory holds no foreign files, which the lakebase's might replace.

        Raises: NotReady.
        """
        try:
            others = sorted({path.name for path in self.root.iterdir()} - _PREPARED)
        except FileNotFoundError:
            return
        except OSError as error:
            raise NotReady(f"{self.root} cannot be read: {error.strerror}: choose another --dir") from error
        if others:
            raise NotReady(
                f"{self.root} holds {others[0]}, and no lakebase: choose a --dir that is empty, or does not exist yet"
            )

    def create(self, settings: Settings) -> None:
        """Creates the missing subdirectories and writes the settings.

        Raises: NotReady.
        """
        try:
            # As root, initdb and PostgreSQL run as another user, and have files below these.
            for path in (self.jobs, self.members, self.root / "volumes"):
                make_way(path, for_others=bool(settings.engine.postgres_user))
            keep_out_of_git(self.root, OWN_NAMES)
            for path in (self.root / "store", self.certificates, self.logs, self.endpoints):
                path.mkdir(mode=0o755, exist_ok=True)
            self.secrets.mkdir(mode=0o700, exist_ok=True)
            self.supervisor.create()
            self.write_settings(replace(settings, root=os.fspath(self.root), mark=make_mark(self.root)))
        except OSError as error:
            raise NotReady(f"{self.root} cannot be written: {error.strerror}: choose another --dir") from error

    def write_settings(self, settings: Settings) -> None:
        """Replaces the settings. Raises: OSError."""
        write_durably(self.settings_file, adapter_of(Settings).dump_json(settings, indent=1).decode())

    def settings(self) -> Settings:
        """Returns the settings. An object storage URL inside the directory is adjusted to the directory's current path.

        Raises: NotReady where no lakebase is here, or the file is damaged.
        """
        try:
            found = read_as(self.settings_file, Settings)
            if found is not None and not found.root:
                found = replace(found, root=self._root_before(found))
        except ValueError as error:
            raise NotReady(str(error)) from error
        if found is None:
            raise NotReady(f"there is no lakebase in {self.root}: begin one with {self.up}")
        own, url = f"file://{found.root}/", found.object_storage_url
        if url.startswith(own):
            found = replace(found, object_storage_url=f"file://{self.root}/{url.removeprefix(own)}")
        return found

    def _root_before(self, settings: Settings) -> str:
        """Infers the previous path of a first-release directory, which has no `root`, from the operator's working directory."""
        operator = self.supervisor.wanted_member(OPERATOR)
        if operator is not None:
            return operator.directory
        url = settings.object_storage_url
        return url.removeprefix("file://").removesuffix("/objects") if url.startswith("file://") else str(self.root)

    def where(self, name: str) -> Placement:
        """Returns where a member lives: on loopback, unless `places.json` says otherwise.

        Raises: ValueError where the file is damaged.
        """
        from pydantic import ValidationError

        content = read_json(self.root / "places.json") or {}
        if name not in content:
            return Placement(self.loopback)
        try:
            placed = adapter_of(Placement).validate_python(content[name])
        except ValidationError as error:
            raise ValueError(f"places.json: {name}: {error.errors()[0]['loc']}: {error.errors()[0]['msg']}") from error
        return placed if placed.host else replace(placed, host=self.loopback)

    def member(self, name: str) -> Path:
        """Configuration and log of a member."""
        return below(self.members, name)

    def volume(self, name: str) -> Path:
        """Disk of a member: `data` and `identity`."""
        if len(self.branch) > _VOLUME_NAME_CHARACTERS_MAX and owner_of(name) == self.branch:
            name = _shortened(self.branch) + name.removeprefix(self.branch)
        return below(self.root, f"volumes/{name}")

    def volumes(self) -> list[Path]:
        """Returns the disks of this branch's members, also of those that have no other files."""
        stem = owner_of(self.volume(compute(self.branch, 0)).name)
        return [path for path in (self.root / "volumes").iterdir() if owner_of(path.name) == stem]

    def log(self, name: str) -> Path:
        """Log of a member."""
        return self.member(name) / "log"


def _loopback_in(file: Path) -> str:
    settings = read_as(file, Settings)
    return LOOPBACK if settings is None else settings.loopback


def owner_of(member: str) -> str:
    """Returns the name of the lakebase or the branch that a member's name is made of; empty for any other text."""
    found = re.fullmatch(rf"(.+?)({'|'.join(MEMBER_ENDS)})?-[0-9]+", member)
    return found[1] if found else ""


def owner_of_port(what: str) -> str:
    """Returns the name of the member's lakebase or branch, or of the endpoint's branch; empty for the other ports."""
    if what.startswith(_BRANCH_PORT):
        return what.split()[1]
    return owner_of(what.partition(" ")[0])


def is_client_port(what: str) -> bool:
    """Whether applications connect to the port of this purpose: an endpoint of the lakebase or a branch, or a pooler's."""
    member, _, kind = what.rpartition(" ")
    return kind in (READ_WRITE, READ_ONLY) or (kind == Port.POSTGRES and member.endswith(_POOLER_END))


def ports_in(root: Path) -> dict[str, int]:
    """Returns the ports of another lakebase; none if its file is unreadable, which its own commands report."""
    with suppress(OSError, ValueError):
        return Ports(root / "ports.json").all()
    return {}


def _shortened(name: str) -> str:
    """Returns the beginning of a name and a hash of it. No name of a lakebase or a branch has the `~` between them."""
    digest = base64.b32encode(hashlib.sha256(name.encode()).digest()).decode().lower()[:_HASH_CHARACTERS]
    return f"{name[: _VOLUME_NAME_CHARACTERS_MAX - _HASH_CHARACTERS - 1]}~{digest}"


class Ports:
    """The ports of one lakebase, kept in a file.

    This object holds a claim on each port that it chose, so that a lakebase starting at the same time picks other ports. Until a
    member listens, nothing else shows that its port is taken.
    """

    def __init__(self, path: Path, loopback: Callable[[], str] = lambda: LOOPBACK) -> None:
        """loopback: returns the address on which ports must be free; a new lakebase has none until its settings are written."""
        self._path = path
        self._loopback = loopback
        self._claims: dict[int, socket.socket] = {}
        # Until when `_reserved` need not read again, and what it has found.
        self._others: tuple[float, set[int]] | None = None
        weakref.finalize(self, _release, self._claims)

    def all(self) -> dict[str, int]:
        """Returns the ports chosen so far, keyed by purpose.

        Raises: ValueError where the file is damaged.
        """
        content = read_json(self._path) or {}
        return {str(what): int(str(port)) for what, port in content.items()}

    def member(self, name: str, role: Role) -> dict[Port, int]:
        """Returns the ports of a member; free ones are chosen for a new member.

        Raises: NotReady where none is free.
        """
        # Imported late: `dsn` and the supervisor start faster without the manifest's models.
        from lakebase_operator.resources.roles import ROLES

        wanted = ROLES[role].ports
        chosen = self.choose([f"{name} {port.value}" for port in wanted])
        return dict(zip(wanted, chosen, strict=True))

    def renewed(self, which: Collection[str], preferred: Mapping[str, int]) -> dict[str, int]:
        """Returns all ports, with other ones for these purposes; `write` puts them in force.

        Raises: as `choose`.
        """
        ports = self.all()
        taken = {*ports.values(), *preferred.values()}
        for what in which:
            ports[what] = self._take_preferred(preferred.get(what)) or self._free(taken)
            taken.add(ports[what])
        return ports

    def write(self, ports: Mapping[str, int]) -> None:
        """Replaces all ports; durable on return."""
        write_durably(self._path, json.dumps(ports, indent=1))

    def choose(self, what: list[str], preferred: dict[str, int] | None = None) -> list[int]:
        """Returns a port for each purpose, choosing free ports for new purposes.

        Raises: NotReady if no port is free, or a preferred port is in use.
        """
        known = self.all()
        if any(name not in known for name in what):
            with self._editing() as known:
                for name in (name for name in what if name not in known):
                    known[name] = self._take_preferred((preferred or {}).get(name)) or self._free(set(known.values()))
        chosen = [known[name] for name in what]
        for port in chosen:
            # Claim known ports too: their members may be about to start.
            self._claim(port)
        return chosen

    def take_over(self, ports: Mapping[str, int]) -> None:
        """Assigns released ports, on which the local proxy may still listen. Raises: NotReady if one has another purpose."""
        if not ports:
            return
        with self._editing() as known:
            for what, port in known.items():
                if port in ports.values() and what not in ports:
                    raise NotReady(f"port {port} has gone to {what} meanwhile: create the branch again")
            known.update(ports)

    def release(self, member: str) -> None:
        """Gives up the ports of a member that is gone for good."""
        self.release_where(lambda what: what.startswith(f"{member} "))

    def release_where(self, is_gone: Callable[[str], bool]) -> None:
        """Gives up the ports whose purpose is gone for good."""
        if not any(map(is_gone, self.all())):
            return
        with self._editing() as known:
            for what in [what for what in known if is_gone(what)]:
                claim = self._claims.pop(known.pop(what), None)
                if claim is not None:
                    claim.close()

    @contextmanager
    def _editing(self) -> Generator[dict[str, int]]:
        """Yields the ports to change, and writes them. Locks the directory, because commands choose ports beside the operator."""
        with locked(self._path.parent):
            known = self.all()
            yield known
            self.write(known)

    def _take_preferred(self, port: int | None) -> int | None:
        if port is not None and not self._take(port):
            raise NotReady(
                f"port {port} is in use by another program: choose another --port (the read-only endpoint has the next one)"
            )
        return port

    def _free(self, taken: set[int]) -> int:
        ports, reserved = port_range(), self._reserved()
        tries = random.SystemRandom().sample(ports, min(len(ports), _PORT_TRIES))
        for port in sorted(tries, key=reserved.__contains__):
            if port not in taken and self._take(port):
                return port
        raise NotReady(
            f"no port from {ports.start} to {ports.stop - 1} is free on {self._loopback()}: set LAKEBASE_PORTS=first-last"
        )

    def _reserved(self) -> set[int]:
        """Returns the client ports of the user's lakebases, which may be stopped now. They are chosen last."""
        if self._others is None or time.monotonic() >= self._others[0]:
            found = {port for root in remembered() for what, port in ports_in(root).items() if is_client_port(what)}
            self._others = time.monotonic() + _RESERVED_SECONDS, found
        return self._others[1]

    def _take(self, port: int) -> bool:
        """Claims a port if no process listens on it and no other lakebase has claimed it."""
        if not self._claim(port):
            return False
        if not is_free(port, self._loopback()):
            self._claims.pop(port).close()
            return False
        return True

    def _claim(self, port: int) -> bool:
        """Tries to claim a port by binding a socket name, which the kernel grants once and frees when the process exits."""
        if port not in self._claims:
            claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            try:
                # An abstract socket (unix(7)) needs no file and, like the port, is scoped to the network namespace.
                claim.bind(f"\0lakebase port {port}")
            except OSError:
                claim.close()
                return False
            self._claims[port] = claim
        return True


def _release(claims: dict[int, socket.socket]) -> None:
    for claim in claims.values():
        claim.close()


def port_range() -> range:
    """Returns the ports that servers may be given: LAKEBASE_PORTS ("first-last"), where that is set.

    Raises: NotReady where that is no range.
    """
    text = os.environ.get("LAKEBASE_PORTS", _PORTS)
    first, _, last = text.partition("-")
    if not (first.isdecimal() and last.isdecimal() and 0 < int(first) < int(last) < 1 << 16):
        raise NotReady(f"LAKEBASE_PORTS is {text!r}: write first-last, for example {_PORTS}")
    return range(int(first), int(last) + 1)


def is_free(port: int, loopback: str = LOOPBACK) -> bool:
    """Whether a loopback port can be bound."""
    try:
        bound_socket(loopback, port).close()
    except OSError:
        return False
    return True


def original_of(directory: Directory, settings: Settings) -> Path | None:
    """Returns the original that this directory is a copy of; None if the original is gone or is this same directory.

    Two paths of one directory (a bind mount) are the same lakebase. Raises: OSError.
    """
    home = Directory(Path(settings.root))
    # Another user's unreadable directory counts as gone.
    if not os.access(home.settings_file, os.R_OK) or home.root.samefile(directory.root):
        return None
    return home.root if home.cluster() == directory.cluster() != "" else None


def is_copy(directory: Directory, settings: Settings) -> bool:
    """Whether a directory is a copy of the one its lakebase last ran in, as opposed to that one moved. Raises: OSError.

    A file system snapshot has the original's mark, and is recognized by the original still existing. Directories of the first
    release have no mark, so a moved one counts as a copy.
    """
    if original_of(directory, settings) is not None:
        return True
    if not settings.mark:
        return os.fspath(directory.root) != settings.root
    return not is_same(settings.mark, mark_of(directory.root))


@dataclass(frozen=True)
class MemberNote:
    """The role, digest and labels that a member's files were written for; stored beside them."""

    role: Role
    digest: str
    labels: dict[str, str]

    def write(self, directory: Path) -> None:
        """Writes the note; durable on return."""
        write_durably(directory / "member.json", json.dumps(asdict(self)))

    @classmethod
    def read(cls, directory: Path) -> MemberNote | None:
        """Returns the note, or None if there is none."""
        return read_as(below(directory, "member.json"), cls)
