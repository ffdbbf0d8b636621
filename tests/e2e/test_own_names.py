"""A hostname from outside and a role's client certificate, on Kubernetes."""

import base64
from typing import cast

import pytest

from lakebase_testing.kubernetes import CommandFailed, Lakebase, sql, wait_for

SECRET = "demo-operator-client-cert"
SECONDS = 100
"""A node refreshes a pod's Secret within seconds as a rule, and otherwise after a minute."""


@pytest.mark.promise("A role's client certificate logs in as that role, and opens nothing else")
def test_a_role_named_operator_logs_in_by_an_outside_name_and_gains_nothing(lakebase: Lakebase) -> None:
    """The common name `operator` would log in as the operator's superuser. psql runs in the primary's pod, which saves a pod."""
    namespace, pods, primary = lakebase.namespace, lakebase.pods(), lakebase.primary()
    before = namespace.get(lakebase.resource, lakebase.name)["spec"].get("roles")
    roles = [*cast("list[object]", before or []), {"name": "operator", "login": True, "clientCertificate": True}]
    lakebase.change(services={"hostnames": ["DB.example.com."]}, roles=roles)
    try:
        secret = wait_for("the role's Secret", lambda: namespace.find("secret", SECRET), SECONDS)
        data = cast("dict[str, dict[str, str]]", secret)["data"]
        files = "".join(base64.b64decode(data[key]).decode() for key in ("tls.crt", "tls.key"))

        def login(user: str) -> str:
            tls = "sslmode=verify-full sslrootcert=/etc/lakebase-tls/ca.crt sslcert=$file sslkey=$file"
            script = (
                "file=$(mktemp -p /var/lib/lakebase); trap 'rm $file' EXIT; cat >$file; "
                f'psql -wqAtX "host=db.example.com hostaddr=127.0.0.1 dbname=app user={user} {tls}" '
                "-c 'SELECT session_user'"
            )
            try:
                return namespace.kubectl("exec", "-i", primary, "--", "bash", "-c", script, text=files).strip()
            except CommandFailed as error:
                return str(error)

        wait_for("the login", lambda: login("operator") == "operator" or None, SECONDS, lambda: login("operator"))
        assert "certificate authentication failed" in login("lakebase_operator")
    finally:
        lakebase.change(services={"hostnames": None}, roles=before)

    wait_for("the Secret's removal", lambda: namespace.find("secret", SECRET) is None or None, SECONDS)
    sql(lakebase, "DROP ROLE operator")
    lakebase.wait_ready()
    assert lakebase.pods() == pods
