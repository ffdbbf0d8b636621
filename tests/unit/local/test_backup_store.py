"""Where backups may lie on this machine."""

from pathlib import Path

import pytest

from control_plane.clusters import demo
from lakebase_operator.platform.local.backup_store import check_places
from lakebase_operator.platform.local.engine import NotReady


@pytest.mark.parametrize("place", ["root", "root/backups", "link/backups", "other/../root/backups", "pages/backups"])
def test_backups_that_would_go_with_the_lakebase_are_refused(tmp_path: Path, place: str) -> None:
    """`down --delete-data` removes the whole directory."""
    root, pages = tmp_path / "root", f"file://{tmp_path}/pages"
    (tmp_path / "link").symlink_to(root)
    check_places(root, pages, demo(backup={"to": {"url": f"file://{root}-backups"}}).spec)

    with pytest.raises(NotReady, match="would"):
        check_places(root, pages, demo(backup={"to": {"url": f"file://{tmp_path}/{place}"}}).spec)
