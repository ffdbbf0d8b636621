"""The stored status of a cluster: a file with a version, replaced by compare-and-swap.

The counterpart of a Kubernetes resource with a `resourceVersion`. Knows nothing about what the status says.
"""

import json
import os
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import cast

from lakebase_operator.platform import VersionConflict
from lakebase_operator.platform.local.files import locked, read_json, write_durably


@dataclass(frozen=True)
class Stored:
    """A status and its version. Version 0, with an empty status, means that nothing was written yet."""

    version: int
    status: Mapping[str, object]


class StoreDamaged(Exception):
    """The file is invalid, after an edit or disk damage. It can be removed: the operator rebuilds the status from the safekeepers
    and object storage.
    """


class Store:
    """One file; any number of processes may use it at once."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._lock = path.with_suffix(".lock")

    def read(self) -> Stored:
        """Returns the newest status.

        Raises: StoreDamaged.
        """
        try:
            content = read_json(self.path)
        except ValueError as error:
            raise StoreDamaged(str(error)) from error
        return Stored(0, {}) if content is None else parse_stored(self.path, content)

    def replace(self, expected_version: int, status: Mapping[str, object]) -> None:
        """Replaces the status if its version is still `expected_version`; durable on return.

        Raises: VersionConflict, StoreDamaged; OSError, and then the old status stays.
        """
        with locked(self._lock, os.O_RDWR | os.O_CREAT):
            found = self.read()
            if found.version != expected_version:
                raise VersionConflict(f"the stored status has version {found.version}, not {expected_version}")
            write_durably(self.path, json.dumps({"version": expected_version + 1, "status": status}, indent=1))


def parse_stored(path: Path, content: Mapping[str, object]) -> Stored:
    """Returns the status in the JSON object of a store's file. Raises: StoreDamaged."""
    version, status = content.get("version"), content.get("status")
    if not isinstance(version, int) or not isinstance(status, dict):
        raise StoreDamaged(f"{path}: no `version` and `status`")
    return Stored(version, cast("dict[str, object]", status))
