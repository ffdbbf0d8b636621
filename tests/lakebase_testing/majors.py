"""The installations of PostgreSQL between which tests upgrade, and the steps that those tests have in common."""

import os
import subprocess
import time
import uuid
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from unittest.mock import patch

import psycopg
import pytest

from lakebase_operator.api.branch_status import RestoreRecord
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.platform.local.state_files import read_request, swap_request
from lakebase_testing.documents import TOP
from lakebase_testing.environment import environment
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase, superuser_dsn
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


def major(database: LocalLakebase | LocalBranch) -> int:
    """The major that answers clients."""
    return announced(database.dsn())


def announced(dsn: str) -> int:
    """The major that a new client is told."""
    with psycopg.connect(dsn) as connection:
        return connection.info.server_version // 10_000


def ask_for_upgrade(lakebase: LocalLakebase, limit_ms: int = 0) -> str:
    """Asks for an upgrade without a rehearsal, as the command does after it; returns the request's identifier."""
    request = Request(
        str(uuid.uuid4()), RequestKind.UPGRADE, "18", asked_ms=time.time_ns() // 1_000_000, limit_ms=limit_ms
    )
    assert swap_request(lakebase.directory, read_request(lakebase.directory), request)
    return request.id


def outcome(lakebase: LocalLakebase, request: str) -> RestoreRecord:
    """Waits for the end of an upgrade, and asserts that the major that serves is the one that its record says."""
    status = lakebase.wait_status(
        "the end of the upgrade",
        lambda it: it.restores and it.restores[0].request == request and it.phase == "Ready" and not it.reopening,
        180,
    )
    with lakebase.connect() as connection:
        assert (
            connection.info.server_version // 10_000
            == status.postgres_major
            == (17 if status.restores[0].problem else 18)
        )
    print(status.restores[0].problem or "upgraded")
    return status.restores[0]


def kill_page_servers(lakebase: LocalLakebase) -> None:
    """Kills the page servers of the old state and of the new one."""
    for name in lakebase.directory.supervisor.member_states():
        if name.startswith(f"{NAME}-ps-"):
            # It may have ended, or not have started yet.
            with suppress(AssertionError):
                lakebase.kill(name)
