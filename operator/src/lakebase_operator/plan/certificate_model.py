"""What the planner knows of the lakebase's certificates, and the step that replaces their authority."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

from lakebase_operator.resources.site import Role


@dataclass(frozen=True)
class ObservedSigner:
    """The certificate authority that `spec.certificateAuthority` names to sign the lakebase's own authority."""

    problem: str = ""
    """Why this authority cannot sign, for people; empty if it can."""
    begins_ms: int = 0
    ends_ms: int = 0
    """The validity is from `begins_ms` to `ends_ms`, in Unix milliseconds."""
    root_key_id: str = ""
    """Identifies the root of its chain, which is what clients trust."""


@dataclass(frozen=True)
class Certificates:
    """When certificates are due for renewal, as noted when they were issued, in Unix milliseconds; 0 means at once."""

    members: Mapping[str, int] = field(default_factory=lambda: MappingProxyType({}))
    """By member name, for the members that have a certificate."""
    authority: int | None = None
    """When the next step of replacing the authority is due; None if the authority is not going to be replaced."""
    signer: ObservedSigner | None = None
    clients: Mapping[str, int] = field(default_factory=lambda: MappingProxyType({}))
    """The certificates of roles, by `SetClientCertificate.name`."""


@dataclass(frozen=True)
class RenewAuthority:
    """Takes the next step in replacing the certificate authority: lets a new one issue certificates, or drops the previous one.

    Carried out only if each of `members` presents a certificate of the newest authority.
    """

    due_ms: int
    """The observed due time. If that has changed meanwhile, this step has been taken already."""
    members: tuple[tuple[str, Role], ...]
