"""What a confined process can reach. Shell commands stand in for the programs that a branch's superuser may run."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

from lakebase_testing.environment import as_ordinary_user, give_to_postgres, scratch

# Runs in a process of its own, which has one thread and may be of another user. Prints the commands that succeed.
# Below root they run as PostgreSQL's user, like the process $OTHER, which stands for the parent's PostgreSQL.
RUN = """
import os, subprocess, sys
from lakebase_operator.platform.local.confinement import Confinement, shortcomings
root, is_confined, *commands = sys.argv[1:]
if shortcomings():
    print(shortcomings())
    sys.exit(77)
home = f"{root}/d/member"
confinement = Confinement([f"{root}/d"], [home, f"{root}/d/ca.pem"], f"{root}/d/volume", ["AWS_"])
user = [] if os.geteuid() else ["setpriv", f"--reuid={os.stat(root).st_uid}", f"--regid={os.stat(root).st_gid}", "--clear-groups"]
with subprocess.Popen([*user, "sh", "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
    other.stdout.readline()
    how = {"env": {**os.environ, "AWS_KEY": "secret", "OTHER": str(other.pid), "R": root}}
    if is_confined:
        how = {"env": confinement.environment(how["env"]), "preexec_fn": lambda: confinement.enter(home)}
    for command in commands:
        if subprocess.run([*user, "sh", "-c", command], cwd=home, capture_output=True, **how).returncode == 0:
            print(command)
"""
ALLOWED = [
    "cat config $R/d/ca.pem /etc/passwd > /dev/null",
    "mkdir -p $R/d/volume/a && echo x > $R/d/volume/file && mv $R/d/volume/file $R/d/volume/a/",
]
FORBIDDEN = [
    "cat $R/d/ca.key",
    "cat ../ca.key",
    "cat /proc/$OTHER/root$R/d/ca.key",
    "cat /proc/$OTHER/environ",
    "test -S $R/d/socket",
    "echo x >> config",
    "chmod 600 $R/d/ca.pem",
    "touch $R/new",
    "echo x >> $R/outside",
    "truncate -s 0 $R/outside",
    'test -n "$AWS_KEY"',
]


@pytest.fixture
def root() -> Generator[Path]:
    """A directory with the files of a member beside a key and a socket."""
    made = scratch("confined")
    for name in ("d/member/config", "d/volume/identity", "d/ca.pem", "d/ca.key", "outside"):
        (made / name).parent.mkdir(parents=True, exist_ok=True)
        (made / name).write_text("text")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.fspath(made / "d" / "socket"))
    for path in (made, *made.rglob("*")):
        give_to_postgres(path)
    yield made
    shutil.rmtree(made)


@pytest.mark.parametrize("is_ordinary", [False, True], ids=["this user", "an ordinary user"])
@pytest.mark.long
def test_a_confined_process_reaches_only_its_own_files(root: Path, is_ordinary: bool) -> None:
    """Without the confinement every command succeeds, so each refusal is its work."""

    def succeeding(*, is_confined: bool) -> list[str]:
        line = [sys.executable, "-c", RUN, os.fspath(root), "yes" if is_confined else "", *ALLOWED, *FORBIDDEN]
        wrapper = as_ordinary_user() if is_ordinary else []
        ran = subprocess.run([*wrapper, *line], capture_output=True, text=True, check=False)
        if ran.returncode == 77:
            pytest.skip(f"this machine lacks {ran.stdout}")
        assert ran.returncode == 0, ran.stderr
        return ran.stdout.splitlines()

    assert succeeding(is_confined=True) == ALLOWED
    assert succeeding(is_confined=False) == [*ALLOWED, *FORBIDDEN]
    assert (root / "d" / "ca.key").exists(), "the mounts stay in the process's own namespace"
