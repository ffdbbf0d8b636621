"""A database login, and the connection strings made from it."""

import json
import secrets
from dataclasses import asdict, dataclass, replace
from urllib.parse import quote

from lakebase_operator.addresses import DEMAND_TLS, join_address

_PASSWORD_BYTES = 24


@dataclass(frozen=True)
class Login:
    """A user of the database with its password, and where it connects."""

    host: str
    port: int
    user: str
    password: str
    dbname: str
    requires_tls: bool = False

    def at(self, port: int) -> Login:
        """Returns the same login at another port."""
        return replace(self, port=port)

    @property
    def parts(self) -> dict[str, str | int]:
        """The address and the credentials, by libpq's names."""
        return {name: value for name, value in asdict(self).items() if name != "requires_tls"}

    @property
    def uri(self) -> str:
        """The connection URI, for libpq and most drivers."""
        credentials = f"{_quoted(self.user)}:{_quoted(self.password)}@" if self.user else ""
        return f"postgresql://{credentials}{self._place}" + (DEMAND_TLS if self.requires_tls else "")

    @property
    def json(self) -> str:
        """The parts and the URI as a JSON object."""
        return json.dumps({**self.parts, "uri": self.uri}, indent=2)

    @property
    def jdbc_uri(self) -> str:
        """The connection URI for JDBC."""
        tls = "&sslmode=require" if self.requires_tls else ""
        return f"jdbc:postgresql://{self._place}?user={_quoted(self.user)}&password={_quoted(self.password)}{tls}"

    @property
    def pgpass(self) -> str:
        """A line of libpq's password file."""
        parts = (self.host, str(self.port), self.dbname, self.user, self.password)
        return ":".join(part.replace("\\", "\\\\").replace(":", "\\:") for part in parts) + "\n"

    @property
    def _place(self) -> str:
        return f"{join_address(self.host, self.port)}/{_quoted(self.dbname)}"


def _quoted(part: str) -> str:
    # By default, `quote` does not escape slashes, and a slash would end this part of the address.
    return quote(part, safe="")


def draw_password() -> str:
    """Returns a random password."""
    return secrets.token_urlsafe(_PASSWORD_BYTES)
