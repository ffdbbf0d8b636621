"""The steps that tests of a standby have in common. Local lakebases are the regions, and directories their buckets."""

import re
import time
from datetime import datetime

from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.local import LocalLakebase

# The wall clock may be slewed against the monotonic one while the test runs.
CLOCK_SECONDS = 0.05

MOVED = re.compile(
    r"^writes have ended.*no commit is lost.*^promoted: .*^CREATE TABLE$.*postgresql://", re.DOTALL | re.MULTILINE
)
"""What the procedures for a planned move and the way back tell their reader to look for."""


def streaming_to(url: str, **to: str) -> dict[str, object]:
    """Returns `spec.backup` with a stream, and with no backups but those that the stream needs."""
    return {"to": {"url": url, **to}, "schedule": "0 0 29 2 *", "prove": "never", "stream": True}


def start_streaming(east: LocalLakebase, url: str) -> None:
    """Starts the lakebase, and makes a table that only the stream has."""
    east.change(backup=streaming_to(url))
    east.up()
    east.wait_status("the stream", lambda status: status.holds("Streaming"))
    with east.connect() as connection:
        create_table(connection)


def reported_moment(said: str) -> float:
    """Returns the Unix time before which the promoted standby has every commit, by the output of `promote`."""
    reported = re.search(r"promoted: .*before ([^\s;]+)", said)
    assert reported is not None, said
    return datetime.fromisoformat(reported[1]).timestamp()


def acknowledged_before(inserters: Inserters, unix_seconds: float) -> set[int]:
    """Returns the ids that were surely acknowledged before this time."""
    moment = unix_seconds - time.time() + time.monotonic() - CLOCK_SECONDS
    return {it.id for it in inserters.acknowledged() if it.received_at < moment}
