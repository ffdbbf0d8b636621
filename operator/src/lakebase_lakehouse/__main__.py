"""`python -m lakebase_lakehouse --config FILE` runs the mirror. With a method and a path, it calls the running one."""

import http.client
import ssl
import sys
from pathlib import Path

from lakebase_lakehouse.config import Config, read_config
from lakebase_operator.addresses import ANY_ADDRESS, ANY_IPV4


def main(words: list[str]) -> int:
    """Returns the exit status."""
    try:
        match words:
            case ["--config", file]:
                # A call needs none of the large libraries.
                from lakebase_lakehouse.agent import run

                run(read_config(Path(file)))
            case ["--config", file, method, path]:
                print(_call(read_config(Path(file)), method, path))
            case _:
                raise ValueError("usage: python -m lakebase_lakehouse --config FILE [METHOD PATH]")
    except (OSError, ValueError, http.client.HTTPException) as error:
        print(f"the mirror: {error}", file=sys.stderr)
        return 1
    return 0


def _call(config: Config, method: str, path: str) -> str:
    context = ssl.create_default_context(cafile=config.tls.ca)
    context.load_cert_chain(config.tls.certificate, config.tls.key)
    # In a pod the certificate does not name loopback.
    context.check_hostname = False
    host, port = config.listen.admin
    connection = http.client.HTTPSConnection(
        {ANY_IPV4: "127.0.0.1", ANY_ADDRESS: "::1"}.get(host, host), port, context=context
    )
    connection.request(method, path)
    answer = connection.getresponse()
    text = answer.read().decode()
    if answer.status != http.client.OK:
        raise ValueError(text)
    return text


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
