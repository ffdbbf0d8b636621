"""The Branch resources of a lakebase."""

from datetime import datetime
from http import HTTPStatus
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchEntry
from lakebase_operator.api.manifest import ManifestError, parse_branch
from lakebase_operator.api.overridden_settings import without_overridden
from lakebase_operator.api.quantities import format_duration
from lakebase_operator.cli.kubernetes.gitops import warn_if_managed
from lakebase_operator.cli.kubernetes.session import Session
from lakebase_operator.cli.target import BranchUse, FoundBranch, phase_of
from lakebase_operator.plan.branch.endpoints import SETTLE_MS
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.custom_resources import read_status
from lakebase_operator.platform.kubernetes.ownership import is_kept
from lakebase_operator.platform.kubernetes.watch_cache import annotations, labels, metadata
from lakebase_operator.resources.kubernetes.meta import BRANCH, LAKEBASE, Object, Owner, new_object
from lakebase_operator.resources.kubernetes.meta import metadata as new_metadata
from lakebase_operator.user_messages import CommandFailed


class KubernetesBranches:
    """The `Branches` of one lakebase."""

    def __init__(self, session: Session) -> None:
        self._session, self._person, self._api, self._namespace = (
            session,
            session.person,
            session.api,
            session.namespace,
        )
        # The operator has seen the branch's Service work on its own node only.
        self.settle_seconds = SETTLE_MS / 1000
        self._uids: dict[str, str] = {}
        """The resources as `find` saw them last, so that a newer one of the same name is not deleted in their place."""

    def find(self, name: str) -> FoundBranch | None:
        found = self._session.get(BRANCH, name)
        if found is None:
            return None
        meta, stored = metadata(found), read_status(found)
        self._uids[name] = str(meta["uid"])
        created_ms = int(datetime.fromisoformat(str(meta["creationTimestamp"])).timestamp() * 1000)
        status = None if stored is None else stored.status
        return FoundBranch(
            host_of(found), created_ms, status, self._uids[name], annotations(found), "deletionTimestamp" in meta
        )

    def use(self, entry: BranchEntry) -> BranchUse:
        try:
            found = self.find(entry.name)
        except StatusUnreadable:
            return BranchUse(None)
        except ApiFailed as error:
            # The right to read the lakebase is enough for the rest of the list.
            if error.status == HTTPStatus.FORBIDDEN:
                return BranchUse(None)
            raise
        return BranchUse(phase_of(found))

    def create(self, branch: Branch) -> None:
        self._create(branch, {"annotations": notes} if (notes := branch.metadata.annotations) else {})

    def _create(self, branch: Branch, meta: Object) -> Object:
        name = branch.metadata.name
        if (host := self._session.get(LAKEBASE, branch.spec.cluster)) is None or "deletionTimestamp" in metadata(host):
            raise CommandFailed(
                f"cannot create the branch: {branch.spec.cluster} is being deleted, together with all its branches"
            )
        if self._session.get(LAKEBASE, name) is not None:
            raise CommandFailed(f"{name} is the name of a lakebase in namespace {self._namespace}: choose another name")
        document = branch.model_dump(mode="json", by_alias=True, exclude_unset=True)
        try:
            return self._session.wait(
                self._api.create({**document, "metadata": {**meta, "name": name, "namespace": self._namespace}})
            )
        except ApiFailed as error:
            if error.is_conflict:
                raise CommandFailed(f"another command has just created a branch {name}: choose another name") from error
            if error.status == HTTPStatus.NOT_FOUND:
                raise CommandFailed(
                    f"this cluster lacks the CustomResourceDefinition branches.{naming.API_GROUP}: "
                    "upgrade the operator's Helm chart, or install its CRDs with `kubectl apply`"
                ) from error
            raise

    def set_expiry(self, name: str, expires_after_ms: int | None) -> None:
        if (found := self._session.get(BRANCH, name)) is not None:
            warn_if_managed(found, "spec.expiresAfter")
        changes: Object = {"spec": {"expiresAfter": expires_after_ms and format_duration(expires_after_ms)}}
        # The API server refuses a patch with another UID than the resource's.
        changes["metadata"] = {"uid": self._uids[name]}
        try:
            self._session.wait(self._api.merge(BRANCH, self._namespace, name, changes))
        except ApiFailed as error:
            # A preview of `revert` goes on without this permission.
            if error.status == HTTPStatus.FORBIDDEN:
                raise CommandFailed(str(error)) from error
            raise

    def mark_deleted(self, name: str) -> None:
        self._session.wait(self._api.delete(BRANCH, self._namespace, name, self._uids[name]))

    def delete(self, name: str, seconds: float) -> None:
        uid, deadline = self._uids[name], self._person.seconds() + seconds
        self.mark_deleted(name)
        while (found := self._session.get(BRANCH, name)) is not None and metadata(found)["uid"] == uid:
            if self._person.seconds() > deadline:
                raise CommandFailed(
                    f"branch {name} is marked for deletion, but still exists: check that the operator is running"
                )
            self._person.progress(f"deleting branch {name}")
            self._person.pause()

    def read(self, name: str) -> Branch:
        found = self._session.get(BRANCH, name)
        if found is None:
            raise CommandFailed(f"branch {name} was deleted meanwhile")
        try:
            return parse_branch({key: it for key, it in found.items() if key != "status"}, is_checked=True)
        except ManifestError as error:
            raise CommandFailed(f"the branch's manifest has a mistake, correct that first: {error}") from error

    def replace(self, branch: Branch, seconds: float) -> None:
        name, deadline = branch.metadata.name, self._person.seconds() + seconds
        before = self._session.get(BRANCH, name) or {"metadata": {}}
        found = (self._session.get("Secret", it(name)) for it in (naming.application, naming.superuser))
        # A Secret of a user or of another controller stays by itself.
        logins = [it for it in found if it is not None and not is_kept(it)]
        if logins:
            # Finds a missing right while nothing is lost yet.
            trial = new_object("Secret", {"name": f"{name}-dry-run", "namespace": self._namespace})
            self._session.wait(self._api.create(trial, dry_run=True))
        self.delete(name, seconds)
        while any(self._session.get("Secret", str(metadata(it)["name"])) for it in logins):
            if self._person.seconds() > deadline:
                raise CommandFailed(
                    f"branch {name} is deleted, but could not be recreated, since Kubernetes has not yet removed the "
                    "Secrets with its passwords: create it again when they are gone"
                )
            self._person.pause()
        notes = {key: it for key, it in annotations(before).items() if not key.startswith(f"{naming.API_GROUP}/")}
        notes |= branch.metadata.annotations
        owners = metadata(before).get("ownerReferences", [])
        # To the API server this is a new Branch, which may not have a setting that an earlier release accepted.
        if (kept := without_overridden(branch.spec.postgres.parameters)) != branch.spec.postgres.parameters:
            postgres = branch.spec.postgres.model_copy(update={"parameters": kept})
            branch = branch.model_copy(update={"spec": branch.spec.model_copy(update={"postgres": postgres})})
        made = self._create(branch, {"labels": labels(before), "annotations": notes, "ownerReferences": owners})
        # The operator reads them only when PostgreSQL runs, seconds later.
        owner = Owner(name, self._namespace, str(metadata(made)["uid"]), host=branch.spec.cluster)
        for login in logins:
            meta = new_metadata(owner, str(metadata(login)["name"]), annotations={naming.ANNOTATION_GENERATED: "true"})
            data = {"password": cast("dict[str, str]", login["data"])["password"]}
            try:
                self._session.wait(self._api.create(new_object("Secret", meta, data=data)))
            except ApiFailed as error:
                raise CommandFailed(
                    f"branch {name} is reset, but gets a new password, which its clients must use: "
                    f"`{self._session.commands(name)('dsn')}` prints it. "
                    f"The old password could not be kept: {error}"
                ) from error

    def how_to_connect(self, name: str) -> str:
        where = f"Service {naming.read_write(name)}, login in Secret {naming.application(name)}"
        return f"{where}; `{self._session.commands(name)('psql')}`"


def host_of(branch: Object) -> str:
    """Returns a Branch's `spec.cluster`, without validating the rest of its manifest."""
    return cast("dict[str, str]", branch["spec"])["cluster"]
