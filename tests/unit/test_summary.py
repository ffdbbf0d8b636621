"""What `status` says first: the health in words, what needs attention, and the rows."""

import re
from dataclasses import replace
from pathlib import Path

import pytest

from control_plane import observations
from control_plane.clusters import demo
from control_plane.observations import NOW_MS
from lakebase_operator.api.backup_status import BackupStatus, LastBackup, LastVerification, Runs
from lakebase_operator.api.branch_status import History, Origin
from lakebase_operator.api.client_status import SleepPhase, SleepState
from lakebase_operator.api.maintenance import MaintenanceStatus
from lakebase_operator.api.status import Condition
from lakebase_operator.api.stream import StandbyStatus, StreamStatus, failed_promotion_text
from lakebase_operator.api.survival import Survives
from lakebase_operator.cli.local.status_observed import is_outage
from lakebase_operator.cli.views.summary import summary_text
from lakebase_operator.command_lines import PLUGIN, Commands
from lakebase_operator.plan.model import Observed, Stored
from lakebase_operator.plan.reports import ComputeReport, LastReport
from lakebase_operator.platform.kubernetes.access import access_to
from lakebase_operator.summary.explanations import EXPLANATIONS, NORMAL
from lakebase_operator.summary.overview import summarize
from lakebase_operator.summary.situation import Access, Measured, Situation
from lakebase_operator.summary.timeline import timeline
from lakebase_operator.summary.words import DAY_MS, HOUR_MS, MINUTE_MS, ago, earliest
from lakebase_operator.view_model import TimedEvent, from_observed

BACKUP = BackupStatus(
    url="s3://second/demo",
    last=LastBackup(number=7, at_ms=NOW_MS - 12 * MINUTE_MS),
    last_proven=LastVerification(number=7, at_ms=NOW_MS - MINUTE_MS),
)
HISTORY = History(begins_ms=NOW_MS - 20 * HOUR_MS - 33 * MINUTE_MS, size_bytes=1200 << 20)
ROWS = """\
  connect     postgresql://app@127.0.0.1:26217/app
  read-only   postgresql://app@127.0.0.1:26218/app
  password    `lakebase dsn` prints the address with its password
  computes    demo-0 (primary), demo-1 (replica, 0 s behind), demo-2 (replica, 0 s behind)
  survives    crashes and restarts, but not the loss of this machine or its disk
  history     back to yesterday 15:27 UTC (1.1 GiB), for point-in-time restores and branches
  backup      12 minutes ago, verified"""


def seen(*conditions: Condition, observed: Observed | None = None, **fields: object) -> Situation:
    """A lakebase with history and backups, in which these conditions and fields of the status differ."""
    observed = observed or observations.well()
    kept = [it for it in observed.status.conditions if it.type not in {new.type for new in conditions}]
    changes = {"history": HISTORY, "backup": BACKUP, "conditions": (*kept, *conditions), **fields}
    return observations.situation(replace(observed, stored=Stored(observed.status.model_copy(update=changes), "1")))


def shown(situation: Situation) -> str:
    """The output of `status` in a pipe."""
    return summary_text(summarize(situation)).plain


def test_healthy() -> None:
    """No term, position or condition is shown."""
    assert shown(seen()) == f"demo is healthy   PostgreSQL 18.6, 4.1 GiB, 12 connections\n{ROWS}"


def test_the_window_is_also_shown_in_its_own_zone() -> None:
    """There it may open on another day than in UTC."""
    until = "2027-01-08T23:30:00Z"
    waits = MaintenanceStatus(waiting=("jit", "overlay", "the computes' size"), waits_for=until, until=until)
    spec = demo(maintenance={"window": "30 0 * * SAT", "timeZone": "Europe/Berlin"}).spec

    text = shown(replace(seen(maintenance=waits), spec=spec))

    assert f"jit, overlay and the computes' size wait for {until} (Sat 00:30 in Europe/Berlin)\n" in text


@pytest.mark.parametrize("has_port", [False, True])
def test_the_pooler_for_reads_has_its_address(has_port: bool) -> None:
    """It differs from the pooler's only in the port."""
    situation = replace(
        seen(),
        spec=demo(pooler={"readOnly": has_port}).spec,
        access=access_to(Commands(PLUGIN, "demo", namespace="ns")),
    )

    assert ("  read pooler postgresql://app@demo-pooler.ns:5433/app\n" in shown(situation)) is has_port


def test_asleep() -> None:
    """Size and connections are unknown without PostgreSQL, and are left out."""
    sleep = SleepState(phase=SleepPhase.ASLEEP, since_ms=NOW_MS - 2 * HOUR_MS)

    lines = shown(seen(Condition.of("Asleep", True, "Unused"), phase="Asleep", sleep=sleep, primary="")).splitlines()

    assert lines[0] == "demo is asleep"
    assert lines[4] == (
        "  computes    PostgreSQL was stopped today 10:00 UTC because nobody used it. "
        "The next connection starts it again, with all its data."
    )


def test_failing_over() -> None:
    """Four conditions are bad, and one notice explains them. Only a failover that lasts is a reason to act."""
    situation = seen(observed=observations.changing())
    lines, late = shown(situation).splitlines(), shown(replace(situation, now_ms=NOW_MS + MINUTE_MS))

    assert lines[:4] == [
        "demo is failing over",
        "  now         The primary, demo-0, has stopped or does not answer, and demo-1 is becoming the primary. Until then "
        "clients cannot write, and sessions on the old primary are disconnected. Acknowledged commits are kept.",
        "  to do       No action is needed yet. This normally takes seconds, and clients then reconnect to the same address. "
        "If it takes more than 15 s, look for the cause in the logs.",
        "",
    ]
    assert "demo-0 (old primary, not running), demo-1 (becoming the primary)" in lines[7]
    assert "longer than usual" in late
    assert "waiting     failover: demo-1 is promoting" in late


def test_a_past_failover_names_its_cause() -> None:
    """The reader may not have seen the failure."""
    text = shown(seen(observed=observations.changed(observations.COMMIT + 4096)))

    assert "in 1.9 s; no commit was lost. Cause: the primary had stopped or did not answer" in text


def test_bucket_away() -> None:
    """`Degraded` repeats the condition `ObjectStorage`, and the summary does not."""
    error = "demo-ps-0: 6f1d4c1e-0000-4000-8000-000000000001/shards/0/layers/1: connection refused"
    store = Condition.of("ObjectStorage", False, "TakesNothing", error)

    assert shown(seen(store, Condition.of("Degraded", True, "ObjectStorageFails", error), phase="Degraded")) == (
        "demo works, but needs attention   PostgreSQL 18.6, 4.1 GiB, 12 connections\n"
        "  problem     Object storage, which holds the data files, does not answer or refuses writes. Queries and commits "
        "go on, and nothing is lost. But WAL piles up on the local disks, and commits will wait once those are full.\n"
        "  detail      demo-ps-0: …: connection refused\n"
        "  to do       Repair object storage; uploads then resume by themselves. Until then, do not restart the lakebase "
        "or its page servers: no data would be lost, but the database would be down until object storage works "
        f"again.\n\n{ROWS}"
    )


def test_disk_filling() -> None:
    """No condition warns before a disk is full. The room is what is free beyond the safekeeper's reserve."""
    free = {"demo-sk-0": 672 << 20, "demo-sk-1": 15 << 30}

    assert shown(replace(seen(), measured=Measured(free_bytes=free))) == (
        "demo works, but needs attention\n"
        "  problem     Disk space is running out on demo-sk-0 (a safekeeper, which stores WAL): there is room for 400 MiB "
        "more. Commits still work. They will wait when there is no room left, but nothing is lost.\n"
        "  to do       Free some space on the disk that holds the lakebase's directory: ./.lakebase, or the one that you "
        "named with --dir. Also check that object storage works and that every replication slot is being read: otherwise WAL "
        f"accumulates on the disk.\n\n{ROWS}"
    )


def test_a_full_disk_is_an_outage_before_a_safekeeper_needs_space() -> None:
    """Regression: an idle lakebase was called healthy while inserts failed."""
    full = replace(seen(), measured=Measured(free_bytes={"demo-sk-0": 0}))

    assert shown(full).startswith("demo accepts no writes\n  problem     The disk is full.")
    assert is_outage(full, summarize(full))


def test_backup_failed() -> None:
    """The phase stays `Ready`, but the lakebase is not called healthy."""
    failed = Condition.of("BackedUp", False, "BackupFailed", "access denied")

    lines = shown(seen(failed, backup=BACKUP.but(backups=Runs(failures=1)))).splitlines()

    assert lines[:5] == [
        "demo works, but needs attention   PostgreSQL 18.6, 4.1 GiB, 12 connections",
        "  problem     The last attempt to make a backup failed. The database itself is not affected, but its newest commits "
        "are in no backup.",
        "  detail      access denied",
        "  to do       Remove the cause. The backup is retried automatically; to try at once:",
        "              lakebase backup",
    ]
    assert lines[-1] == "  backup      the last good one was made 12 minutes ago, verified"


@pytest.mark.parametrize(
    ("full", "health"), [("demo-sk-0", "works, but needs attention"), ("demo-sk-0, demo-sk-2", "accepts no writes")]
)
def test_full_disks_stop_writes_only_if_they_are_a_majority(full: str, health: str) -> None:
    """The phase is `Degraded` either way."""
    assert summarize(seen(Condition.of("Degraded", True, "DiskFull", f"{full}: x"), phase="Degraded")).health == health


@pytest.mark.parametrize(
    ("reason", "verb"),
    [
        ("HandingOver", "kubectl lakebase handover demo --cancel -n shop"),
        ("StreamSealed", "kubectl lakebase branch create demo -n shop NAME"),
    ],
)
def test_a_move_to_the_standby_has_one_notice(reason: str, verb: str) -> None:
    """Regression: the first advice was `fence --release`, which is refused then, and the missing primary was called a change."""
    effects = (
        Condition.of("Fenced", True, "MajorityFenced"),
        Condition.of("Progressing", True, "Rollout", "0 computes"),
    )
    moved = seen(*effects, Condition.of("Streaming", False, reason), phase="Fenced")
    access = Access(Commands(PLUGIN, "demo", namespace="shop"))

    assert [it.command for it in summarize(replace(moved, access=access)).notices] == [verb]
    assert "fence --release" in shown(seen(*effects, phase="Fenced"))
    assert not is_outage(moved, summarize(moved)), "a script that moves a lakebase goes on after `status`"


def test_a_command_in_a_condition_gets_the_context_and_stays_on_one_line() -> None:
    """The operator knows no context. The first half of a wrapped command would run without its target."""
    advice = f"it has been stuck for some time: see `{Commands(PLUGIN, 'demo', namespace='shop')('migrate status')}`"
    stalled = seen(Condition.of("MigrationStreams", False, "MigrationStalled", advice))
    access = Access(Commands(PLUGIN, "demo", namespace="shop", context="the east"))

    text = summary_text(summarize(replace(stalled, access=access)), 60).plain

    assert "`kubectl lakebase migrate status demo -n shop --context 'the east'`" in text


def test_every_documented_reason_has_words() -> None:
    """A new reason needs an entry in `summary/explanations.py`, unless it is a healthy one."""
    text = (Path(__file__).parents[2] / "docs/reference/conditions.md").read_text()
    reference = text[text.index("### Available") : text.index("## Events")]
    leads = re.findall(r"^- ((?:`\w+`(?:, )?)+)", reference, re.MULTILINE)
    healthy = {"PrimaryServes", "OnDemand", "AllMembers", "Majority", "AllShardsServe", "Answers", "TablesCurrent"}
    healthy |= {"SurvivesZone", "SurvivesNode", "NotDemanded", "CheckPassed", "MigrationUnderWay", "StreamCurrent"}
    healthy |= {"FollowsLoad", "NotEnforced"}
    reasons = set(re.findall(r"\w+", " ".join(leads)))

    assert len(reasons) > 50
    assert reasons - healthy - NORMAL - EXPLANATIONS.keys() == {"DiskFull"}


def test_an_unknown_reason_is_shown_with_its_message() -> None:
    """The plugin may be older than the operator."""
    assert "Weather is False: Rain.\n  detail      wet" in shown(seen(Condition.of("Weather", False, "Rain", "wet")))


def test_a_primary_that_has_just_ended_is_not_called_healthy() -> None:
    """The stored status follows only after the time of detection."""
    well = observations.well()
    gone = replace(well.members["demo-0"], running=False, exit="killed by SIGKILL")

    summary = summarize(seen(observed=replace(well, members={**well.members, "demo-0": gone})))

    assert (summary.health, summary.notices[0].text) == ("needs attention", "Not running: demo-0 (primary).")


def test_a_silent_primary_is_reported_unless_its_metrics_answered() -> None:
    """On a busy machine, the one poll of `status` may come back too late."""
    well = observations.well()
    situation = seen(observed=replace(well, computes={**well.computes, "demo-0": LastReport[ComputeReport]()}))

    assert summarize(situation).health == "is healthy"
    assert summarize(replace(situation, measured=Measured())).health == "needs attention"


def test_a_missed_poll_does_not_contradict_the_headline() -> None:
    """Regression: `is healthy` stood above `no answer`."""
    well = observations.well()
    observed = replace(well, computes={**well.computes, "demo-1": LastReport[ComputeReport]()})
    lasting = Condition.of("Degraded", True, "AgentUnreachable", "demo-1: no answer to the operator")

    assert "demo-1 (replica, slow to answer)" in shown(seen(observed=observed))
    assert "demo-1 (replica, no answer)" in shown(seen(lasting, observed=observed, phase="Degraded"))


def test_failing_metric_queries_are_named() -> None:
    """Regression: only an alert of Prometheus told of them."""
    text = shown(replace(seen(), measured=Measured(failed_queries=("shop_orders",))))

    assert "these queries fail: shop_orders." in text
    assert "lakebase logs demo-0\n" in text


def test_a_branch_on_kubernetes_has_its_service_and_survives_what_its_lakebase_does() -> None:
    """The plugin cannot poll members, so a replica's lag is shown only if it was measured."""
    origin = Origin(parent="shop", lsn="0/1", at="2026-01-01T09:00:00Z", expires="2026-01-08T09:00:00Z")
    local = seen(origin=origin, backup=None, history=None)
    host, measured = local.status.but(survives=Survives.ZONE), Measured(lag_ms={"demo-2": 3400})

    assert shown(
        replace(
            local, access=access_to(Commands(PLUGIN, "demo", namespace="ns")), members=(), host=host, measured=measured
        )
    ) == (
        "demo is healthy\n"
        "  connect     postgresql://app@demo-rw.ns:5432/app\n"
        "  read-only   postgresql://app@demo-ro.ns:5432/app\n"
        "  password    `kubectl lakebase dsn demo -n ns` prints the address with its password\n"
        "  computes    demo-0 (primary), demo-1 (replica), demo-2 (replica, 3 s behind)\n"
        "  survives    the loss of a zone\n"
        "  branch of   shop as of today 09:00 UTC\n"
        "  expires     2026-01-08 09:00 UTC"
    )


def test_a_terminal_gets_wrapped_sentences_but_whole_commands_and_no_escape_codes() -> None:
    """Messages quote other programs."""
    commands = Commands(directory="/a path" * 20)
    command = commands("backup")
    situation = seen(Condition.of("BackedUp", False, "BackupFailed", "\x1b[2Jgone\nfor good"))
    situation = replace(situation, access=replace(situation.access, command=commands))

    lines = summary_text(summarize(situation), 80).plain.splitlines()

    assert [line.strip() for line in lines if len(line) > 80] == [command, f"password    `{commands('dsn')}`"]
    assert "  detail       [2Jgone for good" in lines


def test_times_are_rounded_to_the_safe_side() -> None:
    """`restore --to` accepts the written beginning of the history."""
    assert earliest(NOW_MS - DAY_MS + 1, NOW_MS) == "yesterday 12:01 UTC"
    assert earliest(NOW_MS - 4500, NOW_MS) == "today 11:59:56 UTC"
    assert [ago(NOW_MS - age, NOW_MS) for age in (-5, MINUTE_MS, 5 * HOUR_MS, 3 * DAY_MS)] == [
        "less than a minute ago",
        "1 minute ago",
        "5 hours ago",
        "3 days ago",
    ]


def test_the_time_line_places_marks_between_its_ends() -> None:
    """The first start is no failover, and branches without a time have no mark."""
    marks = timeline(from_observed(observations.restoring()), NOW_MS)

    assert [(it.kind, round(it.place, 2)) for it in marks] == [("end", 0), ("branch", 0.96), ("end", 1)]


def test_only_nameless_branches_make_routine_events() -> None:
    """The page keeps 20 events, which a test suite would displace within seconds."""
    names = ("tmp-0a1b2c3d", "pr-1")

    assert [TimedEvent(0, "BranchMade", f"{name} begins", is_warning=False).is_routine for name in names] == [
        True,
        False,
    ]


def test_a_failed_promotion_has_one_notice_with_a_line_for_each_way() -> None:
    """Regression: it was called a failed import of a database that is starting, and whose stream keeps up."""
    message = failed_promotion_text(Commands(), "damaged; for the commits before that, give --at 0/C0", can_revive=True)
    standby = StandbyStatus(source="s3://west", seal="sealed")
    failed = seen(Condition.of("Degraded", True, "ImportFailed", message), phase="Bootstrapping", standby=standby)

    headline, problem, detail, first, *others = shown(failed).splitlines()

    assert (headline, detail) == ("demo could not be promoted", "  detail      the restore has failed: damaged")
    assert "has failed after it sealed the stream, so neither side accepts writes" in problem
    assert first.startswith("  to do       To lose no commit, use the command `revive` at the source")
    assert len(others) == 2


@pytest.mark.parametrize(("reason", "is_offered"), [("SourceSilent", True), ("TakeoverBlocked", False)])
def test_a_takeover_is_offered_only_if_it_is_possible(reason: str, is_offered: bool) -> None:
    """The notice says what to do instead."""
    standby = seen(Condition.of("Streaming", False, reason), phase="Standby", standby=StandbyStatus(source="s3://west"))

    assert ("take over" in [it.label for it in summarize(standby).rows]) is is_offered


def test_a_source_that_has_handed_over_is_not_sent_to_look_for_lost_commits() -> None:
    """The stream has them all."""
    stream = StreamStatus(url="s3://west", sealed_by="west", has_handed_over=True)

    [notice] = summarize(seen(Condition.of("Streaming", False, "StreamSealed"), phase="Fenced", stream=stream)).notices

    assert ("after a handover" in notice.text, "commits" in notice.advice, notice.command) == (
        True,
        False,
        "lakebase revive",
    )
