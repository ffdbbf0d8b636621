"""The places where an installation keeps its programs: a wheel, `make install`, a checkout, or the system's packages.

Only lists candidates. `engine.py` chooses among them and checks that they run.
"""

import importlib
import importlib.util
import os
import shutil
import sys
from pathlib import Path

LIBRARY = "liblakebase_vfs.so"
_POSTGRES_PACKAGE = "lakebase_postgres"


def engine_directory() -> str | None:
    """Returns the directory of the engine that was installed with the running program, or None if there is no such engine.

    PATH may not have that directory: pipx links to commands, and a virtual environment works without being activated.
    """
    directories = (Path(sys.argv[0]).resolve().parent, Path(sys.executable).parent)
    return next((str(directory) for directory in directories if shutil.which(f"{directory}/lakebase")), None)


def library_of(engine: Path) -> Path:
    """Returns the path of the library that belongs to an engine: beside it in a build, below `lib` in a wheel."""
    beside, installed = engine.parent / LIBRARY, engine.parent.parent / "lib" / "lakebase" / LIBRARY
    return installed if installed.is_file() and not beside.is_file() else beside


def engine_advice() -> str:
    """Returns how to get a missing engine or library. Only a user with a checkout can run make."""
    is_checkout = any((parent / "engine" / "Cargo.toml").is_file() for parent in Path(__file__).parents[5:6])
    if is_checkout:
        return "run `make build`, then `source build/env.sh`"
    return "install the wheel `lakebase`, which has the engine, and leave LAKEBASE_BIN and LAKEBASE_VFS unset"


def postgres_directories(major: int) -> list[str]:
    """Returns the directories that have a program `postgres` of any version, the preferred one first.

    The wheel `lakebase-postgres` comes first, because the user installed it for this purpose. Then come PATH, and the directories
    of Debian's and Red Hat's packages, which are not on PATH. The copy of `make install` follows them, because they get the
    system's updates and extensions. Other major versions come last, so that an error can name them.
    """
    directories: list[Path] = []
    if importlib.util.find_spec(_POSTGRES_PACKAGE) is not None:
        # Not `bin_dir(major)`: an earlier wheel takes no argument.
        first = Path(importlib.import_module(_POSTGRES_PACKAGE).bin_dir())
        directories += [first.parent / str(major) / "bin", first]
    if on_path := shutil.which("postgres"):
        directories.append(Path(on_path).parent)
    directories += _packaged_postgres(str(major))
    directories += [home / "postgresql" / str(major) / "bin" for home in _installations()]
    directories += _packaged_postgres("*")
    return [str(directory) for directory in dict.fromkeys(directories) if shutil.which(f"{directory}/postgres")]


def installed_pgbouncers() -> list[str]:
    """Returns the paths at which `make install` may have put PgBouncer."""
    return [str(home / "pgbouncer" / "bin" / "pgbouncer") for home in _installations()]


def _packaged_postgres(version: str) -> list[Path]:
    patterns = (f"lib/postgresql/{version}/bin", f"pgsql-{version}/bin")
    return [directory for pattern in patterns for directory in sorted(Path("/usr").glob(pattern))]


def _installations() -> list[Path]:
    """The directories that `scripts/install` may have filled: this program's own, and those of the two usual prefixes.

    The usual ones serve a wheel that was installed elsewhere, such as in a project's virtual environment.
    """
    own_prefix = os.path.expanduser("~/.local")  # noqa: PTH111  # Path.expanduser fails for a user without a home.
    return [Path(sys.prefix), *(Path(prefix, "lib", "lakebase") for prefix in (own_prefix, "/usr/local"))]
