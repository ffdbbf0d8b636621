"""`branch`: lists, creates, extends, resets and deletes branches."""

import math
import secrets
import time
from collections.abc import Mapping
from typing import TypedDict, Unpack

from lakebase_operator import naming
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchState
from lakebase_operator.api.manifest import ManifestError, parse_branch
from lakebase_operator.api.overridden_settings import without_overridden
from lakebase_operator.api.quantities import format_duration
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.deadline import Deadline
from lakebase_operator.cli.person import ANSWER_SECONDS, Person
from lakebase_operator.cli.target import Branches, FoundBranch, Target
from lakebase_operator.cli.values import LIFETIME_MS_MAX, NEVER
from lakebase_operator.cli.verbs.history import find_target
from lakebase_operator.cli.views.branch_list import ListedBranch, branch_table
from lakebase_operator.cli.views.branches import origin_text, over
from lakebase_operator.cli.views.progress import STARTING_STORAGE, Progress, cause, start_stage
from lakebase_operator.user_messages import CommandFailed, time_text
from lakebase_operator.view_model import from_status

EXPIRES_AFTER_MS = 7 * 86_400_000
_TRIAL_LIFETIME = "6h"
"""Of the branch on which a reset is tried, in case the command is killed."""
_KEPT_OVER_RESET = (naming.ANNOTATION_TEST_RUN, naming.ANNOTATION_KEEPS)


class Making(TypedDict):
    """The options for a new branch."""

    at: str | None
    before: int | None
    parent: str | None
    expires_after: int | None
    on_create_sql: tuple[str, ...]


def by_options(
    target: Target,
    person: Person,
    *,
    name: str | None,
    lifetime_ms: int | None,
    deletes: bool,
    as_json: bool,
    timeout: float,
    **making: Unpack[Making],
) -> None:
    """`branch` without a subcommand, where the options say what to do. Raises: CommandFailed."""
    keys = ("from" if key == "parent" else key for key, value in making.items() if value not in (None, ()))
    given = [f"--{key.replace('_', '-')}" for key in keys]
    change = "--delete" if deletes else "--extend" if lifetime_ms is not None else ""
    if name is None and (given or change):
        raise CommandFailed(f"{change or given[0]} needs the branch's name: add --name NAME")
    if given and change:
        raise CommandFailed(f"{given[0]} is for a new branch, and cannot be used with {change}: leave one of them out")
    if name is None:
        list_branches(target, person, as_json=as_json)
    elif deletes:
        delete(target, person, name=name, timeout=timeout)
    elif lifetime_ms is not None:
        extend(target, person, name=name, lifetime_ms=lifetime_ms)
    else:
        create(target, person, name=name, timeout=timeout, **making)


def list_branches(target: Target, person: Person, *, as_json: bool) -> None:
    """Prints the tree of branches."""
    host = target.named(target.host_name)
    status = host.read_status()
    uses = {entry.name: host.branches.use(entry) for entry in status.branches}
    rows = [ListedBranch.of(row, uses[row.name]) for row in from_status(host.name, status).branches]
    if as_json:
        person.tell_json([row.as_json() for row in rows])
    elif rows:
        person.tell(branch_table(rows))
    else:
        person.tell(f"{host.name} has no branches: `{host.command('branch create', 'NAME')}` makes one")


def create(
    target: Target,
    person: Person,
    *,
    name: str,
    timeout: float,
    annotations: Mapping[str, str] | None = None,
    superuser_access: bool = False,
    **making: Unpack[Making],
) -> None:
    """Returns when clients can connect to the new branch. A target that is a branch is the parent. Raises: CommandFailed."""
    target.check_running()
    host = target.named(target.host_name)
    parent = making["parent"] or target.name
    if target.name not in (host.name, parent):
        raise CommandFailed(
            f"{target.name} is itself a branch: run the command on its lakebase {host.name}, or omit --from"
        )
    if name == host.name:
        raise CommandFailed(f"{name} is the name of the lakebase: choose another name")
    if name == parent:
        raise CommandFailed(f"--from: {parent} cannot be its own parent: choose another name")
    if parent != host.name:
        living_branch(host, parent)
    lifetime_ms = EXPIRES_AFTER_MS if making["expires_after"] is None else making["expires_after"]
    typed = making["at"] if making["before"] is None else making["before"]
    at = "" if typed is None else find_target(target.named(parent).page_servers, person, "--at", typed)
    spec = {
        "cluster": host.name,
        "parent": None if parent == host.name else parent,
        "at": at or None,
        "expiresAfter": None if lifetime_ms == NEVER else format_duration(lifetime_ms),
        "onCreateSQL": list(making["on_create_sql"]) or None,
        **({"postgres": {"superuserAccess": True}} if superuser_access else {}),
    }
    make_branch(host, person, branch_manifest(name, spec, annotations), timeout)


def branch_manifest(name: str, spec: object, annotations: Mapping[str, str] | None = None) -> Branch:
    """Returns the manifest of a new branch. Raises: CommandFailed."""
    version = f"{naming.API_GROUP}/{naming.API_VERSION}"
    metadata = {"name": name, **({"annotations": dict(annotations)} if annotations else {})}
    try:
        return parse_branch({"apiVersion": version, "kind": "Branch", "metadata": metadata, "spec": spec})
    except ManifestError as error:
        raise CommandFailed("; ".join(error.problems)) from error


def delete(target: Target, person: Person, *, name: str, timeout: float) -> None:
    """Returns when the branch is gone. Raises: CommandFailed."""
    target.check_running()
    host = target.named(target.host_name)
    _existing(host, name)
    host.branches.delete(name, timeout)
    person.tell(f"branch {name} is deleted")


def extend(target: Target, person: Person, *, name: str, lifetime_ms: int, identity: str = "") -> None:
    """Lets a branch expire this long from now. Raises: CommandFailed."""
    target.check_running()
    host = target.named(target.host_name)
    found = living_branch(host, name, identity)
    if lifetime_ms == NEVER:
        host.branches.set_expiry(name, None)
        person.tell(f"branch {name} never expires")
        return
    age_ms = max(0, person.now_ms() - found.created_ms)
    after_ms = min(math.ceil((age_ms + lifetime_ms) / 1000) * 1000, LIFETIME_MS_MAX)
    host.branches.set_expiry(name, after_ms)
    person.tell(f"branch {name} expires at {time_text(found.created_ms + after_ms)}")


def reset(
    target: Target,
    person: Person,
    *,
    name: str,
    timeout: float,
    yes: bool,
    on_create_sql: tuple[str, ...] = (),
    identity: str = "",
) -> None:
    """Replaces a branch by one of its parent's present, with the same address, settings and expiry. Raises: CommandFailed.

    on_create_sql: takes the place of the branch's statements, unless it is empty.
    """
    target.check_running()
    host = target.named(target.host_name)
    identity, parent = living_branch(host, name, identity).identity, parent_of(host, name)
    if not yes and person.has_terminal():
        person.confirm(f"Discard all writes of the branch {name}, and give it the current data of {parent.name}?")
    # The old branch goes first, so nothing that is known now may stand in the way of the new one.
    if not (status := parent.read_status()).holds("Available"):
        raise CommandFailed(f"nothing was changed, since {parent.name} is not available: {cause(status)}")

    def renewed() -> Branch:
        found, manifest = living_branch(host, name, identity), host.branches.read(name)
        spec = manifest.spec.model_dump(mode="json", by_alias=True, exclude_defaults=True, exclude={"at"})
        if on_create_sql:
            spec["onCreateSQL"] = list(on_create_sql)
        if manifest.spec.expires_after is not None:
            left_ms = found.created_ms + manifest.spec.expires_after - person.now_ms()
            spec["expiresAfter"] = format_duration(max(1, math.ceil(left_ms / 1000)) * 1000)
        kept = {key: it for key, it in found.annotations.items() if key in _KEPT_OVER_RESET}
        return branch_manifest(name, spec, kept | {naming.ANNOTATION_IDENTITY: identity})

    _try_reset(host, person, renewed(), timeout)
    # `replace` deletes the branch that was found last.
    host.branches.replace(renewed(), timeout)
    origin = from_status(name, await_ready(host.branches, person, name, timeout)).origin
    person.tell(f"branch {name} is reset" if origin is None else f"branch {name} is reset: {origin_text(origin)}")
    time.sleep(host.branches.settle_seconds)


def _try_reset(host: Target, person: Person, branch: Branch, seconds: float) -> None:
    """Starts the branch's next state under another name, and deletes that again. Raises: CommandFailed if it does not start."""
    name = f"trial-{secrets.token_hex(4)}"
    left_out = {"services": True, "compute": {"replicas", "spares"}, "postgres": {"superuser_access"}}
    spec = branch.spec.model_dump(mode="json", by_alias=True, exclude_defaults=True, exclude=left_out)
    spec["expiresAfter"] = _TRIAL_LIFETIME
    spec.get("postgres", {})["parameters"] = without_overridden(branch.spec.postgres.parameters)
    keeps = {key: it for key, it in branch.metadata.annotations.items() if key == naming.ANNOTATION_KEEPS}
    host.branches.create(branch_manifest(name, spec, keeps))
    try:
        await_ready(host.branches, person, name, seconds, is_kept=False)
    except CommandFailed as error:
        why = str(error)
        if (found := host.branches.find(name)) is not None and (failed := _failed_statement(found)):
            why = f"{failed}, and give all statements to this command with --on-create-sql"
        raise CommandFailed(
            f"nothing was changed, since {branch.metadata.name} would not start with its parent's current data: {why}"
        ) from error
    finally:
        if host.branches.find(name) is not None:
            host.branches.delete(name, seconds)


def parent_of(host: Target, name: str) -> Target:
    """Returns the lakebase or the branch that a branch was made of. Raises: CommandFailed if either is gone."""
    living_branch(host, name)
    spec = host.branches.read(name).spec
    if spec.id:
        raise CommandFailed(
            f"branch {name} was made from data that was already in object storage (spec.id in its manifest), "
            "so its parent is unknown: this command needs a branch that was made with `branch create`"
        )
    parent = spec.parent
    if parent and ((found := host.branches.find(parent)) is None or found.is_over):
        raise CommandFailed(
            f"the parent of {name}, branch {parent}, is deleted or has expired, "
            "and this command needs the parent's data"
        )
    return host.named(parent or host.name)


def await_ready(
    branches: Branches, person: Person, name: str, seconds: float, *, is_kept: bool = True
) -> ClusterStatus:
    """Returns a declared branch's status once clients can connect. Raises: CommandFailed; the branch stays declared.

    is_kept: False if the caller deletes a branch that is late.
    """
    began_at, progress, deadline = person.seconds(), Progress(person), Deadline(seconds, person.seconds)
    while True:
        found, waited = branches.find(name), person.seconds() - began_at
        if found is None:
            raise CommandFailed(f"branch {name} was deleted meanwhile")
        status = found.status
        if status is not None and status.phase in ("Ready", "Asleep"):
            return status
        if status is not None and found.is_over:
            raise CommandFailed(over(name, status))
        if failed := _failed_statement(found):
            raise CommandFailed(
                f"branch {name} does not accept clients, because an SQL statement failed while it was being set up "
                f"(--on-create-sql or onCreateSQL): {failed}"
            )
        if status is None and waited > min(seconds, ANSWER_SECONDS):
            raise CommandFailed(
                f"branch {name} was requested, but the operator has not answered: check that it runs, and is up to date"
            )
        stage = STARTING_STORAGE if status is None else start_stage(status)
        progress.show(f"branch {name}: {stage}", status)
        if deadline.has_passed(status.progress_ms if status else 0):
            why = progress.waits_for or stage
            future = ", but continues to start in the background" if is_kept else ""
            raise CommandFailed(f"branch {name} is not ready after {seconds:g} s{future}: {why}")
        person.pause()


def _failed_statement(found: FoundBranch) -> str:
    """Why `onCreateSQL` fails, which waiting does not mend; otherwise empty."""
    failed = found.status.reason("StatementFails") if found.status is not None else None
    return "" if failed is None else failed.message


def make_branch(host: Target, person: Person, branch: Branch, seconds: float, *, is_quiet: bool = False) -> float:
    """Declares a branch, and says how to connect. Returns the seconds until it was ready. Raises: CommandFailed."""
    name, began_at = branch.metadata.name, person.seconds()
    deletion = host.command("branch delete", name)
    taken = host.branches.find(name)
    if taken is not None and taken.lakebase != host.name:
        raise CommandFailed(f"{name} is the name of a branch of {taken.lakebase}: choose another name")
    if taken is not None and not taken.is_over:
        raise CommandFailed(f"there is a branch {name} already: choose another name, or delete it with `{deletion}`")
    if taken is not None:
        host.branches.delete(name, seconds)
    host.branches.create(branch)
    try:
        status = await_ready(host.branches, person, name, seconds)
    except KeyboardInterrupt:
        person.remark(f"branch {name} is still being created in the background: `{deletion}` deletes it")
        raise
    except CommandFailed:
        if (found := host.branches.find(name)) is not None and (found.is_over or _failed_statement(found)):
            host.branches.delete(name, seconds)
            person.remark(f"branch {name} could not be created, and was removed")
        raise
    origin, took = from_status(name, status).origin, person.seconds() - began_at
    if is_quiet:
        return took
    ready = f"branch {name} is ready after {took:.1f} s"
    person.tell(ready if origin is None else f"{ready}: {origin_text(origin)}")
    person.tell(host.branches.how_to_connect(name))
    time.sleep(host.branches.settle_seconds)
    return took


def living_branch(host: Target, name: str, identity: str = "") -> FoundBranch:
    """Returns a branch that has data. identity: refuses any other branch of that name. Raises: CommandFailed."""
    found = _existing(host, name)
    if identity and found.identity != identity:
        raise CommandFailed(
            f"branch {name} was deleted, and another branch has that name now: "
            "this operation is not applied to the new branch"
        )
    if found.status is not None and found.is_over:
        raise CommandFailed(over(name, found.status))
    return found


def _existing(host: Target, name: str) -> FoundBranch:
    found = host.branches.find(name)
    if found is not None and found.lakebase == host.name:
        return found
    for entry in host.read_status().branches:
        if (entry.name, entry.state) == (name, BranchState.UNCLAIMED):
            raise CommandFailed(
                f"branch {name} is unclaimed (its data is in object storage, but its manifest is missing): "
                f"to use or delete it, first apply a Branch manifest with that name and spec.id {entry.branch}"
            )
    raise CommandFailed(f"{host.name} has no branch {name}: `{host.command('branch list')}` lists its branches")
