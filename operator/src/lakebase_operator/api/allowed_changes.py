"""Checks a change of a manifest on the local platform. A refusal names the field and the value to write.

A value that never took effect may be corrected. Local disks have no declared size; on Kubernetes the API server checks sizes,
too.
"""

from collections.abc import Callable, Iterator
from typing import cast

from lakebase_operator.api.asynchronous_commits import UNBOUNDED, evades_max_loss
from lakebase_operator.api.backup import MAX_LOSS_GOES_FIRST
from lakebase_operator.api.bootstrap import RESTORE_FIXED, RESTORE_LOGIN, STANDBY_FIXED, STANDBY_STAYS, Bootstrap
from lakebase_operator.api.branch import FIXED, BranchSpec
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.overridden_settings import check_added, overridden
from lakebase_operator.api.stream import StandbyStatus, StreamStatus

_STATEMENTS = "initdb.postInitSQL"


def check_change(
    before: ClusterSpec,
    after: ClusterSpec,
    *,
    is_made: bool = True,
    is_declared: bool = True,
    stream: StreamStatus | None = None,
) -> list[str]:
    """Returns one line for each change from `before` to `after` that cannot be carried out.

    is_made: the lakebase was created from `before`; is_declared: its user and database exist, and `postInitSQL` has run.
    """
    problems: list[str] = []
    if after.object_storage.url != before.object_storage.url:
        problems.append(
            f"spec.objectStorage.url: {after.object_storage.url!r}: the data is in {before.object_storage.url!r}: write that, "
            "or export the lakebase and import it there"
        )
    old, new = before.backup, after.backup
    # Only the shipper of the old stream can withdraw the limit there.
    if old is not None and old.stream and (old.max_loss or (stream is not None and stream.may_promise)):
        stays = new is not None and new.stream and (new.to.url, new.to.endpoint) == (old.to.url, old.to.endpoint)
        problems += [] if stays else [MAX_LOSS_GOES_FIRST]
    if is_made:
        problems += _check_bootstrap(before.bootstrap, after.bootstrap, is_declared=is_declared)
    return problems


def check_standby_change(
    before: ClusterSpec, after: ClusterSpec, state: Callable[[], StandbyStatus | None]
) -> list[str]:
    """Returns why `spec.standby` cannot change in this way. state: called only if the stream is another one."""
    old, new = before.standby, after.standby
    if old is None or new is None:
        return [] if old is new else [STANDBY_STAYS]
    found = state() if (old.source, old.of) != (new.source, new.of) else None
    return [STANDBY_FIXED] if found is not None and (found.promotion or found.seal) else []


def check_settings(before: ClusterSpec | None, after: ClusterSpec) -> list[str]:
    """Returns one line for each setting that `after` adds, and that is overridden or evades `maxLoss`.

    before: None for a new lakebase.
    """
    known = overridden(before.postgres.parameters, has_own_tls=before.needs_tls) if before else {}
    problems = check_added(known, overridden(after.postgres.parameters, has_own_tls=after.needs_tls))
    has_evaded = before is not None and evades_max_loss(before.postgres.parameters, before.backup)
    if evades_max_loss(after.postgres.parameters, after.backup) and not has_evaded:
        problems.append(f"spec: {UNBOUNDED}")
    return problems


def check_branch_settings(before: BranchSpec | None, after: BranchSpec) -> list[str]:
    """Like `check_settings`, for the settings that a Branch declares itself."""
    known = overridden(before.postgres.parameters, has_own_tls=False) if before else {}
    return check_added(known, overridden(after.postgres.parameters, has_own_tls=False))


def check_branch_change(before: BranchSpec, after: BranchSpec, *, is_prepared: bool = True) -> list[str]:
    """Returns one line for each change of a Branch that cannot be carried out. is_prepared: `onCreateSQL` has run."""
    problems = check_branch_settings(before, after)
    for field in FIXED:
        known: str = getattr(before, field)
        if getattr(after, field) != known:
            advice = f"write {known!r}" if known else "leave it out"
            problems.append(f"spec.{field}: it says which data the branch has: {advice}, or make another branch")
    if is_prepared and after.on_create_sql != before.on_create_sql:
        problems.append(
            "spec.onCreateSQL: it was carried out when the branch was made: leave it as it was, or make another branch"
        )
    return problems


def _check_bootstrap(before: Bootstrap, after: Bootstrap, *, is_declared: bool) -> Iterator[str]:
    if (before.initdb is None) != (after.initdb is None) or (before.restore is None) != (after.restore is None):
        kind = "import" if before.import_ else "restore" if before.restore else "initdb"
        advice = "restore into a new lakebase" if after.restore else f"write {kind} as it was"
        yield f"spec.bootstrap: it is read once, when the lakebase is made: {advice}"
        return
    known, wanted = dict(_fields(before)), dict(_fields(after))
    for path in sorted(known.keys() | wanted.keys()):
        if known.get(path) == wanted.get(path) or (_is_declaration(path) and not is_declared):
            continue
        if path.startswith("restore.") and path.removeprefix("restore.") not in RESTORE_FIXED | RESTORE_LOGIN:
            continue
        where = f"spec.bootstrap.{path}"
        if path == _STATEMENTS:
            yield f"{where}: it was carried out when the lakebase was made: leave it as it was, and carry out others yourself"
        elif path in known:
            yield f"{where}: it is read once, when the lakebase is made: write {known[path]!r}"
        else:
            yield f"{where}: it is read once, when the lakebase is made: leave it out"


def _is_declaration(path: str) -> bool:
    """Whether the field takes effect only once PostgreSQL runs, which may refuse its value."""
    kind, _, name = path.partition(".")
    return name not in ("database", "owner") if kind == "initdb" else name in ("database", "owner")


def _fields(bootstrap: Bootstrap) -> Iterator[tuple[str, object]]:
    """Yields the path and value of each field of `bootstrap` that is set."""
    pending: list[tuple[str, object]] = [("", bootstrap.model_dump(mode="json", by_alias=True))]
    while pending:
        path, value = pending.pop()
        if isinstance(value, dict):
            inner = cast("dict[str, object]", value)
            pending += [(f"{path}.{name}".lstrip("."), each) for name, each in inner.items()]
        elif value is not None:
            yield path, value
