"""A target for verbs whose operator a test plays, in simulated time."""

from collections.abc import Callable
from contextlib import nullcontext
from types import SimpleNamespace
from typing import cast

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.target import Target
from lakebase_operator.command_lines import Commands
from lakebase_operator.plan.model import Request
from lakebase_operator.platform.history.servers import Servers


def scripted(
    status: Callable[[], ClusterStatus], request: Callable[[], Request | None], write: Callable[[Request], object]
) -> Target:
    """Returns the lakebase `demo`, with only what requests need."""

    def swap(_: Request | None, new: Request) -> bool:
        write(new)
        return True

    parts = SimpleNamespace(
        name="demo",
        host_name="demo",
        command=Commands(),
        check_running=lambda: None,
        accepted_spec=lambda: demo().spec,
        read_status=status,
        read_request=request,
        swap_request=swap,
        page_servers=lambda: nullcontext(Servers("demo", None, lambda name, _: pytest.fail(f"nothing to ask {name}"))),
    )
    return cast("Target", parts)
