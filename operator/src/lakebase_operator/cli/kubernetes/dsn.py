"""`kubectl lakebase dsn`: the connection URI for clients inside the cluster, with the password from its Secret."""

import base64
from typing import cast

from lakebase_operator import naming
from lakebase_operator.cli.kubernetes.target import KubernetesTarget
from lakebase_operator.cli.users import find_user
from lakebase_operator.platform.login import Login
from lakebase_operator.platform.scram_verifiers import read_password
from lakebase_operator.platform.user_messages import CommandFailed
from lakebase_operator.resources.kubernetes.site import PORTS
from lakebase_operator.resources.site import Port


def dsn(lakebase: KubernetesTarget, *, read_only: bool, pooler: bool, user: str | None, as_json: bool) -> None:
    """Raises: CommandFailed, NoPassword, ApiFailed."""
    lakebase.read_status()
    name, spec = lakebase.name, lakebase.declared_spec()
    if pooler and spec.pooler is None:
        raise CommandFailed(f"{name} has no pooler")
    found = find_user(spec, user, is_branch=lakebase.is_branch)
    secret = found.secret or (naming.superuser if found.is_superuser else naming.application)(name)
    stored = lakebase.session.get("Secret", secret)
    if stored is None:
        raise CommandFailed(f"{found.name} has no password yet: there is no Secret {secret}")
    encoded = cast("dict[str, str]", stored.get("data") or {}).get("password", "")
    password = read_password(base64.b64decode(encoded), f"`password` in Secret {secret}")
    service = naming.pooler_service if pooler else naming.read_only if read_only else naming.read_write
    login = Login(f"{service(name)}.{lakebase.namespace}", PORTS[Port.POSTGRES], found.name, password, found.database)
    print(login.json if as_json else login.uri)
