"""Imports aiohttp in a third less time, for processes that talk only to members or to the operator."""

import os
from importlib import import_module

_VARIABLE = "SSL_CERT_FILE"


def import_aiohttp_for_members() -> None:
    """Keeps aiohttp from loading the system's public authorities, which it does twice while it is imported.

    Its default TLS context then lacks them. The clients of members have contexts of their own.
    """
    before = os.environ.get(_VARIABLE)
    os.environ[_VARIABLE] = os.devnull
    try:
        import_module("aiohttp")
    finally:
        if before is None:
            del os.environ[_VARIABLE]
        else:
            os.environ[_VARIABLE] = before
