"""Free ports on loopback."""

import random
import socket

from lakebase_operator.platform.local.directory import port_range

_given: set[int] = set()


def free_port() -> int:
    """Returns a port that no process listens on, and that this run has not returned before.

    The range is above the ports of the Rust tests (10,000 to 15,000), which run at the same time. It is below the kernel's range
    for outgoing connections, so that none of these takes a chosen port before its server starts, or while a test keeps the server
    down. Each worker of a run has a part of it.
    """
    source, ports = random.SystemRandom(), port_range()
    for _ in range(1_000):
        port = source.choice(ports)
        if port in _given:
            continue
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
            except OSError:
                continue
        _given.add(port)
        return port
    raise RuntimeError("no free port on loopback")
