"""The helper process of one pytest process: it makes, lends and deletes branches where no test can interfere (`_channel.py`).

The workers of pytest-xdist share the seed. They agree through a locked file, which has a line when a worker has begun to make
the seed, and a second one with its function's place when that has succeeded.
"""

import fcntl
import json
import logging
import os
import select
import socket
import sys
import threading
import time
import traceback
import warnings
from contextlib import suppress
from contextvars import ContextVar
from functools import cached_property
from pathlib import Path
from typing import NoReturn

from lakebase._calls import IS_INTERRUPTED, Calls
from lakebase._channel import Kind, receive, send
from lakebase._databases import TIMEOUT_SECONDS, Named
from lakebase._error import ONE_SEED, Error
from lakebase._leftovers import Mark, delete_ended, delete_own
from lakebase._run_settings import RunSettings
from lakebase._supply import Supply
from lakebase_operator.cli.person import ANSWER_SECONDS

_LEASE_ON_KUBERNETES = "15min"
"""The seed branch of a killed run expires after this long, which shows runs on other machines that it has ended."""
_LEASE = "1d"
"""On one machine a run's process is seen, and a laptop may be suspended during a run."""
_RENEW_SECONDS = 120.0
_CALL = "call"
"""The name of each thread that serves one."""
_CALLER = ContextVar[socket.socket]("caller")
"""The connection of the call that a thread serves."""


def main() -> NoReturn:
    """Serves each call in a thread, until pytest closes the standard input or ends."""
    settings = RunSettings(**json.loads(sys.argv[1]))
    control = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    # Calls then fail only if they need that directory.
    with suppress(FileNotFoundError):
        os.chdir(settings.directory)
    _forward_logs_and_warnings()
    work = Work(settings)
    if settings.is_main:
        threading.Thread(target=work.keep_seed).start()
    try:
        while descriptors := socket.recv_fds(control, 1, 1)[1]:
            os.set_inheritable(descriptors[0], False)
            threading.Thread(target=_serve, args=(work, socket.socket(fileno=descriptors[0])), name=_CALL).start()
    except OSError:
        traceback.print_exc()
    _wait_for_other_calls()
    # A thread may still wait for a branch that no test needs any more.
    os._exit(0)


class Work:
    """What pytest's process can ask for. Every method may raise Error."""

    def __init__(self, settings: RunSettings) -> None:
        self._settings = settings
        self._file = Path(settings.file)
        self._mark = Mark.of(f"tmp-{settings.id}", settings.main_pid)
        self._is_one_machine = not settings.where.startswith("kubernetes:")
        self._lease = _LEASE if self._is_one_machine else _LEASE_ON_KUBERNETES
        self._supply: Supply[Named] | None = None

    def open_supply(self, source: str) -> None:
        """Makes or finds the seed, and begins to make branches of it. source: identifies the user's function."""
        calls, seed = self._calls, self._seed(source)
        self._supply = Supply(
            lambda: calls.create(seed, None, is_of_seed=True, timeout=TIMEOUT_SECONDS),
            lambda it: calls.delete(it, TIMEOUT_SECONDS),
        )

    def use_supply(self, method: str, *arguments: object) -> object:
        """Calls a method of `Supply`."""
        return getattr(self._supply, method)(*arguments)

    def use_calls(self, method: str, arguments: tuple[object, ...], keywords: dict[str, object]) -> object:
        """Calls a method of `Calls`."""
        return getattr(self._calls, method)(*arguments, **keywords)

    def end_run(self) -> None:
        """Deletes what is left of the run's branches."""
        _wait_for_other_calls()
        self._file.unlink()
        if self._supply is not None:
            self._supply.close()
        delete_own(self._calls, self._mark)

    def keep_seed(self) -> NoReturn:
        """Keeps moving the seed's expiry. Only the helper of the main process lives as long as the run."""
        while True:
            time.sleep(_RENEW_SECONDS)
            try:
                if self._file.exists() and (seed := self._calls.find(self._mark.seed)) is not None:
                    self._calls.extend(seed, self._lease)
            except Error as error:
                logging.getLogger("lakebase").warning(
                    "the expiry of the seed branch could not be postponed, will retry: %s", error
                )

    def _seed(self, source: str) -> Named:
        """The first worker makes the seed while the others wait."""
        with self._file.open("a+") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.seek(0)
            lines = file.read().splitlines()
            if not lines:
                print("begun", file=file, flush=True)
                made = self._make_seed()
                print(ascii(source), file=file, flush=True)
                return made
        if not lines[1:]:
            raise Error("lakebase_seed has failed earlier in this run, perhaps in another worker: see that error")
        if lines[1] != ascii(source):
            raise Error(ONE_SEED)
        if (found := self._calls.find(self._mark.seed)) is None:
            raise Error(
                f"branch {self._mark.seed}, which holds this test run's data from lakebase_seed, "
                "was deleted or has expired: run the tests again"
            )
        return found

    def _make_seed(self) -> Named:
        # Only one worker needs psycopg.
        from lakebase._seeding import make_seed

        try:
            delete_ended(self._calls, self._mark, is_one_machine=self._is_one_machine)
        except Error as error:
            warnings.warn(f"lakebase: branches left by killed test runs could not be deleted: {error}", stacklevel=1)
        return make_seed(
            self._calls,
            self._mark.seed,
            _have_filled,
            lifetime=self._lease,
            is_superuser=self._settings.is_superuser_seed,
            is_one_machine=self._is_one_machine,
        )

    @cached_property
    def _calls(self) -> Calls:
        where = self._settings.where
        if self._is_one_machine:
            calls = Calls.local(Path(self._settings.base), Path(where).expanduser() if where else None)
        else:
            namespace, _, name = where.removeprefix("kubernetes:").rpartition("/")
            calls = Calls.kubernetes(name, namespace or None)
        calls.annotations = self._mark.annotations
        return calls


def _serve(work: Work, connection: socket.socket) -> None:
    with connection:
        _CALLER.set(connection)
        # While it waits, the caller sends nothing but the end of the connection.
        IS_INTERRUPTED.set(lambda: bool(select.select([connection], [], [], 0)[0]))
        kind, call = receive(connection)
        if kind is None:
            return
        try:
            method, arguments = call
            send(connection, "result", getattr(work, method)(*arguments))
        except (Error, KeyboardInterrupt) as error:
            send(connection, "error", error)
        except Exception:  # noqa: BLE001  # pytest's process raises it.
            send(connection, "error", RuntimeError(f"in the helper process of the fixtures:\n{traceback.format_exc()}"))


def _wait_for_other_calls() -> None:
    """An interrupted call deletes the branch that it has begun to make. After the limit, that is left to the next run."""
    ends_at = time.monotonic() + ANSWER_SECONDS
    for thread in threading.enumerate():
        if thread.name == _CALL and thread is not threading.current_thread() and thread.is_alive():
            thread.join(max(0, ends_at - time.monotonic()))


def _have_filled(seed: Named) -> None:
    """Lets pytest's process run the user's function. Raises: Error if that fails, which pytest reports itself."""
    send(_CALLER.get(), "question", seed)
    if receive(_CALLER.get())[0] != "answer":
        raise Error("lakebase_seed has failed")


def _forward_logs_and_warnings() -> None:
    """They go to the caller. Outside a call, warnings go to the standard error, and progress is dropped."""

    def tell(kind: Kind, content: object, otherwise: str = "") -> None:
        if (caller := _CALLER.get(None)) is not None:
            send(caller, kind, content)
        elif otherwise:
            print(otherwise, file=sys.stderr)

    class Forwarder(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            text = record.getMessage()
            tell("log", (record.levelno, text), f"lakebase: {text}" if record.levelno >= logging.WARNING else "")

    def show(message: Warning | str, *_: object, **__: object) -> None:
        tell("warning", str(message), str(message))

    logging.getLogger("lakebase").addHandler(Forwarder())
    logging.getLogger("lakebase").setLevel(logging.INFO)
    # The project's PYTHONWARNINGS is meant for its own code.
    warnings.simplefilter("ignore")
    warnings.filterwarnings("always", "lakebase: ")
    warnings.showwarning = show


if __name__ == "__main__":
    main()
