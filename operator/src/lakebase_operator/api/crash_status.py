"""The part of a status that is about members which have ended unasked, and whose own logs do not last."""

from lakebase_operator.api.model import OperatorModel


class Crash(OperatorModel):
    """The last crash of a member's PostgreSQL, or the end that its node has put to its pod."""

    member: str
    message: str
    at_ms: int
    """Unix time in milliseconds."""
    key: str
    """Tells this crash from the member's next one."""
