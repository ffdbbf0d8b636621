"""The Databases on one machine. Each is a file in `secrets/databases`, which stands for both the resource and its Secret."""

import json
import logging
from pathlib import Path

from lakebase_operator.addresses import DEMAND_TLS
from lakebase_operator.api.database import DATABASES_MAX, Database
from lakebase_operator.file_presence import is_present
from lakebase_operator.plan.roles_model import Tenant, label
from lakebase_operator.platform.local.files import FileDamaged, read_json, write_durably
from lakebase_operator.postgres.login import Login, draw_password
from lakebase_operator.postgres.scram_verifiers import NoPassword, read_password

_log = logging.getLogger("lakebase.operator")


class DatabaseFiles:
    """The files of one lakebase's Databases. There are no namespaces."""

    def __init__(self, secrets: Path) -> None:
        self._directory = secrets / "databases"
        self.passwords: dict[str, str] = {}
        """The passwords as of the last `tenants`, by `label`."""
        self._problem = ""
        self._followed_tls: bool | None = None

    def file(self, database: Database) -> Path:
        """Returns the file with a Database's login."""
        return self._directory / f"{database.metadata.name}.json"

    def file_of_owner(self, name: str) -> Path | None:
        """Returns the file with a role's login, if it owns a Database."""
        return next((self._directory / f"{it.resource}.json" for it in self.tenants() or () if it.name == name), None)

    def declare(self, database: Database, host: str, port: int, *, requires_tls: bool = False) -> Tenant:
        """Writes a Database's file, which keeps its password. Each write has the entry applied again.

        Raises: FileDamaged, NoPassword, OSError.
        """
        file = self.file(database)
        self._directory.mkdir(mode=0o700, exist_ok=True)
        if not is_present(file) and len(self._files()) >= DATABASES_MAX:
            raise FileDamaged(f"a lakebase takes at most {DATABASES_MAX} Databases: remove a file of {self._directory}")
        password = _read(file)[1] if is_present(file) else draw_password()
        _write(file, Login(host, port, database.name, password, database.name, requires_tls))
        return _read(file)[0]

    def declared(self, database: Database) -> Tenant | None:
        """Returns a Database's entry if it was declared like this before. Raises: FileDamaged, NoPassword, OSError."""
        file = self.file(database)
        tenant = _read(file)[0] if is_present(file) else None
        return tenant if tenant is not None and tenant.name == database.name else None

    def move(self, host: str, port: int) -> None:
        """Writes a new address into all files. Raises: FileDamaged, NoPassword, OSError."""
        for file in self._files():
            tenant, password = _read(file)
            _write(file, Login(host, port, tenant.name, password, tenant.name, _demands_tls(file)))

    def follow_tls(self, host: str, port: int, *, is_on: bool) -> None:
        """Makes the stored URIs demand TLS, or not. Raises: FileDamaged, NoPassword, OSError."""
        for file in self._files() if is_on != self._followed_tls else ():
            if _demands_tls(file) != is_on:
                tenant, password = _read(file)
                _write(file, Login(host, port, tenant.name, password, tenant.name, is_on))
        self._followed_tls = is_on

    def tenants(self) -> tuple[Tenant, ...] | None:
        """Returns `Observed.tenants`: None while a file cannot be read, since its Database must not pass for deleted."""
        try:
            found = [_read(file) for file in self._files()[:DATABASES_MAX]]
        except (OSError, FileDamaged, NoPassword) as error:
            if str(error) != self._problem:
                _log.warning("Databases are not applied: %s", error)
            self._problem = str(error)
            return None
        self.passwords, self._problem = {label(tenant): password for tenant, password in found}, ""
        return tuple(tenant for tenant, _ in found)

    def _files(self) -> list[Path]:
        found = self._directory.iterdir() if is_present(self._directory) else ()
        return sorted(it for it in found if it.suffix == ".json")


def _write(file: Path, login: Login) -> None:
    write_durably(file, json.dumps({**login.parts, "uri": login.uri}), mode=0o600)


def _demands_tls(file: Path) -> bool:
    return str((read_json(file) or {}).get("uri")).endswith(DEMAND_TLS)


def _read(file: Path) -> tuple[Tenant, str]:
    # The version comes first: a password that is newer than its version is only applied twice.
    found = file.stat()
    content = read_json(file) or {}
    name, password = content.get("dbname"), content.get("password")
    if not isinstance(name, str) or not isinstance(password, str):
        raise FileDamaged(f"{file} needs the texts dbname and password: write them, or remove the file")
    tenant = Tenant("", file.stem, name, f"{found.st_ino}/{found.st_ctime_ns}")
    return tenant, read_password(password.encode(errors="replace"), f"password in {file}")
