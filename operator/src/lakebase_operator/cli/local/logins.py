"""Finds a login by the manifest, for `dsn` and `psql` on this machine."""

import asyncio

from lakebase_operator import naming
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.target import no_standby
from lakebase_operator.cli.users import OtherLogins, find_user
from lakebase_operator.platform.local.database_files import DatabaseFiles
from lakebase_operator.platform.local.directory import READ_ONLY, Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.pooler import pooler_port
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.postgres.login import Login


def declared_login(directory: Directory, endpoint: str, *, pooler: bool, user: str | None) -> Login:
    """Returns a user's login. Raises: NotReady, CommandFailed, NoPassword."""
    target, passwords = LocalTarget(directory), Passwords(directory.secrets)
    if directory.branch:
        # Refuses an expired branch, before it is given a port.
        target.read_status()
    spec = target.accepted_spec() if user is None else target.declared_spec()
    port = pooler_port(directory, read_only=endpoint == READ_ONLY) if pooler else directory.endpoint(endpoint)
    if user is None and spec.bootstrap.login is None:
        # An imported database brings its own users and passwords.
        return Login(directory.loopback, port, "", "", "")
    others = OtherLogins(
        certificate=lambda name: f"{directory.secrets / naming.client_certificate(target.name, name)}/",
        tenant=lambda name: str(DatabaseFiles(directory.secrets).file_of_owner(name) or ""),
    )
    found = find_user(spec, user, is_branch=bool(directory.branch), others=others)
    roles = RolePasswords(directory.secrets)
    if found.secret and roles.versions(spec)[found.secret]:
        password = asyncio.run(roles.read(found.secret, found.name))
        return Login(directory.loopback, port, found.name, password, found.database)
    if found.is_superuser and not passwords.lacks(spec):
        return Login(directory.loopback, port, found.name, passwords.superuser(), found.database)
    if found.secret or found.is_superuser or (login := passwords.application()) is None:
        status = target.read_status()
        no_standby(target, status, NotReady)
        failed = status.reason("StatementFails")
        waits = f"{directory.status_command} shows what the branch is waiting for"
        advice = waits if directory.branch else f"run {directory.up}, which waits until the password is set"
        raise NotReady(
            f"the PostgreSQL role to connect as has no password yet: {advice if failed is None else failed.message}"
        )
    return login.at(port)
