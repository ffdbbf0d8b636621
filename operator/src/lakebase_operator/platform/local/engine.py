"""Where the engine's programs and PostgreSQL are on this machine, and whether they can be used."""

import os
import platform
import pwd
import re
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from lakebase_operator.api.engine_config import OLDEST_MINORS, POSTGRES_MAJOR
from lakebase_operator.file_presence import is_regular_file
from lakebase_operator.platform.local.added_extensions import AddedExtensions
from lakebase_operator.platform.local.installation import (
    engine_advice,
    engine_directory,
    library_of,
    postgres_directories,
)

# pidfd_open(2), by which the supervisor waits for processes that are not its children.
KERNEL_MIN = (5, 3)
# Not `api.majors`, whose models would slow the start of quick commands.
_OLDEST_MINORS = dict(OLDEST_MINORS)
_PROGRAM_SECONDS = 30


class NotReady(Exception):
    """This machine or directory cannot run a lakebase; the text says why and what to do."""


@dataclass(frozen=True)
class Engine:
    """The paths of one build's programs, and the user that PostgreSQL runs as."""

    lakebase: str
    vfs_library: str
    # Of the major that the lakebase had at the last `up`.
    postgres_bin_dir: str
    # A system user; empty for the current user.
    postgres_user: str
    # The directory of `AddedExtensions`; empty if none were added.
    extensions: str = ""

    @property
    def psql(self) -> str | None:
        """The psql of this PostgreSQL, or else the one on PATH."""
        return shutil.which(f"{self.postgres_bin_dir}/psql") or shutil.which("psql")

    @property
    def major(self) -> int:
        """The major in `postgres_bin_dir`."""
        return _major_in(self.postgres_bin_dir) or POSTGRES_MAJOR

    def bin_dir(self, major: int) -> str | None:
        """Returns the directory of a major's programs, with the added extensions; None if this machine has none."""
        plain = self.plain_bin_dir(major)
        if plain is None or not self.extensions:
            return plain
        return AddedExtensions(Path(self.extensions)).merged_or_last(self.lakebase, plain, major)

    def plain_bin_dir(self, major: int) -> str | None:
        """Returns the directory in which a major's programs are installed; None if this machine has none."""
        with suppress(NotReady):
            return self.postgres_bin_dir if major == self.major else _found_postgres(major)
        return None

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


def find_engine(major: int | None = None) -> Engine:
    """Finds the programs where LAKEBASE_BIN, LAKEBASE_VFS and the variables of `find_postgres` say (build/env.sh sets them), or
    else in the places of `installation.py` and on PATH. LAKEBASE_PG_USER names the user of PostgreSQL.

    Raises: NotReady.
    """
    _check_kernel()
    lakebase = _program("lakebase", os.environ.get("LAKEBASE_BIN", engine_directory()), engine_advice())
    library = Path(os.environ.get("LAKEBASE_VFS") or library_of(Path(lakebase)))
    if not is_regular_file(library):
        raise NotReady(f"{library} does not exist: {engine_advice()}")
    bin_dir = find_postgres(major)
    _run([lakebase, "--version"])
    return Engine(lakebase, str(library.resolve()), bin_dir, _postgres_user())


def find_postgres(major: int | None) -> str:
    """Returns the directory of the first usable PostgreSQL of this major, or else of the newest.

    LAKEBASE_TEST_PG names it, unless that one is of another major; then LAKEBASE_PG17 or LAKEBASE_PG18 does.

    Raises: NotReady, with the fault of the first one.
    """
    named = os.environ.get(variable := "LAKEBASE_TEST_PG")
    if major is not None and (named is None or _major_in(named) in set(_OLDEST_MINORS) - {major}):
        named = os.environ.get(variable := f"LAKEBASE_PG{major}")
    wanted = major or POSTGRES_MAJOR
    advice = (
        "run `make install` in a clone of Lakebase, which brings PostgreSQL along. "
        f"Or install PostgreSQL {wanted} (the system's package, or a file of the wheel `lakebase-postgres`), "
        f"or name the directory of its programs in LAKEBASE_PG{wanted}"
        if named is None
        else f"correct or unset {variable}, which names that directory"
    )
    if named is None and major is None:
        for each in sorted(_OLDEST_MINORS, reverse=True):
            with suppress(NotReady):
                return find_postgres(each)
    faults: list[NotReady] = []
    for directory in postgres_directories(wanted) if named is None else [named]:
        try:
            postgres = Path(_program("postgres", directory, advice))
            _check_postgres(str(postgres), major, advice)
            _program("initdb", str(postgres.parent), advice)
        except NotReady as fault:
            faults.append(fault)
        else:
            return str(postgres.parent)
    raise faults[0] if faults else NotReady(f"the program postgres is not on PATH: {advice}")


_found_postgres = cache(find_postgres)
"""Remembers only successes: a major may be installed while the operator runs."""


@cache
def _release(postgres: str) -> tuple[int, int, str]:
    """Returns the major, the minor and the whole version. Raises: NotReady."""
    version = _run([postgres, "--version"])
    found = re.search(r"\) (\d+)(?:\.(\d+))?", version)
    return (int(found[1]), int(found[2] or 0), version) if found else (0, 0, version)


def _major_in(directory: str) -> int | None:
    """Returns the major of the PostgreSQL in a directory; None if none runs there."""
    with suppress(NotReady):
        return _release(f"{directory}/postgres")[0]
    return None


def _program(name: str, directory: str | None, advice: str) -> str:
    # Not `path=`, which is split at colons.
    found = shutil.which(name if directory is None else f"{directory}/{name}")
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


def _check_postgres(postgres: str, wanted: int | None, advice: str) -> None:
    """The engine checks the release, too. `up` does it first, so that it refuses before it creates anything."""
    major, minor, version = _release(postgres)
    oldest = _OLDEST_MINORS.get(major)
    if oldest is None or wanted not in (None, major):
        needed = f"PostgreSQL {wanted or ' or '.join(map(str, _OLDEST_MINORS))}"
    elif minor < oldest:
        needed = f"{major}.{oldest} or a later {major}.x"
    else:
        return
    raise NotReady(f"{postgres} is {version.removeprefix('postgres ')}, but {needed} is needed: {advice}")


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
