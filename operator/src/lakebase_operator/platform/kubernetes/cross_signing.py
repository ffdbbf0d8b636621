"""Cross-signs one certificate authority with another, so that clients of the signer also trust the signed authority.

`Signer` is the external authority that a manifest names for this purpose, because clients already trust it.
"""

import asyncio
import logging
import ssl
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from lakebase_operator.api.object_storage import SecretReference
from lakebase_operator.plan.certificate_model import ObservedSigner
from lakebase_operator.platform.certificate_validity import lifetime
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.signatures import Issuer, certificates_in, root_key_id
from lakebase_operator.platform.kubernetes.watch_cache import texts_of
from lakebase_operator.resources.member_manifest import digest

_log = logging.getLogger("lakebase.operator")

_POLL_SECONDS = 60.0
_FIRST_POLL_SECONDS = 2.0
"""Until the Secret has been read once, new members get certificates that the signer's clients refuse."""
_ANSWER_SECONDS = 0.5


class Signer:
    """The external authority of one lakebase, if its manifest names one."""

    def __init__(self, api: Api, namespace: str) -> None:
        self._api = api
        self._namespace = namespace
        self._secret = ""
        self._refresh_at = 0.0
        # The certificate and key that were validated last.
        self._validated: tuple[str, str] | None = None
        self.seen: ObservedSigner | None = None
        """The signer's state; None if no signer is declared or it has not been read yet."""

    @property
    def name(self) -> str | None:
        """A digest that identifies the signer. Empty if none is declared; None while the declared signer is unusable."""
        if not self._secret:
            return ""
        return digest(self._validated[0]) if self._validated and self.seen and not self.seen.problem else None

    async def refresh(self, declared: SecretReference | None, issued: Path | None) -> None:
        """Rereads the signer's Secret, at most once a minute, because it is renewed externally. Raises: OSError.

        issued: a certificate from the lakebase's authority, to test the chain; its key and that `ca.pem` lie beside it.
        None: there is no such authority yet, as in a waiting standby, so only the signer's own certificate and key are tested.
        """
        secret = declared.secret_name if declared is not None else ""
        if secret != self._secret:
            self._secret, self._refresh_at, self._validated, self.seen = secret, 0.0, None, None
        if not secret or time.monotonic() < self._refresh_at:
            return
        self._refresh_at = time.monotonic() + _POLL_SECONDS
        try:
            # A short timeout, because this runs within a round and must not delay a failover.
            async with asyncio.timeout(_ANSWER_SECONDS):
                found = await self._api.get("Secret", self._namespace, secret)
        except ApiFailed, TimeoutError:
            # The Secret cannot be read now: keep the signer's last known state.
            if self.seen is None:
                self._refresh_at = time.monotonic() + _FIRST_POLL_SECONDS
            return
        certificate, key = (texts_of(found).get(name, "") for name in ("tls.crt", "tls.key"))
        has_changed = self._validated != (certificate, key)
        if has_changed or (self.seen is not None and self.seen.problem):
            # Retry an unchanged certificate that failed: it may not have been valid yet.
            self._validated = certificate, key
            self.seen = await self._validate(certificate, key, issued, has_changed=has_changed)

    async def sign(self, authorities: Sequence[str], hosts: Sequence[str]) -> list[str]:
        """Returns the chain from the lakebase's authorities to the signer; empty without a usable signer.

        The chain is constrained to servers with these hosts, so a stolen lakebase key cannot impersonate other hosts to
        clients that trust the signer. Raises: ValueError.
        """
        if not self.name or self._validated is None:
            return []
        issuer = Issuer.load(*self._validated)
        # A signature with a long key takes a good part of a second.
        signed = [await asyncio.to_thread(issuer.sign_for_servers, each, hosts) for each in authorities]
        return [*signed, *certificates_in(self._validated[0])]

    async def _validate(self, certificate: str, key: str, issued: Path | None, *, has_changed: bool) -> ObservedSigner:
        if not certificate or not key:
            return ObservedSigner(f"there is no Secret {self._secret} with tls.crt and tls.key")
        try:
            issuer = Issuer.load(certificate, key)
            if issued is not None:
                signed = await asyncio.to_thread(issuer.sign_authority, issued.with_name("ca.pem").read_text())
                _verify(issued, signed, trusted=certificates_in(certificate)[0])
            (begins, ends), root = lifetime(certificate), root_key_id(certificate)
        except (ValueError, ssl.SSLError) as error:
            if has_changed:
                _log.warning("Secret %s cannot sign the authority of a lakebase: %s", self._secret, error)
            return ObservedSigner(
                f"Secret {self._secret} has no key and certificate of an authority that may sign other authorities"
            )
        return ObservedSigner(begins_ms=begins * 1000, ends_ms=ends * 1000, root_key_id=root)


def _verify(issued: Path, authority: str, trusted: str) -> None:
    """Checks a chain as libpq would, by a handshake in memory. Raises: ssl.SSLError, OSError.

    The verifier of `cryptography` has the rules of the public web, which refuse Ed25519 and many authorities of companies.
    """
    chain = issued.with_name("signed.pem")
    chain.write_text(certificates_in(issued.read_text())[0] + authority)
    serving, trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    serving.load_cert_chain(chain, issued.with_suffix(".key"))
    trusting.load_verify_locations(cadata=trusted)
    trusting.check_hostname = False
    trusting.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    for context in (serving, trusting):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = trusting.wrap_bio(to_client, to_server), serving.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
