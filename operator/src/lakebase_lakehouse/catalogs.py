"""Records and swaps a table's current metadata: in a REST catalog, or in numbered files beside the table."""

import io
import re
import time
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from typing import Any, Protocol

from pydantic import ValidationError
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.rest.auth import AuthManager, NoopAuthManager
from pyiceberg.exceptions import (
    CommitFailedException,
    ForbiddenError,
    NoSuchNamespaceError,
    NoSuchTableError,
    RESTError,
)
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata, TableMetadataUtil, TableMetadataV1
from pyiceberg.table.update import TableRequirement, TableUpdate, update_table_metadata
from pyiceberg.types import BooleanType, NestedField
from requests import RequestException, Session

from lakebase_lakehouse.history import with_stand_ins, without_stand_ins
from lakebase_lakehouse.store import Store

Key = tuple[str, str]
"""A table's namespace and name."""

VERSIONS_KEPT = 20
_VERSION = re.compile(r"/v(\d+)\.metadata\.json$")
_PLAIN = re.compile(r"[A-Za-z0-9][A-Za-z0-9_]*")
_ATTEMPTS_MAX = 3
_REQUEST_SECONDS = 30
_MESSAGE_CHARACTERS = 400
_OAUTH_CODE = re.compile(r"invalid_(request|client|grant|scope)|unauthorized_client|unsupported_grant_type")
"""RFC 6749, section 5.2."""
_SET_SECRET = (
    "set a valid `token`, or a `credential` as CLIENT_ID:SECRET, in the Secret of spec.lakehouse.catalog.credentials and delete "
    "the mirror's pod; on one machine, set LAKEHOUSE_CATALOG_TOKEN or LAKEHOUSE_CATALOG_CREDENTIAL and run `down` and `up`"
)
_CHECK_ENDPOINT = "check `oauth2-server-uri` and `scope` in spec.lakehouse.catalog.properties"
_SET_KEYS = (
    "check `rest.signing-name` and `rest.signing-region` in spec.lakehouse.catalog.properties, and the permissions of the "
    "mirror's AWS keys or role"
)
_REFUSALS = {400, 401, 403, 404, 406, 419, 422, 501}
_NO_ROWS_YET = Schema(NestedField(1, "_lakebase_first_copy_is_not_complete", BooleanType()))
"""The first schema in a REST catalog, which would choose other IDs for the real fields. A query of those fails meanwhile."""


class CatalogFailed(Exception):
    """A REST catalog has not carried out a request, or has not said so. The text has no secret."""


class CatalogRefused(CatalogFailed):
    """The request has certainly had no effect."""


@dataclass(frozen=True)
class Loaded:
    """A version of a table's metadata."""

    metadata: TableMetadata
    location: str
    """Empty for a staged table, which no reader finds before its first commit."""


class Catalog(Protocol):
    """What the mirror needs of a catalog. After any error but a refusal, a commit may have happened."""

    def load(self, key: Key) -> Loaded | None:
        """Returns the current metadata; None if there is no such table."""
        ...

    def create(self, key: Key, properties: Mapping[str, str], *, staged: bool) -> Loaded | None:
        """Makes a table without snapshots; None if the first commit does that. Raises: CatalogFailed."""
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
        loaded = Loaded(without_stand_ins(TableMetadataUtil.parse_raw(self._store.get(location).decode())), location)
        hint = b""
        with suppress(FileNotFoundError):
            hint = self._store.get(self._hint(key))
        if hint != str(versions[-1]).encode():
            # The last writer ended between its commit and the hint.
            self._write_hint(key, versions[-1])
        return loaded

    def create(self, key: Key, properties: Mapping[str, str], *, staged: bool) -> Loaded | None:
        return None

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
            text = with_stand_ins(metadata).model_dump_json()
            is_new = self._store.put(location, io.BytesIO(text.encode()), if_absent=True)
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


class _RestClient(RestCatalog):
    def _create_legacy_oauth2_auth_manager(self, session: Session) -> AuthManager:
        """Gets each new session before its first request, for whose answer pyiceberg would wait for ever."""
        # In the same session, the request for a new token would bear the expired one.
        token_session = copy(session)
        for it in (session, token_session):
            it.request = partial(it.request, timeout=_REQUEST_SECONDS)  # pyright: ignore[reportAttributeAccessIssue]  # It passes keywords.
        if self.properties.keys().isdisjoint(("token", "credential")):
            # pyiceberg would send `Bearer None`.
            return NoopAuthManager()
        return super()._create_legacy_oauth2_auth_manager(token_session)

    def _init_sigv4(self, session: Session) -> None:
        super()._init_sigv4(session)
        adapter: Any = session.get_adapter(self.uri)
        if adapter._boto_session.get_credentials() is None:
            raise CatalogFailed(
                "the catalog wants signed requests: give the mirror AWS keys or a role in spec.lakehouse.to"
            )


class Rest:
    """A REST catalog. It is first contacted when it is needed. Its requests may raise CatalogFailed."""

    def __init__(self, store: Store, properties: Mapping[str, str]) -> None:
        self._store = store
        # The mirror has keys of its own, and asks for none. A later round repeats a request that fails.
        self._properties = {"header.X-Iceberg-Access-Delegation": "", "rest.sigv4.max-retries": "0", **properties}
        self._client: RestCatalog | None = None
        self._problem, self._connect_at = "", 0.0

    def load(self, key: Key) -> Loaded | None:
        if self._properties.get("rest.signing-name") == "glue" and any(it != it.lower() for it in key):
            # Two tables of PostgreSQL would take turns in one of Glue.
            raise CatalogFailed("Glue has no capitals in names: rename the table, or name it in spec.lakehouse.exclude")
        try:
            with self._connected() as client:
                table = client.load_table(key)
        except NoSuchTableError, NoSuchNamespaceError:
            return None
        return Loaded(table.metadata, table.metadata_location)

    def create(self, key: Key, properties: Mapping[str, str], *, staged: bool) -> Loaded | None:
        # S3 Tables chooses the place itself, also behind Glue's endpoint.
        is_placed = re.search(r":s3tables(:|catalog/)", self._properties.get("warehouse", ""))
        location, properties = (
            None if is_placed else location_of(self._store, key),
            {"format-version": "2", **properties},
        )
        with self._connected() as client:
            client.create_namespace_if_not_exists(key[:1])
            if staged:
                transaction = client.create_table_transaction(key, _NO_ROWS_YET, location, properties=properties)
                return Loaded(transaction.table_metadata, "")
            table = client.create_table(key, _NO_ROWS_YET, location, properties=properties)
        return Loaded(table.metadata, table.metadata_location)

    def commit(
        self, key: Key, base: Loaded | None, needed: Sequence[TableRequirement], updates: Sequence[TableUpdate]
    ) -> Loaded:
        assert base is not None, "`create` comes first"
        with self._connected() as client:
            table = Table(key, base.metadata, base.location, self._store, client)
            answer = client.commit_table(table, tuple(needed), tuple(updates))
        return Loaded(answer.metadata, answer.metadata_location)

    def forget_old_versions(self, key: Key) -> None:
        """The server does, by the table's properties."""

    @contextmanager
    def _connected(self) -> Generator[RestCatalog]:
        if not re.fullmatch(r"[ -~]*", self._properties.get("token", "")):
            # The error of http.client would quote the token.
            raise CatalogFailed(f"the catalog's token has a line break or another invalid character: {_SET_SECRET}")
        if (began_at := time.monotonic()) < self._connect_at:
            raise CatalogFailed(self._problem)
        try:
            self._client = self._client or _RestClient("lakehouse", **self._properties)
            yield self._client
        except (RESTError, RequestException, ValidationError, NotImplementedError) as error:
            if self._client is None:
                # A pause as long as the attempt, so that a round does not wait for one timeout per table.
                self._connect_at = time.monotonic() + (time.monotonic() - began_at)
            # The next client gets a new token. pyiceberg asks for one only after the statuses 401 and 419.
            self._client, self._problem = None, _described(error)
            answer = error.__cause__.response if isinstance(error.__cause__, RequestException) else None
            is_refused = answer is not None and answer.status_code in _REFUSALS
            raise (CatalogRefused if is_refused else CatalogFailed)(self._problem) from None


def _described(error: Exception) -> str:
    """Returns the cause and the remedy. A server may quote a secret, so the text of a refused login is left out."""
    failed = error.__cause__ if isinstance(error, RESTError | NotImplementedError) else error
    if not isinstance(failed, RequestException):
        if isinstance(error, ValidationError) and error.title == "TokenResponse":
            return f"the catalog's token endpoint answers without a token: {_CHECK_ENDPOINT}"
        what = error.title if isinstance(error, ValidationError) else "answer"
        return f"the catalog has sent an invalid {what}: check spec.lakehouse.catalog.url"
    request, answer = failed.request, failed.response
    is_for_token = request is not None and "urlencoded" in str(request.headers.get("Content-type"))
    if answer is None:
        cause: BaseException = failed
        while cause.__context__ is not None:
            cause = cause.__context__
        if is_for_token:
            return f"the catalog's token endpoint does not answer ({cause}): {_CHECK_ENDPOINT}"
        return f"the catalog of spec.lakehouse.catalog.url does not answer: {cause}"
    status = answer.status_code
    if is_for_token:
        code = found[0] if (found := _OAUTH_CODE.search(answer.text)) else f"HTTP {status}"
        if status in {400, 401, 403} and code != "invalid_scope":
            return f"the catalog's token endpoint refuses the credential ({code}): {_SET_SECRET}"
        return f"the catalog's token endpoint gives no token ({code}): {_CHECK_ENDPOINT}"
    token = str(answer.request.headers.get("Authorization", "")).removeprefix("Bearer ")
    if token.startswith("AWS4-") and status in {401, 403}:
        # Amazon's answer to a wrong signature quotes the signed headers, among which is the session's token.
        text = str(error).replace(str(answer.request.headers.get("X-Amz-Security-Token", token)), "…")
        return f"the catalog refuses the signed request ({' '.join(text.split())[:_MESSAGE_CHARACTERS]}): {_SET_KEYS}"
    if status in {401, 419}:
        return f"the catalog {'refuses the' if token else 'needs a'} token (HTTP {status}): {_SET_SECRET}"
    text = " ".join((str(error).replace(token, "…") if token else str(error)).split())[:_MESSAGE_CHARACTERS]
    advice = ": check the mirror's token, and its privileges there" if isinstance(error, ForbiddenError) else ""
    return f"the catalog answers HTTP {status} ({text}){advice}"


def _version_of(location: str) -> int:
    return int(found[1]) if (found := _VERSION.search(location)) else 0
