"""The settings of PostgreSQL whose declared value the operator or the agent replaces.

Earlier releases accepted them. So a manifest is refused only if it adds one, and the status warns of those that it has.
`parameters.py` has the settings that were always refused.
"""

from collections.abc import Mapping
from typing import NamedTuple

from pydantic.config import JsonDict

from lakebase_operator.api.parameters import OFF, ON, in_usual_cases

_NO_TIME = ("0", "0ms", "0s", "0min")
_OWN_FILES = "the operator issues the certificates; see services.hostnames and certificateAuthority"
_OWN_SLOTS = "logical slots survive a failover without it"


class _Override(NamedTuple):
    reason: str
    harmless: tuple[str, ...] = ()
    """The usual spellings of the value that is in force anyway."""

    @property
    def accepted(self) -> list[str]:
        """`harmless` for a rule of the API server."""
        return in_usual_cases(self.harmless)


BY_TLS: Mapping[str, _Override] = {
    "ssl": _Override("TLS is always offered", ON),
    "ssl_ca_file": _Override(_OWN_FILES, ("/etc/lakebase-tls/ca.crt",)),
    "ssl_cert_file": _Override(_OWN_FILES, ("/etc/lakebase-tls/tls.crt",)),
    "ssl_key_file": _Override(_OWN_FILES, ("/etc/lakebase-tls/tls.key",)),
}
"""Replaced on Kubernetes, and on one machine if the manifest has hostnames or client certificates."""
BY_AGENT: Mapping[str, _Override] = {
    "recovery_min_apply_delay": _Override("a failover would wait for the delay; use the history", _NO_TIME),
    "sync_replication_slots": _Override(_OWN_SLOTS, OFF),
    "synchronized_standby_slots": _Override(_OWN_SLOTS, ("",)),
}
"""`arguments` in `compute-postgres/src/settings.rs` replaces these."""
ON_REPLICAS = (
    "wal_decode_buffer_size",
    "wal_receiver_status_interval",
    "wal_receiver_timeout",
    "wal_retrieve_retry_interval",
)
"""Replaced only on a compute that started as a replica. They are not refused: other computes obey them."""


def overridden(parameters: Mapping[str, str], *, has_own_tls: bool) -> dict[str, str]:
    """Returns a message for each declared setting that has no effect, by its name in lower case."""
    known = {**BY_AGENT, **(BY_TLS if has_own_tls else {})}
    declared = sorted((name.lower(), value.strip().lower()) for name, value in parameters.items())
    return {
        name: _message(name, known[name])
        for name, value in declared
        if name in known and value not in known[name].harmless
    }


def partly_overridden(parameters: Mapping[str, str], *, has_replicas: bool, has_checksums: bool) -> list[str]:
    """Returns a warning for each setting that only some computes or databases replace. has_checksums: that is certain."""
    declared = {name.lower(): value.strip().lower() for name, value in parameters.items()}
    names = [name for name in ON_REPLICAS if has_replicas and name in declared]
    found = [f"{name} has no effect on replicas, nor on a primary that was one" for name in names]
    if not has_checksums and declared.get("wal_log_hints") in OFF:
        found.append("wal_log_hints stays on unless the database has data checksums")
    return found


def check_added(before: Mapping[str, str], after: Mapping[str, str]) -> list[str]:
    """Returns a line for each setting that only the new manifest has. Both arguments are results of `overridden`."""
    return [f"spec.postgres.parameters: {message}" for name, message in after.items() if name not in before]


def without_overridden(parameters: Mapping[str, str]) -> dict[str, str]:
    """Returns the settings that the API server also accepts in a new resource. The others have no effect on Kubernetes."""
    known = {**BY_TLS, **BY_AGENT}
    return {name: value for name, value in parameters.items() if name not in known or value in known[name].accepted}


def rules_against_adding() -> list[JsonDict]:
    """Returns `check_added` as rules for the API server. With `optionalOldSelf` they also apply to a new resource."""
    return [
        {
            "rule": f"!('{name}' in self) || (oldSelf.hasValue() && '{name}' in oldSelf.value())"
            + (f" || self['{name}'] in {override.accepted}" if override.accepted else ""),
            "message": _message(name, override),
            "optionalOldSelf": True,
        }
        for name, override in {**BY_TLS, **BY_AGENT}.items()
    ]


def _message(name: str, override: _Override) -> str:
    return f"{name} is set by Lakebase ({override.reason}): leave it out, your value has no effect"
