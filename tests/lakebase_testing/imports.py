"""Imports of the empty database, which the clusters of one process use one after the other.

Layers and manifests contain the ids of their cluster and branch, so a cluster that copies an import takes its ids, too. Clusters
that exist at the same time never have the same ids.
"""

import shutil
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class Import:
    """The ids for one cluster, and the import that has them once it was made."""

    # A base backup of this run. The objects are kept beside it, and are removed with it.
    backup: Path
    shards: int
    stripe_blocks: int
    cluster: str = field(default_factory=lambda: str(uuid.uuid4()))
    branch: str = field(default_factory=lambda: str(uuid.uuid4()))

    def copy_to(self, bucket: Path, make: Callable[[str], None]) -> None:
        """Copies the objects into a directory; the first call has `make` import them to the URL that it passes."""
        kept = self.backup.with_name(f"import-{self.cluster}")
        if not kept.exists():
            make(kept.as_uri())
        # The copies get the present time, as the objects of a new import would have.
        shutil.copytree(kept, bucket, copy_function=shutil.copy, dirs_exist_ok=True)


_unused: list[Import] = []


def take(backup: Path, shards: int, stripe_blocks: int) -> Import:
    """Returns an import with these properties that no cluster uses."""
    for known in _unused:
        if (known.backup, known.shards, known.stripe_blocks) == (backup, shards, stripe_blocks):
            _unused.remove(known)
            return known
    return Import(backup, shards, stripe_blocks)


def give_back(taken: Import) -> None:
    """Offers the import of a removed cluster to later ones."""
    _unused.append(taken)
