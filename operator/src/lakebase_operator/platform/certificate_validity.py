"""Reads a certificate's hosts and its validity period. The file's modification time is unreliable after a copy.

Parses DER by hand, because Python's `ssl` exposes the period only for CA certificates and `openssl` may be missing.
"""

import ssl
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import ip_address

# The ASN.1 tags of UTCTime and GeneralizedTime (X.680), with their formats.
_TIMES = {0x17: "%y%m%d%H%M%SZ", 0x18: "%Y%m%d%H%M%SZ"}
_SEQUENCE = 0x30
# RFC 5280: the tags of `extensions` and of `iPAddress`, and the identifier of `subjectAltName`.
_EXTENSIONS, _ADDRESS, _ALTERNATIVE_NAMES = 0xA3, 0x87, b"\x55\x1d\x11"


@lru_cache(maxsize=1024)  # Each round asks about the same certificates.
def lifetime(certificate: str) -> tuple[int, int]:
    """Returns notBefore and notAfter of a PEM certificate, in Unix seconds.

    Raises: ValueError if the text is not a certificate.
    """
    try:
        (whole,) = _parts(ssl.PEM_cert_to_DER_cert(certificate.strip()))
        # RFC 5280: `Certificate` > `TBSCertificate` > `Validity`, the third sequence, after the algorithm and the issuer.
        signed = _parts(whole[1])[0][1]
        validity = [content for tag, content in _parts(signed) if tag == _SEQUENCE][2]
        begins, ends = (_time(tag, content) for tag, content in _parts(validity))
    except (ValueError, IndexError, KeyError) as error:
        raise ValueError("it is no certificate") from error
    return begins, ends


def hosts_in(certificate: str) -> set[str]:
    """Returns the DNS names and IP addresses of a PEM certificate that `lifetime` accepts."""
    (whole,) = _parts(ssl.PEM_cert_to_DER_cert(certificate.strip()))
    lists = [_parts(content)[0][1] for tag, content in _parts(_parts(whole[1])[0][1]) if tag == _EXTENSIONS]
    extensions = [_parts(content) for each in lists for _, content in _parts(each)]
    values = [_parts(parts[-1][1])[0][1] for parts in extensions if parts[0][1] == _ALTERNATIVE_NAMES]
    names = [name for value in values for name in _parts(value)]
    return {str(ip_address(content)) if tag == _ADDRESS else content.decode() for tag, content in names}


def _parts(content: bytes) -> list[tuple[int, bytes]]:
    """Splits concatenated DER values (X.690) into (tag, content) pairs."""
    found: list[tuple[int, bytes]] = []
    at = 0
    while at < len(content):
        tag, length = content[at], content[at + 1]
        at += 2
        if length & 0x80:
            # Long form: the low seven bits give the number of length bytes.
            digits = length & 0x7F
            length = int.from_bytes(content[at : at + digits], "big")
            at += digits
        found.append((tag, content[at : at + length]))
        at += length
    return found


def _time(tag: int, content: bytes) -> int:
    return int(datetime.strptime(content.decode(), _TIMES[tag]).replace(tzinfo=UTC).timestamp())
