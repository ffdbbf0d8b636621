"""The first message of a client. Commands use it too, so this module does without asyncio."""

import struct

from lakebase_operator.naming import PROBE_USER

_PROTOCOL_3_0 = 196608


def startup_packet(user: str, database: str) -> bytes:
    """Returns the first message of a client that does not ask for encryption."""
    parameters = f"user\0{user}\0database\0{database}\0\0".encode()
    return struct.pack("!II", len(parameters) + 8, _PROTOCOL_3_0) + parameters


PROBE = startup_packet(PROBE_USER, "postgres")
"""Asks whether a PostgreSQL takes connections."""
