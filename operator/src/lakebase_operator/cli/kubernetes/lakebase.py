"""The lakebase or the branch that a command is about, as the API server knows it."""

from http import HTTPStatus
from typing import cast

from lakebase_operator.api.branch import hosted
from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.manifest import ManifestError, parse_branch
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.views.branches import over
from lakebase_operator.moment import ENDED_PHASES
from lakebase_operator.platform.conversation import CommandFailed
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.documents import read_manifest, read_status
from lakebase_operator.resources.kubernetes.meta import BRANCH, LAKEBASE, Object, Owner


class Lakebase:
    """A handle on the LakebaseCluster of a name or, if there is none, on the Branch of that name."""

    def __init__(self, api: Api, namespace: str, name: str) -> None:
        self.api = api
        self.namespace = namespace
        self.name = name
        self.kind = LAKEBASE
        """The kind of the resource that `find` returned last."""
        self.host_name = name
        """The name of the LakebaseCluster, as of the last `find`."""

    @property
    def is_branch(self) -> bool:
        """Whether `find` has returned a Branch."""
        return self.kind == BRANCH

    @property
    def selector(self) -> str:
        """The label selector for the objects of the resource that `find` has returned."""
        owner = Owner(self.name, self.namespace, uid="", host=self.host_name if self.is_branch else "")
        return ",".join(f"{label}={value}" for label, value in owner.labels.items())

    async def find(self) -> Object:
        """Returns the resource. Raises: CommandFailed, ApiFailed."""
        found = await self.api.get(LAKEBASE, self.namespace, self.name)
        self.kind, self.host_name = LAKEBASE, self.name
        if found is not None:
            return found
        try:
            found = await self.api.get(BRANCH, self.namespace, self.name)
        except ApiFailed as error:
            # A role from before there were branches does not allow reading them.
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            raise CommandFailed(
                f"there is no lakebase {self.name} in namespace {self.namespace}, and {error}"
            ) from error
        if found is None:
            raise CommandFailed(f"there is no lakebase {self.name} in namespace {self.namespace}, and no such branch")
        self.kind, self.host_name = BRANCH, host_of(found)
        return found

    async def find_lakebase(self, verb: str) -> Object:
        """Returns the LakebaseCluster for a verb that branches do not have. Raises: CommandFailed, ApiFailed."""
        found = await self.find()
        if self.is_branch:
            raise CommandFailed(f"{self.name} is a branch of {self.host_name}: `{verb}` works only on a lakebase")
        return found

    async def find_host(self) -> Object:
        """Returns the LakebaseCluster of this name, or the one whose branch has this name. Raises: CommandFailed, ApiFailed."""
        found = await self.find()
        host = await self.api.get(LAKEBASE, self.namespace, self.host_name) if self.is_branch else found
        if host is None:
            raise CommandFailed(f"branch {self.name} has no lakebase: there is no {self.host_name} in {self.namespace}")
        return host

    async def manifest(self) -> Declared:
        """Returns the manifest; for a branch, that of its lakebase with the differences. Raises: CommandFailed, ApiFailed."""
        found = await self.find()
        try:
            if not self.is_branch:
                return read_manifest(found, is_accepted=True)
            declared = {part: found[part] for part in ("apiVersion", "kind", "metadata", "spec")}
            branch = parse_branch(declared, is_checked=True, is_accepted=True)
            return hosted(branch, read_manifest(await self.find_host(), is_accepted=True).spec)
        except ManifestError as error:
            raise CommandFailed(f"its manifest has a mistake, correct that first: {error}") from error

    async def status(self) -> ClusterStatus:
        """Returns the status. Raises: CommandFailed, also for an expired or refused branch; ApiFailed; StatusUnreadable."""
        stored = read_status(await self.find())
        if stored is not None and stored.status.phase in ENDED_PHASES:
            raise CommandFailed(over(self.name, stored.status))
        return stored.status if stored is not None else ClusterStatus()


def host_of(branch: Object) -> str:
    """Returns a Branch's `spec.cluster`, without validating the rest of its manifest."""
    return cast("dict[str, str]", branch["spec"])["cluster"]
