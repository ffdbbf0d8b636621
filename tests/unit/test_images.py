"""`scripts/images` with a fake docker: which image tags exist afterwards."""

import shutil
import subprocess
from pathlib import Path

import pytest

TOP = Path(__file__).parents[2]
IMAGES = {"lakebase/engine:dev", "lakebase/operator:dev"}

# Keeps a list of tags. Like docker 29, the fake cannot tag an image by the ID that `--iidfile` reports.
DOCKER = """
known=$(dirname "$0")/known
case $1 in
  build)
    case $* in *"$FAILS"/Dockerfile*) exit 1 ;; esac
    while [ $# -gt 1 ]; do
      case $1 in --tag) echo "$2" >> "$known" ;; --iidfile) echo sha256:0 > "$2" ;; esac
      shift
    done ;;
  tag) grep -qx "$2" "$known" && echo "$3" >> "$known" ;;
  image) for name; do sed -i "\\\\|^$name\\$|d" "$known"; done ;;
esac
"""
STRIP = 'cp "$3" "$2"'
CC = 'while [ "$1" != -o ]; do shift; done; touch "$2"'


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A minimal source tree with the script and fakes of the programs that the script calls."""
    scripts = ("scripts/images", "scripts/pgbouncer", "scripts/pgbouncer-preload", "engine/debian-14")
    for file in (*scripts, ".python-version", "LICENSE"):
        (tmp_path / file).parent.mkdir(exist_ok=True)
        shutil.copy(TOP / file, tmp_path / file)
    programs = tmp_path / "programs"
    for directory in (tmp_path / "build", tmp_path / "operator", programs):
        directory.mkdir()
    for name, text in {"docker": DOCKER, "strip": STRIP, "cc": CC, "uv": "", "lakebase": ""}.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)
    (programs / "known").touch()
    settings = f"export LAKEBASE_BIN={programs} LAKEBASE_VFS={programs}/lakebase PATH={programs}:$PATH\n"
    (tmp_path / "build" / "env.sh").write_text(settings)
    return tmp_path


def build(tree: Path, *options: str, fails: str = "none") -> tuple[int, set[str]]:
    """Runs the script, and returns its exit status and the image tags. fails: the image whose build fails."""
    environment = {"PATH": "/usr/local/bin:/usr/bin:/bin", "FAILS": fails}
    done = subprocess.run([tree / "scripts" / "images", *options], env=environment, capture_output=True, check=False)
    return done.returncode, set((tree / "programs" / "known").read_text().split())


def test_images_have_their_names_and_no_others(tree: Path) -> None:
    """Regression: with docker 29 both builds succeeded, and tagging then failed with "No such image"."""
    assert build(tree) == (0, {*IMAGES, "lakebase/engine-postgis:dev", "lakebase/lakehouse:dev"})


def test_large_images_can_be_left_out(tree: Path) -> None:
    """The scenarios on Kubernetes have no time for them."""
    assert build(tree, "--fewest") == (0, IMAGES)
    assert build(tree, "--no-postgis") == (0, {*IMAGES, "lakebase/lakehouse:dev"})


def test_no_image_is_tagged_if_one_build_fails(tree: Path) -> None:
    """Otherwise a new engine image could run with an old operator image."""
    status, images = build(tree, fails="operator")

    assert status != 0
    assert images == set()


@pytest.mark.parametrize(
    ("names", "status", "said"),
    [
        ("PG_partman,vector", 0, "17 partman lakebase/extension-partman:17-trixie\n18 partman"),
        ("pgrouting", 0, "17 postgis-3 lakebase/extension-postgis-3:17-trixie"),
        ("timescale", 1, "did you mean timescaledb?"),
        ("repmgr", 1, "repmgr cannot work in a lakebase"),
    ],
)
def test_names_of_extensions_are_checked_before_anything_is_built(names: str, status: int, said: str) -> None:
    """An extension's image has the name of its package, and those that it requires are built, too."""
    command = [TOP / "scripts" / "extension-images", "--list", names]

    done = subprocess.run(command, env={"PATH": "/usr/bin:/bin"}, capture_output=True, text=True, check=False)

    assert (done.returncode, said in done.stdout + done.stderr) == (status, True)
