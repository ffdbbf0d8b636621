"""A lakebase and its Branches, as their reconcilers see each other. Starts no reconciler and writes nothing.

Whether a Branch that has vanished is deleted for certain: `deleted_branches.py`.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.branch_status import BranchEntry, BranchState
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch_model import DeclaredBranch, Host
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.custom_resources import (
    Obstacle,
    branch_id,
    declared_branch,
    owner_of,
    read_branch,
    stored_status,
)
from lakebase_operator.platform.kubernetes.deleted_branches import DeletedBranches
from lakebase_operator.platform.kubernetes.watch_cache import Objects, labels, metadata, version
from lakebase_operator.resources.kubernetes.meta import BRANCH, Object, Owner
from lakebase_operator.resources.site import Role

_STOPPING = "it is deleted, and its data is removed when its page servers have stopped"
_LOST = "its Branch is missing, and was not seen to be deleted"


@dataclass(frozen=True)
class _Branch:
    """One version of a Branch, parsed once: each round of each branch needs all of them."""

    version: int
    declared: DeclaredBranch
    status: ClusterStatus | None


class Family:
    """The stored status of one lakebase, and the manifests and statuses of its Branches."""

    def __init__(
        self, api: Api, objects: Objects, found: Object, wake: Callable[[str], None], is_lakebase: Callable[[str], bool]
    ) -> None:
        """found: the LakebaseCluster; wake: starts a round of the Branch with this name, or of the lakebase for an empty name.

        is_lakebase: whether the namespace has a LakebaseCluster of this name.
        """
        self._objects = objects
        self._owner = owner_of(found)
        self.wake = wake
        self._is_lakebase = is_lakebase
        self._deleted = DeletedBranches(api, self._owner, self.wake_all)
        self._generation: object = None
        self._status: ClusterStatus | None = None
        self._branches: dict[str, _Branch] = {}
        # By the name given to `wake`: the part of the others' state that this reconciler's plans depend on.
        self._inputs: dict[str, object] = {}
        self.lakebase_changed(found)

    def lakebase_changed(self, found: Object) -> None:
        """Takes a newer LakebaseCluster, and wakes the branches that the change concerns."""
        self._generation, self._status = metadata(found).get("generation"), None
        # The lakebase's own rounds report an unreadable status.
        with suppress(StatusUnreadable):
            self._status = stored_status(found)
        self.branches_changed()

    def branches_changed(self) -> None:
        """Reads the cached Branches again, and wakes the reconcilers that a change concerns."""
        before, self._branches = self._branches, {}
        for found in self._objects.of(BRANCH, self._owner.namespace, self._owner.name):
            name = str(metadata(found)["name"])
            known = before.get(name)
            self._branches[name] = known if known is not None and known.version == version(found) else _read(found)
        present = {it.declared.branch for it in self._branches.values()}
        gone = {it.declared.branch: name for name, it in before.items() if it.declared.branch not in present}
        # A new list after a failed watch does not show why a Branch is missing.
        if gone and self._objects.has_branches(self._owner.namespace):
            self._deleted.seen_to_go(gone)
        before_inputs, self._inputs = self._inputs, self._all_inputs()
        for name, inputs in self._inputs.items():
            if before_inputs.get(name) != inputs:
                self.wake(name)

    def declared(self) -> tuple[DeclaredBranch, ...] | None:
        """Returns `Observed.declared_branches`: None while Branches cannot be watched, or a deletion awaits its proof."""
        if not self._objects.has_branches(self._owner.namespace):
            return None
        found = [self._as_declared(branch) for _, branch in sorted(self._branches.items())]
        present = {branch.branch for branch in found}
        missing = {
            entry.branch: entry
            for entry in self._entries()
            if entry.branch not in present and entry.state is not BranchState.UNCLAIMED
        }
        if (proven := self._deleted.proven(missing.keys())) is None:
            return None
        lost = [it for it in missing.values() if it.branch not in proven]
        deleted = [it for it in missing.values() if it.branch in proven]
        # A page server writes layers while it stops. Those that came after the removal would stay in object storage.
        stopping = [it for it in deleted if it.name not in self._branches and self._has_page_server(it.name)]
        return (
            *found,
            *(DeclaredBranch(it.name, it.branch, it.parent, exists=True, mistake=_STOPPING) for it in stopping),
            *(DeclaredBranch(it.name, it.branch, it.parent, exists=True, mistake=_LOST, is_lost=True) for it in lost),
        )

    def host(self, declared: DeclaredBranch) -> Host:
        """Returns `Observed.host` for a branch. Raises: StatusUnreadable."""
        if self._status is None:
            raise StatusUnreadable(f"LakebaseCluster {self._owner.name} has no status")
        parent = self._branches.get(declared.parent)
        return Host(self._owner.name, self._status, declared, parent.status if parent is not None else None)

    def obstacle(self, name: str) -> Obstacle | None:
        """Returns why nothing can be planned for the Branch of this name; None if its rounds may run."""
        branch = self._branches.get(name)
        if self._status is None or branch is None:
            return Obstacle("LakebaseNotReady", f"LakebaseCluster {self._owner.name} has no readable status yet")
        return self._conflict(branch)

    def wake_all(self) -> None:
        """Starts a round of the lakebase and of each branch."""
        for name in self._inputs:
            self.wake(name)

    async def close(self) -> None:
        """Cancels the requests in flight."""
        await self._deleted.close()

    def _conflict(self, branch: _Branch) -> Obstacle | None:
        name, own = branch.declared.name, branch.status.identity if branch.status is not None else None
        lakebase = self._status.identity if self._status is not None else None
        if own is None and self._is_lakebase(name):
            # The branch would take names that the members of that lakebase need at their next replacement.
            text = f"LakebaseCluster {name} has the same name: delete this Branch, and give it another name"
            return Obstacle("NameTaken", text)
        if own is not None and lakebase is not None and own.cluster != lakebase.cluster:
            text = (
                f"its data was in an earlier LakebaseCluster {self._owner.name}, which was deleted: delete this Branch"
            )
            return Obstacle("LakebaseReplaced", text, ends_members=True)
        return None

    def _as_declared(self, branch: _Branch) -> DeclaredBranch:
        conflict = self._conflict(branch)
        return branch.declared if conflict is None else replace(branch.declared, mistake=conflict.message)

    def _entries(self) -> list[BranchEntry]:
        """The entries of all statuses: a parent knows of a branch that it makes before the lakebase does."""
        statuses = (self._status, *(branch.status for branch in self._branches.values()))
        return [entry for status in statuses if status is not None for entry in status.branches]

    def _has_page_server(self, name: str) -> bool:
        owner = Owner(name, self._owner.namespace, "", self._owner.name)
        pods = self._objects.of("Pod", owner.namespace, owner.key)
        return any(labels(pod).get(naming.LABEL_ROLE) == Role.PAGE_SERVER for pod in pods)

    def _all_inputs(self) -> dict[str, object]:
        status, entries = self._status, dict[str, list[BranchEntry]]()
        for entry in self._entries():
            # Without the size, which changes for all branches at each count, and which their next rounds show soon enough.
            entries.setdefault(entry.branch, []).append(entry.model_copy(update={"alone_bytes": None}))
        own = {name: (it.declared, entries.get(it.declared.branch)) for name, it in self._branches.items()}
        children: dict[str, list[object]] = {}
        for name, branch in self._branches.items():
            children.setdefault(branch.declared.parent, []).append(own[name])
        shared = status and (
            self._generation,
            status.identity,
            status.safekeepers,
            status.membership,
            status.door_for_branches,
            status.maintenance and status.maintenance.held,
        )
        return {"": own, **{name: (shared, own[name], children.get(name)) for name in own}}


def _read(found: Object) -> _Branch:
    status: ClusterStatus | None = None
    try:
        status = stored_status(found)
        return _Branch(version(found), declared_branch(read_branch(found), found, status), status)
    except (StatusUnreadable, ManifestError) as error:
        name, parent = str(metadata(found)["name"]), cast("dict[str, str]", found["spec"]).get("parent", "")
        mistake = "; ".join(str(error).splitlines())
        return _Branch(version(found), DeclaredBranch(name, branch_id(found), parent, mistake=mistake), status)
