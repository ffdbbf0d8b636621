"""Fetches packages of a Debian release with apt, without root, and installs nothing.

apt gets lists of its own and an empty list of installed packages. It uses the system's mirror and proxy, and checks each file
against Debian's signature. Knows nothing about PostgreSQL but the release that has each major.
"""

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

from lakebase_operator.platform.local.engine import NotReady

SUITES = {17: "trixie", 18: "forky"}
_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
_OLD_KEYRING = (
    f"{_KEYRING} is too old for this release of Debian: download the package debian-archive-keyring from "
    "https://packages.debian.org/stable/debian-archive-keyring, and install it with `sudo dpkg --install`"
)
_MIRROR = "http://deb.debian.org/debian"
_HOOKS = ("Pre-Invoke", "Post-Invoke", "Post-Invoke-Success")
_LISTS_SECONDS = 24 * 3600
# The libraries of PostGIS are some 100 MB.
_APT_SECONDS = 3600


class DebianArchive:
    """The Debian release of one major. Only one process at a time may use a directory."""

    def __init__(self, directory: Path, major: int, *, has_sources: bool = False) -> None:
        """directory: keeps the lists. Raises: NotReady if this machine cannot fetch Debian's packages."""
        self.suite = SUITES[major]
        self._directory = directory.absolute() / self.suite
        self._kinds = ("deb", "deb-src") if has_sources else ("deb",)
        if missing := [name for name in ("apt-get", "apt-cache", "dpkg-deb") if not shutil.which(name)]:
            raise NotReady(
                f"extensions are fetched from Debian's packages, and this machine has no {missing[0]}: "
                "install the extension into your PostgreSQL with your system's tools"
            )
        if not _KEYRING.exists():
            raise NotReady(f"Debian's packages cannot be verified without {_KEYRING}: install debian-archive-keyring")

    def update(self) -> None:
        """Fetches the lists of packages, unless they are less than a day old. Raises: NotReady."""
        sources = "".join(f"{kind} [signed-by={_KEYRING}] {_mirror()} {self.suite} main\n" for kind in self._kinds)
        listed, done = self._directory / "sources.list", self._directory / "updated"
        if done.exists() and done.read_text() == sources and time.time() - done.stat().st_mtime < _LISTS_SECONDS:
            return
        for name in ("state/lists/partial", "cache/archives/partial"):
            (self._directory / name).mkdir(parents=True, exist_ok=True)
        (self._directory / "status").touch()
        listed.write_text(sources)
        # The system's hooks are about its own lists.
        hooks = self._directory / "without-hooks.conf"
        hooks.write_text("".join(f"#clear APT::Update::{name};\n" for name in _HOOKS))
        # Otherwise apt only warns if it cannot reach the mirror.
        self.run("apt-get", "update", "-c", os.fspath(hooks), "-o", "APT::Update::Error-Mode=any")
        done.write_text(sources)

    def names(self, prefix: str) -> list[str]:
        """Returns the packages whose names begin so."""
        return sorted(self.run("apt-cache", "pkgnames", prefix).split())

    def with_dependencies(self, packages: Iterable[str]) -> list[str]:
        """Returns all packages that an empty system needs for these."""
        # `--simulate` would take five seconds more.
        printed = self.run("apt-get", "install", "--print-uris", "--yes", *packages)
        return re.findall(r"^'\S+' ([^_\s]+)_", printed, re.MULTILINE)

    def download(self, packages: Iterable[str], into: Path) -> dict[str, Path]:
        """Returns the file of each package. apt keeps a file that is there already, if its checksum is right."""
        names = sorted(set(packages))
        if not names:
            return {}
        try:
            self.run("apt-get", "download", *names, directory=into)
        except NotReady:
            # The mirror may have replaced a package since the lists were read.
            (self._directory / "updated").unlink(missing_ok=True)
            raise
        return {name: max(into.glob(f"{name}_*.deb"), key=lambda file: file.stat().st_mtime) for name in names}

    def run(self, tool: str, *arguments: str, directory: Path | None = None) -> str:
        """Returns the output of apt-get or apt-cache. Raises: NotReady with apt's errors."""
        options = {
            "Dir::Etc::sourcelist": self._directory / "sources.list",
            "Dir::Etc::sourceparts": os.devnull,
            "Dir::Etc::preferences": os.devnull,
            "Dir::Etc::preferencesparts": os.devnull,
            "Dir::State": self._directory / "state",
            "Dir::State::status": self._directory / "status",
            "Dir::Cache": self._directory / "cache",
            # Docker's images switch this cache off, and each call would parse the lists again for two seconds.
            "Dir::Cache::pkgcache": "pkgcache.bin",
            "APT::Install-Recommends": 0,
            "APT::Default-Release": "",
            # Whatever the system's configuration allows.
            "Acquire::AllowInsecureRepositories": "false",
            "APT::Get::AllowUnauthenticated": "false",
            # Only root changes the user, and apt's own could not write here.
            "APT::Sandbox::User": "root",
            "Acquire::Languages": "none",
            "Acquire::Retries": 3,
            "Acquire::IndexTargets::deb::DEP-11::DefaultEnabled": "false",
        }
        settings = [word for name, value in options.items() for word in ("-o", f"{name}={value}")]
        return _output([tool, "-q", *settings, *arguments], f"{tool} {arguments[0]} for {self.suite}", directory)


def field_of(file: Path, name: str) -> str:
    """Returns a field of a package's control file, such as Version. Raises: NotReady."""
    return _output(["dpkg-deb", "--field", os.fspath(file), name], f"reading {file.name}").strip()


def dependencies_of(file: Path) -> list[str]:
    """Returns the names in a package's Depends; of alternatives, the first. Raises: NotReady."""
    return [re.split(r"[\s:]", entry.strip())[0] for entry in field_of(file, "Depends").split(",") if entry]


def unpack(file: Path, into: Path) -> None:
    """Writes a package's files below a directory. Raises: NotReady."""
    _output(["dpkg-deb", "--extract", os.fspath(file), os.fspath(into)], f"unpacking {file.name}")


def _mirror() -> str:
    """Returns the system's mirror of Debian; on another distribution, Debian's own."""
    files = [*sorted(Path("/etc/apt/sources.list.d").glob("*.sources")), Path("/etc/apt/sources.list")]
    text = "\n".join(file.read_text(errors="replace") for file in files if os.access(file, os.R_OK))
    # Other projects' repositories often end in /debian, too, but have no updates of a release.
    entries = (
        r"^URIs:\s*(\S+/debian)/?\s*\nSuites:.*-updates",
        r"^deb\s+(?:\[[^]]*\]\s+)?(\S+/debian)/?\s+\S+-updates\s",
    )
    return next((found[1] for entry in entries if (found := re.search(entry, text, re.MULTILINE))), _MIRROR)


def _output(command: list[str], what: str, directory: Path | None = None) -> str:
    try:
        result = subprocess.run(
            command,
            cwd=directory,
            env={**os.environ, "LC_ALL": "C"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            check=False,
            timeout=_APT_SECONDS,
        )
    except subprocess.TimeoutExpired:
        raise NotReady(f"{what} has not ended within {_APT_SECONDS} s") from None
    if result.returncode != 0:
        lines = result.stderr.strip().splitlines()
        errors = [line[3:] for line in lines if line.startswith("E: ")] or lines[-1:]
        # gpgv and sqv say it differently.
        advice = f". {_OLD_KEYRING}" if re.search("NO_PUBKEY|Missing key", result.stderr) else ""
        raise NotReady(f"{what} failed: {'; '.join(errors[:3]).removesuffix('.')}{advice}")
    return result.stdout
