"""One run of pytest, as pytest's own process sees it: the branches that are in use, and the way to the helper process.

pytest imports this module in every run. The helper is started only when a branch is needed, but in the directory that pytest
had before its first test. `helper_environment` says which variables it gets.
"""

import json
import os
import secrets
import tempfile
import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import asdict
from typing import TYPE_CHECKING, cast
from urllib.parse import urlsplit

import pytest

from lakebase._channel import SYSTEM, Helper
from lakebase._databases import Branch, Named
from lakebase._run_settings import RunSettings

if TYPE_CHECKING:
    from lakebase._calls import Calls

RUN = pytest.StashKey["Run"]()

_LOOK_SECONDS = 120.0
"""How often the main process of pytest-xdist looks whether there is a seed, which must be renewed within 15 minutes."""
_SHARED = "lakebase_run"


class Run:
    """Exists in the main process, and in each worker."""

    def __init__(self, config: pytest.Config) -> None:
        shared: dict[str, str] | None = getattr(config, "workerinput", {}).get(_SHARED)
        self._config, self._first_environment = config, dict(os.environ)
        self._id = shared["id"] if shared else secrets.token_hex(4)
        self._file = shared["file"] if shared else f"{tempfile.gettempdir()}/lakebase-seed-{secrets.token_hex(8)}"
        self._main_pid, self._is_main = int(shared["pid"]) if shared else os.getpid(), shared is None
        self._started: Helper | None = None
        self._has_ended = threading.Event()
        self._watcher = threading.Thread(target=self._wait_for_seed, name="lakebase", daemon=True)
        self._calls = _CallsInHelper(self._helper)
        self.in_use: list[Branch] = []
        """The branches of the fixtures that are active, the innermost last; while the seed runs, its branch."""

    def share(self, worker_input: dict[str, object]) -> None:
        """Tells a worker of pytest-xdist about the run."""
        worker_input[_SHARED] = {"id": self._id, "file": self._file, "pid": str(self._main_pid)}
        if self._watcher.ident is None:
            self._watcher.start()

    @contextmanager
    def seeded(self, fill: Callable[[Branch], object], source: str) -> Generator[None]:
        """Within this block, `lent` has branches. One worker of the run calls `fill`. source: identifies the user's function."""

        def fill_named(seed: Named) -> None:
            with self._using(seed) as branch:
                fill(branch)

        self._helper().call("open_supply", source, answer=fill_named)
        yield
        self._helper().call("use_supply", "close")

    @contextmanager
    def lent(self) -> Generator[Branch]:
        """Lends a fresh branch of the seed."""
        named = self._helper().call("use_supply", "take")
        with self._using(named) as branch:
            yield branch
        self._helper().call("use_supply", "discard", named)

    def is_branch_at(self, host: object, port: object) -> bool:
        """Whether this is the address in the `dsn` of one of the run's branches."""
        return (host, port) in self._calls.addresses

    def close(self) -> None:
        """Ends the helper. The main process first deletes what is left of the run's branches, after all workers have ended."""
        self._has_ended.set()
        if self._watcher.ident is not None:
            self._watcher.join()
        try:
            if self._is_main and self._has_seed():
                self._helper().call("end_run")
        finally:
            if self._started is not None:
                self._started.close()

    @contextmanager
    def _using(self, named: Named) -> Generator[Branch]:
        self.in_use.append(branch := Branch(cast("Calls", self._calls), named))
        try:
            yield branch
        finally:
            self.in_use.remove(branch)

    def _helper(self) -> Helper:
        if self._started is None:
            environment = helper_environment(self._first_environment, SYSTEM.environ)
            self._started = Helper([json.dumps(asdict(self._settings()))], environment)
        return self._started

    def _settings(self) -> RunSettings:
        """They are read late, because a session's fixture may start a lakebase and name it in the option."""
        config = self._config
        option: str | os.PathLike[str] | None = config.getoption("lakebase")
        return RunSettings(
            id=self._id,
            file=self._file,
            main_pid=self._main_pid,
            is_main=self._is_main,
            directory=str(config.invocation_params.dir),
            where=str(option or config.getini("lakebase")),
            base=str(config.invocation_params.dir if option else config.rootpath),
            is_superuser_seed=config.getini("lakebase_superuser_seed"),
        )

    def _has_seed(self) -> bool:
        return SYSTEM.access(self._file, SYSTEM.F_OK)

    def _wait_for_seed(self) -> None:
        """A process with workers runs no test, and needs a helper only to renew the seed."""
        while not self._has_ended.wait(_LOOK_SECONDS):
            if self._has_seed():
                self._helper()
                return


def helper_environment(first: Mapping[str, str], now: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that pytest began with, and those that fixtures have set since, such as KUBECONFIG and keys.

    What was removed is kept, and so is what the helper needs to start: Python's and the loader's variables, PATH and HOME.
    """
    found = {**first, **{name: it for name, it in now.items() if not name.startswith(("PYTHON", "LD_"))}}
    if "PATH" in first and found["PATH"] != first["PATH"]:
        found["PATH"] += f":{first['PATH']}"
    # Another home usually only isolates the tests, unless it names a cluster.
    if "HOME" in first and not SYSTEM.access(f"{found['HOME']}/.kube/config", SYSTEM.F_OK):
        found["HOME"] = first["HOME"]
    return found


class _CallsInHelper:
    """Takes the place of `Calls` in the fixtures' branches, so that their methods run in the helper, too."""

    def __init__(self, helper: Callable[[], Helper]) -> None:
        self._helper = helper
        self.addresses: set[tuple[object, object]] = set()
        """The host and the port of each `dsn` that was asked for."""

    def __getattr__(self, method: str) -> Callable[..., object]:
        # `copy` and `inspect` ask every object for special names.
        if method.startswith("_"):
            raise AttributeError(method)
        return lambda *arguments, **keywords: self._helper().call("use_calls", method, arguments, keywords)

    def dsn(self, branch: Named) -> str:
        uri: str = self._helper().call("use_calls", "dsn", (branch,), {})
        parts = urlsplit(uri)
        self.addresses.add((parts.hostname, parts.port))
        return uri
