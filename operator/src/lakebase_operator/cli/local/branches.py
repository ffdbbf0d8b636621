"""The branches of a lakebase on this machine, and Branch manifests in files."""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

from lakebase_operator.addresses import join_address
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchEntry
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.target import DOWN, BranchUse, FoundBranch, phase_of
from lakebase_operator.cli.verbs.branch import await_ready
from lakebase_operator.file_presence import is_present
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local.branch_homes import is_deleted
from lakebase_operator.platform.local.branches import change_branch, create_branch, delete_branch, read_branch
from lakebase_operator.platform.local.confinement import shortcomings
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import FileDamaged
from lakebase_operator.platform.local.operator_version import check_operator_version
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.running import is_stopped
from lakebase_operator.platform.local.state_files import read_status
from lakebase_operator.platform.password_check import is_serving
from lakebase_operator.user_messages import CommandFailed

_POLL_SECONDS = 0.03
_BLOCK_BYTES = 512
"""The unit of `st_blocks`."""


def check_branches(directory: Directory, lakebase: str, manifests: Sequence[Branch]) -> list[Branch]:
    """Returns the manifests, each parent before its branches. Raises: NotReady if one does not fit this lakebase."""
    by_name = {manifest.metadata.name: manifest for manifest in manifests}
    for name, manifest in by_name.items():
        spec = manifest.spec
        if spec.cluster != lakebase:
            raise NotReady(
                f"branch {name}: spec.cluster: the lakebase in {directory.root} is named {lakebase}, "
                f"not {spec.cluster}: set spec.cluster to {lakebase}"
            )
        if spec.postgres.superuser_access and (lacks := shortcomings()):
            raise NotReady(
                f"branch {name}: spec.postgres.superuserAccess: this machine lacks {lacks}, so the branch's superuser could "
                f"reach the files and processes of {lakebase}: leave it out, and use psql with --superuser"
            )
        is_new = not is_present(directory.of_branch(name).home)
        needs_parent = is_new and spec.parent and spec.parent not in by_name
        if needs_parent and not is_present(directory.of_branch(spec.parent).home):
            raise NotReady(
                f"branch {name}: spec.parent: there is no branch {spec.parent}: create that branch first, or remove spec.parent"
            )
    try:
        order = list(TopologicalSorter({name: [each.spec.parent] for name, each in by_name.items()}).static_order())
    except CycleError as error:
        names = ", ".join(sorted(set(error.args[1])))
        raise NotReady(f"spec.parent: {names} are each other's parents: remove spec.parent from one of them") from error
    return [by_name[name] for name in order if name in by_name]


def apply_branches(directory: Directory, manifests: Sequence[Branch], seconds: float) -> None:
    """Makes or changes branches, one after the other, and waits until each is ready. A refused branch leaves nothing.

    Raises: CommandFailed, NotReady.
    """
    check_operator_version(directory)
    branches, person = LocalBranches(directory), Person(_POLL_SECONDS)
    deadline = person.seconds() + seconds
    for manifest in check_branches(directory, branches.lakebase, manifests):
        name = manifest.metadata.name
        own, found = directory.of_branch(name), branches.find(name)
        if found is not None and found.is_over:
            branches.delete(name)
        if found is None or found.is_over:
            stored = create_branch(directory, manifest)
        else:
            stored = change_branch(own, read_branch(own), manifest)
        branches.generations[name] = stored.manifest.metadata.generation
        try:
            # The status may be older than the last `down`.
            while await_ready(branches, person, name, seconds).not_in_force or not _is_serving(own):
                if person.seconds() > deadline:
                    raise CommandFailed(
                        f"the manifest of branch {name} was not fully applied within {seconds:g} s: "
                        f"see {own.status_command}"
                    )
                person.pause()
        except CommandFailed:
            if (found := branches.find(name)) is not None and found.is_over:
                branches.delete(name)
            raise
        person.tell(f"branch {name} is ready\n{branches.how_to_connect(name)}")


class LocalBranches:
    """The `Branches` of one directory."""

    settle_seconds = 0.0

    def __init__(self, directory: Directory) -> None:
        self._directory, self._person = directory, Person(_POLL_SECONDS)
        self.lakebase = directory.settings().name
        # The branches that `find` has returned last, so that `delete` spares another command's branch of the same name.
        self._uids: dict[str, str] = {}
        self.generations: dict[str, int] = {}
        """By name: `find` leaves out a status that is about an earlier generation of the manifest."""

    def find(self, name: str) -> FoundBranch | None:
        """Returns the declared branch of this name; one with damaged files has no status, and can still be deleted."""
        own = self._directory.of_branch(name)
        if not is_present(own.home) or is_deleted(own):
            return None
        try:
            stored, written = read_branch(own), read_status(own)
        except FileDamaged, StatusUnreadable:
            self._uids.pop(name, None)
            return FoundBranch(self.lakebase, 0, None) if is_present(own.home) else None
        meta = stored.manifest.metadata
        self._uids[name] = meta.uid
        status = written.status if written is not None else None
        is_current = status is not None and status.observed_generation >= self.generations.get(name, 0)
        status = status if is_current else None
        return FoundBranch(stored.manifest.spec.cluster, stored.created_ms, status, meta.uid, meta.annotations)

    def use(self, entry: BranchEntry) -> BranchUse:
        """Counts the branch's own files, its WAL at the safekeepers, and its objects if those are files, too."""
        own, found = self._directory.of_branch(entry.name), self.find(entry.name)
        logs = (self._directory.root / "volumes").glob(f"*/data/logs/*/{entry.branch}")
        size = _disk_bytes([own.home, *own.volumes(), *logs])
        if self._directory.settings().object_storage_url.startswith("file://"):
            size += entry.alone_bytes or 0
        return BranchUse(DOWN if self._is_stopped else phase_of(found), size)

    @cached_property
    def _is_stopped(self) -> bool:
        """Asked once for a list, since it may look at every process of the machine."""
        return is_stopped(self._directory)

    def create(self, branch: Branch) -> None:
        create_branch(self._directory, branch)

    def set_expiry(self, name: str, expires_after_ms: int | None) -> None:
        own = self._directory.of_branch(name)
        known = read_branch(own)
        if self._uids.get(name) not in (None, known.manifest.metadata.uid):
            raise CommandFailed(f"another command has reset or deleted the branch {name}: try again")
        spec = known.manifest.spec.model_copy(update={"expires_after": expires_after_ms})
        change_branch(own, known, known.manifest.model_copy(update={"spec": spec}))

    def mark_deleted(self, name: str) -> None:
        delete_branch(self._directory.of_branch(name), self._uids.get(name, ""))

    def delete(self, name: str, seconds: float = ANSWER_SECONDS) -> None:
        """Deletes a branch, and waits until its members, disks and ports are gone. The lakebase then removes its data."""
        own = self._directory.of_branch(name)
        self.mark_deleted(name)
        deadline = self._person.seconds() + seconds
        while is_deleted(own):
            if self._person.seconds() > deadline:
                log = self._directory.logs / "operator.log"
                raise CommandFailed(
                    f"branch {name} is deleted, but the operator has not removed its processes and files yet: see {log}"
                )
            self._person.pause()

    def read(self, name: str) -> Branch:
        return read_branch(self._directory.of_branch(name)).manifest

    def replace(self, branch: Branch, seconds: float) -> None:
        # A refusal must come before the old branch is deleted.
        check_operator_version(self._directory)
        own = self._directory.of_branch(branch.metadata.name)
        ports = {own.endpoint_name(it): own.endpoint(it) for it in (READ_WRITE, READ_ONLY)}
        secrets = {file.name: file.read_text() for file in own.secrets.glob("*.json")}
        self.delete(branch.metadata.name, seconds)
        create_branch(self._directory, branch, ports=ports, secrets=secrets)

    def how_to_connect(self, name: str) -> str:
        """Returns the command that opens psql, and in the last line the connection string."""
        own = self._directory.of_branch(name)
        login, port = Passwords(own.secrets).application(), own.endpoint(READ_WRITE)
        uri = f"postgresql://{join_address(own.loopback, port)}/" if login is None else login.at(port).uri
        return f"  {own.command('psql')}\n{uri}"


def _disk_bytes(directories: Iterable[Path]) -> int:
    """Returns what the files take of the disk, as `du` does: a compute's files have holes."""
    blocks = 0
    for directory in directories:
        for parent, _, names in os.walk(directory):
            for path in (parent, *(f"{parent}/{name}" for name in names)):
                # A running member removes files at any time.
                with suppress(FileNotFoundError):
                    blocks += os.lstat(path).st_blocks
    return blocks * _BLOCK_BYTES


def _is_serving(directory: Directory) -> bool:
    return is_serving(directory.loopback, directory.endpoint(READ_WRITE))
