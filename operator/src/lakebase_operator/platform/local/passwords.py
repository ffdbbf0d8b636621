"""A local lakebase's passwords, in files that only its owner can read. The counterpart of Secrets on Kubernetes."""

import json
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from lakebase_operator.addresses import DEMAND_TLS
from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.local.files import FileDamaged, read_json, remove_durably, write_durably
from lakebase_operator.platform.password_check import refusal
from lakebase_operator.postgres.login import Login, draw_password

if TYPE_CHECKING:
    from lakebase_operator.api.cluster import ClusterSpec

SUPERUSER = "postgres"


class Passwords:
    """The password files. A password is written only after PostgreSQL has it, so a stored password is never set again."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.application_file = directory / "app.json"
        self._superuser_file = directory / "superuser.json"

    def lacks(self, spec: ClusterSpec) -> bool:
        """Whether the file of a declared login is missing."""
        files = [self.application_file] if spec.bootstrap.login else []
        if spec.postgres.superuser_access:
            files.append(self._superuser_file)
        return not all(file.exists() for file in files)

    def stored(self, *, with_superuser: bool) -> dict[str, str]:
        """Returns the passwords that have a file, by user. Raises: FileDamaged."""
        login = self.application()
        found = {login.user: login.password} if login is not None else {}
        return found | {SUPERUSER: self.superuser()} if with_superuser and is_present(self._superuser_file) else found

    def superuser(self) -> str:
        """Returns the superuser's stored password, or a new random one if none is stored.

        Raises: FileDamaged.
        """
        content = read_json(self._superuser_file)
        return draw_password() if content is None else _texts(self._superuser_file, content, "password")[0]

    def keep_superuser(self, password: str) -> None:
        """Stores the superuser's password; durable on return."""
        self._write(self._superuser_file, {"user": SUPERUSER, "password": password})

    def application(self) -> Login | None:
        """Returns the login of the declared user, None where there is none.

        Raises: FileDamaged.
        """
        try:
            content = read_json(self.application_file)
        except FileDamaged as error:
            raise FileDamaged(f"{error}; remove the file, and another password is made") from error
        if content is None:
            return None
        host, port, user, password, dbname = _texts(
            self.application_file, content, "host", "port", "user", "password", "dbname"
        )
        if not port.isdecimal():
            raise FileDamaged(f"{self.application_file}: port: {port!r} is no number")
        return Login(host, int(port), user, password, dbname, str(content.get("uri")).endswith(DEMAND_TLS))

    def refused(self, port: int, psql: str | None) -> str:
        """Returns why PostgreSQL rejects the declared user, and what to do; empty if it accepts the user or is unreachable.

        Raises: FileDamaged.
        """
        login = self.application()
        words = refusal(login.at(port), psql) if login and psql else ""
        if "pg_hba.conf" in words:
            return f"refused: {words}. See spec.postgres.hba"
        advice = (
            f'write the new one as "password" in {self.application_file}, or remove that file, and another one is made'
        )
        return f"refused: {words}. If the password was changed: {advice}" if words else ""

    def login(self, host: str, port: int, user: str, dbname: str) -> Login:
        """Returns a user's login with the stored password, or with a new random one if none is stored.

        Raises: FileDamaged.
        """
        known = self.application()
        password = known.password if known is not None and known.user == user else draw_password()
        return Login(host, port, user, password, dbname)

    def keep(self, login: Login) -> None:
        """Writes the login of the declared user; durable on return."""
        self._write(self.application_file, {**login.parts, "uri": login.uri})

    def follow_tls(self, *, is_on: bool) -> None:
        """Makes the stored URI demand TLS, or not. Raises: FileDamaged, OSError."""
        if (login := self.application()) is not None and login.requires_tls != is_on:
            self.keep(replace(login, requires_tls=is_on))

    def of_source(self, migration: str) -> str:
        """Returns the password of a migration's source; empty if there is none. Raises: FileDamaged."""
        return str((read_json(self._directory / f"{migration}.json") or {}).get("password", ""))

    def keep_of_source(self, migration: str, password: str | None) -> None:
        """Stores that password, or removes it; durable on return."""
        file = self._directory / f"{migration}.json"
        if password is not None:
            self._write(file, {"password": password})
        elif is_present(file):
            remove_durably(file)

    @staticmethod
    def _write(file: Path, content: Mapping[str, object]) -> None:
        if read_json(file) != content:
            write_durably(file, json.dumps(content), mode=0o600)


def _texts(file: Path, content: Mapping[str, object], *names: str) -> list[str]:
    """Returns the named entries of a file. Raises: FileDamaged if one is missing, as after an edit by the user."""
    missing = [name for name in names if name not in content]
    if missing:
        raise FileDamaged(
            f"{file} has no {missing[0]}: write it there, or remove the file, and another password is made"
        )
    return [str(content[name]) for name in names]
