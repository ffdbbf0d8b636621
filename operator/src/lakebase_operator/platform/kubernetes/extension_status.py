"""Reads from a pod's status what has become of the images of its extensions (`resources/kubernetes/extensions.py`)."""

from collections.abc import Mapping
from typing import cast

from lakebase_operator.platform.kubernetes.watch_cache import status_of
from lakebase_operator.resources.kubernetes.extensions import MERGER, images_of, init_container_names
from lakebase_operator.resources.kubernetes.meta import Object

_State = Mapping[str, str]
_GIVEN_UP = ("ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName")
_NOT_PULLED = ("ErrImagePull", "ImageInspectError", *_GIVEN_UP)
_USUAL = (None, "ContainerCreating", "PodInitializing")
_WORDS_CHARACTERS = 200


def why_waiting(pod: Object) -> str:
    """Returns why a container that adds extensions does not run, for people; empty if nothing is wrong."""
    images = images_of(pod)
    for name, state in states(pod, "waiting").items():
        if (reason := state.get("reason")) in _USUAL:
            continue
        if reason == "CrashLoopBackOff" and (failed := failure(pod, "lastState")):
            return failed["message"]
        words = f"{reason}: {state.get('message', '')}"
        # The kubelet reports on an image volume in the first container that mounts it, and may put a registry before its name.
        mounted = (it for it in images.values() if name == MERGER and f'{it[1]}"' in words)
        if reason not in _NOT_PULLED or (found := images.get(name) or next(mounted, None)) is None:
            return words[: 2 * _WORDS_CHARACTERS]
        package, image = found
        return (
            f"the image {image} of the extension {package} cannot be pulled: push it (`make images EXTENSIONS={package}` "
            "builds Debian's packages), check the pull Secrets, name another image in spec.postgres.extensionImages, "
            f"or take the extension out of the manifest. {words[:_WORDS_CHARACTERS]}"
        )
    return ""


def lacks_image(pod: Object) -> bool:
    """Whether a container that adds extensions waits for an image, and the node has paused its attempts."""
    return any(state.get("reason") in _GIVEN_UP for state in states(pod, "waiting").values())


def failure(pod: Object, which: str = "state") -> _State | None:
    """Returns the `terminated` of a container that has failed to add extensions, with a `message` for people."""
    for name, end in states(pod, "terminated", which).items():
        if end.get("exitCode"):
            lines = str(end.get("message") or end.get("reason") or "").strip().splitlines() or [""]
            return {**end, "message": f"its container {name} failed: {lines[-1][: 2 * _WORDS_CHARACTERS]}"}
    return None


def states(pod: Object, kind: str, which: str = "state") -> dict[str, _State]:
    """Returns the details of those containers that add extensions and are `waiting` or `terminated`, by their names."""
    listed = cast("list[Object]", status_of(pod).get("initContainerStatuses") or [])
    ours = init_container_names(pod) if listed else set[str]()
    found = {str(it["name"]): cast("dict[str, _State]", it.get(which) or {}) for it in listed if it["name"] in ours}
    return {name: state[kind] for name, state in found.items() if kind in state}
