"""The fixture `lakebase_branch`: a fresh branch for each test, made of one that is seeded once per run (`_run.py`)."""

import inspect
import re
import traceback
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from importlib import import_module
from typing import Any

import pytest

import lakebase
from lakebase._error import ONE_SEED
from lakebase._run import RUN, Run

Seed = Callable[[str], object]
"""Fills the database of a connection URI. It may be `async`."""
AroundSeed = Callable[[lakebase.Branch], AbstractContextManager[object]]
"""Returns the context in which the seed is called."""

_FIRST_SEED = pytest.StashKey[Seed | None]()
_SQLALCHEMY = "lakebase.pytest_sqlalchemy"
_NAMES_SQLALCHEMY = re.compile(rb"^pytest_plugins\b[^\])#]*[\"']lakebase\.pytest_sqlalchemy[\"']", re.MULTILINE)
_WHERE = (
    "the lakebase that the fixture lakebase_branch makes branches of: "
    "a directory (the nearest .lakebase), or kubernetes:[NAMESPACE/]NAME"
)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds `--lakebase`, and the keys of pytest's configuration file."""
    parser.addoption(
        "--lakebase", metavar="WHERE", help=f"{_WHERE}. Write --lakebase=WHERE, or pytest takes it for a test path"
    )
    parser.addini("lakebase", _WHERE)
    parser.addini("lakebase_superuser_seed", "lakebase_seed runs as a superuser", type="bool", default=False)


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Starts the plugin for SQLAlchemy before the `conftest.py` that names it, whose own code could reach the real database."""
    start = early_config.invocation_params.dir
    given: list[str] = early_config.known_args_namespace.file_or_dir or early_config.getini("testpaths") or ["."]
    # The directories in which pytest looks for its first `conftest.py` files.
    paths = [start / it.partition("::")[0] for it in given]
    places = {place for path in paths for place in (path, *path.parents, *path.glob("test*"))}
    for place in places:
        with suppress(OSError):
            if place.is_relative_to(early_config.rootpath) and _NAMES_SQLALCHEMY.search(
                (place / "conftest.py").read_bytes()
            ):
                early_config.pluginmanager.import_plugin(_SQLALCHEMY)
                import_module(_SQLALCHEMY).listen(early_config)
                return


def pytest_configure(config: pytest.Config) -> None:
    """Touches no lakebase, and starts no process: most runs of pytest use none of these fixtures."""
    config.stash[RUN] = Run(config)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Tells a worker of pytest-xdist about the run. One on another machine is a run of its own."""
    if node.gateway.spec.popen and not node.gateway.spec.via:
        node.config.stash[RUN].share(node.workerinput)


def pytest_unconfigure(config: pytest.Config) -> None:
    """Deletes the seed, after all workers have ended."""
    if RUN in config.stash:
        config.stash[RUN].close()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any]:
    """Shows only the sentence of an error of these fixtures, unless `--full-trace` is given."""
    outcome = yield
    raised = call.excinfo
    if raised is None or not isinstance(raised.value, lakebase.Error) or item.config.getoption("fulltrace", False):
        return
    frames = [(frame.f_globals.get("__name__"), frame.f_code.co_name) for frame, _ in traceback.walk_tb(raised.tb)]
    # What `fill` calls is the user's seed or migrations, whose traceback the user needs.
    is_from_seed = (__name__, "fill") in frames and frames[-1] != (__name__, "call_seed")
    if call.when == "setup" and any(module == __name__ for module, _ in frames) and not is_from_seed:
        outcome.get_result().longrepr = raised.getrepr(style="value", chain=False)


@pytest.fixture(scope="session")
def lakebase_seed() -> Seed | None:
    """Override this with a fixture of the scope `session` that returns a function: it gets a URI, and fills that database."""
    return None


@pytest.fixture
def lakebase_branch(
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_supply: None
) -> Iterator[lakebase.Branch]:
    """A branch of the seeded database for this test alone. Connect to its `dsn`."""
    with _lent(pytestconfig, lakebase_seed) as branch:
        yield branch


@pytest.fixture(scope="class")
def lakebase_class_branch(
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_supply: None
) -> Iterator[lakebase.Branch]:
    """A branch of the seeded database that the tests of a class share."""
    with _lent(pytestconfig, lakebase_seed) as branch:
        yield branch


@pytest.fixture(scope="module")
def lakebase_module_branch(
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_supply: None
) -> Iterator[lakebase.Branch]:
    """A branch of the seeded database that the tests of a module share."""
    with _lent(pytestconfig, lakebase_seed) as branch:
        yield branch


@pytest.fixture(scope="session")
def _lakebase_around_seed() -> AroundSeed:  # pyright: ignore[reportUnusedFunction]  # pytest finds it.
    """The plugin for Django overrides this."""
    return nullcontext


@pytest.fixture(scope="session")
def _lakebase_supply(  # pyright: ignore[reportUnusedFunction]  # pytest finds it.
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_around_seed: AroundSeed
) -> Iterator[None]:
    def fill(branch: lakebase.Branch) -> None:
        with _lakebase_around_seed(branch):
            if lakebase_seed is not None:
                call_seed(lakebase_seed, branch.dsn)

    code = getattr(lakebase_seed, "__code__", None)
    source = f"{code.co_filename}:{code.co_firstlineno}" if code else type(lakebase_seed).__name__
    with pytestconfig.stash[RUN].seeded(fill, source):
        yield


def call_seed(seed: object, dsn: str) -> None:
    """Calls the user's function, and awaits its result if it is `async`. Raises: Error, and whatever the function raises."""
    if not callable(seed):
        raise lakebase.Error(
            f"lakebase_seed must return a function that takes a connection URI, but returned {type(seed).__name__}"
        )
    result = seed(dsn)
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise lakebase.Error(
            "the function that lakebase_seed returns has a `yield`, so its body would never run: remove the `yield`"
        )
    if inspect.isawaitable(result):
        # Most runs of pytest need no asyncio.
        from lakebase._event_loop import run_to_end

        run_to_end(result)


def _lent(config: pytest.Config, seed: Seed | None) -> AbstractContextManager[lakebase.Branch]:
    if config.stash.setdefault(_FIRST_SEED, seed) != seed:
        raise lakebase.Error(ONE_SEED)
    return config.stash[RUN].lent()
