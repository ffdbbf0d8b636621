"""Whether a lakebase on this machine offers TLS, so that its URIs can demand it. The usual case loads no model."""

import re
from contextlib import suppress
from dataclasses import replace

from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.postgres.login import Login

_ASKS_FOR_TLS = re.compile(r'"hostnames":\s*\[\s*"|"clientCertificate":\s*true')


def with_tls(directory: Directory, login: Login) -> Login:
    """Returns the login, which demands TLS if that is on. Raises: FileDamaged."""
    text = ""
    with suppress(FileNotFoundError):
        text = directory.manifest_file.read_text(errors="replace")
    if directory.branch or _ASKS_FOR_TLS.search(text) is None:
        return login
    from lakebase_operator.plan.model import ObservedFleet
    from lakebase_operator.plan.operations.maintenance.held import held_values
    from lakebase_operator.platform.local.state_files import present_status, read_manifest

    spec = read_manifest(directory).spec
    # The restart that turns TLS on may wait for a maintenance window.
    held = held_values(spec, present_status(directory), ObservedFleet())
    return replace(login, requires_tls=bool(held.spec.has_tls) if held and held.spec else spec.needs_tls)
