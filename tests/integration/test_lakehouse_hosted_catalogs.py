"""The mirror with Glue, S3 Tables and Lakekeeper, as far as stand-ins with their published rules can show."""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import duckdb
import pytest

from lakebase_lakehouse.catalogs import Rest
from lakebase_testing.hosted_catalogs import KEYS, HostedCatalog, Service, hosted_catalog
from lakebase_testing.lake import allow_s3, difference, in_lake, in_postgres
from lakebase_testing.mirror_scene import Scene, Servers, scene, servers

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")  # A mirror that is dropped closes no files.

Use = Callable[[Service], HostedCatalog]
"""Starts a catalog, and restarts the mirror with it."""


@pytest.fixture(scope="module")
def pair() -> Iterator[Servers]:
    """The servers of all tests."""
    with servers() as found:
        yield found


@pytest.fixture
def world(pair: Servers) -> Iterator[Scene]:
    """A database with the table t. A catalog would give other IDs than the mirror to a list and to the fields behind it."""
    with scene(pair) as found:
        found.run("create table t as select array[id] as list, id from generate_series(1, 100) id")
        found.keep_ms = 1
        yield found


@pytest.fixture
def use(world: Scene, monkeypatch: pytest.MonkeyPatch) -> Iterator[Use]:
    """The mirror finds the stand-in's keys, and asks nowhere else for any."""
    for name in [it for it in os.environ if it.startswith("AWS_")]:
        monkeypatch.delenv(name)
    nowhere = dict.fromkeys(("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"), os.devnull)

    def start(service: Service) -> HostedCatalog:
        catalog = stack.enter_context(hosted_catalog(service, world.root))
        own = {"AWS_EC2_METADATA_DISABLED": "true", "AWS_ENDPOINT_URL": catalog.endpoint, "AWS_ALLOW_HTTP": "true"}
        for name, text in (KEYS | nowhere | own).items():
            monkeypatch.setenv(name, text)
        allow_s3()
        world.catalog = Rest(world.store, catalog.properties)
        world.restart()
        return catalog

    with ExitStack() as stack:
        yield start


def _check(world: Scene, catalog: HostedCatalog) -> None:
    world.settle()
    assert not world.report("t").problem
    assert not difference(in_lake(catalog.files["t"]), in_postgres(world.connection, "t"))


@pytest.mark.promise("The mirror keeps to the published rules of Glue, S3 Tables and Lakekeeper")
@pytest.mark.parametrize("service", ["glue", "s3tables", "lakekeeper"])
def test_table_is_created_changed_and_taken_over(world: Scene, use: Use, service: Service) -> None:
    """Regression: the first two refuse a staged table, and the third a UUID of the client's choice."""
    catalog = use(service)
    _check(world, catalog)
    world.run("alter table t add note text; update t set note = 'x' where id < 50")
    _check(world, catalog)
    world.run("delete from t where id = 99")
    world.restart()

    _check(world, catalog)

    assert not world.verdicts()


@pytest.mark.parametrize("service", ["glue", "lakekeeper"])
def test_interrupted_first_copy_shows_no_rows_and_leaves_no_files(world: Scene, use: Use, service: Service) -> None:
    """Glue has to show the table early, so a query must fail. Lakekeeper creates no table where there are files."""
    catalog = use(service)
    world.store.writes_left = 1 if service == "glue" else 2
    world.settle()
    (orphan,) = world.directory("t").glob("data/*")
    assert (world.report("t").metadata, "t" in catalog.files) == ("", service == "glue")
    for file in catalog.files.values():
        with pytest.raises(duckdb.BinderException):
            in_lake(file, "id = 1")

    world.store.writes_left = None
    world.restart()

    _check(world, catalog)
    world.settle()
    assert not orphan.exists()


def test_refused_commit_leaves_no_copy(world: Scene, use: Use) -> None:
    """Regression: each attempt left the whole table in the bucket."""
    catalog = use("lakekeeper")
    catalog.refuses_commits = True

    world.settle()

    assert "HTTP 403" in world.report("t").problem
    assert not list(world.directory("t").glob("*/*"))
    catalog.refuses_commits = False
    _check(world, catalog)


@pytest.mark.parametrize(
    ("key", "words"), [("wrong", "refuses the signed request"), (None, "give the mirror AWS keys")]
)
def test_wrong_aws_keys_are_explained_and_not_shown(
    world: Scene, use: Use, monkeypatch: pytest.MonkeyPatch, key: str | None, words: str
) -> None:
    """Amazon quotes the session's token in its refusal."""
    use("glue")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", key or "")
    for name in () if key else KEYS:
        monkeypatch.delenv(name)

    world.settle()

    assert words in world.report("t").problem
    assert "hush" not in world.report("t").problem


def test_names_that_glue_cannot_tell_apart_do_not_share_a_table(world: Scene, use: Use) -> None:
    """It stores names in lower case."""
    catalog = use("glue")
    _check(world, catalog)
    world.run('create table "T" as select 1 as other')

    _check(world, catalog)

    assert "no capitals" in world.report("T").problem
