"""The address and the certificate for an admin port. Apart from the clients, whose HTTP library takes 0.3 s to import."""

import ssl
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class AdminAddress:
    """Where the operator finds an admin port."""

    address: str
    """`host:port`."""
    server_name: str = ""
    """The name to verify the certificate against, if `address` has another host, such as a pod's IP address."""
    metrics: str = ""
    """`host:port` of the same member's metrics port."""


@dataclass(frozen=True)
class Credentials:
    """Files of the operator's certificate."""

    authority: Path
    certificate: Path
    key: Path

    def context(self) -> ssl.SSLContext:
        """Returns a TLS context that presents the certificate and trusts only its authority.

        Raises: OSError, ssl.SSLError where the files cannot be used.
        """
        context = ssl.create_default_context(ssl.Purpose.SERVER_AUTH, cafile=str(self.authority))
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_cert_chain(self.certificate, self.key)
        return context
