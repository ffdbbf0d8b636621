"""An S3 server of its own with one bucket that has Object Lock, and with users who may do less than its owner."""

import base64
import hashlib
import json
import os
import re
import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from lakebase_testing.amazon_rules import AmazonRules
from lakebase_testing.http_proxy import serving, upstream
from lakebase_testing.ports import free_port
from lakebase_testing.s3 import SCRIPT
from lakebase_testing.waiting import wait_for

BUCKET = "locked"
_SECRET = "secret-of-the-test"
_READ = ["s3:ListBucket", "s3:GetObject"]
_RIGHTS = {"reader": _READ, "writer": [*_READ, "s3:PutObject", "s3:AbortMultipartUpload"]}
_LOCK = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)


@dataclass(frozen=True)
class LockedBucket:
    """A running server. Its users are `owner`, `writer`, who may not delete, and `reader`."""

    endpoint: str
    front: str
    """The URL for the engine, where Amazon's rules hold."""

    def variables(self, user: str) -> dict[str, str]:
        """Returns the environment with which the engine uses this server for backups."""
        named = {
            "ENDPOINT_URL": self.front,
            "ALLOW_HTTP": "true",
            "ACCESS_KEY_ID": user,
            "SECRET_ACCESS_KEY": _SECRET,
        }
        return {f"BACKUP_AWS_{name}": setting for name, setting in named.items()}

    def request(self, method: str, path: str, body: str = "", *headers: str) -> str | None:
        """Sends a request as the owner; returns the answer, or None if the request fails."""
        md5 = base64.b64encode(hashlib.md5(body.encode(), usedforsecurity=False).digest()).decode()
        headers += (f"x-amz-content-sha256: {hashlib.sha256(body.encode()).hexdigest()}", f"content-md5: {md5}")
        line = [
            "curl",
            "-sf",
            "--noproxy",
            "*",
            "-X",
            method,
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            f"owner:{_SECRET}",
        ]
        line += [*(f"-H{header}" for header in headers), *(["-d", body] if body else []), f"{self.endpoint}/{path}"]
        result = subprocess.run(line, capture_output=True, text=True, check=False, timeout=60)
        return result.stdout if result.returncode == 0 else None

    def undelete(self) -> int:
        """Removes all delete markers, which brings the locked versions back; returns their number."""
        listing = self.request("GET", f"{BUCKET}?versions=") or ""
        markers = re.findall(r"<DeleteMarker>.*?<Key>(.*?)</Key>.*?<VersionId>(.*?)</VersionId>", listing)
        for key, version in markers:
            assert self.request("DELETE", f"{BUCKET}/{key}?versionId={version}") is not None
        return len(markers)


@contextmanager
def locked_bucket(directory: Path) -> Generator[LockedBucket]:
    """Runs the server on loopback, with its files in `directory`."""
    program = subprocess.run([SCRIPT, "program"], capture_output=True, text=True, check=True).stdout.strip()
    for name in ("users", "versions", "buckets"):
        (directory / name).mkdir(parents=True)
    address = f"127.0.0.1:{free_port()}"
    line = [program, "--quiet", "--port", address, "--iam-dir", directory / "users"]
    line += ["posix", "--versioning-dir", directory / "versions", directory / "buckets"]
    rules = AmazonRules(upstream(address), dict.fromkeys(("owner", *_RIGHTS), _SECRET))
    variables = {**os.environ, "ROOT_ACCESS_KEY": "owner", "ROOT_SECRET_KEY": _SECRET}
    with serving(rules) as front, subprocess.Popen(line, env=variables) as server:
        try:
            bucket = LockedBucket(f"http://{address}", front)
            wait_for("the S3 server", lambda: bucket.request("GET", ""))
            assert bucket.request("PUT", BUCKET, "", "x-amz-bucket-object-lock-enabled: true") is not None
            assert bucket.request("PUT", f"{BUCKET}?object-lock=", _LOCK) is not None
            for user in _RIGHTS:
                account = f"<Account><Access>{user}</Access><Secret>{_SECRET}</Secret><Role>user</Role></Account>"
                assert bucket.request("PATCH", "create-user", account) is not None
            allow = {"Effect": "Allow", "Resource": [f"arn:aws:s3:::{BUCKET}", f"arn:aws:s3:::{BUCKET}/*"]}
            policy = [{**allow, "Principal": user, "Action": rights} for user, rights in _RIGHTS.items()]
            assert bucket.request("PUT", f"{BUCKET}?policy=", json.dumps({"Statement": policy})) is not None
            yield bucket
        finally:
            server.kill()
