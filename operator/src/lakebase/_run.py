"""One run of pytest, as pytest's own process sees it: the branches that are in use, and the way to the helper process.

pytest imports this module in every run. The helper is started only when a branch is needed, but with the environment and the
directory that pytest had before its first test.
"""

import json
import os
import secrets
import tempfile
import threading
from collections.abc import Callable, Generator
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
        option: str | None = config.getoption("lakebase")
        self._settings = RunSettings(
            id=shared["id"] if shared else secrets.token_hex(4),
            file=shared["file"] if shared else f"{tempfile.gettempdir()}/lakebase-seed-{secrets.token_hex(8)}",
            main_pid=int(shared["pid"]) if shared else os.getpid(),
            is_main=shared is None,
            directory=str(config.invocation_params.dir),
            where=option or config.getini("lakebase"),
            base=str(config.invocation_params.dir if option else config.rootpath),
            is_superuser_seed=config.getini("lakebase_superuser_seed"),
        )
        self._arguments, self._environment = [json.dumps(asdict(self._settings))], dict(os.environ)
        self._started: Helper | None = None
        self._has_ended = threading.Event()
        self._watcher = threading.Thread(target=self._wait_for_seed, name="lakebase", daemon=True)
        self._calls = _CallsInHelper(self._helper)
        self.in_use: list[Branch] = []
        """The branches of the fixtures that are active, the innermost last; while the seed runs, its branch."""

    def share(self, worker_input: dict[str, object]) -> None:
        """Tells a worker of pytest-xdist about the run."""
        settings = self._settings
        worker_input[_SHARED] = {"id": settings.id, "file": settings.file, "pid": str(settings.main_pid)}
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
            if self._settings.is_main and self._has_seed():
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
            self._started = Helper(self._arguments, self._environment)
        return self._started

    def _has_seed(self) -> bool:
        return SYSTEM.access(self._settings.file, SYSTEM.F_OK)

    def _wait_for_seed(self) -> None:
        """A process with workers runs no test, and needs a helper only to renew the seed."""
        while not self._has_ended.wait(_LOOK_SECONDS):
            if self._has_seed():
                self._helper()
                return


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
