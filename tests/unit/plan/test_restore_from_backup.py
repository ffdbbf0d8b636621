"""A lakebase that begins with `bootstrap.restore`: its first start, and how long its page servers have the backup's keys."""

from dataclasses import replace

from control_plane.clusters import demo
from control_plane.scenes import acts, status_of
from control_plane.world import World
from lakebase_operator.api.cluster import Declared
from lakebase_operator.plan.branch_model import StartKind
from lakebase_operator.plan.model import DeclareDatabase, EnsureMember, Observed, Plan, PointEndpoints, Step
from lakebase_operator.plan.planner import plan
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.site import Role


class Restored:
    """A settled world whose page servers report `borrowed_bytes`, and all steps so far."""

    def __init__(self, borrowed_bytes: int, trouble: str = "", **restore: object) -> None:
        self._trouble = trouble
        self.borrowed_bytes = borrowed_bytes
        self.steps: list[Step] = []
        bootstrap = {"restore": {"from": "s3://second/demo", **restore}}
        self.world = World(demo(bootstrap=bootstrap, backup={"to": {"url": "s3://second/demo"}}), self._plan)
        self.world.settle()

    def manifests(self, role: Role) -> list[Manifest]:
        return [step.manifest for step in self.steps if isinstance(step, EnsureMember) and step.manifest.role is role]

    def _plan(self, cluster: Declared, observed: Observed) -> Plan:
        reports = {
            name: replace(
                last,
                report=last.report
                and replace(last.report, borrowed_bytes=self.borrowed_bytes, borrowing_trouble=self._trouble),
            )
            for name, last in observed.page_servers.items()
        }
        decided = plan(cluster, replace(observed, page_servers=reports))
        self.steps += acts(decided)
        return decided


def is_sealed(manifest: Manifest) -> bool:
    """Whether the compute starts no subscription."""
    return "max_logical_replication_workers" in manifest.files["compute.toml"]


def test_restored_database_is_sealed_until_it_is_prepared() -> None:
    """The original may still run, and would lose the changes that the copy's subscriptions take."""
    order: list[str] = []
    for step in Restored(100).steps:
        if isinstance(step, EnsureMember) and step.manifest.role is Role.COMPUTE:
            order.append(f"{step.manifest.name} {'sealed' if is_sealed(step.manifest) else 'open'}")
        elif isinstance(step, DeclareDatabase):
            assert (step.lacks_operator, step.first_start and step.first_start.kind) == (True, StartKind.BRANCH)
            order.append("declared")
        elif isinstance(step, PointEndpoints) and step.endpoints.read_write:
            order.append("clients")

    first, later = list(dict.fromkeys(order))[:3], {"clients", "demo-1 open", "demo-2 open"}
    assert first == ["demo-0 sealed", "declared", "demo-0 open"]
    assert set(order) == {*first, *later}


def test_page_servers_lose_the_keys_and_backups_begin_when_all_is_copied() -> None:
    """No process that runs for long should be able to destroy both stores."""
    restored = Restored(100)
    assert "waits for the restore" in str(status_of(restored.world).reason("NoBackupYet"))

    restored.borrowed_bytes = 0
    restored.world.settle()

    backup = status_of(restored.world).backup
    assert [manifest.reads_backup for manifest in restored.manifests(Role.PAGE_SERVER)] == [True, False]
    assert backup is not None
    assert backup.backups.running is not None


def test_status_says_why_the_copy_stands_still() -> None:
    """The lakebase serves meanwhile, so nothing else shows that it still depends on the backup."""
    trouble = "layers of the backup cannot be copied: access denied"

    borrowing = status_of(Restored(100, trouble).world).borrowing

    assert borrowing is not None
    assert (borrowing.bytes, borrowing.problem) == (100, trouble)


def test_lakebase_that_is_applied_again_starts_sealed() -> None:
    """Regression: it counted as prepared once a page server had run, even if PostgreSQL had never started."""
    restored = Restored(0)
    for manifest in restored.manifests(Role.COMPUTE):
        restored.world.agents.pop(manifest.name, None)
    restored.steps.clear()

    restored.world.host.stored, restored.world.host.was_reset = None, True
    restored.world.settle()

    assert status_of(restored.world).phase == "Ready"
    assert {manifest.name for manifest in restored.manifests(Role.COMPUTE) if is_sealed(manifest)} == {"demo-0"}


def test_with_copy_first_page_servers_never_have_the_keys() -> None:
    """Nor do they restart."""
    assert [manifest.reads_backup for manifest in Restored(0, copyFirst=True).manifests(Role.PAGE_SERVER)] == [False]


def test_lost_status_neither_seals_a_restored_lakebase_nor_hands_out_the_keys() -> None:
    """The manifest says `restore` for ever."""
    restored = Restored(0)
    restored.steps.clear()

    restored.world.host.stored, restored.world.host.was_reset = None, True
    restored.world.settle()

    assert status_of(restored.world).phase == "Ready"
    assert not any(map(is_sealed, restored.manifests(Role.COMPUTE)))
    assert not any(manifest.reads_backup for manifest in restored.manifests(Role.PAGE_SERVER))
    assert not any(isinstance(step, DeclareDatabase) and step.first_start for step in restored.steps)
