"""The `Platform` for one machine: the observer of one lakebase, which also has an applier."""

from collections.abc import Callable

from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.model import Outcome, Step, WriteStatus
from lakebase_operator.platform.local.apply import Applier
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.observe import Observer


class LocalPlatform(Observer):
    """Observes one local lakebase or branch, and applies steps to it."""

    _is_operator = True

    def __init__(
        self, directory: Directory, family: Family | None = None, status_written: Callable[[], None] = lambda: None
    ) -> None:
        super().__init__(directory, family)
        self._status_written = status_written
        self._applier = Applier(self._site, self._clients, self._jobs)

    async def apply(self, cluster: Declared, step: Step) -> Outcome:
        """Carries out one step."""
        outcome = await self._applier.apply(cluster, step)
        if isinstance(step, WriteStatus):
            self._status_written()
        return outcome
