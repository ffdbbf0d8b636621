"""The progress and the pace of a restore, an undo or an upgrade."""

from lakebase_operator.api.status import Condition
from lakebase_operator.plan.core.draft import Draft
from lakebase_operator.plan.core.reporter import Reporter
from lakebase_operator.plan.operations.restore.upgrade import major_conditions


def _progress(draft: Draft) -> Condition | None:
    restore = draft.status.restore
    return restore and Condition.of("Progressing", True, restore.word.title(), f"phase {restore.phase.value}")


RESTORE = Reporter(
    progress=_progress, conditions=major_conditions, is_urgent=lambda status: bool(status.restore or status.reopening)
)
