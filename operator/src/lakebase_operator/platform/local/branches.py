"""The branches that are declared in a lakebase's directory: the counterpart of Branch resources on Kubernetes.

    branches/NAME/branch.json   the manifest, and when it was first declared
    branches/NAME/deleted       the user has deleted the branch; the operator removes the directory (`branch_removal.py`)
    branches/NAME/...           status, passwords, endpoints, members and events, as in the lakebase's own directory

The planner removes the data of a branch that is not declared any more. So a branch is declared for as long as its directory
exists, whatever has happened to the files in it. `branches/` is locked while a branch is declared, changed or removed.
"""

import json
import shutil
import time
import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from lakebase_operator.api.allowed_changes import check_branch_change, check_branch_settings
from lakebase_operator.api.branch import BRANCHES_MAX, Branch
from lakebase_operator.api.manifest import ManifestError, parse_branch
from lakebase_operator.file_presence import is_directory, is_present
from lakebase_operator.naming import pooler_service
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.branch_homes import (
    DELETED,
    branch_names,
    is_deleted,
    local_proxy_wake,
    operator_wake,
)
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import (
    FileDamaged,
    locked,
    make_way,
    read_parsed,
    sync_directory,
    write_durably,
)
from lakebase_operator.platform.local.operator_version import check_operator_version
from lakebase_operator.platform.local.state_files import read_status
from lakebase_operator.platform.local.wake import wake

MANIFEST = "branch.json"
# Only one command at a time prepares a branch here, so what an interrupted command left is removed by the next one.
_PREPARED = ".new"
_ADVICE = "put the file back, or delete the branch"
_TAKEN = "exists already: choose another name, or delete that branch first"


@dataclass(frozen=True)
class StoredBranch:
    """A branch's manifest without a status. `metadata.uid` tells it from earlier branches of the same name."""

    manifest: Branch
    created_ms: int


def allow_branches(host: Directory) -> None:
    """Creates the directory for branches if it is missing.

    Raises: NotReady if the lakebase has branches, which an empty directory would delete; OSError.
    """
    if is_directory(host.branches):
        return
    try:
        stored = read_status(host)
    except StatusUnreadable:
        # The operator plans nothing with such a status. Without one, it takes the branches for unclaimed, and keeps them.
        return
    if names := ", ".join(entry.name for entry in stored.status.branches) if stored is not None else "":
        raise NotReady(
            f"{host.branches} is missing, and had the branches {names}: put it back, or create it empty to delete them "
            "with their data"
        )
    make_way(host.branches, for_others=bool(host.settings().engine.postgres_user))


def read_branch(directory: Directory) -> StoredBranch:
    """Returns the manifest of a branch.

    Raises: FileDamaged, also if the file is missing; OSError.
    """
    file = directory.home / MANIFEST
    try:
        stored = read_parsed(file, _parse_branch)
    except ValueError as error:
        raise FileDamaged(f"{error}; {_ADVICE}") from error
    if stored is None:
        raise FileDamaged(f"{file} is missing: {_ADVICE}")
    return stored


def _parse_branch(file: Path, content: dict[str, object]) -> StoredBranch:
    try:
        manifest = parse_branch(content.get("manifest"), is_accepted=True)
    except ManifestError as error:
        raise FileDamaged(f"{file}: {error.problems[0]}") from error
    created_ms, name = content.get("createdMs"), file.parent.name
    if not isinstance(created_ms, int) or manifest.metadata.name != name or not manifest.metadata.uid:
        raise FileDamaged(f"{file} is not that of the branch {name}")
    return StoredBranch(manifest, created_ms)


def create_branch(
    host: Directory,
    manifest: Branch,
    *,
    ports: Mapping[str, int] | None = None,
    secrets: Mapping[str, str] | None = None,
) -> StoredBranch:
    """Declares a new branch, durably and all at once, and wakes the operator and the local proxy.

    ports, secrets: the endpoints and the password files of a deleted branch, which this one takes over.

    Raises: NotReady if the name is taken or unusable, there are too many branches, or the operator is of another version;
    OSError.
    """
    check_operator_version(host)
    settings, name = host.settings(), manifest.metadata.name
    directory = host.of_branch(name)
    if name == settings.name:
        raise NotReady(f"{name} is the name of the lakebase itself: choose another name for the branch")
    if name == pooler_service(settings.name):
        raise NotReady(f"{name} is kept for the pooler of the lakebase: choose another name for the branch")
    # A branch that takes over from a deleted one is that branch after a reset, with the manifest that was accepted.
    if ports is None and (problems := check_branch_settings(None, manifest.spec)):
        raise NotReady("\n".join(problems))
    allow_branches(host)
    with locked(host.branches):
        names = branch_names(host)
        if name in names:
            state = "is being deleted: try again in a moment" if is_deleted(directory) else _TAKEN
            raise NotReady(f"the branch {name} {state}")
        if len(names) >= BRANCHES_MAX:
            raise NotReady(f"the lakebase has {len(names)} branches, and can have no more: delete one first")
        metadata = manifest.metadata.model_copy(update={"uid": str(uuid.uuid4()), "generation": 1})
        stored = StoredBranch(manifest.model_copy(update={"metadata": metadata}), time.time_ns() // 1_000_000)
        prepared = host.of_branch(_PREPARED)
        shutil.rmtree(prepared.home, ignore_errors=True)
        make_way(prepared.members, for_others=bool(settings.engine.postgres_user))
        for path in (prepared.status.path.parent, prepared.certificates, prepared.endpoints):
            path.mkdir(mode=0o755)
        prepared.secrets.mkdir(mode=0o700)
        for file, text in (secrets or {}).items():
            write_durably(prepared.secrets / file, text, mode=0o600)
        _write(prepared, stored)
        host.ports.take_over(ports or {})
        host.ports.choose([directory.endpoint_name(READ_WRITE), directory.endpoint_name(READ_ONLY)])
        prepared.home.rename(directory.home)
        sync_directory(host.branches)
    announce(host)
    return stored


def change_branch(directory: Directory, known: StoredBranch, manifest: Branch) -> StoredBranch:
    """Replaces the manifest `known`, and wakes the operator. The generation grows if the spec has changed.

    Raises: NotReady if the change is not allowed, another command was faster, or the operator is of another version;
    FileDamaged, StatusUnreadable, OSError.
    """
    check_operator_version(directory)
    before, found = known.manifest, read_status(directory)
    is_prepared = found is not None and found.status.bootstrap.is_prepared
    if problems := check_branch_change(before.spec, manifest.spec, is_prepared=is_prepared):
        raise NotReady(
            "\n  ".join([f"branch {directory.branch}: the manifest makes a change that is not allowed:", *problems])
        )
    generation = before.metadata.generation + (before.spec != manifest.spec)
    metadata = manifest.metadata.model_copy(update={"uid": before.metadata.uid, "generation": generation})
    stored = StoredBranch(manifest.model_copy(update={"metadata": metadata}), known.created_ms)
    with locked(directory.branches):
        if not is_present(directory.home) or is_deleted(directory) or read_branch(directory) != known:
            raise NotReady(f"another command has changed or deleted the branch {directory.branch}: try again")
        _write(directory, stored)
    announce(directory)
    return stored


def delete_branch(directory: Directory, uid: str = "") -> None:
    """Marks a branch as deleted, durably, and wakes the operator. uid: leaves alone a later branch of the same name.

    Raises: FileDamaged only with `uid`; OSError.
    """
    with locked(directory.branches):
        if is_present(directory.home) and (not uid or read_branch(directory).manifest.metadata.uid == uid):
            write_durably(directory.home / DELETED, "")
    announce(directory)


def announce(directory: Directory) -> None:
    """Has the operator and the local proxy read the branches again."""
    wake(operator_wake(directory))
    wake(local_proxy_wake(directory))


def _write(directory: Directory, stored: StoredBranch) -> None:
    manifest = stored.manifest.model_dump(mode="json", by_alias=True, exclude={"status"})
    text = json.dumps({"createdMs": stored.created_ms, "manifest": manifest}, indent=1)
    # Only for the owner: `onCreateSQL` may set passwords.
    write_durably(directory.home / MANIFEST, text, mode=0o600)
