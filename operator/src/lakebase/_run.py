"""One run of pytest: its lakebase, its seed branch, and the branches that are in use.

The workers of pytest-xdist share the seed. They agree through a locked file, which has a line when a worker has begun to make
the seed, and a second one with its function's place when that has succeeded.

pytest imports this module in every run, so the operator's modules are imported only when a lakebase is used.
"""

import logging
import os
import secrets
import tempfile
import threading
import warnings
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from lakebase._databases import Branch, import_calls
from lakebase._error import Error

if TYPE_CHECKING:
    from lakebase._calls import Calls
    from lakebase._leftovers import Mark

ONE_SEED = "a pytest run can have only one lakebase_seed: define it once, without parameters, in the top conftest.py"
RUN = pytest.StashKey["Run"]()

_LEASE_ON_KUBERNETES = "15min"
"""The seed branch of a killed run expires after this long, which shows runs on other machines that it has ended."""
_LEASE = "1d"
"""On one machine a run's process is seen, and a laptop may be suspended during a run."""
_RENEW_SECONDS = 120.0
_SHARED = "lakebase_run"


class Run:
    """Exists in the main process, and in each worker."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        shared: dict[str, str] | None = getattr(config, "workerinput", {}).get(_SHARED)
        self._is_main = shared is None
        self._id = shared["id"] if shared else secrets.token_hex(4)
        self._file = Path(shared["file"] if shared else f"{tempfile.gettempdir()}/lakebase-seed-{secrets.token_hex(8)}")
        self._main_pid = int(shared["pid"]) if shared else os.getpid()
        self._has_ended = threading.Event()
        self._renewer = threading.Thread(target=self._renew, name="lakebase", daemon=True)
        self.in_use: list[Branch] = []
        """The branches of the fixtures that are active, the innermost last; while the seed runs, its branch."""

    def share(self, worker_input: dict[str, object]) -> None:
        """Tells a worker of pytest-xdist about the run."""
        worker_input[_SHARED] = {"id": self._id, "file": str(self._file), "pid": str(self._main_pid)}
        self._keep_seed()

    def seed(self, fill: Callable[[Branch], object], source: str) -> Branch:
        """Returns the run's seed; the first worker makes it while the others wait. source: identifies the user's function."""
        # Windows has no such module, and pytest loads this plugin everywhere.
        import fcntl

        calls = self._calls
        with self._file.open("a+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            lines = file.read().splitlines()
            if not lines:
                print("begun", file=file, flush=True)
                made = self._make_seed(fill)
                print(ascii(source), file=file, flush=True)
                return made
        if not lines[1:]:
            raise Error("lakebase_seed has failed in another worker: see that worker's error")
        if lines[1] != ascii(source):
            raise Error(ONE_SEED)
        if (found := calls.find(self._mark.seed)) is None:
            raise Error(
                f"branch {self._mark.seed}, which holds this test run's data from lakebase_seed, "
                "was deleted or has expired: run the tests again"
            )
        return Branch(calls, found)

    @contextmanager
    def using(self, branch: Branch) -> Generator[Branch]:
        """Has the branch in `in_use` during the block."""
        self.in_use.append(branch)
        try:
            yield branch
        finally:
            self.in_use.remove(branch)

    def is_branch_at(self, host: object, port: object) -> bool:
        """Whether this is the address in the `dsn` of one of the run's branches."""
        return "_calls" in vars(self) and (host, port) in self._calls.branch_addresses

    def close(self) -> None:
        """In the main process, after all workers have ended, deletes what is left of the run's branches."""
        self._has_ended.set()
        if self._is_main and self._file.exists():
            self._file.unlink()
            calls = self._calls
            from lakebase._leftovers import delete_own

            delete_own(calls, self._mark)

    def _make_seed(self, fill: Callable[[Branch], object]) -> Branch:
        from lakebase._leftovers import delete_ended
        from lakebase._seeding import make_seed

        try:
            delete_ended(self._calls, self._mark, is_one_machine=self._is_one_machine)
        except Error as error:
            warnings.warn(f"lakebase: branches left by killed test runs could not be deleted: {error}", stacklevel=1)
        self._keep_seed()
        return make_seed(
            self._calls,
            self._mark.seed,
            fill,
            lifetime=self._lease,
            is_superuser=self._config.getini("lakebase_superuser_seed"),
            is_one_machine=self._is_one_machine,
        )

    def _keep_seed(self) -> None:
        """Only the main process lives as long as the run."""
        if self._is_main and self._renewer.ident is None:
            self._renewer.start()

    def _renew(self) -> None:
        while not self._has_ended.wait(_RENEW_SECONDS):
            try:
                if self._file.exists() and (seed := self._calls.find(self._mark.seed)) is not None:
                    self._calls.extend(seed, self._lease)
            except Error as error:
                logging.getLogger("lakebase").warning(
                    "the expiry of the seed branch could not be postponed, will retry: %s", error
                )

    @cached_property
    def _calls(self) -> "Calls":
        """A directory on the command line is relative to the current one, and in the configuration to the project's root."""
        if self._is_one_machine:
            base = self._config.invocation_params.dir if self._config.getoption("lakebase") else self._config.rootpath
            calls = import_calls().local((base / Path(self._where).expanduser()).absolute())
        else:
            namespace, _, name = self._where.removeprefix("kubernetes:").rpartition("/")
            calls = import_calls().kubernetes(name, namespace or None)
        calls.annotations = self._mark.annotations
        return calls

    @cached_property
    def _mark(self) -> "Mark":
        from lakebase._leftovers import Mark

        return Mark.of(f"tmp-{self._id}", self._main_pid)

    @property
    def _where(self) -> str:
        return self._config.getoption("lakebase") or self._config.getini("lakebase")

    @property
    def _is_one_machine(self) -> bool:
        return not self._where.startswith("kubernetes:")

    @property
    def _lease(self) -> str:
        return _LEASE if self._is_one_machine else _LEASE_ON_KUBERNETES
