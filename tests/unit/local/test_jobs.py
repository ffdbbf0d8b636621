"""Jobs on this machine that must print a line."""

import asyncio
from dataclasses import replace

import pytest

from lakebase_operator.platform.local.jobs import run_for_line
from lakebase_operator.platform.programs import ProgramFailed
from lakebase_operator.resources.job import ExpectedLine


def test_report_counts_although_the_command_fails_afterwards() -> None:
    """Regression: one damaged record made `backup list` fail, and so kept a standby from being promoted."""
    command = ["/bin/sh", "-c", "echo a stream; echo damaged >&2; exit 1"]
    expected = ExpectedLine("stream", "no stream", is_report=True)

    assert asyncio.run(run_for_line(command, {}, expected)) == "stream"
    for other in (replace(expected, pattern="damaged"), replace(expected, is_report=False)):
        with pytest.raises(ProgramFailed, match="damaged"):
            asyncio.run(run_for_line(command, {}, other))
