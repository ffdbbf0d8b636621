"""Observations of a lakebase for tests of its page and status: a healthy one, one during a failover, and one after it."""

from dataclasses import replace

from control_plane.site import SimulatedSite
from lakebase_operator.api.backup_status import BackupStatus, LastBackup, LastVerification, Run, Runs
from lakebase_operator.api.branch_status import BranchEntry, BranchState, History, KeptState, RestoreKind
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.quantities import Lsn, format_lsn, parse_lsn
from lakebase_operator.api.status import (
    ClusterStatus,
    ComputeGrant,
    Condition,
    Configuration,
    FailoverCause,
    FailoverEnd,
    FailoverPhase,
    FailoverRecord,
    FailoverState,
    Identity,
    MemberCounts,
    RestorePhase,
    RestoreState,
    SafekeeperGrant,
    Signal,
)
from lakebase_operator.command_lines import Commands
from lakebase_operator.plan.model import Endpoints, Observed, ObservedMember, Stored
from lakebase_operator.plan.reports import (
    CallProblem,
    ComputeReport,
    ComputeRole,
    LastReport,
    LogReport,
    PageServerReport,
    SafekeeperReport,
)
from lakebase_operator.resources.site import Role
from lakebase_operator.summary.situation import Access, Measured, Situation
from lakebase_operator.view_model import from_observed

NOW_MS = 1_767_268_800_000
COMMIT = parse_lsn("2/5A28D0F8")
_IDENTITY = Identity(cluster="6f1d4c1e-0000-4000-8000-000000000001", branch="6f1d4c1e-0000-4000-8000-000000000002")
_COMPUTES = ("demo-0", "demo-1", "demo-2")
_GOOD = {
    "Ready": ("Ready", ""),
    "Available": ("PrimaryServes", "{primary} accepts writes"),
    "WriteQuorum": ("AllMembers", "3 of 3 safekeepers answer"),
    "PageService": ("AllShardsServe", "2 shards"),
    "ObjectStorage": ("Answers", ""),
    "FencingArmed": ("MajorityFenced", "safekeepers take WAL of term {term} only"),
    "IoUring": ("InUse", ""),
}
_SILENT = {"Progressing": "Settled", "Degraded": "Well", "Fenced": "NotDeclared", "Paused": "NotDeclared"}
_FIRST = FailoverRecord(
    cause=FailoverCause.BOOTSTRAP,
    signals=(),
    source=FailoverEnd(primary="", term=0),
    to=FailoverEnd(primary="demo-0", term=1),
    end_of_log="0/14F7B60",
    milliseconds={"fence": 14, "promote": 611, "switch": 6, "detect": 0, "total": 631},
    highest_commit_lsn_seen="0/14F7B60",
    acknowledged_commits_lost=0,
    finished_ms=NOW_MS - 2_580_000,
)


def situation(observed: Observed) -> Situation:
    """The observation on one machine, with the figures that its primary would report."""
    spec = ClusterSpec.model_validate({"objectStorage": {"url": "s3://bucket/demo"}, "compute": {"replicas": 2}})
    access = Access(Commands(), "127.0.0.1:26217", "127.0.0.1:26218", up="lakebase up")
    serves = observed.status.failover is None and not observed.status.is_asleep
    measured = Measured("18.6", 4300 << 20, 12) if serves else Measured()
    members = from_observed(observed).members
    return Situation(observed.name, observed.status, observed.now_ms, access, spec, None, members, measured)


def well(primary: str = "demo-0", term: int = 1, commit_lsn: int = COMMIT, now_ms: int = NOW_MS) -> Observed:
    """All members run; a replica and a page server are a little behind."""
    conditions = [
        Condition(type=kind, status="True", reason=reason, message=message.format(primary=primary, term=term))
        for kind, (reason, message) in _GOOD.items()
    ]
    conditions += [Condition(type=kind, status="False", reason=reason) for kind, reason in _SILENT.items()]
    status = ClusterStatus(
        phase="Ready",
        term=term,
        primary=primary,
        conditions=tuple(conditions),
        members=MemberCounts(safekeepers="3/3", page_servers="2/2", replicas="2/2"),
        failovers=(_FIRST,),
        computes=tuple(ComputeGrant(name=name, writer=name) for name in _COMPUTES),
        safekeepers=tuple(SafekeeperGrant(name=f"demo-sk-{n}", member=n + 1) for n in range(3)),
    )
    replicas = tuple(name for name in _COMPUTES if name != primary)
    computes = {name: _replica(commit_lsn - 312 * place) for place, name in enumerate(replicas)}
    writer = ComputeReport("w", "running", ComputeRole.PRIMARY, term, 1, commit_lsn=Lsn(commit_lsn), quorum=True)
    roles = {
        **dict.fromkeys(_COMPUTES, Role.COMPUTE),
        **dict.fromkeys(("demo-sk-0", "demo-sk-1", "demo-sk-2"), Role.SAFEKEEPER),
        **dict.fromkeys(("demo-ps-0", "demo-ps-1"), Role.PAGE_SERVER),
    }
    return Observed(
        name="demo",
        generation=1,
        site=SimulatedSite(),
        stored=Stored(status, "17"),
        members={name: ObservedMember(name, role, running=True, running_ms=60_000) for name, role in roles.items()},
        safekeepers={f"demo-sk-{n}": LastReport(_safekeeper(n, term, commit_lsn + 88)) for n in range(3)},
        page_servers={f"demo-ps-{n}": LastReport(_page_server(n, commit_lsn - 41_000 * n)) for n in range(2)},
        computes={primary: LastReport(writer), **{name: LastReport(said) for name, said in computes.items()}},
        endpoints=Endpoints(primary, replicas),
        now_ms=now_ms,
    )


def changing(now_ms: int = NOW_MS) -> Observed:
    """The primary was killed, and the new one is being promoted."""
    before = well(now_ms=now_ms)
    change = FailoverState(
        phase=FailoverPhase.PROMOTE,
        cause=FailoverCause.PRIMARY_UNREACHABLE,
        signals=(Signal.AGENT_SILENT, Signal.PROCESS_GONE),
        from_primary="demo-0",
        from_term=1,
        target="demo-1",
        writer="w",
        term=2,
        started_ms=now_ms - 190,
        phase_started_ms=now_ms - 180,
        detect_ms=1508,
        milliseconds={"fence": 10},
    )
    others = {
        "Ready": ("False", "FailoverInProgress", "term 2 goes to demo-1"),
        "Available": ("False", "FailoverInProgress", "term 2 goes to demo-1"),
        "FencingArmed": ("False", "NoWriter", "no writer is in force"),
        "Progressing": ("True", "Failover", "phase promote"),
    }
    conditions = [
        Condition(
            type=known.type, status=others[known.type][0], reason=others[known.type][1], message=others[known.type][2]
        )
        if known.type in others
        else known
        for known in _status(before).conditions
    ]
    status = _status(before).model_copy(
        update={
            "phase": "FailingOver",
            "term": 2,
            "failover": change,
            "conditions": tuple(conditions),
            "waiting": ("failover: demo-1 is promoting",),
        }
    )
    last = before.computes["demo-0"].report
    target = replace(_replica(COMMIT), state="promoting", role=ComputeRole.PRIMARY, term=2, commit_lsn=Lsn(COMMIT))
    gone = replace(before.members["demo-0"], running=False, running_ms=0, ended_ms=1700, exit="killed by SIGKILL")
    return replace(
        before,
        stored=Stored(status, "18"),
        members={**before.members, "demo-0": gone},
        computes={
            **before.computes,
            "demo-0": LastReport(last, 1750, 1700, 12, CallProblem.REFUSED),
            "demo-1": LastReport(target),
        },
        endpoints=Endpoints("", ("demo-2",)),
    )


def changed(commit_lsn: int = COMMIT, now_ms: int = NOW_MS, finished_ms: int = NOW_MS) -> Observed:
    """The new primary accepts writes, and the killed one is back as a replica."""
    after = well("demo-1", 2, commit_lsn, now_ms)
    record = FailoverRecord(
        cause=FailoverCause.PRIMARY_UNREACHABLE,
        signals=(Signal.AGENT_SILENT, Signal.PROCESS_GONE),
        source=FailoverEnd(primary="demo-0", term=1),
        to=FailoverEnd(primary="demo-1", term=2),
        end_of_log=format_lsn(COMMIT),
        milliseconds={"fence": 10, "promote": 342, "switch": 5, "detect": 1508, "total": 1865},
        highest_commit_lsn_seen=format_lsn(COMMIT),
        acknowledged_commits_lost=0,
        finished_ms=finished_ms,
    )
    status = _status(after).model_copy(update={"failovers": (record, _FIRST)})
    return replace(after, stored=Stored(status, "19"))


def _status(observed: Observed) -> ClusterStatus:
    assert observed.stored is not None
    return observed.stored.status


def backed_up() -> Observed:
    """A lakebase with a verified backup, whose next backup is under way."""
    observed = well()
    backup = BackupStatus(
        url="s3://second/demo",
        last=LastBackup(number=7, at_ms=NOW_MS, newest_commit="2026-12-27T05:00:01.123456Z", bytes=3 << 29, kept=4),
        last_proven=LastVerification(number=6, at_ms=NOW_MS, layers=12, relations=340),
        backups=Runs(running=Run(key="k", progress="40 %")),
    )
    return replace(observed, stored=Stored(_status(observed).model_copy(update={"backup": backup}), "18"))


def restoring() -> Observed:
    """A lakebase with branches and a kept state, whose restore waits for `demo-3`. `demo-ps-9` is left of the kept state."""
    observed = well()
    assert observed.stored is not None
    made, hour_ms = BranchState.MADE, 3_600_000
    branches = (
        BranchEntry(name="audit", branch="3", state=made, parent="pr-1", parent_branch="1", lsn="2/10", alone_bytes=0),
        BranchEntry(name="later", branch="4", state=BranchState.WAITING, parent="audit", problem="audit is not ready"),
        BranchEntry(name="orphan", branch="5", state=made, parent="pr-1", parent_branch="deleted", lsn="1/10"),
        BranchEntry(
            name="pr-1",
            branch="1",
            state=made,
            at_ms=NOW_MS - hour_ms,
            expires_ms=NOW_MS + hour_ms,
            alone_bytes=12 << 20,
        ),
    )
    restore = RestoreState(
        kind=RestoreKind.RESTORE,
        phase=RestorePhase.START,
        request="r",
        from_branch=_IDENTITY.branch,
        branch="next",
        lsn="2/50",
        started_ms=NOW_MS,
        phase_started_ms=NOW_MS,
    )
    changes = {
        "identity": _IDENTITY,
        "history": History(begins_ms=NOW_MS - 24 * hour_ms, size_bytes=3 << 29),
        "branches": branches,
        "restore": restore,
        "kept": (KeptState(branch="0a1b2c3d-0000", left_ms=NOW_MS - hour_ms, until_ms=NOW_MS + hour_ms),),
    }
    others = (
        ObservedMember("demo-3", Role.COMPUTE, running=True, labels={"branch": "next"}),
        ObservedMember("demo-ps-9", Role.PAGE_SERVER, running=False, exit="killed", labels={"branch": "0a1b2c3d-0000"}),
    )
    # A branch's log, which is further than the lakebase's.
    further = replace(_safekeeper(0, 1, 2 * COMMIT).logs[0], identity=_IDENTITY.model_copy(update={"branch": "1"}))
    own = _safekeeper(0, 1, COMMIT + 88)
    return replace(
        observed,
        stored=Stored(observed.stored.status.model_copy(update=changes), "18"),
        members={**observed.members, **{member.name: member for member in others}},
        safekeepers={**observed.safekeepers, "demo-sk-0": LastReport(replace(own, logs=(further, *own.logs)))},
    )


def _replica(replay_lsn: int) -> ComputeReport:
    return ComputeReport("r", "running", ComputeRole.REPLICA, replay_lsn=Lsn(replay_lsn), replay_lag_ms=4)


def _page_server(shard: int, ingested_lsn: int) -> PageServerReport:
    return PageServerReport(shard, 1, Lsn(ingested_lsn), Lsn(ingested_lsn))


def _safekeeper(ordinal: int, term: int, flush_lsn: int) -> SafekeeperReport:
    log = LogReport(
        identity=_IDENTITY,
        serving=True,
        term=term,
        attempt=1,
        writer="w",
        configuration=Configuration(generation=1, members=()),
        flush_lsn=Lsn(flush_lsn),
        commit_lsn=Lsn(flush_lsn - 88),
        oldest_lsn=Lsn(0),
        start_lsn=Lsn(0),
        timeline=1,
        timelines=((1, Lsn(0)),),
        system_id="7",
        segment_bytes=16 << 20,
        max_full_xid="1",
    )
    return SafekeeperReport(ordinal + 1, f"disk-{ordinal}", "io_uring", (log,))
