"""The `Target` on Kubernetes: a LakebaseCluster or a Branch, with requests in an annotation."""

import base64
import json
import shlex
import time
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from http import HTTPStatus
from typing import cast

from pydantic import TypeAdapter

from lakebase_operator import naming
from lakebase_operator.addresses import DEMAND_TLS
from lakebase_operator.api.backup import Backup
from lakebase_operator.api.branch import hosted
from lakebase_operator.api.cluster import ClusterSpec, Declared
from lakebase_operator.api.manifest import ManifestError, parse_branch
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.kubernetes.branches import KubernetesBranches, host_of
from lakebase_operator.cli.kubernetes.gitops import warn_if_managed
from lakebase_operator.cli.kubernetes.history import page_servers
from lakebase_operator.cli.kubernetes.kubectl import inside, kubectl, read
from lakebase_operator.cli.kubernetes.session import Session, connected
from lakebase_operator.cli.requests import wake_storage
from lakebase_operator.cli.target import ComputeDisk, PageServerShell, Target, living, no_standby
from lakebase_operator.cli.users import OtherLogins, find_user
from lakebase_operator.cli.views.backups import backup_text, backups_json
from lakebase_operator.cli.wal_reader import wal_reader
from lakebase_operator.plan.branch.tenants import refusal_of
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.plan.roles_model import is_tenancy
from lakebase_operator.platform.history.servers import Servers
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.custom_resources import (
    AcceptedManifest,
    read_manifest,
    read_request,
    read_status,
)
from lakebase_operator.platform.kubernetes.role_secrets import LABEL
from lakebase_operator.platform.kubernetes.watch_cache import labels, metadata, texts_of
from lakebase_operator.postgres.connection import Ask
from lakebase_operator.postgres.login import Login
from lakebase_operator.postgres.scram_verifiers import read_password
from lakebase_operator.postgres.settings import shield
from lakebase_operator.postgres.shell import PrimaryShell
from lakebase_operator.resources.backup import list_arguments
from lakebase_operator.resources.kubernetes.meta import BRANCH, LAKEBASE, Object, Owner, new_object, owned_by
from lakebase_operator.resources.kubernetes.site import CONFIGURATION, DATA, PORTS, POSTGRES_BIN, PodSite
from lakebase_operator.resources.lakehouse import CONFIG_FILE
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.site import Port, Role
from lakebase_operator.user_messages import CommandFailed

_METRICS_SECONDS = 15.0
_WAKE_SECONDS = 40
"""Longer than a proxy holds a client."""
_SQL_SECONDS = 120.0
"""Timeout per psql call; longer than the SQL of `orphans` waits for running transactions."""


def with_target(
    verb: Callable[..., None], namespace: str | None, lakebase: str, context: str | None = None, **options: object
) -> None:
    """Runs a verb of `cli/verbs/`."""
    with connected(namespace, context) as session:
        verb(KubernetesTarget(session, lakebase), session.person, **options)


def with_lakebase(
    verb: Callable[..., int | None], namespace: str | None, lakebase: str, context: str | None = None, **options: object
) -> int | None:
    """Runs a verb of this package; returns its exit status."""
    with connected(namespace, context) as session:
        return verb(KubernetesTarget(session, lakebase), **options)


_POD_GONE = ('" not found', "container not found", "completed pod", "does not have a host assigned", "exit code 137")
"""What `kubectl exec` says of a pod that is gone, ends, or has not begun."""


class _PageServerGone(Exception):
    """The pod that was to knock has stopped since the status was read: storage has just fallen asleep."""


class KubernetesTarget(Target):
    """The LakebaseCluster of a name or, if there is none, the Branch of that name. Every method may also raise ApiFailed."""

    def __init__(self, session: Session, name: str) -> None:
        self.session, self.namespace, self.name = session, session.namespace, name
        self.is_branch = session.get(LAKEBASE, name) is None
        self.kind = BRANCH if self.is_branch else LAKEBASE
        self.host_name = host_of(self.find()) if self.is_branch else name
        self.branches = KubernetesBranches(session)
        self.command = session.commands(self.host_name).of_branch(name if self.is_branch else "")
        self.events = f"`{self.command.kubectl('describe', self.kind.lower(), name)}`"

    @property
    def selector(self) -> str:
        """The label selector for the resource's objects."""
        owner = Owner(self.name, self.namespace, uid="", host=self.host_name if self.is_branch else "")
        return ",".join(f"{label}={value}" for label, value in owner.labels.items())

    def find(self) -> Object:
        """Returns the resource as it is now."""
        missing = f"there is no lakebase {self.name} in namespace {self.namespace}"
        try:
            found = self.session.get(self.kind, self.name)
        except ApiFailed as error:
            # A role from before there were branches does not allow reading them.
            if self.is_branch and error.status == HTTPStatus.FORBIDDEN:
                raise CommandFailed(f"{missing}, and {error}") from error
            raise
        if found is None:
            raise CommandFailed(f"{missing}, and no such branch")
        return found

    def find_host(self) -> Object:
        """Returns the LakebaseCluster of this name, or the one whose branch has this name."""
        host = self.session.get(LAKEBASE, self.host_name) if self.is_branch else self.find()
        if host is None:
            raise CommandFailed(
                f"branch {self.name} belongs to the lakebase {self.host_name}, "
                f"which does not exist in namespace {self.namespace}: recreate that lakebase, or delete the branch"
            )
        return host

    def manifest(self) -> Declared:
        """Returns the manifest; for a branch, that of its lakebase with the differences."""
        try:
            host = read_manifest(self.find_host(), is_accepted=True)
            if not self.is_branch:
                return host
            declared = {key: part for key, part in self.find().items() if key != "status"}
            return hosted(parse_branch(declared, is_checked=True, is_accepted=True), host.spec)
        except ManifestError as error:
            raise CommandFailed(f"the manifest has a mistake, correct that first: {error}") from error

    def named(self, name: str) -> Target:
        return self if name == self.name else KubernetesTarget(self.session, name)

    def check_running(self) -> None:
        """The user may have no right to see the operator, so verbs find out by its silence."""

    def read_status(self) -> ClusterStatus:
        return living(self.name, status_of(self.find()))

    def login(self, *, read_only: bool = False, pooler: bool = False, user: str | None = None) -> Login:
        """Returns a login for clients inside the cluster, with the password from its Secret. Raises: NoPassword."""
        status = self.read_status()
        name, spec = self.name, self.declared_spec()
        if pooler and spec.pooler is None:
            raise CommandFailed(f"{name} has no pooler")
        if pooler and read_only and not spec.has_read_pooler:
            raise CommandFailed(f"the pooler of {name} has no port for reads: set spec.pooler.readOnly to true")
        others = OtherLogins(
            certificate=lambda role: f"the Secret {naming.client_certificate(name, role)}",
            tenant=lambda role: _tenant_secret(status, role),
        )
        found = find_user(spec, user, is_branch=self.is_branch, others=others)
        secret = found.secret or (naming.superuser if found.is_superuser else naming.application)(name)
        stored = self.session.get("Secret", secret)
        if stored is None:
            no_standby(self, status)
            raise CommandFailed(
                f"{found.name} has no password yet: there is no Secret {secret}. "
                "If the manifest refers to that Secret, create it; otherwise wait until the operator has created it"
            )
        encoded = cast("dict[str, str]", stored.get("data") or {}).get("password", "")
        password = read_password(base64.b64decode(encoded), f"`password` in Secret {secret}")
        service = naming.pooler_service if pooler else naming.read_only if read_only else naming.read_write
        port = PORTS[Port.READ_ONLY if pooler and read_only else Port.POSTGRES]
        requires_tls = self.requires_tls(None if found.secret else stored)
        return Login(f"{service(name)}.{self.namespace}", port, found.name, password, found.database, requires_tls)

    def requires_tls(self, login_secret: Object | None = None) -> bool:
        """Follows the URI in a Secret that the operator wrote, if the user may read one. A role's Secret has no URI."""
        try:
            if login_secret is None or "uri" not in texts_of(login_secret):
                login_secret = self.session.get("Secret", naming.application(self.name))
        except ApiFailed as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
        return texts_of(login_secret).get("uri", "").endswith(DEMAND_TLS)

    def declared_spec(self) -> ClusterSpec:
        return self.manifest().spec

    def accepted_spec(self) -> ClusterSpec:
        try:
            return AcceptedManifest(record=lambda _: None).read(self.find_host()).spec
        except ManifestError as error:
            raise CommandFailed(f"the manifest has a mistake, correct that first: {error}") from error

    def declare_fenced(self, is_fenced: bool) -> int:
        warn_if_managed(self.find(), "spec.fenced")
        # A release removes the field, which restores the resource exactly.
        return self._merge({"spec": {"fenced": is_fenced or None}})

    def declare_shards(self, count: int) -> int:
        warn_if_managed(self.find(), "spec.pageServers.shards")
        return self._merge({"spec": {"pageServers": {"shards": count}}})

    def read_request(self) -> Request | None:
        return read_request(self.find())

    def swap_request(self, before: Request | None, request: Request) -> bool:
        text = json.dumps(TypeAdapter(Request).dump_python(request, mode="json"))
        meta: Object = {"annotations": {naming.ANNOTATION_REQUEST: text}}
        if read_request(found := self.find()) != before:
            return False
        # Every write of the status changes the version, too, and must not delay a failover.
        if request.kind is not RequestKind.FAILOVER:
            meta["resourceVersion"] = metadata(found)["resourceVersion"]
        try:
            self._merge({"metadata": meta})
        except ApiFailed as error:
            if error.is_conflict:
                return False
            raise
        return True

    def page_servers(self) -> AbstractAsyncContextManager[Servers]:
        return page_servers(self.namespace, self.name, wake_storage(self, self.session.person))

    def superuser(self) -> AbstractContextManager[Ask]:
        primary = self.read_status().primary
        if not primary:
            raise CommandFailed("there is no primary")

        def ask(database: str, statements: str) -> str:
            command = superuser_psql(database, f"PGOPTIONS={shield()}", "PGCLIENTENCODING=UTF8")
            command += ["--no-psqlrc", "--quiet", "--tuples-only", "--no-align"]
            command += ["--set", "ON_ERROR_STOP=1", "--command", statements]
            return read(["exec", "--namespace", self.namespace, primary, "--", *command], _SQL_SECONDS).strip()

        return nullcontext(ask)

    def primary_shell(self) -> AbstractContextManager[PrimaryShell]:
        # Imported late: psycopg would slow the start of other verbs.
        from lakebase_operator.cli.keep_awake import kept_awake

        status, port = self.wake(), PORTS[Port.POSTGRES]
        prefix = kubectl(inside(self.namespace, status.primary, Role.COMPUTE, "--stdin"))
        major, address = status.postgres_major, f"{naming.read_write(self.name)}.{self.namespace}.svc:{port}"
        bin_dir = PodSite.postgres_bin_dir(major)
        reader = wal_reader("lakebase", PodSite(""), status)
        shell = PrimaryShell(prefix, None, (), major, bin_dir, f"{DATA}/run", str(port), address, reader)
        return kept_awake(self, shell)

    def wake(self) -> ClusterStatus:
        """Returns a status with a primary. Wakes a sleeping lakebase by connecting to its proxy from a page server's pod."""
        status = self.read_status()
        if not status.is_asleep and not status.is_waking:
            if not status.primary:
                no_standby(self, status)
                raise CommandFailed("there is no primary")
            return status
        deadline = time.monotonic() + _WAKE_SECONDS
        while True:
            try:
                self._knock(wake_storage(self, self.session.person, prolongs=False))
                break
            except _PageServerGone as error:
                if time.monotonic() > deadline:
                    raise CommandFailed(f"{self.name} is asleep and does not wake: {error}") from error
                self.session.person.pause()
        while not (status := self.read_status()).primary:
            if time.monotonic() > deadline:
                raise CommandFailed(
                    f"{self.name} is asleep and does not wake: "
                    f"{'; '.join(status.waiting) or 'check that the operator is running'}"
                )
            self.session.person.pause()
        return status

    def _knock(self, status: ClusterStatus) -> None:
        """Connects to the read-write endpoint, which returns when a primary answers. Raises: CommandFailed, _PageServerGone."""
        server = inside(self.namespace, naming.page_server(self.name, status.shards[0].shard), Role.PAGE_SERVER)
        knock = [f"{POSTGRES_BIN}/pg_isready", "--host", naming.read_write(self.name), "--username", "postgres"]
        try:
            read([*server, *knock, "--timeout", str(_WAKE_SECONDS)], _WAKE_SECONDS)
        except CommandFailed as error:
            if any(words in str(error) for words in _POD_GONE):
                raise _PageServerGone(str(error)) from error
            raise CommandFailed(
                f"{self.name} is asleep and does not wake: {'; '.join(self.read_status().waiting) or error}"
            ) from error

    def read_password(self, place: str) -> str:
        data = cast("dict[str, str]", (self.session.get("Secret", place) or {}).get("data", {}))
        if "password" not in data:
            raise CommandFailed(
                f"the namespace {self.namespace} has no Secret {place} with the key `password`: "
                f"create it with `{self.command.kubectl('create', 'secret', 'generic', place, '--from-file=password=FILE')}`"
            )
        return base64.b64decode(data["password"]).decode(errors="replace")

    def source_password(self, migration: str) -> str:
        return texts_of(self.session.get("Secret", naming.source_password(self.name, migration))).get("password", "")

    def keep_source_password(self, migration: str, password: str | None) -> None:
        name, api = naming.source_password(self.name, migration), self.session.api
        if password is None:
            self.session.wait(api.delete("Secret", self.namespace, name))
            return
        # Without `blockOwnerDeletion`, which needs a further right.
        (owner,) = owned_by(Owner(self.name, self.namespace, str(metadata(self.find())["uid"])))
        owners = [{key: owner[key] for key in ("apiVersion", "kind", "name", "uid")}]
        meta = {"name": name, "namespace": self.namespace, "labels": {LABEL: self.name}, "ownerReferences": owners}
        data = {"password": base64.b64encode(password.encode()).decode()}
        self.session.wait(api.apply(new_object("Secret", {**meta}, data=data)))

    def page_server_shell(self) -> PageServerShell:
        pod = naming.page_server(self.name, self.read_status().shards[0].shard)
        prefix = kubectl(inside(self.namespace, pod, Role.PAGE_SERVER, "--stdin"))
        service, url = naming.read_write(self.name), self.declared_spec().object_storage.url
        return PageServerShell(prefix, None, f"{POSTGRES_BIN}/psql", "lakebase", service, PORTS[Port.POSTGRES], url)

    def compute_disk(self, name: str) -> ComputeDisk:
        return ComputeDisk(kubectl(inside(self.namespace, name, Role.COMPUTE)), DATA)

    def read_metrics(self, member: str) -> str:
        return read(metrics_call(self.namespace, member), _METRICS_SECONDS)

    def call_mirror(self, method: str, path: str, seconds: float | None) -> str:
        mirror = inside(self.namespace, naming.lakehouse(self.name), Role.LAKEHOUSE)
        return read(
            [*mirror, *ROLES[Role.LAKEHOUSE].program, "--config", f"{CONFIGURATION}/{CONFIG_FILE}", method, path],
            seconds,
        )

    def kill_compute(self, name: str) -> None:
        """Deletes its pod by force: the first process of a container ignores a SIGKILL from within."""
        pod = self.session.get("Pod", name) or {"metadata": {}}
        if [labels(pod).get(label) for label in (naming.LABEL_BRANCH, naming.LABEL_ROLE)] != [self.name, Role.COMPUTE]:
            raise CommandFailed(f"{name} was not killed: it is not a compute of a branch named {self.name}")
        self.session.wait(self.session.api.delete("Pod", self.namespace, name, str(metadata(pod)["uid"]), force=True))

    def list_backups(self, declared: Backup, cluster: str, *, as_json: bool) -> str:
        """Only the pods of backups have the store's keys, so this shows what the status has."""
        command = shlex.join(["lakebase", "engine", *list_arguments(declared, cluster)])
        self.session.person.remark(
            "only the newest backup in the status is shown. To list all, "
            f"set the access keys of the backup bucket in your environment, and run `{command}`"
        )
        state = self.read_status().backup
        known = [state.last] if state is not None and state.last is not None else []
        return (
            backups_json(known)
            if as_json
            else "".join(map(backup_text, known)) or "the lakebase's status lists no backup yet"
        )

    def _merge(self, changes: Object) -> int:
        """Patches the resource, and returns its generation."""
        patch = self.session.api.merge(self.kind, self.namespace, self.name, changes)
        return cast("int", metadata(self.session.wait(patch))["generation"])


def superuser_psql(database: str, *variables: str, program: str = "psql") -> list[str]:
    """Returns the command for psql in the primary's pod. As an argument, a database with `=` would be a connection string."""
    return ["env", f"PGDATABASE={database}", *variables, program, "--host", f"{DATA}/run", "--username", "postgres"]


def metrics_call(namespace: str, pod: str, path: str = "/metrics") -> list[str]:
    """Returns kubectl's arguments for reading a member's metrics through the API server."""
    return ["get", "--raw", f"/api/v1/namespaces/{namespace}/pods/{pod}:{PORTS[Port.METRICS]}/proxy{path}"]


def status_of(found: Object) -> ClusterStatus:
    """Returns a resource's status, which is empty until the operator has written one. Raises: StatusUnreadable."""
    stored = read_status(found)
    return stored.status if stored is not None else ClusterStatus()


def _tenant_secret(status: ClusterStatus, role: str) -> str:
    """Names the Secret of the Database that is called like the role; empty if there is none. The status lacks `spec.name`."""
    for record in status.entries or ():
        namespace, _, resource = record.entry.partition(" ")[2].partition("/")
        if is_tenancy(record.entry) and resource == role and not refusal_of(record):
            return f"the Secret {resource}-database of the namespace {namespace}"
    return ""
