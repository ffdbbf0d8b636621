"""Bearer tokens and OAuth2's client credentials in front of an Iceberg REST catalog, on loopback."""

import http.client
import json
import threading
import uuid
from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

MARK = "hush"
"""Is part of every secret and token, so that one search finds a leak of any."""
_CLIENT, _SECRET = "mirror", f"{MARK}:+/="
CREDENTIAL, TOKEN = f"{_CLIENT}:{_SECRET}", f"{MARK}-token"
_TOKEN_PATH = "/v1/oauth/tokens"
_HANG_SECONDS_MAX = 100


class CatalogFront(ThreadingHTTPServer):
    """It refuses an invalid token at every path, and quotes the refused secret, as a careless server would."""

    def __init__(self, catalog_port: int | None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.token_url = self.url + _TOKEN_PATH
        self.tokens = {TOKEN}
        """The valid ones. An empty text admits requests without a token."""
        self.refusal_status, self.token_requests = 401, 0
        self.token_field = "access_token"
        self.issuing = threading.Event()
        """While it is clear, the token endpoint hangs."""
        self.issuing.set()
        self._catalog_port = catalog_port

    def answer(self, method: str, path: str, token: str, body: bytes) -> tuple[int, bytes]:
        """Returns the status and the body."""
        if path == _TOKEN_PATH and (not token or token in self.tokens):
            return self._issue(body.decode())
        if token not in self.tokens:
            return _error(self.refusal_status, f"not admitted: {token}")
        if self._catalog_port is None:
            return (200, b'{"defaults": {}, "overrides": {}}') if path == "/v1/config" else _error(404, "no table")
        with closing(http.client.HTTPConnection("127.0.0.1", self._catalog_port, timeout=60)) as connection:
            connection.request(method, path, body, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            return answer.status, answer.read()

    def _issue(self, form: str) -> tuple[int, bytes]:
        self.token_requests += 1
        self.issuing.wait(_HANG_SECONDS_MAX)
        fields = parse_qs(form)
        if (fields.get("client_id"), fields.get("client_secret")) != ([_CLIENT], [_SECRET]):
            return 401, json.dumps({"error": "invalid_client", "error_description": f"{form} {fields}"}).encode()
        self.tokens.add(token := f"{MARK}-{uuid.uuid4().hex}")
        return 200, json.dumps({self.token_field: token, "token_type": "bearer"}).encode()


@contextmanager
def catalog_front(catalog_port: int | None = None) -> Generator[CatalogFront]:
    """Runs a front. Without the port of a catalog, it answers like one that has no tables."""
    with CatalogFront(catalog_port) as front:
        threading.Thread(target=front.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield front
        finally:
            front.issuing.set()
            front.shutdown()


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        assert isinstance(self.server, CatalogFront)
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, body = self.server.answer(self.command, self.path, token, sent)
        # The client may have given up waiting.
        with suppress(ConnectionError):
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(body)

    def do_POST(self) -> None:
        self.do_GET()


def _error(status: int, message: str) -> tuple[int, bytes]:
    return status, json.dumps({"error": {"message": message, "type": "Refused", "code": status}}).encode()
