"""Makes the logins of commands on this machine demand TLS while it is on. The usual case loads no model."""

import re
from contextlib import suppress
from dataclasses import replace

from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.postgres.login import Login

_ASKS_FOR_TLS = re.compile(r'"hostnames":\s*\[\s*"|"clientCertificate":\s*true')


def with_tls(directory: Directory, login: Login) -> Login:
    """Returns the login, which demands TLS if that is on. Raises: FileDamaged."""
    return replace(login, requires_tls=is_tls_on(directory))


def is_tls_on(directory: Directory) -> bool:
    """Raises: FileDamaged."""
    text = ""
    with suppress(FileNotFoundError):
        text = directory.manifest_file.read_text(errors="replace")
    if directory.branch or _ASKS_FOR_TLS.search(text) is None:
        return False
    from lakebase_operator.platform.local.state_files import present_status, read_manifest
    from lakebase_operator.platform.local.tls import offers_tls

    return offers_tls(read_manifest(directory).spec, present_status(directory))
