"""The installations of PostgreSQL between which tests upgrade."""

import os
import subprocess
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from unittest.mock import patch

import pytest

from lakebase_testing.documents import TOP
from lakebase_testing.environment import environment
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import remove_templates

_NOT_AVAILABLE = (66, 67)
"""The exit statuses of `scripts/postgresql-minor` if the release cannot be had here."""


def programs(major: int) -> Path:
    """The bin directory that set-up has chosen for a major."""
    return Path(os.environ[f"LAKEBASE_PG{major}"])


def release(directory: Path) -> str:
    """The release of the PostgreSQL in a directory, as in `17.12`."""
    return subprocess.check_output([directory / "postgres", "--version"], text=True).split()[2]


def is_known_to_fail() -> bool:
    """Whether set-up has the pair for which stock `pg_upgrade` fails: 17.12 is younger than 18.6."""
    return release(programs(17)) != "17.11" and release(programs(18)) == "18.6"


@cache
def upgradable() -> Path:
    """The bin directory of a 17 that set-up's 18 can upgrade. Skips the test if there is none."""
    if not is_known_to_fail():
        return programs(17)
    found = subprocess.run([TOP / "scripts/postgresql-minor", "17.11"], capture_output=True, text=True, check=False)
    if found.returncode in _NOT_AVAILABLE:
        pytest.skip(f"18.6 upgrades only 17.11, which cannot be had here: {found.stderr.strip()}")
    assert found.returncode == 0, found.stderr
    return Path(found.stdout.strip())


def upgradable_environment() -> dict[str, str]:
    """The variables that make `up` use `upgradable` for 17."""
    return dict.fromkeys(("LAKEBASE_TEST_PG", "LAKEBASE_PG17"), str(upgradable()))


@contextmanager
def other_postgres(variables: Mapping[str, str]) -> Generator[None]:
    """Has every database of the block made by the PostgreSQL that these variables name, also the imported ones."""
    try:
        with patch.dict(os.environ, variables):
            environment.cache_clear()
            remove_templates()
            yield
    finally:
        environment.cache_clear()
        remove_templates()


def amcheck(lakebase: LocalLakebase) -> None:
    """Asserts that the tables and indexes of all databases are valid."""
    where = superuser_dsn(lakebase.directory, lakebase.status().primary, "postgres")
    command = [
        programs(18) / "pg_amcheck",
        f"--maintenance-db={where}",
        "--all",
        "--install-missing",
        "--heapallindexed",
    ]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
