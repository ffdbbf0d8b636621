"""Carries out the steps of a plan through the API server and the members' admin ports.

The planner decides what happens; the `apply*` modules only check how far a step has got. `tests/unit/plan/test_appliers.py`
counts their branches.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus

from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch_model import DatabaseReply, StartKind
from lakebase_operator.plan.certificate_model import RenewAuthority
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.model import (
    Answer,
    DeclareDatabase,
    EnsureMember,
    ImportJob,
    Outcome,
    PointEndpoints,
    RemoveJob,
    RemoveMember,
    ResizeMember,
    Step,
    StopMember,
    WriteStatus,
)
from lakebase_operator.plan.operations.sizes.step_types import SetRequests
from lakebase_operator.plan.operations.standby.step_types import CompareLogins
from lakebase_operator.plan.roles_model import DeclareRoles, SetClientCertificate
from lakebase_operator.platform import CallRefused, StatusUnreadable, VersionConflict
from lakebase_operator.platform.calls import call, outcome_of
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_endpoints import point_endpoints
from lakebase_operator.platform.kubernetes.apply_members import MemberApplier
from lakebase_operator.platform.kubernetes.custom_resources import read_status, stored_status, with_status
from lakebase_operator.platform.kubernetes.login_secrets import SUPERUSER, stored_passwords
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.ownership import (
    change_owner,
    is_kept,
    misplaced,
    retains,
)
from lakebase_operator.platform.kubernetes.parts import Parts
from lakebase_operator.platform.kubernetes.pod_status import members_of_branches
from lakebase_operator.platform.kubernetes.resize import resize
from lakebase_operator.platform.kubernetes.source_logins import compare_with_source
from lakebase_operator.platform.kubernetes.watch_cache import metadata
from lakebase_operator.postgres.conninfo import make_conninfo
from lakebase_operator.postgres.declare.bootstrap import Declaration, admit, declare
from lakebase_operator.postgres.declare.declared_entries import declare_entries
from lakebase_operator.resources.kubernetes.member import safekeeper_budget
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.network_policy import policies
from lakebase_operator.resources.kubernetes.pod import template
from lakebase_operator.resources.kubernetes.proxies import shared_by, undeclared
from lakebase_operator.resources.kubernetes.site import OPERATOR_ROLE
from lakebase_operator.resources.pg_hba import FIRST_DATABASE
from lakebase_operator.resources.site import Role


class Applier:
    """Applies steps for one lakebase."""

    def __init__(self, parts: Parts, nodes: Nodes, written: Callable[[Object], None]) -> None:
        """written: is called with the LakebaseCluster after each write of its status."""
        self._parts = parts
        self._api, self._objects, self._owner = parts.writer.api, parts.writer.objects, parts.writer.owner
        self._writer = parts.writer
        self._members = MemberApplier(parts, nodes)
        self._written = written
        # The steps of all members run concurrently, and each one corrects the owner references of the whole lakebase.
        self._owning = asyncio.Lock()

    async def apply(self, found: Object, cluster: Declared, step: Step) -> Outcome:
        """Carries out one step, and returns a failure as its outcome. found: the LakebaseCluster as it was last seen."""
        return await outcome_of(_reporting_refusals(self._carry_out(found, cluster, step)), ApiFailed, StatusUnreadable)

    async def let_in(self) -> None:
        """Writes the network policies that admit this operator: it may run in another namespace than its predecessor.

        Raises: ApiFailed, CallRefused.
        """
        if self._parts.settings.has_network_policies:
            for policy in policies(self._owner, self._parts.settings.namespace):
                await self._writer.put(policy)

    async def _carry_out(self, found: Object, cluster: Declared, step: Step) -> Answer:
        match step:
            case WriteStatus(expected, status):
                await self._write_status(found, expected, status)
            case EnsureMember():
                await self._ensure(found, cluster, step)
            case ResizeMember():
                await resize(self._writer, step, template(cluster.spec, Role.COMPUTE, self._parts.pods))
            case SetRequests():
                await self._parts.requests.change(step, template(cluster.spec, Role.COMPUTE, self._parts.pods))
            case StopMember(name):
                await self._members.stop(name)
                await self._put_budget(found, cluster)
            case RemoveMember():
                # Before the member: once the last pooler is gone, no step would be repeated.
                for kind, name in undeclared(self._owner, cluster.spec):
                    await self._writer.delete(kind, name)
                await self._members.remove(step)
                # The disruption budget must shrink with the number of safekeepers, or no node could be drained.
                await self._put_budget(found, cluster)
            case ImportJob():
                await self._parts.jobs.start(cluster, step)
            case RunJob():
                await self._parts.jobs.run(cluster, step, stored_status(found))
            case RemoveJob(name):
                await self._parts.jobs.remove(name)
            case DeclareDatabase():
                return await self._declare(found, cluster, step)
            case DeclareRoles(member):
                parts = self._parts
                where, replicas = parts.superuser_at(member), {it: parts.superuser_at(it) for it in step.replicas}
                return await declare_entries(where, step, parts.role_secrets.read, parts.tenancy.passwords, replicas)
            case CompareLogins():
                return await compare_with_source(self._parts, cluster.spec, step)
            case PointEndpoints(wanted):
                await point_endpoints(self._writer, cluster, wanted, self._parts.settings.ip_family)
            case SetClientCertificate():
                await self._parts.authority.set_client(step)
            case RenewAuthority(due_ms, members):
                await self._renew_authority(due_ms, members)
            case _:
                return await call(self._parts.clients, step)
        return None

    async def _write_status(self, found: Object, expected: str | None, status: ClusterStatus) -> None:
        version = str(metadata(found)["resourceVersion"])
        if (expected is None and read_status(found)) or (expected is not None and expected != version):
            raise VersionConflict(f"the cluster has version {version}, not {expected}")
        try:
            self._written(await self._api.replace(with_status(found, status), "status"))
        except ApiFailed as error:
            raise VersionConflict(str(error)) if error.is_conflict else error from error

    async def _renew_authority(self, due_ms: int, members: Sequence[tuple[str, Role]]) -> None:
        """Takes the step once all members have a certificate of the newest authority, those of the branches included."""
        everybody = dict((*members, *members_of_branches(self._objects, self._owner)))
        self._parts.newest.keep_only(everybody)
        for name, role in everybody.items():
            await self._parts.newest.check(name, role)
        await self._parts.authority.renew(due_ms, self._parts.branch)

    # --- Members -------------------------------------------------------------------------------------------------------

    async def _ensure(self, found: Object, cluster: Declared, step: EnsureMember) -> None:
        """Ensures the member first, then the shared objects: if a quota refuses those, evicted members must still come back."""
        try:
            await self._members.ensure(cluster, step)
        finally:
            # Set owners and the removal note even if the pod is refused. Otherwise deleting the lakebase could delete retained
            # volumes, or leave data in the bucket.
            await self._set_owners(kept=retains(self._owner, cluster.spec))
            if identity := self._parts.authority.cluster():
                await self._parts.jobs.removal.ensure(cluster.spec, identity)
        if step.manifest.role is Role.SAFEKEEPER:
            await self._put_budget(found, cluster)
        await self.let_in()
        has_policies = self._parts.settings.has_network_policies
        for document in shared_by(step.manifest.role, self._owner, cluster.spec, has_network_policies=has_policies):
            await self._writer.put(document)

    async def _set_owners(self, *, kept: bool) -> None:
        """Sets the owner references that decide what is deleted with the lakebase. kept: volumes and authority outlive it.

        Covers all members, because a member that waits for its restart, perhaps for ever, gets no step of its own.
        """
        async with self._owning:
            for found in misplaced(self._objects, self._owner, kept=kept):
                try:
                    self._objects.put(await change_owner(self._api, found, self._owner, kept=not is_kept(found)))
                except ApiFailed as error:
                    # The object was deleted, and the watch has not reported that yet.
                    if error.status != HTTPStatus.NOT_FOUND:
                        raise

    async def _put_budget(self, found: Object, cluster: Declared) -> None:
        """Writes the safekeepers' PodDisruptionBudget for the membership in the stored status. A Branch has no safekeepers."""
        if self._owner.host:
            return
        await self._writer.put(safekeeper_budget(self._owner, cluster.spec.safekeepers.count, stored_status(found)))

    # --- PostgreSQL ----------------------------------------------------------------------------------------------------

    async def _declare(self, found: Object, cluster: Declared, step: DeclareDatabase) -> DatabaseReply:
        logins, stored = await self._parts.logins.read(cluster.spec), read_status(found)
        first, reply = step.first_start, DatabaseReply()
        # The status is about the state that serves, also while a restore prepares its successor.
        is_declared = first is None and stored is not None and stored.status.bootstrap.declared
        source = first.passwords_from if first is not None else ""
        if not is_declared or not all(kept.is_known for kept in logins.values()):
            where = self._parts.superuser_at(step.member)
            login, superuser = logins.get(step.owner), logins.get(SUPERUSER)
            declaration = Declaration(
                login=login.login if login is not None else None,
                post_init_sql=step.post_init_sql,
                superuser_password=superuser.login.password if superuser is not None else None,
                knows_login=login is not None and login.is_known,
                stored_users=frozenset(stored_passwords(logins)),
                first_start=first,
                source_field=step.source_field,
                has_new_major=step.has_new_major,
                database_options=dict(step.database_options),
                previous=source and self._parts.superuser_at(source),
            )
            if step.lacks_operator:
                await asyncio.to_thread(admit, make_conninfo(where, user="postgres"), FIRST_DATABASE, OPERATOR_ROLE)
            reply = await asyncio.to_thread(declare, where, declaration)
        if first is not None and first.kind not in (StartKind.BRANCH, StartKind.PROMOTION):
            # The state that serves may still lack a changed password, and the restore may yet fail.
            return reply
        for kept in logins.values():
            # Write the Secrets last: a login that its Secret marks as known is not declared again, so PostgreSQL must have the
            # password.
            await self._parts.logins.write(kept)
        return reply


async def _reporting_refusals(work: Awaitable[Answer]) -> Answer:
    """Awaits `work`, and turns a refusal of the API server into CallRefused, which the status shows to people."""
    try:
        return await work
    except ApiFailed as error:
        if error.is_refusal:
            raise CallRefused(error.status, error.reason, str(error)) from error
        raise
