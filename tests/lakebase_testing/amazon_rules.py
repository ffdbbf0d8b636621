"""The rules of Amazon S3 that other S3 servers do not enforce, as a front before such a server.

    python -m lakebase_testing.amazon_rules LISTEN UPSTREAM     # both [HOST]:PORT; keys from ROOT_ACCESS_KEY, ROOT_SECRET_KEY

The rules are those of Amazon's API reference (the pages on signatures, `PutObject`, `CompleteMultipartUpload`, `DeleteObjects`
and `ListObjectsV2`), and of its user guide on conditional writes and on performance. The server behind stores the objects,
checks checksums, and answers 412 if an object exists.
"""

import os
import re
import socket
import sys
import threading
from collections import Counter
from collections.abc import Mapping
from typing import Any, cast
from urllib.parse import unquote

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from lakebase_testing.http_proxy import Answer, Request, Server, Service, upstream

PART_BYTES_MIN = 5 << 20
PARTS_MAX = 10_000
KEYS_MAX = 1000
"""Keys in one page of a list, and in one deletion."""
KEY_BYTES_MAX = 1024
BUSY = "busy"
"""Below a directory whose name begins like this, S3 is overloaded and has concurrent writers."""
_BUSY_EVERY = 7
_AUTHORIZATION = re.compile(
    r"AWS4-HMAC-SHA256 Credential=(?P<key>.+)/\d{8}/(?P<region>[^/]+)/s3/aws4_request, ?"
    r"SignedHeaders=(?P<headers>[^,]+), ?Signature=(?P<signature>\w+)"
)
# Amazon names `Host`, `Content-MD5` and `x-amz-*`. It does not say whether it honours a condition that is not signed.
_ALWAYS_SIGNED = re.compile(r"host|content-md5|if-none-match|if-match|x-amz-(?!content-sha256).*")


def refusal(status: int, code: str, message: str) -> Answer:
    """Returns an error as S3 words it."""
    body = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    return Answer(status, body.encode(), {"content-type": "application/xml"})


def wrong_signature(request: Request, secrets: Mapping[str, str]) -> Answer | None:
    """Returns Amazon's answer if botocore computes another signature, or if a header that must be signed is not."""
    found = _AUTHORIZATION.fullmatch(request.headers.get("authorization", ""))
    if found is None:
        return refusal(403, "AccessDenied", "Access Denied")
    if found["key"] not in secrets:
        return refusal(403, "InvalidAccessKeyId", "The AWS Access Key Id you provided does not exist in our records.")
    signed = found["headers"].split(";")
    if unsigned := [name for name in request.headers if _ALWAYS_SIGNED.fullmatch(name) and name not in signed]:
        return refusal(
            403, "AccessDenied", f"There were headers present in the request which were not signed: {unsigned}"
        )
    if "x-amz-content-sha256" not in request.headers:
        return refusal(400, "InvalidRequest", "Missing required header for this request: x-amz-content-sha256")
    signer = cast("Any", S3SigV4Auth(Credentials(found["key"], secrets[found["key"]]), "s3", found["region"]))
    again = cast("Any", AWSRequest(request.method, f"http://s3{request.path}", request.headers, params=request.query))
    again.context["timestamp"] = request.headers.get("x-amz-date", "")
    # The client chooses the headers; botocore by itself would sign those that it sends.
    chosen = again.headers.from_dict({name: request.headers.get(name, "") for name in signed})
    signer.headers_to_sign = {again: chosen}.get
    if signer.signature(signer.string_to_sign(again, signer.canonical_request(again)), again) != found["signature"]:
        return refusal(403, "SignatureDoesNotMatch", "The request signature we calculated does not match yours.")
    return None


class AmazonRules:
    """Answers what Amazon would refuse, and passes the rest on."""

    def __init__(self, server: Service, secrets: Mapping[str, str]) -> None:
        self._server, self._secrets = server, secrets
        self._lock = threading.Lock()
        self._requests = Counter[str]()
        """For each directory at the top of a bucket."""
        self._written: set[str] = set()
        """Those of them that have had a write."""
        self._writing = Counter[str]()
        """The writes under way, for each path."""
        self._conflicted: set[str] = set()
        self._part_bytes: dict[str, dict[int, int]] = {}
        """The lengths of the parts of each upload."""
        self._dropped: set[str] = set()

    def __call__(self, request: Request) -> Answer:
        if request.path == "/health":
            return self._server(request)
        if refused := wrong_signature(request, self._secrets) or _malformed(request):
            return refused
        makes_object = _makes_object(request)
        with self._lock:
            if refused := self._slow_down(request) or self._wrong_parts(request) or self._conflict(request):
                return refused
            self._writing[request.path] += makes_object
        try:
            answer = self._server(request)
        finally:
            with self._lock:
                self._writing -= Counter({request.path: makes_object})
        listed = answer.body.count(b"<Contents>") + answer.body.count(b"<CommonPrefixes>")
        assert "list-type" not in request.query or listed <= KEYS_MAX, f"the server put {listed} keys on one page"
        return answer

    def _slow_down(self, request: Request) -> Answer | None:
        """S3 asks for patience while it scales: here at the first write to a directory, and often in a busy one."""
        directory = _top_directory(request)
        self._requests[directory] += 1
        is_first = request.method == "PUT" and directory != "" and directory not in self._written
        if is_first:
            self._written.add(directory)
        if is_first or (directory.startswith(BUSY) and self._requests[directory] % _BUSY_EVERY == 0):
            return refusal(503, "SlowDown", "Please reduce your request rate.")
        return None

    def _wrong_parts(self, request: Request) -> Answer | None:
        upload = request.query.get("uploadId")
        if upload is None:
            return None
        if upload in self._dropped and request.method != "DELETE":
            return refusal(404, "NoSuchUpload", "The specified multipart upload does not exist.")
        lengths = self._part_bytes.setdefault(upload, {})
        if request.method == "PUT":
            number = int(request.query["partNumber"])
            if not 1 <= number <= PARTS_MAX:
                return refusal(400, "InvalidArgument", f"Part number must be an integer between 1 and {PARTS_MAX}")
            lengths[number] = int(request.headers.get("x-amz-decoded-content-length", len(request.body)))
        elif request.method == "POST":
            numbers = [int(number) for number in re.findall(rb"<PartNumber>(\d+)<", request.body)]
            if numbers != sorted(set(numbers)):
                return refusal(400, "InvalidPartOrder", "The list of parts was not in ascending order.")
            if any(lengths.get(number, PART_BYTES_MIN) < PART_BYTES_MIN for number in numbers[:-1]):
                return refusal(400, "EntityTooSmall", "Your proposed upload is smaller than the minimum allowed size.")
        return None

    def _conflict(self, request: Request) -> Answer | None:
        """A conditional write fails while another write of its key is under way. Parts must then be uploaded again."""
        if not _makes_object(request) or request.headers.keys().isdisjoint({"if-none-match", "if-match"}):
            return None
        is_staged = _top_directory(request).startswith(BUSY) and request.path not in self._conflicted
        if not is_staged and not self._writing[request.path]:
            return None
        self._conflicted.add(request.path)
        if upload := request.query.get("uploadId"):
            self._dropped.add(upload)
        return refusal(409, "ConditionalRequestConflict", "A conflicting operation occurred. Try the request again.")


def _malformed(request: Request) -> Answer | None:
    headers = request.headers
    if len(unquote(request.path).encode().split(b"/", 2)[-1]) > KEY_BYTES_MAX:
        return refusal(400, "KeyTooLongError", "Your key is too long")
    if request.method == "PUT" and headers.keys().isdisjoint({"content-length", "x-amz-decoded-content-length"}):
        return refusal(411, "MissingContentLength", "You must provide the Content-Length HTTP header.")
    if _makes_object(request) and headers.get("if-none-match", "*") != "*":
        return refusal(501, "NotImplemented", "A header you provided implies functionality that is not implemented")
    if request.method == "POST" and "delete" in request.query:
        if not any(name == "content-md5" or name.startswith("x-amz-checksum-") for name in headers):
            return refusal(400, "InvalidRequest", "Missing required header for this request: Content-MD5")
        if not 1 <= request.body.count(b"<Object>") <= KEYS_MAX:
            return refusal(400, "MalformedXML", "The XML you provided did not validate against our published schema")
    return None


def _makes_object(request: Request) -> bool:
    return request.method == ("POST" if "uploadId" in request.query else "PUT")


def _top_directory(request: Request) -> str:
    """The first name of the key, or of the prefix of a list; empty for other requests to the bucket itself."""
    key = "".join(request.path.split("/", 2)[2:]) or request.query.get("prefix", "")
    return key.split("/")[0]


if __name__ == "__main__":
    host, _, port = sys.argv[1].rpartition(":")
    rules = AmazonRules(upstream(sys.argv[2]), {os.environ["ROOT_ACCESS_KEY"]: os.environ["ROOT_SECRET_KEY"]})
    every_address = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"
    Server(rules, (host or every_address, int(port))).serve_forever()
