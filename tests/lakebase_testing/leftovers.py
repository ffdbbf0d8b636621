"""Compares what a local lakebase has stored, in its bucket and on its disks, with what its status says that it needs."""

from lakebase_operator.naming import page_server
from lakebase_operator.platform.local.directory import owner_of
from lakebase_testing import bucket
from lakebase_testing.local import NAME, LocalBranch, LocalLakebase
from lakebase_testing.waiting import wait_for


def assert_nothing_is_left_or_missing(lakebase: LocalLakebase, branches: list[LocalBranch]) -> None:
    """Asserts that objects, logs and members are exactly those of the lakebase, its kept states and these branches."""
    status = lakebase.status()
    assert status.identity is not None
    objects = lakebase.directory.root / "objects" / status.identity.cluster
    states = [(branch.name, branch.status()) for branch in branches] + [(NAME, status)]
    # Compact the shards with hash 0 last: their sweeps remove the layers that the other shards' compactions have dropped.
    servers = [page_server(name, shard.shard) for name, state in states for shard in reversed(state.shards)]
    wanted = {state.identity.branch for _, state in states if state.identity} | {it.branch for it in status.kept}
    found: list[str] = []

    def is_exact() -> bool:
        for server in servers:
            for route in ("/v1/freeze", "/v1/compact"):
                assert lakebase.admin(server).call("POST", route).status == 200
        members = {grant.name for grant in lakebase.status().safekeepers} | set(servers)
        members |= {grant.name for it in (lakebase, *branches) for grant in it.status().computes}
        try:
            found[:] = bucket.differences(objects)
        except FileNotFoundError:
            return False
        found.extend(f"log {branch}" for held in _logs(lakebase) for branch in held ^ wanted)
        # A branch with a long name gives its disks shorter ones.
        directories = {branch.name: branch.directory for branch in branches}
        disks = {directories.get(owner_of(name), lakebase.directory).volume(name) for name in members}
        found.extend(f"disk {path.name}" for path in set((lakebase.directory.root / "volumes").iterdir()) ^ disks)
        return not found

    try:
        wait_for("the named objects, logs and disks, and no others", is_exact)
    finally:
        print(found)


def _logs(lakebase: LocalLakebase) -> list[set[str]]:
    """The branches whose logs each safekeeper has."""
    directories = (lakebase.directory.volume(grant.name) / "data" / "logs" for grant in lakebase.status().safekeepers)
    return [{path.name for path in directory.glob("*/*")} for directory in directories]
