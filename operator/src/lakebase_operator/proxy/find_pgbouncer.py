"""Finds a PgBouncer that is recent enough."""

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

VARIABLE = "LAKEBASE_PGBOUNCER"
# Earlier releases can be crashed without a login, and 1.25 forgets a user's SCRAM keys when it connects to PostgreSQL again.
_VERSION_MIN = (1, 26, 1)
_ANSWER_SECONDS = 30


class PgBouncerMissing(Exception):
    """There is no usable PgBouncer; the text says what to do."""


def find_pgbouncer(others: Sequence[str] = ()) -> Path:
    """Returns the program that $LAKEBASE_PGBOUNCER names, or else the first usable one of the system's and `others`.

    Raises: PgBouncerMissing, with the fault of the first one.
    """
    named = os.environ.get(VARIABLE)
    # Debian installs the program in a directory that is only on root's PATH.
    programs = [named] if named else filter(shutil.which, ("pgbouncer", "/usr/sbin/pgbouncer", *others))
    problems: list[str] = []
    for program in programs:
        path = shutil.which(program) or program
        if not (problem := _check(path)):
            return Path(path).absolute()
        problems.append(problem)
    how = f"and set {VARIABLE} to it" if named else f"with `make install` in a clone, or name it in {VARIABLE}"
    raise PgBouncerMissing(
        f"spec.pooler needs PgBouncer {'.'.join(map(str, _VERSION_MIN))} or later, "
        f"but {problems[0] if problems else 'none is installed'}: install it {how}"
    )


def _check(program: str) -> str:
    try:
        answer = subprocess.run([program, "--version"], capture_output=True, timeout=_ANSWER_SECONDS, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        return f"{program} does not run ({error})"
    found = re.match(rb"PgBouncer (\d+)\.(\d+)\.(\d+)", answer.stdout)
    if found is None:
        return f"{program} is another program"
    return "" if tuple(map(int, found.groups())) >= _VERSION_MIN else f"{program} is {found[0].decode()}"
