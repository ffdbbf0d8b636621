"""What the observer and the applier of one lakebase or branch share: its authority, clients and jobs, and what they remember."""

from collections.abc import Callable

from lakebase_operator.addresses import join_address
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.admin_access import AdminAddress, Credentials
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.certificates import Authority
from lakebase_operator.platform.kubernetes.exits_of_deleted_pods import ProcessExits
from lakebase_operator.platform.kubernetes.extension_images import ImageVolumes
from lakebase_operator.platform.kubernetes.former_pods import FormerPods
from lakebase_operator.platform.kubernetes.jobs import Jobs
from lakebase_operator.platform.kubernetes.login_secrets import Logins
from lakebase_operator.platform.kubernetes.pod_requests import Requests
from lakebase_operator.platform.kubernetes.pod_status import target_of
from lakebase_operator.platform.kubernetes.role_secrets import RoleSecrets
from lakebase_operator.platform.kubernetes.settings import Settings
from lakebase_operator.platform.kubernetes.storage_trials import StorageTrials
from lakebase_operator.platform.kubernetes.tenancy import Tenancy
from lakebase_operator.platform.kubernetes.watch_cache import Objects
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.resources.client_tls import hostnames_of
from lakebase_operator.resources.kubernetes.endpoints import leading_to
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_operator.resources.kubernetes.pod import template
from lakebase_operator.resources.kubernetes.site import OPERATOR_ROLE, PORTS
from lakebase_operator.resources.kubernetes.templates import Template
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import Port, Role


class Parts:
    """The parts of one lakebase or branch."""

    def __init__(
        self, writer: ObjectWriter, settings: Settings, accepted: dict[Role, Template], host: Parts | None
    ) -> None:
        """accepted: see `PreviousSpec.templates`; host: the parts of a Branch's lakebase."""
        api, objects, owner = writer.api, writer.objects, writer.owner
        self.writer = writer
        self.settings = settings
        self.pods = settings.pods
        """The defaults in force: `settings.pods` with the extensions, and the former engine image while the new one waits."""
        self._templates_for: object = None
        self._templates: dict[Role, Template] = {}
        self.accepted = accepted
        self.former_pods = FormerPods(accepted)
        self.trials = StorageTrials(writer, self.former_pods)
        self.image_volumes: ImageVolumes = (
            host.image_volumes if host else ImageVolumes(are_enabled=settings.has_image_volumes)
        )
        self.branch = None if host is None else owner
        directory = settings.directory / owner.uid
        self.authority: Authority = (
            host.authority if host else Authority(writer, settings.lakebase, directory, settings.cluster_domain)
        )
        addresses = _PodAddresses(objects, owner, self.authority.credentials)
        self.superuser_at = addresses.superuser_at
        # All branches share their connections to the safekeepers, whose admin ports take 64. The lakebase has its own, so its
        # failover never queues behind the branches.
        self.for_branches = Clients(addresses)
        self.clients = Clients(addresses, host.for_branches if host else None)
        self.newest = Clients(_PodAddresses(objects, owner, self.authority.newest))
        """Clients that accept only certificates of the newest authority."""
        self.jobs = Jobs(writer, settings.pods)
        self.logins = Logins(writer, self.authority.requires_tls)
        self.requests = Requests(writer)
        self.role_secrets = RoleSecrets(api, owner)
        self.tenancy = Tenancy(writer, self.authority.credentials, self.authority.requires_tls)
        self.unborn = set[str]()
        """New computes that have had no pod yet, and so are not lost. The observer removes each once it sees the pod."""
        self.exits = ProcessExits()

    def template(self, spec: ClusterSpec, role: Role) -> Template:
        """Returns the declared template of a role. It is kept, with its digest, because each round needs it for each member."""
        if self._templates_for != (spec, self.pods):
            self._templates_for, self._templates = (spec, self.pods), {}
        return self._templates.get(role) or self._templates.setdefault(role, template(spec, role, self.pods))

    async def certify(self, manifest: Manifest, spec: ClusterSpec, *, kept: bool) -> None:
        """Makes a member's certificate where it is missing or old. Arguments and errors are those of `Authority.ensure`."""
        services = [manifest.name, *leading_to(manifest.role, self.writer.owner)]
        if self.branch is None:
            hostnames = hostnames_of(spec, manifest.role)
            await self.authority.ensure(manifest.cluster, manifest, services, kept=kept, hostnames=hostnames)
        else:
            await self.authority.ensure_for_branch(manifest.cluster, manifest, services, self.branch)

    async def close(self) -> None:
        """Cancels the requests in flight, and closes all connections to members."""
        for part in (self.role_secrets, self.tenancy, self.clients, self.newest, self.for_branches):
            await part.close()


class _PodAddresses:
    """Addresses members by pod IP, so that the operator's own calls depend neither on DNS nor on kube-proxy being up to date."""

    def __init__(self, objects: Objects, owner: Owner, credentials: Callable[[], Credentials | None]) -> None:
        self._objects = objects
        self._owner = owner
        self.credentials = credentials

    def admin(self, name: str, role: Role) -> AdminAddress:
        """Returns the admin address of a member's pod. Raises: CallFailed if the pod has no IP address."""
        del role
        target = target_of(self._objects, self._owner.namespace, name)
        admin, metrics = (join_address(target.address, PORTS[port]) for port in (Port.ADMIN, Port.METRICS))
        return AdminAddress(admin, server_name=name, metrics=metrics)

    def postgres(self, compute: str) -> tuple[str, int]:
        """Returns the IP address and port of a compute's PostgreSQL. Raises: CallFailed if its pod has no address."""
        return target_of(self._objects, self._owner.namespace, compute).address, PORTS[Port.POSTGRES]

    def superuser_at(self, compute: str) -> str:
        """Returns libpq's connection string of the operator's own role, without a database. Raises: CallFailed."""
        files, target = self.credentials(), target_of(self._objects, self._owner.namespace, compute)
        if files is None:
            raise CallFailed(CallProblem.TLS, "there is no certificate of the operator yet")
        return make_conninfo(
            host=compute,
            hostaddr=target.address,
            port=PORTS[Port.POSTGRES],
            user=OPERATOR_ROLE,
            sslmode="verify-full",
            sslrootcert=str(files.authority),
            sslcert=str(files.certificate),
            sslkey=str(files.key),
        )
