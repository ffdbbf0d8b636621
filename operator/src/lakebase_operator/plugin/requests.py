"""`kubectl lakebase switchover` and `failover`: write a request into an annotation, for the operator to accept or refuse."""

import argparse
import asyncio
import time
import uuid

from rich.console import Console

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import Request, RequestKind
from lakebase_operator.platform.local.picture import failovers
from lakebase_operator.plugin.lakebase import Lakebase, NotDone

_REQUEST_SECONDS = 120.0
_POLL_SECONDS = 0.2


async def switchover(lakebase: Lakebase, arguments: argparse.Namespace) -> int:
    """Requests a switchover and waits for the result."""
    return await _submit(
        lakebase, Request(str(uuid.uuid4()), RequestKind.SWITCHOVER, arguments.to, asked_ms=time.time_ns() // 1_000_000)
    )


async def failover(lakebase: Lakebase, arguments: argparse.Namespace) -> int:
    """Requests a forced failover and waits for the result."""
    accept: bool = arguments.accept_lost_commits
    return await _submit(lakebase, Request(str(uuid.uuid4()), RequestKind.FAILOVER, arguments.to, accept))


async def _submit(lakebase: Lakebase, request: Request) -> int:
    """Writes the request, and waits until the operator has carried it out or refused it."""
    term = (await lakebase.status()).term
    await lakebase.write_request(request)
    deadline = time.monotonic() + _REQUEST_SECONDS
    status = ClusterStatus()
    while time.monotonic() < deadline:
        status = await lakebase.status()
        if status.last_request == request.id and status.failover is None:
            done = [record for record in status.failovers if record.to.term > term]
            if not done:
                kind = "branch" if lakebase.is_branch else "lakebase"
                raise NotDone(
                    f"refused: `kubectl describe {kind} {lakebase.name}` shows why, in the event RequestRefused"
                )
            Console(highlight=False).print(failovers(tuple(done[:1])), soft_wrap=True)
            return 0
        await asyncio.sleep(_POLL_SECONDS)
    raise NotDone(
        f"not done within {_REQUEST_SECONDS:g} s, but still asked for: {'; '.join(status.waiting) or 'does the operator run?'}"
    )
