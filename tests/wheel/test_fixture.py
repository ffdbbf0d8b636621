"""A project that has only the wheel, pytest and pytest-xdist: its lakebase, and the fixture `lakebase_branch` on it."""

import json

import pytest

from lakebase_testing.environment import IS_SOAK, environment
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


@pytest.fixture(scope="module")
def extra(user: Installation) -> dict[str, str]:
    """Variables with which PostgreSQL is found only through a package, which stands in for `lakebase-postgres`."""
    (user.home / "extra").mkdir(mode=0o755)
    (user.home / "extra" / "lakebase_postgres.py").write_text(
        f"def bin_dir(): return {str(environment().postgres_bin)!r}"
    )
    return {"PYTHONPATH": f"{user.home}/extra", "PATH": f"{user.home}/bin:/usr/bin:/bin"}


@pytest.fixture(scope="module")
def first_up(user: Installation, extra: dict[str, str]) -> str:
    """The output of two first `up` commands at once. Both tests use the lakebase in `shop`, and the last one stops it."""
    user.install("pytest>=9,<10", "pytest-xdist>=3.8,<4")
    (user.home / "shop.yaml").write_text(MANIFEST)
    return user.output("lakebase up --dir shop -f shop.yaml & lakebase up --dir shop -f shop.yaml; wait $!", extra)


@pytest.mark.usefixtures("first_up")
@pytest.mark.promise("The fixture lakebase_branch gives each test a fresh branch of one seed")
def test_each_test_of_two_workers_gets_a_fresh_branch_of_one_seed(user: Installation) -> None:
    """No test sees another's row, the lakebase itself stays empty, and no branch is left."""
    for name, text in {"conftest.py": CONFTEST, "test_shop.py": TEST}.items():
        (user.home / name).write_text(text)

    said = user.output("venv/bin/pytest -n 2 --lakebase=shop test_shop.py")

    print(said)
    assert f" {TESTS} passed in " in said
    assert (user.home / "seeded").read_text() == "once"
    assert list((user.home / "shop" / "branches").iterdir()) == []
    assert user.output("lakebase psql --dir shop -Atc \"SELECT to_regclass('orders') IS NULL\"") == "t\n"


def test_a_lakebase_from_a_manifest_without_storage_on_the_postgres_of_the_extra(
    user: Installation, extra: dict[str, str], first_up: str
) -> None:
    """One lakebase for several rules, because each start takes seconds."""
    manifest = user.home / "shop" / "manifest.json"

    # Two first `up` commands at once make one lakebase, and both succeed.
    assert first_up.count("available: ") == 2
    assert first_up.count(f" from {(environment().postgres_bin / 'postgres').resolve().parent}\n") == 2
    declared = json.loads(manifest.read_text())
    assert declared["spec"]["objectStorage"]["url"] == f"file://{user.home}/shop/objects"

    # Without a file, `up` keeps what was declared and does not apply the default.
    user.output("lakebase up --dir shop", extra)
    assert json.loads(manifest.read_text()) == declared

    # psql gets its arguments with or without `--`, and its exit status is the command's.
    assert user.output("lakebase psql -At --dir shop -c 'SELECT current_user'", extra) == "app\n"
    assert user.shell("lakebase psql -q --dir shop -- -v ON_ERROR_STOP=1 -f - <<< 'SELECT 1/0'", extra).returncode == 3

    # A second lakebase cannot have the port of the first one, which goes on.
    port = json.loads((user.home / "shop" / "ports.json").read_text())["read-write"]
    second = user.shell(f"lakebase up --dir second --port {port}")
    assert (second.returncode, len(second.stderr.splitlines())) == (1, 1)
    assert "choose another --port" in second.stderr
    assert not (user.home / "second").exists()

    # After a change of the password, the message names the file that has the old one.
    user.output("lakebase psql --dir shop -c \"ALTER ROLE app PASSWORD 'another'\"", extra)
    refused = user.shell("lakebase psql --dir shop -c 'SELECT 1'", extra)
    assert (refused.returncode, "secrets/app.json" in refused.stderr) == (2, True)

    user.output("lakebase down --dir shop", extra)
    stopped = user.shell("lakebase psql --dir shop")
    assert stopped.stderr == f"lakebase: nothing runs: start it with `lakebase up --dir {user.home}/shop`\n"
