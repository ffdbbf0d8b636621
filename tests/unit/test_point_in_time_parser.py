"""Moments as people type them: each form means exactly one time, or is refused with what to write."""

import re
import time
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lakebase_operator.api.point_in_time import parse_moment
from lakebase_operator.platform.point_in_time_parser import read_duration_ms, read_moment
from lakebase_operator.user_messages import time_text

NOW = datetime(2026, 12, 22, 23, 30, tzinfo=UTC)
"""In Berlin it is the next day already."""
BERLIN = ZoneInfo("Europe/Berlin")


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("now", ""),
        ("0/3a2f118", "0/3A2F118"),
        ("10 minutes ago", "2026-12-22T23:20:00Z"),
        ("2h ago", "2026-12-22T21:30:00Z"),
        ("1h30m ago", "2026-12-22T22:00:00Z"),
        ("An hour and 5 min ago", "2026-12-22T22:25:00Z"),
        ("1.5 days ago", "2026-12-21T11:30:00Z"),
        ("2026-12-22 08:00+01:00", "2026-12-22T07:00:00Z"),
        ("2026-12-22t08:00:00z", "2026-12-22T08:00:00Z"),
        ("2026-12-22 08:00 UTC", "2026-12-22T08:00:00Z"),
        (time_text(1_797_926_400_000), "2026-12-22T08:00:00Z"),
        # psql's timestamptz, with the spaces around it; PostgreSQL's log; git; Go; `date --iso-8601=ns`.
        (" 2026-12-22 08:00:00.12345+05:30\n", "2026-12-22T02:30:00.123450Z"),
        ("2026-12-22 08:00:00.123456-03", "2026-12-22T11:00:00.123456Z"),
        ("2026-12-22 08:00:00.123 CET", "2026-12-22T07:00:00.123000Z"),
        ("2026-12-22 08:00:00 -0330", "2026-12-22T11:30:00Z"),
        ("2026-12-22 08:00:00 -0500 EST", "2026-12-22T13:00:00Z"),
        ("2026-12-22T08:00:00,123456789+00:00", "2026-12-22T08:00:00.123456Z"),
        # Pasted from a chat or a web page.
        ("\u20182026\u201112\u201122\u00a008:00\u221201:00\u2019", "2026-12-22T09:00:00Z"),
        ("2026-07-01 08:00 america/new_york", "2026-07-01T12:00:00Z"),
        ("2026-10-25 02:30 CEST", "2026-10-25T00:30:00Z"),
        ("2026-10-25 02:30 CET", "2026-10-25T01:30:00Z"),
        ("2026-12-22 8:00", "2026-12-22T07:00:00Z"),
        ("2026-12-22 8:00 PM", "2026-12-22T19:00:00Z"),
        ("2026-12-22 12:10am UTC", "2026-12-22T00:10:00Z"),
        ("2026-12-22", "2026-12-21T23:00:00Z"),
        ("00:10", "2026-12-22T23:10:00Z"),
        ("00:10 UTC", "2026-12-22T00:10:00Z"),
        ("yesterday 18:00", "2026-12-22T17:00:00Z"),
    ],
)
def test_typed_forms_mean_one_moment(typed: str, meant: str) -> None:
    """A form that is misread restores to the wrong time."""
    assert read_moment(typed, NOW, BERLIN).text == meant


@pytest.mark.parametrize(
    ("typed", "advice"),
    [
        ("2026-10-25 02:30", "write '2026-10-25 02:30:00+02:00' or '2026-10-25 02:30:00+01:00'"),
        ("2026-03-29 02:30", "the clocks were put forward"),
        ("2026-11-01 01:30 America/New_York", "happened twice"),
        ("2026-12-22 08:00 CST", "CST can mean several zones"),
        ("2026-07-01 08:00 CET", "CET can mean several zones"),
        # PostgreSQL reads UTC+1 as west of Greenwich, and people mean east.
        ("2026-12-22 08:00 UTC+1", "is no moment"),
        ("2026-12-22 08:00 Europe/Atlantis", "knows no zone Europe/Atlantis"),
        ("2026-12-22 08:00+25:00", "at most 15 hours"),
        ("2026-02-30 08:00Z", "is no time: day"),
        ("2026-12-22 13:00 pm", "1..12"),
        ("0026-12-22 08:00Z", "year 26"),
        ("01/02/2026 08:00", "is no moment"),
        ("10 minutes", "write '10 minutes ago'"),
        ("1 month ago", "days or weeks"),
        ("9999999999 weeks ago", "days or weeks"),
        ("", "is no moment"),
    ],
)
def test_unclear_forms_are_refused_with_advice(typed: str, advice: str) -> None:
    """A guess would be wrong by an hour or a month, without anybody noticing."""
    with pytest.raises(ValueError, match=re.escape(advice)):
        read_moment(typed, NOW, BERLIN)


def test_a_time_without_zone_is_read_in_the_machines_zone_which_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """The person may be thinking of the server's zone."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        try:
            note = read_moment("2026-07-01 08:00", NOW).note
            with pytest.raises(ValueError, match="happened twice"):
                read_moment("2026-10-25 02:30", NOW)
            with pytest.raises(ValueError, match="put forward"):
                read_moment("2026-03-29 02:30", NOW)
        finally:
            patch.undo()
            time.tzset()

    assert note == "'2026-07-01 08:00' is 2026-07-01 06:00:00 UTC, read in this machine's zone, CEST (+02:00)"
    assert read_moment("2026-07-01 08:00Z", NOW).note == ""


_PIECES = ("2026-12-22", "1970-01-01", "08:00", ":61", ".5", " ", "T", "+", "-", "01", "Z", "Europe", "/", "ago", "9w")


@settings(max_examples=200, deadline=None)
@given(st.lists(st.sampled_from(_PIECES), max_size=6).map("".join))
def test_any_text_is_refused_or_becomes_a_moment_of_a_manifest(typed: str) -> None:
    """No text may end in a traceback, or in a request that the operator cannot read."""
    try:
        moment = read_moment(typed, NOW, BERLIN)
    except ValueError:
        return
    parse_moment(moment.text)


def test_durations_take_the_units_of_manifests_and_of_kubectl() -> None:
    """Manifests say `90min`, and kubectl says `1h30m`."""
    assert {read_duration_ms(text) for text in ("90min", "1h30m", "1.5 hours", "5400s")} == {5_400_000}
    with pytest.raises(ValueError, match="as in 7d"):
        read_duration_ms("7")
