"""Measures disks and commits by the members' own histograms, and the bucket by the engine's `check-store`."""

import math
import re
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean

from pydantic import BaseModel

from lakebase_operator.cli.target import Target
from lakebase_operator.user_messages import CommandFailed

FLUSHES = "lakebase_safekeeper_flush_seconds"
COMMITS = "lakebase_compute_commit_wait_seconds"
_STORE_SECONDS = 150
"""Longer than the engine retries a write and then the deletion, so that its own message is shown."""
_REASON_CHARACTERS = 300

Histogram = Mapping[str, float]
"""The cumulative counts by their upper bounds, `sum` and `count`."""


@dataclass(frozen=True)
class Latency:
    """How long one kind of call took."""

    of: str
    count: int
    mean_ms: float
    p99_ms: float | None
    """99 % of the calls took at most this long. None: longer than the histogram's last bound."""


class _StoreFindings(BaseModel):
    conditional_writes: bool
    write_seconds: list[float]
    read_seconds: list[float]


def histogram(metrics: str, name: str) -> Histogram:
    """Finds a histogram without labels in a member's metrics. Raises: CommandFailed."""
    samples = re.findall(rf'^{name}_(?:bucket\{{le="([^"]+)"\}}|(sum|count)) (\S+)$', metrics, re.MULTILINE)
    if not samples:
        raise CommandFailed(f"its metrics lack {name}")
    return {bound or total: float(number) for bound, total, number in samples}


def between(of: str, before: Histogram, after: Histogram) -> Latency:
    """Returns what a histogram has recorded between two readings. Raises: CommandFailed."""
    grown = {key: number - before[key] for key, number in after.items()}
    if min(grown.values()) < 0 or not grown["count"]:
        raise CommandFailed("the server restarted or was idle during the drill, so its latency is unknown")
    count, seconds = grown.pop("count"), grown.pop("sum")
    bound = min(float(bound) for bound, number in grown.items() if number >= 0.99 * count)
    return Latency(of, int(count), _ms(seconds / count), None if math.isinf(bound) else _ms(bound))


def check_bucket(branch: Target) -> tuple[bool, list[Latency]]:
    """Returns whether the store honours conditional writes, and its times. Writes among the branch's objects.

    Raises: CommandFailed.
    """
    shell, identity = branch.page_server_shell(), branch.read_status().identity
    assert identity is not None, "the branch has been ready"
    url = f"{shell.object_storage_url.rstrip('/')}/{identity.cluster}/{identity.branch}"
    command = [*shell.prefix, shell.engine, "check-store", f"--object-storage={url}"]
    try:
        result = subprocess.run(
            command, env=shell.environment, input=b"", capture_output=True, check=False, timeout=_STORE_SECONDS
        )
    except subprocess.TimeoutExpired as error:
        raise CommandFailed(f"no result within {_STORE_SECONDS} s") from error
    if result.returncode != 0:
        said = " ".join(result.stderr.decode(errors="replace").split())[:_REASON_CHARACTERS]
        raise CommandFailed(
            "the engine is too old" if re.search("'check-store'|needs .*lakebase-operator", said) else said
        )
    found = _StoreFindings.model_validate_json(result.stdout)
    return found.conditional_writes, [_of("bucket write", found.write_seconds), _of("bucket read", found.read_seconds)]


def _of(of: str, seconds: Sequence[float]) -> Latency:
    """The slowest of fewer than a hundred calls is their 99th percentile."""
    return Latency(of, len(seconds), _ms(fmean(seconds)), _ms(max(seconds)))


def _ms(seconds: float) -> float:
    return round(seconds * 1000, 3)
