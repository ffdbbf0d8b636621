"""A certificate that serves as the authority, the operator and a member, for tests of the operator's clients."""

import subprocess
from pathlib import Path

from lakebase_operator.admin_clients import Credentials

NAME = "demo-0"


def credentials(directory: Path, role: str) -> Credentials:
    """Creates a self-signed certificate for a member of this role."""
    key, certificate = directory / "key.pem", directory / "certificate.pem"
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", str(key)]
    names = ["-subj", f"/OU={role}/CN={NAME}", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run(
        ["openssl", "req", "-x509", *curve, *names, "-out", str(certificate)], check=True, capture_output=True
    )
    return Credentials(certificate, certificate, key)
