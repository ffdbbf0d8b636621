"""Converts between a LakebaseCluster or a Branch and the planner's types: manifest, stored status and request."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import cast

from pydantic import TypeAdapter, ValidationError

from lakebase_operator import naming
from lakebase_operator.api.branch import Branch, hosted
from lakebase_operator.api.cluster import ClusterSpec, Declared, DeletionPolicy, HostedBranch, LakebaseCluster
from lakebase_operator.api.hba import fields_of
from lakebase_operator.api.manifest import ManifestError, parse_branch, parse_cluster
from lakebase_operator.api.status import UNSEEN, ClusterStatus, Condition, MemberCounts
from lakebase_operator.plan.branch_model import DeclaredBranch
from lakebase_operator.plan.conditions import manifest_refused
from lakebase_operator.plan.model import Event, Request, RequestKind, Stored
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.kubernetes.watch_cache import annotations, cluster_of, conditions, metadata
from lakebase_operator.resources.kubernetes.meta import BRANCH, Object, Owner
from lakebase_operator.resources.member_manifest import digest

_READ = ("name", "namespace", "generation", "uid")
_SPEC_BYTES_MAX = 256 << 10
"""The largest spec that is copied into the status, and the limit of `kubectl apply`. etcd allows 1.5 MiB per object, and a status
that did not fit would block every failover.
"""
_MISTAKE_CHARACTERS = 300
OVER = ("Expired", "Refused")
"""The phases of a Branch that has no data and no members."""


@dataclass(frozen=True)
class Obstacle:
    """Why no round of a Branch is planned: the reason and the message of its conditions."""

    reason: str
    message: str
    ends_members: bool = False
    """The branch's safekeepers are gone, so its members are deleted."""


def owner_of(found: Object) -> Owner:
    """Returns a LakebaseCluster or a Branch as the owner of its objects."""
    meta = metadata(found)
    host = cluster_of(found) if found["kind"] == BRANCH else ""
    return Owner(str(meta["name"]), str(meta["namespace"]), str(meta["uid"]), host)


def read_manifest(found: Object, is_accepted: bool = False) -> LakebaseCluster:
    """Parses the user's manifest. is_accepted: the manifest was accepted before (see `parse_cluster`).

    Raises: ManifestError if the API server admitted a manifest that the operator rejects, as with outdated CRDs.
    """
    manifest = parse_cluster(_as_written(found), is_checked=True, is_accepted=is_accepted)
    declared = manifest.spec.bootstrap.import_
    if declared is not None and declared.source.volume_claim is None:
        raise ManifestError(
            ["spec.bootstrap.import.from: pods do not see the directories of a machine: write volumeClaim"]
        )
    backup, restore = manifest.spec.backup, manifest.spec.bootstrap.restore
    urls = {
        "backup.to.url": backup.to.url if backup else "",
        "bootstrap.restore.from": restore.source if restore else "",
    }
    for field, url in urls.items():
        if url.startswith("file:"):
            raise ManifestError([f"spec.{field}: pods do not see the directories of a machine: write a bucket's URL"])
    _check_access_rules(manifest.spec)
    return manifest


def _check_access_rules(spec: ClusterSpec) -> None:
    """Raises: ManifestError if a proxy would get a client past a line of `pg_hba.conf`."""
    lines = spec.postgres.hba if spec.compute.sleep_after is not None else ()
    # A proxy reaches the computes by one family, whichever its client has used.
    everywhere = ("all",) if spec.services.is_dual_stack else ("all", "0.0.0.0/0", "::/0")
    for line in (line for line in lines if _depends_on_address(line, everywhere)):
        # The options of a method may hold a password.
        beginning = " ".join(fields_of(line)[:4])
        raise ManifestError(
            [
                f"spec.postgres.hba: {beginning!r} depends on the client's address, but a client that wakes the lakebase has "
                "the proxy's: write `all`, and a method other than ident; or leave compute.sleepAfter out"
            ]
        )


def _depends_on_address(line: str, everywhere: tuple[str, ...]) -> bool:
    """Whether a valid line of `pg_hba.conf` treats clients differently by where they connect from."""
    match fields_of(line):
        case [kind, _, _, address, method, *_] if kind != "local":
            return address not in everywhere or method == "ident"
        case _:
            return False


def read_branch(found: Object, is_accepted: bool = False) -> Branch:
    """Parses the user's manifest of a Branch, without its status. Arguments and errors are those of `read_manifest`."""
    return parse_branch(_as_written(found), is_checked=True, is_accepted=is_accepted)


def declared_branch(branch: Branch, found: Object, status: ClusterStatus | None) -> DeclaredBranch:
    """Returns what the planner needs of a Branch; branch: the manifest in force; status: the one stored in `found`."""
    created = datetime.fromisoformat(str(metadata(found)["creationTimestamp"]))
    meta = branch.metadata.model_copy(update={"annotations": annotations(found)})
    whole = branch.model_copy(update={"metadata": meta, "status": status})
    return DeclaredBranch.of(whole, round(1000 * created.timestamp()))


def branch_id(found: Object) -> str:
    """Returns the UUID that a Branch names, as `DeclaredBranch.of` does, but also if its manifest or its status is invalid."""
    identity = cast("dict[str, dict[str, str] | None]", found.get("status") or {}).get("identity") or {}
    return cast("dict[str, str]", found["spec"]).get("id") or identity.get("branch") or str(metadata(found)["uid"])


def _as_written(found: Object) -> Object:
    meta = metadata(found)
    kept = {key: meta[key] for key in _READ if key in meta}
    return {"apiVersion": found["apiVersion"], "kind": found["kind"], "metadata": kept, "spec": found["spec"]}


class _LastParse[Manifest: (LakebaseCluster, Branch)]:
    """Parses a manifest only if it has changed: that would be a fifteenth of each round."""

    def __init__(self, parse: Callable[[Object, bool], Manifest]) -> None:
        self._parse = parse
        self._last: tuple[object, Manifest] | None = None

    def __call__(self, found: Object, is_accepted: bool) -> Manifest:
        asked = _as_written(found), is_accepted
        if self._last is None or self._last[0] != asked:
            self._last = asked, self._parse(found, is_accepted)
        return self._last[1]


class _Accepted[Manifest: (LakebaseCluster, Branch)]:
    """The last valid manifest. The API server misses some mistakes, and an invalid edit must not block failovers."""

    def __init__(self, record: Callable[[Event], None], parse: Callable[[Object, bool], Manifest]) -> None:
        """record: records an event; called once for each new mistake. parse: `read_manifest` or `read_branch`."""
        self._record = record
        self._parse = parse
        self._manifest: Manifest | None = None
        self.accepted_spec: Object | None = None
        """The accepted spec, stored in the status for the next operator. None if there is none or it is too large."""
        self.mistake = ""
        """What is wrong with the current manifest; empty if it is valid."""
        self.refused_generation = 0
        """The generation of the invalid manifest; 0 if the manifest is valid."""

    @property
    def has_accepted(self) -> bool:
        """Whether any manifest has been accepted; without one, nothing is planned."""
        return self._manifest is not None

    def _in_force(self, found: Object) -> Manifest:
        """Returns the current manifest if valid, else the last accepted one. Raises: ManifestError if there is neither."""
        try:
            manifest = self._accept(found)
        except ManifestError as error:
            self.refused_generation = cast("int", metadata(found)["generation"])
            if str(error) != self.mistake:
                self.mistake = str(error)
                self._record(Event("ManifestRefused", self.mistake, warning=True))
            known = self._manifest or self._restore(found)
            if known is None:
                raise
            return known
        self.mistake, self.refused_generation = "", 0
        return manifest

    def _accept(self, found: Object, *, is_accepted: bool = False) -> Manifest:
        """Parses a manifest and makes it the accepted one. Raises: ManifestError."""
        manifest, spec = self._parse(found, is_accepted), cast("Object", found["spec"])
        self._manifest, self.accepted_spec = manifest, spec if len(json.dumps(spec)) <= _SPEC_BYTES_MAX else None
        return manifest

    def _restore(self, found: Object) -> Manifest | None:
        """Restores the accepted manifest that a previous operator stored in the status; None if there is no usable one."""
        # Report the manifest's mistake first: clearing an unreadable status before fixing it would lose the accepted spec.
        with suppress(StatusUnreadable, ManifestError):
            stored = read_status(found)
            if stored is not None and stored.status.accepted_spec is not None:
                meta = {**metadata(found), "generation": stored.status.observed_generation}
                accepted = {**found, "metadata": meta, "spec": stored.status.accepted_spec}
                return self._accept(accepted, is_accepted=True)
        return None


class AcceptedManifest(_Accepted[LakebaseCluster]):
    """The last valid manifest of a lakebase."""

    def __init__(self, record: Callable[[Event], None]) -> None:
        super().__init__(record, _LastParse(read_manifest))

    def read(self, found: Object) -> LakebaseCluster:
        """Returns the current manifest if valid, else the last accepted one. Raises: ManifestError if there is neither."""
        known = self._in_force(found)
        if not self.mistake:
            return known
        # Pausing, fencing and retaining volumes are protective, so they apply even while the manifest is invalid.
        spec = cast("Object", found["spec"])
        protection: Object = {name: True for name in ("paused", "fenced") if spec.get(name)}
        if spec.get("deletionPolicy") != DeletionPolicy.DELETE:
            protection["deletion_policy"] = DeletionPolicy.RETAIN
        return known.model_copy(update={"spec": known.spec.model_copy(update=protection)})


class AcceptedBranch(_Accepted[Branch]):
    """The last valid manifest of a Branch."""

    def __init__(self, record: Callable[[Event], None], host: Callable[[], Declared]) -> None:
        """host: returns the manifest in force of the branch's lakebase; raises ManifestError."""
        super().__init__(record, self._read_checked)
        self._host = host
        self._read_branch = _LastParse(read_branch)

    def _read_checked(self, found: Object, is_accepted: bool) -> Branch:
        branch = self._read_branch(found, is_accepted)
        # The rules are the lakebase's. Branches with one family are not checked, because released versions accepted them.
        if branch.spec.services.is_dual_stack and not is_accepted:
            _check_access_rules(hosted(branch, self._host().spec).spec)
        return branch

    def read(self, found: Object) -> HostedBranch:
        """Returns the manifest in force as the planner takes it. Raises: ManifestError if none was ever valid."""
        return hosted(self._in_force(found), self._host().spec)

    def declared(self, found: Object, status: ClusterStatus | None) -> DeclaredBranch:
        """Returns `Host.declared`; status: the one stored in `found`. Raises: ManifestError if no manifest was ever valid."""
        declared = declared_branch(self._in_force(found), found, status)
        # The refused change may have been meant to put off the expiry.
        return replace(declared, expires_ms=0) if self.mistake else declared


def read_status(found: Object) -> Stored | None:
    """Returns the stored status, None where there is none.

    Raises: StatusUnreadable.
    """
    if found.get("status") in (None, {}, UNSEEN):
        return None
    try:
        status = ClusterStatus.model_validate(found["status"])
    except ValidationError as error:
        problem = error.errors()[0]
        raise StatusUnreadable(
            f"the stored status: {problem['loc']}: {problem['msg']}; it can be emptied: what it says is found out again "
            "from the safekeepers and object storage"
        ) from error
    return Stored(status, str(metadata(found)["resourceVersion"]))


def stored_status(found: Object) -> ClusterStatus | None:
    """Like `read_status`, but without the version."""
    stored = read_status(found)
    return stored.status if stored is not None else None


def with_status(found: Object, status: ClusterStatus) -> Object:
    """Returns the object with a new status. A condition keeps its `lastTransitionTime` unless its status changed."""
    written = cast("Object", status.model_dump(mode="json", by_alias=True, exclude_none=True))
    before = conditions(found)
    now = datetime.now(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")
    for condition in cast("list[dict[str, object]]", written["conditions"]):
        known = before.get(str(condition["type"]), {})
        same = known.get("status") == condition["status"] and "lastTransitionTime" in known
        condition["lastTransitionTime"] = known["lastTransitionTime"] if same else now
        condition["observedGeneration"] = status.observed_generation
    return {**found, "status": written}


def with_mistake(found: Object, mistake: str, generation: int) -> Object | None:
    """Returns the object with a status that reports an invalid manifest at this generation; None if it already does.

    Raises: StatusUnreadable.
    """
    status, refused = stored_status(found) or ClusterStatus(), manifest_refused(mistake)
    others = (condition for condition in status.conditions if condition.type != refused.type)
    changes = {"refused_generation": generation, "phase": "Degraded", "conditions": (*others, refused)}
    changed = status.model_copy(update=changes)
    return None if changed == status else with_status(found, changed)


def with_obstacle(found: Object, obstacle: Obstacle) -> Object | None:
    """Returns a Branch with a status that reports the obstacle; None if it already does, or the branch is over anyway.

    The grants stay. Raises: StatusUnreadable.
    """
    status = stored_status(found) or ClusterStatus()

    def condition(kind: str, answer: str) -> Condition:
        return Condition(type=kind, status=answer, reason=obstacle.reason, message=obstacle.message)

    changes: Object = {"summary": obstacle.message, "waiting": (obstacle.message,)}
    if obstacle.ends_members or status.identity is None:
        changes |= {
            "phase": "Waiting" if status.identity is None else "Unavailable",
            "conditions": (condition("Ready", "False"), condition("Available", "False"), condition("Degraded", "True")),
            "members": MemberCounts(),
            "replicas": 0,
        }
    else:
        others = (known for known in status.conditions if known.type != "Degraded")
        changes |= {"phase": "Degraded", "conditions": (*others, condition("Degraded", "True"))}
    changed = status.model_copy(update=changes)
    return None if changed == status or status.phase in OVER else with_status(found, changed)


def read_request(found: Object) -> Request | None:
    """Returns the user's latest request. A malformed request is returned for the planner to refuse, so it blocks no failover."""
    text = annotations(found).get(naming.ANNOTATION_REQUEST)
    if text is None:
        return None
    try:
        return TypeAdapter(Request).validate_python(json.loads(text))
    except ValueError as error:
        why = " ".join(str(error).split())[:_MISTAKE_CHARACTERS]
        mistake = f"annotation {naming.ANNOTATION_REQUEST} is not understood: {why}"
        return Request(digest(text), RequestKind.SWITCHOVER, mistake=mistake)
