"""`psql` on this machine: as the declared user, or as the superuser."""

import os
import signal
import subprocess
from dataclasses import replace
from pathlib import Path

from lakebase_operator.cli.local.dsn import find_login
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.running import is_stopped
from lakebase_operator.platform.user_messages import CommandFailed


def psql(
    directory: Directory,
    *,
    read_only: bool,
    pooler: bool,
    user: str | None,
    superuser: bool,
    passed_on: tuple[str, ...],
) -> int:
    """Runs the psql of the lakebase's PostgreSQL, or else the one on PATH. Raises: NotReady, CommandFailed."""
    if is_stopped(directory):
        raise NotReady(f"nothing runs: start it with {directory.up}")
    engine = directory.settings().engine
    bin_dir, program = engine.postgres_bin_dir, engine.psql
    if program is None:
        raise NotReady(f"the program psql is neither in {bin_dir} nor on PATH: install PostgreSQL's client")
    # Drop PGHOSTADDR and PGSERVICE: they would lead psql to another server, whatever the options say.
    environment = {name: value for name, value in os.environ.items() if name not in ("PGHOSTADDR", "PGSERVICE")}
    if user is not None:
        # Of two users, psql takes the last.
        passed_on = ("--username", user, *passed_on)
    if superuser:
        return _as_superuser(directory, program, passed_on, environment)
    try:
        login = find_login(directory, read_only=read_only, pooler=pooler, user=user)
    except CommandFailed:
        # No password is declared for the role, so psql looks for one, or asks.
        login = replace(find_login(directory, read_only=read_only, pooler=pooler), password="")
    options = ["--host", directory.loopback, "--port", str(login.port)]
    if login.user:
        # As defaults, so that `psql DATABASE` works.
        environment |= {"PGUSER": login.user, "PGDATABASE": login.dbname}
    if login.password:
        # Every user of the machine can read a command line, but not an environment.
        environment["PGPASSWORD"] = login.password
    # Python ignores SIGPIPE, and psql would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    return os.execve(program, [program, *options, *passed_on], environment)


def _as_superuser(directory: Directory, program: str, passed_on: tuple[str, ...], environment: dict[str, str]) -> int:
    """Runs psql as a child, because the pinned socket must be cleaned up afterwards. Returns its exit status."""
    # Imported late: an ordinary session needs no models.
    from lakebase_operator.cli.local.target import LocalTarget

    target = LocalTarget(directory)
    target.wake(program, environment)
    database, _ = target.accepted_spec().bootstrap.login or ("postgres", "")
    with target.primary_socket() as (host, port):
        descriptors = [int(link.readlink().name) for link in Path(host).iterdir()]
        environment |= {"PGHOST": host, "PGPORT": port, "PGUSER": "postgres", "PGDATABASE": database}
        with subprocess.Popen([program, *passed_on], env=environment, pass_fds=descriptors) as child:
            # Ctrl-C reaches psql from the terminal, and cancels only its statement.
            signal.signal(signal.SIGINT, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, lambda number, _: child.send_signal(number))
    return child.returncode if child.returncode >= 0 else 128 - child.returncode
