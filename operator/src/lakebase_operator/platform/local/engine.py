"""Where the engine's programs and PostgreSQL are on this machine, and whether they can be used."""

import os
import platform
import pwd
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from lakebase_operator.api.engine_config import POSTGRES_MAJOR
from lakebase_operator.platform.local.installation import (
    engine_advice,
    engine_directory,
    library_of,
    postgres_directories,
)

# os.pidfd_open, by which the supervisor waits for processes that are not its children.
KERNEL_MIN = (5, 3)
# The engine's OLDEST_MINOR. `up` checks it, too, so that it refuses before it creates anything.
POSTGRES_MINOR_MIN = 11
_PROGRAM_SECONDS = 30
_POSTGRES_ADVICE = (
    f"install PostgreSQL {POSTGRES_MAJOR} (the system's package, or a file of the wheel `lakebase-postgres`: "
    "docs/start/install.md), or name the directory of its programs in LAKEBASE_TEST_PG"
)


class NotReady(Exception):
    """This machine or directory cannot run a lakebase; the text says why and what to do."""


@dataclass(frozen=True)
class Engine:
    """The paths of one build's programs, and the user that PostgreSQL runs as."""

    lakebase: str
    vfs_library: str
    postgres_bin_dir: str
    # A system user; empty for the current user.
    postgres_user: str

    @property
    def psql(self) -> str | None:
        """The psql of this PostgreSQL, or else the one on PATH."""
        return shutil.which("psql", path=self.postgres_bin_dir) or shutil.which("psql")

    def describe_postgres(self) -> str:
        """Returns the version and the directory of PostgreSQL, in words. Raises: NotReady."""
        version = _run([f"{self.postgres_bin_dir}/postgres", "--version"])
        return f"PostgreSQL {version.partition(') ')[2]} from {self.postgres_bin_dir}"

    def as_postgres(self, command: list[str]) -> list[str]:
        """Returns a command line that runs `command` as PostgreSQL's user."""
        if not self.postgres_user:
            return command
        group = pwd.getpwnam(self.postgres_user).pw_gid
        return ["setpriv", f"--reuid={self.postgres_user}", f"--regid={group}", "--init-groups", *command]


def find_engine() -> Engine:
    """Finds the programs where LAKEBASE_BIN, LAKEBASE_VFS and LAKEBASE_TEST_PG say (build/env.sh sets them), or else in the
    places of `installation.py` and on PATH. LAKEBASE_PG_USER names the user of PostgreSQL.

    Raises: NotReady.
    """
    _check_kernel()
    lakebase = _program("lakebase", os.environ.get("LAKEBASE_BIN", engine_directory()), engine_advice())
    library = Path(os.environ.get("LAKEBASE_VFS") or library_of(Path(lakebase)))
    if not library.is_file():
        raise NotReady(f"{library} does not exist: {engine_advice()}")
    bin_dir = _find_postgres()
    _run([lakebase, "--version"])
    return Engine(lakebase, str(library.resolve()), bin_dir, _postgres_user())


def _find_postgres() -> str:
    """Returns the directory of the first PostgreSQL that can be used. Raises: NotReady, with the fault of the first one."""
    named = os.environ.get("LAKEBASE_TEST_PG")
    faults: list[NotReady] = []
    for directory in postgres_directories(POSTGRES_MAJOR) if named is None else [named]:
        try:
            postgres = Path(_program("postgres", directory, _POSTGRES_ADVICE))
            _check_postgres(str(postgres))
            _program("initdb", str(postgres.parent), _POSTGRES_ADVICE)
        except NotReady as fault:
            faults.append(fault)
        else:
            return str(postgres.parent)
    raise faults[0] if faults else NotReady(f"the program postgres is not on PATH: {_POSTGRES_ADVICE}")


def _program(name: str, directory: str | None, advice: str) -> str:
    found = shutil.which(name) if directory is None else shutil.which(name, path=directory)
    if found is None:
        raise NotReady(f"the program {name} is not {f'in {directory}' if directory else 'on PATH'}: {advice}")
    return str(Path(found).resolve())


def _run(command: list[str]) -> str:
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=_PROGRAM_SECONDS)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotReady(f"{command[0]} cannot be run: {error}") from error
    needed = re.findall(r"version `GLIBC_(\d+)\.(\d+)[.\d]*' not found", result.stderr)
    if result.returncode != 0 and needed:
        newest = ".".join(max(needed, key=lambda version: [int(number) for number in version]))
        raise NotReady(f"{command[0]} needs glibc {newest} or later: use a newer system, or compile it on this one")
    if result.returncode != 0:
        raise NotReady(f"{' '.join(command)} fails: {(result.stderr or result.stdout).strip().splitlines()[-1:]}")
    return result.stdout.strip()


def _check_postgres(postgres: str) -> None:
    version = _run([postgres, "--version"])
    found = re.search(r"\) (\d+)(?:\.(\d+))?", version)
    if found is None or int(found[1]) != POSTGRES_MAJOR:
        needed = f"PostgreSQL {POSTGRES_MAJOR}"
    elif int(found[2] or 0) < POSTGRES_MINOR_MIN:
        needed = f"{POSTGRES_MAJOR}.{POSTGRES_MINOR_MIN} or a later {POSTGRES_MAJOR}.x"
    else:
        return
    raise NotReady(f"{postgres} is {version.removeprefix('postgres ')}, but {needed} is needed: {_POSTGRES_ADVICE}")


def _check_kernel() -> None:
    name, release, machine = platform.system(), platform.release(), platform.machine()
    found = re.match(r"(\d+)\.(\d+)", release)
    if name != "Linux" or machine not in ("x86_64", "aarch64"):
        raise NotReady(f"this is {name} on {machine}: a lakebase needs Linux on x86_64 or aarch64")
    if found is None or (int(found[1]), int(found[2])) < KERNEL_MIN:
        raise NotReady(f"Linux {release} is too old: {KERNEL_MIN[0]}.{KERNEL_MIN[1]} or later is needed")


def _postgres_user() -> str:
    if os.geteuid() != 0:
        return ""
    name = os.environ.get("LAKEBASE_PG_USER", "postgres")
    try:
        found = pwd.getpwnam(name)
    except KeyError:
        raise NotReady(
            f"PostgreSQL does not run as root, and there is no user {name}: "
            "name another one in LAKEBASE_PG_USER, or do not be root"
        ) from None
    if found.pw_uid == 0:
        raise NotReady(f"LAKEBASE_PG_USER is {name}, which is root: PostgreSQL does not run as root; name another user")
    return name
