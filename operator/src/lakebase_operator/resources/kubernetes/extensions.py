"""Gives the PostgreSQL of a pod the extensions of further images.

Each image is a volume: an image volume, or a copy that an init container makes. The last init container merges them with the
PostgreSQL of the pod's own image, and links to the merged programs take the place of the usual ones. So no configuration file and
no command depends on whether a pod has extensions.
"""

import shlex
from collections.abc import Mapping
from typing import cast

from lakebase_operator.resources.disk_budgets import SHARE_VARIABLE
from lakebase_operator.resources.kubernetes.meta import Object

References = Mapping[int, Mapping[str, str]]
"""By major, the image of each package."""

PREFIX = "extension-"
"""With a major and a package, the name of an image's volume, and of the container that copies it."""
MERGER = "add-extensions"
COPIER = "prepare-extensions"
"""These two are containers with the pod's own image."""
EMPTY_STATUS = 65
"""The exit status of `MERGER` if a volume has no extension. A runtime without image volumes may mount an empty directory."""

_IMAGES = "/extensions"
_MERGED = "/var/lib/lakebase-postgres"
_TOOLS = "/lakebase-copier"
_MERGED_VOLUME, _TOOLS_VOLUME = "extensions-merged", "extensions-copier"
_PULL = "IfNotPresent"
"""Also for `latest`: a registry that is down must not hold up a node that has the image."""
_SIZE = f"{_MERGED}/bytes"
_BIN = "/usr/lib/postgresql/{}/bin"
# An extension's image has no program, and no C library. So the shell and `cp` come with their libraries and their loader.
_LOADER = [f"{_TOOLS}/ld.so", "--library-path", _TOOLS]
_PREPARE = f"""
set -- /bin/sh /bin/cp
cp -fL /usr/bin/ld.so "$@" $(ldd "$@" | grep -o '=> /[^ ]*' | cut -c4- | sort -u) {_TOOLS}
"""
# In the image of a whole system, /lib and /bin are links.
_COPY = f"""
for part in /share /lib /system /bin; do
  if [ -d $part ] && [ ! -L $part ]; then {shlex.join(_LOADER)} {_TOOLS}/cp -Rf $part "$1"; fi
done
"""
_CHECK = f"""
for image in {_IMAGES}/*/*; do
  if [ ! -d "$image/share/extension" ] && [ ! -d "$image/lib" ]; then
    echo "the image of the extension ${{image##*/}} has neither /share/extension nor /lib:" \\
      "name another in spec.postgres.extensionImages" >&2
    exit {EMPTY_STATUS}
  fi
done
if ! lakebase engine add-extensions --help >/dev/null; then
  echo "the engine in the computes' image is too old for images of extensions:" \\
    "build spec.postgres.image again from the new engine image" >&2
  exit 1
fi"""
# Takes the merged PostgreSQL and an image. PostgreSQL's own loader lists what the image's libraries need, and runs nothing.
LOAD_CHECK = """
check_loading() (
  cd "$1/lib"
  libraries=$(for file in "$2"/lib/*.so; do [ ! -e "$file" ] || printf './%s ' "${file##*/}"; done)
  if missing=$(LD_TRACE_LOADED_OBJECTS=1 LD_PRELOAD=$libraries "$1/bin/postgres" 2>&1 | grep -m 1 'not found'); then
    echo "the extension ${2##*/} cannot be loaded in this image of PostgreSQL:" $missing \\
      "- name another image in spec.postgres.extensionImages" >&2
    exit 1
  fi
)"""
# The kubelet counts the copies towards the limit that the agent divides among cache, WAL and temporary files.
_LOWER_SHARE = f"""
read -r taken <{_SIZE}
[ "${SHARE_VARIABLE}" -le "$taken" ] || {SHARE_VARIABLE}=$(({SHARE_VARIABLE} - taken))
exec "$@"
"""
_INHERITED = ("resources", "securityContext", "terminationMessagePolicy")
"""Quotas and policies apply to init containers, too. Equal requests add nothing to those of the pod."""


def with_extensions(
    pod: Object, images: References, *, like: Object | None = None, mounts_images: bool = False
) -> Object:
    """Returns a pod of one container with these images. like: that container once an overlay has been merged into it."""
    spec = cast("dict[str, list[Object]]", pod["spec"])
    [container] = spec["containers"]
    like, majors = like or container, [major for major, of_major in images.items() if of_major]
    if not majors:
        return pod
    parts = [
        (f"{PREFIX}{major}-{name.replace('.', '-')}", f"{_IMAGES}/{major}/{name}", image)
        for major in majors
        for name, image in images[major].items()
    ]
    sources: list[Object] = [{"name": name, "mountPath": path, "readOnly": True} for name, path, _ in parts]
    merged: Object = {"name": _MERGED_VOLUME, "mountPath": _MERGED}
    volumes: list[Object] = [{"name": _MERGED_VOLUME, "emptyDir": {}}]
    for name, _, image in parts:
        volumes.append(
            {"name": name, "image": {"reference": image, "pullPolicy": _PULL}}
            if mounts_images
            else {"name": name, "emptyDir": {}}
        )
    first: list[Object] = []
    if not mounts_images:
        tools: Object = {"name": _TOOLS_VOLUME, "mountPath": _TOOLS}
        volumes.append({"name": _TOOLS_VOLUME, "emptyDir": {}})
        first.append(_own(COPIER, like, _PREPARE, [tools]))
        for name, path, image in parts:
            mounts = [{**tools, "readOnly": True}, {"name": name, "mountPath": path}]
            command = [*_LOADER, f"{_TOOLS}/sh", "-ceu", _COPY, name, path]
            first.append(
                {
                    "name": name,
                    "image": image,
                    "imagePullPolicy": _PULL,
                    "command": command,
                    "volumeMounts": mounts,
                    **_inherited(like),
                }
            )
    # An overlay may add files to PostgreSQL.
    added = [it for it in _entries(like, "volumeMounts") if is_in_postgres(it)]
    first.append(_own(MERGER, like, _merge(images, majors, mounts_images=mounts_images), [merged, *sources, *added]))
    links = [{**merged, "mountPath": _BIN.format(it), "subPath": f"links/{it}", "readOnly": True} for it in majors]
    changed = {
        **container,
        "volumeMounts": [*_entries(container, "volumeMounts"), {**merged, "readOnly": True}, *sources, *links],
    }
    if any(it["name"] == SHARE_VARIABLE for it in _entries(container, "env")):
        changed["command"] = ["sh", "-ceu", _LOWER_SHARE, "sh", *cast("list[str]", container["command"])]
    whole = {
        "initContainers": [*spec.get("initContainers", []), *first],
        "containers": [changed],
        "volumes": [*spec["volumes"], *volumes],
    }
    return {**pod, "spec": {**spec, **whole}}


def has_own_postgres(container: Object) -> bool:
    """Whether the container of an overlay, which may be malformed, has another image or adds files to PostgreSQL."""
    return bool(container.get("image")) or any(map(is_in_postgres, _entries(container, "volumeMounts")))


def is_in_postgres(mount: Object) -> bool:
    """Whether a volume is mounted among PostgreSQL's files."""
    return str(mount.get("mountPath")).startswith(("/usr/lib/postgresql", "/usr/share/postgresql"))


def images_of(pod: Object) -> dict[str, tuple[str, str]]:
    """Returns the package and the image of each extension of a pod, by the name of its volume."""
    spec = cast("Object", pod.get("spec") or {})
    found = {str(it["name"]): str(it.get("image")) for it in _entries(spec, "initContainers")}
    found |= {
        str(it["name"]): str(cast("Object", it["image"])["reference"])
        for it in _entries(spec, "volumes")
        if "image" in it
    }
    merger = next((it for it in _entries(spec, "initContainers") if it["name"] == MERGER), Object())
    paths = {str(it["name"]): str(it["mountPath"]) for it in _entries(merger, "volumeMounts")}
    return {
        name: (path.rpartition("/")[2], found[name])
        for name, path in paths.items()
        if path.startswith(f"{_IMAGES}/") and name in found
    }


def init_container_names(pod: Object) -> set[str]:
    """Returns the names that the containers which add a pod's extensions can have."""
    return {COPIER, MERGER, *images_of(pod)}


def has_image_volumes(pod: Object) -> bool:
    """Whether a pod mounts the images of its extensions."""
    volumes = _entries(cast("Object", pod.get("spec") or {}), "volumes")
    return any("image" in it and str(it["name"]).startswith(PREFIX) for it in volumes)


def _merge(images: References, majors: list[int], *, mounts_images: bool) -> str:
    lines = [_CHECK, LOAD_CHECK]
    for major in majors:
        command = [
            "lakebase",
            "engine",
            "add-extensions",
            "--postgres-bin",
            _BIN.format(major),
            "--into",
            f"{_MERGED}/{major}",
        ]
        command += [word for name in images[major] for word in ("--extension", f"{_IMAGES}/{major}/{name}")]
        # PostgreSQL follows the link to its program, and looks for extensions beside that.
        links = f"{_MERGED}/links/{major}"
        lines += [shlex.join(command), f"mkdir -p {links}", f"ln -sf {_MERGED}/{major}/bin/* {links}"]
        lines += [
            shlex.join(["check_loading", f"{_MERGED}/{major}", f"{_IMAGES}/{major}/{it}"]) for it in images[major]
        ]
    copies = _MERGED if mounts_images else f"{_MERGED} {_IMAGES}"
    return "\n".join([*lines, f"du -sc -B1 {copies} | tail -n 1 | cut -f 1 >{_SIZE}"])


def _own(name: str, like: Object, script: str, mounts: list[Object]) -> Object:
    image = {key: like[key] for key in ("image", "imagePullPolicy") if key in like}
    return {"name": name, **image, "command": ["sh", "-ceu", script], "volumeMounts": mounts, **_inherited(like)}


def _inherited(like: Object) -> Object:
    return {key: like[key] for key in _INHERITED if key in like}


def _entries(holder: Object, key: str) -> list[Object]:
    listed = holder.get(key)
    return (
        [cast("Object", it) for it in cast("list[object]", listed) if isinstance(it, dict)]
        if isinstance(listed, list)
        else []
    )
