"""`psql` on this machine: as the declared user, or as the superuser."""

import os
import signal
from dataclasses import replace
from pathlib import Path

from lakebase_operator import naming
from lakebase_operator.cli.foreground import run_in_foreground
from lakebase_operator.cli.local.dsn import find_login
from lakebase_operator.file_presence import is_directory
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.running import is_stopped
from lakebase_operator.user_messages import CommandFailed

_POLL_SECONDS = 0.03
_FOR_OTHER_SERVERS = frozenset(
    {"PGHOSTADDR", "PGSERVICE", "PGTARGETSESSIONATTRS", "PGREQUIREPEER", "PGREQUIREAUTH", "PGCHANNELBINDING"}
    | {"PGSSLMODE", "PGREQUIRESSL", "PGSSLNEGOTIATION", "PGSSLROOTCERT", "PGSSLCERTMODE", "PGGSSENCMODE"}
)
"""Variables that lead psql to another server whatever its options say, or make demands that only another server meets."""


def psql(
    directory: Directory,
    *,
    read_only: bool,
    pooler: bool,
    user: str | None,
    superuser: bool,
    at: str | None,
    before: int | None,
    passed_on: tuple[str, ...],
) -> int:
    """Runs the psql of the lakebase's PostgreSQL, or else the one on PATH. Raises: NotReady, CommandFailed."""
    if is_stopped(directory):
        raise NotReady(f"the lakebase is not running: start it with {directory.up}")
    engine = directory.settings().engine
    bin_dir, program = engine.postgres_bin_dir, engine.psql
    if program is None:
        raise NotReady(f"the program psql is neither in {bin_dir} nor on PATH: install PostgreSQL's client")
    environment = {name: value for name, value in os.environ.items() if name not in _FOR_OTHER_SERVERS}
    if user is not None:
        # Of two users, psql takes the last.
        passed_on = ("--username", user, *passed_on)
    if at is not None or before is not None:
        # Imported late: an ordinary session needs no models.
        from lakebase_operator.cli.local.target import LocalTarget
        from lakebase_operator.cli.person import Person
        from lakebase_operator.cli.verbs.undo.past import READ_ONLY, branch_for_psql

        environment["PGOPTIONS"] = f"{environment.get('PGOPTIONS', '')} {READ_ONLY}"
        with branch_for_psql(LocalTarget(directory), Person(_POLL_SECONDS), at, before) as branch:
            past = directory.host.of_branch(branch.name)
            if superuser:
                return _as_superuser(past, program, passed_on, environment)
            options, variables = _login(past, read_only=False, pooler=False, user=user)
            return run_in_foreground([program, *options, *passed_on], environment | variables)
    if superuser:
        return _as_superuser(directory, program, passed_on, environment)
    options, variables = _login(directory, read_only=read_only, pooler=pooler, user=user)
    # Python ignores SIGPIPE, and psql would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    return os.execve(program, [program, *options, *passed_on], environment | variables)


def _login(
    directory: Directory, *, read_only: bool, pooler: bool, user: str | None
) -> tuple[list[str], dict[str, str]]:
    """Returns psql's options and variables for an endpoint."""
    environment: dict[str, str] = {}
    try:
        login = find_login(directory, read_only=read_only, pooler=pooler, user=user)
    except CommandFailed:
        # No password is declared for the role, so psql looks for one, or asks.
        login = replace(find_login(directory, read_only=read_only, pooler=pooler), password="")
    options = ["--host", directory.loopback, "--port", str(login.port)]
    if login.user:
        # As defaults, so that `psql DATABASE` works.
        environment |= {"PGUSER": login.user, "PGDATABASE": login.dbname}
    if user is not None and not directory.branch:
        environment |= _certificate(directory, user)
    if login.password:
        # Every user of the machine can read a command line, but not an environment.
        environment["PGPASSWORD"] = login.password
    return options, environment


def _certificate(directory: Directory, user: str) -> dict[str, str]:
    """Returns the variables that name a role's client certificate; none if it has none."""
    # Imported late: an ordinary session needs no models.
    from lakebase_operator.resources.client_tls import certificate_name

    files = directory.secrets / naming.client_certificate(directory.settings().name, certificate_name(user))
    return {"PGSSLCERT": str(files / "tls.crt"), "PGSSLKEY": str(files / "tls.key")} if is_directory(files) else {}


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
        return run_in_foreground([program, *passed_on], environment, descriptors)
