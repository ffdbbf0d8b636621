"""Each kind of request of the engine, beside what the cloud's own client sends for the same job.

No cloud can run here, so a difference from its own client is where a refusal would hide. `EXPLAINED` gives the reason for each.
"""

import base64
import hashlib
import json
import os
import subprocess
import uuid
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, cast
from urllib.parse import unquote, urlsplit

import pytest
from azure.storage import blob as azure_sdk
from google.cloud import storage as google_sdk
from google.oauth2 import credentials as google_credentials

from lakebase_testing.backups import lakebase
from lakebase_testing.cloud_bucket import CloudBucket
from lakebase_testing.http_proxy import Answer, Request, Service, serving, upstream
from lakebase_testing.ports import free_port
from lakebase_testing.postgres import stopped_database
from lakebase_testing.s3 import SCRIPT, amazons_client, s3_url

Kinds = dict[str, set[str]]
"""The names of the headers and, behind a `?`, of the parameters, for each kind of request."""

# What HTTP libraries add by themselves.
TRANSPORT = {"host", "user-agent", "accept", "accept-encoding", "connection", "content-length"}
# `+` marks what only the engine sends, and `-` what only the cloud's client sends.
EXPLAINED = {
    "s3": {
        "-amz-sdk-invocation-id -amz-sdk-request": "They count the client's retries, for Amazon's statistics.",
        "+content-md5 -x-amz-checksum-crc32 -x-amz-sdk-checksum-algorithm": "Amazon takes both; some other stores only MD5.",
        "+x-amz-checksum-sha256 +content-type": "A deletion has both checksums, and says that its body is XML.",
        "-x-amz-checksum-mode": "The engine checks what it reads by the checksums within its objects.",
        "-expect": "The engine asks whether a large object exists before it sends it.",
        "-?encoding-type": "It is for keys with control characters, which the engine's keys do not have.",
    },
    "az": {
        "+date -x-ms-date +range -x-ms-range": "Azure's reference allows either header of each pair.",
        "-x-ms-client-request-id": "It only names a request in Azure's logs.",
        "-content-type": "The client sends Azure's default, application/octet-stream.",
    },
    "gs": {
        "+?list-type -?alt -?prettyPrint -?projection -?uploadType -content-type -x-upload-content-type": (
            "The engine uses Google's XML API, and the client its JSON API."
        ),
        "+x-goog-if-generation-match -?ifGenerationMatch": "The same condition in the two APIs.",
        "+content-md5": "The client puts its checksum into the JSON.",
        "-x-goog-api-client": "It names the client, for Google's statistics.",
    },
}


def kind_of(request: Request) -> str:
    """Names the job of a request, at any of the three clouds."""
    query, method = request.query, request.method
    if "uploads" in query or "uploadId" in query:
        return "begin parts" if "uploads" in query else {"PUT": "part", "POST": "join", "DELETE": "abort"}[method]
    if method == "DELETE" or "delete" in query or query.get("comp") == "batch":
        return "delete"
    if method in {"PUT", "POST"}:
        return "create"
    if "prefix" in query or "delimiter" in query:
        return "list directories" if "delimiter" in query else "list"
    if method == "HEAD" or (request.path.startswith("/storage/") and query.get("alt") != "media"):
        return "length"
    return "read"


@contextmanager
def recording(server: Service) -> Generator[tuple[str, Kinds]]:
    """Yields the URL of a proxy before `server`, and the requests that pass it."""
    kinds: Kinds = {}

    def record(request: Request) -> Answer:
        names = {*request.headers, *(f"?{name}" for name in request.query)} - TRANSPORT
        kinds.setdefault(kind_of(request), set()).update(names)
        return server(request)

    with serving(record) as endpoint:
        yield endpoint, kinds


def engine_jobs(url: str, directory: Path, noise_mib: int = 0, **variables: str) -> None:
    """Imports a database, reads all of it for a backup, which checks each layer, and removes it."""
    cluster = uuid.uuid4()
    place = [f"--object-storage={url}", f"--cluster={cluster}"]
    lakebase("import", f"--from-pgdata={stopped_database(noise_mib)}", *place, "--shards=1", status=0, **variables)
    # Only the search for backups lists directories.
    assert "no backup" in lakebase("backup", "list", f"--from={url}", status=66, **variables)
    lakebase("backup", "create", *place, f"--to=file://{directory}/backups", status=0, **variables)
    assert "removed" in lakebase("remove", *place, status=0, **variables)


def s3(directory: Path) -> tuple[Kinds, Kinds]:
    """Returns the requests of the engine and of boto3. In a busy directory a join fails, so parts are also aborted."""
    bucket, prefix = urlsplit(s3_url()).netloc, f"busy-{uuid.uuid4()}"
    server = upstream(urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc)
    with recording(server) as (endpoint, ours):
        engine_jobs(f"s3://{bucket}/{prefix}", directory, noise_mib=34, AWS_ENDPOINT_URL=endpoint)
    with recording(server) as (endpoint, theirs):
        client = amazons_client({**os.environ, "AWS_ENDPOINT_URL": endpoint})
        small, large = ({"Bucket": bucket, "Key": f"{uuid.uuid4()}/a"} for _ in range(2))
        client.put_object(**small, Body=b"ab", IfNoneMatch="*")
        client.head_object(**small)
        client.get_object(**small, Range="bytes=0-0")["Body"].read()
        client.list_objects_v2(Bucket=bucket, Prefix=f"{prefix}/")
        client.list_objects_v2(Bucket=bucket, Prefix=f"{prefix}/", Delimiter="/")
        aborted, joined = (large | {"UploadId": client.create_multipart_upload(**large)["UploadId"]} for _ in range(2))
        part = {"PartNumber": 1, "ETag": client.upload_part(**joined, PartNumber=1, Body=b"ab")["ETag"]}
        client.complete_multipart_upload(**joined, MultipartUpload={"Parts": [part]}, IfNoneMatch="*")
        client.abort_multipart_upload(**aborted)
        client.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": it["Key"]} for it in (small, large)]})
    return ours, theirs


def az(directory: Path) -> tuple[Kinds, Kinds]:
    """Returns the requests of the engine and of azure-storage-blob, on Microsoft's emulator, which checks signatures."""
    script, port = SCRIPT.with_name("azure-server"), {"LAKEBASE_AZURE_PORT": str(free_port())}
    try:
        said = subprocess.check_output([script, "start", directory], text=True, timeout=600, env=os.environ | port)
        variables = dict(line.removeprefix("export ").split("=", 1) for line in said.splitlines())
        url, address = variables["LAKEBASE_TEST_AZURE_URL"], urlsplit(variables["AZURE_STORAGE_ENDPOINT"])
        with recording(upstream(address.netloc)) as (endpoint, ours):
            engine_jobs(f"{url}/a", directory, 0, **variables | {"AZURE_STORAGE_ENDPOINT": endpoint + address.path})
        key = {name: variables[f"AZURE_STORAGE_{name.upper()}"] for name in ("account_name", "account_key")}
        with recording(upstream(address.netloc)) as (endpoint, theirs):
            # The newest version of the API that this emulator takes.
            arguments = (endpoint + address.path, urlsplit(url).netloc, key)
            with cast("Any", azure_sdk).ContainerClient(*arguments, api_version="2025-11-05") as client:
                blob = client.upload_blob("b/c", b"ab", overwrite=False)
                blob.get_blob_properties()
                blob.download_blob(offset=0, length=1).readall()
                assert [len(list(each("b/"))) for each in (client.list_blobs, client.walk_blobs)] == [1, 1]
                client.delete_blobs("b/c", raise_on_any_failure=False)
    finally:
        subprocess.run([script, "stop", directory], check=True, timeout=60)
    return ours, theirs


class GoogleBucket:
    """The XML API of Google Cloud Storage, by its reference: like S3, with its own condition and one deletion at a time."""

    def __init__(self) -> None:
        self.stored = CloudBucket()

    def __call__(self, request: Request) -> Answer:
        headers, path = request.headers, unquote(request.path)
        key = path.removeprefix("/bucket/")
        if headers.get("authorization") != "Bearer token":
            return Answer(401)
        if request.method == "DELETE":
            return Answer(404 if self.stored.objects.pop(key, None) is None else 204)
        if request.method == "PUT":
            md5 = base64.b64encode(hashlib.md5(request.body, usedforsecurity=False).digest()).decode()
            if "content-length" not in headers:
                return Answer(411)
            # `If-None-Match` is for reads only.
            if "if-none-match" in headers or headers.get("content-md5", md5) != md5:
                return Answer(400)
            if headers.get("x-goog-if-generation-match") == "0" and key in self.stored.objects:
                return Answer(412)
        answer = self.stored(Request(request.method, request.target.replace(request.path, path), headers, request.body))
        return Answer(answer.status, answer.body, answer.headers | {"last-modified": "Thu, 01 Jan 2026 00:00:00 GMT"})


def gs(directory: Path) -> tuple[Kinds, Kinds]:
    """Returns the requests of the engine and of google-cloud-storage, which gets one answer to all: only its requests matter."""
    bucket = GoogleBucket()
    with recording(bucket) as (endpoint, ours):
        settings = {"GOOGLE_BASE_URL": endpoint, "GOOGLE_ALLOW_HTTP": "true", "GOOGLE_BEARER_TOKEN": "token"}
        engine_jobs("gs://bucket/a", directory, 0, **settings)
    assert bucket.stored.objects == {}
    with recording(lambda _: Answer(200, json.dumps({"name": "b/c"}).encode())) as (endpoint, theirs):
        login = cast("Any", google_credentials).Credentials("token")
        client = cast("Any", google_sdk).Client("project", login, client_options={"api_endpoint": endpoint})
        blob = client.bucket("bucket").blob("b/c")
        blob.upload_from_string(b"ab", if_generation_match=0)
        blob.reload()
        blob.download_as_bytes(start=0, end=0, checksum=None)
        for delimiter in (None, "/"):
            list(client.list_blobs("bucket", prefix="b/", delimiter=delimiter))
        blob.delete()
        client.close()
    return ours, theirs


@pytest.mark.promise("Requests to S3, Azure and Google differ from those of their own clients only for known reasons")
@pytest.mark.parametrize("cloud", [s3, az, gs])
def test_each_difference_from_the_clouds_own_client_is_explained(
    cloud: Callable[[Path], tuple[Kinds, Kinds]], tmp_path: Path
) -> None:
    """Regression: a header that only the engine sent, and did not sign, kept every lakebase from starting on Amazon S3."""
    ours, theirs = cloud(tmp_path)

    assert ours.keys() == theirs.keys() >= {"create", "length", "read", "list", "list directories", "delete"}
    differences = {f"+{name}" for kind in ours for name in ours[kind] - theirs[kind]}
    differences |= {f"-{name}" for kind in ours for name in theirs[kind] - ours[kind]}
    assert differences == {name for names in EXPLAINED[cloud.__name__] for name in names.split()}
