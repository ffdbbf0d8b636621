"""Directories of lakebases that were moved, copied or restored: what `up` changes in them before it starts a process."""

import errno
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from control_plane.clusters import demo
from lakebase_operator.cli.local.directories import existing
from lakebase_operator.platform.local import directory_fingerprint
from lakebase_operator.platform.local.backup_store import check_copy
from lakebase_operator.platform.local.copied_directory import settle
from lakebase_operator.platform.local.directory import (
    OPERATOR,
    READ_WRITE,
    Directory,
    Settings,
)
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.members import WantedMember
from lakebase_operator.platform.local.supervisor import take_lock

OBJECT = "objects/11/22/wal/0"


def stopped(root: Path, url: str = "") -> Directory:
    """A stopped lakebase with one object; `url` is the place of its pages if that is not in the directory."""
    found = Directory(root)
    found.create(Settings("demo", Engine("", "", "", ""), url or f"file://{root}/objects"))
    for name, text in {
        "certificates/cluster": "11\n",
        "certificates/ca.pem": "authority",
        OBJECT: "wal",
    }.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    found.ports.choose([READ_WRITE])
    found.supervisor.want(WantedMember(OPERATOR, [], os.fspath(root), f"{root}/log", 1, "", restart=True))
    return found


def begin(directory: Directory, *, original_is_gone: bool = False) -> None:
    """Prepares the directory as `up` does."""
    settle(directory, port=None, original_is_gone=original_is_gone)


def test_a_moved_directory_keeps_its_identity_and_a_copy_gets_a_new_one(
    tmp_path: Path,
) -> None:
    """With one certificate authority for both, a compute of one lakebase could write to a safekeeper of the other."""
    first = stopped(tmp_path / "a")
    ports = first.ports.all()
    moved = Directory(first.root.rename(tmp_path / "moved"))
    begin(moved)
    copy = Directory(shutil.copytree(moved.root, tmp_path / "copy"))
    begin(copy)

    assert (moved.ports.all(), (moved.certificates / "ca.pem").exists()) == (
        ports,
        True,
    )
    assert copy.ports.all().keys() == ports.keys()
    assert copy.ports.all() != ports
    assert [file.name for file in copy.certificates.iterdir()] == ["cluster"]
    for each in (moved, copy):
        assert each.settings().object_storage_url == f"file://{each.root}/objects"
        assert each.supervisor.wanted_members() == {}, "they say how to start members of the place before"


def test_a_copy_of_a_project_keeps_the_users_files(tmp_path: Path) -> None:
    """Regression: `up` emptied `certificates/` and `endpoints/`, which a project may have, too."""
    first = stopped(tmp_path / "a")
    mine = ["certificates/site.pem", "certificates/old/site.key", "endpoints/users.py"]
    own = ["certificates/demo-sk-0.key", "certificates/operator.pem", "endpoints/targets.json"]
    for name in (*mine, *own):
        (first.root / name).parent.mkdir(exist_ok=True)
        (first.root / name).touch()
    copy = Directory(shutil.copytree(first.root, tmp_path / "copy"))

    begin(copy)

    assert [name for name in (*mine, *own) if (copy.root / name).exists()] == mine


def test_a_copy_does_not_write_among_the_backups_of_its_original(tmp_path: Path) -> None:
    """Both have one UUID, so a restore of the original would get the copy's data."""
    first = stopped(tmp_path / "a")
    same, other = (demo(backup={"to": {"url": f"s3://second/{name}"}}) for name in "ab")
    first.manifest_file.write_text(same.model_dump_json(by_alias=True))
    copy = Directory(shutil.copytree(first.root, tmp_path / "copy"))

    check_copy(first, same.spec)
    check_copy(copy, other.spec)
    with pytest.raises(NotReady, match="would replace those of the original"):
        check_copy(copy, same.spec)
    # The first of the two to have all layers would end the hold that the other one needs.
    (copy.root / "objects/11/borrowed").mkdir()
    (copy.root / "objects/11/borrowed/22").touch()
    with pytest.raises(NotReady, match="before it had all layers"):
        check_copy(copy, other.spec)


def test_a_copy_that_used_the_originals_objects_gets_its_own(
    tmp_path: Path,
) -> None:
    """In the first release, a copy used the objects in the original's directory: removing this directory then removed the pages
    of both.
    """
    first = stopped(tmp_path / "a")
    second = stopped(tmp_path / "b", f"file://{first.root}/objects")
    (first.root / OBJECT).write_text("of b")

    begin(second)
    shutil.rmtree(first.root)

    assert second.settings().object_storage_url == f"file://{second.root}/objects"
    assert (second.root / OBJECT).read_text() == "of b"


def test_a_directory_that_was_moved_below_a_running_lakebase_is_refused(
    tmp_path: Path,
) -> None:
    """The running processes still use the old paths, which may no longer exist."""
    first = stopped(tmp_path / "a")
    lock = take_lock(first.supervisor)
    os.pwrite(lock, f"{os.getpid()}".encode(), 0)
    moved = Directory(first.root.rename(tmp_path / "moved"))

    with pytest.raises(
        NotReady,
        match=f"was moved while its lakebase ran, whose processes know it as {first.root}",
    ):
        begin(moved)

    os.close(lock)


def test_a_moved_directory_keeps_its_bucket_and_a_copy_may_not_use_it(
    tmp_path: Path,
) -> None:
    """A copy would start with the original's claims on the shards, and both lakebases would write."""
    first = stopped(tmp_path / "a", "s3://bucket")
    copy = Directory(shutil.copytree(first.root, tmp_path / "copy"))
    with pytest.raises(NotReady, match=f"is a copy of {first.root}, whose pages are in s3://bucket"):
        begin(copy, original_is_gone=True)
    moved = Directory(first.root.rename(tmp_path / "moved"))

    begin(moved)
    with pytest.raises(NotReady, match="If that one is gone for good, add --original-is-gone"):
        begin(copy)
    begin(copy, original_is_gone=True)

    assert {each.settings().object_storage_url for each in (moved, copy)} == {"s3://bucket"}


@contextmanager
def mounted(source: Path, at: Path) -> Generator[Path]:
    """Mounts a directory in a second place, as containers do."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    at.mkdir(parents=True)
    subprocess.run(["mount", "--bind", source, at], check=True)
    try:
        yield at
    finally:
        subprocess.run(["umount", at], check=True)


def snapshot(original: Directory, at: Path) -> Directory:
    """A copy whose mark equals that of the original, as in a copy of a whole file system."""
    found = Directory(shutil.copytree(original.root, at))
    settings = json.loads(found.settings_file.read_text())
    found.settings_file.write_text(json.dumps({**settings, "mark": directory_fingerprint.mark_of(found.root)}))
    return found


def test_a_snapshot_is_a_copy_while_the_original_is_in_its_place(
    tmp_path: Path,
) -> None:
    """The snapshot has the inode and the birth time of the original. It was once mistaken for the moved original, and wrote to
    its bucket.
    """
    first = stopped(tmp_path / "a", "s3://bucket")
    with pytest.raises(NotReady, match=f"is a copy of {first.root}, whose pages are in s3://bucket"):
        begin(snapshot(first, tmp_path / "snapshot"), original_is_gone=True)

    second = stopped(tmp_path / "b")
    copy = snapshot(second, tmp_path / "copy")
    begin(copy)

    assert not set(copy.ports.all().values()) & set(second.ports.all().values())
    assert not (copy.certificates / "ca.pem").exists()


def test_one_directory_under_two_names_is_one_lakebase(tmp_path: Path) -> None:
    """Whichever path the user gives, the directory is found by the path that its processes use."""
    first = stopped(tmp_path / "a")
    before = first.ports.all()
    (tmp_path / "link").symlink_to(first.root)
    with mounted(first.root, tmp_path / "b") as other:
        for name in (other, tmp_path / "link"):
            found = Directory.named(name)
            existing(found.root)
            begin(found)
            assert (found.root, found.ports.all()) == (first.root, before)
        assert first.supervisor.wanted_members().keys() == {OPERATOR}


def test_pages_stay_when_their_directory_has_two_paths(tmp_path: Path) -> None:
    """A lakebase was created as /b/x and ran as /a/x, two paths of one directory. `up` removed its only pages, which it then
    wanted to copy.
    """
    first = stopped(tmp_path / "a")
    with mounted(first.root, tmp_path / "b") as other:
        first.create(replace(first.settings(), object_storage_url=f"file://{other}/objects"))

        begin(first)

        assert (first.root / OBJECT).read_text() == "wal"
    assert first.settings().object_storage_url == f"file://{first.root}/objects"


def test_a_copy_keeps_its_old_pages_when_copying_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """For example, because the disk is full."""
    first = stopped(tmp_path / "a")
    second = stopped(tmp_path / "b", f"file://{first.root}/objects")
    (first.root / OBJECT).write_text("of b")

    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(os, "link", fail)
        patch.setattr(shutil, "copy2", fail)
        with pytest.raises((OSError, shutil.Error)):
            begin(second)
    assert (second.root / OBJECT).read_text() == "wal"
    assert second.settings().object_storage_url == f"file://{first.root}/objects"

    begin(second)
    assert (second.root / OBJECT).read_text() == "of b"


def test_pages_are_not_copied_while_the_lakebase_runs(tmp_path: Path) -> None:
    """Running processes continue to write to the old place. After a copy, the next start would have used outdated pages."""
    first = stopped(tmp_path / "a")
    second = stopped(tmp_path / "b", f"file://{first.root}/objects")
    lock = take_lock(second.supervisor)
    os.pwrite(lock, f"{os.getpid()}".encode(), 0)

    begin(second)

    assert second.settings().object_storage_url == f"file://{first.root}/objects"
    os.close(lock)


@pytest.mark.parametrize(
    ("before", "now", "is_same"),
    [
        ("7 2026-01-01 changed 5", "7 2026-01-01 changed 5", True),
        ("7 2026-01-01 changed 5", "8 2026-01-01 changed 6", True),
        ("7 2026-01-01 changed 5", "7 2026-01-02 changed 5", False),
        ("7 - changed 5", "8 2026-01-01 changed 5", True),
        ("7 2026-01-01 changed 5", "8 - changed 5", True),
        ("7 - changed 5", "7 - changed 6", False),
        ("7 -", "7 2026-01-01 changed 6", True),
        ("7 -", "8 - changed 6", False),
    ],
    ids=[
        "nothing has changed",
        "mounted again, after chown",
        "another directory with the same inode",
        "a kernel that knows births",
        "one that does not",
        "a copy with the inode of the removed original",
        "without a witness",
        "a copy without one",
    ],
)
def test_marks_are_compared_by_the_most_reliable_property_of_both(before: str, now: str, is_same: bool) -> None:
    """A restarted lakebase was once mistaken for a copy, because a mount had changed the inode, or a new kernel started to report
    the birth time.
    """
    assert directory_fingerprint.is_same(before, now) == is_same


def test_a_copy_has_another_change_time_in_its_mark(tmp_path: Path) -> None:
    """This change time is the only reliable mark on file systems without birth times."""
    first = stopped(tmp_path / "a")
    copy = tmp_path / "copy"
    subprocess.run(["cp", "-a", first.root, copy], check=True)

    def changed(root: Path) -> str:
        return directory_fingerprint.mark_of(root).rpartition(" changed ")[2]

    assert changed(first.root).isdecimal()
    assert changed(copy) != changed(first.root)
    before = changed(first.root)
    first.create(first.settings())
    assert changed(first.root.rename(tmp_path / "moved")) == before


def restored(directory: Directory) -> Directory:
    """Removes a directory, and restores it from a copy."""
    backup = shutil.copytree(directory.root, directory.root.with_name("backup"))
    shutil.rmtree(directory.root)
    shutil.copytree(backup, directory.root)
    return directory


def test_a_directory_that_was_restored_in_its_place_keeps_its_ports(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Clients use these ports. If the pages are in a bucket, the restored directory may not use them at once: the original may
    have been moved, and may still run.
    """
    first = stopped(tmp_path / "a")
    ports = first.ports.all()
    begin(restored(first))
    assert first.ports.all() == ports
    assert capsys.readouterr().out == f"{first.root} was restored from a backup, and a lakebase of its own now\n"

    second = stopped(tmp_path / "b" / "x", "s3://bucket")
    with pytest.raises(NotReady, match="If that one is gone for good, add --original-is-gone"):
        begin(restored(second))


def to_objects(first: Directory) -> None:
    """Moves the objects to a larger disk, and links them."""
    (first.root / "objects").rename(first.root.with_name("large"))
    (first.root / "objects").symlink_to(first.root.with_name("large"))


def to_volumes(first: Directory) -> None:
    """Moves all volumes to a faster disk, and links them."""
    (first.root / "volumes").rename(first.root.with_name("fast"))
    (first.root / "volumes").symlink_to(first.root.with_name("fast"))


@pytest.mark.parametrize(
    ("link", "message"),
    [
        (to_objects, "whose pages are in file://.*/large"),
        (to_volumes, "volumes leads to .*/fast, as that of the original"),
    ],
)
def test_a_copy_writes_to_nothing_behind_symbolic_links(
    tmp_path: Path, link: Callable[[Directory], None], message: str
) -> None:
    """`cp -a` copies the symbolic link, so that both lakebases once wrote to its target."""
    first = stopped(tmp_path / "a")
    link(first)
    copy = Directory(shutil.copytree(first.root, tmp_path / "copy", symlinks=True))

    with pytest.raises(NotReady, match=message):
        begin(copy)


def test_a_read_only_directory_is_not_begun_in(tmp_path: Path) -> None:
    """A snapshot may be read-only. `up` once failed with the name of some file in it."""
    first = stopped(tmp_path / "a")
    with mounted(first.root, tmp_path / "b") as other:
        subprocess.run(["mount", "-o", "remount,bind,ro", other], check=True)
        with pytest.raises(NotReady, match=f"{other} is read-only: make a copy"):
            begin(Directory(other))
