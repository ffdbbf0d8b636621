"""Records and swaps a table's current metadata: in a REST catalog, or in numbered files beside the table."""

import io
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from hashlib import sha256
from typing import Protocol

from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import CommitFailedException, NoSuchNamespaceError, NoSuchTableError
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata, TableMetadataUtil, TableMetadataV1
from pyiceberg.table.update import AddSchemaUpdate, TableRequirement, TableUpdate, update_table_metadata
from requests import Session

from lakebase_lakehouse.store import Store

Key = tuple[str, str]
"""A table's namespace and name."""

VERSIONS_KEPT = 20
_VERSION = re.compile(r"/v(\d+)\.metadata\.json$")
_PLAIN = re.compile(r"[A-Za-z0-9][A-Za-z0-9_]*")
_ATTEMPTS_MAX = 3
_REQUEST_SECONDS = 30


@dataclass(frozen=True)
class Loaded:
    """A version of a table's metadata."""

    metadata: TableMetadata
    location: str


class Catalog(Protocol):
    """What the mirror needs of a catalog. After any error but a refusal, a commit may have happened."""

    def load(self, key: Key) -> Loaded | None:
        """Returns the current metadata; None if there is no such table."""
        ...

    def commit(
        self, key: Key, base: Loaded | None, needed: Sequence[TableRequirement], updates: Sequence[TableUpdate]
    ) -> Loaded:
        """Changes a table; without `base`, creates it. Raises: CommitFailedException if a requirement is not met."""
        ...

    def forget_old_versions(self, key: Key) -> None:
        """Removes old files of metadata, unless a server does that."""


def location_of(store: Store, key: Key) -> str:
    """Returns the directory of a new table. Readers disagree on escapes in locations, so a name that needs some is replaced."""

    def plain(name: str) -> str:
        short = re.sub(r"[^A-Za-z0-9_]", "_", name)
        return name if _PLAIN.fullmatch(name) else f"{short}-{sha256(name.encode()).hexdigest()[:12]}"

    return "/".join((store.url, *map(plain, key)))


class VersionFiles:
    """The "file system tables" of Iceberg's specification, with a conditional write in place of the rename."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def load(self, key: Key) -> Loaded | None:
        if not (versions := self._versions(key)):
            return None
        location = self._file(key, versions[-1])
        loaded = Loaded(TableMetadataUtil.parse_raw(self._store.get(location).decode()), location)
        hint = b""
        with suppress(FileNotFoundError):
            hint = self._store.get(self._hint(key))
        if hint != str(versions[-1]).encode():
            # The last writer ended between its commit and the hint.
            self._write_hint(key, versions[-1])
        return loaded

    def commit(
        self, key: Key, base: Loaded | None, needed: Sequence[TableRequirement], updates: Sequence[TableUpdate]
    ) -> Loaded:
        for _ in range(_ATTEMPTS_MAX):
            for requirement in needed:
                requirement.validate(base.metadata if base else None)
            empty = TableMetadataV1.model_construct(location="", last_column_id=-1, schema=Schema())
            before, last = (base.metadata, base.location) if base else (empty, None)
            metadata = update_table_metadata(before, tuple(updates), base is None, last)
            version = _version_of(last or "") + 1
            location = self._file(key, version)
            is_new = self._store.put(location, io.BytesIO(metadata.model_dump_json().encode()), if_absent=True)
            # A writer that stood still for long may have created a version again. Old ones are removed in their order.
            if is_new and (self._store.new_input(last).exists() if last else self._versions(key) == [version]):
                self._write_hint(key, version)
                return Loaded(metadata, location)
            if is_new:
                self._store.delete(location)
            base = self.load(key)
        raise CommitFailedException(f"other commits came first {_ATTEMPTS_MAX} times")

    def forget_old_versions(self, key: Key) -> None:
        for version in self._versions(key)[:-VERSIONS_KEPT]:
            self._store.delete(self._file(key, version))

    def _versions(self, key: Key) -> list[int]:
        return sorted(filter(None, map(_version_of, self._store.names(f"{location_of(self._store, key)}/metadata"))))

    def _file(self, key: Key, version: int) -> str:
        return f"{location_of(self._store, key)}/metadata/v{version}.metadata.json"

    def _hint(self, key: Key) -> str:
        return f"{location_of(self._store, key)}/metadata/version-hint.text"

    def _write_hint(self, key: Key, version: int) -> None:
        self._store.put(self._hint(key), io.BytesIO(str(version).encode()))


class _RestWithTimeout(RestCatalog):
    def _create_session(self) -> Session:
        """pyiceberg would wait for ever."""
        session = super()._create_session()
        session.request = partial(session.request, timeout=_REQUEST_SECONDS)  # pyright: ignore[reportAttributeAccessIssue]  # It passes keywords.
        return session


class Rest:
    """A REST catalog. It is first contacted when it is needed."""

    def __init__(self, store: Store, properties: Mapping[str, str]) -> None:
        self._store = store
        # The mirror has keys of its own, and asks for none.
        self._properties = {"header.X-Iceberg-Access-Delegation": "", **properties}

    @cached_property
    def _client(self) -> RestCatalog:
        return _RestWithTimeout("lakehouse", **self._properties)

    def load(self, key: Key) -> Loaded | None:
        try:
            table = self._client.load_table(key)
        except (NoSuchTableError, NoSuchNamespaceError):
            return None
        return Loaded(table.metadata, table.metadata_location)

    def commit(
        self, key: Key, base: Loaded | None, needed: Sequence[TableRequirement], updates: Sequence[TableUpdate]
    ) -> Loaded:
        if base is None:
            # Staged, so that no reader finds the table without its rows.
            schema = next(update.schema_ for update in updates if isinstance(update, AddSchemaUpdate))
            self._client.create_namespace_if_not_exists(key[:1])
            staged = self._client.create_table_transaction(key, schema, location_of(self._store, key))
            base = Loaded(staged.table_metadata, "")
        table = Table(key, base.metadata, base.location, self._store, self._client)
        answer = self._client.commit_table(table, tuple(needed), tuple(updates))
        return Loaded(answer.metadata, answer.metadata_location)

    def forget_old_versions(self, key: Key) -> None:
        """The server does, by the table's properties."""


def _version_of(location: str) -> int:
    return int(found[1]) if (found := _VERSION.search(location)) else 0
