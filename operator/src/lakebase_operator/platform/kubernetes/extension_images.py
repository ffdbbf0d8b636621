"""Finds the images of extensions that a lakebase's computes have run with and are to have, and whether pods can mount them."""

import json
import logging
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import cast

from lakebase_operator import naming
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.extension_images import Images, package_in, with_images
from lakebase_operator.api.majors import MAJORS
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import ObservedFleet
from lakebase_operator.platform.kubernetes.api import ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.custom_resources import stored_status
from lakebase_operator.platform.kubernetes.extension_status import failure, states, why_waiting
from lakebase_operator.platform.kubernetes.nodes import Nodes
from lakebase_operator.platform.kubernetes.pod_status import PREPARED, is_at_work, lacked_seconds
from lakebase_operator.platform.kubernetes.watch_cache import annotations, conditions, labels, metadata, status_of
from lakebase_operator.resources.kubernetes.extension_choice import (
    extension_images,
    imageless_extensions,
    without_untried,
)
from lakebase_operator.resources.kubernetes.extensions import EMPTY_STATUS, has_image_volumes
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.resources.kubernetes.pod import pod
from lakebase_operator.resources.kubernetes.templates import Defaults, Template
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import Role

_log = logging.getLogger("lakebase.operator")

_MOUNT_SECONDS = 20.0
"""A kubelet without image volumes never gets the pod's volumes ready. A slow pull looks the same, and copies do no harm then."""


class ImageVolumes:
    """Chooses between image volumes and copies for the computes of one lakebase and its branches. Copies work everywhere."""

    def __init__(self, *, are_enabled: bool) -> None:
        # A new operator tries once more.
        self._are_usable = are_enabled

    def observe(self, found: Object, now: datetime) -> None:
        """Gives image volumes up if this pod shows that its node has none, whatever its versions are."""
        if not self._are_usable or is_at_work(found) or not has_image_volumes(found):
            return
        end, reasons = failure(found) or failure(found, "lastState") or {}, states(found, "waiting").values()
        is_empty = str(end.get("exitCode")) == str(EMPTY_STATUS) or end.get("reason") == "StartError"
        is_refused = any(it.get("reason") in ("CreateContainerError", "CreateContainerConfigError") for it in reasons)
        is_stuck = (
            status_of(found).get("phase") == "Pending" and (lacked_seconds(found, PREPARED, now) or 0) > _MOUNT_SECONDS
        )
        if is_empty or is_refused or is_stuck:
            self._are_usable = False
            _log.info(
                "%s has not started with image volumes: the next pods copy their extensions", metadata(found)["name"]
            )

    async def template(self, writer: ObjectWriter, nodes: Nodes, manifest: Manifest, used: Template) -> Template:
        """Returns the template with image volumes if all nodes have them, and the API server keeps them. Raises: ApiFailed."""
        if not (self._are_usable and used.extensions and nodes.mount_images(used.overlay)):
            return used
        mounting = replace(used, mounts_images=True)
        trial = pod(manifest, writer.owner, mounting)
        # The member's last pod may still have the name.
        trial["metadata"] = {**metadata(trial), "name": f"{manifest.name}-trial"}
        try:
            accepted = await writer.api.create(trial, dry_run=True)
        except ApiFailed as error:
            if error.is_refusal or error.reason == "AlreadyExists":
                return used
            raise
        return mounting if has_image_volumes(accepted) else used


class LakebaseImages:
    """The images of one lakebase or branch.

    No data needs an image that no compute has run with. So if such an image keeps computes from starting while no primary serves,
    they start without it, and a replica tries it again once the primary is back.
    """

    def __init__(self) -> None:
        self.are_only_used = False
        """The images that no compute has run with are left out, as of the last observation."""

    def observe(
        self, spec: ClusterSpec, defaults: Defaults, found: Object, host: ClusterStatus | None, pods: Sequence[Object]
    ) -> ObservedFleet:
        """Returns the facts about extensions. found: the LakebaseCluster or the Branch; host: the status of a branch's lakebase.

        The pods count, too: the status may be lost, or not written yet. Raises: StatusUnreadable.
        """
        stored = {**stored_images(found), **((host and host.extension_images) or {})}
        running = [it for each in pods if (it := _tried_by(each)) and is_at_work(each)]
        used = {**{key: image for images in running for key, image in images.items()}, **stored}
        is_known = "imagelessExtensions" in status_of(found)
        if not (used or is_known or spec.postgres.extension_images or with_images(spec.databases)):
            return ObservedFleet()
        status = host or stored_status(found)
        wanted = extension_images(spec, defaults, used, status)
        used |= {key: image for key, image in wanted.items() if any(it.get(key) == image for it in running)}
        # A named image that gives way to the usual one is remembered until that has run.
        untried = wanted.keys() - used.keys()
        used = {key: image for key, image in sorted(used.items()) if key in wanted or package_in(key) in untried}
        if _is_served(found, pods) or status is None or not status.bootstrap.declared:
            self.are_only_used = False
        elif any(labels(it).get(naming.LABEL_ROLE) == Role.COMPUTE and (why_waiting(it) or failure(it)) for it in pods):
            self.are_only_used = True
        images = without_untried(wanted, used, status.postgres_major) if status and self.are_only_used else wanted
        return ObservedFleet(
            extension_images=images,
            used_extension_images=used,
            withheld_extension_images=tuple(key for key in wanted if key not in images),
            imageless_extensions=imageless_extensions(spec, defaults, status),
        )


def _is_served(found: Object, pods: Sequence[Object]) -> bool:
    status = status_of(found)
    is_running = any(metadata(it)["name"] == status.get("primary") and is_at_work(it) for it in pods)
    is_available = conditions(found).get("Available", {}).get("status") == "True"
    return is_running and is_available and not status.get("failover") and not status.get("sleep")


def stored_images(found: Object) -> Images:
    """Returns `status.extensionImages` of a LakebaseCluster or a Branch, without the cost of reading the whole status."""
    return cast("Images", status_of(found).get("extensionImages") or {})


def lacks_extensions(found: Object, declared: Template) -> bool:
    """Returns `ObservedMember.lacks_extensions`."""
    return bool(declared.extensions) and not set(declared.extensions) <= _noted(found)[1].items()


def majors_of_backup(spec: ClusterSpec, status: ClusterStatus | None) -> Sequence[int]:
    """Returns the majors that the newest backup may have. The images for others need not exist."""
    if status is None or not status.shards:
        return (spec.postgres.major_version,)
    backup = status.backup
    is_of_earlier_state = backup is not None and backup.complete_ms < backup.restored_ms
    has_upgraded = any(it.upgraded_to and not it.problem for it in status.restores)
    return MAJORS if is_of_earlier_state and has_upgraded else (status.postgres_major,)


def _tried_by(found: Object) -> Images:
    major, images = _noted(found)
    return {key: image for key, image in images.items() if key.endswith(f"/{major}") or _is_usual(key, images, major)}


def _is_usual(key: str, images: Images, major: str) -> bool:
    return key == package_in(key) and f"{key}/{major}" not in images


def _noted(found: Object) -> tuple[str, Images]:
    major, _, images = annotations(found).get(naming.ANNOTATION_EXTENSIONS, " {}").partition(" ")
    try:
        return major, {str(key): str(image) for key, image in json.loads(images).items()}
    except ValueError, AttributeError:
        # A person has edited the annotation. The status still has the images.
        return "", {}
