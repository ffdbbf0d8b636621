"""The settings of PostgreSQL whose declared value the operator or the agent replaces.

Earlier releases accepted them. So a manifest is refused only if it adds one, and the status warns of those that it has.
`parameters.py` has the settings that were always refused.
"""

from collections.abc import Mapping
from typing import NamedTuple

from pydantic.config import JsonDict

_ON, _OFF = ("on", "true", "yes", "1"), ("off", "false", "no", "0")
_OWN_FILES = "the operator issues the certificates; see services.hostnames and certificateAuthority"
_OWN_SLOTS = "logical slots survive a failover without it"


class _Override(NamedTuple):
    reason: str
    harmless: tuple[str, ...] = ()
    """The usual spellings of the value that is in force anyway."""


BY_TLS: Mapping[str, _Override] = {
    "ssl": _Override("TLS is always offered", _ON),
    **dict.fromkeys(("ssl_ca_file", "ssl_cert_file", "ssl_key_file"), _Override(_OWN_FILES)),
}
"""Replaced on Kubernetes, and on one machine if the manifest has hostnames or client certificates."""
BY_AGENT: Mapping[str, _Override] = {
    "recovery_min_apply_delay": _Override("a failover would wait for the delay; use the history", ("0",)),
    "sync_replication_slots": _Override(_OWN_SLOTS, _OFF),
    "synchronized_standby_slots": _Override(_OWN_SLOTS, ("",)),
    "wal_decode_buffer_size": _Override("replicas fetch pages that far ahead", ("8MB",)),
    "wal_log_hints": _Override("page servers need hint bits in the WAL", _ON),
}
"""`arguments` in `compute-postgres/src/settings.rs` replaces these."""
ON_REPLICAS = ("wal_receiver_status_interval", "wal_receiver_timeout", "wal_retrieve_retry_interval")
"""Replaced only on a compute that started as a replica. They are not refused: the subscriptions of other computes obey them."""


def overridden(parameters: Mapping[str, str], *, has_own_tls: bool) -> dict[str, str]:
    """Returns a message for each declared setting that has no effect, by its name in lower case."""
    known = {**BY_AGENT, **(BY_TLS if has_own_tls else {})}
    declared = sorted((name.lower(), value.strip().lower()) for name, value in parameters.items())
    return {
        name: _message(name, known[name])
        for name, value in declared
        if name in known and value not in map(str.lower, known[name].harmless)
    }


def check_added(before: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    """Returns a line for each setting that only the new manifest has. Both arguments are results of `overridden`."""
    return [f"spec.postgres.parameters: {message}" for name, message in after.items() if name not in before]


def without_overridden(parameters: Mapping[str, str]) -> dict[str, str]:
    """Returns the settings that the API server also accepts in a new resource. The others have no effect on Kubernetes."""
    return {name: value for name, value in parameters.items() if name not in BY_TLS and name not in BY_AGENT}


def rules_against_adding() -> list[JsonDict]:
    """Returns `check_added` as rules for the API server. With `optionalOldSelf` they also apply to a new resource."""
    return [
        {
            "rule": f"!('{name}' in self) || (oldSelf.hasValue() && '{name}' in oldSelf.value())"
            + "".join(f" || self['{name}'] == '{value}'" for value in override.harmless),
            "message": _message(name, override),
            "optionalOldSelf": True,
        }
        for name, override in {**BY_TLS, **BY_AGENT}.items()
    ]


def _message(name: str, override: _Override) -> str:
    return f"{name} is set by Lakebase ({override.reason}): leave it out"
