"""Which settings each kind of session starts with, so that no setting of a database, a role or the manifest can harm it.

The groups are the engine's (`compute-postgres/src/session_settings.rs`), which says why. Add a harmful parameter there.
"""

import re
from collections.abc import Mapping

from lakebase_operator.api.engine_config import ANY_SESSION, AS_SUPERUSER, NOT_LOGGED, OWN_STATEMENTS

ROLE_SETTINGS: Mapping[str, str] = {**ANY_SESSION, **OWN_STATEMENTS}
"""For Lakebase's statements in a session of any role."""

# Passwords reach the server only as hashes, which credcheck refuses. Users keep that rule: a hash evades its checks.
_HASHED_PASSWORDS = {"credcheck.encrypted_password_allowed": "on"}

SUPERUSER_SETTINGS: Mapping[str, str] = {**ROLE_SETTINGS, **AS_SUPERUSER, **_HASHED_PASSWORDS}
"""For a command's statements in a superuser's session. They are logged like those of a person."""

# Aborts a running statement once the operator that sent it has disconnected.
_ENDS_WITH_OPERATOR = {"client_connection_check_interval": "5s"}

OPERATOR_SETTINGS: Mapping[str, str] = {
    **SUPERUSER_SETTINGS,
    **NOT_LOGGED,
    **_ENDS_WITH_OPERATOR,
    "statement_timeout": "60s",
    "lock_timeout": "30s",
}
"""For the operator's own statements, which wait only for a bounded time."""

UNAUDITED_SETTINGS: Mapping[str, str] = {**OPERATOR_SETTINGS, "pgaudit.log": "none"}
"""For the operator's statements that have a password in plain text."""

USER_SQL_SETTINGS: Mapping[str, str] = {
    **ANY_SESSION,
    **{name: value for name, value in AS_SUPERUSER.items() if name != "event_triggers"},
    **_ENDS_WITH_OPERATOR,
    "search_path": '"$user", public',
    "standard_conforming_strings": "on",
    "row_security": "on",
    # A failed statement may contain a password.
    "log_min_error_statement": "panic",
}
"""For `postInitSQL` and `onCreateSQL`. Event triggers fire, and settings such as the time zone stay as the user set them."""

SAME_TEXT: Mapping[str, str] = {
    "DateStyle": "ISO, YMD",
    "IntervalStyle": "postgres",
    "TimeZone": "UTC",
    "extra_float_digits": "3",
    "bytea_output": "hex",
    "xmloption": "content",
    "lc_monetary": "C",
}
"""With these, a value has the same text in every session, and is read back from that text unchanged."""

GEOCODER = "postgis_tiger_geocoder"
GEOCODER_PATH = """(
SELECT concat_ws(',', 'pg_catalog', string_agg(extnamespace::regnamespace::text, ','), 'pg_temp') FROM pg_extension
WHERE extname IN ('postgis', 'fuzzystrmatch'))"""
"""An SQL expression for the `search_path` that a session must start with to create `GEOCODER`, whose script ignores a SET."""


def shield() -> str:
    """Returns the settings of the operator's own sessions, in the format of `PGOPTIONS`."""
    return as_options(OPERATOR_SETTINGS)


def as_options(settings: Mapping[str, str]) -> str:
    """Returns settings in the format of libpq's `options` and of `PGOPTIONS`."""
    return " ".join(f"-c {name}={_escaped(value)}" for name, value in settings.items())


def _escaped(value: str) -> str:
    """Escapes spaces and backslashes, as libpq's `options` parameter requires."""
    return re.sub(r"([\\\s])", r"\\\1", value)
