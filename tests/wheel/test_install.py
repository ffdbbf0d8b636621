"""The wheel `lakebase`, built from this build's binaries, and used without the checkout."""

import os
import platform
import re
import shutil
import subprocess
import tomllib
import zipfile
from email import message_from_bytes
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from lakebase_testing.documents import TOP
from lakebase_testing.environment import environment, is_root, scratch
from lakebase_testing.installed import LATEST_PYTHON, Installation, check_getting_started

SMALLEST = """
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata: {name: small}
spec:
  compute: {replicas: 0}
  pageServers: {shards: 1}
"""


def test_wheel_has_a_manylinux_tag_and_the_operators_metadata(wheel: Path) -> None:
    """Registries refuse the plain tag `linux`. Version and dependencies are written in the operator's project only."""
    project = tomllib.loads((TOP / "operator" / "pyproject.toml").read_text())["project"]
    with zipfile.ZipFile(wheel) as archive:
        metadata = message_from_bytes(archive.read(f"lakebase-{project['version']}.dist-info/METADATA"))
    # The wheel has the bounds of a version in alphabetical order.
    lakehouse = [str(Requirement(it)) for it in project["optional-dependencies"]["lakehouse"]]

    assert re.fullmatch(rf"lakebase-[\d.]+-py3-none-manylinux_2_\d+_{platform.machine()}\.whl", wheel.name)
    assert set(metadata.get_all("Requires-Dist", [])) == {
        *project["dependencies"],
        *(f"{name}; extra == 'lakehouse'" for name in lakehouse),
        "lakebase-postgres; extra == 'postgres'",
    }


def test_wheel_of_a_release_has_the_licences_of_its_crates(tmp_path: Path) -> None:
    """The MIT and BSD licences require their text in every copy of a program. The layout is that of `scripts/release`."""
    source = tmp_path / "source"
    shutil.copytree(TOP / "operator" / "src", source / "operator" / "src", ignore=shutil.ignore_patterns("__pycache__"))
    (source / "packaging" / "client").mkdir(parents=True)
    for name in ("pyproject.toml", "LICENSE", "operator/pyproject.toml", "packaging/hatch_hooks.py"):
        shutil.copy(TOP / name, source / name)
    shutil.copy(TOP / "packaging" / "client" / "pyproject.toml", source / "packaging" / "client")
    (source / "licences.txt").write_text("the crates' licences")
    # A small program in the engine's place, which would take seconds to compress.
    (tmp_path / "lakebase").symlink_to(environment().bin / "compare-pages")
    (tmp_path / environment().vfs.name).symlink_to(environment().vfs)
    variables = {**os.environ, "LAKEBASE_WHEEL_BIN": str(tmp_path)}

    subprocess.run([TOP / "scripts" / "wheel", tmp_path, source], env=variables, check=True)

    with zipfile.ZipFile(next(tmp_path.glob("lakebase-*.whl"))) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith(".data/data/share/doc/lakebase/licences.txt"))
        assert archive.read(name) == b"the crates' licences"


def test_engine_is_installed_as_a_stripped_native_program(user: Installation) -> None:
    """A Python launcher before the engine would delay the start of every member."""
    engine = user.venv / "bin" / "lakebase"

    assert engine.read_bytes().startswith(b"\x7fELF")
    assert engine.stat().st_size < environment().lakebase.stat().st_size
    assert (
        user.output("venv/bin/lakebase-operator --version").split()[1] == user.output("lakebase --version").split()[1]
    )
    assert "switchover" in user.output("venv/bin/kubectl-lakebase --help")


def test_help_lists_every_local_command(user: Installation) -> None:
    """The engine's program hands the help to the operator."""
    verbs = re.findall(r"^  (\w+)  ", user.output("lakebase --help"), re.MULTILINE)

    assert {"up", "down", "engine"} <= set(verbs)
    assert user.output("lakebase help up").startswith("Usage: lakebase up ")


@pytest.mark.promise("The wheel alone gives an ordinary user a lakebase that survives its primary")
def test_a_row_survives_the_primary_without_checkout_or_manifest(user: Installation) -> None:
    """The first steps of the manual, on the latest Python, for which every dependency has come as a wheel."""
    assert user.output("venv/bin/python --version").startswith(f"Python {LATEST_PYTHON}.")
    check_getting_started(user)


@pytest.mark.skipif(not is_root(), reason="needs root")
def test_root_can_name_a_user_whose_group_has_another_name(user: Installation) -> None:
    """Regression: without a user postgres, `nobody` is the obvious choice, but Debian calls its group `nogroup`."""
    place = scratch("as-root")
    (place / "small.yaml").write_text(SMALLEST)
    variables = {"LAKEBASE_PG_USER": "nobody", "PYTHONDONTWRITEBYTECODE": "1"}
    try:
        up = user.shell(f"lakebase up --dir {place}/new -f {place}/small.yaml --timeout 120", variables, wrapper=[])
    finally:
        user.shell(f"lakebase down --delete-data --dir {place}/new", variables, wrapper=[])
        shutil.rmtree(place)

    assert up.returncode == 0, up.stdout + up.stderr
