"""An S3 server for tests: that of the environment, or one that this run starts and ends."""

import os
import shutil
import subprocess
from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any, cast

from lakebase_testing.environment import scratch
from lakebase_testing.ports import free_port

SCRIPT = Path(__file__).resolve().parent.parent.parent / "scripts" / "s3-server"
_started: list[Path] = []


@cache
def s3_url() -> str:
    """Returns the URL of a bucket, and sets the variables for access to it in this process's environment.

    LAKEBASE_TEST_S3_URL and AWS_* of the environment take precedence; without them, `scripts/s3-server` builds and starts a
    server.
    """
    if url := os.environ.get("LAKEBASE_TEST_S3_URL"):
        return url
    directory = scratch("s3")
    # Other runs may have S3 servers on other ports.
    environment = {**os.environ, "LAKEBASE_S3_PORT": str(free_port())}
    command = [str(SCRIPT), "start", str(directory)]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=1200, env=environment)
    assert result.returncode == 0, f"{SCRIPT}: {result.stdout}{result.stderr}"
    _started.append(directory)
    for line in result.stdout.splitlines():
        name, _, setting = line.removeprefix("export ").partition("=")
        os.environ[name] = setting
    return os.environ["LAKEBASE_TEST_S3_URL"]


def amazons_client(variables: Mapping[str, str] = os.environ, attempts: int = 5) -> Any:
    """Returns Amazon's own client for the server and the keys that AWS_* name. It has no types."""
    # Every cluster imports this module, also where only pytest and the operator's dependencies are installed.
    import boto3
    from botocore.config import Config

    return cast("Any", boto3).client(
        "s3",
        endpoint_url=variables["AWS_ENDPOINT_URL"],
        region_name=variables["AWS_REGION"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
        config=Config(retries={"total_max_attempts": attempts}, proxies={}),
    )


def stored_keys(url: str, variables: Mapping[str, str] = os.environ) -> list[str]:
    """Returns the keys of all objects below s3://BUCKET/PREFIX, without the prefix, as Amazon's client lists them."""
    bucket, _, prefix = url.removeprefix("s3://").partition("/")
    pages = amazons_client(variables).get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=f"{prefix}/")
    return [entry["Key"].removeprefix(f"{prefix}/") for page in pages for entry in page.get("Contents", ())]


def own_s3() -> Path | None:
    """Returns the directory of the S3 server that this run has started, or None."""
    return _started[-1] if _started else None


def end_s3() -> None:
    """Stops the S3 server that this run has started, if any."""
    while _started:
        directory = _started.pop()
        subprocess.run([str(SCRIPT), "stop", str(directory)], capture_output=True, check=True, timeout=60)
        shutil.rmtree(directory)
