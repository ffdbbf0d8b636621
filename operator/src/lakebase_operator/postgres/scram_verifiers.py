"""Turns a password into what PostgreSQL stores of it: a SCRAM verifier (RFC 5802, RFC 5803)."""

import base64
import hashlib
import hmac
import re
import secrets
import unicodedata

from psycopg import sql

from lakebase_operator.postgres.connection import Connection

PASSWORD_BYTES_MAX = 1024
_ITERATIONS_MAX = 1_000_000
"""A role can store a verifier of its own. One with more iterations is replaced unchecked, as the check could take minutes."""
_SALT = r"(?:[A-Za-z0-9+/]{4})+(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?"
_KEY = r"[A-Za-z0-9+/]{43}="
_VERIFIER = re.compile(rf"SCRAM-SHA-256\$([1-9][0-9]{{0,8}}):({_SALT})\$({_KEY}):({_KEY})")


class NoPassword(Exception):
    """A declared password cannot be used. The text says why and what to do, and has no part of the password."""


def read_password(content: bytes, source: str) -> str:
    """Returns the password in a Secret's value or a file. source: names it for people. Raises: NoPassword."""
    password = content.decode(errors="replace")
    if not 0 < len(content) <= PASSWORD_BYTES_MAX or "\0" in password or password.encode() != content:
        raise NoPassword(f"{source} must have 1 to {PASSWORD_BYTES_MAX} bytes of text in UTF-8")
    return password


def set_password(connection: Connection, role: str, password: str | None) -> None:
    """Gives a role a password or a ready verifier; None removes the password.

    A verifier that fits stays: PgBouncer logs in with keys that it has from its clients, and a new salt would invalidate them.
    """
    verifier = password
    if password is not None and _VERIFIER.fullmatch(password) is None:
        row = connection.execute("SELECT rolpassword FROM pg_authid WHERE rolname = %s", [role]).fetchone()
        if row is not None and _fits(str(row[0]), password):
            return
        verifier = connection.pgconn.encrypt_password(password.encode(), role.encode(), b"scram-sha-256").decode()
    connection.execute(sql.SQL("ALTER ROLE {} PASSWORD {}").format(sql.Identifier(role), verifier))


def has_other_password(connection: Connection, role: str, password: str) -> bool:
    """Whether a role has a password that is not known to be this password, or this ready verifier."""
    row = connection.execute("SELECT rolpassword FROM pg_authid WHERE rolname = %s", [role]).fetchone()
    return row is not None and row[0] not in (None, password) and not _fits(str(row[0]), password)


def lacks_password(connection: Connection, role: str) -> bool:
    """Whether a role exists, and has no password."""
    query = "SELECT 1 FROM pg_authid WHERE rolname = %s AND rolpassword IS NULL"
    return connection.execute(query, [role]).fetchone() is not None


def stored_key(password: str, salting: str) -> bytes | None:
    """Returns the stored key of a password or a ready verifier, for `ITERATIONS:SALT`; None if it cannot be had."""
    if ready := _VERIFIER.fullmatch(password):
        return base64.b64decode(ready[3]) if f"{ready[1]}:{ready[2]}" == salting else None
    found = re.fullmatch(rf"([1-9][0-9]{{0,8}}):({_SALT})", salting)
    if found is None or int(found[1]) > _ITERATIONS_MAX:
        return None
    return _keys(password, base64.b64decode(found[2]), int(found[1]))[0]


def new_verifier(password: str) -> str:
    """Returns a verifier with a random salt and PostgreSQL's default number of iterations."""
    salt, iterations = secrets.token_bytes(16), 4096
    parts = (base64.b64encode(part).decode() for part in (salt, *_keys(password, salt, iterations)))
    return "SCRAM-SHA-256${}:{}${}:{}".format(iterations, *parts)


def _fits(verifier: str, password: str) -> bool:
    found = _VERIFIER.fullmatch(verifier)
    if found is None or int(found[1]) > _ITERATIONS_MAX:
        return False
    salt, *keys = (base64.b64decode(part) for part in found.groups()[1:])
    return hmac.compare_digest(b"".join(_keys(password, salt, int(found[1]))), b"".join(keys))


def _keys(password: str, salt: bytes, iterations: int) -> tuple[bytes, bytes]:
    """Returns the stored key and the server key."""
    # SASLprep does more than this to a few rare characters. Passwords with those get a new verifier each time.
    salted = hashlib.pbkdf2_hmac("sha256", unicodedata.normalize("NFKC", password).encode(), salt, iterations)
    client_key = hmac.digest(salted, b"Client Key", "sha256")
    return hashlib.sha256(client_key).digest(), hmac.digest(salted, b"Server Key", "sha256")
