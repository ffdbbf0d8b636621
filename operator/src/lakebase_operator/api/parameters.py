"""Which PostgreSQL settings a user may choose, and which of them need a restart.

The refused settings come from the engine (`engine_config.py`). Checking them here tells the author of a manifest before a
compute fails to start.
"""

import re
from collections.abc import Mapping

from lakebase_operator.api.engine_config import EMPTY_SETTINGS, FIXED_SETTINGS, OWNED_SETTINGS, REFUSED_VALUES

_NAME = re.compile(r"[A-Za-z0-9_.$]+")
_SIZE = re.compile(r"([0-9.]+)\s*([KMGT])(i?B?)", re.IGNORECASE)
"""A size with any common spelling of its unit, including that of Kubernetes, which the rest of a manifest uses."""
_NAMES = {"application_name", "bonjour_name", "cluster_name", "event_source", "syslog_ident"}
"""Settings whose values are free names, which may look like a size."""
_SIZES = ("kB", "MB", "GB", "TB")
"""The only spellings of these units that PostgreSQL accepts."""
_TYPOGRAPHIC_QUOTES = re.compile(r"[\u201c-\u201e\u2018-\u201a].*[\u201c\u201d\u2018\u2019]", re.DOTALL)
"""A value in typographic quotation marks, as copied from a document. YAML would keep them as part of the value."""

REFUSED = frozenset({*FIXED_SETTINGS, *OWNED_SETTINGS})
"""Settings that the agent takes from nobody."""
ON, OFF = ("on", "true", "yes", "1"), ("off", "false", "no", "0")
FIXED_SPELLINGS = {name: {"on": ON, "off": OFF}.get(value, (value,)) for name, (value, _) in FIXED_SETTINGS.items()}
"""For each fixed setting, the usual spellings of its value."""

_READ_AT_START = {
    "autovacuum_freeze_max_age",
    "autovacuum_max_workers",
    "autovacuum_multixact_freeze_max_age",
    "autovacuum_worker_slots",
    "bonjour",
    "bonjour_name",
    "cluster_name",
    "commit_timestamp_buffers",
    "data_sync_retry",
    "debug_io_direct",
    "dynamic_shared_memory_type",
    "event_source",
    "huge_page_size",
    "huge_pages",
    "ignore_invalid_pages",
    "io_max_combine_limit",
    "io_max_concurrency",
    "jit_provider",
    "logging_collector",
    "max_active_replication_origins",
    "max_connections",
    "max_files_per_process",
    "max_locks_per_transaction",
    "max_logical_replication_workers",
    "max_notify_queue_pages",
    "max_pred_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    "min_dynamic_shared_memory",
    "multixact_member_buffers",
    "multixact_offset_buffers",
    "notify_buffers",
    "reserved_connections",
    "serializable_buffers",
    "shared_buffers",
    "shared_memory_type",
    "shared_preload_libraries",
    "subtransaction_buffers",
    "superuser_reserved_connections",
    "trace_connection_negotiation",
    "track_activity_query_size",
    "track_commit_timestamp",
    "transaction_buffers",
    "unix_socket_group",
    "unix_socket_permissions",
    "wal_buffers",
    "wal_decode_buffer_size",
    "wal_level",
    "wal_log_hints",
}
"""The settings with context `postmaster` in `pg_settings` of any major, except those in `REFUSED`."""

_RISKY = {
    # For these settings, a running PostgreSQL accepts values with which its next start fails: a missing directory, less than two
    # segments of WAL, or resource managers that no extension provides.
    "log_destination",
    "log_directory",
    "log_filename",
    "max_wal_size",
    "min_wal_size",
    "wal_consistency_checking",
    # A promotion overrides these two in the startup process; a reload during the promotion would undo that.
    "max_standby_archive_delay",
    "max_standby_streaming_delay",
}
"""Settings that PostgreSQL could reload. They restart computes one by one all the same, so that a mistake hits only one."""


def needs_restart(name: str) -> bool:
    """Whether a new value of the setting restarts the computes, one by one. Running computes reload all other settings."""
    lower = name.lower()
    # `ssl*`: a running server survives an unreadable certificate, but its next start fails. Names with a dot: only the
    # extension knows whether it can reload its setting.
    return lower in _READ_AT_START or lower in _RISKY or lower.startswith("ssl") or "." in lower


def has_fixed_value(name: str, value: str) -> bool:
    """Whether the setting only repeats what is in force anyway."""
    return value.lower() in FIXED_SPELLINGS.get(name.lower(), ())


def in_usual_cases(values: tuple[str, ...]) -> list[str]:
    """Returns the values in the usual cases of letters. The API server rates a rule that ignores case as expensive."""
    return sorted({it for value in values for it in (value, value.upper(), value.title())})


def check_parameter(name: str, value: str) -> str:
    """Returns why the setting is refused; empty if it is allowed."""
    lower = name.lower()
    if _NAME.fullmatch(name) is None:
        return f"{name!r} is not the name of a setting"
    if "\0" in value or "\n" in value:
        return f"{name}: the value has a line break or a zero byte"
    if lower in FIXED_SETTINGS:
        fixed, reason = FIXED_SETTINGS[lower]
        return f"{lower} is fixed to {fixed} ({reason}): leave it out"
    if lower in OWNED_SETTINGS:
        return f"{lower} is set by the agent: leave it out"
    if lower in EMPTY_SETTINGS and value:
        return f"{lower} must be empty: {EMPTY_SETTINGS[lower]}"
    for setting, refused, rule in REFUSED_VALUES:
        if (lower, value.lower()) == (setting, refused):
            return f"{lower} {rule}"
    if _TYPOGRAPHIC_QUOTES.fullmatch(value) is not None:
        return f'{lower}: {value} has quotation marks of another kind: write "{value[1:-1]}"'
    size = _SIZE.fullmatch(value)
    # With `shared_buffers: 4Gi` no compute starts. Settings of extensions are not checked: their units are unknown here.
    is_known = size is not None and f"{size[2]}{size[3]}" in _SIZES and "\u00a0" not in value
    if size is not None and "." not in name and lower not in _NAMES and not is_known:
        unit = next(unit for unit in _SIZES if unit[0].lower() == size[2].lower())
        minutes = f" or {size[1]}min" if size[2] + size[3] == "m" else ""
        return f"{lower}: PostgreSQL does not know the unit of {value!r}: write {size[1]}{unit}{minutes}"
    return ""


def check_together(parameters: Mapping[str, str]) -> str:
    """Returns a message if the reserved connections leave none for clients, else an empty text.

    A replica would start with such settings, but a primary would not.
    """
    known = {name.lower(): value.strip() for name, value in parameters.items()}
    limits = ("max_connections", "100"), ("superuser_reserved_connections", "3"), ("reserved_connections", "0")
    values = [known.get(name, usual) for name, usual in limits]
    if not all(value.isdecimal() for value in values):
        return ""
    most, *reserved = map(int, values)
    text = f"max_connections: {most} leaves none beside superuser_reserved_connections and reserved_connections"
    return "" if sum(reserved) < most else f"{text}, {sum(reserved)} together: write more than that"
