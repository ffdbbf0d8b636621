"""Hatchling's hooks for the wheels `lakebase` and `lakebase-client`: the operator's metadata, and the engine with its library.

LAKEBASE_WHEEL_BIN names a directory with both binaries. Without it cargo compiles them, in the profile LAKEBASE_WHEEL_PROFILE
(release). The wheel is tagged for the machine that built it; `scripts/wheel` turns that into a manylinux tag.
"""

import json
import os
import platform
import re
import shutil
import subprocess
import tempfile
import tomllib
from pathlib import Path
from typing import Any, NoReturn

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.builders.wheel import WheelBuilderConfig
from hatchling.metadata.plugin.interface import MetadataHookInterface

ENGINE = "lakebase"
LIBRARY = "liblakebase_vfs.so"
# Below the installation's prefix, where the operator looks. In bin/, pipx and uv would offer the library as a command.
LIBRARY_DIRECTORY = "lib/lakebase"
# The licences of the crates that are linked into the binaries. `scripts/release` puts this file beside pyproject.toml.
LICENCES = "licences.txt"
CLIENT = "lakebase-client"
# The dependencies that the client does not get, each with the extra that brings it. Only the operator's own process needs kopf.
NOT_FOR_CLIENT = {"kubernetes": "kubernetes", "kopf": None}


class OperatorMetadata(MetadataHookInterface):
    """Keeps version, dependencies and commands in one place: the operator's project."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Fills in every dynamic field."""
        operator = tomllib.loads((Path(__file__).parent.parent / "operator" / "pyproject.toml").read_text())["project"]
        metadata.update({field: operator[field] for field in metadata["dynamic"]})
        if metadata["name"] != CLIENT:
            # For machines that have no PostgreSQL 17 or 18.
            metadata["optional-dependencies"]["postgres"] = ["lakebase-postgres"]
            return
        by_name = {re.split(r"[^\w.-]", each)[0]: each for each in operator["dependencies"]}
        metadata["dependencies"] = [each for name, each in by_name.items() if name not in NOT_FOR_CLIENT]
        metadata["optional-dependencies"] = {extra: [by_name[name]] for name, extra in NOT_FOR_CLIENT.items() if extra}


class EngineBinaries(BuildHookInterface[WheelBuilderConfig]):
    """Adds stripped copies of the engine and its library."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Runs before the wheel is written. The engine is installed as a script, so no interpreter starts before it."""
        _check_machine()
        given = os.environ.get("LAKEBASE_WHEEL_BIN")
        built = Path(given) if given else _compile(Path(self.root) / "engine")
        self._stripped = tempfile.TemporaryDirectory(prefix="lakebase-wheel-")
        engine, library = (_strip(built / name, Path(self._stripped.name)) for name in (ENGINE, LIBRARY))
        build_data["shared_scripts"][engine] = ENGINE
        build_data["shared_data"][library] = f"{LIBRARY_DIRECTORY}/{LIBRARY}"
        if (licences := Path(self.root) / LICENCES).is_file():
            build_data["shared_data"][str(licences)] = f"share/doc/lakebase/{LICENCES}"
        build_data["pure_python"] = False
        # Neither binary links to Python, so one wheel serves every version of it.
        build_data["tag"] = f"py3-none-linux_{platform.machine()}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Removes the stripped copies."""
        self._stripped.cleanup()


def _check_machine() -> None:
    system, machine = platform.system(), platform.machine()
    if system != "Linux" or machine not in ("x86_64", "aarch64"):
        _refuse(
            f"this is {system} on {machine}: install on Linux on x86_64 or aarch64, for example in a virtual machine"
        )
    if platform.libc_ver()[0] != "glibc":
        _refuse("this system has no glibc: install on one that has, such as Debian 12")


def _compile(workspace: Path) -> Path:
    """Builds engine and library; returns their directory."""
    # rustup's installer puts cargo there, and may leave PATH as it is.
    path = os.pathsep.join([os.environ.get("PATH", os.defpath), os.path.expanduser("~/.cargo/bin")])  # noqa: PTH111 (no error without a home)
    # strip runs only after the compiler, but its absence should not show after minutes of work.
    needed = {
        "cargo": "Rust (https://rustup.rs)",
        "cc": "a C compiler (Debian: gcc and libc6-dev)",
        "strip": "binutils",
    }
    missing = [what for program, what in needed.items() if shutil.which(program, path=path) is None]
    if missing:
        _refuse(
            f"compiling the engine needs {' and '.join(missing)}: install that, or a wheel, which needs no compiler"
        )
    profile = os.environ.get("LAKEBASE_WHEEL_PROFILE", "release")
    command = ["cargo", "build", "--locked", "--profile", profile, "-p", "lakebase", "-p", "vfs"]
    command.append("--message-format=json-render-diagnostics")
    result = subprocess.run(
        command, cwd=workspace, env={**os.environ, "PATH": path}, stdout=subprocess.PIPE, check=False
    )
    if result.returncode != 0:
        rust = tomllib.loads((workspace / "rust-toolchain.toml").read_text())["toolchain"]["channel"]
        _refuse(f"cargo failed, see above: the engine needs Rust {rust} (https://rustup.rs) and access to crates.io")
    # The user's configuration of cargo decides where the files go, so ask cargo.
    programs = [Path(found) for line in result.stdout.splitlines() if (found := json.loads(line).get("executable"))]
    return next(program.parent for program in programs if program.name == ENGINE)


def _strip(binary: Path, directory: Path) -> str:
    """Writes a copy without symbols into the directory; returns its path."""
    if not binary.is_file():
        _refuse(f"{binary} does not exist: name the directory of the binaries in LAKEBASE_WHEEL_BIN, or unset it")
    if shutil.which("strip") is None:
        _refuse("the program strip is missing: install binutils")
    copy = directory / binary.name
    if subprocess.run(["strip", "--strip-unneeded", "-o", copy, binary], check=False).returncode != 0:
        _refuse(
            f"cannot strip {binary}, see above: it must be built for {platform.machine()}, and {directory} needs room"
        )
    copy.chmod(0o755)
    return str(copy)


def _refuse(reason: str) -> NoReturn:
    """Ends the build with one line, which pip shows without a traceback."""
    raise SystemExit(f"lakebase: {reason}")
