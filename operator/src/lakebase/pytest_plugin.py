"""The fixture `lakebase_branch`: a fresh branch for each test, made of one that is seeded once per run.

The workers of pytest-xdist share that seed. They agree through a locked file, with the seed's name and then its function's place.
"""

import secrets
import tempfile
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import lakebase

Seed = Callable[[str], object]
"""Fills the database of a connection URI."""

_BRANCHES_AHEAD = 2
"""A branch's members start one after the other, so making a single one leaves the processors idle while short tests wait."""
_RUN = "lakebase_seed_file"
_SEED_FILE = pytest.StashKey[Path]()
_FIRST_SEED = pytest.StashKey[Seed | None]()
_ONE_SEED = "a run can have only one lakebase_seed: define it once, without parameters, in the top conftest.py"
_WHERE = "the lakebase of the fixture lakebase_branch: a directory (.lakebase), or kubernetes:[NAMESPACE/]NAME"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Adds `--lakebase`, and the same for pytest's configuration file."""
    parser.addoption("--lakebase", metavar="WHERE", help=_WHERE)
    parser.addini("lakebase", _WHERE, default=".lakebase")


def pytest_configure(config: pytest.Config) -> None:
    """Chooses the name of the run's file, which is created only if a test needs a seed."""
    shared: str | None = getattr(config, "workerinput", {}).get(_RUN)
    config.stash[_SEED_FILE] = Path(shared or f"{tempfile.gettempdir()}/lakebase-seed-{secrets.token_hex(8)}")


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Tells a worker of pytest-xdist the file."""
    node.workerinput[_RUN] = str(node.config.stash[_SEED_FILE])


def pytest_unconfigure(config: pytest.Config) -> None:
    """Deletes the seed, after all workers have ended."""
    file = config.stash.get(_SEED_FILE, None)
    if file is None or hasattr(config, "workerinput") or not file.exists():
        return
    text = file.read_text()
    file.unlink()
    if text and (seed := _connect(config).find(text.splitlines()[0])):
        seed.delete()


@pytest.fixture(scope="session")
def lakebase_seed() -> Seed | None:
    """Override this with a fixture of the scope `session` that returns a function: it gets a URI, and fills that database."""
    return None


@pytest.fixture
def lakebase_branch(
    pytestconfig: pytest.Config, lakebase_seed: Seed | None, _lakebase_supply: "_Supply"
) -> Iterator[lakebase.Branch]:
    """A branch of the seeded database for this test alone. Connect to its `dsn`."""
    if pytestconfig.stash.setdefault(_FIRST_SEED, lakebase_seed) != lakebase_seed:
        raise lakebase.Error(_ONE_SEED)
    branch = _lakebase_supply.take()
    yield branch
    _lakebase_supply.discard(branch)


@pytest.fixture(scope="session")
def _lakebase_supply(pytestconfig: pytest.Config, lakebase_seed: Seed | None) -> Iterator["_Supply"]:  # pyright: ignore[reportUnusedFunction]  # pytest finds it.
    host = _connect(pytestconfig)
    supply = _Supply(host if lakebase_seed is None else _seeded(host, lakebase_seed, pytestconfig.stash[_SEED_FILE]))
    yield supply
    supply.close()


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


def _seeded(host: lakebase.Lakebase, seed: Seed, path: Path) -> lakebase.Branch:
    """Returns the run's seed; the first worker makes it while the others wait."""
    # Windows has no such module, and pytest loads this plugin everywhere.
    import fcntl

    code = getattr(seed, "__code__", None)
    source = f"{code.co_filename}:{code.co_firstlineno}" if code else type(seed).__name__
    with path.open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        lines = file.read().splitlines()
        if not lines:
            made = host.branch()
            print(made.name, file=file, flush=True)
            seed(made.dsn)
            print(source, file=file, flush=True)
            return made
    found = host.find(lines[0]) if lines[1:] else None
    if found is None:
        raise lakebase.Error("lakebase_seed has failed in another worker: see that worker's error")
    if lines[1] != source:
        raise lakebase.Error(_ONE_SEED)
    return found


def _connect(config: pytest.Config) -> lakebase.Lakebase:
    """A directory on the command line is relative to the current one, and in the configuration to the project's root."""
    given: str | None = config.getoption("lakebase")
    where: str = given or config.getini("lakebase")
    if where.startswith("kubernetes:"):
        namespace, _, name = where.removeprefix("kubernetes:").rpartition("/")
        return lakebase.kubernetes(name, namespace=namespace or None)
    return lakebase.local((config.invocation_params.dir if given else config.rootpath) / Path(where).expanduser())
