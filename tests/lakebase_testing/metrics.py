"""Reads metrics: the writes to an API server, and the durations of an operator's rounds."""

from collections import Counter
from collections.abc import Iterator, Mapping

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from lakebase_operator.resources.kubernetes.meta import KINDS

_READS = {"GET", "LIST", "WATCH"}
# Every leader renews its lease all the time, at negligible cost for the API server. The operator only reads nodes.
_NOT_COUNTED = {"leases", "nodes"}


def samples(text: str, name: str) -> Iterator[Sample]:
    """Returns the samples of a metric. Other lines are not parsed: a thousand lakebases have a hundred thousand lines."""
    lines = [line for line in text.splitlines() if line.startswith((f"{name} ", f"{name}{{"))]
    for family in text_string_to_metric_families("\n".join(lines) + "\n"):
        yield from family.samples


def writes(text: str) -> Counter[str]:
    """Returns the write requests to an API server by kind, such as `PATCH pods status`, for the kinds that the operator writes,
    except leases.
    """
    ours = {kind.plural for kind in KINDS.values()} - _NOT_COUNTED
    found: Counter[str] = Counter()
    for sample in samples(text, "apiserver_request_total"):
        labels = sample.labels
        if labels["verb"] not in _READS and labels["resource"] in ours:
            found[f"{labels['verb']} {labels['resource']} {labels['subresource']}".strip()] += int(sample.value)
    return found


def total(text: str, name: str) -> float:
    """Returns the value of a counter, summed over all its labels."""
    return sum(sample.value for sample in samples(text, name))


def buckets(text: str, name: str) -> Counter[float]:
    """Returns a histogram, summed over all its labels: the number of values up to each bound."""
    found: Counter[float] = Counter()
    for sample in samples(text, f"{name}_bucket"):
        found[float(sample.labels["le"])] += int(sample.value)
    return found


def quantile(cumulative: Mapping[float, int], share: float) -> float:
    """Returns an upper bound of a quantile: that of its bucket; infinite beyond the last one.

    Raises: ValueError where nothing was counted.
    """
    bounds = sorted(cumulative)
    if not bounds or cumulative[bounds[-1]] == 0:
        raise ValueError("nothing was counted")
    return next(bound for bound in bounds if cumulative[bound] >= share * cumulative[bounds[-1]])
