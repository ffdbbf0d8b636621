"""Reads a certificate's hosts and its validity period. The file's modification time is unreliable after a copy.

Most commands import this module and read no certificate, so `cryptography` is imported only by the first call.
"""

from functools import lru_cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from cryptography.x509 import Certificate


@lru_cache(maxsize=1024)  # Each round asks about the same certificates.
def lifetime(certificate: str) -> tuple[int, int]:
    """Returns notBefore and notAfter of the first certificate in a PEM file, in Unix seconds. Raises: as `parse`."""
    parsed = parse(certificate)
    return int(parsed.not_valid_before_utc.timestamp()), int(parsed.not_valid_after_utc.timestamp())


def hosts_in(certificate: str) -> set[str]:
    """Returns the DNS names and IP addresses of the first certificate in a PEM file. Raises: as `parse`."""
    from cryptography.x509 import SubjectAlternativeName

    extensions = [extension.value for extension in parse(certificate).extensions]
    return {str(name.value) for names in extensions if isinstance(names, SubjectAlternativeName) for name in names}


def parse(certificate: str) -> Certificate:
    """Returns the first certificate in a PEM file. Raises: ValueError if there is none, or it is damaged."""
    from cryptography import x509

    try:
        parsed = x509.load_pem_x509_certificate(certificate.encode())
        # Extensions are parsed at their first use.
        _ = parsed.extensions
    except (ValueError, x509.InvalidVersion, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as error:
        raise ValueError(f"it is no certificate: {error}") from error
    return parsed
