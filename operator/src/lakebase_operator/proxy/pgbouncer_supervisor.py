"""Keeps a stock PgBouncer running with the operator's files, paused or not as the operator wants.

Goes by the state that PgBouncer shows, so a pause also holds across a crash of PgBouncer.
"""

import asyncio
import contextlib
import logging
import os
import pwd
import shutil
import signal
import time
from asyncio.subprocess import DEVNULL, Process
from pathlib import Path

from lakebase_operator.api.pooler import CONSOLE, MAJOR_LINE
from lakebase_operator.api.proxy import PAUSE_ANSWER_MS, PAUSE_LEASE_MS, PoolerReport, PoolerState
from lakebase_operator.file_presence import is_present
from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.proxy.config import Config, PoolerConfig
from lakebase_operator.proxy.console import Console, ConsoleError, Row
from lakebase_operator.proxy.find_pgbouncer import find_pgbouncer
from lakebase_operator.proxy.pgbouncer_handover import LIBRARY_VARIABLE
from lakebase_operator.proxy.session_settings import with_sessions
from lakebase_operator.tasks import wait_until

_log = logging.getLogger("lakebase.proxy")

# How often the files and PgBouncer's state are read: as a rule, and while it starts or pauses.
_POLL_SECONDS = 1.0
_HURRY_SECONDS = 0.005
# PgBouncer counts as failed if its console does not answer this long after its start.
_START_SECONDS = 10.0
# PgBouncer is killed and started again after its console has timed out this often in a row.
_TIMEOUTS_MAX = 3
# A pause cuts off PgBouncer's own logins to PostgreSQL, and PgBouncer then fails clients until another login has succeeded. So
# the pools first stop growing, and logins that are under way get this long to end.
_LOGIN_SECONDS = 2.0
_NO_GROWTH = ("default_pool_size = 1", "reserve_pool_size = 0", "min_pool_size = 0")
_SERVER_COLUMNS = ("sv_active", "sv_being_canceled", "sv_idle", "sv_used", "sv_tested", "sv_login")


class PgBouncer:
    """The child process of a pooler."""

    def __init__(self, config: Config, pooler: PoolerConfig, directory: Path, file: str = "pgbouncer.ini") -> None:
        """directory: has the operator's files, with the settings in `file`. Raises: PgBouncerMissing."""
        # The last rows of SHOW POOLS and SHOW STATS, without those of the console itself.
        self.pools: list[Row] = []
        self.stats: list[Row] = []
        self._program = find_pgbouncer()
        self._config = config
        self._password_file = pooler.password_file
        self._directory, self._file = directory, file
        self._user = pwd.getpwnam(pooler.user) if pooler.user and os.geteuid() == 0 else None
        self._console = Console(config.data_dir)
        self._sockets = self._console.directory
        self._process: Process | None = None
        self._started_at = 0.0
        self._loaded: tuple[dict[str, str], tuple[bytes, ...]] | None = None
        self._answers = self._is_stopping = self._are_pools_limited = self._is_renewal_due = False
        self._timeouts = 0
        self._failure = self._reload_failure = ""
        self._pause = ""
        self._pause_began_at = self._pause_ends_at = 0.0
        self._drained = asyncio.Event()
        self._woken = asyncio.Event()

    def report(self) -> PoolerReport:
        """Returns the state for the operator."""
        if not self._answers:
            state = PoolerState.FAILED if self._failure else PoolerState.STARTING
        elif self._pause:
            state = PoolerState.PAUSED if self._drained.is_set() else PoolerState.PAUSING
        else:
            state = PoolerState.SERVING
        clients = total(self.pools, "cl_active", "cl_waiting")
        return PoolerReport(state, self._pause, self._failure or self._reload_failure, clients)

    async def pause(self, key: str) -> None:
        """Begins or extends a pause; returns when no connection to PostgreSQL is left, or after `PAUSE_ANSWER_MS`."""
        if not self._pause:
            self._pause_began_at = time.monotonic()
        self._pause, self._pause_ends_at = key, time.monotonic() + PAUSE_LEASE_MS / 1000
        self.wake()
        await wait_until(self._drained, PAUSE_ANSWER_MS / 1000)

    async def pause_for_good(self) -> None:
        """Lets open transactions end before the process does. PgBouncer's own shutdown would fail clients that log in."""
        self._is_stopping = True
        await self.pause("stop")

    def resume(self) -> None:
        """Ends a pause, unless it is the last one."""
        if self._is_stopping:
            return
        self._pause = ""
        self._drained.clear()
        self.wake()

    def renew_connections(self) -> None:
        """Has each connection to PostgreSQL replaced as soon as no client uses it."""
        self._is_renewal_due = True
        self.wake()

    def wake(self) -> None:
        """Has the files and the state read now."""
        self._woken.set()

    async def run(self) -> None:
        """Runs until it is cancelled, and then ends PgBouncer at once."""
        try:
            while True:
                self._woken.clear()
                await self._tend()
                is_changing = self.report().state in (PoolerState.STARTING, PoolerState.PAUSING)
                await wait_until(self._woken, _HURRY_SECONDS if is_changing and self._process else _POLL_SECONDS)
        finally:
            self._console.close()
            self._signal(signal.SIGKILL)
            if self._process is not None:
                await self._process.wait()

    async def _tend(self) -> None:
        if self._pause and time.monotonic() > self._pause_ends_at:
            _log.warning("the operator has not ended the pause: clients go on")
            self.resume()
        if self._process is not None and self._process.returncode is not None:
            self._fail(f"PgBouncer has ended with status {self._process.returncode}: see the pooler's log")
            self._process = None
        try:
            if self._process is None:
                if self._password_file and not is_present(Path(self._password_file)):
                    # The operator writes the file when it creates the role.
                    return
                await self._start()
            if self._is_renewal_due and not self._pause:
                await self._renew()
            await self._reload()
            await self._steer()
        except (OSError, EOFError, ConsoleError) as error:
            if self._process is None:
                self._fail(f"PgBouncer cannot start: {error}")
            elif self._answers or time.monotonic() > self._started_at + _START_SECONDS:
                self._fail(f"PgBouncer does not answer: {str(error) or 'timeout'}")
            self._timeouts = self._timeouts + 1 if isinstance(error, TimeoutError) else 0
            if self._timeouts >= _TIMEOUTS_MAX:
                self._signal(signal.SIGKILL)
        else:
            self._answers, self._failure, self._timeouts = True, "", 0

    def _fail(self, failure: str) -> None:
        if failure != self._failure:
            _log.error("%s", failure)
        self._answers, self._failure, self.pools = False, failure, []
        self._drained.clear()

    async def _start(self) -> None:
        self._console.close()
        self._config.data_dir.mkdir(exist_ok=True)
        if self._sockets.exists():
            shutil.rmtree(self._sockets)
        # The console asks for no password: only PgBouncer's user can enter this directory.
        self._sockets.mkdir(0o700)
        self._give(self._sockets)
        user = self._user
        if user is not None:
            self._config.data_dir.chmod(0o711)
        self._loaded = None
        self._write_files()
        # Not the keys to object storage. The supervisor of one machine finds leftover processes by a variable of its own.
        variables = {
            name: text for name, text in os.environ.items() if name.startswith(("LAKEBASE_", "LD_LIBRARY_PATH"))
        }
        if library := variables.get(LIBRARY_VARIABLE):
            variables["LD_PRELOAD"] = library
        self._process = await asyncio.create_subprocess_exec(
            self._program,
            self._config.data_dir / "pgbouncer.ini",
            stdin=DEVNULL,
            cwd=self._config.data_dir,
            env=variables,
            user=user.pw_uid if user else None,
            group=user.pw_gid if user else None,
            extra_groups=[] if user else None,
        )
        self._started_at = time.monotonic()

    async def _steer(self) -> None:
        is_paused = {"key": "paused", "value": "yes"} in await self._console.execute("SHOW STATE")
        if is_paused and not self._pause:
            await self._console.execute("RESUME")
            is_paused = False
        elif self._pause and not is_paused and await self._finish_logins():
            # Unlike the command PAUSE, the signal leaves the console free while transactions end.
            self._signal(signal.SIGUSR1)
        self.pools, self.stats = await self._show("POOLS"), await self._show("STATS")
        if self._pause and is_paused and not total(self.pools, *_SERVER_COLUMNS):
            self._drained.set()

    async def _renew(self) -> None:
        """RECONNECT cuts off logins as a pause does. If they do not end in time, the next look tries again."""
        ends_at = time.monotonic() + _LOGIN_SECONDS
        while not await self._has_no_logins():
            if self._pause or time.monotonic() > ends_at:
                return
            await asyncio.sleep(_HURRY_SECONDS)
        self._is_renewal_due = False
        await self._console.execute("RECONNECT")

    async def _finish_logins(self) -> bool:
        """Returns whether the pause may begin."""
        is_late = time.monotonic() > self._pause_began_at + _LOGIN_SECONDS
        return self._is_stopping or is_late or await self._has_no_logins()

    async def _has_no_logins(self) -> bool:
        """Keeps the pools from growing until the next reload. Returns whether no login to PostgreSQL is under way."""
        self._are_pools_limited = True
        for setting in _NO_GROWTH:
            await self._console.execute(f"SET {setting}")
        return not total(await self._show("POOLS"), "sv_login")

    async def _show(self, what: str) -> list[Row]:
        return [row for row in await self._console.execute(f"SHOW {what}") if row["database"] != CONSOLE]

    async def _reload(self) -> None:
        try:
            if self._are_pools_limited and not self._pause:
                self._are_pools_limited = False
                await self._console.execute("RELOAD")
            before = self._major()
            if self._write_files():
                await self._console.execute("RELOAD")
            if self._major() != before:
                await self._console.execute("RECONNECT")
            self._reload_failure = ""
        except (OSError, ConsoleError) as error:
            failure = f"PgBouncer has not taken its new settings: {error}"
            if failure != self._reload_failure:
                _log.error("%s", failure)
            self._loaded, self._reload_failure = None, failure

    def _major(self) -> str:
        """The major of PostgreSQL that the loaded settings name; empty if they name none."""
        settings = self._loaded[0]["pgbouncer.ini"] if self._loaded else ""
        return settings.partition(MAJOR_LINE)[2].partition("\n")[0]

    def _write_files(self) -> bool:
        """Copies the files to where PgBouncer's user can read them; returns whether they or the certificates have changed."""
        data_dir = self._config.data_dir
        paths = f"auth_file = {data_dir}/users\nauth_hba_file = {data_dir}/pg_hba.conf\n"
        # Relative to PgBouncer's working directory, because the address of a socket has only 107 bytes.
        paths += f"unix_socket_dir = {self._sockets.name}\n"
        settings = with_sessions((self._directory / self._file).read_text())
        files = {
            "pgbouncer.ini": f"{settings}{paths}admin_users = {CONSOLE}\n",
            "pg_hba.conf": (self._directory / "pg_hba.conf").read_text(),
            "users": f'"{CONSOLE}" ""\n"{POOLER_ROLE}" "{self._password()}"\n',
        }
        fresh = files, self._config.tls.contents()
        if fresh == self._loaded:
            return False
        for name, text in files.items():
            new = data_dir / f"{name}.new"
            new.unlink(missing_ok=True)
            new.touch(0o600, exist_ok=False)
            new.write_text(text)
            self._give(new)
            new.replace(data_dir / name)
        self._loaded = fresh
        return True

    def _password(self) -> str:
        return Path(self._password_file).read_text().strip().replace('"', '""') if self._password_file else ""

    def _give(self, path: Path) -> None:
        if self._user is not None:
            os.chown(path, self._user.pw_uid, self._user.pw_gid, follow_symlinks=False)

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None:
            # The next look notices that PgBouncer has ended.
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)


def total(rows: list[Row], *columns: str) -> int:
    """Returns the sum of these columns over all rows."""
    return sum(int(row[column]) for row in rows for column in columns)
