"""The fixture `lakebase_branch`, in a project that has only the wheel, pytest and pytest-xdist."""

import subprocess

import pytest

from lakebase_testing.environment import IS_SOAK
from lakebase_testing.installed import Installation

TESTS = 100 if IS_SOAK else 3

MANIFEST = """
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata: {name: shop}
spec:
  compute: {replicas: 0}
  pageServers: {shards: 1}
"""
CONFTEST = """
import psycopg, pytest

def run_migrations(dsn):
    with open("seeded", "a") as note, psycopg.connect(dsn) as connection:
        note.write("once")
        connection.execute("create table orders as select 0 as id")

@pytest.fixture(scope="session")
def lakebase_seed():
    return run_migrations
"""
TEST = f"""
import psycopg, pytest

@pytest.mark.parametrize("number", range(1, {TESTS} + 1))
def test_checkout(lakebase_branch, number):
    with psycopg.connect(lakebase_branch.dsn, autocommit=True) as connection:
        connection.execute("insert into orders values (%s)", [number])
        assert connection.execute("table orders order by 1").fetchall() == [(0,), (number,)]
"""


@pytest.mark.promise("The fixture lakebase_branch gives each test a fresh branch of one seed")
def test_each_test_of_two_workers_gets_a_fresh_branch_of_one_seed(user: Installation) -> None:
    """No test sees another's row, the lakebase itself stays empty, and no branch is left."""
    install = ["uv", "pip", "install", "--quiet", "--python", user.venv / "bin" / "python", "--link-mode", "copy"]
    subprocess.run([*install, "pytest>=9,<10", "pytest-xdist>=3.8,<4"], check=True)
    for name, text in {"fixture.yaml": MANIFEST, "conftest.py": CONFTEST, "test_shop.py": TEST}.items():
        (user.home / name).write_text(text)
    user.output("lakebase up --dir fixture -f fixture.yaml")

    said = user.output("venv/bin/pytest -n 2 --lakebase=fixture test_shop.py")

    print(said)
    assert f" {TESTS} passed in " in said
    assert (user.home / "seeded").read_text() == "once"
    assert list((user.home / "fixture" / "branches").iterdir()) == []
    assert user.output("lakebase psql --dir fixture -Atc \"SELECT to_regclass('orders') IS NULL\"") == "t\n"
    user.output("lakebase down --delete-data --dir fixture")
