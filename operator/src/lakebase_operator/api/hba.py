"""Checks that PostgreSQL can parse a line of `pg_hba.conf`. An invalid line would keep every compute from starting."""

import re
from collections.abc import Mapping, Sequence
from ipaddress import ip_network

from lakebase_operator.api.hostnames import is_address

_TYPES = ("local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc")
_OPTIONS: Mapping[str, frozenset[str]] = {
    **dict.fromkeys(("trust", "reject", "md5", "password", "scram-sha-256"), frozenset()),
    **dict.fromkeys(("cert", "ident", "peer"), frozenset({"map"})),
    "gss": frozenset({"map", "include_realm", "krb_realm"}),
    "pam": frozenset({"pamservice", "pam_use_hostname"}),
    "ldap": frozenset({
        "ldapurl", "ldapscheme", "ldaptls", "ldapserver", "ldapport", "ldapprefix", "ldapsuffix", "ldapbasedn", "ldapbinddn",
        "ldapbindpasswd", "ldapsearchattribute", "ldapsearchfilter",
    }),
    "oauth": frozenset({"issuer", "scope", "validator", "delegate_ident_mapping", "map"}),
    "radius": frozenset({"radiusservers", "radiussecrets", "radiusports", "radiusidentifiers"}),
}  # fmt: skip
"""Authentication methods of PostgreSQL on Linux, each with its own options (`parse_hba_auth_opt`, hba.c)."""
OAUTH_SINCE = 18
"""The first major that has the method `oauth`."""
_CERTIFICATE_OPTIONS = {"clientcert": ("verify-full", "verify-ca"), "clientname": ("CN", "DN")}
"""Options that every method accepts on hostssl lines, with their values. `clientcert=1` was valid until version 13."""
_REQUIRED_TYPE = {"cert": "hostssl", "peer": "local"}
_FIELD = re.compile(r'#.*|(?:"[^"]*"|[^\s"#]|(?<=,)\s+)+', re.ASCII)
"""One field of a line, as PostgreSQL splits it (`next_token`, hba.c): texts may be quoted, and a list continues after a comma.
A no-break space, as copied from web pages, is an ordinary character for PostgreSQL.
"""
_OPTION = re.compile(r'(?:"[^"]*"|[^,"])+')
"""One option of a comma-separated list."""
_ANY_HOST = frozenset({"all", "samehost", "samenet"})
_ALL_OF_IPV4 = re.compile(r"[0-9.]+(/0+| 0\.0\.0\.0)")
_PASSWORD_AT_MOST = ("trust", "password", "md5", "scram-sha-256")


def fields_of(line: str) -> list[str]:
    """Returns the fields of a line, without its comment."""
    return [field for field in _FIELD.findall(line) if not field.startswith("#")]


def method_at(fields: Sequence[str]) -> int:
    """Returns the index of the method among a line's fields, which may be too few to have it."""
    if fields and fields[0] == "local":
        return 3
    # Address and mask may be separate fields.
    return 5 if len(fields) > 4 and is_address(fields[3]) and is_address(fields[4]) else 4


def is_oauth(line: str) -> bool:
    """Whether the line has the method `oauth`."""
    fields = fields_of(line)
    return fields[method_at(fields) :][:1] == ["oauth"]


def for_major(line: str, major: int) -> str:
    """Returns the line, or one that rejects its clients if this major would not start with it, as after an undone upgrade."""
    if major >= OAUTH_SINCE or not is_oauth(line):
        return line
    fields = fields_of(line)
    return " ".join([*fields[: method_at(fields)], "reject"])


def with_ipv6(lines: Sequence[str]) -> list[str]:
    """Returns the lines, with one that rejects IPv6 clients for each that demands more than a password of all IPv4 clients.

    IPv6 clients would otherwise pass such a line. The user's own lines for IPv6 networks come first, and can admit them.
    """
    last_own = max((at for at, line in enumerate(lines) if ":" in _address(fields_of(line))), default=0)
    result: list[str] = []
    rejecting: list[str] = []
    for at, line in enumerate(lines):
        fields = fields_of(line)
        if _ALL_OF_IPV4.fullmatch(_address(fields)) and " ".join(fields[method_at(fields) :]) not in _PASSWORD_AT_MOST:
            rejecting.append(" ".join([*fields[:3], "::/0", "reject"]))
        result.append(line)
        if at >= last_own:
            result += rejecting
            rejecting.clear()
    return result


def check_oauth(line: str, major: int, libraries: str) -> str:
    """Returns why PostgreSQL would not load a line with `oauth` that has passed `check_hba`; empty if it would.

    libraries: the setting `oauth_validator_libraries`. The rules are those of `parse_hba_line` and `check_oauth_validator`.
    """
    fields = fields_of(line)
    parts = (option.partition("=") for option in _options(fields[method_at(fields) + 1 :]))
    options = {name: value for name, _, value in parts}
    listed = [name.strip().strip('"') for name in libraries.split(",") if name.strip()]
    if major < OAUTH_SINCE:
        return f"oauth needs PostgreSQL {OAUTH_SINCE}, and majorVersion is {major}: upgrade first"
    if not options.keys() >= {"issuer", "scope"}:
        return "oauth needs the options issuer and scope"
    if options.get("delegate_ident_mapping") == "1" and "map" in options:
        return "write either map or delegate_ident_mapping=1, not both"
    if not listed:
        return "oauth needs a library that validates tokens: name it in the parameter oauth_validator_libraries"
    if options.get("validator", listed[0] if len(listed) == 1 else "") not in listed:
        return f"write validator=NAME with one of oauth_validator_libraries: {', '.join(listed)}"
    return ""


def check_hba(line: str) -> str:
    """Returns what is wrong with the line and what to write instead; empty if PostgreSQL accepts its fields."""
    if "\n" in line or "\0" in line:
        return "one line of pg_hba.conf each: write two entries instead of a line break"
    if line.endswith("\\"):
        return f"{line!r} would take the next line along: leave the backslash out"
    fields = fields_of(line)
    if not fields:
        return ""
    kind, *rest = fields
    if kind not in _TYPES:
        return f"{line!r} begins with {kind!r}: write one of {', '.join(_TYPES)}"
    method = method_at(fields) - 1
    if len(rest) <= method:
        form = "local DATABASE USER METHOD" if kind == "local" else f"{kind} DATABASE USER ADDRESS METHOD"
        return f"{line!r} is too short: write {form}"
    if kind != "local" and not _is_host(rest[2]):
        return f"{line!r}: {rest[2]!r} is no address: write a network as 10.0.0.0/8, a host name, or all"
    if rest[method] not in _OPTIONS:
        return f"{line!r}: {rest[method]!r} is no method: write scram-sha-256, cert, reject, ..."
    only = _REQUIRED_TYPE.get(rest[method])
    if only not in (None, kind):
        return f"{line!r}: {rest[method]} is for {only} lines only"
    problems = (_check_option(kind, rest[method], option) for option in _options(rest[method + 1 :]))
    return next((f"{line!r}: {problem}" for problem in problems if problem), "")


def _address(fields: Sequence[str]) -> str:
    """Returns a line's address with its mask; empty if it has none."""
    return " ".join(fields[3 : method_at(fields)])


def _options(fields: Sequence[str]) -> list[str]:
    """Returns each NAME=VALUE of the fields behind a method, without quotes."""
    options = (option.strip() for field in fields for option in _OPTION.findall(field))
    return [option.replace('"', "") for option in options if option]


def _check_option(kind: str, method: str, option: str) -> str:
    """Returns what is wrong with an option of the method; empty if it is valid."""
    name, equals, value = option.partition("=")
    if not equals:
        return f"{option!r} is no option: write NAME=VALUE"
    if name not in _CERTIFICATE_OPTIONS:
        return "" if name in _OPTIONS[method] else f"{name!r} is no option of {method}: leave it out"
    if kind != "hostssl":
        return f"{name} is for hostssl lines only"
    # With the method `cert`, the certificate is the only proof, so its name must match the user.
    values = ("verify-full",) if (name, method) == ("clientcert", "cert") else _CERTIFICATE_OPTIONS[name]
    return "" if value in values else f"{option!r}: write {' or '.join(f'{name}={each}' for each in values)}"


def _is_host(text: str) -> bool:
    """Whether the text is a network, an address, a host name, or a keyword such as `all`."""
    if text in _ANY_HOST or is_address(text):
        return True
    if "/" not in text:
        return re.fullmatch(r"\.?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*", text) is not None
    try:
        ip_network(text, strict=False)
    except ValueError:
        return False
    return True
