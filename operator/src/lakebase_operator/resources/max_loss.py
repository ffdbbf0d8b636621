"""Renders `max-loss.toml` of computes and of the shipper (`docs/formats/stream.md`). Both follow it without a restart."""

from collections.abc import Mapping
from dataclasses import replace

from lakebase_operator.resources.member_manifest import Manifest, Value, digest, table
from lakebase_operator.resources.shipper import shipper_name
from lakebase_operator.resources.site import Port, Role, Site

MAX_LOSS_FILE = "max-loss.toml"


def obeying(compute: Manifest, limit_ms: int, cluster: str, site: Site) -> Manifest:
    """Returns the manifest of a compute that, as the primary, holds commits while the stream is further behind; 0: never."""
    if not limit_ms:
        return compute
    shipper = site.place(shipper_name(cluster), Role.SHIPPER).address(Port.ADMIN)
    return _with_file(compute, {"limit_ms": limit_ms, "shipper": shipper})


def promising(shipper: Manifest, limit_ms: int) -> Manifest:
    """Returns the manifest of a shipper whose objects promise this limit to a standby; 0: none."""
    return _with_file(shipper, {"limit_ms": limit_ms}) if limit_ms else shipper


def _with_file(manifest: Manifest, entries: Mapping[str, Value]) -> Manifest:
    files = {**manifest.files, MAX_LOSS_FILE: table(entries)}
    return replace(manifest, files=files, digest=digest(*files.values()))
