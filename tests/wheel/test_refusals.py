"""Machines on which the wheel cannot be built or used: one line says what to do, the status is not 0, and nothing is left."""

import platform
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import pytest

from lakebase_testing.documents import TOP
from lakebase_testing.environment import as_ordinary_user, environment, is_root, scratch
from lakebase_testing.faults import SmallDisk
from lakebase_testing.installed import Installation

# The 32-bit architecture that setarch can report on this machine.
UNSUPPORTED = {"x86_64": "i686", "aarch64": "armv8l"}[platform.machine()]


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory that the ordinary user can read."""
    yield (made := scratch("refusal"))
    shutil.rmtree(made)


def program(path: Path, script: str) -> None:
    """Writes a shell script that stands in for a program."""
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def refusal(
    user: Installation, script: str, more: Mapping[str, str] | None = None, wrapper: Sequence[str] | None = None
) -> str:
    """Runs a command that must fail without making anything in the home directory; returns its one line."""
    before = set(user.home.iterdir())

    result = user.shell(script, more, wrapper)

    assert result.returncode == 1, result.stdout + result.stderr
    (line,) = result.stderr.splitlines()
    assert line.startswith("lakebase: ")
    assert "make build" not in line
    assert set(user.home.iterdir()) == before
    return line


def test_up_refuses_another_postgres(user: Installation, place: Path) -> None:
    """The line names the version that was found, the one that is needed, and the variable that led to it."""
    program(place / "postgres", "echo 'postgres (PostgreSQL) 15.8'")

    line = refusal(user, "lakebase up", {"LAKEBASE_TEST_PG": str(place)})

    assert "15.8, but PostgreSQL 17 or 18" in line
    assert "correct or unset LAKEBASE_TEST_PG" in line


def test_up_refuses_another_architecture(user: Installation) -> None:
    """pip refuses the wheel by its tag; this is an installation that was copied. setarch changes what uname reports."""
    line = refusal(user, f"setarch {UNSUPPORTED} lakebase up")

    assert f"this is Linux on {UNSUPPORTED}: a lakebase needs Linux on x86_64 or aarch64" in line


def test_up_names_the_glibc_that_a_program_needs(user: Installation, place: Path) -> None:
    """The dynamic loader prints a line for each version that it lacks, in no order."""
    lines = (f"lakebase: /lib/libc.so.6: version \\`GLIBC_{version}' not found" for version in ("2.34", "2.9", "2.33"))
    program(place / "lakebase", "".join(f'echo "{line}" >&2\n' for line in lines) + "exit 1")
    (place / "liblakebase_vfs.so").touch()

    assert "needs glibc 2.34 or later: use a newer system" in refusal(user, "lakebase up", {"LAKEBASE_BIN": str(place)})


@pytest.mark.parametrize("variable", ["LAKEBASE_BIN", "LAKEBASE_VFS"])
def test_advice_for_a_missing_engine_needs_no_checkout(user: Installation, variable: str) -> None:
    """A user of the wheel cannot run make."""
    assert "install the wheel `lakebase`" in refusal(user, "lakebase up", {variable: "/nowhere"})


@pytest.mark.parametrize("words", ["up", "--help", "status"])
def test_a_python_that_cannot_be_run_is_named(user: Installation, place: Path, words: str) -> None:
    """Regression: the error blamed the wheel, `--help` showed the engine's commands, and `status` asked for a safekeeper."""
    shutil.copy(user.venv / "bin" / "lakebase", place)
    (place / "closed").mkdir(mode=0o000)
    (place / "python").symlink_to(place / "closed" / "python3")
    (place / "lakebase-operator").write_text(f"#!{place}/python\n")
    (place / "lakebase-operator").chmod(0o755)
    try:
        assert f"needs the Python {place}/closed/python3, which" in refusal(user, f"{place}/lakebase {words}")
    finally:
        (place / "closed").rmdir()


def test_engine_without_operator_says_what_to_install(user: Installation, place: Path) -> None:
    """The engine's image has this program alone."""
    shutil.copy(user.venv / "bin" / "lakebase", place)

    assert "needs lakebase-operator" in refusal(user, f"PATH=/nowhere {place}/lakebase up")


def test_up_refuses_a_disk_without_room(user: Installation, place: Path) -> None:
    """Safekeepers would wait for space, and `up` for its time-out of five minutes."""
    with SmallDisk(place / "small", 64) as disk:
        wrapper = [*disk.wrapper, *as_ordinary_user()]

        line = refusal(user, f"lakebase up --dir {disk.mount_point}/new", wrapper=wrapper)

        assert "has 64 MiB free" in line
        assert "make room, or choose another --dir" in line
        assert list(disk.path.iterdir()) == []


@pytest.mark.skipif(not is_root(), reason="needs root")
def test_up_as_root_refuses_a_home_that_postgres_cannot_enter(user: Installation, place: Path) -> None:
    """The advice depends on what lies in the closed directory: the lakebase, or the installation."""
    place.chmod(0o700)
    library = shutil.copy(environment().vfs, place)
    of_postgres = {"LAKEBASE_PG_USER": environment().postgres_user, "PYTHONDONTWRITEBYTECODE": "1"}

    data = refusal(user, f"lakebase up --dir {place}/new", of_postgres, wrapper=[])
    programs = refusal(user, "lakebase up", {**of_postgres, "LAKEBASE_VFS": str(library)}, wrapper=[])

    assert f"cannot enter {place}: choose a --dir" in data
    assert f"cannot enter {place}: install as an ordinary user" in programs
    assert not (place / "new").exists()


@pytest.mark.skipif(not is_root(), reason="needs root")
def test_an_installation_under_a_strict_umask_is_refused_as_a_whole(user: Installation, place: Path) -> None:
    """Regression: `up` advised `chmod` for eight directories in turn, and then initdb could not read its libraries."""
    library = Path(shutil.copy(environment().vfs, place))
    library.chmod(0o700)
    variables = {"LAKEBASE_PG_USER": environment().postgres_user, "PYTHONDONTWRITEBYTECODE": "1"}

    line = refusal(user, "lakebase up", {**variables, "LAKEBASE_VFS": str(library)}, wrapper=[])

    assert f"cannot read {library}" in line
    assert "umask 022" in line


@pytest.mark.parametrize(
    ("wrapper", "expected"),
    [
        (
            [],
            "lakebase: compiling the engine needs Rust (https://rustup.rs) and a C compiler "
            "(Debian: gcc and libc6-dev) and binutils",
        ),
        (["setarch", UNSUPPORTED], f"lakebase: this is Linux on {UNSUPPORTED}: install on Linux on x86_64 or aarch64"),
        (["env", "LAKEBASE_WHEEL_BIN=/nowhere"], "lakebase: /nowhere/lakebase does not exist: name the directory"),
    ],
)
def test_build_from_source_says_what_is_missing(place: Path, wrapper: list[str], expected: str) -> None:
    """What `pip install git+URL` shows on a machine without a toolchain, with another processor, or with a wrong variable."""
    bare = ["env", "PATH=/nowhere", f"HOME={place}"]
    build = f"import hatchling.build; hatchling.build.build_wheel({str(place / 'out')!r})"
    command = [*wrapper, *bare, sys.executable, "-c", build]

    result = subprocess.run(command, cwd=TOP, capture_output=True, text=True, check=False)

    assert result.returncode == 1
    assert result.stderr.splitlines()[-1].startswith(expected), result.stderr
    assert "Traceback" not in result.stderr
    assert list(place.rglob("*.whl")) == []
