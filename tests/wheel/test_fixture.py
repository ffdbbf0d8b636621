"""Projects that have the wheel and no checkout: their lakebase, the fixtures for pytest on it, and the guide's recipes."""

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from shlex import quote

import pytest

from lakebase_operator.platform.local import procfs
from lakebase_testing.documents import TOP, blocks
from lakebase_testing.environment import IS_SOAK, environment
from lakebase_testing.installed import LATEST_PYTHON, Installation
from lakebase_testing.waiting import wait_for

TESTS = 100 if IS_SOAK else 3

MANIFEST = """
apiVersion: lakebase.dev/v1alpha1
kind: LakebaseCluster
metadata: {name: shop}
spec:
  compute: {replicas: 0}
  pageServers: {shards: 1}
"""
PLACE = "Kunden portal (v2) @ci, it's $HOME #1: 100% & größe; a=b "
"""The directory of the lakebase and the projects. Its path is filled up to `PLACE_BYTES`."""
PLACE_BYTES = 200
GUIDE = TOP / "docs" / "guides" / "python.md"
PYTEST = '~/recipes/bin/pytest --lakebase="$SHOP"'


@pytest.fixture(scope="module")
def shop(user: Installation) -> Path:
    """The lakebase's directory."""
    place = user.home / (PLACE + "x" * (PLACE_BYTES - len(os.fsencode(user.home / PLACE))))
    user.output(f"mkdir {quote(str(place))}")
    return place / ".lakebase"


@pytest.fixture(scope="module")
def extra(user: Installation, shop: Path) -> dict[str, str]:
    """Variables with which PostgreSQL is found only through a package, which stands in for `lakebase-postgres`."""
    (user.home / "extra").mkdir(mode=0o755)
    (user.home / "extra" / "lakebase_postgres.py").write_text(
        f"def bin_dir(): return {str(environment().postgres_bin)!r}"
    )
    return {"PYTHONPATH": f"{user.home}/extra", "PATH": f"{user.home}/bin:/usr/bin:/bin", "SHOP": str(shop)}


def install_client(user: Installation, wheel: Path, group: str) -> None:
    """Makes a virtual environment of a group's name, with that group of the lock file and the wheel `lakebase-client`."""
    listed = user.home / f"{group}.txt"
    export = ["uv", "export", "--quiet", "--frozen", "--only-group", group, "--no-hashes", "-o", listed]
    subprocess.run(export, cwd=TOP / "operator", check=True)
    (client,) = wheel.parent.glob("lakebase_client-*.whl")
    user.install("--constraint", "constraints.txt", "--requirement", str(listed), str(client), into=group)


@pytest.fixture(scope="module")
def first_up(user: Installation, wheel: Path, extra: dict[str, str]) -> Iterator[str]:
    """The output of two first `up` commands at once. All tests use that lakebase, and the last one stops it."""
    install_client(user, wheel, "recipes")
    (user.home / "shop.yaml").write_text(MANIFEST)
    up = 'lakebase up --dir "$SHOP" -f shop.yaml'
    try:
        yield user.output(f"{up} & {up}; wait $!", extra)
    finally:
        user.shell('lakebase down --delete-data --dir "$SHOP"', extra)


@dataclass(frozen=True)
class Projects:
    """Projects beside the running lakebase."""

    user: Installation
    shop: Path
    variables: dict[str, str]

    def write(self, project: str, more: Mapping[str, str] | None = None, name: str = "") -> Path:
        """Unpacks `projects/PROJECT.txt`, in which a line `-- PATH --` begins each file, and returns the directory."""
        root = self.shop.parent / (name or project)
        self.user.output(f"mkdir {quote(str(root))}")
        _, *parts = re.split(r"(?m)^-- (.+) --\n", (Path(__file__).parent / "projects" / f"{project}.txt").read_text())
        for path, text in {**dict(zip(parts[::2], parts[1::2], strict=True)), **(more or {})}.items():
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).write_text(text)
        return root

    def run(self, root: Path, script: str) -> str:
        """Runs commands that must succeed. `DATABASE_URL` is the lakebase's own, as in a developer's shell."""
        url = 'export DATABASE_URL=$(lakebase dsn --dir "$SHOP")'
        print(said := self.user.output(f"cd {quote(str(root))}; {url}; {script}", self.variables))
        return said

    def ask_lakebase(self, statements: str) -> str:
        """Runs SQL on the lakebase itself."""
        return self.user.output(f'lakebase psql --dir "$SHOP" -qAtc {quote(statements)}', self.variables).strip()

    def branches(self) -> set[str]:
        """The names of the lakebase's branches."""
        return {path.name for path in (self.shop / "branches").glob("tmp-*")}


@pytest.fixture
def projects(user: Installation, shop: Path, extra: dict[str, str], first_up: str) -> Iterator[Projects]:
    """Checks afterwards that no branch is left, and that the lakebase has not got a project's tables or a test database."""
    yield (made := Projects(user, shop, {**extra, "TESTS": str(TESTS)}))
    assert made.branches() == set()
    databases = "SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY 1"
    tables = "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"
    assert made.ask_lakebase(f"{databases}; {tables}") == "app\npostgres"


@pytest.mark.promise("The fixture lakebase_branch gives each test a fresh branch of one seed")
def test_each_test_of_two_workers_gets_exactly_what_one_seed_left(projects: Projects) -> None:
    """The seed is `async` and a superuser. Regression: it was never awaited, ids were skipped, and unlogged rows were lost."""
    root = projects.write("plain")

    said = projects.run(root, f"{PYTEST} -n 2")

    assert f" -- Python {LATEST_PYTHON}." in said
    assert f" {TESTS} passed" in said
    assert (root / "seeded").read_text() == "once"
    # Unlogged tables that refer to each other cannot be made logged.
    assert re.search(r"unlogged relations of the database app: public.eggs: .*; public.hens: ", said)


@pytest.mark.promise("The next run of pytest deletes the branches of a killed run, and none of a running one")
def test_a_run_without_a_seed_cleans_up_after_a_killed_one(projects: Projects) -> None:
    """The first run keeps its branches while a second one comes and goes. It is killed, and the third deletes them."""
    root = projects.write("seedless")
    projects.ask_lakebase(
        "CREATE TABLE visits (id serial); INSERT INTO visits DEFAULT VALUES; CREATE UNLOGGED TABLE cache AS SELECT 1"
    )
    pid = int(projects.run(root, f"{PYTEST} -k killed > killed.log 2>&1 & echo $!"))
    try:
        wait_for("the test of the first run", (root / "waiting").exists)
        # Its seed, its test's branch, and two that are made ahead.
        wait_for("the branches of the first run", lambda: len(projects.branches()) == 4)
        first = projects.branches()

        said = projects.run(root, f"{PYTEST} -k shared")

        assert " 4 passed" in said
        assert "fill public.cache in lakebase_seed" in said
        assert projects.branches() == first
    finally:
        os.kill(pid, signal.SIGKILL)
    wait_for("the end of the first run", lambda: procfs.find(pid) is None)

    # The wheel `lakebase` has the fixtures, too.
    projects.user.install("--constraint", "recipes.txt", "pytest")
    projects.run(root, f"{PYTEST.replace('recipes', 'venv')} -k 'module and 2'")

    assert projects.branches() == set()
    assert projects.ask_lakebase("SELECT nextval('visits_id_seq'); DROP TABLE visits, cache") == "2"


@pytest.mark.soak
@pytest.mark.promise("The fixture lakebase_branch gives each test a fresh branch of one seed")
def test_the_fixture_depends_on_nothing_that_tests_replace(projects: Projects) -> None:
    """Regression: after a test with a frozen clock, the branches of other tests had expired. Without sockets, there were none."""
    # Without `--lakebase`, it finds the lakebase in the directory above.
    command = "~/recipes/bin/pytest --disable-socket -W error -p no:asyncio"

    assert " 4 passed" in projects.run(projects.write("replacing"), command)


def test_a_project_gets_no_library_for_kubernetes(user: Installation, first_up: str) -> None:
    """The wheel `lakebase` brings them, and they decide the versions of a dozen other packages in the project."""
    packages = {path.name.split("-")[0] for path in user.home.glob("recipes/lib/*/site-packages/*.dist-info")}

    refused = user.shell("""recipes/bin/python -c 'import lakebase; lakebase.kubernetes("demo")'""")

    assert packages & {"lakebase_client", "kubernetes", "kopf"} == {"lakebase_client"}
    assert "lakebase._error.Error: a lakebase on Kubernetes needs the package `kubernetes`" in refused.stderr


@pytest.mark.soak
@pytest.mark.promise("The fixture lakebase_branch gives each test a fresh branch of one seed")
def test_the_fixture_works_beside_the_most_used_plugins(projects: Projects, wheel: Path) -> None:
    """All of them are loaded, and each is used. A rerun of the last test may set up the session's fixtures again."""
    install_client(projects.user, wheel, "plugins")
    root, command = projects.write("plugins"), PYTEST.replace("recipes", "plugins")
    reports = "--cov=. --html=report.html --ctrf=report.json --metadata a b --typeguard-packages=shop"

    for options, outcome in {
        f"{reports} --block-network --disable-socket --allow-unix-socket": " 13 passed, 1 xfailed, 1 rerun ",
        "-n 2 --splits 1 --group 1 --count 2 -k 'mocks or clock' -p no:benchmark": " 8 passed ",
        "-k rerun": " 1 passed, 13 deselected, 1 rerun ",
    }.items():
        assert outcome in projects.run(root, f"{command} {options}")
        assert projects.branches() == set()


@pytest.mark.soak
@pytest.mark.promise("The next run of pytest deletes the branches of a killed run, and none of a running one")
@pytest.mark.parametrize("branches", [1, 3])
def test_an_interrupted_run_leaves_no_branch(projects: Projects, branches: int) -> None:
    """Ctrl-C reaches the helper process, too. It comes while the seed is made, or while the first tests' branches are."""
    root = projects.write("seedless", name=f"interrupted-{branches}")
    # A shell lets the commands that it starts in the background ignore SIGINT.
    start = f"setsid env --default-signal=INT {PYTEST} -k killed > log 2>&1 & echo $!"
    pid = int(projects.run(root, start))
    try:
        wait_for("the run's branches", lambda: len(projects.branches()) >= branches)
    finally:
        os.killpg(pid, signal.SIGINT)
    wait_for("the end of the run", lambda: procfs.find(pid) is None)

    assert "KeyboardInterrupt" in (root / "log").read_text()
    assert projects.branches() == set()


@pytest.mark.promise("The recipes for Django and SQLAlchemy run tests on branches, and never reach the lakebase")
def test_the_recipe_for_django(projects: Projects) -> None:
    """The settings name the lakebase itself. Regression: with the obvious recipe, Django's flush emptied it."""
    (conftest,) = blocks(GUIDE, "python", below="Django")

    said = projects.run(projects.write("django", {"conftest.py": conftest}), PYTEST)

    assert " 8 passed, 1 xfailed" in said


@pytest.mark.soak
@pytest.mark.promise("The recipes for Django and SQLAlchemy run tests on branches, and never reach the lakebase")
def test_the_recipe_for_sqlalchemy_and_alembic(projects: Projects) -> None:
    """The application's engine, which `env.py` uses too, names the lakebase itself."""
    conftest, test = blocks(GUIDE, "python", below="SQLAlchemy and Alembic")
    root = projects.write("sqlalchemy", {"conftest.py": conftest, "test_checkout.py": test})

    assert " 3 passed" in projects.run(root, PYTEST)


def test_a_lakebase_from_a_manifest_without_storage_on_the_postgres_of_the_extra(
    user: Installation, extra: dict[str, str], shop: Path, first_up: str
) -> None:
    """One lakebase for several rules, because each start takes seconds."""
    manifest = shop / "manifest.json"

    # Two first `up` commands at once make one lakebase, and both succeed.
    assert first_up.count("available: ") == 2
    assert first_up.count(f" from {(environment().postgres_bin / 'postgres').resolve().parent}\n") == 2
    declared = json.loads(manifest.read_text())
    assert declared["spec"]["objectStorage"]["url"] == f"file://{shop}/objects"

    # Without a file, `up` keeps what was declared and does not apply the default.
    user.output('lakebase up --dir "$SHOP"', extra)
    assert json.loads(manifest.read_text()) == declared

    # psql gets its arguments with or without `--`, and its exit status is the command's.
    assert user.output("lakebase psql -At --dir \"$SHOP\" -c 'SELECT current_user'", extra) == "app\n"
    assert (
        user.shell("lakebase psql -q --dir \"$SHOP\" -- -v ON_ERROR_STOP=1 -f - <<< 'SELECT 1/0'", extra).returncode
        == 3
    )

    # A second lakebase cannot have the port of the first one, which goes on.
    port = json.loads((shop / "ports.json").read_text())["read-write"]
    second = user.shell(f"lakebase up --dir second --port {port}")
    assert (second.returncode, len(second.stderr.splitlines())) == (1, 1)
    assert "choose another --port" in second.stderr
    assert not (user.home / "second").exists()

    # After a change of the password, the message names the file that has the old one.
    user.output('lakebase psql --dir "$SHOP" -c "ALTER ROLE app PASSWORD \'another\'"', extra)
    refused = user.shell("lakebase psql --dir \"$SHOP\" -c 'SELECT 1'", extra)
    assert (refused.returncode, "secrets/app.json" in refused.stderr) == (2, True)

    user.output('lakebase down --dir "$SHOP"', extra)
    stopped = user.shell('lakebase psql --dir "$SHOP"', extra)
    assert (
        stopped.stderr
        == f"lakebase: the lakebase is not running: start it with `lakebase up --dir {quote(str(shop))}`\n"
    )
