"""The places where an installation keeps its programs: a wheel, a checkout, or the system's packages.

Only lists candidates. `engine.py` chooses among them and checks that they run.
"""

import importlib
import importlib.util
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
    return next((str(directory) for directory in directories if shutil.which("lakebase", path=directory)), None)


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
    of Debian's and Red Hat's packages, which are not on PATH. Other major versions come last, so that an error can name them.
    """
    directories: list[Path] = []
    if importlib.util.find_spec(_POSTGRES_PACKAGE) is not None:
        # Not `bin_dir(major)`: an earlier wheel takes no argument.
        first = Path(importlib.import_module(_POSTGRES_PACKAGE).bin_dir())
        directories += [first.parent / str(major) / "bin", first]
    if on_path := shutil.which("postgres"):
        directories.append(Path(on_path).parent)
    for version in (major, "*"):
        for pattern in (f"lib/postgresql/{version}/bin", f"pgsql-{version}/bin"):
            directories += sorted(Path("/usr").glob(pattern))
    return [str(directory) for directory in dict.fromkeys(directories) if shutil.which("postgres", path=directory)]
