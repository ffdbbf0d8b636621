"""The certificates of a Branch's members: issued by the authority of its lakebase, and valid for that branch only."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from lakebase_operator.api.cluster import SecretReference
from lakebase_operator.plan.model import Certificates
from lakebase_operator.platform.kubernetes.certificates import Authority
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_operator.resources.manifest import Manifest
from lakebase_operator.storage_api import Credentials


class BranchAuthority:
    """Stands for an `Authority` in the reconciler of a Branch. It never creates, replaces or renews the lakebase's authority."""

    def __init__(self, host: Authority, owner: Owner) -> None:
        self._host = host
        self._owner = owner

    @property
    def copy(self) -> str:
        """The advice for the user if the lakebase is a copy restored from a backup; otherwise empty."""
        return self._host.copy

    def cluster(self) -> str:
        """Returns the UUID of the lakebase; empty while it has no authority."""
        return self._host.cluster()

    def credentials(self) -> Credentials | None:
        """Returns the operator's certificate for the lakebase, None where there is none yet."""
        return self._host.credentials()

    def newest(self) -> Credentials | None:
        """Like `credentials`, but trusts only the authority that currently issues certificates."""
        return self._host.newest()

    def seen(self, members: Iterable[str]) -> Certificates:
        """Returns the renewal times of these members' certificates."""
        return replace(self._host.seen(members, self._owner), authority=None)

    async def load(self, declared: SecretReference | None) -> None:
        """Loads the authority if the lakebase's own first round has not. Raises: ApiFailed, ProgramFailed, OSError."""
        if not self._host.cluster() and not self._host.copy:
            await self._host.load(declared)

    def is_due(self, name: str) -> bool:
        """Whether a member's certificate is missing, due for renewal, or was issued under other authorities."""
        return self._host.is_due(name, self._owner)

    async def ensure(self, cluster: str, manifest: Manifest, services: Sequence[str], *, kept: bool) -> None:
        """Makes a member's certificate where it is missing or old. Arguments and errors are those of `Authority.ensure`."""
        del kept  # Nothing outlives a Branch.
        if not manifest.branch:
            raise ValueError(f"{manifest.name}: a certificate without a branch would open the whole lakebase")
        if cluster != self._host.cluster():
            raise ValueError(f"{manifest.name}: the lakebase {cluster} has no certificate authority here")
        if self.is_due(manifest.name):
            await self._host.certify_for_branch(self._owner, manifest, services)

    async def renew(self, due_ms: int) -> None:
        """Raises: ValueError. No plan asks for this, since `seen` reports no renewal time of the authority."""
        raise ValueError(f"a branch cannot replace the authority of its lakebase, due at {due_ms}")


AnyAuthority = Authority | BranchAuthority
