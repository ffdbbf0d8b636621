"""Carries out the steps of a plan on this machine.

The planner decides what happens; this module only checks how far a step has got. `tests/unit/plan/test_appliers.py` counts its
branches.
"""

import asyncio
import os
import pwd
import shutil
import uuid
from pathlib import Path

from lakebase_operator.api.cluster import Declared
from lakebase_operator.api.proxy import Target
from lakebase_operator.file_presence import is_present
from lakebase_operator.plan.branch_model import DatabaseReply
from lakebase_operator.plan.certificate_model import RenewAuthority
from lakebase_operator.plan.job_model import RunJob
from lakebase_operator.plan.model import (
    Answer,
    DeclareDatabase,
    Endpoints,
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
from lakebase_operator.platform.calls import call, outcome_of
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.local.backup_store import member_variables
from lakebase_operator.platform.local.directory import READ_WRITE, MemberNote
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import make_way, write_durably
from lakebase_operator.platform.local.jobs import Jobs
from lakebase_operator.platform.local.member_program import with_program
from lakebase_operator.platform.local.members import MemberState, Phase, WantedMember
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.local.source_logins import compare_with_source
from lakebase_operator.platform.local.state_files import write_status
from lakebase_operator.platform.local.status_file import StoreDamaged
from lakebase_operator.platform.local.wake import wake
from lakebase_operator.postgres.declare.bootstrap import Declaration, declare
from lakebase_operator.postgres.declare.declared_entries import declare_entries
from lakebase_operator.resources.client_tls import hostnames_of
from lakebase_operator.resources.max_loss import MAX_LOSS_FILE
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.postgres_metrics import METRICS_FILE
from lakebase_operator.resources.roles import ROLES
from lakebase_operator.resources.same_zone import SAME_ZONE_FILE
from lakebase_operator.resources.site import Port, Role


class Applier:
    """Applies steps for one lakebase."""

    def __init__(self, site: LocalSite, clients: Clients, jobs: Jobs) -> None:
        self._directory = site.directory
        self._site = site
        self._clients = clients
        self._jobs = jobs

    async def apply(self, cluster: Declared, step: Step) -> Outcome:
        """Carries out one step, and returns a failure as its outcome."""
        return await outcome_of(self._carry_out(cluster, step), StoreDamaged, NotReady)

    async def _carry_out(self, cluster: Declared, step: Step) -> Answer:
        match step:
            case WriteStatus(expected, status):
                await asyncio.to_thread(write_status, self._directory, expected, status)
            case EnsureMember():
                await self._ensure(cluster, step)
            case StopMember(name):
                await asyncio.to_thread(self._directory.supervisor.unwant, name)
            case RemoveMember(name, volume):
                await asyncio.to_thread(self._remove, name, volume)
            case ImportJob() | RunJob():
                self._jobs.start(cluster, step)
            case RemoveJob(name):
                await self._jobs.remove(name)
            case DeclareDatabase():
                return await self._declare(cluster, step)
            case DeclareRoles(member):
                where, of_tenants = self._site.superuser_at(member), self._site.databases.passwords
                replicas = {name: self._site.superuser_at(name) for name in step.replicas}
                return await declare_entries(where, step, self._site.role_passwords.read, of_tenants, replicas)
            case CompareLogins():
                return await compare_with_source(self._site, cluster.spec, step)
            case PointEndpoints(endpoints):
                await asyncio.to_thread(self._point, cluster, endpoints)
            case SetClientCertificate():
                await self._site.client_certificates.set(step)
            case RenewAuthority() | ResizeMember() | SetRequests():
                # Never planned on this platform: a local lakebase keeps its certificate authority, and its members have no size.
                pass
            case _:
                return await call(self._clients, step)
        return None

    # --- Members -------------------------------------------------------------------------------------------------------

    async def _ensure(self, cluster: Declared, step: EnsureMember) -> None:
        manifest = step.manifest
        name, role, record = manifest.name, manifest.role, ROLES[manifest.role]
        supervisor = self._directory.supervisor
        if not step.restarts and supervisor.live_revision(name) not in (None, manifest.revision):
            return
        directory = self._directory.member(name)
        make_way(directory, for_others=self._postgres_group(role) is not None)
        hostnames = hostnames_of(cluster.spec, role)
        await self._site.authority.ensure(manifest.cluster, record.certificate, name, manifest.branch, hostnames)
        if cluster.spec.needs_tls or manifest.has_tls:
            self._site.authority.share(name, self._postgres_group(role))
        await asyncio.to_thread(self._put_files, directory, manifest)
        incarnation = _incarnation(step, supervisor.wanted_member(name), supervisor.state(name))
        member = WantedMember(
            name=name,
            command=[],
            directory=os.fspath(directory),
            log=os.fspath(self._directory.log(name)),
            incarnation=incarnation,
            revision=manifest.revision,
            restart=step.keeps_running,
            requires=os.fspath(self._directory.volume(name) / "identity"),
            stop_order=record.stop_order,
            stop_timeout_seconds=record.stop_seconds,
            listener=os.fspath(self._directory.listener),
            confinement=self._site.confinement(name, role),
            environment=manifest.variables | member_variables(cluster.spec, manifest) | self._site.variables(role),
            has_backup_keys=manifest.reads_backup,
            has_lakehouse_keys=record.has_lakehouse_keys,
        )
        engine, config = self._site.settings.engine.lakebase, os.fspath(directory / _main_file(manifest))
        await asyncio.to_thread(supervisor.want, with_program(self._directory, member, role, engine, config))
        # The volume comes last, because it lets the member start: a new, empty one must not be used with the old configuration.
        await asyncio.to_thread(self._make_volume, name, role)

    def _put_files(self, directory: Path, manifest: Manifest) -> None:
        note = MemberNote(manifest.role, manifest.digest, dict(manifest.labels))
        if MemberNote.read(directory) == note:
            return
        for file, content in manifest.files.items():
            # PostgreSQL reads its own configuration files; the main file is the agent's.
            group = None if file == _main_file(manifest) else self._postgres_group(manifest.role)
            write_durably(directory / file, content, group=group)
        for file in {METRICS_FILE, MAX_LOSS_FILE, SAME_ZONE_FILE} - manifest.files.keys():
            (directory / file).unlink(missing_ok=True)
        note.write(directory)

    def _postgres_group(self, role: Role) -> int | None:
        """Returns the group ID of PostgreSQL's user, if a member of this role runs PostgreSQL or PgBouncer as another user."""
        user = self._site.settings.engine.postgres_user
        return pwd.getpwnam(user).pw_gid if user and Port.POSTGRES in ROLES[role].ports else None

    def _make_volume(self, name: str, role: Role) -> None:
        """Creates an empty volume if the member has none. The identity file is written last, and marks the volume complete."""
        volume = self._directory.volume(name)
        identity = volume / "identity"
        if is_present(identity):
            return
        make_way(volume / "data", for_others=self._postgres_group(role) is not None)
        write_durably(identity, f"{uuid.uuid4()}\n")
        wake(self._directory.supervisor.wake)

    def _remove(self, name: str, volume: bool) -> None:
        supervisor = self._directory.supervisor
        supervisor.unwant(name)
        if supervisor.state(name) is not None:
            # The files are deleted after the process has ended. The planner repeats the step until then.
            return
        supervisor.release(name)
        if volume:
            shutil.rmtree(self._directory.volume(name), ignore_errors=True)
        # The member's files go after its volume: while they exist, the planner repeats an interrupted removal.
        shutil.rmtree(self._directory.member(name), ignore_errors=True)
        self._site.note_removed(name)

    # --- PostgreSQL ----------------------------------------------------------------------------------------------------

    async def _declare(self, cluster: Declared, step: DeclareDatabase) -> DatabaseReply:
        port = self._directory.endpoint(READ_WRITE)
        passwords = self._site.passwords
        login = passwords.login(self._site.settings.loopback, port, step.owner, step.database) if step.owner else None
        superuser = passwords.superuser() if cluster.spec.postgres.superuser_access else None
        known = passwords.application()
        knows_login = known is not None and known.user == step.owner
        source = step.first_start.passwords_from if step.first_start else ""
        previous = self._site.superuser_at(source) if source else ""
        declaration = Declaration(
            login,
            step.post_init_sql,
            superuser,
            knows_login,
            stored_users=frozenset(passwords.stored(with_superuser=superuser is not None)),
            first_start=step.first_start,
            previous=previous,
            system_id=step.system_id,
            source_field=step.source_field,
            has_new_major=step.has_new_major,
            database_options=dict(step.database_options),
        )
        where = self._site.superuser_at(step.member)
        reply = await asyncio.to_thread(declare, where, declaration)
        # Store the passwords last: a stored login is not declared again, so PostgreSQL must already have its password.
        if login is not None:
            passwords.keep(login)
        if superuser is not None:
            passwords.keep_superuser(superuser)
        return reply

    def _point(self, cluster: Declared, endpoints: Endpoints) -> None:
        def target(name: str) -> Target:
            place = self._site.place(name, Role.COMPUTE)
            port = place.ports[Port.POSTGRES]
            return Target(name, place.host, port, os.fspath(Path(place.handover_dir) / f".s.PGSQL.{port}"))

        read_write = [target(endpoints.read_write)] if endpoints.read_write else []
        read_only = [target(name) for name in endpoints.read_only]
        self._directory.targets.set(
            read_write,
            read_only,
            is_fenced=cluster.spec.fenced,
            is_asleep=endpoints.is_asleep,
            why=endpoints.why,
            draining=endpoints.draining,
        )


def _incarnation(step: EnsureMember, wanted: WantedMember | None, state: MemberState | None) -> int:
    """The incarnation to ask the supervisor for. A higher one starts a new process; a repeated step must not raise it again."""
    present = max(wanted.incarnation if wanted else 0, state.incarnation if state else 0)
    if wanted is None or wanted.revision != step.manifest.revision:
        return present + 1
    # The supervisor starts an incarnation that it has not taken up yet, and restarts a member that it keeps running.
    stays_ended = (
        state is not None
        and state.phase is Phase.ENDED
        and state.incarnation == wanted.incarnation
        and not wanted.restart
        and step.replaces in ("", state.instance)
    )
    return present + 1 if stays_ended else present


def _main_file(manifest: Manifest) -> str:
    return next(iter(manifest.files))
