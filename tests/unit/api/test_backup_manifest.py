"""What `spec.backup` and `bootstrap.restore` accept, and what the engine is told of them."""

import pytest

from control_plane.clusters import demo
from lakebase_operator.api.allowed_changes import check_change
from lakebase_operator.api.manifest import ManifestError
from lakebase_operator.resources.backup import create_arguments

TO = {"url": "s3://second/demo"}


@pytest.mark.parametrize(
    ("backup", "message"),
    [
        ({"schedule": "often"}, "or continuous"),
        ({"schedule": "* * * * * *"}, "or continuous"),
        ({"schedule": "61 * * * *"}, "bad minute"),
        ({"schedule": "*/0 * * * *"}, "bad minute"),
        ({"schedule": "0 0 31 2 *"}, "bad day"),
        ({"schedule": "0 0 */31 * 1#5"}, "never due"),
        ({"keep": {"daily": -1}}, "keep.daily"),
        ({"keep": {"daily": "7"}}, "keep.daily"),
        ({"prove": "hourly"}, "weekly"),
        ({"maxLoss": "10s"}, "maxLoss needs stream: true"),
        ({"stream": True, "maxLoss": "1s"}, "write 5s to 2min"),
        ({"renewAfter": "36h"}, "whole days"),
        ({"to": {"url": "second"}}, "s3://BUCKET"),
        ({"to": {"url": "file:///objects/"}}, "lost together"),
        ({"to": {"url": "file:///objects/backups"}}, "lost together"),
    ],
)
def test_mistake_in_backup_is_refused(backup: dict[str, object], message: str) -> None:
    """Otherwise it would show only when the backup is needed."""
    with pytest.raises(ManifestError, match=message):
        demo(backup={"to": TO, **backup})


@pytest.mark.parametrize("to", [{"url": "s3://second/demo-2"}, {**TO, "endpoint": "https://other.example"}])
def test_similar_url_is_another_place(to: dict[str, str]) -> None:
    """Two stores may have buckets of one name."""
    assert demo(objectStorage=TO, backup={"to": to}).spec.backup is not None


@pytest.mark.parametrize(
    ("backup", "options"),
    [
        ({}, ["--keep-last=24", "--keep-daily=7", "--keep-weekly=4", "--keep-monthly=12"]),
        ({"keep": {"last": 0}}, ["--keep-last=0"]),
        ({"keep": {}, "prune": False, "renewAfter": "48h"}, ["--renew-after-days=2", "--no-prune"]),
    ],
)
def test_declared_policy_replaces_the_default(backup: dict[str, object], options: list[str]) -> None:
    """Without any --keep the engine keeps all, so a 0 must reach it."""
    declared = demo(backup={"to": TO, **backup}).spec.backup

    assert declared is not None
    assert create_arguments(declared, "demo", "uuid", "file:///objects")[6:] == options


def test_after_a_restore_only_the_access_to_its_backup_can_change() -> None:
    """Keys may be replaced while layers are being copied."""
    before, moved, rotated = (
        demo(bootstrap={"restore": {"from": TO["url"], **more}}).spec
        for more in ({"copyFirst": False}, {"at": "0/100"}, {"credentials": {"secretName": "new"}})
    )

    assert not check_change(before, moved, is_made=False)
    assert not check_change(before, rotated)
    assert "restore.at" in check_change(before, moved)[0]
    assert "write restore" in check_change(before, demo().spec)[0]
    with pytest.raises(ManifestError, match="without initdb"):
        demo(bootstrap={"initdb": {}, "restore": {"from": TO["url"]}})
