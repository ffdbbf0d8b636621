"""What the reconcilers of a lakebase and its Branches learn of each other. A branch that is left out loses its data."""

import asyncio
from collections.abc import Callable

import pytest
from aiohttp import web

from lakebase_operator.api.branch_status import BranchEntry, BranchState
from lakebase_operator.api.status import ClusterStatus, Identity, SafekeeperGrant
from lakebase_operator.resources.kubernetes.meta import Object, Owner, metadata
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_family import (
    BRANCHES,
    DEMO,
    FamilyScene,
    family_scene,
    uid_of,
    write_branch,
    write_lakebase,
)
from lakebase_testing.operator_scene import LONG_AGO, SHOP

INVALID = {"code": 422, "reason": "Invalid", "message": "spec: Required value"}
TERMINATING = {"code": 403, "reason": "Forbidden", "message": "namespace shop is being terminated"}
STATUS = ClusterStatus(identity=Identity(cluster="c", branch="main"))


def listing(*names: str, state: BranchState = BranchState.MADE) -> ClusterStatus:
    """The lakebase's status with an entry for each of these Branches."""
    entries = tuple(BranchEntry(name=name, branch=uid_of(name), state=state) for name in names)
    return STATUS.model_copy(update={"branches": entries})


def with_lakebase(status: ClusterStatus, store: ApiInMemory | None = None) -> ApiInMemory:
    """An API server with `demo`, which refuses a Branch without a spec as the real one does."""
    store = store or ApiInMemory()
    store.refused, store.refusal = BRANCHES, INVALID
    write_lakebase(store, status)
    return store


def declared(found: FamilyScene) -> dict[str, str] | None:
    """The mistake of each declared branch, by name."""
    branches = found.family.declared()
    return None if branches is None else {branch.name: branch.mistake for branch in branches}


async def until(condition: Callable[[], object]) -> None:
    """Returns when the condition holds. Raises: TimeoutError."""
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110  # The conditions have no events.
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("code", [403, 404])
def test_without_the_definition_or_the_right_branches_are_unknown_until_they_can_be_listed(code: int) -> None:
    """An upgrade may bring the operator before the rest. Its lakebases are managed meanwhile."""

    class Older(ApiInMemory):
        is_upgraded = False

        async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
            if request.path.startswith(BRANCHES) and not self.is_upgraded:
                return web.json_response({"message": "no branches"}, status=code)
            return await super().answer(request)

    store = Older()
    write_branch(with_lakebase(STATUS, store), "pr-1")

    async def whole() -> None:
        async with family_scene(store, has_branches=False) as found:
            assert declared(found) is None
            store.is_upgraded = True
            await until(lambda: declared(found) == {"pr-1": ""})

    asyncio.run(whole())


def delete(store: ApiInMemory, found: FamilyScene) -> None:
    """Deletes `pr-1`, and reports that as the watch does."""
    gone = store.objects.pop(f"{BRANCHES}/pr-1")
    found.objects._drop(gone)  # pyright: ignore[reportPrivateUsage]  # A real event would race with the test's next change.


def test_a_branch_that_was_not_seen_to_go_is_lost() -> None:
    """A namespace was restored with the lakebase's status, but without its Branches."""

    async def whole() -> None:
        async with family_scene(with_lakebase(listing("pr-1"))) as found:
            await until(lambda: found.family.declared() is not None)
            assert [(it.name, it.is_lost) for it in found.family.declared() or ()] == [("pr-1", True)]

    asyncio.run(whole())


def test_a_branch_that_went_with_its_namespace_or_definition_stays_lost() -> None:
    """The API server admits Branches again once the definition is back."""
    store = with_lakebase(listing("pr-1"))
    write_branch(store, "pr-1")

    async def whole() -> None:
        async with family_scene(store) as found:
            store.refusal = TERMINATING
            delete(store, found)
            await until(lambda: declared(found) is not None)
            store.refusal = INVALID
            assert [it.is_lost for it in found.family.declared() or ()] == [True]

    asyncio.run(whole())


def test_a_deleted_branch_is_left_out_only_after_the_api_server_has_said_so() -> None:
    """The proof wakes the lakebase, which then removes the data."""
    store = with_lakebase(listing("pr-1"))
    write_branch(store, "pr-1")

    async def whole() -> None:
        async with family_scene(store) as found:
            delete(store, found)
            found.take_woken()
            assert declared(found) is None
            await until(lambda: "" in found.woken)
            assert declared(found) == {}

    asyncio.run(whole())


def _unseen(store: ApiInMemory) -> None:
    write_branch(store, "pr-1")


def _lakebase_goes(store: ApiInMemory) -> None:
    store.write(DEMO, {"metadata": {"deletionTimestamp": LONG_AGO}})


def _lakebase_gone(store: ApiInMemory) -> None:
    del store.objects[DEMO]


def _lakebase_replaced(store: ApiInMemory) -> None:
    store.write(DEMO, {"metadata": {"uid": "another"}})


@pytest.mark.parametrize("change", [_unseen, _lakebase_goes, _lakebase_gone, _lakebase_replaced])
def test_a_branch_that_may_not_have_been_deleted_on_its_own_is_not_left_out(
    change: Callable[[ApiInMemory], None], caplog: pytest.LogCaptureFixture
) -> None:
    """The watch may lag, and with `Retain` the deletion of a namespace or a lakebase must leave the data."""
    store = with_lakebase(listing("pr-1"))
    write_branch(store, "pr-1")

    async def whole() -> None:
        async with family_scene(store) as found:
            delete(store, found)
            change(store)
            assert declared(found) is None
            await until(lambda: "no branch is made or removed" in caplog.text)
            assert declared(found) is None

    asyncio.run(whole())


def test_a_deleted_branch_stays_while_its_page_server_may_write() -> None:
    """Layers that it wrote after the removal would stay in object storage."""
    store, pod = with_lakebase(listing("pr-1")), f"{SHOP}/pods/pr-1-ps-0"
    meta = metadata(Owner("pr-1", "shop", uid_of("pr-1"), "demo"), "pr-1-ps-0", role="pageserver", member="pr-1-ps-0")
    store.write(pod, {"kind": "Pod", "metadata": meta})
    write_branch(store, "pr-1")

    async def whole() -> None:
        async with family_scene(store) as found:
            delete(store, found)
            await until(lambda: declared(found))
            assert "page servers" in (declared(found) or {})["pr-1"]
            store.remove(pod)
            await until(lambda: declared(found) == {})

    asyncio.run(whole())


def test_an_unclaimed_branch_needs_no_proof() -> None:
    """It never had a manifest, and the planner does not remove it."""

    async def whole() -> None:
        async with family_scene(with_lakebase(listing("old", state=BranchState.UNCLAIMED))) as found:
            assert declared(found) == {}

    asyncio.run(whole())


@pytest.mark.parametrize(
    ("status", "spec", "mistake", "reason"),
    [
        (None, {"at": "2026-13-45T08:00:00Z"}, "is no time", None),
        (ClusterStatus(identity=Identity(cluster="earlier", branch="b")), {}, "was deleted", "LakebaseReplaced"),
        (None, {}, "has the same name", "NameTaken"),
        (ClusterStatus(identity=Identity(cluster="c", branch="b")), {}, "", None),
    ],
)
def test_a_branch_that_cannot_run_is_declared_with_its_mistake(
    status: ClusterStatus | None, spec: Object, mistake: str, reason: str | None
) -> None:
    """It is neither made nor removed. A lakebase of the same name that comes after the branch stops nothing."""
    store = with_lakebase(STATUS)
    write_branch(store, "shop", status, **spec)

    async def whole() -> None:
        async with family_scene(store, lakebases=() if spec else ("shop",)) as found:
            said, obstacle = ((declared(found) or {})["shop"], found.family.obstacle("shop"))
            assert (mistake in said, bool(said)) == (True, bool(mistake))
            assert (obstacle and obstacle.reason) == reason

    asyncio.run(whole())


def test_a_change_wakes_only_the_reconcilers_that_it_concerns() -> None:
    """With fifty branches, waking all at each write of a status would fill the operator's core."""
    store = with_lakebase(listing("a", "b"))
    for name in ("a", "b"):
        write_branch(store, name)

    async def whole() -> None:
        async with family_scene(store) as found:
            found.objects.put(write_branch(store, "child", parent="a"))
            assert found.take_woken() == {"", "a", "child"}

            found.family.lakebase_changed(write_lakebase(store, listing("a", "b", "child")))
            assert found.take_woken() == {"", "a", "child"}

            other = listing("a", "b", "child").model_copy(update={"term": 7, "commit_lsn": "0/7"})
            found.family.lakebase_changed(write_lakebase(store, other))
            found.objects.put(write_branch(store, "b", ClusterStatus(phase="Bootstrapping")))
            assert found.take_woken() == set()

            grants = (SafekeeperGrant(name="demo-sk-3", member=4),)
            found.family.lakebase_changed(write_lakebase(store, other.model_copy(update={"safekeepers": grants})))
            assert found.take_woken() == {"a", "b", "child"}

    asyncio.run(whole())
