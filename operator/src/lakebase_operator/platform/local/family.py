"""A lakebase and its branches as their files describe them: what each one's planner has to know of the others.

The files are read once for all of them, so the cost of a round does not grow with the number of branches.
"""

import asyncio
import logging
import uuid
from collections.abc import Collection
from dataclasses import dataclass

from lakebase_operator.api.branch import hosted
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch_model import DeclaredBranch, Host
from lakebase_operator.plan.model import Stored
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.branch_homes import branch_names, is_deleted
from lakebase_operator.platform.local.branches import StoredBranch, read_branch
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.files import FileDamaged
from lakebase_operator.platform.local.state_files import read_manifest, read_status

_log = logging.getLogger("lakebase.operator")


@dataclass(frozen=True)
class KnownBranch:
    """A branch as it was last read."""

    directory: Directory
    declared: DeclaredBranch
    stored: StoredBranch | None
    """None if the manifest cannot be read; `declared.mistake` says why."""
    status: ClusterStatus | None
    is_deleted: bool
    """The branch stays declared until its members have ended, so that no page server writes objects after their removal."""


class Family:
    """The lakebase of one directory, and its branches as of the last `refresh`."""

    def __init__(self, directory: Directory) -> None:
        """Reads the branches for the first time."""
        self._directory = directory.host
        self._homes: dict[str, Directory] = {}
        self._problem = ""
        self.issuing = asyncio.Lock()
        """Held while a certificate is made."""
        self.branches: dict[str, KnownBranch] = {}
        self.declared: tuple[DeclaredBranch, ...] | None = None
        """None while the branches cannot be listed; `branches` then has those that were known before."""
        self.refresh()

    def refresh(self) -> None:
        """Reads the manifests and statuses of all branches again."""
        try:
            names = branch_names(self._directory)
            self._homes = {n: self._homes.get(n) or self._directory.of_branch(n) for n in names}
            self.branches = {name: self._read(home) for name, home in self._homes.items()}
        except (OSError, StatusUnreadable) as error:
            # A lakebase that an earlier release started has no directory for branches until the next `up`.
            if str(error) != self._problem and (self._homes or not isinstance(error, FileNotFoundError)):
                _log.warning("branches are neither made nor removed: %s", error)
            self.declared, self._problem = None, str(error)
        else:
            self.declared, self._problem = tuple(known.declared for known in self.branches.values()), ""

    def refresh_only(self, names: Collection[str]) -> None:
        """Reads the files of these branches again, whose statuses this process has written."""
        if self.declared is None:
            self.refresh()
            return
        try:
            self.branches |= {name: self._read(self._homes[name]) for name in names if name in self._homes}
        except StatusUnreadable:
            self.refresh()
        else:
            self.declared = tuple(known.declared for known in self.branches.values())

    def manifest(self, branch: str = "") -> Declared:
        """Returns the manifest that the planner takes for a branch, or for the lakebase. Raises: ValueError, OSError."""
        if not branch:
            return read_manifest(self._directory)
        known = self._known(branch)
        if known.stored is None:
            raise FileDamaged(known.declared.mistake)
        return hosted(known.stored.manifest, read_manifest(self._directory).spec)

    def stored(self) -> Stored | None:
        """Returns the lakebase's stored status as it is now. Raises: StatusUnreadable."""
        return read_status(self._directory)

    def host(self, branch: str) -> Host:
        """Returns the lakebase as a branch's planner sees it.

        Raises: StatusUnreadable, also if the lakebase has no status; ValueError, OSError.
        """
        stored, declared = self.stored(), self._known(branch).declared
        if stored is None:
            raise StatusUnreadable("the lakebase has no status yet")
        parent = self.branches.get(declared.parent)
        return Host(
            read_manifest(self._directory).metadata.name, stored.status, declared, parent.status if parent else None
        )

    def concerns(self) -> dict[str, object]:
        """Returns for each branch, and under "" for the lakebase, a value that changes when another's files have news for it."""
        try:
            manifest, stored = read_manifest(self._directory), self.stored()
        except ValueError, OSError, StatusUnreadable:
            # The rounds report this, and try again by themselves.
            return {}
        host = stored.status if stored is not None else ClusterStatus()
        common = (manifest.metadata.generation, host.identity, host.safekeepers, host.membership)
        entries = {entry.name: entry for entry in host.branches}
        made: list[object] = []
        news: dict[str, list[object]] = {name: [] for name in self.branches}
        for name, known in self.branches.items():
            news[name] += [common, known.declared, known.stored, entries.get(name)]
            if known.declared.parent in news:
                news[known.declared.parent] += [known.declared, entries.get(name)]
            for entry in known.status.branches if known.status is not None else ():
                made.append(entry)
                news.get(entry.name, []).append(entry)
        return {"": (self.declared, made), **news}

    def _known(self, branch: str) -> KnownBranch:
        if branch not in self.branches:
            raise FileDamaged(self._problem or f"the branch {branch} is deleted")
        return self.branches[branch]

    def _read(self, directory: Directory) -> KnownBranch:
        """Raises: StatusUnreadable if nothing tells the branch's UUID."""
        try:
            found = read_status(directory)
        except StatusUnreadable:
            # The branch's own rounds report this. Its manifest has the UUID, too.
            found = None
        status = found.status if found is not None else None
        try:
            stored = read_branch(directory)
        except (ValueError, OSError) as error:
            declared = DeclaredBranch(directory.branch, self._uuid(directory.branch, status), mistake=str(error))
            return KnownBranch(directory, declared, None, status, is_deleted(directory))
        last = self.branches.get(directory.branch)
        if last is not None and last.stored is stored and last.status is status:
            declared = last.declared
        else:
            declared = DeclaredBranch.of(stored.manifest.model_copy(update={"status": status}), stored.created_ms)
        return KnownBranch(directory, declared, stored, status, is_deleted(directory))

    def _uuid(self, name: str, status: ClusterStatus | None) -> str:
        """Returns the UUID of a branch without a manifest. Raises: StatusUnreadable."""
        if status is not None and status.identity is not None:
            return status.identity.branch
        stored = self.stored()
        entries = stored.status.branches if stored is not None else ()
        # Without an entry there is no data to protect, and any UUID does that stays the same.
        return next(
            (entry.branch for entry in entries if entry.name == name), str(uuid.uuid5(uuid.NAMESPACE_OID, name))
        )
