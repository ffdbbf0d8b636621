"""A proxy on loopback before the S3 server, with what that lacks: a bucket policy that refuses writes without the right KMS key.

It shows what the engine asks for. It only says that it encrypts.
"""

import os
import re
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from lakebase_testing.amazon_rules import refusal
from lakebase_testing.http_proxy import Answer, Request, serving, upstream
from lakebase_testing.s3 import s3_url

_KIND, _KEY = "x-amz-server-side-encryption", "x-amz-server-side-encryption-aws-kms-key-id"


@dataclass(frozen=True)
class Write:
    """A request that begins an object."""

    path: str
    key: str
    is_in_parts: bool
    is_conditional: bool


class KmsPolicy:
    """The proxy. A test fills `keys`, and gives `variables` to the engine."""

    def __init__(self) -> None:
        self.url = s3_url()
        self._server = upstream(urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc)
        self.variables: dict[str, str] = {}
        self.keys: dict[str, set[str]] = {}
        """The keys that writes may name, for each directory at the top of the bucket."""
        self.confirms = True
        """Answers repeat the key, as those of S3 do. The S3 server itself ignores it."""
        self.writes: list[Write] = []
        self.refused: list[str] = []
        self.requests: list[str] = []
        """Method and path of every request."""

    def written(self, directory: str) -> list[Write]:
        """Returns the admitted writes to a directory at the top of the bucket."""
        return [write for write in self.writes.copy() if write.path.split("/")[2] == directory]

    def __call__(self, request: Request) -> Answer:
        self.requests.append(f"{request.method} {request.target}")
        if self._is_admitted(request):
            answer = self._server(request)
            confirmed = {name: request.headers[name] for name in (_KIND, _KEY) if name in request.headers}
            return replace(answer, headers=answer.headers | confirmed) if self.confirms else answer
        self.refused.append(f"{request.method} {request.target} with the key {request.headers.get(_KEY)}")
        return refusal(403, "AccessDenied", "not the bucket's key")

    def _is_admitted(self, request: Request) -> bool:
        """S3 takes a key only with the request that begins an object, and only if it is signed."""
        headers, is_in_parts = request.headers, request.method == "POST" and "uploads" in request.query
        if not is_in_parts and (request.method != "PUT" or "uploadId" in request.query):
            return _KEY not in headers
        signed = re.split("[=;,]", headers["authorization"])
        is_named = headers.get(_KIND) == "aws:kms" and {_KIND, _KEY} <= set(signed)
        if not is_named or headers[_KEY] not in self.keys[request.path.split("/")[2]]:
            return False
        self.writes.append(Write(request.path, headers[_KEY], is_in_parts, "if-none-match" in headers))
        return True


@contextmanager
def kms_policy() -> Generator[KmsPolicy]:
    """Serves the bucket of `s3_url`."""
    policy = KmsPolicy()
    with serving(policy) as policy.variables["AWS_ENDPOINT_URL"]:
        yield policy
