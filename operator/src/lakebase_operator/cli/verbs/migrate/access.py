"""Finds where the roles of the two sides differ, by what `pg_dumpall` says of both, and the rights and defaults of the database.

Each side is a set of facts, such as `LOGIN of role ana`. A role that the lakebase had before keeps its attributes, so some facts
differ from the beginning. A baseline accepts those for as long as neither side changes them.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from lakebase_operator.cli.verbs.migrate import dumps, record, roles
from lakebase_operator.cli.verbs.migrate.record import SCHEMA, AccessBaseline, digest
from lakebase_operator.cli.verbs.migrate.sides import Sides
from lakebase_operator.postgres.psql import Session, identifier, literal, shown

_NAME = r'(?:"[^"]*")+'
_ATTRIBUTES = re.compile(rf"ALTER ROLE (?P<role>{_NAME}) WITH (?P<attributes>.*)", re.DOTALL)
_ATTRIBUTE = re.compile(r"(CONNECTION LIMIT|VALID UNTIL) (\d+|'.*')|(?:NO)?([A-Z]+)")
_MEMBERSHIP = re.compile(
    rf"GRANT (?P<of>{_NAME}) TO (?P<role>{_NAME})(?P<options>[A-Z, ]*?)(?: GRANTED BY .*)?", re.DOTALL
)
_SETTING = re.compile(rf"ALTER ROLE (?P<role>{_NAME}) SET (?P<name>{_NAME}) TO (?P<value>.*)", re.DOTALL)
_PARAMETER = re.compile(
    rf"(?:GRANT|REVOKE) .* ON PARAMETER (?P<name>{_NAME}) (?:TO|FROM) (?P<role>{_NAME}|PUBLIC).*", re.DOTALL
)
_COMMENT = re.compile(rf"COMMENT ON ROLE (?P<role>{_NAME}) IS (?P<value>.*)", re.DOTALL)
_MEMBERSHIP_OPTIONS_MAJOR = 16
_EXISTS = "role"
_ADDED_BY_FINISH = ("membership", "default", "comment", "rights on parameter")


@dataclass(frozen=True)
class Subject:
    """What a fact is about."""

    role: str
    """Empty for the database itself."""
    topic: str

    def __str__(self) -> str:
        name = shown(identifier(self.role))
        return f"role {name}" if self.topic == _EXISTS else f"{self.topic} of role {name}" if self.role else self.topic


Facts = Mapping[Subject, str]


@dataclass(frozen=True)
class Access:
    """The facts of both sides."""

    source: Facts
    lakebase: Facts

    def differing(self) -> list[Subject]:
        """Returns the subjects with two values, or with only one."""
        subjects = {*self.source, *self.lakebase}
        return sorted((it for it in subjects if self.source.get(it) != self.lakebase.get(it)), key=str)

    def difference(self, subject: Subject) -> str:
        """Returns a digest of both values. A setting's value may be a secret."""
        return digest(str(subject), self.source.get(subject), self.lakebase.get(subject))


def read(sides: Sides) -> Access:
    """Reads both sides. Raises: CommandFailed."""
    migration, has_options = sides.migration, sides.there.major >= _MEMBERSHIP_OPTIONS_MAJOR
    source, lakebase = (
        role_facts(dumps.dump_roles(sides.shell, it), has_membership_options=has_options)
        for it in (sides.maintenance, sides.postgres)
    )
    source |= _database_facts(sides.there, migration.source_database)
    lakebase |= _database_facts(sides.control, migration.database)
    return Access(*({it: value for it, value in facts.items() if _moves(it.role)} for facts in (source, lakebase)))


def role_facts(statements: Collection[str], *, has_membership_options: bool) -> dict[Subject, str]:
    """Takes the statements of `pg_dumpall --roles-only` apart. Who has granted a membership does not move."""
    facts: dict[Subject, str] = {}
    memberships: dict[Subject, set[str]] = {}
    for statement in statements:
        if found := _ATTRIBUTES.fullmatch(statement):
            role = _unquoted(found["role"])
            facts[Subject(role, _EXISTS)] = ""
            facts |= {Subject(role, it[1] or it[3]): it[0] for it in _ATTRIBUTE.finditer(found["attributes"])}
        elif found := _MEMBERSHIP.fullmatch(statement):
            if _moves(_unquoted(found["of"])):
                subject = Subject(_unquoted(found["role"]), f"membership in {shown(found['of'])}")
                memberships.setdefault(subject, set()).update(_options(found["options"], has_membership_options))
        elif found := _SETTING.fullmatch(statement):
            facts[Subject(_unquoted(found["role"]), f"default for {_unquoted(found['name']).lower()}")] = found["value"]
        elif found := _COMMENT.fullmatch(statement):
            facts[Subject(_unquoted(found["role"]), "comment")] = found["value"]
        elif found := _PARAMETER.fullmatch(statement):
            role = "" if found["role"] == "PUBLIC" else _unquoted(found["role"])
            subject = Subject(role, f"rights on parameter {shown(found['name'])}")
            facts[subject] = facts.get(subject, "") + statement
        elif not statement.startswith(("CREATE ROLE ", "SET ", "RESET ")):
            # A later `pg_dumpall` may say more. Both sides must then say the same.
            facts[Subject("", statement)] = ""
    return facts | {subject: " ".join(sorted(options)) for subject, options in memberships.items()}


def first_baseline(sides: Sides) -> AccessBaseline:
    """Before anything is copied: accepts what the lakebase has of its own, and the defaults that it cannot take."""
    access = read(sides)
    own = {it.role for it in access.lakebase if it.topic == _EXISTS}
    accepted = [it for it in access.differing() if it.role in own or it in access.lakebase]
    return _baseline(access, [*accepted, *_left_behind(sides)], access.source, passwords(sides.there, {}))


def baseline_back(sides: Sides, access: Access) -> AccessBaseline:
    """At the move: accepts every difference."""
    return _baseline(access, access.differing(), access.lakebase, passwords(sides.control, {}))


def differences(sides: Sides, access: Access, *, is_back: bool, before_additions: bool = False) -> list[str]:
    """Names what the destination lacks of the origin's roles, or has beyond them.

    before_additions: leaves out what `finish` copies by itself.
    """
    stored = sides.migration.baseline_back if is_back else sides.migration.baseline
    baseline = stored.access or _late_baseline(sides, access, is_back=is_back)
    origin, destination = (access.lakebase, access.source) if is_back else (access.source, access.lakebase)
    declared = set[str]() if is_back else {it.name for it in sides.target.declared_spec().roles}
    # Any other role that only the destination has may be one that the origin has dropped, and must not keep its access.
    others = [it.baseline.access for it in record.read_all(sides.control) if it.name != sides.migration.name]
    explained = {*baseline.own_roles, *declared, *(name for it in others if it for name in it.roles)}
    unrelated = explained - {"", *baseline.roles, *(it.role for it in origin)}
    found: list[str] = []
    for it in access.differing():
        exists = Subject(it.role, _EXISTS)
        is_unchanged = baseline.origin.get(str(it)) == (digest(origin[it]) if it in origin else None)
        is_added = it in origin and (it.topic.startswith(_ADDED_BY_FINISH) or exists not in destination)
        is_implied = bool(it.role) and it != exists and (exists in origin) != (exists in destination)
        # The manifest decides about a declared role, unless the source has changed that fact since.
        is_accepted = access.difference(it) in baseline.accepted or (it.role in declared and is_unchanged)
        if it.role not in unrelated and not (
            is_accepted or is_implied or (before_additions and is_added and _is_global(it))
        ):
            found.append(str(it))
    return found


def passwords(session: Session, earlier: Mapping[str, set[str]]) -> dict[str, set[str]]:
    """Adds a digest of each role's password, or of its absence, to the earlier ones, if this user can read them."""
    found = {name: {digest(it), *earlier.get(name, ())} for name, it in _verifiers(session).items()}
    return {**earlier, **found}


def carry_passwords(origin: Session, destination: Session, seen: Mapping[str, set[str]] | None) -> list[str]:
    """Replaces the passwords that the origin had earlier; returns the users that may still have such a one.

    A password that somebody has chosen at the destination stays. seen: None for a record of an earlier release.
    """
    theirs, ours = _verifiers(origin), _verifiers(destination)
    if seen is None:
        return sorted(name for name, it in theirs.items() if it is not None and ours.get(name, it) != it)
    present = roles.role_names(destination)
    changed = [name for name, it in theirs.items() if name in present and seen.get(name, set()) - {digest(it)}]
    stale = [it for it in changed if it not in ours or (ours[it] != theirs[it] and digest(ours[it]) in seen[it])]
    # This command has to log in again, with the password that it has.
    (own,) = destination.texts("SELECT session_user")
    replaced = [it for it in stale if it in ours and it != own]
    for name in replaced:
        verifier = theirs[name]
        destination.run(f"ALTER ROLE {identifier(name)} PASSWORD {literal(verifier) if verifier else 'NULL'}")
    return sorted({*stale} - {*replaced})


def _baseline(
    access: Access, accepted: Collection[Subject], origin: Facts, seen: dict[str, set[str]]
) -> AccessBaseline:
    return AccessBaseline(
        accepted={access.difference(it) for it in accepted},
        origin={str(it): digest(value) for it, value in origin.items()},
        roles={it.role for it in origin},
        own_roles={
            it.role for it in (access.lakebase if origin is access.source else access.source) if it.topic == _EXISTS
        },
        passwords=seen,
    )


def _late_baseline(sides: Sides, access: Access, *, is_back: bool) -> AccessBaseline:
    """For a record of an earlier release. The roles that are older than the table of records were the lakebase's own."""
    own = {*sides.control.texts(f"SELECT rolname FROM pg_roles WHERE oid < '{SCHEMA}.migrations'::regclass::oid")}
    never_copied = ("comment", "description", "rights on parameter")
    accepted = [it for it in access.differing() if it.role in own or it.topic.startswith(never_copied)]
    baseline = _baseline(access, [*accepted, *_left_behind(sides)], access.lakebase if is_back else access.source, {})
    return baseline.model_copy(update={"roles": {it.role for it in access.lakebase} - own})


def _left_behind(sides: Sides) -> list[Subject]:
    return [_setting_subject(it) for it in roles.read_settings(sides.there, sides.control)[1]]


def _database_facts(session: Session, database: str) -> dict[Subject, str]:
    settings = [it for it in roles.stored_settings(session, database) if it.is_of_database]
    rights = roles.read_rights(session, database)
    facts = {_setting_subject(it): repr(roles.setting_values(it)) for it in settings}
    facts |= {Subject(it.role, f"{it.privilege} on the database"): str(it.is_grantable) for it in rights}
    if (properties := roles.read_properties(session, database)) is not None:
        facts[Subject("", "owner of the database")] = properties.owner
        facts[Subject("", "description of the database")] = properties.comment
    return facts


def _setting_subject(setting: roles.Setting) -> Subject:
    return Subject(setting.role, f"{'database ' if setting.is_of_database else ''}default for {setting.name.lower()}")


def _is_global(subject: Subject) -> bool:
    return "database" not in subject.topic


def _moves(role: str) -> bool:
    return role != "postgres" and not role.startswith("lakebase_") and not re.match(roles.PROVIDERS_ROLES, role)


def _options(text: str, has_membership_options: bool) -> Iterator[str]:
    """Yields what a grant gives. Several grants of one membership add up."""
    if "ADMIN" in text:
        yield "ADMIN"
    if has_membership_options and "INHERIT TRUE" in text:
        yield "INHERIT"
    if "SET FALSE" not in text:
        yield "SET"


def _verifiers(session: Session) -> dict[str, str | None]:
    if not session.holds("has_table_privilege('pg_authid', 'SELECT')"):
        return {}
    return {it.name: it.verifier for it in roles.read_roles(session) if _moves(it.name)}


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"')
