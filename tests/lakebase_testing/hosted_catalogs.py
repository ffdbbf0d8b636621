"""Stand-ins on loopback for the REST catalogs of Glue, S3 Tables and Lakekeeper, with the rules that they publish.

Sources: Amazon's pages "Glue REST APIs for Apache Iceberg specifications", "Accessing tables using the Amazon S3 Tables Iceberg
REST endpoint" and on Signature Version 4; Lakekeeper's `server/commit_tables.rs` and `server/tables/create_table.rs`.
"""

import hmac
import json
import re
import threading
import uuid
from collections.abc import Generator
from contextlib import contextmanager
from email.message import Message
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, Literal
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from pyiceberg.catalog.rest import CreateTableRequest
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.table import CommitTableRequest, update
from pyiceberg.table.metadata import TableMetadata, new_table_metadata

Service = Literal["glue", "s3tables", "lakekeeper"]

KEYS = {
    "AWS_ACCESS_KEY_ID": "AKIDSTANDIN",
    "AWS_SECRET_ACCESS_KEY": "hush-key",
    "AWS_SESSION_TOKEN": "hush-session",
    "AWS_REGION": "us-east-1",
}
_WAREHOUSES = {"glue": "111122223333", "s3tables": "arn:aws:s3tables:us-east-1:111122223333:bucket/lake"}
_SIGNED = re.compile(r"AWS4-HMAC-SHA256 Credential=(\w+)/(\d{8})/\S+, SignedHeaders=(\S+), Signature=(\w+)")


class _Refused(Exception):
    def __init__(self, status: int, message: str) -> None:
        self.status, self.message = status, message


class HostedCatalog(ThreadingHTTPServer):
    """One catalog. For S3 Tables it also serves the buckets of the tables."""

    def __init__(self, service: Service, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.service, self._directory = service, directory
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.refuses_commits = False
        self.files: dict[str, str] = {}
        """By the name of each table that readers find: a copy of its metadata."""
        self._tables: dict[str, TableMetadata] = {}
        self._namespaces: set[str] = set()
        self._objects: dict[str, bytes] = {}
        self._prefix = {"glue": f"catalogs/{_WAREHOUSES['glue']}", "s3tables": quote(_WAREHOUSES["s3tables"], "")}.get(
            service, str(uuid.uuid4())
        )

    @property
    def properties(self) -> dict[str, str]:
        """Those that the guide gives for this catalog, with its address."""
        signing = {"rest.sigv4-enabled": "true", "rest.signing-name": self.service, "rest.signing-region": "us-east-1"}
        own = {"uri": f"{self.endpoint}/iceberg", "warehouse": _WAREHOUSES.get(self.service, "lake")}
        return own | signing if self.service in _WAREHOUSES else own

    def answer_catalog(self, method: str, target: str, headers: Message, body: bytes) -> object:
        """Returns the answer as JSON. Raises: _Refused."""
        if self.service in _WAREHOUSES:
            _check_signature(self.service, method, target, headers, body)
        path = urlsplit(target).path.removeprefix("/iceberg/v1/")
        match method, path.removeprefix(f"{self._prefix}/").split("/"):
            case "GET", ["config"]:
                return {"defaults": {"prefix": self._prefix}, "overrides": {}}
            case "POST", ["namespaces"]:
                if (name := json.loads(body)["namespace"][0]) in self._namespaces:
                    raise _Refused(409, "the namespace exists")
                self._namespaces.add(name)
                return json.loads(body)
            case "POST", ["namespaces", namespace, "tables"] if namespace in self._namespaces:
                return self._create(CreateTableRequest.model_validate({"location": None, **json.loads(body)}))
            case "POST", ["namespaces", _, "tables", name] if name in self._tables:
                return self._commit(name, CommitTableRequest.model_validate_json(body))
            case "GET", ["namespaces", _, "tables", name] if self._folded(unquote(name)) in self.files:
                return self._shown(self._folded(unquote(name)))
            case _:
                raise _Refused(404, "there is no such table")

    def answer_bucket(self, method: str, target: str, body: bytes) -> bytes:
        """Returns the object. A table's bucket has operations only for reading and writing one. Raises: _Refused."""
        if method == "PUT":
            self._objects[target] = body
            return b""
        if method not in ("GET", "HEAD") or "?" in target:
            raise _Refused(405, "MethodNotAllowed")
        if target not in self._objects:
            raise _Refused(404, "NoSuchKey")
        return self._objects[target]

    def _folded(self, name: str) -> str:
        return name.lower() if self.service == "glue" else name

    def _create(self, request: CreateTableRequest) -> object:
        name, location = self._folded(request.name), request.location
        if request.stage_create and self.service != "lakekeeper":
            raise _Refused(400, "Stage create is not supported")
        if name in self.files:
            raise _Refused(409, "the table exists")
        if self.service == "s3tables":
            if location or not re.fullmatch("[0-9a-z_]+", name):
                raise _Refused(400, "a table has a name of [0-9a-z_], and the location that the service gives it")
            location = f"s3://{uuid.uuid4().hex}--table-s3"
        if location is None:
            raise _Refused(400, "Location information cannot be null while creating an iceberg table")
        directory = Path(location.removeprefix("file://"))
        if self.service == "lakekeeper" and any(it.is_file() for it in directory.rglob("*")):
            raise _Refused(400, "Unexpected files in location, tabular locations have to be empty")
        assert request.partition_spec is not None
        assert request.write_order is not None
        self._tables[name] = new_table_metadata(
            request.table_schema, request.partition_spec, request.write_order, location, dict(request.properties)
        )
        return {"metadata": self._json(name)} if request.stage_create else self._publish(name)

    def _commit(self, name: str, request: CommitTableRequest) -> object:
        metadata = self._tables[name]
        if self.refuses_commits:
            raise _Refused(403, "no permission to update the table")
        try:
            for requirement in request.requirements:
                requirement.validate(metadata if name in self.files else None)
        except CommitFailedException as error:
            raise _Refused(409, str(error)) from error
        added = metadata.current_schema_id
        for change in request.updates:
            match change:
                case update.AssignUUIDUpdate() if change.uuid != metadata.table_uuid:
                    raise _Refused(400, "Cannot assign a new UUID")
                case update.SetLocationUpdate() if change.location != metadata.location:
                    raise _Refused(400, "Cannot change table location")
                case update.AddSchemaUpdate():
                    # A server chooses the ID, and takes that of an equal schema.
                    added = next(
                        (it.schema_id for it in metadata.schemas if it == change.schema_), len(metadata.schemas)
                    )
                    schemas = [*metadata.schemas, change.schema_.model_copy(update={"schema_id": added})]
                    last = max(metadata.last_column_id, change.schema_.highest_field_id)
                    schemas = schemas if added == len(metadata.schemas) else metadata.schemas
                    metadata = metadata.model_copy(update={"schemas": schemas, "last_column_id": last})
                case update.SetCurrentSchemaUpdate() if change.schema_id == -1:
                    metadata = metadata.model_copy(update={"current_schema_id": added})
                case (
                    update.AddPartitionSpecUpdate()
                    | update.SetDefaultSpecUpdate()
                    | update.AddSortOrderUpdate()
                    | update.SetDefaultSortOrderUpdate()
                ):
                    assert name not in self.files, "only a staged table gets again what it has"
                case _:
                    metadata = update.update_table_metadata(metadata, (change,))
        self._tables[name] = metadata
        return self._publish(name)

    def _publish(self, name: str) -> object:
        file = self._directory / "catalog" / name / "metadata" / f"{uuid.uuid4()}.metadata.json"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(self._tables[name].model_dump_json())
        self.files[name] = str(file)
        return self._shown(name)

    def _shown(self, name: str) -> object:
        return {"metadata-location": f"file://{self.files[name]}", "metadata": self._json(name)}

    def _json(self, name: str) -> Any:
        return json.loads(self._tables[name].model_dump_json())


@contextmanager
def hosted_catalog(service: Service, directory: Path) -> Generator[HostedCatalog]:
    """Runs a catalog that keeps its metadata in this directory."""
    with HostedCatalog(service, directory) as catalog:
        threading.Thread(target=catalog.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield catalog
        finally:
            catalog.shutdown()


def _check_signature(service: str, method: str, target: str, headers: Message, body: bytes) -> None:
    """Computes it without botocore, which signs for the mirror."""
    if (found := _SIGNED.fullmatch(headers.get("Authorization", ""))) is None:
        raise _Refused(403, "Missing Authentication Token")
    key_id, day, names, signature = found.groups()
    url, scope = urlsplit(target), (day, KEYS["AWS_REGION"], service, "aws4_request")
    query = "&".join(sorted(f"{quote(name, '')}={quote(text, '')}" for name, text in parse_qsl(url.query)))
    lines = "".join(f"{name}:{' '.join(headers[name].split())}\n" for name in names.split(";"))
    # All services but S3 encode the path a second time.
    canonical = "\n".join((method, quote(url.path), query, lines, names, sha256(body).hexdigest()))
    text = "\n".join(
        ("AWS4-HMAC-SHA256", headers["X-Amz-Date"], "/".join(scope), sha256(canonical.encode()).hexdigest())
    )
    key = f"AWS4{KEYS['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in (*scope, text):
        key = hmac.digest(key, part.encode(), "sha256")
    unsigned = {it.lower() for it in headers if it.lower().startswith("x-amz-")} - set(names.split(";"))
    login = key_id, headers["X-Amz-Security-Token"]
    if unsigned or key.hex() != signature or login != (KEYS["AWS_ACCESS_KEY_ID"], KEYS["AWS_SESSION_TOKEN"]):
        token = f"x-amz-security-token:{login[1]}"
        raise _Refused(403, f"The request signature we calculated does not match. It should have had {token}")


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        assert isinstance(self.server, HostedCatalog)
        sent, status, headers = self.rfile.read(int(self.headers.get("Content-Length", 0))), 200, {"ETag": '"1"'}
        try:
            if self.path.startswith("/iceberg/"):
                body = json.dumps(self.server.answer_catalog(self.command, self.path, self.headers, sent)).encode()
            else:
                body = self.server.answer_bucket(self.command, self.path, sent)
        except _Refused as refusal:
            error = {"message": refusal.message, "type": "Refused", "code": (status := refusal.status)}
            body = json.dumps({"error": error}).encode()
        if status == 200 and (wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))):
            status, headers["Content-Range"] = 206, f"bytes {wanted[1]}-{wanted[2]}/{len(body)}"
            body = body[int(wanted[1]) : int(wanted[2]) + 1]
        self.send_response_only(status)
        for name, text in {
            **headers,
            "Content-Length": str(len(body)),
            "Last-Modified": self.date_time_string(),
        }.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_POST(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        self.do_GET()

    def do_DELETE(self) -> None:
        self.do_GET()
