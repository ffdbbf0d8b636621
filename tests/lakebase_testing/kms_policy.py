"""A proxy on loopback before the S3 server, with what that lacks: a bucket policy that refuses writes without the right KMS key.

It shows what the engine asks for. It encrypts nothing.
"""

import http.client
import os
import re
import threading
from collections.abc import Generator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import cast
from urllib.parse import parse_qs, urlsplit

from lakebase_testing.s3 import s3_url

_KIND, _KEY = "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"
_UPSTREAM_SECONDS = 120


@dataclass(frozen=True)
class Write:
    """A request that begins an object."""

    path: str
    key: str
    is_in_parts: bool
    is_conditional: bool


class KmsPolicy(ThreadingHTTPServer):
    """The proxy. A test fills `keys`, and gives `variables` to the engine."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = s3_url()
        self.upstream = urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc
        self.variables = {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.server_port}"}
        self.keys: dict[str, set[str]] = {}
        """The keys that writes may name, for each directory at the top of the bucket."""
        self.writes: list[Write] = []
        self.refused: list[str] = []
        self.requests: list[str] = []
        """Method and path of every request."""

    def written(self, directory: str) -> list[Write]:
        """Returns the admitted writes to a directory at the top of the bucket."""
        return [write for write in self.writes.copy() if write.path.split("/")[2] == directory]


@contextmanager
def kms_policy() -> Generator[KmsPolicy]:
    """Serves the bucket of `s3_url`."""
    with KmsPolicy() as policy:
        threading.Thread(target=policy.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield policy
        finally:
            policy.shutdown()


class _Handler(BaseHTTPRequestHandler):
    def _pass_on(self) -> None:
        policy, body = cast("KmsPolicy", self.server), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        policy.requests.append(f"{self.command} {self.path}")
        if not self._is_admitted(policy):
            policy.refused.append(f"{self.command} {self.path} with the key {self.headers[_KEY]}")
            self._answer(403, [], b"<Error><Code>AccessDenied</Code><Message>not the bucket's key</Message></Error>")
            return
        # `Host` stays as it is, because it is signed.
        with closing(http.client.HTTPConnection(policy.upstream, timeout=_UPSTREAM_SECONDS)) as upstream:
            upstream.request(self.command, self.path, body, dict(self.headers))
            answer = upstream.getresponse()
            headers = [(name, text) for name, text in answer.getheaders() if name.lower() != "transfer-encoding"]
            self._answer(answer.status, headers, answer.read())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _pass_on  # The names are those of `http.server`.

    def _is_admitted(self, policy: KmsPolicy) -> bool:
        """S3 takes a key only with the request that begins an object, and only if it is signed."""
        address = urlsplit(self.path)
        query = parse_qs(address.query, keep_blank_values=True)
        is_in_parts = self.command == "POST" and "uploads" in query
        if not is_in_parts and (self.command != "PUT" or "uploadId" in query):
            return _KEY not in self.headers
        signed = re.split("[=;,]", self.headers["Authorization"])
        is_named = self.headers[_KIND] == "aws:kms" and {_KIND, _KEY} <= set(signed)
        if not is_named or self.headers[_KEY] not in policy.keys[address.path.split("/")[2]]:
            return False
        policy.writes.append(Write(address.path, self.headers[_KEY], is_in_parts, "If-None-Match" in self.headers))
        return True

    def _answer(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, text in headers:
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(body)
