"""The users whose passwords the operator knows, for `dsn --user`."""

from collections.abc import Callable
from dataclasses import dataclass

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.roles import Ensure
from lakebase_operator.plan.roles_model import secret_of
from lakebase_operator.resources.client_tls import certificate_name
from lakebase_operator.user_messages import CommandFailed


@dataclass(frozen=True)
class User:
    """A user, and the database that it connects to: the first that it owns, or else that of `spec.bootstrap`."""

    name: str
    database: str
    secret: str = ""
    """The `passwordSecret` of a declared role."""
    is_superuser: bool = False


@dataclass(frozen=True)
class OtherLogins:
    """Says where a platform keeps the logins that `dsn` does not print, as in `the Secret orders-database`."""

    certificate: Callable[[str], str]
    """Takes a `certificate_name`."""
    tenant: Callable[[str], str]
    """Takes the name of a role; empty if no Database is known to have it."""


def find_user(spec: ClusterSpec, name: str | None, *, is_branch: bool, others: OtherLogins | None = None) -> User:
    """Returns the user of a name; for None, the owner in `spec.bootstrap`. Raises: CommandFailed."""
    database, owner = spec.bootstrap.login or ("postgres", "")
    owned = {each.owner: each.name for each in reversed(spec.databases) if each.ensure is Ensure.PRESENT}
    users = [User(owner, database)] if owner else []
    users += [
        User(role.name, owned.get(role.name, database), secret_of(role)) for role in spec.roles if secret_of(role)
    ]
    users += [User("postgres", database, is_superuser=True)] if spec.postgres.superuser_access else []
    for user in users:
        if user.name == (owner if name is None else name):
            if is_branch and user.secret:
                raise CommandFailed(
                    f"the manifest's spec.roles are not applied to a branch, so the password of {name} in this branch "
                    "is unknown: leave out --user to connect as the owner of the database"
                )
            return user
    if name is not None and others is not None and not is_branch:
        if any(role.name == name and role.client_certificate and role.ensure is Ensure.PRESENT for role in spec.roles):
            place = others.certificate(certificate_name(name))
            raise CommandFailed(f"{name} logs in with a client certificate, which is in {place}")
        if place := others.tenant(name):
            raise CommandFailed(f"the login of {name}, a Database's owner, is in {place}")
    problem = (
        "the manifest's spec.bootstrap does not specify an owner of the database"
        if name is None
        else f"the manifest has no password for {name!r}"
    )
    known = f", or use --user with one of {', '.join(user.name for user in users)}" if users else ""
    raise CommandFailed(f"{problem}: add a role with a passwordSecret to spec.roles in the manifest{known}")
