"""Checks a changed manifest against the stored one, and stores it for the operator."""

from contextlib import suppress

from lakebase_operator.api.allowed_changes import check_change, check_settings, check_standby_change
from lakebase_operator.api.cluster import ClusterSpec, LakebaseCluster
from lakebase_operator.api.status import Bootstrap, ClusterStatus
from lakebase_operator.api.stream import STANDBY_PHASE
from lakebase_operator.file_presence import is_present
from lakebase_operator.plan.branch.bootstrap import IMPORT_JOB
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.directory import (
    Directory,
)
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import write_durably
from lakebase_operator.platform.local.job import Job
from lakebase_operator.platform.local.operator_version import check_operator_version
from lakebase_operator.platform.local.state_files import present_status, read_manifest
from lakebase_operator.platform.local.wake import wake


def declare(directory: Directory, declared: LakebaseCluster) -> int:
    """Writes the manifest, and wakes the operator; returns its generation, which grows when the spec has changed.

    Raises: NotReady if the change is not allowed, or the operator is of another version.
    """
    check_operator_version(directory)
    generation = 1
    if is_present(directory.manifest_file):
        known = read_manifest(directory)
        if "fenced" not in declared.spec.model_fields_set:
            # As with `kubectl apply`, a manifest that omits `fenced` does not release a fence.
            spec = declared.spec.model_copy(update={"fenced": known.spec.fenced})
            declared = declared.model_copy(update={"spec": spec})
        if "major_version" not in declared.spec.postgres.model_fields_set:
            declared = _with_major_in_force(directory, declared, known.spec.postgres.major_version)
        if problems := _forbidden_changes(directory, known.spec, declared.spec):
            raise NotReady("\n  ".join(["the manifest makes a change that is not allowed:", *problems]))
        # A new generation has failed entries tried again at once. Their cause may have been mended with SQL.
        generation = known.metadata.generation + (known.spec != declared.spec or bool(failed_entries(directory)))
    metadata = declared.metadata.model_copy(update={"generation": generation})
    document = declared.model_copy(update={"metadata": metadata, "status": None})
    write_durably(directory.manifest_file, document.model_dump_json(by_alias=True, exclude_defaults=False, indent=1))
    wake(directory.supervisor.listener)
    return generation


def _with_major_in_force(directory: Directory, declared: LakebaseCluster, major: int) -> LakebaseCluster:
    """Keeps the stored major if it is the one that runs. A plain `up` stores the newest, which is not a manifest's default."""
    with suppress(StatusUnreadable):
        if present_status(directory).postgres_major == major:
            postgres = declared.spec.postgres.model_copy(update={"major_version": major})
            return declared.model_copy(update={"spec": declared.spec.model_copy(update={"postgres": postgres})})
    return declared


def _forbidden_changes(directory: Directory, before: ClusterSpec, after: ClusterSpec) -> list[str]:
    """Reads the status only where a rule needs it, so that a damaged status prevents no other change."""
    if problems := check_standby_change(before, after, lambda: present_status(directory).standby):
        return problems
    stream = present_status(directory).stream if before.backup not in (None, after.backup) else None
    if before.bootstrap == after.bootstrap:
        return check_change(before, after, stream=stream)
    state = bootstrap_progress(directory)
    is_made = state.log_created or Job(directory, IMPORT_JOB).failure() is None
    if before.standby is not None:
        is_made &= present_status(directory).phase != STANDBY_PHASE
    return check_change(before, after, is_made=is_made, is_declared=state.declared, stream=stream)


def check_new_settings(directory: Directory, declared: LakebaseCluster) -> None:
    """Raises: NotReady if the manifest adds a setting that would have no effect, or that evades `maxLoss`."""
    known = read_manifest(directory).spec if is_present(directory.manifest_file) else None
    if problems := check_settings(known, declared.spec):
        raise NotReady("\n".join(problems))


def failed_entries(directory: Directory) -> str:
    """Returns the errors of declared roles and databases; empty if there is none, or if none can be tried at present."""
    with suppress(StatusUnreadable):
        status = present_status(directory)
        if follows_manifest(status) and (failed := status.reason("EntryFailed")):
            return failed.message
    return ""


def follows_manifest(status: ClusterStatus) -> bool:
    """Whether the operator applies declared roles and databases at present."""
    return not status.holds("Fenced") and not status.holds("Paused") and status.phase != STANDBY_PHASE


def bootstrap_progress(directory: Directory) -> Bootstrap:
    """Returns the bootstrap's progress; assumes that it is complete if the status is unreadable."""
    with suppress(StatusUnreadable):
        return present_status(directory).bootstrap
    return Bootstrap(log_created=True, declared=True)
