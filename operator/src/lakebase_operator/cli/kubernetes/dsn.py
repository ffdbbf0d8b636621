"""`kubectl lakebase dsn`: the connection URI for clients inside the cluster, with the password from its Secret."""

from lakebase_operator.cli.kubernetes.target import KubernetesTarget


def dsn(lakebase: KubernetesTarget, *, read_only: bool, pooler: bool, user: str | None, as_json: bool) -> None:
    """Raises: CommandFailed, NoPassword, ApiFailed."""
    login = lakebase.login(read_only=read_only, pooler=pooler, user=user)
    print(login.json if as_json else login.uri)
