"""Calls the admin port of the lakehouse's mirror, with the address and the certificate in its configuration file.

On Kubernetes each call is a process of its own in the mirror's pod, so this module loads only the standard library.
"""

import json
import ssl
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path

from lakebase_operator.addresses import ANY_ADDRESS, ANY_IPV4, split_address


def call_mirror(config_file: Path, method: str, path: str, seconds: float | None = None) -> str:
    """Returns the answer. Raises: OSError, HTTPException, and ValueError with the mirror's refusal."""
    config = json.loads(config_file.read_bytes())
    tls, (host, port) = config["tls"], split_address(config["listen"]["admin"])
    context = ssl.create_default_context(cafile=tls["ca"])
    context.load_cert_chain(tls["certificate"], tls["key"])
    # In a pod the certificate does not name loopback.
    context.check_hostname = False
    host = {ANY_IPV4: "127.0.0.1", ANY_ADDRESS: "::1"}.get(host, host)
    with closing(HTTPSConnection(host, int(port), timeout=seconds, context=context)) as connection:
        connection.request(method, path)
        answer = connection.getresponse()
        text = answer.read().decode()
    if answer.status != HTTPStatus.OK:
        raise ValueError(text)
    return text
