"""Members on this machine that the supervisor has not reported on: how they are observed, and what steps do to them."""

import asyncio
import os
from pathlib import Path

from control_plane.clusters import demo
from control_plane.scenes import look, ready
from lakebase_operator.plan.model import EnsureMember, Outcome, Result
from lakebase_operator.platform.local.directory import Directory, MemberNote, Settings
from lakebase_operator.platform.local.engine import Engine
from lakebase_operator.platform.local.local_platform import LocalPlatform
from lakebase_operator.platform.local.members import WantedMember
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_operator.resources.site import Role


def test_a_member_that_has_no_disk_yet_does_not_run(tmp_path: Path) -> None:
    """Two safekeepers were wanted on a busy machine, but had no disks yet. The operator mistook them for running members with old
    files. Its plan to update them was refused ("restart at once"), and the operator ended again and again.
    """
    directory = Directory(tmp_path)
    directory.create(Settings("demo", Engine("", "", "", ""), f"file://{tmp_path}/objects"))
    directory.member("demo-sk-0").mkdir()
    MemberNote(Role.SAFEKEEPER, "", {}).write(directory.member("demo-sk-0"))
    directory.supervisor.want(WantedMember("demo-sk-0", [], os.fspath(tmp_path), "log", 1, "revision", restart=True))

    async def runs() -> bool:
        platform = LocalPlatform(directory)
        found = (await platform.observe(demo())).members["demo-sk-0"].running
        await platform.close()
        return found

    assert not asyncio.run(runs())
    directory.volume("demo-sk-0").mkdir()
    (directory.volume("demo-sk-0") / "identity").write_text("disk")
    assert asyncio.run(runs()), "the supervisor may be starting it"


def test_a_step_without_a_restart_leaves_an_unreported_member_of_another_revision_alone(tmp_path: Path) -> None:
    """After a full disk, running members have no reports. The plan that starts them all must not restart a quorum."""
    directory, observed = Directory(tmp_path), look(ready())
    directory.create(Settings("demo", Engine("", "", "", ""), f"file://{tmp_path}/objects"))
    (identity := tmp_path / "identity").write_text("disk")
    wanted = WantedMember("demo-sk-0", [], "/", "log", 1, "old", restart=True, requires=os.fspath(identity))
    directory.supervisor.want(wanted)
    assert observed.status.identity is not None
    manifest = safekeeper("demo", observed.status.identity, observed.status.safekeepers[0], observed.site)

    async def ensure() -> Outcome:
        platform = LocalPlatform(directory)
        outcome = await platform.apply(demo(), EnsureMember(manifest))
        await platform.close()
        return outcome

    assert asyncio.run(ensure()).result is Result.DONE
    assert directory.supervisor.wanted_member("demo-sk-0") == wanted
    assert not directory.member("demo-sk-0").exists()
