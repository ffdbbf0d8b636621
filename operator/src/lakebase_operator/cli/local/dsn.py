"""`dsn` on this machine. Scripts call it for each connection, so the usual case loads no model of a manifest or a status."""

import sys

from lakebase_operator.cli.local.tls import with_tls
from lakebase_operator.platform.local import invocation
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.running import is_stopped
from lakebase_operator.postgres.login import Login


def dsn(directory: Directory, *, read_only: bool, pooler: bool, user: str | None, as_json: bool) -> None:
    """Prints the connection URI, and a warning if it will not work. Raises: NotReady, CommandFailed, NoPassword."""
    login = find_login(directory, read_only=read_only, pooler=pooler, user=user)
    print(login.json if as_json else login.uri)
    if is_stopped(directory):
        print(f"{invocation.program()}: the lakebase is not running: start it with {directory.up}", file=sys.stderr)


def find_login(directory: Directory, *, read_only: bool, pooler: bool, user: str | None = None) -> Login:
    """Returns a user's login, and warns if PostgreSQL rejects the owner's. Raises: NotReady, CommandFailed, NoPassword."""
    passwords, endpoint = Passwords(directory.secrets), READ_ONLY if read_only else READ_WRITE
    owner = passwords.application()
    if owner is None or user is not None or pooler or directory.branch:
        from lakebase_operator.cli.local.logins import declared_login

        login = declared_login(directory, endpoint, pooler=pooler, user=user)
    else:
        login = owner.at(directory.endpoint(endpoint))
    if owner is not None and login.user == owner.user:
        # Rewrites the file, in case the user edited `password` but not `uri`.
        passwords.keep(owner)
        # Not tried at the pooler, which would wake the lakebase.
        psql = directory.settings().engine.psql
        if not is_stopped(directory) and (refused := passwords.refused(directory.endpoint(endpoint), psql)):
            print(f"{invocation.program()}: {refused}", file=sys.stderr, flush=True)
    return with_tls(directory, login)
