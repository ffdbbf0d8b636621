"""Cross-signs one certificate authority with another, so that clients of the signer also trust the signed authority.

`Signer` is the external authority that a manifest names for this purpose, because clients already trust it.
"""

import asyncio
import logging
import re
import ssl
import time
from collections.abc import Sequence
from ipaddress import ip_network
from pathlib import Path

from lakebase_operator.api.hostnames import is_address
from lakebase_operator.api.object_storage import SecretReference
from lakebase_operator.plan.model import ObservedSigner
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.watch_cache import texts_of
from lakebase_operator.platform.programs import ProgramFailed, run
from lakebase_operator.resources.member_manifest import digest

_log = logging.getLogger("lakebase.operator")

_POLL_SECONDS = 60.0
_FIRST_POLL_SECONDS = 2.0
"""Until the Secret has been read once, new members get certificates that the signer's clients refuse."""
_ANSWER_SECONDS = 0.5
_OPENSSL_SECONDS = 10.0
"""openssl takes milliseconds, but could run for ever on a maliciously long key."""
_KEY_ID = re.compile("[0-9A-F]{2}(?::[0-9A-F]{2}){7,31}")
_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


def certificates_in(text: str) -> list[str]:
    """Returns the certificates of a PEM file, one by one."""
    return [f"{found}\n" for found in _CERTIFICATE.findall(text)]


def lifetime(text: str) -> tuple[int, int]:
    """Returns notBefore and notAfter of the first authority in a PEM file, in Unix seconds.

    Raises: ValueError, ssl.SSLError where there is none.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata="".join(certificates_in(text)[:1]))
    authorities = context.get_ca_certs()
    if not authorities:
        raise ValueError("it is not the certificate of an authority")
    begins, ends = (ssl.cert_time_to_seconds(str(authorities[0][key])) for key in ("notBefore", "notAfter"))
    return begins, ends


async def sign(directory: Path, authority: str, by: Path, key: Path, extensions: str = "") -> str:
    """Returns an authority's certificate signed by another authority, with the same validity period.

    directory: for temporary files; extensions: X.509 extensions to add, in openssl's configuration syntax.

    Raises: ProgramFailed, OSError.
    """
    subject, more = directory / "subject.pem", directory / "extensions"
    subject.write_text(authority)
    more.write_text(extensions)
    signer = ["-CA", str(by), "-CAkey", str(key)]
    command = ["openssl", "x509", "-in", str(subject), *signer, "-preserve_dates", "-extfile", str(more)]
    return await run(command, seconds=_OPENSSL_SECONDS)


async def for_clients_only(certificate: Path, key: Path, by: Path, by_key: Path) -> str:
    """Returns a certificate of `lakebase ca` signed again, so that its holder cannot pose as a server under `verify-ca`.

    Raises: ProgramFailed, OSError.
    """
    # openssl signs only a certificate that is self-signed.
    command = ["openssl", "x509", "-in", str(certificate), "-signkey", str(key), "-clrext", "-preserve_dates"]
    own = await run(command, seconds=_OPENSSL_SECONDS)
    # The authorities of a rotation have the same name, and differ only in the identifier of their key.
    extensions = "keyUsage=critical,digitalSignature\nextendedKeyUsage=clientAuth\nauthorityKeyIdentifier=keyid\n"
    return await sign(key.parent, own, by, by_key, extensions)


async def root_key_id(directory: Path, chain: str) -> str:
    """Identifies the root of a chain in PEM, whether or not the chain includes it; empty if there is no certificate.

    directory: for a temporary file. Raises: ProgramFailed, OSError.
    """
    if not (certificates := certificates_in(chain)):
        return ""
    file = directory / "last-of-chain.pem"
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    file.write_text(certificates[-1])
    command = ["openssl", "x509", "-in", str(file), "-noout", "-issuer", "-ext"]
    for extension in ("authorityKeyIdentifier", "subjectKeyIdentifier"):
        issuer, _, rest = (await run([*command, extension], seconds=_OPENSSL_SECONDS)).partition("\n")
        if found := _KEY_ID.search(rest):
            return found[0].replace(":", "").lower()
    return digest(issuer)


class Signer:
    """The external authority of one lakebase, if its manifest names one."""

    def __init__(self, api: Api, namespace: str, directory: Path) -> None:
        """directory: private, because it receives the signer's key."""
        self._api = api
        self._namespace = namespace
        self._directory = directory
        self._certificate, self._key = directory / "signer.pem", directory / "signer.key"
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

        issued: a certificate from the lakebase's authority, to test the chain; that authority is `ca.pem` in the same directory.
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
        except (ApiFailed, TimeoutError):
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
        clients that trust the signer. Raises: ProgramFailed, OSError.
        """
        if not self.name or self._validated is None:
            return []
        only = f"extendedKeyUsage=serverAuth\nnameConstraints=critical,{_constraints(hosts)}\n"
        signed = [await sign(self._directory, each, self._certificate, self._key, only) for each in authorities]
        return [*signed, *certificates_in(self._validated[0])]

    async def _validate(self, certificate: str, key: str, issued: Path | None, *, has_changed: bool) -> ObservedSigner:
        if not certificate or not key:
            return ObservedSigner(f"there is no Secret {self._secret} with tls.crt and tls.key")
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._certificate.write_text(certificate)
        self._key.touch(mode=0o600)
        self._key.write_text(key)
        signed = self._directory / "signed.pem"
        try:
            begins, ends = lifetime(certificate)
            subject = certificate if issued is None else issued.with_name("ca.pem").read_text()
            signed.write_text(await sign(self._directory, subject, self._certificate, self._key))
            if issued is not None:
                trusted = ["-partial_chain", "-trusted", str(self._certificate)]
                command = ["openssl", "verify", *trusted, "-untrusted", str(signed), str(issued)]
                await run(command, seconds=_OPENSSL_SECONDS)
            root = await root_key_id(self._directory, certificate)
        except (ProgramFailed, ValueError, ssl.SSLError) as error:
            if has_changed:
                _log.warning("Secret %s cannot sign the authority of a lakebase: %s", self._secret, error)
            return ObservedSigner(
                f"Secret {self._secret} has no key and certificate of an authority that may sign other authorities"
            )
        return ObservedSigner(begins_ms=begins * 1000, ends_ms=ends * 1000, root_key_id=root)


def _constraints(hosts: Sequence[str]) -> str:
    """Returns openssl's `nameConstraints`. A permitted name includes all names below it (RFC 5280), and so its wildcard."""
    found = [f"permitted;DNS:{host.removeprefix('*.')}" for host in hosts if not is_address(host)]
    networks = [ip_network(host) for host in hosts if is_address(host)]
    for version, everything in ((4, "0.0.0.0/0.0.0.0"), (6, "::/::")):
        own = [f"permitted;IP:{it.with_netmask}" for it in networks if it.version == version]
        found += own or [f"excluded;IP:{everything}"]
    return ",".join(found)
