"""Creates a new lakebase: import, membership, log, shards, user and database. Can resume after every step.

A branch and the successor of a restore take the same steps, but find their pages in object storage, and borrow the safekeepers.
Each part leaves alone what already exists, and says what it waits for.
"""

from dataclasses import replace

from lakebase_operator.api.status import Condition, Configuration, SafekeeperGrant
from lakebase_operator.api.stream import SealedState, restore_problem
from lakebase_operator.naming import page_server
from lakebase_operator.plan.branch.lost_page_servers import PAGE_SERVER_SILENT_MS_MAX, is_attaching
from lakebase_operator.plan.branch.preparation import first_start
from lakebase_operator.plan.branch.shard_maps import grant_map, newest_map
from lakebase_operator.plan.branch_model import DatabaseReply, StartKind
from lakebase_operator.plan.cluster.membership import as_member, lent_safekeepers
from lakebase_operator.plan.core.admission import Work, held_by
from lakebase_operator.plan.core.computes import has_primary
from lakebase_operator.plan.core.draft import Draft, Kind
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.model import (
    CreateLog,
    DeclareDatabase,
    ImportJob,
    JobState,
    ObservedJob,
    Outcome,
    RemoveJob,
    Result,
    StoreAnswer,
)
from lakebase_operator.plan.reports import StoredShardMap

IMPORT_ATTEMPTS_MAX = 3
"""Runs of the import for one generation of the manifest. After three failures a person has to fix the cause."""
IMPORT_JOB = "import"
STATEMENT_FAILED = "statement_failed"
"""Error code: PostgreSQL rejects a declared statement, and a person has to correct it."""
DECLARATION_REFUSED = "declaration_refused"
"""Error code: clients would get wrong results, and the message says what a person has to do."""
_DENIED_MS = 60_000
"""The pause before a denied import is tried again: permissions can change without any notice to the operator."""
_WRITING = "writing the initial data to object storage"


def bootstrap(draft: Draft, log: Log) -> None:
    """Plans the next steps of the bootstrap. On a complete lakebase, only restores a missing login."""
    stored, job = draft.stored, draft.observed.jobs.get(IMPORT_JOB)
    if not stored.bootstrap.log_created:
        if draft.borrows:
            _first_membership(draft, lent_safekeepers(draft))
        else:
            _import(draft, job)
            _first_membership(draft, () if draft.granted else _empty_safekeepers(draft))
        if not draft.granted:
            _create_log(draft, log)
    if not draft.granted and stored.bootstrap.log_created and not stored.shards:
        _grant_shards(draft, log)
    if not draft.granted and (not stored.bootstrap.declared or draft.observed.lacks_login):
        _declare(draft, job)
    if stored.bootstrap.declared and job is not None and job.state is not JobState.RUNNING:
        draft.do(RemoveJob(IMPORT_JOB))


def given_up(draft: Draft) -> ObservedJob | None:
    """Returns the import job if it has failed for good, which means until the manifest changes."""
    job, state = draft.observed.jobs.get(IMPORT_JOB), draft.stored.bootstrap
    is_last = state.import_attempts >= IMPORT_ATTEMPTS_MAX and state.import_generation == draft.observed.generation
    is_over = is_last and not state.log_created and _has_failed(draft, job) and not denied_import(draft)
    return job if is_over and not _was_interrupted(job) else None


def denied_import(draft: Draft) -> ObservedJob | None:
    """Returns the import job if object storage denied its writes. Nothing else notices a read-only bucket this early."""
    job = draft.observed.jobs.get(IMPORT_JOB)
    return job if job is not None and job.state is JobState.FAILED and job.is_denied else None


def lacks_operator(draft: Draft) -> bool:
    """Whether the database is imported or from a backup, and not declared yet, so that it may not have the operator's role."""
    state = draft.stored.bootstrap
    return (draft.spec.bootstrap.import_ is not None or state.is_from_backup) and not state.declared


def declarations(draft: Draft) -> list[Outcome]:
    """The outcomes of DeclareDatabase for the current manifest; those for an earlier one are left out."""
    return [
        outcome
        for step, outcome in draft.outcomes(DeclareDatabase)
        if (step.database, step.owner) == (draft.spec.bootstrap.login or ("", ""))
        and (step.post_init_sql, dict(step.database_options)) == (_statements(draft), draft.spec.database_options)
    ]


def _has_failed(draft: Draft, job: ObservedJob | None) -> bool:
    """Whether the most recently granted run of the import has failed; an earlier run does not count."""
    return job is not None and job.key == _key(draft) and job.state is JobState.FAILED


def _key(draft: Draft) -> str:
    identity, state = draft.stored.identity, draft.stored.bootstrap
    return f"{identity.branch if identity else ''}-{state.import_generation}-{state.import_attempts}"


def _import(draft: Draft, job: ObservedJob | None) -> None:
    """Runs the import until `cluster.json`, which the import writes last, is in object storage."""
    observed, identity, state = draft.observed, draft.identity, draft.stored.bootstrap
    if observed.store is StoreAnswer.FOUND:
        found = observed.description
        if found is not None and found.identity != identity:
            # An earlier run finished after all: take the branch that it created.
            draft.grant(identity=found.identity)
        return
    if observed.store is StoreAnswer.UNKNOWN:
        draft.wait("bootstrap: waits for object storage")
        return
    if job is not None and job.state is JobState.RUNNING and not job.message:
        text = f"bootstrap: {job.progress or _WRITING}"
        draft.wait(text)
        if job.progress and text not in draft.stored.waiting:
            draft.note(progress_ms=observed.now_ms)
        return
    if job is not None and job.state is JobState.RUNNING:
        # The job has not begun. The step is repeated, because the manifest may by now provide what the job lacks.
        draft.wait(f"bootstrap: the import waits: {job.message}")
    attempts = state.import_attempts if state.import_generation == observed.generation else 0
    if attempts > 0 and not _has_failed(draft, job):
        standby = draft.stored.standby
        sealed = standby and (standby.sealed or SealedState(backup=0, last_object=0))
        draft.do(ImportJob(identity, draft.spec.page_servers.first_shards, _key(draft), sealed))
    elif attempts < IMPORT_ATTEMPTS_MAX or _is_due_again(draft) or _was_interrupted(job):
        if state.import_attempts > 0:
            # Each run gets a new branch, so that it cannot collide with what an earlier run left or is still writing.
            identity = identity.but(branch=observed.fresh_ids[0])
        state = state.but(import_attempts=attempts + 1, import_generation=observed.generation)
        draft.grant(identity=identity, bootstrap=state)
    else:
        what = "import" if draft.spec.bootstrap.restore is None else "restore"
        draft.wait(
            f"bootstrap: the {what} failed {attempts} times: {restore_problem(job.message) if job else 'see its log'}"
        )


def _was_interrupted(job: ObservedJob | None) -> bool:
    return job is not None and job.is_interrupted


def _is_due_again(draft: Draft) -> bool:
    """Whether the import was denied, and may be permitted by now."""
    denied = denied_import(draft)
    return denied is not None and denied.ended_ms >= _DENIED_MS


def _empty_safekeepers(draft: Draft) -> tuple[SafekeeperGrant, ...]:
    """The first safekeepers with their disks, once all have answered and none has a log; otherwise empty.

    This waits for the import, which can take hours: a disk that is lost meanwhile then needs no replacement.
    """
    if draft.stored.membership is not None or draft.observed.store is not StoreAnswer.FOUND:
        return ()
    grants: list[SafekeeperGrant] = []
    for grant in draft.stored.safekeepers:
        report = draft.safekeeper(grant.name)
        if report is None or report.member != grant.member:
            draft.wait(f"bootstrap: waits for {grant.name} to answer")
            return ()
        if report.logs or report.damaged:
            return ()
        grants.append(grant.but(disk=report.disk))
    return tuple(grants)


def _first_membership(draft: Draft, grants: tuple[SafekeeperGrant, ...]) -> None:
    """Grants membership generation 1 with these safekeepers. `rebuild_status.py` takes that of an existing log."""
    if draft.stored.membership is None and grants:
        members = tuple(as_member(draft, grant) for grant in grants)
        draft.grant(safekeepers=grants, membership=Configuration(generation=1, members=members))


def _create_log(draft: Draft, log: Log) -> None:
    """Creates the log on each safekeeper, at the start position in `cluster.json`."""
    stored, description = draft.stored, draft.observed.description
    if stored.membership is None or description is None:
        return
    missing = [grant for grant in stored.safekeepers if grant.disk not in log.acceptors]
    # A branch or a restore does not wait for a safekeeper that is away: that one gets the log later, or is replaced.
    is_enough = draft.borrows and log.majority_answers() and all(_is_away(draft, grant) for grant in missing)
    if not missing or is_enough:
        draft.grant(bootstrap=stored.bootstrap.but(log_created=True))
        draft.event("LogCreated", f"the log begins on {len(stored.safekeepers) - len(missing)} safekeepers")
        return
    for grant in missing:
        report = draft.safekeeper(grant.name)
        if report is None or report.disk != grant.disk:
            draft.wait(f"bootstrap: waits for {grant.name} to set up its WAL")
            continue
        draft.do(
            CreateLog(
                member=grant.name,
                disk=grant.disk,
                identity=draft.identity,
                configuration=stored.membership,
                system_id=description.system_id,
                segment_bytes=description.segment_bytes,
                start_lsn=description.start_lsn,
                timeline=description.timeline,
                max_full_xid=str(max(0, int(description.next_full_xid) - 1)),
                shards=tuple(shard.shard for shard in description.shards),
                postgres_major=description.postgres_major,
            )
        )


def _is_away(draft: Draft, grant: SafekeeperGrant) -> bool:
    last = draft.observed.safekeepers.get(grant.name)
    if last is not None and last.now is not None:
        # A branch hears only of its own log, so only the lakebase knows that a disk has failed.
        trusted = {lent.disk for lent in draft.lender.safekeepers if not lent.is_on_trial}
        return last.now.disk != grant.disk or grant.disk not in trusted
    return last is None or last.silent_ms >= draft.spec.failover.detection


def _grant_shards(draft: Draft, log: Log) -> None:
    """Grants each shard a generation: the first one, or one that follows from what the safekeepers know.

    The shards are those of the newest stored map, or without one those of `cluster.json`.
    """
    description = draft.observed.description
    if description is None or draft.observed.store is not StoreAnswer.FOUND:
        draft.wait("bootstrap: waits for object storage to list the page servers")
        return
    if not log.majority_answers():
        draft.wait("bootstrap: the page servers wait for a majority of the safekeepers")
        return
    found = newest_map(draft) or StoredShardMap(0, 0, description.shards)
    for name in (page_server(draft.name, shard.shard) for shard in found.serving):
        member, last = draft.observed.members.get(name), draft.observed.page_servers.get(name)
        if member is None or not member.running or not member.disk or last is None or last.report is not None:
            continue
        # Wait for a running page server's first report. Without it, the page server would be replaced and lose its cache.
        if last.silent_ms < PAGE_SERVER_SILENT_MS_MAX or is_attaching(draft, member, last):
            draft.wait(f"bootstrap: waits for {name} to start")
            return
    grant_map(draft, log, found)
    draft.grant(stripe_blocks=description.stripe_blocks)


def _declare(draft: Draft, job: ObservedJob | None) -> None:
    """Creates the declared user and database once there is a primary; leaves existing ones alone."""
    stored = draft.stored
    if done := [outcome for outcome in declarations(draft) if outcome.result is Result.DONE]:
        reply = answer if isinstance(answer := done[-1].answer, DatabaseReply) else DatabaseReply()
        # The job is about to be deleted, so its message is kept.
        said = job.message if job is not None and job.state is JobState.SUCCEEDED else ""
        imported = "\n".join(filter(None, (said, reply.locked_out)))
        warning = reply.warning or (imported if draft.spec.bootstrap.import_ is not None else "")
        state = draft.status.bootstrap.but(warning=warning, has_run_statements=reply.has_run_statements)
        draft.note(bootstrap=state.but(declared=True))
        if reply.warning:
            draft.event("PreparedTransactions", reply.warning, warning=True)
        if (standby := draft.status.standby) is not None and not stored.bootstrap.declared:
            draft.note(standby=standby.but(login_problem=reply.login_problem))
        if reply.login_problem:
            draft.event("LoginsDiffer", reply.login_problem, warning=True)
        if imported:
            draft.event("Imported", imported)
        return
    if held_by(draft, Work.USE_PRIMARY) or not has_primary(draft):
        draft.wait("bootstrap: waits for PostgreSQL to start")
        return
    failed = [outcome.message for outcome in declarations(draft) if outcome.message]
    if failed:
        draft.wait(f"bootstrap: the declared database: {failed[-1]}")
    elif _statements(draft):
        field = "onCreateSQL" if draft.kind is Kind.NAMED else "postInitSQL"
        draft.wait(f"bootstrap: waits for the statements of {field} to end on {stored.primary}")
    elif _source_field(draft):
        draft.wait(f"bootstrap: {stored.primary} checks the indexes, and rebuilds those of another sort order")
    database, owner = draft.spec.bootstrap.login or ("", "")
    step = DeclareDatabase(
        stored.primary, database, owner, _statements(draft), lacks_operator(draft), first_start(draft)
    )
    step = replace(
        step,
        database_options=tuple(draft.spec.database_options.items()),
        source_field=_source_field(draft),
        has_new_major=_has_new_major(draft, step),
    )
    if draft.kind is not Kind.NAMED:
        draft.do(step)
    elif draft.observed.description is not None:
        draft.do(replace(step, system_id=draft.observed.description.system_id))


def _source_field(draft: Draft) -> str:
    """A promotion is left out: it must not wait for a correction of the manifest."""
    if draft.kind is not Kind.MAIN or draft.spec.standby is not None or not lacks_operator(draft):
        return ""
    return "spec.bootstrap.restore" if draft.spec.bootstrap.import_ is None else "spec.bootstrap.import"


def _has_new_major(draft: Draft, step: DeclareDatabase) -> bool:
    host, start = draft.observed.host, step.first_start
    if start is None:
        return False
    return start.kind is StartKind.UPGRADE or (host is not None and host.declared.major > host.status.postgres_major)


def _statements(draft: Draft) -> tuple[str, ...]:
    """The `postInitSQL` statements, or the `onCreateSQL` of a branch, until bootstrap is complete, then none.

    Restoring a login must not run them again: the database that records which ones have run may have been dropped and recreated.
    """
    initdb, host = draft.spec.bootstrap.initdb, draft.observed.host
    if draft.stored.bootstrap.declared or draft.kind is Kind.SUCCESSOR:
        return ()
    if host is not None:
        return host.declared.on_create_sql
    return () if initdb is None else initdb.post_init_sql


def _progress(draft: Draft) -> Condition | None:
    text = draft.waiting[0] if draft.waiting else ""
    return Condition.of("Progressing", True, "Bootstrap", text) if draft.is_bootstrapping else None


BOOTSTRAP = Reporter(progress=_progress)
