"""Declaring, reading and removing the branches of a directory. No member runs."""

import asyncio
import json
import shutil
import socket
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from control_plane.clusters import demo
from lakebase_operator.__main__ import main
from lakebase_operator.api.branch import Branch
from lakebase_operator.api.branch_status import BranchEntry, BranchState
from lakebase_operator.api.manifest import parse_branch
from lakebase_operator.api.status import ClusterStatus, ComputeGrant, Identity, ShardGrant
from lakebase_operator.cli.local.branches import check_branches
from lakebase_operator.cli.local.declare import declare
from lakebase_operator.platform.local import branches, takeover
from lakebase_operator.platform.local.branch_homes import is_deleted
from lakebase_operator.platform.local.branch_removal import remove_strays, tear_down
from lakebase_operator.platform.local.branches import MANIFEST, change_branch, create_branch, delete_branch
from lakebase_operator.platform.local.directory import LOOPBACK, READ_WRITE, Directory, Settings, is_free, owner_of
from lakebase_operator.platform.local.endpoints import BranchEndpoints
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.family import Family
from lakebase_operator.platform.local.members import WantedMember
from lakebase_operator.platform.local.site import LocalSite
from lakebase_operator.platform.local.state_files import write_status
from lakebase_operator.resources.site import Role
from lakebase_testing.waiting import wait_for


@pytest.fixture
def host(tmp_path_factory: pytest.TempPathFactory) -> Directory:
    """The directory of a lakebase `demo` without processes."""
    directory = Directory(tmp_path_factory.mktemp("b"))
    directory.create(Settings("demo", Engine("", "", "", ""), f"file://{directory.root}/objects"))
    declare(directory, demo())
    return directory


def manifest(name: str, **spec: object) -> Branch:
    """A Branch of `demo`."""
    head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": name}}
    return parse_branch({**head, "spec": {"cluster": "demo", **spec}})


def give_member(directory: Directory, name: str, role: Role = Role.COMPUTE) -> None:
    """Gives a member its ports, a disk and an entry with the supervisor."""
    directory.ports.member(name, role)
    (directory.volume(name) / "data").mkdir(parents=True)
    directory.supervisor.want(WantedMember(name, [], "", "", 1, "", restart=False))


def belongings(host: Directory) -> set[str]:
    """The names of all ports, disks and wanted members."""
    return {*host.ports.all(), *(path.name for path in (host.root / "volumes").iterdir()), *host.supervisor.names()}


def test_one_of_many_commands_with_the_same_name_wins(host: Directory) -> None:
    """The winner's manifest is the stored one, whole."""

    def attempt(number: int) -> object:
        try:
            return create_branch(Directory(host.root), manifest("pr-1", onCreateSQL=[f"select {number}"]))
        except NotReady as error:
            return str(error)

    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(attempt, range(8)))

    assert sum("exists already" in str(result) for result in results) == 7
    assert Family(host).branches["pr-1"].stored in results
    assert len(host.ports.all()) == 2


def test_there_is_a_limit_on_branches(host: Directory, monkeypatch: pytest.MonkeyPatch) -> None:
    """The refused branch leaves nothing."""
    monkeypatch.setattr(branches, "BRANCHES_MAX", 1)
    create_branch(host, manifest("a"))
    before = belongings(host)

    with pytest.raises(NotReady, match="delete one first"):
        create_branch(host, manifest("b"))

    assert (list(Family(host).branches), belongings(host)) == (["a"], before)


def test_long_names_are_shortened_in_the_names_of_volumes(host: Directory) -> None:
    """Names that differ only at their end still have disks of their own."""
    first, second = host.of_branch("x" * 39 + "a"), host.of_branch("x" * 39 + "b")
    short = host.of_branch("x" * 12)

    assert len(first.volume(f"{first.branch}-0").name) == len(short.volume(f"{short.branch}-0").name)
    assert first.volume(f"{first.branch}-0") != second.volume(f"{second.branch}-0")
    assert short.volume(f"{short.branch}-0").name == f"{short.branch}-0"


@pytest.mark.parametrize(
    ("member", "owner"),
    [
        ("demo-0", "demo"),
        ("demo-0-0", "demo-0"),
        ("demo-ps-1", "demo"),
        ("demo-ps-1-ps-0", "demo-ps-1"),
        ("operator", ""),
    ],
)
def test_a_member_has_one_owner(member: str, owner: str) -> None:
    """A branch may be named like a member of the lakebase."""
    assert owner_of(member) == owner


@pytest.mark.parametrize("content", [None, "", "{}", '{"createdMs": 1, "manifest": {"kind": "Branch"}}'])
def test_a_branch_with_a_damaged_manifest_stays_declared(host: Directory, content: str | None) -> None:
    """Leaving it out would remove its data."""
    uid = create_branch(host, manifest("pr-1", expiresAfter="1s")).manifest.metadata.uid
    write_status(host, None, ClusterStatus(branches=(BranchEntry(name="pr-1", branch=uid, state=BranchState.MADE),)))
    family, file = Family(host), host.of_branch("pr-1").home / MANIFEST
    file.unlink()
    if content is not None:
        file.write_text(content)

    family.refresh()

    assert family.declared is not None
    [declared] = family.declared
    assert (declared.branch, declared.expires_ms) == (uid, 0)
    assert str(file) in declared.mistake


def test_branches_are_unknown_while_their_directory_is_missing(host: Directory) -> None:
    """A disk that is not mounted must not read as `all deleted`."""
    create_branch(host, manifest("pr-1"))
    family = Family(host)
    host.branches.rename(host.root / "away")

    family.refresh()

    assert (family.declared, list(family.branches)) == (None, ["pr-1"])
    with pytest.raises(FileNotFoundError):
        remove_strays(host, "demo", [])
    write_status(host, None, ClusterStatus(branches=(BranchEntry(name="pr-1", branch="1", state=BranchState.MADE),)))
    with pytest.raises(NotReady, match="had the branches pr-1: put it back"):
        create_branch(host, manifest("pr-2"))


@pytest.mark.parametrize("name", ["demo-0", "a-name-of-more-than-twelve-characters"])
def test_a_deleted_branch_stays_declared_until_all_that_it_had_is_gone(host: Directory, name: str) -> None:
    """Its neighbours, whose names begin like its own, keep all that they have."""
    create_branch(host, manifest(f"{name}-0"))
    give_member(host, "demo-0")
    give_member(host.of_branch(f"{name}-0"), f"{name}-0-0")
    before, branch = belongings(host), host.of_branch(name)
    create_branch(host, manifest(name))
    give_member(branch, f"{name}-0")
    give_member(branch, f"{name}-ps-0", Role.PAGE_SERVER)

    delete_branch(branch)

    assert not tear_down(branch), "the supervisor has not confirmed the end of its members"
    assert name in [each.name for each in Family(host).declared or ()]
    assert tear_down(branch)
    assert (list(Family(host).branches), belongings(host)) == ([f"{name}-0"], before)


def test_a_late_deletion_spares_a_new_branch_of_the_same_name(host: Directory) -> None:
    """A command deletes the branch that it has seen refused, and the operator the one that it has seen deleted."""
    branch, old = host.of_branch("pr-1"), create_branch(host, manifest("pr-1"))
    delete_branch(branch)
    assert tear_down(branch)
    create_branch(host, manifest("pr-1"))

    delete_branch(branch, old.manifest.metadata.uid)
    tear_down(branch)

    assert branch.home.exists()
    assert not is_deleted(branch)


def test_the_members_of_a_branch_that_was_removed_by_hand_go_too(host: Directory) -> None:
    """Nobody else would ever stop them."""
    give_member(host, "demo-sk-0", Role.SAFEKEEPER)
    host.endpoint(READ_WRITE)
    before, branch = belongings(host), host.of_branch("pr-1")
    create_branch(host, manifest("pr-1"))
    give_member(branch, "pr-1-0")
    shutil.rmtree(branch.home)

    for _ in range(2):
        remove_strays(host, "demo", [])

    assert belongings(host) == before


def test_pooler_is_not_taken_for_a_branch(host: Directory) -> None:
    """`demo-pooler-0` is also what the compute of a branch `demo-pooler` would be called."""
    branches.allow_branches(host)
    give_member(host, "demo-pooler-0", Role.POOLER)
    before = belongings(host)

    remove_strays(host, "demo", [])

    assert belongings(host) == before
    with pytest.raises(NotReady, match="kept for the pooler"):
        create_branch(host, manifest("demo-pooler"))


def test_a_change_keeps_the_identity_and_the_data_of_a_branch(host: Directory) -> None:
    """A command that has read an older manifest does not undo another one's change."""
    branch, first = host.of_branch("pr-1"), create_branch(host, manifest("pr-1", at="0/10"))

    second = change_branch(branch, first, manifest("pr-1", at="0/10", expiresAfter="1d"))

    assert (second.manifest.metadata.uid, second.created_ms) == (first.manifest.metadata.uid, first.created_ms)
    assert second.manifest.metadata.generation == 2
    with pytest.raises(NotReady, match="write '0/10'"):
        change_branch(branch, second, manifest("pr-1"))
    with pytest.raises(NotReady, match="another command"):
        change_branch(branch, first, manifest("pr-1", at="0/10"))


def test_news_concern_only_the_lakebase_the_parent_and_the_branch(host: Directory) -> None:
    """Each one that is concerned gets a round at once. With 200 branches, waking all would take seconds."""
    for name in ("parent", "other"):
        create_branch(host, manifest(name))
    write_status(host, None, ClusterStatus())
    family = Family(host)
    known = [family.concerns()]

    def concerned() -> set[str]:
        family.refresh()
        known.append(family.concerns())
        return {name for name, concern in known[-1].items() if concern != known[-2].get(name)}

    uid = create_branch(host, manifest("child", parent="parent")).manifest.metadata.uid
    assert concerned() == {"", "parent", "child"}
    entry = BranchEntry(name="child", branch=uid, state=BranchState.MADE)
    write_status(host.of_branch("parent"), None, ClusterStatus(branches=(entry,)))
    assert concerned() == {"", "child"}
    write_status(host, "1", ClusterStatus(term=7))
    assert concerned() == set()
    declare(host, demo().model_copy(update={"spec": demo().spec.model_copy(update={"paused": True})}))
    assert concerned() == {"parent", "other", "child"}


def test_a_removed_compute_gives_its_ports_back_unless_it_may_start_again(host: Directory) -> None:
    """Each restore brings computes with new names.

    Regression: the ports were given back during a round, which kept them in its cache. After an undo, the compute of the same
    name listened on ports that `ports.json` did not have.
    """
    site = LocalSite(host, host.settings())
    for name in ("demo-0", "demo-1"):
        site.place(name, Role.COMPUTE)
        site.note_removed(name)
    assert len(host.ports.all()) == 6

    site.forget_removed(ClusterStatus(computes=(ComputeGrant(name="demo-1", writer=""),)))

    assert {what.split()[0] for what in host.ports.all()} == {"demo-1"}


def test_inherited_layers_do_not_hide_that_a_copy_is_outdated(host: Directory, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: their files begin with a UUID, and counted as newer than any layer that the original had written since."""
    grant = ShardGrant(shard=0, begin=0, end=1 << 32, generation=1)
    write_status(host, None, ClusterStatus(identity=Identity(cluster="c", branch="b"), shards=(grant,)))
    layers = host.volume("demo-ps-0") / "data" / "layers"
    layers.mkdir(parents=True)
    (layers / f"{uuid.UUID(int=0xF << 124)}_{0:08x}-{1:016x}-{9:016x}.layer").touch()
    shards = [{"shard": 0, "generation": 1, "newest_layer": f"{0:08x}/{1:016x}-{2:016x}"}]
    answers: dict[str, object] = {"branches": {"version": 0, "main": "b", "branches": []}, "shards": shards}

    def inspect(what: str, *_: str) -> str:
        return json.dumps(answers[what])

    monkeypatch.setattr(takeover, "_inspect", inspect)

    assert takeover.is_older(host, "file:///objects")
    (layers / f"{0:08x}-{1:016x}-{2:016x}.layer").touch()
    assert not takeover.is_older(host, "file:///objects")


def test_a_taken_port_of_one_branch_leaves_the_others_alone(host: Directory) -> None:
    """The local proxy serves all branches. It takes the port when that is free, and gives it back after the deletion."""
    for name in ("a", "b"):
        create_branch(host, manifest(name))
    a, b = host.of_branch("a"), host.of_branch("b")

    async def story() -> None:
        with socket.create_server((LOOPBACK, a.endpoint(READ_WRITE))):
            task = asyncio.ensure_future(BranchEndpoints(host).run())
            await asyncio.to_thread(wait_for, "the ports of b", b.targets.forwarded)
            assert a.targets.forwarded() is None
        await asyncio.to_thread(wait_for, "the ports of a", a.targets.forwarded)
        delete_branch(a)
        await asyncio.to_thread(wait_for, "the port of a to be free", lambda: is_free(a.endpoint(READ_WRITE)))
        assert not is_free(b.endpoint(READ_WRITE))
        task.cancel()
        await asyncio.wait({task})

    asyncio.run(story())


def test_manifests_are_checked_before_any_is_applied(host: Directory) -> None:
    """Parents come first, whatever the order in the file."""
    child, parent = manifest("child", parent="parent"), manifest("parent")

    assert check_branches(host, "demo", [child, parent]) == [parent, child]
    for manifests, expected in (
        ([child], "there is no branch parent"),
        ([child, manifest("parent", parent="child")], "child, parent are each other's parents"),
        ([manifest("a", cluster="shop")], "is named demo, not shop"),
    ):
        with pytest.raises(NotReady, match=expected):
            check_branches(host, "demo", manifests)


def test_superuser_access_is_refused_where_a_branch_cannot_be_confined(
    host: Directory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its superuser could read and change the lakebase's files."""
    monkeypatch.setattr("lakebase_operator.platform.local.confinement._landlock_version", lambda: 0)
    monkeypatch.setattr("lakebase_operator.platform.local.confinement._mount_problem", lambda: "")

    assert check_branches(host, "demo", [manifest("plain")])
    with pytest.raises(NotReady, match=r"superuserAccess: this machine lacks Landlock"):
        check_branches(host, "demo", [manifest("open", postgres={"superuserAccess": True})])


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["dsn", "--branch", "../secrets"], "has no branch '../secrets': it has pr-1"),
        (["psql", "--branch", ""], "has no branch ''"),
        (["branch", "--name", "pr-2"], "is not running"),
        (["restore", "--undo"], "is not running"),
    ],
)
def test_commands_say_what_is_missing(
    host: Directory, capsys: pytest.CaptureFixture[str], arguments: list[str], expected: str
) -> None:
    """An unset shell variable must not select the lakebase itself."""
    create_branch(host, manifest("pr-1"))

    assert main(["local", *arguments, "--dir", str(host.root)]) == 1
    assert expected in capsys.readouterr().err


def test_deleting_a_lakebase_names_its_branches(host: Directory, capsys: pytest.CaptureFixture[str]) -> None:
    """They share its safekeepers and cannot outlive it."""
    for name in ("a", "b"):
        create_branch(host, manifest(name))

    assert main(["local", "down", "--delete-data", "--dir", str(host.root)]) == 0
    assert capsys.readouterr().out.endswith("removed, with the branches a, b\n")
