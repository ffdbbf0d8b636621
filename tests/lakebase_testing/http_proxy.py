"""An HTTP proxy that shows each whole request to a function, which answers it or passes it on. Knows nothing about S3."""

import http.client
import socket
import sys
import threading
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import cast
from urllib.parse import parse_qsl, urlsplit

_UPSTREAM_SECONDS = 120


@dataclass(frozen=True)
class Request:
    """A request as it came."""

    method: str
    target: str
    """The path with its query, still encoded."""
    headers: dict[str, str]
    """By names in lower case."""
    body: bytes = b""
    """With `Transfer-Encoding: chunked`, the lengths of the chunks are still in it."""

    @property
    def path(self) -> str:
        return urlsplit(self.target).path

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query, keep_blank_values=True))


@dataclass(frozen=True)
class Answer:
    """An answer, whose body is never in chunks."""

    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict[str, str])
    """By names in lower case."""


Service = Callable[[Request], Answer]


def upstream(address: str) -> Service:
    """Returns the server at HOST:PORT as a function. `Host` stays as it is, because clients sign it."""

    def forward(request: Request) -> Answer:
        with closing(http.client.HTTPConnection(address, timeout=_UPSTREAM_SECONDS)) as server:
            server.putrequest(request.method, request.target, skip_host=True, skip_accept_encoding=True)
            for name, text in request.headers.items():
                server.putheader(name, text)
            try:
                server.endheaders(request.body)
            except ConnectionError:
                # A server that refuses an upload may answer before it has read the body. If not, the next call fails, too.
                sys.stderr.write(f"{request.method} {request.path}: the server did not read the whole body\n")
            answer = server.getresponse()
            headers = {name.lower(): text for name, text in answer.getheaders()}
            # `Connection: close` stays, so that clients have to connect again as often as without a proxy.
            headers.pop("transfer-encoding", None)
            return Answer(answer.status, answer.read(), headers)

    return forward


class Server(ThreadingHTTPServer):
    """Serves a function, by default on a free port of loopback."""

    request_queue_size = 256

    def __init__(self, service: Service, address: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        super().__init__(address, _Handler)
        self.service = service

    def handle_error(self, request: object, client_address: object) -> None:
        """Prints the traceback, unless a connection has ended: tests kill clients at any moment."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(cast("socket.socket", request), client_address)


@contextmanager
def serving(service: Service) -> Generator[str]:
    """Serves a function during the block; yields its URL."""
    with Server(service) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def _serve(self) -> None:
        headers = {name.lower(): ",".join(self.headers.get_all(name, ())) for name in self.headers}
        body = self._chunks() if "transfer-encoding" in headers else self._read(int(headers.get("content-length", 0)))
        answer = cast("Server", self.server).service(Request(self.command, self.path, headers, body))
        self.send_response_only(answer.status)
        # The answer to HEAD names the length of a body that it does not have.
        for name, text in ({"content-length": str(len(answer.body))} | answer.headers).items():
            self.send_header(name, text)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(answer.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = do_PATCH = _serve  # The names are those of `http.server`.

    def _read(self, length: int) -> bytes:
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionError("the client left within its request")
        return body

    def _chunks(self) -> bytes:
        pieces: list[bytes] = []
        while True:
            line = self.rfile.readline()
            length = int(line.split(b";")[0].strip() or b"0", 16)
            pieces += [line, self._read(length + 2)]
            if length == 0:
                return b"".join(pieces)
