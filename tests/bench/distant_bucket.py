"""An S3 server in another region: each request to it takes a round trip, and is recorded."""

import os
import shutil
import struct
import subprocess
import time
import uuid
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

from lakebase_operator.resources.backup import KEYS_PREFIX
from lakebase_testing.environment import scratch
from lakebase_testing.http_proxy import Answer, Request, Service, serving, upstream
from lakebase_testing.ports import free_port
from lakebase_testing.s3 import SCRIPT

ROUND_TRIP_SECONDS = 0.08
BUCKET = "lakebase"
# docs/formats/stream.md
_MAGIC = b"LBSTREAM"
_COMPLETE_OFFSET = 104
_CHUNK_HEADER_BYTES_MAX = 256


@dataclass(frozen=True)
class Exchange:
    """A request and its answer."""

    at: float
    """When the server had answered, in Unix seconds."""
    bytes: int
    """In both directions, with the headers."""
    complete_at: float
    """If it has stored an object of the stream, that has every commit from before this time. Otherwise 0."""


class Link:
    """The way to one directory of the bucket."""

    def __init__(self, server: Service, directory: Path) -> None:
        self._server = server
        self.directory = directory
        self.url = f"s3://{BUCKET}/{directory.name}"
        self.endpoint = ""
        self.exchanges: list[Exchange] = []

    def __call__(self, request: Request) -> Answer:
        time.sleep(ROUND_TRIP_SECONDS / 2)
        answer = self._server(request)
        headers = sum(len(name) + len(text) + 4 for it in (request, answer) for name, text in it.headers.items())
        size = len(request.target) + headers + len(request.body) + len(answer.body)
        self.exchanges.append(Exchange(time.time(), size, _complete_at(request) if answer.status == 200 else 0))
        time.sleep(ROUND_TRIP_SECONDS / 2)
        return answer

    def between(self, began_at: float, ended_at: float) -> list[Exchange]:
        """The exchanges of this time, in Unix seconds."""
        return [it for it in self.exchanges if began_at <= it.at < ended_at]


class DistantBucket:
    """The bucket of a running server."""

    def __init__(self, address: str, objects: Path, stack: ExitStack) -> None:
        self._server, self._objects, self._stack = upstream(address), objects, stack

    def link(self, copy_of: Link | None = None) -> Link:
        """Opens a way to a new directory, which is empty or has the objects of another one."""
        link = Link(self._server, self._objects / uuid.uuid4().hex)
        if copy_of is not None:
            # Objects are never overwritten, so hard links are as good as copies.
            shutil.copytree(copy_of.directory, link.directory, copy_function=os.link)
        link.endpoint = self._stack.enter_context(serving(link))
        return link


@contextmanager
def distant_bucket() -> Generator[DistantBucket]:
    """Runs the server during the block. Lakebases that start meanwhile have its keys for their backups."""
    with s3_server() as (port, objects, _), ExitStack() as stack:
        yield DistantBucket(f"127.0.0.1:{port}", objects, stack)


@contextmanager
def s3_server() -> Generator[tuple[int, Path, dict[str, str]]]:
    """Runs a server without delays during the block; yields its port, the directory of `BUCKET`, and the variables with its
    keys. Lakebases that start meanwhile have those keys for their backups.
    """
    directory, port = scratch("s3"), free_port()
    settings = os.environ | {"LAKEBASE_S3_PORT": str(port), "LAKEBASE_S3_FRONT": "none"}
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, directory)
        stack.callback(subprocess.run, [SCRIPT, "stop", directory], check=True)
        exports = subprocess.check_output([SCRIPT, "start", directory], env=settings, text=True)
        variables = dict(line.removeprefix("export ").split("=", 1) for line in exports.splitlines())
        keys = {name: variables[name] for name in ("AWS_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")}
        stack.enter_context(patch.dict(os.environ, {f"{KEYS_PREFIX}{name}": key for name, key in keys.items()}))
        yield port, directory / "objects" / BUCKET, keys


def _complete_at(request: Request) -> float:
    begin = request.body.find(_MAGIC, 0, _CHUNK_HEADER_BYTES_MAX)
    if request.method != "PUT" or "/stream/" not in request.path or begin < 0:
        return 0
    return struct.unpack_from("<Q", request.body, begin + _COMPLETE_OFFSET)[0] / 1000
