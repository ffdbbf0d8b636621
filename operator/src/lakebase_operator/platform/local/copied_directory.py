"""Prepares a lakebase directory that was moved or copied since it last ran.

A copy shares nothing with the original. It gets its own authority, so that neither side's members accept the other's, and its own
ports if the original still exists. Pages inside the directory were copied with it. Pages elsewhere, such as in a bucket, belong
to the original, and then the copy is refused.

`directory.is_copy` tells a move from a copy, by the directory's mark and by whether the original still exists.
"""

import os
import shutil
from dataclasses import replace
from pathlib import Path
from shlex import quote

from lakebase_operator.file_presence import is_present
from lakebase_operator.naming import page_server
from lakebase_operator.platform.local import invocation
from lakebase_operator.platform.local.branch_homes import all_branches
from lakebase_operator.platform.local.certificates import Authority
from lakebase_operator.platform.local.directory import (
    Directory,
    Settings,
    is_client_port,
    is_copy,
    original_of,
)
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.files import clear, remove
from lakebase_operator.platform.local.members import MemberFiles
from lakebase_operator.platform.local.own_files import ENDPOINT_FILES, remove_matching
from lakebase_operator.platform.local.port_changes import replace_ports, taken_ports, wanted_ports
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.state_files import read_status
from lakebase_operator.platform.local.supervisor import running_supervisor
from lakebase_operator.platform.local.takeover import grant_shards, is_older


def settle(directory: Directory, *, port: int | None, original_is_gone: bool) -> None:
    """Prepares a moved or copied directory for running at its new path; does nothing if the lakebase last ran here.

    Safe to repeat after an interruption. port: for the read-write endpoint, if new ports are chosen. original_is_gone: the user's
    assurance, which cannot be checked.

    Raises: NotReady if the lakebase is running, or would take pages from another lakebase.
    """
    settings = directory.settings()
    if os.statvfs(directory.root).f_flag & os.ST_RDONLY:
        here = quote(str(directory.root))
        raise NotReady(
            f"{directory.root} is read-only: make a copy (`cp -a {here} NEW`), and have that run with --dir NEW"
        )
    if os.fspath(directory.root) != settings.root or is_copy(directory, settings):
        _settle(directory, settings, port=port, original_is_gone=original_is_gone)
    _detach_objects(directory)


def recovery_advice(directory: Directory, end_of_log: str) -> str:
    """Returns the commands that recover a lakebase's data from its history, after another lakebase wrote to its objects."""
    stop = directory.command.anywhere("down")
    return f"`{stop}`, then {_export(directory, directory.settings().object_storage_url, f' --at {end_of_log}')}"


def _settle(directory: Directory, settings: Settings, *, port: int | None, original_is_gone: bool) -> None:
    here, before, is_other = directory.root, Path(settings.root), is_copy(directory, settings)
    _check_stopped(directory, before)
    original = original_of(directory, settings)
    pages = _resolved_storage_url(settings)
    is_taken_over = is_other and not pages.startswith(f"file://{here}/")
    if is_other and (original is not None or not original_is_gone):
        if is_taken_over:
            raise NotReady(_refusal(directory, pages, original))
        _check_links(directory)
    if is_taken_over and is_older(directory, pages):
        raise NotReady(
            f"{here} is older than its pages in {pages}: its lakebase has run since, in another directory. To get the newer "
            f"data, make a new lakebase from those pages: {_export(directory, pages)}"
        )
    # These files would start members with the old directory's paths and disks.
    databases = [directory, *all_branches(directory)]
    for files in (directory.supervisor.wanted, directory.supervisor.states):
        clear(files)
    for each in databases:
        remove_matching(each.endpoints, ENDPOINT_FILES)
    if is_other:
        Authority(directory, settings).forget()
    for each in databases if is_taken_over else ():
        grant_shards(each)
        # The shards' new owners start on empty disks.
        first = each.volume(page_server(each.branch or settings.name, 0))
        for volume in first.parent.glob(f"{first.name[:-1]}*"):
            remove(volume)
    has_other_ports = original is not None or any(map(is_client_port, taken_ports(directory)))
    if has_other_ports:
        replace_ports(directory, directory.ports.all(), wanted_ports(port))
    directory.create(settings)
    origin = f"is a copy of {before}" if here != before else "was restored from a backup"
    what = f"{origin}, and a lakebase of its own now" if is_other else f"was moved here from {before}"
    print(f"{here} {what}{': it has new ports' if has_other_ports else ''}")


def _resolved_storage_url(settings: Settings) -> str:
    """Returns the object storage URL with symbolic links resolved, because a copy has the same links as its original."""
    url = settings.object_storage_url
    return f"file://{Path(url.removeprefix('file://')).resolve()}" if url.startswith("file://") else url


def _check_links(directory: Directory) -> None:
    """Checks that a copy has its own disks, not symbolic links to the original's.

    Raises: NotReady.
    """
    for path in (path for level in ("*", "volumes/*", "volumes/*/*") for path in sorted(directory.root.glob(level))):
        if path.is_symlink() and not path.resolve().is_relative_to(directory.root):
            raise NotReady(
                f"{directory.root} is a copy, but {path} leads to {path.resolve()}, as that of the original does: put a copy of "
                "what is there in place of the link"
            )


def _check_stopped(directory: Directory, before: Path) -> None:
    """Raises: NotReady if the directory was moved while its lakebase was running."""
    left = [] if os.access(before, os.F_OK) else left_behind(MemberFiles(before / "supervisor"))
    if left or running_supervisor(directory.supervisor) is not None:
        here, there = quote(str(directory.root)), quote(str(before))
        raise NotReady(
            f"{directory.root} was moved while its lakebase ran, whose processes know it as {before}: stop it there first, "
            f"with `mv {here} {there}` and `{invocation.commands(before).anywhere('down')}`"
        )


def _detach_objects(directory: Directory) -> None:
    """Gives a copy its own objects if it still uses the original's, as copies did under the first release.

    Raises: NotReady.
    """
    settings = directory.settings()
    old = Path(settings.object_storage_url.removeprefix("file://"))
    cluster, home = directory.cluster(), Directory(old.parent)
    if home.root == directory.root or not home.exists or not cluster or home.cluster() != cluster:
        return
    if running_supervisor(directory.supervisor) is not None or left_behind(directory.supervisor):
        # Running members would keep writing to the old location.
        return
    new = directory.root / "objects"
    if not (is_present(new) and new.samefile(old)):
        _copy_objects(directory, old / cluster)
        print(f"{directory.root} has its pages in a place of its own now, and not in {old} any more")
    # The URL changes even if both paths are the same directory (a bind mount), because the old path may disappear.
    directory.create(replace(settings, object_storage_url=f"file://{new}"))


def _copy_objects(directory: Directory, source: Path) -> None:
    """Replaces a directory's objects by a copy of another directory's, switching over only when the copy is complete.

    Raises: NotReady.
    """
    home = Directory(source.parent.parent)
    if running_supervisor(home.supervisor) is not None or left_behind(home.supervisor):
        raise NotReady(
            f"{directory.root} has its pages in {source.parent}, and takes them along as soon as nothing runs there: "
            f"`{home.command.anywhere('down')}`"
        )
    fresh, objects = directory.root / "objects.new", directory.root / "objects"
    remove(fresh)
    shutil.copytree(source, fresh / source.name, copy_function=_link)
    # Syncs the directory entries too: the new objects are about to become the only valid ones.
    os.sync()
    remove(objects)
    fresh.rename(objects)


def _link(source: str, target: str) -> None:
    """Hard-links an object, which is safe because objects are immutable; copies it across file systems."""
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)


def _refusal(directory: Directory, url: str, original: Path | None) -> str:
    here, before, second = directory.root, directory.settings().root, _export(directory, url)
    if original is not None:
        return (
            f"{here} is a copy of {original}, whose pages are in {url}, and would take them from it. A second lakebase begins "
            f"with an export of the first: {second}"
        )
    return (
        f"{here} is a copy of the directory that this lakebase ran in last ({before}), and its pages are in {url}, where "
        f"that one needs them. If that one is gone for good, add --original-is-gone. "
        f"Otherwise make a new lakebase from an export: {second}"
    )


def _export(directory: Directory, url: str, moment: str = "") -> str:
    """Returns the commands that create a new lakebase from this one's object storage."""
    stored = read_status(directory)
    identity = stored.status.identity if stored is not None else None
    names = f" --cluster {identity.cluster} --branch {identity.branch}" if identity is not None else ""
    export = f"lakebase engine export --to OUT --object-storage {quote(url)}{names}{moment}"
    return f"`{export}`, and `up` with another --dir and spec.bootstrap.import.from.path: OUT"
