"""door.toml, which `resources/pooler_config.py` renders.

Unknown keys are ignored: the operator may be newer than a pooler's image.
"""

import ssl
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from pydantic import BeforeValidator, TypeAdapter

from lakebase_operator.addresses import split_address


class ConfigInvalid(Exception):
    """The file is no configuration of a proxy."""


def _split(address: object) -> tuple[str, str]:
    return split_address(str(address))


Address = Annotated[tuple[str, int], BeforeValidator(_split)]


@dataclass(frozen=True)
class Listen:
    """The agent's ports. A pooler on one machine has no proxy of its own, and so none of the last three."""

    admin: Address
    metrics: Address
    read_write: Address | None = None
    read_only: Address | None = None
    branches: Address | None = None
    """For a lakebase's proxy: the first of the ports that it opens for branches."""


@dataclass(frozen=True)
class Tls:
    """The member's certificate."""

    ca: Path
    certificate: Path
    key: Path

    def contents(self) -> tuple[bytes, ...]:
        """Returns what the files hold now. Raises: OSError."""
        return tuple(path.read_bytes() for path in (self.ca, self.certificate, self.key))

    def context(self, *, is_mutual: bool) -> ssl.SSLContext:
        """Returns a server's context. Raises: OSError if the files cannot be used."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, self.key)
        if is_mutual:
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            context.verify_mode = ssl.CERT_REQUIRED
            # A resumed session would outlive the authority that vouched for it.
            context.num_tickets = 0
            context.load_verify_locations(self.ca)
        return context


@dataclass(frozen=True)
class PoolerConfig:
    """How PgBouncer runs. `pgbouncer.ini` and `pg_hba.conf` lie beside door.toml."""

    user: str = ""
    """The system user, if the agent is root."""
    password_file: str = ""
    """Has the password of the pooler's role. Empty: the role logs in with the member's certificate."""
    reads: bool = False
    """A second PgBouncer leads to the read replicas."""


@dataclass(frozen=True)
class Config:
    """The whole file. It is read once."""

    cluster: str
    """UUID of the lakebase, which the operator's certificate must name."""
    title: str
    data_dir: Path
    wait_seconds: float
    listen: Listen
    tls: Tls
    pooler: PoolerConfig | None = None


def read_config(path: Path) -> Config:
    """Raises: OSError, ConfigInvalid."""
    try:
        return TypeAdapter(Config).validate_python(tomllib.loads(path.read_text()))
    except ValueError as error:
        raise ConfigInvalid(f"{path}: {error}") from error
