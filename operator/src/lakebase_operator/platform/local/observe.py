"""Observes a local lakebase: the stored status first, then processes, disks, admin ports, object storage, endpoints.

All members are polled concurrently, with a timeout. A missing answer is reported; drawing conclusions is left to the planner.
"""

import time
from contextlib import suppress
from dataclasses import replace

from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import (
    Endpoints,
    Observed,
    ObservedMember,
)
from lakebase_operator.plan.reports import CallProblem, ComputeReport, LastReport
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.clients import Clients
from lakebase_operator.platform.local.directory import READ_WRITE, Directory, MemberNote
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.files import FileDamaged, last_line, read_bytes
from lakebase_operator.platform.local.jobs import Jobs
from lakebase_operator.platform.local.local_proxy import Targets
from lakebase_operator.platform.local.members import MemberState, boot_id, boot_seconds
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.local.state_files import read_request, read_status
from lakebase_operator.platform.local.supervisor import describe, running_supervisor
from lakebase_operator.platform.local.tls import offers_tls
from lakebase_operator.platform.member_poller import Description, MemberPoller
from lakebase_operator.platform.probe import probe
from lakebase_operator.platform.stored_description import clusters_in, read_description
from lakebase_operator.postgres.scram_verifiers import NoPassword
from lakebase_operator.resources.site import Role

_STORE_SECONDS = 1.0


class Observer:
    """Observes one lakebase or branch. `status` also observes through it."""

    _is_operator = False
    """Only the operator keeps the files with logins and passwords current."""

    def __init__(self, directory: Directory, family: Family | None = None) -> None:
        """family: the caller keeps it up to date; without it, the branches are as they were at this call.

        Raises: NotReady if the directory holds no lakebase.
        """
        self._directory = directory
        self._family = family or Family(directory)
        self._site = LocalSite(directory, directory.settings(), self._family.issuing)
        self._clients = Clients(self._site)
        self._jobs = Jobs(directory, self._site.settings)
        password = self._source_password if self._is_operator else None
        self._poller = MemberPoller(self._clients, self._probe, self._describe, _STORE_SECONDS, password)
        self._ends: dict[str, tuple[str, str]] = {}

    async def observe(self, cluster: Declared) -> Observed:
        """Returns a complete observation.

        Raises: StatusUnreadable.
        """
        branch = self._directory.branch
        stored = read_status(self._directory) if branch else self._family.stored()
        request = read_request(self._directory)
        host, declared = self._family.host(branch) if branch else None, self._family.declared
        if stored is not None:
            self._site.forget_removed(stored.status)
        if self._is_operator and stored is not None and not branch:
            self._follow_tls(is_on=offers_tls(cluster.spec, stored.status))
        began_at = time.monotonic()
        roles = self._roles()
        polled = await self._poller.observe(
            cluster,
            self._site,
            stored,
            self._hint(),
            roles,
            began_at,
            store_changed=self._jobs.changed(),
            host=host,
            declared=declared,
            request=request,
        )
        forwarded = self._forwarded()
        certificates, due = self._site.authority.seen(roles)
        return replace(
            polled,
            command=self._directory.command.anywhere,
            members=self._members(roles, due),
            certificates=replace(certificates, clients=self._site.client_certificates.seen()),
            jobs={} if branch else self._jobs.seen(),
            password_versions=None if branch else self._site.role_passwords.versions(cluster.spec),
            tenants=None if branch else self._site.databases.tenants(),
            lacks_login=self._site.passwords.lacks(cluster.spec),
            endpoints=_endpoints(forwarded),
            waiting_clients=forwarded.waiting,
            is_unused=forwarded.is_unused,
        )

    async def glance(self, compute: str) -> LastReport[ComputeReport]:
        """Polls a single compute between rounds."""
        return await self._poller.glance(compute)

    async def close(self) -> None:
        """Cancels the running job and pending polls, and closes all connections."""
        for part in (self._jobs, self._poller, self._clients):
            await part.close()

    async def _source_password(self, migration: str) -> str:
        return self._site.passwords.of_source(migration)

    def _follow_tls(self, *, is_on: bool) -> None:
        """Keeps the URIs in the files of logins current. A damaged file is reported where its password is needed."""
        with suppress(FileDamaged, OSError):
            self._site.passwords.follow_tls(is_on=is_on)
        with suppress(FileDamaged, NoPassword, OSError):
            self._site.databases.follow_tls(
                self._site.settings.loopback, self._directory.endpoint(READ_WRITE), is_on=is_on
            )

    # --- Processes and disks -------------------------------------------------------------------------------------------

    def _roles(self) -> dict[str, Role]:
        """Returns the role of every member that has files in the directory."""
        notes = {path.name: MemberNote.read(path) for path in self._directory.members.iterdir()}
        return {name: note.role for name, note in notes.items() if note is not None}

    def _members(self, roles: dict[str, Role], due: set[str]) -> dict[str, ObservedMember]:
        supervised = running_supervisor(self._directory.supervisor) is not None
        return {
            name: self._member(name, role, supervised=supervised, is_due=name in due) for name, role in roles.items()
        }

    def _member(self, name: str, role: Role, *, supervised: bool, is_due: bool) -> ObservedMember:
        files = self._directory.supervisor
        wanted, state = files.wanted_member(name), files.state(name)
        note = MemberNote.read(self._directory.member(name))
        try:
            disk = read_bytes(f"{self._directory.volume(name)}/identity").decode().strip()
        except FileNotFoundError, NotADirectoryError:
            disk = None
        running = state is not None and state.is_live
        ended_ms = running_ms = 0
        if state is not None and running and state.started_at is not None:
            running_ms = max(1, round((boot_seconds() - state.started_at) * 1000))
        if state is not None and not running and state.boot == boot_id() and state.ended_at is not None:
            ended_ms = max(1, round((boot_seconds() - state.ended_at) * 1000))
        return ObservedMember(
            name=name,
            role=role,
            # A wanted member without a report may be starting right now, unless its disk is missing.
            running=running or (state is None and wanted is not None and disk is not None),
            sighted=supervised and (state is not None or wanted is None),
            zone=self._directory.where(name).zone,
            instance=state.instance if state is not None else "",
            running_ms=running_ms,
            ended_ms=ended_ms,
            quick_ends=state.quick_ends if state is not None else 0,
            exit=self._end(name, state) if state is not None and not running else "",
            revision=state.revision if state is not None else "",
            # An empty digest makes the planner rewrite the member's files, which renews a certificate that is due.
            digest=note.digest if note is not None and not is_due else "",
            labels=note.labels if note is not None else {},
            disk=disk or "",
            start_problem=(state.error or "") if state is not None else "",
        )

    def _end(self, name: str, state: MemberState) -> str:
        """Describes how a process exited, with the last line of its log; cached for each process."""
        known = self._ends.get(name)
        if known is not None and known[0] == state.instance:
            return known[1]
        text = describe(state.exit_status)
        if state.exit_status is not None and state.exit_status > 0:
            text = f"{text}: {last_line(self._directory.log(name))}"
        self._ends[name] = (state.instance, text)
        return text

    # --- Endpoints -----------------------------------------------------------------------------------------------------

    def _forwarded(self) -> Targets:
        return self._directory.targets.forwarded() or Targets()

    async def _probe(self) -> bool:
        if not self._forwarded().read_write:
            # The local proxy would say the same only after 50 ms, which each round of a start or a restore would wait for.
            raise CallFailed(CallProblem.OTHER, "the read-write endpoint leads to no compute")
        return await probe(self._site.settings.loopback, self._site.read_write_port)

    # --- Object storage --------------------------------------------------------------------------------------------------

    def _hint(self) -> str:
        """Returns the lakebase's UUID: from the authority, or else that of the only lakebase in the directory's own objects."""
        own = self._directory.cluster()
        if own or not self._site.object_storage_url.startswith(f"file://{self._directory.root}/"):
            return own
        found = clusters_in(self._site.object_storage_url)
        return found[0] if len(found) == 1 else ""

    async def _describe(self, cluster: Declared, identity: str, is_known: bool, branch: str) -> Description:
        del cluster
        url = self._site.object_storage_url
        return await read_description(
            self._site.settings.engine.lakebase, url, identity, is_known=is_known, branch=branch
        )


def _endpoints(forwarded: Targets) -> Endpoints:
    first = forwarded.read_write[0].member if forwarded.read_write else ""
    read_only = tuple(target.member for target in forwarded.read_only)
    return Endpoints(
        first, read_only, is_asleep=forwarded.is_asleep, why=forwarded.why, draining=tuple(forwarded.draining)
    )
