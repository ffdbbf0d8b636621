"""TLS between clients and a lakebase: which members show its own hostnames, and how certificates log roles in.

A role's certificate never has the role's name as its common name, which PostgreSQL would compare with `operator` and with the
names of members. It has a name that no member can have, and `pg_ident.conf` maps that to the role.
"""

import re
from collections.abc import Iterator, Sequence
from hashlib import sha256

from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.hba import fields_of, method_at
from lakebase_operator.resources.site import Place, Role

_MAP = "lakebase_roles"
_REPLACED_METHODS = ("scram-sha-256", "md5", "password", "cert")
_SIMPLE = re.compile(r"[a-z0-9]+([-_][a-z0-9]+)*")
_PLAIN = re.compile(r"[A-Za-z0-9_$.-]+")
"""A name that needs no escapes for PostgreSQL or PgBouncer."""
_USER = re.compile(r'(?:"[^"]*"|[^,"\s])+')


def hostnames_of(spec: ClusterSpec, role: Role) -> tuple[str, ...]:
    """Returns the declared hostnames if clients reach the members of this role."""
    return spec.services.hostnames if role in (Role.COMPUTE, Role.POOLER, Role.PROXY) else ()


def hostnames_comment(spec: ClusterSpec) -> list[str]:
    """Returns a line for `pg_hba.conf`. Changed files reach a pod at once, with its new certificate, and cause a reload."""
    return [f"# hostnames: {' '.join(spec.services.hostnames)}"] if spec.services.hostnames else []


def tls_settings(place: Place) -> dict[str, str]:
    """Returns the settings with which PostgreSQL offers TLS with the member's certificate."""
    return {"ssl": "on", "ssl_ca_file": place.authority, "ssl_cert_file": place.certificate, "ssl_key_file": place.key}


def certificate_name(role: str) -> str:
    """Returns the role's name as a part of the name of a Secret or a directory. No two roles get the same."""
    if _SIMPLE.fullmatch(role):
        return role.replace("_", ".")
    readable = "-".join(re.findall("[a-z0-9]+", role.lower())) or "role"
    return f"{readable}--{sha256(role.encode()).hexdigest()[:16]}"


def common_name(name: str) -> str:
    """Returns the CN for a `certificate_name`: at most 62 characters, with dots, which no member's name has."""
    return f"role.{name[:24]}.{sha256(name.encode()).hexdigest()[:32]}"


def with_certificates(lines: Sequence[str], roles: Sequence[str]) -> Iterator[str]:
    """Yields lines of `pg_hba.conf`. Where one would ask these roles for a password, it is preceded by lines that demand their
    certificate. So the declared limits on databases and addresses hold for certificates, too.
    """
    for line in lines:
        fields = fields_of(line) if roles else []
        # A method with options is the user's own arrangement.
        if len(fields) == method_at(fields) + 1 and fields[0] != "local" and fields[-1] in _REPLACED_METHODS:
            kind, databases, users, *address, _ = fields
            if matched := ",".join(_token(role) for role in roles if _is_listed(role, users)):
                whom = " ".join([databases, matched, *address])
                if kind in ("host", "hostssl", "hostnogssenc"):
                    yield f"hostssl {whom} cert clientname=DN map={_MAP}"
                if kind != "hostssl":
                    yield f"{kind} {whom} reject"
        yield line


def ident_lines(roles: Sequence[str]) -> list[str]:
    """Returns the lines of `pg_ident.conf`. They match the whole subject, so no member and no branch (`L=`) fits."""
    names = {role: common_name(certificate_name(role)).replace(".", "[.]") for role in roles}
    return [f'{_MAP} "/^CN={name},OU=client,O=[0-9a-f-]+$" {_token(role)}\n' for role, name in names.items()]


def pooler_lines(roles: Sequence[str]) -> list[str]:
    """Returns PgBouncer's lines, which reject the roles: it could log in as them only with a key that is good for all of them.

    PostgreSQL rejects the pooler for the roles whose names PgBouncer cannot read.
    """
    return [f'host all "{role}" all reject' for role in roles if _PLAIN.fullmatch(role)]


def _is_listed(role: str, users: str) -> bool:
    """Whether a line's field of users has the role by its name, or `all`. Groups, patterns and files are not evaluated."""
    quoted = '"' + role.replace('"', '""') + '"'
    spellings = {"all", quoted, *([] if role.startswith(("+", "@", "/")) else [role])}
    return not spellings.isdisjoint(_USER.findall(users))


def _token(role: str) -> str:
    """Returns a field that matches just this role. Even in quotes, a leading `/` and `\\1` have a meaning, so an unusual name
    becomes a regular expression with its punctuation in escapes.
    """
    if _PLAIN.fullmatch(role):
        return f'"{role}"'
    escaped = "".join(f"\\u{ord(it):04x}" if it.isascii() and not it.isalnum() else it for it in role)
    return f'"/^{escaped}$"'
