"""Opens the listening TCP sockets of the operator and of proxies, for either family of addresses."""

import socket

from lakebase_operator.addresses import ANY_ADDRESS, ANY_IPV4, IpFamily, family_of


def bound_socket(host: str, port: int) -> socket.socket:
    """Returns a socket that is bound, and does not listen yet. Raises: OSError.

    `ANY_ADDRESS` takes clients of both families, and only those of IPv4 on a kernel without IPv6.
    """
    is_ipv6 = family_of(host) is IpFamily.IPV6
    try:
        made = socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET)
    except OSError:
        if host != ANY_ADDRESS:
            raise
        return bound_socket(ANY_IPV4, port)
    try:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_ipv6:
            made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        made.bind((host, port))
    except BaseException:
        made.close()
        raise
    return made
