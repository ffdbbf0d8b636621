"""`Manifest`, everything that a member is started with, and the functions that write its TOML."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from hashlib import sha256

from lakebase_operator.api.members import Compute, PageServerShard, Safekeeper
from lakebase_operator.api.survival import Apart
from lakebase_operator.resources.encryption import kms_variables
from lakebase_operator.resources.render_cache import cached_for_each_member
from lakebase_operator.resources.site import Place, Port, Role

Value = str | int | bool
"""A value in a configuration file."""

_BARE = re.compile(r"[A-Za-z0-9_-]+")
_PLAIN = re.compile(r"[ !#-\[\]-~]*")
"""A text that needs no escapes: printable ASCII without quotation marks and backslashes."""

DIGEST_CHARACTERS = 16
"""64 bits: enough to tell versions of one file from each other."""


@dataclass(frozen=True)
class Manifest:
    """What a member is started with."""

    name: str
    role: Role
    place: Place
    cluster: str
    """UUID of the lakebase, for the member's certificate."""
    resource: Safekeeper | PageServerShard | Compute | None
    """The member's read-only custom resource; None for the members without state. The local platform ignores it."""
    files: Mapping[str, str]
    """Contents of the member's files by name, all for one directory. The first is the configuration file."""
    labels: Mapping[str, str]
    """The member's identity and grant. The platform stores and reports them, so that a lost status can be rebuilt."""
    revision: str
    """Digest of the parts of the files whose change needs a restart."""
    digest: str
    """Digest of all files. If only this digest changes, the files are written again without a restart."""
    apart: Apart | None = None
    """The member waits for a node or a zone with few enough members of its role. The local platform ignores this."""
    branch: str = ""
    """For a member of a Branch: the UUID that its certificate is confined to. Empty: the whole lakebase."""
    reads_backup: bool = False
    """The member needs the keys to the `backup_store` of its role. `revision` changes with this, and with them."""
    kms_key: str | None = None
    """For a member that writes to object storage: `spec.objectStorage.kmsKey`. `revision` changes with it."""
    has_tls: bool = False
    """For a compute: PostgreSQL reads the member's key, even if the spec no longer needs TLS."""
    more_disk_bytes: int = 0
    """For a compute: the room that its disk needs beside the cache; negative under a limit below the cache. The local platform
    ignores this.
    """
    requests: tuple[int, int] | None = None
    """For a compute with `autoscale`: the thousandths of a processor and the bytes that a new pod requests; None for `min`."""
    postgres_major: int = 0
    """For a compute: chooses the images of its extensions. The local platform ignores this."""
    unsized_config: str = ""
    """For a compute with settings that are derived from its memory: the configuration file without them."""

    def unsized(self) -> Manifest:
        """Returns the manifest for a pod that has other memory than declared."""
        if not self.unsized_config:
            return self
        files = {**self.files, next(iter(self.files)): self.unsized_config}
        return replace(self, files=files, digest=digest(*files.values()))

    @property
    def variables(self) -> dict[str, str]:
        """What the member's environment needs on every platform."""
        # glibc keeps the free top of each thread's arena, which is most of the memory of an idle branch's page server.
        arenas = {"MALLOC_ARENA_MAX": "1"} if self.branch and self.role is Role.PAGE_SERVER else {}
        return arenas | kms_variables(self.kms_key)


def digest(*texts: str) -> str:
    """Returns a short hash of the texts."""
    return sha256("\0".join(texts).encode()).hexdigest()[:DIGEST_CHARACTERS]


def table(entries: Mapping[str, Value], header: str = "") -> str:
    """Returns one table of a TOML file. `header` is like `[listen]` or `[[safekeepers]]`; empty for the top level."""
    lines = [header] if header else []
    lines += [_line(key, value) for key, value in entries.items()]
    return "\n".join(lines) + "\n"


def tables(header: str, rows: Sequence[Mapping[str, Value]]) -> str:
    """Returns an array of tables."""
    return "\n".join(table(row, f"[[{header}]]") for row in rows)


@cached_for_each_member
def listen(place: Place, *ports: Port) -> str:
    """Returns the `[listen]` table of a member of the engine: these ports, and those that every member has."""
    return table({port.value: place.listen(port) for port in (*ports, Port.ADMIN, Port.METRICS)}, "[listen]")


@cached_for_each_member
def tls(place: Place) -> str:
    """Returns the `[tls]` table, which every member has."""
    return table(
        {"mode": "required", "ca": place.authority, "certificate": place.certificate, "key": place.key}, "[tls]"
    )


@lru_cache(maxsize=4096, typed=True)  # Every plan renders all files.
def _line(key: str, value: Value) -> str:
    return f"{_key(key)} = {_value(value)}"


def _key(key: str) -> str:
    return key if _BARE.fullmatch(key) else json.dumps(key)


def _value(value: Value) -> str:
    """Writes a TOML value in JSON's syntax, which TOML shares. Plain texts skip `json`, because every plan renders all files."""
    if not isinstance(value, str):
        return str(value).lower()
    if _PLAIN.fullmatch(value):
        return f'"{value}"'
    # JSON leaves DEL unescaped, but TOML forbids it: the member could not read its file.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", r"\u007f")
