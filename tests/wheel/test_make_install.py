"""`make install` after its compilation: an installation with its own PostgreSQL, used as the README says."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_testing.documents import TOP, commands
from lakebase_testing.environment import give_to_postgres, is_root, scratch
from lakebase_testing.installed import Installation

SCRIPT = TOP / "scripts" / "install"


@pytest.fixture
def home() -> Iterator[Path]:
    """An ordinary user's home directory. Its lakebase is stopped at the end."""
    yield (made := give_to_postgres(scratch("install")))
    if (made / "shop" / ".lakebase").exists():
        Installation(made).shell(".local/bin/lakebase down --delete-data --dir shop/.lakebase")
    shutil.rmtree(made)


@pytest.mark.promise("After make install, the README's lines work without the clone")
def test_the_readme_works_without_the_clone(wheel: Path, home: Path) -> None:
    """Regression: `lakebase up` found no PostgreSQL on Debian 12, although `make` had just fetched one into the clone."""
    prefix, project = home / ".local", home / "shop"
    installed, python = prefix / "lib" / "lakebase", project / ".venv" / "bin" / "python"
    # Saves a download: `scripts/pgbouncer` keeps a program that is recent enough, and set-up has run the rest of it.
    (pgbouncer := installed / "pgbouncer" / "bin" / "pgbouncer").parent.mkdir(parents=True)
    pgbouncer.symlink_to(os.environ["LAKEBASE_PGBOUNCER"])

    def typed(script: str) -> str:
        script = script.replace("/usr/local", str(prefix)).replace("/var/tmp/shop", str(project))
        return Installation(home).output(
            script, {"PATH": f"{prefix}/bin:/usr/bin:/bin", "XDG_STATE_HOME": f"{home}/state"}
        )

    # Only root installs for other users. Regression: its Python was in its home, and no other user could run `lakebase up`.
    (private := home / "pyenv").mkdir(mode=0o700)
    own = {"LAKEBASE_PYTHON": shutil.copy(Path(sys.executable).resolve(), private / "python3")} if is_root() else {}
    variables = os.environ | {name: str(it) for name, it in own.items()}
    subprocess.run([SCRIPT, prefix, wheel], check=True, umask=0o077, env=variables)
    # The README's line of pip, with uv's cache.
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", project / ".venv"], check=True)
    uv = ["uv", "pip", "install", "--quiet", "--link-mode", "copy", "--python", python]
    subprocess.run([*uv, "pytest>=9,<10", *installed.glob("lakebase_client-*.whl")], check=True)
    give_to_postgres(project)

    seen = typed("".join(commands("README.md", "Install")))

    assert " PostgreSQL 18." in seen.partition("(1 row)")[0].rpartition(" version ")[2]
    assert " 1 passed in " in seen
    assert (installed / "share" / "docs" / "guides" / "local.md").is_file()
    assert not (project / ".lakebase").exists()

    # Both environments find the copies. Where the system has its own PostgreSQL, `up` has rightly preferred that.
    search = (
        "from lakebase_operator.platform.local.installation import *\n"
        "print(*postgres_directories(17), *postgres_directories(18), *installed_pgbouncers())"
    )
    servers = [installed / "postgresql" / major / "bin" for major in ("17", "18")]
    for each in (python, installed / "bin" / "python"):
        assert {*servers, pgbouncer} <= set(map(Path, typed(f"{each} -c {shlex.quote(search)}").split()))

    # Nothing leads back into the clone.
    for server in servers:
        assert str(TOP) not in typed(f"LD_TRACE_LOADED_OBJECTS=1 {server}/postgres")
    assert {path for path in prefix.rglob("*") if path.is_symlink() and TOP in path.readlink().parents} <= {pgbouncer}

    (remove,) = commands("docs/start/install.md", "Uninstall")
    subprocess.run(["bash", "-ec", remove.replace("/usr/local", str(prefix))], check=True)
    assert sorted(prefix.rglob("*")) == [prefix / "bin", prefix / "lib"]


def test_the_command_of_another_installation_is_not_replaced(wheel: Path, home: Path) -> None:
    """pipx puts its links into ~/.local/bin, too."""
    (home / "bin").mkdir()
    (home / "bin" / "lakebase").write_text("another")

    result = subprocess.run([SCRIPT, home, wheel], capture_output=True, text=True, check=False)

    assert (result.returncode, "belongs to another installation" in result.stderr) == (1, True)
    assert (home / "bin" / "lakebase").read_text() == "another"
    assert not (home / "lib").exists()
