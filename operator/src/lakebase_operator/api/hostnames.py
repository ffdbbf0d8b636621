"""`spec.services.hostnames`: the names and addresses by which clients outside reach a lakebase, as certificates spell them."""

import re
from ipaddress import IPv6Address, ip_address
from typing import Annotated

from pydantic import AfterValidator, Field

HOSTNAMES_MAX = 32
_NAME_BYTES_MAX = 253
_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_AMBIGUOUS = re.compile("[\u00df\u1e9e\u03c2\u200c\u200d]")
"""The characters that IDNA 2003, which Python has, maps to another domain than registries do (UTS 46, deviations)."""
_IN_CLUSTER = re.compile(
    r"[^.]+"  # Members verify each other by such names.
    r"|[^.]+-(rw|ro|r|pooler|[0-9]+)\.[^.]+"  # A Service of a lakebase or a branch, and its namespace.
    r"|([^.]+\.){1,2}svc(\..+)?"
    r"|(.+\.)?cluster\.local"
)


def is_address(host: str) -> bool:
    """Whether a host is an IP address."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def _host(typed: str) -> str:
    """Returns an address in its short form, or a name in lower-case ASCII without a final dot. Raises: ValueError."""
    text = typed.strip()
    if is_address(bare := text.removeprefix("[").removesuffix("]")):
        address = ip_address(bare)
        if address.is_unspecified or (isinstance(address, IPv6Address) and address.scope_id):
            raise ValueError(f"{typed!r}: write the address that clients connect to, without a zone")
        return str(address)
    if _AMBIGUOUS.search(text):
        raise ValueError(f"{typed!r} has two spellings in DNS: write its ASCII form, with xn--")
    try:
        name = text.encode("idna").decode().lower().removesuffix(".")
    except UnicodeError:
        name = ""
    labels = name.removeprefix("*.").split(".")
    if len(name) > _NAME_BYTES_MAX or not all(map(_LABEL.fullmatch, labels)) or labels[-1].isdecimal():
        raise ValueError(f"{typed!r}: write db.example.com, *.db.example.com or an IP address, without scheme and port")
    if name.startswith("*.") and len(labels) == 1:
        raise ValueError(f"{typed!r}: clients accept no wildcard for a whole top-level domain: write *.db.{labels[0]}")
    if name != "localhost" and _IN_CLUSTER.fullmatch(name):
        raise ValueError(
            f"{typed!r} could be the name of a member or of another lakebase's Service: write a full name in your own "
            "domain. Certificates have the names of this lakebase's Services already"
        )
    return name


Hostnames = Annotated[
    tuple[Annotated[str, AfterValidator(_host)], ...],
    Field(max_length=HOSTNAMES_MAX),
    AfterValidator(lambda hosts: tuple(sorted(set(hosts)))),
]
"""Sorted, so that another order issues no new certificates."""
