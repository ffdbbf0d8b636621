"""Waits for the work that a load leaves behind, so that it does not slow the next measurement."""

from bench.usage import cpu_seconds
from lakebase_operator import naming
from lakebase_testing.local import NAME, LocalLakebase
from lakebase_testing.waiting import hold, wait_for

_IDLE_CORE_SHARE = 0.05


def wait_idle_page_server(lakebase: LocalLakebase, idle_seconds: float = 0.4, limit_seconds: float = 120) -> None:
    """Waits until the only page server has neither ingested nor compacted for `idle_seconds`."""
    pid = lakebase.process(naming.page_server(NAME, 0)).pid

    def is_idle() -> bool:
        before = cpu_seconds(pid)
        hold(idle_seconds)
        return cpu_seconds(pid) - before < _IDLE_CORE_SHARE * idle_seconds

    wait_for("an idle page server", is_idle, limit_seconds)
