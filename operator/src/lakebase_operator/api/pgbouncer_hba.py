"""Translates lines of `pg_hba.conf` for PgBouncer.

PostgreSQL sees only the pooler's address, TLS and certificate, so the pooler has to apply the lines to the real client. It admits
by password alone: whoever needs another proof is rejected.
"""

import re
from ipaddress import ip_address, ip_network

from lakebase_operator.api.hba import fields_of, is_oauth

_TYPES = {"host": "host", "hostssl": "hostssl", "hostnossl": "hostnossl", "hostnogssenc": "host"}
"""The types that can match a client of the pooler."""
_METHODS = {"trust": "scram-sha-256", "scram-sha-256": "scram-sha-256", "md5": "md5", "password": "md5"}
"""The methods that a password satisfies. `md5` uses SCRAM for users who have such a verifier."""
_NAME = r'(?:(?!same(?:role|group)\b)[\w$.-]+|"[\w$.@ -]+")'
_NAMES = re.compile(rf"{_NAME}(?:, *{_NAME})*")
"""A list that both programs read alike: no groups, patterns or files."""


def pooler_line(line: str) -> str:
    """Returns PgBouncer's line; empty if it needs none. Where PgBouncer cannot follow the line, it admits fewer clients."""
    fields = _translate(line)
    if all(fields) or fields[-1] == "reject":
        return " ".join(field or "all" for field in fields)
    return ""


def check_behind_pooler(line: str) -> str:
    """Returns why a pooler cannot keep out just those whom the line keeps out; empty if it can."""
    fields = _translate(line)
    # The options are left out, since they may have a password for LDAP.
    shown = " ".join(fields_of(line)[:4])
    if fields and is_oauth(line):
        return f"{shown!r}: PgBouncer cannot log clients in with oauth: leave out this line or the pooler"
    if all(fields) or fields[-1] != "reject":
        return ""
    return f"{shown!r}: a pooler knows no groups, patterns, files or host names: list the databases, users and networks"


def _translate(line: str) -> list[str]:
    """Returns PgBouncer's five fields, with an empty one for each that it cannot express; none if the line never matches."""
    match fields_of(line):
        case [kind, databases, users, address, *rest] if kind in _TYPES and rest:
            mask = rest.pop(0) if re.fullmatch(r"[0-9.]+|.*:.*", rest[0]) else ""
            names = [each if _NAMES.fullmatch(each) else "" for each in (databases, users)]
            # An option of these methods asks for a certificate.
            method = _METHODS.get(rest[0], "reject") if len(rest) == 1 else "reject"
            return [_TYPES[kind], *names, _network(address, mask), method]
        case _:
            return []


def _network(address: str, mask: str) -> str:
    try:
        prefix = f"/{int(ip_address(mask)).bit_count()}" if mask else ""
        network = ip_network(address + prefix, strict=False)
    except ValueError:
        return "all" if address == "all" else ""
    return str(network) if not mask or network.netmask == ip_address(mask) else ""
