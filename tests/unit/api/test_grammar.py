"""Times, durations and schedules mean the same wherever they are written."""

import re
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lakebase_operator.api.point_in_time import MOMENT_PATTERN, check_moment, format_time, parse_moment
from lakebase_operator.api.quantities import format_duration, parse_duration, spell_duration
from lakebase_operator.api.schedule import check_schedule, next_ms
from lakebase_operator.platform.point_in_time_parser import read_duration_ms, read_moment
from lakebase_testing.grammar import cases

NOW = datetime(2026, 12, 28, 1, tzinfo=UTC)
"""A Monday."""


@pytest.mark.parametrize(("text", "who", "meant"), cases("times"))
def test_manifests_and_commands_read_a_time_alike(text: str, who: str, meant: str) -> None:
    """Regression: manifests refused the times that `status` prints, and took others that the engine then refused."""
    if who == "all":
        assert re.fullmatch(MOMENT_PATTERN, text)
        assert parse_moment(text) == parse_moment(meant)
        assert datetime.fromisoformat(str(check_moment(text))) == datetime.fromisoformat(meant)
    else:
        with pytest.raises(ValueError, match=re.escape(text)):
            check_moment(text)
    if who == "none":
        with pytest.raises(ValueError, match=re.escape(text)):
            read_moment(text, NOW, UTC)
    else:
        assert parse_moment(read_moment(text, NOW, UTC).text) == parse_moment(meant)


@pytest.mark.parametrize(("text", "meant"), cases("durations"))
def test_manifests_and_commands_read_a_duration_alike(text: str, meant: str) -> None:
    """Regression: commands took `4w`, and manifests did not."""
    for read in (parse_duration, read_duration_ms):
        if meant == "refused":
            with pytest.raises(ValueError, match="is no duration"):
                read(text)
        else:
            assert read(text) == int(meant)


def test_manifests_take_capital_units_but_for_the_one_that_may_be_months() -> None:
    """Regression: commands took `3H`, and manifests did not."""
    assert parse_duration("1W1D3H1S") == parse_duration("8d3h1s")
    with pytest.raises(ValueError, match="is no duration"):
        parse_duration("3M")


@given(st.integers(1, 1000), st.sampled_from(("ms", "s", "m", "h", "d", "w")))
def test_printed_durations_are_read_again(count: int, unit: str) -> None:
    """People copy from the status into manifests."""
    duration_ms = parse_duration(f"{count}{unit}")
    assert {parse_duration(write(duration_ms)) for write in (format_duration, spell_duration)} == {duration_ms}


@pytest.mark.parametrize(
    ("schedule", "due"),
    [
        ("@hourly", ("2026-12-28T02", "2026-12-28T03")),
        ("@daily", ("2026-12-29T00", "2026-12-30T00")),
        ("daily", ("2026-12-29T00", "2026-12-30T00")),
        ("@weekly", ("2027-01-03T00", "2027-01-10T00")),
        ("@monthly", ("2027-01-01T00", "2027-02-01T00")),
        ("0 3 * * * ", ("2026-12-28T03", "2026-12-29T03")),
        ("0 3 * * SAT-SUN", ("2027-01-02T03", "2027-01-03T03", "2027-01-09T03")),
        ("0 3 * * sun-sun", ("2027-01-03T03", "2027-01-10T03")),
        ("0 3 * * Saturday", ("2027-01-02T03", "2027-01-09T03")),
        ("0 3 * * FRI-MON", ("2026-12-28T03", "2027-01-01T03", "2027-01-02T03", "2027-01-03T03", "2027-01-04T03")),
        ("0 3 * * saturday-Sunday,Wednesday", ("2026-12-30T03", "2027-01-02T03", "2027-01-03T03", "2027-01-06T03")),
        ("0 3 1 December-FEB *", ("2027-01-01T03", "2027-02-01T03", "2027-12-01T03")),
    ],
)
def test_schedules_are_read_as_cron_reads_them(schedule: str, due: tuple[str, ...]) -> None:
    """People bring them from a crontab or a CronJob."""
    at_ms = int(NOW.timestamp()) * 1000
    for hour in due:
        at_ms = next_ms(check_schedule(schedule), at_ms)
        assert format_time(at_ms) == f"{hour}:00:00Z"
