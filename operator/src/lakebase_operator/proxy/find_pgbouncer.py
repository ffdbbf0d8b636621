"""Finds a PgBouncer that is recent enough."""

import os
import re
import shutil
import subprocess
from pathlib import Path

VARIABLE = "LAKEBASE_PGBOUNCER"
# Earlier releases can be crashed without a login, and 1.25 forgets a user's SCRAM keys when it connects to PostgreSQL again.
_VERSION_MIN = (1, 26, 1)
_ANSWER_SECONDS = 30


class PgBouncerMissing(Exception):
    """There is no usable PgBouncer; the text says what to do."""


def find_pgbouncer() -> Path:
    """Returns the program that $LAKEBASE_PGBOUNCER names, or else the system's. Raises: PgBouncerMissing."""
    # Debian installs the program in a directory that is only on root's PATH.
    program = os.environ.get(VARIABLE) or shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
    problem = _check(program) if program else "none is installed"
    if problem or not program:
        raise PgBouncerMissing(
            f"spec.pooler needs PgBouncer {'.'.join(map(str, _VERSION_MIN))} or later, but {problem}: "
            f"install it, and put it on PATH or set {VARIABLE} to it (docs/start/install.md)"
        )
    return Path(shutil.which(program) or program).absolute()


def _check(program: str) -> str:
    try:
        answer = subprocess.run([program, "--version"], capture_output=True, timeout=_ANSWER_SECONDS, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        return f"{program} does not run ({error})"
    found = re.match(rb"PgBouncer (\d+)\.(\d+)\.(\d+)", answer.stdout)
    if found is None:
        return f"{program} is another program"
    return "" if tuple(map(int, found.groups())) >= _VERSION_MIN else f"{program} is {found[0].decode()}"
