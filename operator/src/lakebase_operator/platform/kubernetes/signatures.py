"""Signs certificates again, with another authority or other extensions. All texts are PEM.

Knows nothing about Secrets: `cross_signing.py` and `certificates.py` say what is signed, and why.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Self

from cryptography import x509
from cryptography.exceptions import InternalError, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, PublicKeyAlgorithmOID

from lakebase_operator.api.hostnames import is_address
from lakebase_operator.platform.certificate_validity import parse
from lakebase_operator.resources.member_manifest import digest

_Key = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey

_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
_KEY = re.compile("-----BEGIN [A-Z ]{0,9}PRIVATE KEY-----[^-]{1,13000}-----END [A-Z ]{0,9}PRIVATE KEY-----")
"""The longest RSA key that OpenSSL verifies, of 16,384 bits, has 12,600 characters. A far longer one could compute for hours."""
_KEY_ID_BYTES = range(8, 33)


@dataclass(frozen=True)
class Issuer:
    """An authority with its key. Every method may raise ValueError."""

    certificate: x509.Certificate
    key: _Key

    @classmethod
    def load(cls, certificate: str, key: str) -> Self:
        """Reads the first certificate of a file, and its key. Both may come from a user."""
        parsed = parse(certificate)
        if not _is_authority(parsed):
            raise ValueError("it is not the certificate of an authority")
        try:
            private_key = _private_key(key)
            is_pair = private_key.public_key() == parsed.public_key()
        except (TypeError, UnsupportedAlgorithm) as error:
            raise ValueError(f"the key cannot be used: {error}") from error
        if not is_pair:
            raise ValueError("the key is not that of the certificate")
        return cls(parsed, private_key)

    def sign_authority(self, authority: str) -> str:
        """Returns an authority's certificate as signed by this one, without a limit on the authorities below it."""
        subject = parse(authority)
        return self._sign(subject, [*subject.extensions, _critical(x509.BasicConstraints(ca=True, path_length=None))])

    def sign_for_servers(self, authority: str, hosts: Sequence[str]) -> str:
        """Returns an authority's certificate as signed by this one, valid only for servers with these hosts."""
        subject, usage = parse(authority), x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH])
        return self._sign(subject, [*subject.extensions, _optional(usage), _critical(_name_constraints(hosts))])

    def sign_for_client(self, certificate: str) -> str:
        """Returns a certificate of `lakebase ca` signed again, so that its holder cannot pose as a server under `verify-ca`."""
        only_signatures = x509.KeyUsage(True, False, False, False, False, False, False, False, False)
        usage = x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])
        return self._sign(parse(certificate), [_critical(only_signatures), _optional(usage)])

    def _sign(self, subject: x509.Certificate, extensions: Iterable[x509.Extension[x509.ExtensionType]]) -> str:
        """Keeps name, key and validity period. Of two extensions of one kind, the later one counts."""
        builder = x509.CertificateBuilder(
            issuer_name=self.certificate.subject,
            subject_name=subject.subject,
            public_key=subject.public_key(),
            serial_number=x509.random_serial_number(),
            not_valid_before=subject.not_valid_before_utc,
            not_valid_after=subject.not_valid_after_utc,
        )
        # The authorities of a rotation have the same name, and differ only in the identifier of their key.
        signed_by = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(_key_id(self.certificate))
        for extension in {it.oid: it for it in (*extensions, *map(_optional, (_key_id(subject), signed_by)))}.values():
            builder = builder.add_extension(extension.value, extension.critical)
        algorithm = SHA256() if isinstance(self.key, rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey) else None
        is_pss = self.certificate.public_key_algorithm_oid == PublicKeyAlgorithmOID.RSASSA_PSS
        scheme = padding.PSS(padding.MGF1(SHA256()), padding.PSS.DIGEST_LENGTH) if is_pss else None
        try:
            return builder.sign(self.key, algorithm, rsa_padding=scheme).public_bytes(Encoding.PEM).decode()
        except InternalError as error:
            raise ValueError(f"the key cannot sign: {error}") from error


def certificates_in(text: str) -> list[str]:
    """Returns the certificates of a file, one by one."""
    return [f"{found}\n" for found in _CERTIFICATE.findall(text)]


def root_key_id(chain: str) -> str:
    """Identifies the root of a chain, whether or not the chain includes it; empty if there is no certificate.

    A standby compares this text with the one that its source has stored, perhaps with another version. Raises: ValueError.
    """
    if not (certificates := certificates_in(chain)):
        return ""
    last = parse(certificates[-1])
    identifiers: list[bytes] = []
    if (signed_by := _extension(last, x509.AuthorityKeyIdentifier)) is not None:
        serial = abs(signed_by.authority_cert_serial_number or 0)
        identifiers += [signed_by.key_identifier or b"", serial.to_bytes((serial.bit_length() + 7) // 8)]
    if (own := _extension(last, x509.SubjectKeyIdentifier)) is not None:
        identifiers.append(own.digest)
    if found := next((it.hex() for it in identifiers if len(it) in _KEY_ID_BYTES), ""):
        return found
    # Only now, because the library cannot read a name in Latin-1, as old roots may have.
    name = ", ".join(f"{part.rfc4514_attribute_name}={part.value}" for part in last.issuer)
    return digest(f"issuer={name}")


def _is_authority(certificate: x509.Certificate) -> bool:
    """As OpenSSL's `X509_check_ca`: `openssl x509 -req -signkey` makes roots without basic constraints, and libpq trusts them."""
    if (constraints := _extension(certificate, x509.BasicConstraints)) is not None:
        return constraints.ca
    if (usage := _extension(certificate, x509.KeyUsage)) is not None:
        return usage.key_cert_sign
    return certificate.version is x509.Version.v1 and certificate.subject == certificate.issuer


def _private_key(text: str) -> _Key:
    if (found := _KEY.search(text)) is None:
        raise ValueError("there is no private key, or it is encrypted, or it has more than 16,384 bits")
    # The library's own check tests primes, for seconds with a long key. The one below is enough to bound the time of a signature.
    key = load_pem_private_key(found[0].encode(), password=None, unsafe_skip_rsa_key_validation=True)
    if not isinstance(key, _Key):
        raise ValueError("the key is of another kind than RSA, ECDSA or EdDSA")
    if isinstance(key, rsa.RSAPrivateKey):
        it = key.private_numbers()
        modulus, others = it.public_numbers.n, (it.public_numbers.e, it.d, it.dmp1, it.dmq1, it.iqmp, it.p, it.q)
        if not all(0 < number < modulus for number in others) or it.p * it.q != modulus or modulus % 2 == 0:
            raise ValueError("the key is damaged")
    return key


def _name_constraints(hosts: Sequence[str]) -> x509.NameConstraints:
    """A permitted name includes all names below it (RFC 5280), and so its wildcard."""
    names = [x509.DNSName(host.removeprefix("*.")) for host in hosts if not is_address(host)]
    networks = [ip_network(host) for host in hosts if is_address(host)]
    unused = [it for it in map(ip_network, ("0.0.0.0/0", "::/0")) if all(own.version != it.version for own in networks)]
    return x509.NameConstraints([*names, *map(x509.IPAddress, networks)], [*map(x509.IPAddress, unused)] or None)


def _key_id(certificate: x509.Certificate) -> x509.SubjectKeyIdentifier:
    own = _extension(certificate, x509.SubjectKeyIdentifier)
    return own or x509.SubjectKeyIdentifier.from_public_key(certificate.public_key())


def _extension[Value: x509.ExtensionType](certificate: x509.Certificate, kind: type[Value]) -> Value | None:
    return next((it.value for it in certificate.extensions if isinstance(it.value, kind)), None)


def _critical(value: x509.ExtensionType) -> x509.Extension[x509.ExtensionType]:
    return x509.Extension(value.oid, critical=True, value=value)


def _optional(value: x509.ExtensionType) -> x509.Extension[x509.ExtensionType]:
    return x509.Extension(value.oid, critical=False, value=value)
