"""The plugin for SQLAlchemy keeps a test's code away from the database in the application's own URL."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import value

CONFTEST = """
import os, sqlalchemy as sa
pytest_plugins = ["lakebase.pytest_sqlalchemy"]
if "AT_IMPORT" in os.environ:
    with sa.create_engine(os.environ["REAL"].replace("postgresql:", "postgresql+psycopg:")).begin() as connection:
        connection.execute(sa.text("CREATE TABLE damage_at_import ()"))
"""
# Like the real program, it takes its address from its own configuration.
ALEMBIC = """
import os, psycopg
psycopg.connect(os.environ["REAL"], autocommit=True).execute("CREATE TABLE damage_by_program ()")
"""
TESTS = """
import os, subprocess, sys
import lakebase, psycopg, pytest, sqlalchemy as sa

def create(dsn):
    with sa.create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(dsn)).begin() as connection:
        connection.execute(sa.text("CREATE TABLE damage_by_creator ()"))

def migrate(dsn):
    subprocess.run([sys.executable, "-m", "alembic", "upgrade", "head"], env=os.environ | {"REAL": dsn}, check=True)

@pytest.mark.parametrize("write", [create, migrate])
def test_only_the_branch(lakebase_module_branch, write):
    write(lakebase_module_branch.dsn)
    with pytest.raises(lakebase.Error):
        write(os.environ["REAL"])
"""


@pytest.mark.promise("The recipes for Django and SQLAlchemy run tests on branches, and never reach the lakebase")
def test_code_that_cannot_be_led_to_a_branch_fails(tmp_path: Path) -> None:
    """Regression: a top-level `create_all`, an engine with a `creator` and the program alembic changed the real database."""
    for name, text in {"conftest.py": CONFTEST, "alembic.py": ALEMBIC, "test_writes.py": TESTS}.items():
        (tmp_path / name).write_text(text)
    with LocalLakebase(replicas=0) as lakebase:

        def run(**variables: str) -> str:
            line = [sys.executable, "-m", "pytest", "-q", f"--lakebase={lakebase.directory.root}"]
            own = {name: text for name, text in os.environ.items() if not name.startswith("PYTEST_")}
            environment = own | variables | {"REAL": lakebase.dsn()}
            done = subprocess.run(line, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
            return done.stdout + done.stderr

        at_import, in_tests = run(AT_IMPORT="1"), run()

        with lakebase.connect() as connection:
            assert value(connection, "SELECT array_agg(relname) FROM pg_class WHERE relname LIKE 'damage%'") is None
    assert "SQLAlchemy has no branch to connect to" in at_import
    assert "2 passed" in in_tests, in_tests
