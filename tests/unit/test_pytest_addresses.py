"""The plugins for pytest connect to the branch's address, whatever libpq's variables say."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

# Django's settings and SQLAlchemy's listeners are global, so each case has a process of its own.
BEGINNING = """
import sys
from types import SimpleNamespace as Stub
port = int(sys.argv[1])
branch = Stub(dsn=f"postgresql://app:secret@127.0.0.1:{port}/app")
"""
DJANGO = """
import django
from django.conf import settings
from django.db import connection
from lakebase.pytest_django import _Switch
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "parent"}})
django.setup()
with _Switch().at(branch):
    connection.connect()
"""
SQLALCHEMY = """
from sqlalchemy import create_engine
from lakebase._run import RUN
from lakebase.pytest_sqlalchemy import pytest_configure
run = Stub(in_use=[branch], is_branch_at=lambda *address: address == ("127.0.0.1", port))
pytest_configure(Stub(stash={RUN: run}, add_cleanup=id))
create_engine(f"postgresql+psycopg://app@HOST:{port}/app").connect()
"""
SEED = """
from lakebase._seeding import _connect
from lakebase_operator.postgres.login import Login
_connect(Login("127.0.0.1", port, "app", "secret", "app"))
"""
CASES = {
    "django": DJANGO,
    "sqlalchemy": SQLALCHEMY.replace("HOST", "127.0.0.2"),
    "sqlalchemy with a branch's dsn": SQLALCHEMY.replace("HOST", "127.0.0.1"),
    "the seed's preparation": SEED,
}


@pytest.mark.parametrize("case", CASES)
@pytest.mark.long
def test_the_environment_does_not_lead_away_from_the_branch(case: str, tmp_path: Path) -> None:
    """Regression: PGHOSTADDR replaced the branch's host. On Kubernetes, a branch has the same port as its parent."""
    services = tmp_path / "services"
    # Nothing listens on the reserved port, so the error tells which address was tried.
    with socket.socket() as reserved:
        reserved.bind(("", 0))
        port = reserved.getsockname()[1]
        services.write_text(f"[parent]\nhost=127.0.0.2\nhostaddr=127.0.0.2\nport={port}\n")
        variables = {"PGHOST": "127.0.0.2", "PGHOSTADDR": "127.0.0.2", "PGSERVICE": "parent"}
        said = subprocess.run(
            [sys.executable, "-c", BEGINNING + CASES[case], str(port)],
            env={**os.environ, **variables, "PGSERVICEFILE": str(services)},
            capture_output=True,
            text=True,
            check=False,
        ).stderr

    assert f'server at "127.0.0.1", port {port} failed' in said
    assert 'server at "127.0.0.2"' not in said
