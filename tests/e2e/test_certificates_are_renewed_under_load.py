"""Certificates are replaced while the lakebase takes writes."""

import pytest

from lakebase_testing.kubernetes import Lakebase, Writer, sql, wait_for
from lakebase_testing.kubernetes_operator import restart_operator


def certificate(lakebase: Lakebase, name: str, file: str = "tls.crt") -> str:
    """Returns a certificate file as the member sees it in its pod."""
    return lakebase.namespace.kubectl("exec", name, "--", "cat", f"/etc/lakebase-tls/{file}")


def renew(lakebase: Lakebase, secret: str) -> None:
    """Marks the certificate in a Secret as due for renewal."""
    lakebase.namespace.kubectl("annotate", "secret", secret, "lakebase.dev/renew-after=0", "--overwrite")


@pytest.mark.promise("On Kubernetes, certificates and their authority are renewed without a restart")
def test_renewed_certificates_reach_members_without_a_restart(lakebase: Lakebase) -> None:
    """All certificates are renewed at once. A switchover then checks them, because a new primary connects to every member."""
    writer, before = Writer(lakebase), lakebase.pods()
    old = {name: certificate(lakebase, name) for name in before}

    for name in before:
        renew(lakebase, f"{name}-tls")
    # The operator issues its own client certificate at start-up.
    restart_operator()

    # The kubelet refreshes mounted Secrets only every minute or two.
    wait_for(
        "every member has another certificate",
        lambda: all(certificate(lakebase, name) != text for name, text in old.items()),
        300,
    )
    assert lakebase.pods() == before
    lakebase.command("switchover")
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()
    writer.stop_and_judge()


@pytest.mark.promise("On Kubernetes, certificates and their authority are renewed without a restart")
def test_certificate_authority_is_rotated_without_a_restart(lakebase: Lakebase) -> None:
    """Members reload their certificates at different times, and must trust each other throughout the rotation.

    Rotation is the remedy for a stolen key. The old authority stays trusted for a year, or until a user ends the trust.
    """
    writer, before = Writer(lakebase), lakebase.pods()
    old = certificate(lakebase, "demo-sk-0", "ca.crt")

    renew(lakebase, "demo-ca")

    wait_for(
        "every member knows the new authority, and the old one",
        lambda: all(certificate(lakebase, name, "ca.crt").endswith(f"-----\n{old}") for name in before),
        300,
    )
    assert lakebase.pods() == before
    lakebase.command("switchover")
    writer.wait_goes_on(len(writer.acknowledged()))
    lakebase.wait_ready()

    renew(lakebase, "demo-ca")

    wait_for(
        "nobody trusts the old authority any more",
        lambda: all(old not in certificate(lakebase, name, "ca.crt") for name in lakebase.pods()),
        300,
    )
    # Restart the safekeepers, so that every WAL stream has to reconnect with the new certificates.
    for name, life in lakebase.pods("safekeeper").items():
        lakebase.namespace.kubectl("delete", "pod", name)
        lakebase.wait_replaced("safekeeper", {name: life})
    written = len(writer.acknowledged())
    writer.wait_goes_on(written)
    for name in lakebase.replicas():
        wait_for(
            f"{name} to have what was written",
            lambda name=name: int(sql(lakebase, "SELECT count(*) FROM written", name)) >= written,
            120,
        )
    writer.stop_and_judge()
