"""Estimates the API server's clock, which stamps the times in objects. The operator's own clock may be minutes off."""

from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime

_TRUNCATED = timedelta(seconds=1)
"""The header `Date` has no fractions of a second."""


class Clock:
    """The local clock, shifted by the smallest offset that agrees with the `Date` headers of the API server's answers."""

    def __init__(self) -> None:
        # How far the local clock is ahead of the API server's.
        self._ahead = timedelta()

    def now(self) -> datetime:
        """Returns the API server's current time."""
        return datetime.now(UTC) - self._ahead

    def adjust(self, date: str, asked_at: datetime) -> None:
        """Adjusts the offset to an answer's `Date` header, if valid. asked_at: the local time before the request."""
        try:
            server_time = parsedate_to_datetime(date).replace(tzinfo=UTC)
        except ValueError, OverflowError:
            return
        # The header was written between the request and now, which bounds the offset. An offset within the bounds stays.
        least, most = asked_at - server_time - _TRUNCATED, datetime.now(UTC) - server_time
        self._ahead = min(max(self._ahead, least), most)
