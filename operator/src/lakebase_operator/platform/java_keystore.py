"""A client certificate for JDBC, whose reader of plain key files takes only RSA keys."""

from pathlib import Path

PASSWORD = "lakebase"
"""The driver needs one (`sslpassword`). It protects nothing: the same key lies beside the keystore."""
_KDF_ROUNDS = 2048
"""The default of `openssl pkcs12`. More would only slow the operator and each connection."""


def keystore(certificate: Path, key: Path) -> bytes:
    """Returns a PKCS #12 file of a chain and its key, with the alias that the driver looks for. Raises: ValueError, OSError."""
    # Most commands import this module, and none of them makes a keystore.
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
    from cryptography.hazmat.primitives.serialization import PrivateFormat, load_pem_private_key, pkcs12
    from cryptography.x509 import load_pem_x509_certificates

    own, *chain = load_pem_x509_certificates(certificate.read_bytes())
    private_key = load_pem_private_key(key.read_bytes(), password=None)
    assert isinstance(private_key, EllipticCurvePrivateKey), "`lakebase ca` makes no other keys"
    encryption = PrivateFormat.PKCS12.encryption_builder().kdf_rounds(_KDF_ROUNDS).build(PASSWORD.encode())
    return pkcs12.serialize_key_and_certificates(b"user", private_key, own, chain, encryption)
