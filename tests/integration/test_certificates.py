"""Permissions by certificate: every forbidden pair of role and call is refused, and so is every certificate of another cluster.

The table is the one in docs/reference/certificates.md; the tests make the calls over the wire against running processes.
"""

import socket
import ssl
import struct
import uuid
from dataclasses import replace
from pathlib import Path
from typing import cast

import pytest

from lakebase_operator.platform.kubernetes.signatures import Issuer
from lakebase_testing.admin import AdminClient, Json
from lakebase_testing.certificates import Authority, Credentials
from lakebase_testing.cluster import LocalCluster, Writer
from lakebase_testing.replicas import followed
from lakebase_testing.waiting import wait_for

ROLES = ("operator", "safekeeper", "compute", "pageserver", "follower", "client")
# Key and certificate are replaced one after the other. A process that reads them in between logs this, and tries again a second
# later.
HALF_RENEWED = "TLS files changed but cannot be used"
DOCUMENT = Path(__file__).resolve().parents[2] / "docs/reference/certificates.md"


def documented() -> dict[str, set[str]]:
    """Returns, for each call in the document's table, the roles that may make it."""
    rows: dict[str, set[str]] = {}
    for line in DOCUMENT.read_text().splitlines():
        cells = [cell.strip() for cell in line.strip().strip("|").split("|")]
        if len(cells) == len(ROLES) + 2 and set(cells[1:-1]) <= {"yes", "no"}:
            rows[cells[0]] = {role for role, cell in zip(ROLES, cells[1:-1], strict=True) if cell == "yes"}
    return rows


def calls(cluster: LocalCluster, writer: Writer) -> dict[str, tuple[int, str, str, Json | None]]:
    """Returns port, method, path and body of each HTTP call in the table. Allowed calls do no harm here."""
    log, port, agent = cluster.log_path, cluster.safekeepers[0].ports["admin"], writer.admin_port
    other = f"/v1/logs/{cluster.id}/{uuid.uuid4()}"
    fence: Json = {"term": writer.term, "writer": writer.id}
    status = cluster.safekeepers[0].log_status()
    keys = ("system_id", "segment_bytes", "start_lsn", "timeline", "max_full_xid", "configuration")
    create = {key: status[key] for key in keys}
    configuration = cast("Json", status["configuration"])
    (pages,) = cluster.page_servers
    shard: Json = {
        "shard": pages.shard,
        "generation": 0,
        "begin": pages.begin,
        "end": pages.end,
        "pages": f"127.0.0.1:{pages.reached_at}",
    }
    return {
        "safekeeper status": (port, "GET", "/v1/status", None),
        "create log": (port, "PUT", other, create),
        "delete log": (port, "DELETE", other, None),
        "fence": (port, "POST", f"{log}/fence", fence),
        "change membership": (port, "PUT", f"{log}/membership", configuration),
        "compute status": (agent, "GET", "/v1/status", None),
        "grant": (agent, "POST", "/v1/grant", fence),
        "replace shards": (agent, "PUT", "/v1/shards", {"version": 1, "shards": [shard]}),
        "page server status": (pages.ports["admin"], "GET", "/v1/status", None),
        "tend layers": (pages.ports["admin"], "POST", "/v1/freeze", None),
        "stop compute": (agent, "POST", "/v1/stop", None),
    }


def first_byte(port: int, context: ssl.SSLContext) -> bytes:
    """The first byte of a port's answer to a request with this TLS context; empty when the connection is refused or closed."""
    try:
        with (
            socket.create_connection(("127.0.0.1", port), timeout=60) as raw,
            context.wrap_socket(raw, server_hostname="127.0.0.1") as wire,
        ):
            wire.sendall(b"GET /v1/status HTTP/1.1\r\nhost: x\r\n\r\n")
            return wire.recv(1)
    except ssl.SSLError, ConnectionError:
        return b""


def test_the_table_covers_every_http_call(cluster: LocalCluster, writer: Writer) -> None:
    """Each HTTP call in the document's table must also be in `calls`, so that the tests below cover it."""
    on_other_ports = {"propose", "peer", "read WAL", "feed", "replicate", "read pages", "put advisory"}
    assert set(documented()) - on_other_ports == set(calls(cluster, writer))


def test_permission_is_checked_before_the_body(cluster: LocalCluster, writer: Writer) -> None:
    """A forbidden call with a wrong body must get 403. It once got 422, which tells the caller about the format."""
    table = documented()
    cluster.expect_log("WARN")
    assert cluster.authority is not None
    names = {role: cluster.authority.issue(role, f"caller-{role}") for role in ROLES}
    answers: dict[str, set[int]] = {"yes": set(), "no": set()}
    with_body = {call: made for call, made in calls(cluster, writer).items() if made[3] is not None}
    consumer = (cluster.safekeepers[0].ports["admin"], "PUT", f"{cluster.log_path}/consumers/backup", None)
    for call, (port, method, path, _) in [*with_body.items(), ("delete log", consumer)]:
        for role in ROLES:
            for wrong in ("}{", "", '"text"', '{"unknown": 1}'):
                status = AdminClient(port, names[role]).call(method, path, wrong).status
                answers["yes" if role in table[call] else "no"].add(status)
    assert answers == {"yes": {400, 422}, "no": {403}}


@pytest.mark.promise("A certificate permits only the calls of its role and its branch")
def test_each_role_may_call_what_the_document_says(cluster: LocalCluster, writer: Writer) -> None:
    """The answer is 403 for every `no` of the table, and for another branch; a success for every `yes`."""
    table = documented()
    cluster.expect_log("WARN", "ERROR")
    assert cluster.authority is not None
    wrong: list[str] = []
    names = {role: cluster.authority.issue(role, f"caller-{role}") for role in ROLES}
    elsewhere = cluster.authority.issue_with_subject(f"/O={cluster.id}/L={uuid.uuid4()}/OU=operator/CN=x", "x")
    for call, (port, method, path, body) in calls(cluster, writer).items():
        reply = AdminClient(port, elsewhere).call(method, path, body)
        is_refused = '"logs":[]' in reply.text if call == "safekeeper status" else reply.status == 403
        if not is_refused:
            wrong.append(f"{call} as the operator of another branch: {reply.status} {reply.text}")
        # The permitted role comes last: one of the calls ends the agent.
        for role in sorted(ROLES, key=lambda role: role in table[call]):
            reply = AdminClient(port, names[role]).call(method, path, body)
            expected = 200 <= reply.status < 300 if role in table[call] else reply.status == 403
            if not expected:
                wrong.append(f"{call} as {role}: {reply.status} {reply.text}")
    assert wrong == []


@pytest.mark.parametrize("port", ["append", "admin"])
@pytest.mark.promise("Members refuse callers without a certificate of their own lakebase")
def test_another_clusters_authority_is_refused_in_the_handshake(
    cluster: LocalCluster, port: str, tmp_path: Path
) -> None:
    """A client whose certificate comes from another authority gets no answer at all."""
    cluster.expect_log("WARN")
    stranger = Authority(tmp_path / "other", str(uuid.uuid4())).issue("operator", "operator")
    assert cluster.operator is not None
    mixed = ssl.create_default_context(cafile=str(cluster.operator.ca))
    mixed.load_cert_chain(stranger.certificate, stranger.key)
    assert first_byte(cluster.safekeepers[0].ports[port], mixed) == b""


@pytest.mark.promise("Members refuse callers without a certificate of their own lakebase")
def test_the_admin_port_does_not_answer_without_a_certificate(cluster: LocalCluster) -> None:
    """The client trusts the right authority, but has no certificate of its own."""
    cluster.expect_log("WARN")
    assert cluster.operator is not None
    anonymous = ssl.create_default_context(cafile=str(cluster.operator.ca))
    assert first_byte(cluster.safekeepers[0].ports["admin"], anonymous) == b""


@pytest.mark.promise("Members refuse callers without a certificate of their own lakebase")
def test_another_clusters_name_signed_by_our_authority_is_refused(cluster: LocalCluster) -> None:
    """The cluster's id in the certificate counts, too, not only the authority: several clusters may share one."""
    cluster.expect_log("WARN")
    assert cluster.authority is not None
    stranger = cluster.authority.issue_with_subject(f"/O={uuid.uuid4()}/OU=operator/CN=stranger", "stranger")

    client = AdminClient(cluster.safekeepers[0].ports["admin"], stranger)
    fence: Json = {"term": 1, "writer": str(uuid.uuid4())}
    assert client.call("POST", f"{cluster.log_path}/fence", fence).status == 403
    assert client.call("GET", "/v1/status").status == 403


@pytest.mark.promise("Certificates are renewed without a restart")
def test_renewed_certificates_are_read_without_a_restart(cluster: LocalCluster, writer: Writer) -> None:
    """New connections use changed files within seconds."""
    cluster.expect_log("TLS handshake: peer sent no certificates", HALF_RENEWED)
    assert cluster.authority is not None
    served = {safekeeper.name: certificate_of(safekeeper.ports["admin"]) for safekeeper in cluster.safekeepers}
    for safekeeper in cluster.safekeepers:
        cluster.authority.issue("safekeeper", safekeeper.name)
    for safekeeper in cluster.safekeepers:
        wait_for(
            "the new certificate",
            lambda safekeeper=safekeeper: certificate_of(safekeeper.ports["admin"]) != served[safekeeper.name],
        )
    with writer.connect() as connection:
        connection.execute("create table still_commits ()")


@pytest.mark.promise("Old and new certificates are both trusted while an authority is replaced")
def test_members_with_the_old_authority_accept_certificates_of_the_new_one() -> None:
    """Members get their new files one after the other. The old authority has signed the new one, and each new certificate comes
    with that signature.
    """
    with LocalCluster() as cluster:
        cluster.expect_log("TLS handshake: peer sent no certificates", HALF_RENEWED)
        assert cluster.authority is not None
        old = cluster.authority.directory
        newer = Authority(old / "newer", cluster.id)
        issuer = Issuer.load((old / "ca.pem").read_text(), (old / "ca.key").read_text())
        signed = issuer.sign_authority((newer.directory / "ca.pem").read_text())

        def issue(role: str, name: str) -> Credentials:
            """Credentials that trust the old authority only, with a certificate of the new one."""
            made = newer.issue(role, name)
            made.certificate.write_text(made.certificate.read_text() + signed)
            return replace(made, ca=old / "ca.pem")

        operator = issue("operator", "newer-operator")
        for safekeeper in cluster.safekeepers:
            port = safekeeper.ports["admin"]
            assert AdminClient(port, operator).call("GET", "/v1/status").status == 200
            before, made = certificate_of(port), issue("safekeeper", safekeeper.name)
            made.key.replace(old / made.key.name)
            made.certificate.replace(old / made.certificate.name)
            wait_for("the new certificate", lambda port=port, before=before: certificate_of(port) != before)

        with cluster.start_writer().connect() as connection:
            connection.execute("create table commits ()")


@pytest.mark.promise("Certificates are renewed without a restart")
def test_postgresql_shows_a_renewed_certificate_without_a_restart(cluster: LocalCluster) -> None:
    """Clients verify PostgreSQL's certificate, too, and would refuse it after it has expired."""
    assert cluster.authority is not None
    shown, next_one = (cluster.authority.issue_for_postgres("client", name) for name in ("first", "second"))
    files = {"ssl_cert_file": str(shown.certificate), "ssl_key_file": str(shown.key)}
    writer = cluster.start_writer({"ssl": "on", **files})
    before = certificate_of_postgres(writer.port)

    next_one.key.replace(shown.key)
    next_one.certificate.replace(shown.certificate)

    wait_for("the new certificate", lambda: certificate_of_postgres(writer.port) != before)


@pytest.mark.promise("Certificates are renewed without a restart")
def test_a_replica_connects_with_renewed_certificates(cluster: LocalCluster, writer: Writer) -> None:
    """PostgreSQL uses copies of the certificates. The copies from its start would expire after a year, and then no safekeeper
    would accept the replica.
    """
    cluster.expect_log("WARN", HALF_RENEWED)
    assert cluster.authority is not None
    replica = cluster.start_replica()
    followed(writer, replica)
    copies = replica.data / "postgres-tls"

    renewed = cluster.authority.issue("compute", replica.name)

    for file, name in ((renewed.certificate, "certificate.pem"), (renewed.key, "key.pem")):
        wait_for(f"the new {name}", lambda file=file, name=name: (copies / name).read_text() == file.read_text())
    # All safekeepers restart, so the replica has to connect again, whichever of them it streams from.
    for safekeeper in cluster.safekeepers:
        safekeeper.kill()
        safekeeper.start()
    followed(writer, replica)


def certificate_of_postgres(port: int) -> bytes:
    """The certificate that PostgreSQL sends to a client that asks for TLS (`ProcessStartupPacket`)."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with socket.create_connection(("127.0.0.1", port), timeout=60) as raw:
        raw.sendall(struct.pack("!II", 8, 80877103))
        assert raw.recv(1) == b"S"
        with context.wrap_socket(raw) as wire:
            return wire.getpeercert(binary_form=True) or b""


def certificate_of(port: int) -> str:
    """The certificate that a port sends."""
    return ssl.get_server_certificate(("127.0.0.1", port), timeout=60)
