"""A client certificate for JDBC, whose reader of plain key files takes only RSA keys."""

from pathlib import Path

from lakebase_operator.platform.programs import run

PASSWORD = "lakebase"
"""The driver needs one (`sslpassword`). It protects nothing: the same key lies beside the keystore."""


async def keystore(certificate: Path, key: Path) -> bytes:
    """Returns a PKCS #12 file, with the alias that the driver looks for. The key's directory must be private.

    Raises: ProgramFailed, OSError.
    """
    made = key.with_suffix(".p12")
    files = ["-in", str(certificate), "-inkey", str(key), "-out", str(made)]
    try:
        await run(["openssl", "pkcs12", "-export", *files, "-name", "user", "-passout", f"pass:{PASSWORD}"])
        return made.read_bytes()
    finally:
        made.unlink(missing_ok=True)
