"""Removes a stopped lakebase's files, and none of the user's.

With `--dir .` the directory is the user's project, which may have files of its own in `logs/`, `jobs/` or `secrets/`. There a
file is removed only if it is known to be the lakebase's.
"""

import re
from contextlib import suppress
from pathlib import Path

from lakebase_operator.file_presence import is_directory
from lakebase_operator.platform.local.directory import OWN_NAMES, Directory, owner_of
from lakebase_operator.platform.local.files import remove
from lakebase_operator.platform.local.git_ignore import has_lines_of_user, is_all_ignored
from lakebase_operator.resources.site import ENGINE_ROLES, JOBS, PROXY_ROLES, Role

_DRAFT = re.compile(r"\..+\.[0-9]+\.new")
"""What a crash has left of `write_durably` or `publish`."""
ENDPOINT_FILES = r"(targets|forwarded)\.json|(forwarder|branches)\.wake"


def remove_own_files(directory: Directory) -> None:
    """Also removes the directory itself if that empties it. Raises: NotReady, OSError."""
    root = directory.root
    own, is_shared = list(filter(_is_own, root.iterdir())), may_have_users_files(root)
    mixed = _own_names_below(directory) if is_shared else {}
    for place, pattern in mixed.items():
        _remove_from(place, pattern, root)
    for path in own:
        if path.is_symlink() or not (path in mixed or path.name == ".gitignore"):
            remove(path)
    if [it.name for it in root.iterdir()] == [".gitignore"] and not (is_shared and has_lines_of_user(root, OWN_NAMES)):
        remove(root / ".gitignore")
    # A mount point, or a directory in a parent that this user cannot write, stays behind empty.
    with suppress(OSError):
        root.rmdir()


def may_have_users_files(root: Path) -> bool:
    """Whether the directory is not known to be the lakebase's alone. Raises: OSError."""
    return not all(map(_is_own, root.iterdir())) or not (root.name == ".lakebase" or is_all_ignored(root))


def certificate_files(lakebase: str) -> str:
    """Returns a regular expression for the certificates and keys that a lakebase of this name has in `certificates/`."""
    return rf"(ca|operator|{_members(lakebase)})\.(pem|key)"


def remove_matching(place: Path, pattern: str) -> None:
    """Removes the entries of a directory whose names match a regular expression, and drafts. Raises: OSError."""
    for entry in place.iterdir():
        if re.fullmatch(pattern, entry.name) or _DRAFT.fullmatch(entry.name):
            remove(entry)


def _is_own(entry: Path) -> bool:
    return entry.name in OWN_NAMES or _DRAFT.fullmatch(entry.name) is not None


def _members(lakebase: str) -> str:
    named_by_role = "|".join(
        f"-{role}" for role in Role if role not in (*ENGINE_ROLES, *PROXY_ROLES, Role.LAKE_REPLICA)
    )
    return rf"{re.escape(lakebase)}(-lake|{named_by_role}|(-[a-z]+)*-[0-9]+)"


def _own_names_below(directory: Directory) -> dict[Path, str]:
    """Returns a regular expression for the lakebase's entries in each directory whose name a project may use, too."""
    root, settings, cluster = directory.root, directory.settings(), re.escape(directory.cluster())
    member = _members(settings.name)
    branches = [re.escape(it.parent.name) for it in root.glob("branches/*/branch.json")]
    disks = [re.escape(it.parent.name) for it in root.glob("volumes/*/identity") if owner_of(it.parent.name)]
    certified = [re.escape(it.parent.name) for it in root.glob("secrets/*-client-cert/.issued")]
    found = {
        root / "branches": "|".join([r"\.new", r"\.removed", *branches]),
        root / "certificates": f"cluster|{certificate_files(settings.name)}",
        root / "endpoints": ENDPOINT_FILES,
        root / "jobs": rf"({'|'.join(JOBS)})(\.json|\.progress)?",
        root / "logs": r"(supervisor|operator|forwarder)\.log(\.1)?",
        root / "members": member,
        root / "objects": cluster,
        root / "secrets": "|".join([r"(app|superuser)\.json|roles|databases", *certified]),
        root / "store": r"(status|request)\.(json|lock)",
        root
        / "supervisor": r"wanted|states|page-token|supervisor\.lock|status\.socket|(supervisor|operator|branches)\.wake",
        root / "volumes": "|".join([member, r"\..+\.lost", *disks]),
    }
    if settings.object_storage_url.startswith("file://"):
        objects = Path(settings.object_storage_url.removeprefix("file://")).resolve()
        # `--object-storage` may name any place in the directory.
        if objects.is_relative_to(root):
            found[objects] = f"{found.get(objects, '')}|{cluster}"
    return found


def _remove_from(place: Path, pattern: str, root: Path) -> None:
    """Removes the matching entries, and then the directories below `root` that this has emptied."""
    if place.is_symlink() or not is_directory(place):
        return
    remove_matching(place, pattern)
    while place != root and not any(place.iterdir()):
        place.rmdir()
        place = place.parent
