"""An installation without a checkout: a virtual environment, a link to one command, and none of the build's variables."""

import os
import shutil
import subprocess
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from lakebase_testing.documents import TOP, commands
from lakebase_testing.environment import IS_SOAK, as_ordinary_user, environment, is_root, postgres_owner, scratch

# For a command on a busy machine; `up` itself gives up after 300 s.
SECONDS_MAX = 1000 if IS_SOAK else 400
# The tests' own Python is an older one, for the sake of the lakehouse.
LATEST_PYTHON = "3.15"


@dataclass(frozen=True)
class Installation:
    """A home directory with the virtual environment `venv`, and with `bin/lakebase` as pipx links it."""

    home: Path

    @property
    def venv(self) -> Path:
        """The virtual environment, which is not on PATH."""
        return self.home / "venv"

    def install(self, *arguments: str, with_pip: bool = False, into: str = "venv") -> None:
        """Installs packages. The user owns them afterwards, or Python would compile them again at each start.

        into: a virtual environment in the home directory. If it is missing, it is created with the Python of `venv`.
        with_pip: may build a package; otherwise all must have wheels.
        """
        python = self.home / into / "bin" / "python"
        if not python.exists():
            subprocess.run(["uv", "venv", "--quiet", "--python", self.venv, self.home / into], check=True)
        # Copies, because the change of owner below would reach uv's cache through hard links.
        uv = ["uv", "pip", "install", "--python", python, "--link-mode", "copy", "--only-binary", ":all:"]
        install = [python, "-m", "pip", "install"] if with_pip else uv
        subprocess.run([*install, "--quiet", *arguments], cwd=self.home, check=True)
        if is_root():
            subprocess.run(["chown", "-R", "--no-dereference", f"{postgres_owner().pw_name}:", self.home], check=True)

    def shell(
        self, script: str, more: Mapping[str, str] | None = None, wrapper: Sequence[str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs commands in the home directory, as an ordinary user unless another wrapper is given. PostgreSQL is on PATH."""
        variables = {
            "HOME": str(self.home),
            "PATH": f"{self.home}/bin:{environment().postgres_bin}:/usr/bin:/bin",
            # Suites run side by side, each in its own range of ports.
            **{name: value for name, value in os.environ.items() if name == "LAKEBASE_PORTS"},
            **(more or {}),
        }
        command = [*(as_ordinary_user() if wrapper is None else wrapper), "bash", "-ec", script]
        return subprocess.run(
            command,
            cwd=self.home,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=SECONDS_MAX,
        )

    def output(self, script: str, more: Mapping[str, str] | None = None) -> str:
        """Runs commands that must succeed; returns their standard output."""
        result = self.shell(script, more)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout


@contextmanager
def installed(requirement: str, *, with_pip: bool = False, python: str = "") -> Generator[Installation]:
    """Installs a wheel or a URL into an empty virtual environment. At the end, stops its lakebases and removes everything.

    Dependencies have the versions of the lock file, so that a new release of one cannot fail a test. uv has them in its cache.

    python: the path of another Python than the latest.
    """
    installation = Installation(home := scratch("wheel"))
    try:
        locked = home / "constraints.txt"
        venv = [python or _latest_python(), "-m", "venv", *([] if with_pip else ["--without-pip"])]
        subprocess.run([*venv, installation.venv], check=True)
        export = [
            "uv",
            "export",
            "--quiet",
            "--frozen",
            "--no-dev",
            "--all-extras",
            "--no-emit-project",
            "--no-hashes",
            "-o",
            locked,
        ]
        subprocess.run(export, cwd=TOP / "operator", check=True)
        (home / "bin").mkdir()
        (home / "bin" / "lakebase").symlink_to(installation.venv / "bin" / "lakebase")
        installation.install("--constraint", str(locked), requirement, with_pip=with_pip)
        yield installation
    finally:
        for settings in list(home.glob("*/settings.json")):
            installation.shell(f"lakebase down --delete-data --dir {settings.parent}")
        shutil.rmtree(home)


def _latest_python() -> str:
    """Returns the path of a Python of `LATEST_PYTHON` that the ordinary user can run."""
    downloads = os.environ.get("UV_PYTHON_INSTALL_DIR", TOP / "build" / "python")
    command = [TOP / "scripts" / "python", *(["--public"] if is_root() else []), downloads, LATEST_PYTHON]
    return subprocess.check_output(command, env=os.environ | {"LAKEBASE_PYTHON": ""}, text=True).strip()


def check_getting_started(installation: Installation) -> None:
    """Types the first steps of the manual: `up` without a manifest, a write, the kill of the primary, a read, `down`."""
    script = "".join(commands("docs/start/getting-started.md", "On this machine"))

    # The machine may have a newer PostgreSQL than the one on PATH.
    seen = installation.output(script, {"LAKEBASE_TEST_PG": str(environment().postgres_bin)})

    assert "lakebase kill primary" in script
    assert f" from {(environment().postgres_bin / 'postgres').resolve().parent}\n" in seen
    assert " Lisbon\n(1 row)" in seen.partition("was killed")[2]
    assert not (installation.home / ".lakebase").exists()
