"""A stand-in for S3 on loopback with what no test server has: an archive tier, and retention that refuses deletions."""

import re
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager

from lakebase_testing.amazon_rules import refusal, wrong_signature
from lakebase_testing.http_proxy import Answer, Request, serving

_KEY, _SECRET = "a", "b"
_TAGGED = {"etag": '"any"'}


class CloudBucket:
    """One bucket in memory. A test puts keys into `archived` and `locked`."""

    url = "s3://bucket"

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.archived: set[str] = set()
        self.locked: set[str] = set()
        self.honours_conditions = True
        self.requests: list[str] = []
        """The path of each request, with its query."""
        self.bytes_sent = Counter[str]()
        """What was read of each object."""
        self.endpoint = ""

    @property
    def variables(self) -> dict[str, str]:
        """The environment with which the engine uses this bucket for backups."""
        named = {
            "ENDPOINT_URL": self.endpoint,
            "ALLOW_HTTP": "true",
            "ACCESS_KEY_ID": _KEY,
            "SECRET_ACCESS_KEY": _SECRET,
        }
        return {f"BACKUP_AWS_{name}": setting for name, setting in named.items()}

    def __call__(self, request: Request) -> Answer:
        self.requests.append(request.target)
        # Some tests send the requests of other clouds.
        if "x-amz-date" in request.headers and (refused := wrong_signature(request, {_KEY: _SECRET})):
            return refused
        key = request.path.removeprefix("/bucket").removeprefix("/")
        match request.method:
            case "PUT":
                return self._put(key, request)
            case "POST":
                return self._delete(re.findall("<Key>(.*?)</Key>", request.body.decode()))
            case _:
                answer = self._get(key, request) if key else self._list(request.query)
                self.bytes_sent[key] += len(answer.body)
                return answer

    def _get(self, key: str, request: Request) -> Answer:
        stored = self.objects.get(key)
        if stored is None:
            return refusal(404, "NoSuchKey", "The specified key does not exist.")
        if key in self.archived and request.method == "GET":
            return refusal(403, "InvalidObjectState", "The operation is not valid for the object's storage class")
        if part := re.fullmatch(r"bytes=(\d+)-(\d+)", request.headers.get("range", "")):
            place = {"content-range": f"bytes {part[1]}-{part[2]}/{len(stored)}"}
            return Answer(206, stored[int(part[1]) : int(part[2]) + 1], _TAGGED | place)
        return Answer(200, stored, _TAGGED)

    def _put(self, key: str, request: Request) -> Answer:
        if "if-none-match" in request.headers and self.honours_conditions and key in self.objects:
            return Answer(412)
        self.objects[key] = request.body
        return Answer(200, headers=_TAGGED)

    def _delete(self, keys: list[str]) -> Answer:
        results = ""
        for key in keys:
            if key in self.locked:
                results += f"<Error><Key>{key}</Key><Code>RetentionPolicyNotMet</Code><Message>no</Message></Error>"
            else:
                self.objects.pop(key, None)
                results += f"<Deleted><Key>{key}</Key></Deleted>"
        return Answer(200, f"<DeleteResult>{results}</DeleteResult>".encode())

    def _list(self, query: dict[str, str]) -> Answer:
        prefix = query.get("prefix", "")
        found = sorted((key, len(body)) for key, body in self.objects.copy().items() if key.startswith(prefix))
        if "delimiter" in query:
            names = sorted({key.removeprefix(prefix).split("/")[0] for key, _ in found})
            entries = [f"<CommonPrefixes><Prefix>{prefix}{name}/</Prefix></CommonPrefixes>" for name in names]
        else:
            time = "<LastModified>2026-01-01T00:00:00Z</LastModified>"
            entries = [f"<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>" for key, size in found]
        return Answer(200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode())


@contextmanager
def cloud_bucket() -> Generator[CloudBucket]:
    """Serves an empty bucket."""
    bucket = CloudBucket()
    with serving(bucket) as bucket.endpoint:
        yield bucket
