"""What the planner makes of the check that an agent runs before it starts an untested minor release of PostgreSQL.

An agent never starts a PostgreSQL that has not passed. So the planner only has to keep the computes that serve: it restarts none
of them until the check has passed somewhere else, and lets none fall asleep.
"""

from lakebase_operator.api.status import Condition
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.reports import ComputeReport, PostgresCheck

_WORST_FIRST = (PostgresCheck.FAILED, PostgresCheck.RUNNING, PostgresCheck.SKIPPED, PostgresCheck.PASSED)


def may_not_start(report: ComputeReport | None) -> bool:
    """Whether the agent would not start PostgreSQL now. One that runs already is not affected."""
    return report is not None and report.postgres_check in (PostgresCheck.RUNNING, PostgresCheck.FAILED)


def open_check(draft: Draft) -> str:
    """What keeps computes from restarting with the declared PostgreSQL; empty if nothing does."""
    report = _worst(draft)
    if report is None or not may_not_start(report) or draft.spec.postgres.allow_untested_minor:
        return ""
    is_failed = report.postgres_check is PostgresCheck.FAILED
    return "a PostgreSQL that passes its check" if is_failed else "the check of PostgreSQL"


def has_postgres_to_lose(draft: Draft, name: str) -> bool:
    """False for a compute that cannot start PostgreSQL anyway: its new manifest may be the cure. A lost call changes nothing."""
    last = draft.observed.computes.get(name)
    if last is None or last.report is None:
        return name == draft.stored.primary
    return last.report.state == "running" or not may_not_start(last.report)


def needs_trial(draft: Draft) -> bool:
    """Whether the only compute gets a replica for a while, which tries another image while the primary serves."""
    primary = draft.observed.members.get(draft.stored.primary)
    is_alone = draft.spec.compute.count == 1 and not draft.spec.postgres.allow_untested_minor
    return is_alone and primary is not None and primary.has_other_image


def failure(draft: Draft) -> str:
    """Why the declared PostgreSQL has failed its check; empty if it has not."""
    report = _worst(draft)
    is_failed = report is not None and report.postgres_check is PostgresCheck.FAILED
    return report.postgres_check_message[:MESSAGE_CHARACTERS] if report is not None and is_failed else ""


def _worst(draft: Draft) -> ComputeReport | None:
    """The worst of the last reports of the computes with the declared image, so that a lost call changes nothing."""
    members, computes = draft.observed.members, draft.observed.computes
    names = [it.name for it in draft.stored.computes if it.name in members and not members[it.name].has_other_image]
    reports = [report for name in names if name in computes and (report := computes[name].report)]
    return next((report for check in _WORST_FIRST for report in reports if report.postgres_check is check), None)


def _stored_failure(draft: Draft) -> list[Condition]:
    return [it for it in draft.stored.conditions if (it.type, it.reason) == ("PostgresChecked", "CheckFailed")]


def _conditions(draft: Draft) -> list[Condition]:
    report = _worst(draft)
    if report is None:
        # A failed trial counts until the next verdict, even if its compute is lost.
        return _stored_failure(draft) if needs_trial(draft) else []
    message = report.postgres_check_message[:MESSAGE_CHARACTERS]
    match report.postgres_check:
        case PostgresCheck.PASSED:
            return [Condition.of("PostgresChecked", True, "CheckPassed", message)]
        case PostgresCheck.SKIPPED:
            return [Condition.of("PostgresChecked", False, "CheckSkipped", message)]
        case PostgresCheck.RUNNING:
            return [Condition.of("PostgresChecked", False, "CheckRunning", "another PostgreSQL is being checked")]
        case _:
            return [Condition.of("PostgresChecked", False, "CheckFailed", message)]


POSTGRES_CHECK = Reporter(conditions=lambda draft, _log: _conditions(draft))
