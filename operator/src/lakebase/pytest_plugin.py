"""The fixture `lakebase_branch`: a fresh branch for each test, made of one that is seeded once per run (`_run.py`)."""

import traceback
from collections import deque
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

import pytest

import lakebase
from lakebase._run import ONE_SEED, RUN, Run

Seed = Callable[[str], object]
"""Fills the database of a connection URI. It may be `async`."""
AroundSeed = Callable[[lakebase.Branch], AbstractContextManager[object]]
"""Returns the context in which the seed is called."""

_BRANCHES_AHEAD = 2
"""A branch's members start one after the other, so making a single one leaves the processors idle while short tests wait."""
_FIRST_SEED = pytest.StashKey[Seed | None]()
_WHERE = (
    "the lakebase that the fixture lakebase_branch makes branches of: "
    "a directory (.lakebase), or kubernetes:[NAMESPACE/]NAME"
)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds `--lakebase`, and the keys of pytest's configuration file."""
    parser.addoption("--lakebase", metavar="WHERE", help=_WHERE)
    parser.addini("lakebase", _WHERE, default=".lakebase")
    parser.addini("lakebase_superuser_seed", "lakebase_seed runs as a superuser", type="bool", default=False)


def pytest_configure(config: pytest.Config) -> None:
    """Touches no lakebase and no file: most runs of pytest use none of these fixtures."""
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
    is_from_seed = (__name__, "fill") in frames and frames[-1] != ("lakebase._seeding", "call_seed")
    if call.when == "setup" and any(module == __name__ for module, _ in frames) and not is_from_seed:
        outcome.get_result().longrepr = raised.getrepr(style="value", chain=False)


@pytest.fixture(scope="session")
def lakebase_seed() -> Seed | None:
    """Override this with a fixture of the scope `session` that returns a function: it gets a URI, and fills that database."""
    return None


@pytest.fixture
def lakebase_branch(
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_supply: "_Supply"
) -> Iterator[lakebase.Branch]:
    """A branch of the seeded database for this test alone. Connect to its `dsn`."""
    with _lent(pytestconfig, lakebase_seed, _lakebase_supply) as branch:
        yield branch


@pytest.fixture(scope="class")
def lakebase_class_branch(
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_supply: "_Supply"
) -> Iterator[lakebase.Branch]:
    """A branch of the seeded database that the tests of a class share."""
    with _lent(pytestconfig, lakebase_seed, _lakebase_supply) as branch:
        yield branch


@pytest.fixture(scope="module")
def lakebase_module_branch(
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_supply: "_Supply"
) -> Iterator[lakebase.Branch]:
    """A branch of the seeded database that the tests of a module share."""
    with _lent(pytestconfig, lakebase_seed, _lakebase_supply) as branch:
        yield branch


@pytest.fixture(scope="session")
def _lakebase_around_seed() -> AroundSeed:  # pyright: ignore[reportUnusedFunction]  # pytest finds it.
    """The plugin for Django overrides this."""
    return nullcontext


@pytest.fixture(scope="session")
def _lakebase_supply(  # pyright: ignore[reportUnusedFunction]  # pytest finds it.
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_around_seed: AroundSeed
) -> Iterator["_Supply"]:
    run = pytestconfig.stash[RUN]

    def fill(branch: lakebase.Branch) -> None:
        from lakebase._seeding import call_seed

        with run.using(branch), _lakebase_around_seed(branch):
            if lakebase_seed is not None:
                call_seed(lakebase_seed, branch.dsn)

    code = getattr(lakebase_seed, "__code__", None)
    source = f"{code.co_filename}:{code.co_firstlineno}" if code else type(lakebase_seed).__name__
    supply = _Supply(run.seed(fill, source))
    yield supply
    supply.close()


@contextmanager
def _lent(config: pytest.Config, seed: Seed | None, supply: "_Supply") -> Generator[lakebase.Branch]:
    if config.stash.setdefault(_FIRST_SEED, seed) != seed:
        raise lakebase.Error(ONE_SEED)
    with config.stash[RUN].using(supply.take()) as branch:
        yield branch
    supply.discard(branch)


class _Supply:
    """Makes the next tests' branches, and deletes the last one's, while a test runs."""

    def __init__(self, parent: lakebase.Database) -> None:
        self._parent = parent
        self._threads = ThreadPoolExecutor(_BRANCHES_AHEAD + 1, thread_name_prefix="lakebase")
        self._next = deque(self._threads.submit(parent.branch) for _ in range(_BRANCHES_AHEAD))
        self._deletion: Future[None] | None = None

    def take(self) -> lakebase.Branch:
        try:
            return self._next[0].result()
        finally:
            # After an interrupt the branch is still being made, and `close` has to find it.
            if self._next[0].done():
                self._next.popleft()
                self._next.append(self._threads.submit(self._parent.branch))

    def discard(self, branch: lakebase.Branch) -> None:
        earlier, self._deletion = self._deletion, self._threads.submit(branch.delete)
        if earlier is not None:
            earlier.result()

    def close(self) -> None:
        self._threads.shutdown()
        for unused in self._next:
            # No test needs that branch, so a failure to make it is none of the run.
            if unused.exception() is None:
                unused.result().delete()
        if self._deletion is not None:
            self._deletion.result()
