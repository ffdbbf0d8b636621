"""What the mirror of `spec.lakehouse` last reported. `lakehouse.py` plans its members."""

from lakebase_operator import naming
from lakebase_operator.api.lakehouse import MirrorReport
from lakebase_operator.plan.core.draft import Draft

_SILENT_MS_MAX = 10_000
"""The mirror's threads share one interpreter, so a busy one may miss an answer."""


def mirror_report(draft: Draft) -> MirrorReport | None:
    """The report of the running mirror; None if there is none, or it is silent."""
    return draft.report_of(naming.lakehouse(draft.name), MirrorReport, _SILENT_MS_MAX)
