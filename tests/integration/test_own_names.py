"""Own hostnames, client certificates, OAuth and overridden settings, on one lakebase of PostgreSQL 18 with a pooler."""

import json
import socket
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from lakebase_operator import naming
from lakebase_operator.api.engine_config import EMPTY_SETTINGS
from lakebase_operator.api.overridden_settings import BY_AGENT, BY_TLS, ON_REPLICAS
from lakebase_operator.api.parameters import REFUSED
from lakebase_operator.proxy.startup_packet import startup_packet
from lakebase_operator.resources.client_tls import certificate_name
from lakebase_testing.admin import AdminClient
from lakebase_testing.certificates import Credentials
from lakebase_testing.local import NAME, LocalLakebase, compute_spec, superuser_dsn
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

HOST = "db.example.com"
SERVICES = {"hostnames": ["DB.Example.com.", "*.bücher.example", "192.0.2.7"]}
CERTIFIED = ["shop_reader", "operator", f"{NAME}-0", '/"a", CN=operator,OU=\\1 ü']
ROLES = [{"name": name, "login": True, "clientCertificate": True} for name in CERTIFIED]
DEFAULTS = {
    "data_sync_retry", "dynamic_shared_memory_type", "log_destination", "logging_collector", "max_wal_senders", "max_wal_size",
    "wal_buffers", "wal_level",
}  # fmt: skip
"""The settings that the agent puts on the command line unless the manifest has them."""


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalLakebase]:
    """A primary, a replica and a pooler."""
    with LocalLakebase(replicas=1, major=18, up=False) as lakebase:
        lakebase.change(services=SERVICES, roles=ROLES, pooler={})
        lakebase.up()
        yield lakebase


@pytest.fixture
def lakebase(shared: LocalLakebase) -> LocalLakebase:
    """The shared lakebase with its first manifest."""
    shared.declare(services=SERVICES, roles=ROLES, pooler={}, postgres={"parameters": {}}, compute=compute_spec(1))
    # `declare` does not wait until PostgreSQL and PgBouncer have reloaded their certificates.
    for dsn in (shared.dsn(), shared.dsn(read_only=True), shared.dsn(pooler=True)):
        wait_for("the first names", lambda dsn=dsn: login(verified(shared, dsn)) == "app")
    return shared


def verified(lakebase: LocalLakebase, dsn: str, host: str = HOST) -> str:
    """Returns the connection string for a client that reaches the same address under another name."""
    address, authority = str(conninfo_to_dict(dsn)["host"]), str(lakebase.directory.authority / "ca.pem")
    return make_conninfo(dsn, host=host, hostaddr=address, sslmode="verify-full", sslrootcert=authority)


def files_of(lakebase: LocalLakebase, role: str) -> Path:
    """Returns the directory with a role's certificate."""
    return lakebase.directory.secrets / naming.client_certificate(NAME, certificate_name(role))


def certified(lakebase: LocalLakebase, holder: str, user: str = "", dsn: str = "") -> str:
    """Returns the connection string with a role's certificate and no password, by default for that role."""
    files, base = files_of(lakebase, holder), verified(lakebase, dsn or lakebase.dsn())
    return make_conninfo(base, user=user or holder, password="", sslcert=f"{files}/tls.crt", sslkey=f"{files}/tls.key")


def login(dsn: str) -> str:
    """Returns the user of a new session, or the error."""
    try:
        with psycopg.connect(dsn) as connection:
            return str(value(connection, "select session_user"))
    except psycopg.OperationalError as error:
        return str(error)


@pytest.mark.promise("Clients can verify a lakebase by its own hostnames")
@pytest.mark.parametrize("endpoint", [{}, {"read_only": True}, {"pooler": True}])
def test_declared_hostnames_pass_verify_full(lakebase: LocalLakebase, endpoint: dict[str, bool]) -> None:
    """The manifest has the names as people type them."""
    dsn = lakebase.dsn(**endpoint)

    assert dsn.endswith("?sslmode=require")
    for host in (HOST, "eu.xn--bcher-kva.example", "192.0.2.7"):
        assert login(verified(lakebase, dsn, host)) == "app"
    assert "does not match host name" in login(verified(lakebase, dsn, "www.example.com"))


def test_hostnames_change_without_ending_a_session(lakebase: LocalLakebase) -> None:
    """PostgreSQL and PgBouncer reload their certificates."""
    direct, pooled = lakebase.dsn(), lakebase.dsn(pooler=True)
    with psycopg.connect(verified(lakebase, direct)) as first, psycopg.connect(verified(lakebase, pooled)) as second:
        lakebase.declare(services={"hostnames": ["sql.example.org"]})

        for dsn in (direct, pooled):
            wait_for("the new name", lambda dsn=dsn: login(verified(lakebase, dsn, "sql.example.org")) == "app")
            assert "does not match host name" in login(verified(lakebase, dsn))
        assert [value(it, "select 1") for it in (first, second)] == [1, 1]


@pytest.mark.promise("A role's client certificate logs in as that role, and opens nothing else")
def test_a_certificate_logs_in_its_own_role_only(lakebase: LocalLakebase) -> None:
    """The roles are named like the operator, like a compute, and with what has a meaning in a subject or `pg_ident.conf`."""
    for holder in CERTIFIED:
        assert login(certified(lakebase, holder)) == holder
        for other in {*CERTIFIED} - {holder}:
            assert "certificate authentication failed" in login(certified(lakebase, holder, other))
    for member in ("operator", f"{NAME}-0", f"{NAME}-pooler-0"):
        files = lakebase.directory.certificates / member
        for role in CERTIFIED[1:3]:
            dsn = make_conninfo(certified(lakebase, role), sslcert=f"{files}.pem", sslkey=f"{files}.key")
            assert "certificate authentication failed" in login(dsn)
    assert "rejects connection" in login(make_conninfo(lakebase.dsn(), user="shop_reader", sslmode="disable"))
    assert "no such user" in login(certified(lakebase, "shop_reader", dsn=lakebase.dsn(pooler=True)))


def test_psql_logs_in_with_the_certificate_of_the_role_that_is_named(lakebase: LocalLakebase) -> None:
    """Regression: it offered none, and was refused."""
    assert lakebase.command("psql", "--user", "shop_reader", "-XAtc", "select session_user").stdout == "shop_reader\n"


@pytest.mark.promise("A role's client certificate logs in as that role, and opens nothing else")
def test_a_role_named_operator_gains_nothing_at_members(lakebase: LocalLakebase) -> None:
    """Members trust the authority that has issued it."""
    files, ports = files_of(lakebase, "operator"), lakebase.directory.ports.all()
    credentials = Credentials("operator", files / "ca.crt", files / "tls.crt", files / "tls.key")

    for member in (f"{NAME}-0", f"{NAME}-sk-0", f"{NAME}-ps-0", f"{NAME}-pooler-0"):
        assert lakebase.admin(member).call("GET", "/v1/status").status == 200
        assert AdminClient(ports[f"{member} admin"], credentials).call("GET", "/v1/status").status == 403
    wal = {"port": ports[f"{NAME}-sk-0 replication"], "host": "localhost", "replication": "true"}
    assert "role client" in login(make_conninfo(certified(lakebase, "operator"), **wal))


def test_declared_rules_limit_certificates_and_switching_off_ends_the_login(lakebase: LocalLakebase) -> None:
    """A certificate cannot be revoked, so `pg_hba.conf` has to stop asking for it."""
    dsn, kept = certified(lakebase, "operator"), lakebase.root / "kept"
    files_of(lakebase, "operator").rename(kept)
    wait_for("a certificate in place of the lost one", lambda: login(dsn) == "operator")
    rules = ["host all shop_reader 192.0.2.0/24 scram-sha-256", "host all shop_reader all reject"]

    lakebase.declare(roles=[ROLES[0], {"name": "operator", "login": True}], postgres={"hba": rules})

    assert not files_of(lakebase, "operator").exists()
    copy = make_conninfo(dsn, sslcert=f"{kept}/tls.crt", sslkey=f"{kept}/tls.key")
    wait_for("the end of the login", lambda: "no password supplied" in login(copy))
    assert "rejects connection" in login(certified(lakebase, "shop_reader"))


@pytest.mark.soak
@pytest.mark.promise("Clients can verify a lakebase by its own hostnames")
def test_names_and_logins_outlast_a_failover_a_restore_and_a_sleep(lakebase: LocalLakebase) -> None:
    """Each brings another compute, with a certificate of its own."""

    def check() -> None:
        wait_for("the login by certificate", lambda: login(certified(lakebase, "operator")) == "operator")
        wait_for("the pooler", lambda: login(verified(lakebase, lakebase.dsn(pooler=True))) == "app")

    term = lakebase.status().term
    lakebase.command("kill", "primary", "--lose-disk")
    lakebase.wait_failover(term)
    check()

    lakebase.settled()
    with lakebase.connect() as connection:
        position = str(value(connection, "select pg_current_wal_flush_lsn()"))
    lakebase.restore(position)
    check()

    lakebase.declare(compute=compute_spec(0, sleepAfter="5s"))
    lakebase.wait_asleep()
    check()


def test_every_uri_demands_tls(lakebase: LocalLakebase) -> None:
    """Regression: only that of `dsn` did, so a driver that does not ask for TLS got an unencrypted session."""
    dsn = lakebase.dsn()
    assert json.loads((lakebase.directory.secrets / "app.json").read_text())["uri"] == dsn
    assert dsn.rpartition("@")[2] in lakebase.command("status").stdout


def test_a_branch_has_neither_the_names_nor_the_logins(lakebase: LocalLakebase) -> None:
    """A branch's superuser can read its key, and must not be able to pose as the lakebase."""
    branch = lakebase.branch("trial")
    try:
        assert "server does not support SSL" in login(verified(lakebase, branch.dsn()))
        rules = (branch.directory.member(branch.status().primary) / "pg_hba.conf").read_text()
        assert " cert " not in rules
    finally:
        branch.delete()


@pytest.mark.promise("A setting that Lakebase overrides is refused or reported, never ignored")
def test_the_list_of_overridden_settings_is_what_a_replica_overrides(lakebase: LocalLakebase) -> None:
    """A manifest from an earlier release has them all, and must stay editable. PostgreSQL says which are forced."""
    status = lakebase.status()
    (standby,) = (it.name for it in status.computes if it.name != status.primary)
    with psycopg.connect(superuser_dsn(lakebase.directory, standby)) as replica:
        forced = replica.execute("select name from pg_settings where source = 'command line'").fetchall()
    lakebase.change(postgres={"parameters": {"SSL_cert_file": "/etc/mine.crt"}})
    refusal = lakebase.up(check=False)
    assert refusal.returncode != 0
    assert "ssl_cert_file is set by Lakebase" in refusal.stderr

    stored = json.loads(lakebase.directory.manifest_file.read_text())
    parameters = {"synchronized_standby_slots": "gone", "sync_replication_slots": "on"}
    stored["spec"]["postgres"]["parameters"] = parameters
    (earlier := lakebase.root / "earlier.json").write_text(json.dumps(stored))
    earlier.replace(lakebase.directory.manifest_file)
    status = lakebase.declare(postgres={"parameters": {**parameters, "work_mem": "5MB"}})

    assert (status.phase, lakebase.condition("SettingsApplied")) == ("Ready", "False/SettingsOverridden")
    listed = {*BY_TLS, *BY_AGENT, *ON_REPLICAS}
    assert {name for (name,) in forced} - REFUSED - EMPTY_SETTINGS.keys() - DEFAULTS == listed


@pytest.mark.promise("PostgreSQL 18 offers OAuth where the manifest asks for it")
def test_an_oauth_line_is_loaded_and_offered(lakebase: LocalLakebase) -> None:
    """PostgreSQL loads the validator only when a client answers the offer."""
    line = 'host all ana all oauth issuer="https://login.example.com" scope="openid email"'
    postgres = {"hba": [line], "parameters": {"oauth_validator_libraries": "validator"}}
    lakebase.change(postgres=postgres)
    assert "PgBouncer cannot log clients in with oauth" in lakebase.up(check=False).stderr

    lakebase.declare(pooler=None)

    def offer() -> bytes:
        where = conninfo_to_dict(lakebase.dsn())
        with socket.create_connection((str(where["host"]), int(str(where["port"]))), timeout=10) as client:
            client.sendall(startup_packet("ana", "app"))
            return client.recv(1000)

    wait_for("the offer", lambda: b"OAUTHBEARER" in offer())
