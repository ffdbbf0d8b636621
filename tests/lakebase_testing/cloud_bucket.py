"""A stand-in for S3 on loopback with what no test server has: an archive tier, and retention that refuses deletions."""

import re
import threading
from collections.abc import Generator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import cast
from urllib.parse import parse_qs, urlsplit


class CloudBucket(ThreadingHTTPServer):
    """One bucket in memory. A test puts keys into `archived` and `locked`."""

    url = "s3://bucket"
    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.objects: dict[str, bytes] = {}
        self.archived: set[str] = set()
        self.locked: set[str] = set()
        self.honours_conditions = True
        self.requests: list[str] = []
        """The path of each request, with its query."""
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        named = {"ENDPOINT_URL": self.endpoint, "ALLOW_HTTP": "true", "ACCESS_KEY_ID": "a", "SECRET_ACCESS_KEY": "b"}
        self.variables = {f"BACKUP_AWS_{name}": setting for name, setting in named.items()}


@contextmanager
def cloud_bucket() -> Generator[CloudBucket]:
    """Serves an empty bucket."""
    with CloudBucket() as bucket:
        threading.Thread(target=bucket.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield bucket
        finally:
            bucket.shutdown()


class _Handler(BaseHTTPRequestHandler):
    @property
    def _bucket(self) -> CloudBucket:
        return cast("CloudBucket", self.server)

    @property
    def _key(self) -> str:
        return urlsplit(self.path).path.removeprefix("/bucket").removeprefix("/")

    def do_GET(self) -> None:
        stored = self._bucket.objects.get(self._key)
        if not self._key:
            self._list()
        elif stored is None:
            self._answer(404, b"<Error><Code>NoSuchKey</Code></Error>")
        elif self._key in self._bucket.archived and self.command == "GET":
            self._answer(403, b"<Error><Code>InvalidObjectState</Code></Error>")
        elif part := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
            self._answer(206, stored[int(part[1]) : int(part[2]) + 1], f"bytes {part[1]}-{part[2]}/{len(stored)}")
        else:
            self._answer(200, stored)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        is_conditional = "If-None-Match" in self.headers and self._bucket.honours_conditions
        is_taken = is_conditional and self._key in self._bucket.objects
        if not is_taken:
            self._bucket.objects[self._key] = body
        self._answer(412 if is_taken else 200, b"")

    def do_POST(self) -> None:
        results = ""
        for key in re.findall("<Key>(.*?)</Key>", self.rfile.read(int(self.headers["Content-Length"])).decode()):
            if key in self._bucket.locked:
                results += f"<Error><Key>{key}</Key><Code>RetentionPolicyNotMet</Code><Message>no</Message></Error>"
            else:
                self._bucket.objects.pop(key, None)
                results += f"<Deleted><Key>{key}</Key></Deleted>"
        self._answer(200, f"<DeleteResult>{results}</DeleteResult>".encode())

    def _list(self) -> None:
        query = parse_qs(urlsplit(self.path).query)
        prefix = query.get("prefix", [""])[0]
        found = sorted((key, len(body)) for key, body in self._bucket.objects.copy().items() if key.startswith(prefix))
        if "delimiter" in query:
            names = sorted({key.removeprefix(prefix).split("/")[0] for key, _ in found})
            entries = [f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>" for name in names]
        else:
            time = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
            entries = [f"<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>" for key, size in found]
        self._answer(200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode())

    def _answer(self, status: int, body: bytes, content_range: str = "") -> None:
        self._bucket.requests.append(self.path)
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"any"')
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)
