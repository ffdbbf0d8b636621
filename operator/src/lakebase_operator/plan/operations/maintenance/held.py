"""Puts the values that the status holds in place of the declared ones, for the planner and the platform alike.

A change that waits is thus invisible to all other recipes: no member is outdated, and a lost member returns as it was.
`phases.py` decides when the status takes the declared values.
"""

import json
from dataclasses import replace

from lakebase_operator.api.cluster import OWN_RESOURCES, ClusterSpec, Declared, HostedBranch, Overlay
from lakebase_operator.api.compute import Compute
from lakebase_operator.api.maintenance import Held, HeldSpec
from lakebase_operator.api.parameters import needs_restart
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import ObservedFleet

_OVERLAY_BYTES_MAX = 64 << 10
"""A status that did not fit into etcd would block every failover."""


def declared_values(spec: ClusterSpec, fleet: ObservedFleet) -> Held | None:
    """Returns what the status holds once nothing waits; None without a window and without turns."""
    if spec.maintenance is None:
        return Held(engine_image=fleet.engine_image) if fleet.has_turns else None
    overlay = spec.overlay.model_dump(mode="json", by_alias=True, exclude_defaults=True)
    parts = HeldSpec(
        postgres_image=spec.postgres.image,
        pooler_image=spec.pooler.image if spec.pooler else "",
        parameters={name: value for name, value in spec.postgres.parameters.items() if needs_restart(name)},
        compute_resources=spec.compute.model_dump(
            mode="json", include={"resources", "autoscale"}, by_alias=True, exclude_defaults=True
        ),
        overlay=overlay if len(json.dumps(overlay)) <= _OVERLAY_BYTES_MAX else None,
    )
    return Held(engine_image=fleet.engine_image, spec=parts)


def held_values(spec: ClusterSpec, status: ClusterStatus | None, fleet: ObservedFleet) -> Held | None:
    """Returns the values that members are started with now. status: that of the lakebase, also for a branch."""
    wanted = declared_values(spec, fleet)
    if wanted is None:
        return None
    stored = (status and status.maintenance and status.maintenance.held) or Held()
    engine_image = _image(stored.engine_image or None, fleet.running_engine_image, wanted.engine_image)
    if wanted.spec is None:
        return Held(engine_image=engine_image)
    known = stored.spec and stored.spec.postgres_image
    postgres_image = _image(known, fleet.running_postgres_image, wanted.spec.postgres_image)
    return Held(engine_image=engine_image, spec=(stored.spec or wanted.spec).but(postgres_image=postgres_image))


def in_force(cluster: Declared, held: Held | None) -> Declared:
    """Returns the manifest without the changes that wait. What a Branch declares itself does not wait."""
    if held is None or held.spec is None:
        return cluster
    spec, parts = cluster.spec, held.spec
    own = cluster.overrides if isinstance(cluster, HostedBranch) else frozenset[str]()
    declared = spec.postgres.parameters
    parameters = {name: value for name, value in declared.items() if name.lower() in own or not needs_restart(name)}
    parameters |= {name: value for name, value in parts.parameters.items() if name.lower() not in own}
    changes: dict[str, object] = {
        "postgres": spec.postgres.model_copy(update={"image": parts.postgres_image, "parameters": parameters}),
        "pooler": spec.pooler and spec.pooler.model_copy(update={"image": parts.pooler_image}),
    }
    if parameters != declared and OWN_RESOURCES not in own:
        size = Compute.model_validate(parts.compute_resources)
        changes["compute"] = spec.compute.model_copy(update={"resources": size.resources, "autoscale": size.autoscale})
    if parts.overlay is not None:
        changes["overlay"] = Overlay.model_validate(parts.overlay)
    spec = spec.model_copy(update=changes)
    if isinstance(cluster, HostedBranch):
        return replace(cluster, spec=spec)
    return cluster.model_copy(update={"spec": spec})


def changes_between(held: Held, wanted: Held) -> tuple[str, ...]:
    """Names what differs, for people."""
    found = [f"the engine image {wanted.engine_image}"] if held.engine_image != wanted.engine_image else []
    if (old := held.spec) is None or (new := wanted.spec) is None:
        return tuple(found)
    names = sorted({name for name, _ in old.parameters.items() ^ new.parameters.items()})
    differs = {
        "postgres.image": old.postgres_image != new.postgres_image,
        "pooler.image": old.pooler_image != new.pooler_image,
        **dict.fromkeys(names, True),
        "the computes' size": bool(names) and old.compute_resources != new.compute_resources,
        "overlay": old.overlay is not None and old.overlay != new.overlay,
    }
    return (*found, *(name for name, is_changed in differs.items() if is_changed))


def _image(stored: str | None, running: str, declared: str) -> str:
    """The pods decide if the status holds nothing yet, or is from before a rollout that they have been through."""
    if stored is None:
        return running or declared
    return declared if running and running == declared else stored
