"""Reads and writes the manifest, the stored status and the user's request as files, in the planner's types."""

from pathlib import Path

from pydantic import ValidationError

from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.manifest import parse_cluster
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.model import Request, Stored
from lakebase_operator.platform import StatusUnreadable, VersionConflict
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import FileDamaged, adapter_of, read_parsed
from lakebase_operator.platform.local.status_file import StoreDamaged, parse_stored
from lakebase_operator.platform.local.wake import wake

_ADVICE = "; it can be removed: what it says is found out again from the safekeepers and object storage"


def read_manifest(directory: Directory) -> LakebaseCluster:
    """Returns what the user declared last, with its generation.

    Raises: FileDamaged where it cannot be read, or is missing.
    """
    file = directory.manifest_file
    try:
        if (manifest := read_parsed(file, _parse_manifest)) is not None:
            return manifest
    except ValueError as error:
        raise FileDamaged(f"{error}; remove the file, and run {directory.up} again") from error
    raise FileDamaged(f"{file} is missing: run {directory.up} again")


def _parse_manifest(_: Path, content: dict[str, object]) -> LakebaseCluster:
    return parse_cluster(content, is_accepted=True)


def read_status(directory: Directory) -> Stored | None:
    """Returns the stored status, None where there is none.

    Raises: StatusUnreadable.
    """
    try:
        return read_parsed(directory.status.path, _parse_status)
    except (StoreDamaged, FileDamaged) as error:
        raise StatusUnreadable(f"{error}{_ADVICE}") from error
    except ValidationError as error:
        problem = error.errors()[0]
        raise StatusUnreadable(f"the stored status: {problem['loc']}: {problem['msg']}{_ADVICE}") from error
    except OSError as error:
        raise StatusUnreadable(f"the stored status cannot be read: {error}") from error


def _parse_status(path: Path, content: dict[str, object]) -> Stored | None:
    found = parse_stored(path, content)
    return None if found.version == 0 else Stored(ClusterStatus.model_validate(found.status), str(found.version))


def present_status(directory: Directory) -> ClusterStatus:
    """Returns the stored status, which is empty until the operator has written one. Raises: StatusUnreadable."""
    stored = read_status(directory)
    return stored.status if stored is not None else ClusterStatus()


def write_status(directory: Directory, expected_version: str | None, status: ClusterStatus) -> None:
    """Replaces the status by compare-and-swap; durable on return.

    Raises: VersionConflict, StoreDamaged, OSError.
    """
    content = status.model_dump(mode="json", by_alias=True)
    directory.status.replace(0 if expected_version is None else int(expected_version), content)


def read_primary(directory: Directory) -> str:
    """Returns the primary's name. Raises: NotReady if there is none; StatusUnreadable."""
    status = present_status(directory)
    if status.is_asleep:
        raise asleep(directory)
    if not status.primary:
        raise NotReady("there is no primary at present")
    return status.primary


def asleep(directory: Directory) -> NotReady:
    """Returns the error of a command that is about a compute, while the lakebase has none."""
    return NotReady(f"there is no compute during sleep: `{directory.command('psql', '-c', '')}` starts one")


def read_request(directory: Directory) -> Request | None:
    """Returns the user's latest request. The status records whether it has been handled.

    Raises: StatusUnreadable.
    """
    try:
        found = directory.request.read()
        return None if found.version == 0 else adapter_of(Request).validate_python(found.status)
    except (StoreDamaged, ValidationError, OSError) as error:
        raise StatusUnreadable(f"the request: {error}; it can be removed") from error


def understood_request(directory: Directory) -> Request | None:
    """Like `read_request`, but None for an invalid request: it halts the operator until another replaces it."""
    try:
        return read_request(directory)
    except StatusUnreadable as error:
        if isinstance(error.__cause__, ValidationError):
            return None
        raise


def swap_request(directory: Directory, before: Request | None, request: Request) -> bool:
    """Replaces the request if it is still `before`, and wakes the operator. Raises: StatusUnreadable, StoreDamaged, OSError."""
    version = directory.request.read().version
    if understood_request(directory) != before:
        return False
    try:
        directory.request.replace(version, adapter_of(Request).dump_python(request, mode="json"))
    except VersionConflict:
        return False
    wake(directory.listener)
    return True
