"""What the command `reshard` does alike on both platforms: its arguments, and reading its result from the status."""

import argparse
from dataclasses import dataclass

from lakebase_operator.api.cluster import SHARDS_MAX, PageServers
from lakebase_operator.api.status import ClusterStatus

HELP = "change the number of page servers while clients work, and wait for it"
TIMEOUT_SECONDS = 3600.0
"""New page servers fetch their layers before they take over: seconds for a small database, half an hour for 200 GB."""


class NotResharded(Exception):
    """The number of page servers is not as asked; the text says why and what to do."""


@dataclass(frozen=True)
class ShardsWish:
    """A number of page servers that a command has declared."""

    count: int
    generation: int
    """The generation of the manifest that has the number."""
    deadline: float
    """When the command stops waiting, on its monotonic clock."""

    def confirmation(self, status: ClusterStatus, now: float) -> str:
        """Returns the success message once the number is in force; empty until then.

        Raises: NotResharded if waiting would not help, or has taken too long.
        """
        if status.refused_generation >= self.generation:
            raise NotResharded("declared, but the manifest has a mistake: its event ManifestRefused says which")
        if status.observed_generation >= self.generation:
            if status.resharding is None and len(status.shards) == self.count:
                return f"{self.count} page servers serve" if self.count > 1 else "1 page server serves"
            self._check(status)
        if now > self.deadline:
            why = "; ".join(status.waiting) or "does the operator run?"
            raise NotResharded(f"not done in time, but still declared: {why}")
        return ""

    def _check(self, status: ClusterStatus) -> None:
        last = status.last_resharding
        if status.holds("Paused"):
            raise NotResharded("declared, but the lakebase is paused: set spec.paused to false")
        if not status.declared_shards:
            raise NotResharded("declared, but this operator cannot change page servers: start the newer one")
        if status.declared_shards != self.count:
            raise NotResharded(f"{status.declared_shards} page servers were declared meanwhile")
        if status.resharding is None and last is not None and last.problem and last.generation >= self.generation:
            raise NotResharded(f"given up: {last.problem}. It is tried again later, unless you declare another number")


def counts_to_declare(declared: PageServers, status: ClusterStatus, count: int) -> list[int]:
    """Returns the values to give `spec.pageServers.shards`, in order.

    A number that an older operator has ignored counts only once it has changed, so the present number is declared first.

    Raises: NotResharded if the number follows the load.
    """
    if declared.autoscale is not None:
        raise NotResharded("spec.pageServers.autoscale chooses the number: change its min and max, or remove it")
    is_ignored = status.ignores_declared_shards and status.declared_shards == count
    return [len(status.shards), count] if is_ignored else [count]


def parse_count(text: str) -> int:
    """Parses the command's argument."""
    if not (text.isdecimal() and 0 < int(text) <= SHARDS_MAX):
        raise argparse.ArgumentTypeError(f"{text!r}: write a number from 1 to {SHARDS_MAX}")
    return int(text)
