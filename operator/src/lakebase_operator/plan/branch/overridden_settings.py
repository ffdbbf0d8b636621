"""The condition that warns of declared settings which are not in force (`api/overridden_settings.py`)."""

from lakebase_operator.api.asynchronous_commits import UNBOUNDED, evades_max_loss
from lakebase_operator.api.overridden_settings import overridden, partly_overridden
from lakebase_operator.api.status import Condition
from lakebase_operator.plan.core.draft import MESSAGE_CHARACTERS, Draft
from lakebase_operator.plan.core.quorum import Log
from lakebase_operator.plan.core.reporter import Reporter


def _conditions(draft: Draft, _log: Log) -> list[Condition]:
    spec = draft.spec
    has_own_tls = "ssl" in draft.site.postgres_parameters or spec.needs_tls
    problems = list(overridden(spec.postgres.parameters, has_own_tls=has_own_tls).values())
    problems += partly_overridden(
        spec.postgres.parameters,
        has_replicas=spec.compute.replicas > 0,
        has_checksums=spec.bootstrap.initdb is not None,
    )
    if evades_max_loss(spec.postgres.parameters, spec.backup):
        text = "; ".join([UNBOUNDED, *problems])[:MESSAGE_CHARACTERS]
        return [Condition.of("SettingsApplied", False, "MaxLossEvaded", text)]
    text = "; ".join(problems)[:MESSAGE_CHARACTERS]
    return [Condition.of("SettingsApplied", False, "SettingsOverridden", text)] if problems else []


OVERRIDDEN_SETTINGS = Reporter(conditions=_conditions)
