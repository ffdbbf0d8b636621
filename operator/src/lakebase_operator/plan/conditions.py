"""Derives the parts of the status that people read: conditions, phase, counts.

Messages avoid times and moving positions, because each change costs a write of the status.
`docs/reference/conditions.md` explains each reason.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from lakebase_operator.api.branch_status import FirstError
from lakebase_operator.api.object_storage import OBJECT_KEY
from lakebase_operator.api.quantities import Lsn, format_lsn
from lakebase_operator.api.status import Condition, FailoverCause, FailoverPhase, MemberCounts, ShardGrant
from lakebase_operator.api.stream import HANDED_OVER, failed_promotion_text, restore_problem
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.bootstrap import (
    DECLARATION_REFUSED,
    IMPORT_JOB,
    STATEMENT_FAILED,
    declarations,
    denied_import,
    given_up,
)
from lakebase_operator.plan.branch.differences import not_in_force, volumes
from lakebase_operator.plan.branch.endpoints import serves_reads
from lakebase_operator.plan.branch.proxies import pooler_count
from lakebase_operator.plan.branch.read_scaling import note_selector
from lakebase_operator.plan.cluster.authority_rotation import is_ending, late
from lakebase_operator.plan.cluster.failing_safekeeper_disks import has_failed
from lakebase_operator.plan.cluster.spreading import moving
from lakebase_operator.plan.core.computes import (
    cannot_start,
    grant_of,
    has_primary,
    highest_commit_lsn_seen,
    is_primary,
    is_replica,
    is_spare,
    silent_ms,
)
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, REASON_CHARACTERS, Draft, Kind
from lakebase_operator.plan.core.postgres_check import failure
from lakebase_operator.plan.core.quorum import NOBODY, Log, all_members, are_safekeepers_on_demand, observe_log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.core.seal import why_start_waits
from lakebase_operator.plan.core.set_back_disks import doubt_text
from lakebase_operator.plan.model import (
    NAME_TAKEN,
    DeclareDatabase,
    EnsureMember,
    ImportJob,
    JobState,
    PointEndpoints,
    RemoveMember,
    Result,
    StoreAnswer,
)
from lakebase_operator.plan.operations.reshard.status import failed_resharding
from lakebase_operator.plan.operations.sleep.status import available_in_sleep, page_service_in_sleep
from lakebase_operator.plan.reports import CallProblem, MemberReport, StorageTrouble
from lakebase_operator.plan.roles_model import SetClientCertificate
from lakebase_operator.resources.roles import ROLES

QUICK_ENDS_MAX = 3
"""A member that crashed at startup this many times in a row is reported as unable to start."""
_Problems = Iterator[tuple[str, str]]
"""Reasons and messages for the condition `Degraded`."""


@dataclass(frozen=True)
class _PagesAhead:
    """Page servers have applied WAL up to `applied`, which is beyond the end of the log."""

    applied: Lsn
    end_of_log: Lsn


def describe(draft: Draft, reporters: Sequence[Reporter]) -> None:
    """Adds conditions, phase, counts and the waiting list to the status. Called after all decisions.

    Silence shorter than the detection time is mostly ignored, so that one lost call does not make conditions flap.
    """
    stored = draft.stored
    log = observe_log(draft.observed, stored.identity, stored.membership, silent_ms_max=draft.spec.failover.detection)
    if log.configuration is None and stored.bootstrap.log_created:
        # No safekeeper answers, so only the status names the members.
        log = replace(log, configuration=stored.membership)
    differences = not_in_force(draft)
    storage = _object_storage(draft)
    ahead = _pages_ahead(draft, log)
    conditions = [
        _awaited_stream(draft) or available_in_sleep(draft) or _available(draft, log),
        _write_quorum(draft, log),
        _page_service(draft),
        storage,
        *_conditional_writes(draft),
        _certificates(draft),
        _fencing_armed(draft, log),
        _io_uring(draft),
        next(filter(None, (it.progress(draft) for it in reporters)), None) or _rollout(draft, differences),
        _degraded(draft, log, storage, ahead),
        _fenced(draft, log),
        _paused(draft),
        *(condition for it in reporters for condition in it.conditions(draft, log)),
    ]
    by_type = {condition.type: condition for condition in conditions}
    by_type["Ready"] = _ready(draft, by_type)
    conditions.insert(0, by_type["Ready"])
    replicas = [it.name for it in stored.computes if it.name != stored.primary and serves_reads(draft, it.name)]
    draft.note(
        observed_generation=draft.observed.generation,
        accepted_spec=draft.observed.accepted_spec,
        previous_spec=draft.observed.previous_spec,
        extension_images=dict(draft.observed.fleet.used_extension_images) or None,
        imageless_extensions=draft.observed.fleet.imageless_extensions,
        refused_generation=draft.observed.refused_generation,
        conditions=tuple(conditions),
        members=_counts(draft, log, len(replicas)),
        replicas=len(replicas),
        phase=_phase(draft, by_type),
        summary=_summary(by_type),
        waiting=tuple(draft.waiting),
        awaits_store_for=draft.awaits_store_for,
        first_errors=tuple(draft.first_errors),
        not_in_force=differences,
        volumes=volumes(draft),
        end_of_log=format_lsn(ahead.end_of_log) if ahead else "",
    )
    note_selector(draft, replicas)
    is_same_log = draft.status.identity == stored.identity or stored.identity is None
    if draft.status != draft.stored and draft.status.commit_lsn == draft.stored.commit_lsn and is_same_log:
        # The commit position moves all the time, so it is updated only when the status is written anyway.
        draft.note(commit_lsn=format_lsn(highest_commit_lsn_seen(draft, log)))


def _summary(conditions: dict[str, Condition]) -> str:
    """The most important problem, in one line; empty if there is none."""
    ready, degraded = conditions["Ready"], conditions["Degraded"]
    worst = degraded if degraded.status == "True" else ready if ready.status != "True" else None
    return f"{worst.reason}: {worst.message}".removesuffix(": ").replace("\n", " ") if worst is not None else ""


def _awaited_stream(draft: Draft) -> Condition | None:
    """The condition `Available` while PostgreSQL's start waits for the stream's bucket; otherwise None."""
    why = "" if draft.spec.fenced or draft.spec.paused else why_start_waits(draft)
    return Condition.of("Available", False, "AwaitsStream", why[:MESSAGE_CHARACTERS]) if why else None


def _available(draft: Draft, log: Log) -> Condition:
    """True if the read-write endpoint accepts connections and the primary has a quorum in the current term."""
    stored = draft.stored
    report = draft.compute(stored.primary)
    if stored.upgrade is not None:
        return Condition.of(
            "Available", False, "Upgrading", f"writes wait for the upgrade to PostgreSQL {stored.upgrade.to_major}"
        )
    if stored.is_fenced:
        return Condition.of(
            "Available", False, "Fenced", "there is no primary, since the lakebase was fenced to stop all writes"
        )
    if not stored.primary:
        return Condition.of("Available", False, "NoPrimary", "PostgreSQL has not started yet")
    if stored.failover is not None:
        text = f"{stored.failover.target} is becoming the primary"
        return Condition.of("Available", False, "FailoverInProgress", text)
    if report is None:
        # Clients may still reach a primary that the operator cannot reach, so the safekeepers' view decides.
        if not _is_writer_heard(log, stored.term):
            return Condition.of("Available", False, "PrimaryUnreachable", f"{stored.primary} does not answer")
    elif not is_primary(report, stored.term):
        why = f": {report.start_error[:REASON_CHARACTERS]}" if cannot_start(report) else ""
        return Condition.of("Available", False, "PrimaryStarting", f"{stored.primary} is {report.state}{why}")
    elif not report.quorum:
        return Condition.of(
            "Available",
            False,
            "NoQuorum",
            f"{stored.primary} cannot reach a majority of the safekeepers, so commits wait",
        )
    if draft.observed.endpoints.read_write != stored.primary:
        text = "the read-write address does not point to the primary yet"
        return Condition.of("Available", False, "EndpointElsewhere", text)
    probe = draft.observed.read_write_probe
    if probe.failures > 1 or probe.now is False:
        text = "connections to the read-write address do not reach the primary"
        return Condition.of("Available", False, "EndpointUnreachable", text)
    return Condition.of("Available", True, "PrimaryServes", f"{stored.primary} accepts writes")


def _is_writer_heard(log: Log, term: int) -> bool:
    """Whether a majority has just heard from the writer of this term. Its heartbeats come every few hundred milliseconds."""
    heard_ms_max = 1000
    return log.majority(
        lambda report: (
            report.term == term and report.writer_silent_ms is not None and report.writer_silent_ms < heard_ms_max
        )
    )


def _write_quorum(draft: Draft, log: Log) -> Condition:
    if are_safekeepers_on_demand(draft.observed):
        return Condition.of(
            "WriteQuorum",
            True,
            "OnDemand",
            "the safekeepers are stopped while the lakebase is asleep, and start when they are needed",
        )
    if log.configuration is None:
        # Safekeepers that exist before the identity are those of a status that was lost.
        if draft.stored.bootstrap.log_created or (
            draft.stored.identity is None and draft.observed.safekeepers and not draft.borrows
        ):
            return Condition.of(
                "WriteQuorum",
                False,
                "NoMajority",
                "no safekeeper that has this database's WAL answers, so commits wait",
            )
        return Condition.of("WriteQuorum", False, "NoLog", "the WAL is still being set up")
    answering, known = len(log.acceptors), len(all_members(log.configuration))
    if log.majority_answers():
        text = f"{answering} of {known} safekeepers answer"
        return Condition.of("WriteQuorum", True, "Majority" if answering < known else "AllMembers", text)
    return Condition.of("WriteQuorum", False, "NoMajority", f"{answering} of {known} safekeepers answer: commits wait")


def _page_service(draft: Draft) -> Condition:
    if not draft.stored.shards:
        return Condition.of("PageService", False, "NoShards", "the page servers are still being set up")
    silent = [page_server(draft.name, shard.shard) for shard in draft.stored.shards if not _serves(draft, shard)]
    lost = [
        name for name, last in sorted(draft.observed.page_servers.items()) if last.report and last.report.lost_layers
    ]
    if on_demand := page_service_in_sleep(draft, are_silent=bool(silent)):
        return on_demand
    if silent:
        text = f"{', '.join(silent)}: no answer, so queries wait if they need data that is not cached"
        return Condition.of("PageService", False, "PageServersSilent", text)
    if lost:
        text = f"{', '.join(lost)}: data files are missing from object storage; the page server's log lists them"
        return Condition.of("PageService", False, "LayersLost", text)
    return Condition.of("PageService", True, "AllShardsServe", "all page servers answer")


def _serves(draft: Draft, shard: ShardGrant) -> bool:
    last = draft.owner_of(shard)
    if last.report is None:
        return False
    return last.now is not None or last.silent_ms < draft.spec.failover.detection


_NEW_KEYS = (
    "; if the access keys have changed, restart page servers and safekeepers, which read them only when they start"
)
_FAILED_STARTS_MIN = 2
"""Consecutive failed starts before they are reported. One may fail only because the previous process had not ended yet."""


def _object_storage(draft: Draft) -> Condition:
    """Whether object storage accepts the page servers' uploads and the import, and answers the operator."""
    troubles = {
        name: last.report.storage_trouble
        for name, last in sorted(draft.observed.page_servers.items())
        if last.report is not None and last.report.storage_trouble
    }
    trouble = draft.observed.store_trouble
    if troubles:
        name, report = next(iter(troubles.items()))
        trouble = replace(report, message=f"{name}: {report.message}")
    elif trouble is None and (denied := denied_import(draft)) is not None:
        trouble = StorageTrouble(f"the import: {denied.message}", is_denied=True)
    known = next((condition for condition in draft.stored.conditions if condition.type == "ObjectStorage"), None)
    if trouble is None:
        job = draft.observed.jobs.get(IMPORT_JOB)
        if draft.observed.store is StoreAnswer.UNKNOWN or (job is not None and job.state is JobState.RUNNING):
            # Keep the stored condition until there is an answer: the operator may have just started, or the import is retrying.
            return known or Condition.of(
                "ObjectStorage", False, "NotAsked", "object storage has not been contacted yet"
            )
        return Condition.of("ObjectStorage", True, "Answers")
    reason = "NoAccess" if trouble.is_denied else "TakesNothing" if troubles else "NoAnswer"
    if known is not None and known.reason == reason:
        # Errors of object storage contain times and request numbers. Keep the first message, or every round would write the
        # status.
        return known
    advice = _NEW_KEYS if troubles and trouble.is_denied else ""
    # The cause stands behind the names of objects, and would be cut off.
    text = OBJECT_KEY.sub("…", trouble.message) if len(trouble.message) > MESSAGE_CHARACTERS else trouble.message
    return Condition.of("ObjectStorage", False, reason, text[:MESSAGE_CHARACTERS] + advice)


def _conditional_writes(draft: Draft) -> list[Condition]:
    """The condition `ConditionalWrites`, only if object storage ignores them. It stays until a page server finds otherwise."""
    reports = [last.report for last in draft.observed.page_servers.values() if last.report]
    tried = [it.has_conditional_writes for it in reports if it.has_conditional_writes is not None]
    known = draft.stored.reason("ConditionsIgnored")
    if all(tried) and (tried or known is None):
        return []
    text = (
        "object storage ignores conditional writes (If-None-Match), which prevent overwriting an existing file. "
        "An old page server that still runs, or a copy of this lakebase, could therefore overwrite data: "
        "turn conditional writes on, or move to another store"
    )
    if known is None:
        draft.event("ConditionsIgnored", text, warning=True)
    return [Condition.of("ConditionalWrites", False, "ConditionsIgnored", text)]


def _certificates(draft: Draft) -> Condition:
    """Whether all certificates are renewed in time. Members with expired certificates cannot talk to each other."""
    overdue, signer = late(draft), draft.observed.certificates.signer
    if overdue:
        return Condition.of(
            "Certificates",
            False,
            "NotRenewed",
            f"{', '.join(overdue)}: the renewal of the TLS certificate is long overdue: see the operator's log",
        )
    if signer is not None and signer.problem:
        return Condition.of("Certificates", False, "SignerUnusable", signer.problem[:MESSAGE_CHARACTERS])
    if signer is not None and is_ending(signer, draft.observed.now_ms):
        text = "the certificate of spec.certificateAuthority expires soon: renew it"
        return Condition.of("Certificates", False, "SignerEnds", text)
    return Condition.of("Certificates", True, "Current")


def _fencing_armed(draft: Draft, log: Log) -> Condition:
    """True if a majority is fenced to the primary's term and writer, so that no earlier writer can commit."""
    stored = draft.stored
    grant = grant_of(draft, stored.primary)
    if stored.is_asleep or stored.is_waking:
        return Condition.of(
            "FencingArmed",
            True,
            "OnDemand",
            "no primary runs during sleep; earlier primaries are fenced when the next one starts",
        )
    if stored.failover is not None or grant is None:
        return Condition.of("FencingArmed", False, "NoWriter", "there is no primary at present")
    if log.is_fenced(stored.term, grant.writer):
        return Condition.of("FencingArmed", True, "MajorityFenced", "only the present primary can commit")
    return Condition.of(
        "FencingArmed",
        False,
        "Unconfirmed",
        "fewer than a majority of the safekeepers have confirmed that earlier primaries are fenced: "
        "check that the safekeepers are running",
    )


def _io_uring(draft: Draft) -> Condition:
    polling = sorted(name for name, last in _engine_members(draft) if last.report and last.report.driver == "polling")
    if polling:
        why = (
            "io_uring is forbidden, or Linux is older than 5.15, so I/O uses ordinary system calls, "
            "which works but costs more CPU per commit"
        )
        return Condition.of("IoUring", False, "Forbidden", f"{', '.join(polling)}: {why}")
    return Condition.of("IoUring", True, "InUse")


def _rollout(draft: Draft, differences: tuple[str, ...]) -> Condition:
    if differences and not draft.spec.paused and not draft.observed.copy:
        text = f"the manifest is being applied: {'; '.join(differences)}"[:MESSAGE_CHARACTERS]
        return Condition.of("Progressing", True, "Rollout", text)
    return Condition.of("Progressing", False, "Settled")


def _degraded(draft: Draft, log: Log, storage: Condition, ahead: _PagesAhead | None) -> Condition:
    worst = next(_problems(draft, log, storage, ahead), None)
    return Condition.of("Degraded", True, *worst) if worst else Condition.of("Degraded", False, "Well")


def _import_failure(draft: Draft, message: str) -> str:
    """The engine's message with advice."""
    if (standby := draft.stored.standby) is not None:
        return failed_promotion_text(draft.command, message, can_revive=bool(standby.sealed and standby.sealed.of))
    advice = "fix the cause, delete this lakebase and apply its manifest again"
    return f"{restore_problem(message)}; there is no database yet: {advice}"


def _problems(draft: Draft, log: Log, storage: Condition, ahead: _PagesAhead | None) -> _Problems:
    """Yields the problems that a person should know about, the worst first."""
    stored, observed, failover = draft.stored, draft.observed, draft.stored.failover
    if observed.copy:
        yield "RestoredCopy", observed.copy
    if failover is not None and failover.phase is FailoverPhase.STOPPED:
        text = (
            "the failover has stopped, since it would lose commits: "
            f"the WAL that can be reached ends at {failover.end_of_log}, before the commit at "
            f"{failover.highest_commit_lsn_seen}. Bring the missing safekeeper back, "
            'or see "Disaster recovery" in the manual'
        )
        yield "EndOfLogBelowCommit", text
    if failed_import := given_up(draft):
        yield "ImportFailed", _import_failure(draft, failed_import.message)
    if ahead is not None:
        text = (
            f"page servers have pages as of {format_lsn(ahead.applied)}, but the safekeepers' WAL ends earlier, "
            f"at {format_lsn(ahead.end_of_log)}. Either a copy of this lakebase has written to the same object "
            "storage, or the safekeepers' disks were restored from an old copy, "
            "or the lakebase was copied while it was running"
        )
        yield "PagesAheadOfLog", text
    if text := doubt_text(draft):
        yield "SafekeeperSetBack", text
    optional = moving(draft)
    for name, member in sorted(observed.members.items()):
        if name in optional or ROLES[member.role].is_optional:
            continue
        if member.start_problem:
            yield "CannotStart", f"{name}: {member.start_problem}"
        if member.former_pod:
            yield "CannotStart", f"{name} has its former pod, since no node took the declared one: {member.former_pod}"
        if member.quick_ends >= QUICK_ENDS_MAX:
            # The message includes the exit, because on Kubernetes the log is deleted with each pod.
            new = FirstError(member=name, code="", message=(member.exit or "its log says why")[:MESSAGE_CHARACTERS])
            error = next((it for it in stored.first_errors if (it.member, it.code) == (name, "")), new)
            draft.first_errors.append(error)
            yield "CannotStart", f"{name} keeps exiting: {error.message}"
    job = observed.jobs.get(IMPORT_JOB)
    if job is not None and job.state is JobState.RUNNING and job.message:
        yield "CannotStart", f"the import: {job.message}"
    yield from _refused(draft, optional)
    if why := failure(draft):
        yield "PostgresCheckFailed", why
    for name, last in sorted(observed.computes.items()):
        if last.now is not None and last.now.unsupported_record:
            yield "UnsupportedRecord", f"{name}: {last.now.unsupported_record}"
        if last.now is not None and last.now.state == "failed":
            yield "ComputeFailed", f"{name}: {last.now.last_error}"
    yield from _failed_statement(draft)
    yield from _failed_start(draft)
    yield from _text_rules(draft)
    if full := sorted(name for name, last in observed.safekeepers.items() if last.now and last.now.disk_full):
        yield "DiskFull", f"{', '.join(full)}: the disk for WAL is full: make space, and writing resumes by itself"
    elif draft.kind is Kind.NAMED and any(acceptor.log.disk_full for acceptor in log.acceptors.values()):
        text = (
            "this branch's WAL has used its share of the safekeepers' disks (at most a third), so commits wait: "
            "enlarge the disks, or delete the branch"
        )
        yield "DiskShareUsed", text
    if failed := sorted(name for name in observed.safekeepers if has_failed(draft, name)):
        text = (
            f"{', '.join(failed)}: a disk operation failed; the safekeeper is restarted automatically, "
            "and replaced if that does not help"
        )
        yield "DiskFailed", text
    if wrong := [name for name, last in _engine_members(draft) if last.problem is CallProblem.TLS]:
        text = f"{', '.join(wrong)}: its TLS certificate belongs to another lakebase, or is not valid at present"
        yield "CertificateRefused", text
    if storage.status == "False" and storage.reason != "NotAsked":
        yield "ObjectStorageFails", storage.message
    voters = all_members(log.configuration)
    if stored.bootstrap.log_created and len(log.acceptors) < len(voters) and not are_safekeepers_on_demand(observed):
        absent = {member.member for member in voters} - {acceptor.member for acceptor in log.acceptors.values()}
        missing = [_with_node(draft, grant.name) for grant in stored.safekeepers if grant.member in absent]
        if not absent <= {grant.member for grant in stored.safekeepers if grant.name in optional}:
            yield (
                "SafekeeperMissing",
                f"{', '.join(missing)}: missing; commits continue only while a majority of the safekeepers is up",
            )
    detection = draft.spec.failover.detection
    silent = [_with_node(draft, grant.name) for grant in stored.computes if silent_ms(draft, grant.name) >= detection]
    if silent and failover is None:
        yield "AgentUnreachable", f"{', '.join(silent)}: no answer to the operator"
    # Without declared replicas, a second compute is an extra one that is about to be promoted or removed.
    if draft.spec.compute.replicas and (behind := "; ".join(_behind(draft))):
        yield "ReplicaBehind", behind
    if observed.mistake:
        yield "ManifestRefused", manifest_refused(observed.mistake).message
    # A set, because all computes refuse the same settings.
    if refused := {text for last in observed.computes.values() if last.report for text in last.report.refused_settings}:
        yield "SettingsRefused", f"PostgreSQL runs without {'; '.join(sorted(refused))}"[:MESSAGE_CHARACTERS]
    if text := failed_resharding(draft):
        yield "ReshardingFailed", text
    if (state := draft.status.maintenance) and state.rollout and state.rollout.problem:
        yield "RolloutFailed", state.rollout.problem
    if small := {name: member.size_refusal for name, member in observed.members.items() if member.stays_small}:
        text = (
            f"{', '.join(sorted(small))}: the volume cannot grow to the size in the manifest; "
            "check the storage class and the quota, or replace the volumes one at a time"
        )
        why = next((small[name] for name in sorted(small) if small[name]), "")
        yield "VolumeStaysSmall", f"{text}: {why}"[:MESSAGE_CHARACTERS] if why else text


def _engine_members(draft: Draft) -> Iterator[tuple[str, MemberReport]]:
    """Yields the last report of each safekeeper, page server and compute."""
    for reports in (draft.observed.safekeepers, draft.observed.page_servers, draft.observed.computes):
        yield from sorted(reports.items())


def _with_node(draft: Draft, name: str) -> str:
    """The member's name, with its node if it has one."""
    member = draft.observed.members.get(name)
    return f"{name} on {member.machine}" if member is not None and member.machine else name


def _failed_statement(draft: Draft) -> _Problems:
    """Reports a declared SQL statement that PostgreSQL rejects, until the manifest changes."""
    outcomes, known = declarations(draft), draft.stored.reason("StatementFails")
    if draft.status.bootstrap.declared:
        return
    # A branch that a command made has no manifest of the user's.
    where = "" if draft.kind is Kind.NAMED else " in the manifest"
    for outcome in outcomes:
        if outcome.word == STATEMENT_FAILED:
            yield "StatementFails", f"{outcome.message[:REASON_CHARACTERS]}; correct it{where}"
        elif outcome.word == DECLARATION_REFUSED:
            yield "StatementFails", outcome.message[:REASON_CHARACTERS]
    # Without a primary nothing is tried, so the old failure is dropped: its cause, a missing extension say, may be gone.
    if known and draft.stored.observed_generation == draft.observed.generation and not outcomes and has_primary(draft):
        yield known.reason, known.message


def _failed_start(draft: Draft) -> _Problems:
    """Reports PostgreSQL's error if a compute repeatedly fails to start.

    An outdated compute is left out: it is about to restart with the new settings, which may fix it.
    """
    # An agent counts failed starts for each term. If a setting lets no compute become the primary, each one fails once in its
    # term, and the next failover begins.
    failover = draft.stored.failover
    is_changing = failover is not None and failover.cause is not FailoverCause.BOOTSTRAP
    least = 1 if is_changing else _FAILED_STARTS_MIN
    why = {
        name: last.now.start_error[:REASON_CHARACTERS]
        for name, last in sorted(draft.observed.computes.items())
        if name not in draft.outdated
        and last.now is not None
        and cannot_start(last.now)
        and (last.now.failed_starts or 0) >= least
    }
    # Several computes fail at different moments. Keep naming the same one, so that the message does not flap.
    known = draft.stored.reason("StartFails")
    if known is not None and known.message in (f"{known.member}: {text}" for text in why.values()):
        yield known.reason, known.message
    yield from (("StartFails", f"{name}: {text}") for name, text in why.items())


def _text_rules(draft: Draft) -> _Problems:
    """Names the databases whose collation version has changed, and those that do not have their declared locale."""
    found = draft.observed.text_rules
    if found is None:
        known = map(draft.stored.reason, ("SortOrderChanged", "LocaleDiffers"))
        yield from ((it.reason, it.message) for it in known if it)
        return
    if found.sorted_otherwise:
        text = f"the sort order of text has changed since the indexes of {', '.join(found.sorted_otherwise)} were built"
        outcome = f"only superusers are admitted: {found.problem}" if found.problem else "they are being rebuilt"
        yield "SortOrderChanged", f"{text[:MESSAGE_CHARACTERS]}, so {outcome[:REASON_CHARACTERS]}"
    if found.other_locales:
        yield "LocaleDiffers", f"the database {found.other_locales[0]}"[:REASON_CHARACTERS]


def _pages_ahead(draft: Draft, log: Log) -> _PagesAhead | None:
    """Detects page servers that have applied WAL which no answering safekeeper has; None if there is no such WAL.

    Reports from different moments are comparable only while nothing is written. A recovery that goes well writes a checkpoint,
    so this checks only while an error holds up the primary's recovery.
    """
    primary = draft.compute(draft.stored.primary)
    if primary is None or primary.state != "recovering" or not primary.last_error or not log.majority_answers():
        return None
    end = max(acceptor.log.flush_lsn for acceptor in log.acceptors.values())
    applied = max(
        (last.report.ingested_lsn for last in draft.observed.page_servers.values() if last.report), default=end
    )
    return _PagesAhead(applied, end) if applied > end else None


def manifest_refused(mistake: str) -> Condition:
    """The condition that says what to correct in a refused manifest."""
    return Condition.of("Degraded", True, "ManifestRefused", "; ".join(mistake.splitlines())[:MESSAGE_CHARACTERS])


_PASSING = (CallProblem.REFUSED, CallProblem.UNREACHABLE, CallProblem.TLS)


def _refused(draft: Draft, optional: set[str]) -> _Problems:
    """Reports a step that the platform refused since the last observation, such as a pod above a quota.

    optional: the members that the lakebase can do without.
    """
    found: list[tuple[str, str]] = []
    for applied in draft.observed.outcomes:
        outcome = applied.outcome
        # A member that has no address yet, or does not listen yet, is a passing state.
        if outcome.result is not Result.REFUSED or outcome.word in _PASSING:
            continue
        match applied.step:
            case EnsureMember(manifest) if manifest.name not in optional:
                what = manifest.name
            case RemoveMember(name):
                what = name
            case ImportJob():
                what = "the import"
            case PointEndpoints():
                what = "the Services"
            case DeclareDatabase():
                what = "the logins"
            case SetClientCertificate(name):
                what = f"the client certificate of {name}"
            case _:
                continue
        if outcome.word == NAME_TAKEN:
            found.append((outcome.message, "NameTaken"))
        else:
            found.append((f"{what}: {outcome.message}", "CannotStart"))
    # Steps finish in any order; always choosing the smallest message keeps the condition from flapping.
    yield from ((reason, text[:MESSAGE_CHARACTERS]) for text, reason in sorted(found))


REPLICA_LAG_MS_MAX = 60_000
"""A replica whose reads are older than this is useless to most clients. A busy machine or a large vacuum costs only seconds."""
REPLICA_LAG_MS_GOOD = 10_000
"""The lag below which the condition clears. The gap to REPLICA_LAG_MS_MAX keeps it from flapping."""


def _behind(draft: Draft) -> Iterator[str]:
    """A message for each replica that lags too far, or is not running and reports an error. A normal start is not reported."""
    stored = draft.stored
    lag_ms_max = REPLICA_LAG_MS_GOOD if stored.reason("ReplicaBehind") else REPLICA_LAG_MS_MAX
    for grant in stored.computes:
        report = draft.compute(grant.name)
        if report is None or grant.is_spare or grant.name == stored.primary or stored.failover is not None:
            continue
        if is_replica(report) and report.replay_lag_ms >= lag_ms_max:
            yield f"{grant.name} replays WAL more slowly than it is written: its queries see old data"
        elif report.state == "waiting_for_checkpoint":
            # The agent's error says that a position is "no longer kept", which is harmless but reads like lost data.
            if stored.primary:
                yield f"{grant.name} starts as a replica after the next checkpoint of {stored.primary}"
        elif not is_replica(report) and report.last_error:
            yield f"{grant.name} is {report.state}: {report.last_error}"


def _fenced(draft: Draft, log: Log) -> Condition:
    """True if a majority is fenced to the term that has no writer, so that no commit can be acknowledged."""
    if not draft.spec.fenced:
        return Condition.of("Fenced", False, "NotDeclared")
    # The state that this plan puts in the place of a fenced one still has its writer.
    if draft.stored.is_fenced and draft.status.is_fenced and log.is_fenced(draft.stored.term, NOBODY):
        until = "any more: a standby has taken over" if draft.stored.sealed_by else "until spec.fenced is false"
        text = draft.command.fill(HANDED_OVER) if draft.stored.handover else f"no commit is acknowledged {until}"
        return Condition.of("Fenced", True, "MajorityFenced", text)
    return Condition.of(
        "Fenced",
        False,
        "Unconfirmed",
        "spec.fenced is set, but too few safekeepers have confirmed the fence, so the primary may still commit: "
        "check that the safekeepers are running",
    )


def _paused(draft: Draft) -> Condition:
    if draft.spec.paused:
        return Condition.of(
            "Paused",
            True,
            "Declared",
            "the operator makes no changes or repairs, not even a failover, until spec.paused is false",
        )
    return Condition.of("Paused", False, "NotDeclared")


def _ready(draft: Draft, conditions: dict[str, Condition]) -> Condition:
    for kind in ("Available", "WriteQuorum", "PageService", "FencingArmed"):
        if conditions[kind].status != "True":
            return Condition.of("Ready", False, conditions[kind].reason, conditions[kind].message)
    if draft.is_bootstrapping:
        return Condition.of("Ready", False, "Bootstrap", "the application's database is still being set up")
    return Condition.of("Ready", True, "Ready")


def _phase(draft: Draft, conditions: dict[str, Condition]) -> str:
    stored = draft.stored
    if draft.spec.paused:
        return "Paused"
    if stored.failover is not None and stored.failover.phase is FailoverPhase.STOPPED:
        return "Stopped"
    if conditions["Fenced"].status == "True":
        return "Fenced"
    if stored.restore is not None and stored.restore.upgrade is not None:
        return "Upgrading"
    if draft.is_bootstrapping:
        return "Bootstrapping"
    if not draft.has_clients:
        return "Restoring"
    if draft.status.is_waking:
        return "Waking"
    if stored.failover is not None:
        return "FailingOver"
    if conditions["Ready"].status != "True":
        return "Unavailable" if conditions["Available"].status != "True" else "Degraded"
    if conditions["Degraded"].status == "True":
        return "Degraded"
    return "Asleep" if "Asleep" in conditions and conditions["Asleep"].status == "True" else "Ready"


def _counts(draft: Draft, log: Log, replicas: int) -> MemberCounts:
    stored = draft.stored
    servers = sum(_serves(draft, shard) for shard in stored.shards)
    shards = 0 if stored.is_storage_asleep else len(stored.shards) or draft.spec.page_servers.first_shards
    spares, declared = sum(is_spare(draft, name) for name in stored.spares), draft.spec.compute.spares
    return MemberCounts(
        safekeepers=f"{len(log.acceptors)}/{0 if stored.is_without_safekeepers else draft.spec.safekeepers.count}",
        page_servers=f"{servers}/{shards}",
        replicas=f"{replicas}/{0 if stored.is_asleep else draft.spec.compute.replicas}",
        spares=f"{spares}/{0 if stored.is_asleep else declared}" if declared else None,
        poolers=pooler_count(draft),
    )
