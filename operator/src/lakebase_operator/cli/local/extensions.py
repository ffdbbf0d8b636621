"""`extension add` and `extension list` on one machine. Both work without a lakebase, too."""

import os
import time
from dataclasses import replace

from lakebase_operator.api.debian_packages import PACKAGES
from lakebase_operator.api.extension_needs import needs_of
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.api.stream import STANDBY_PHASE
from lakebase_operator.cli.extension_names import known, packages_to_add
from lakebase_operator.cli.local.directories import existing
from lakebase_operator.cli.person import Person
from lakebase_operator.cli.views.extensions import print_extensions
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.added_extensions import AddedExtensions
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import Engine, NotReady, find_engine, find_postgres
from lakebase_operator.platform.local.extension_fetch import fetch, installed_names, version_of
from lakebase_operator.platform.local.extension_switch import added_for, check_extensions, switch
from lakebase_operator.platform.local.operator_version import check_operator_version
from lakebase_operator.platform.local.running import is_stopped
from lakebase_operator.platform.local.state_files import present_status, read_manifest

_POLL_SECONDS = 0.1


def add(directory: Directory, names: tuple[str, ...], *, major: int | None, renews: bool, timeout: float) -> None:
    """Fetches extensions, and returns when the directory's lakebase, if there is one, can create them.

    Raises: NotReady, CommandFailed.
    """
    person, engine = Person(_POLL_SECONDS), _engine(directory, major)
    added, installed = added_for(directory), installed_names(engine.postgres_bin_dir)
    wanted = {name: packages_to_add(name, engine.major, installed) for name in names}
    packages, before = list(dict.fromkeys(it for each in wanted.values() for it in each)), added.packages(engine.major)
    if directory.exists:
        check_operator_version(existing(directory.root))
    if fetched := [package for package in packages if renews or package not in before]:
        fetch(added, fetched, engine, person.remark)
    for name in (name for name in names if not wanted[name]):
        print(f"{name}: {engine.describe_postgres()} has it already")
    if not packages:
        return
    bin_dir = check_extensions(replace(engine, extensions=os.fspath(added.root)))
    for package in packages:
        home = added.packages(engine.major)[package]
        print(f"{package} {version_of(home)}: {'added' if package in fetched else 'was added before'}, in {home}")
        for program in sorted(home.glob("bin/*")):
            print(f"  program: {bin_dir}/{program.name}")
        for each in known(engine.major).values():
            if each.package == package and needs_of(each.name).files and not each.refused:
                print(f"  {each.name} is loaded once the manifest declares it, in spec.databases[].extensions")
            if each.package == package and needs_of(each.name).remark:
                print(f"  {needs_of(each.name).remark}")
    if directory.exists:
        switch(directory, added)
        if present_status(directory).postgres_major == engine.major:
            _wait_for_computes(directory, bin_dir, person, timeout)


def list_extensions(directory: Directory, *, major: int | None, as_json: bool) -> None:
    """Prints what can be had, what is installed, and what was tested. Raises: NotReady."""
    engine = _engine(directory, major)
    installed, added = installed_names(engine.postgres_bin_dir), AddedExtensions.find(engine.extensions)
    states = {each.package: ("installed", "") for each in known(engine.major).values() if each.name in installed}
    packages = added.packages(engine.major)
    states |= {name: ("added", version_of(packages[name])) for name in PACKAGES[engine.major] if name in packages}
    advice = f"`{directory.command('extension add', 'NAME')}` fetches one."
    print_extensions(engine.major, states, advice, as_json=as_json)


def _engine(directory: Directory, major: int | None) -> Engine:
    """Returns the programs of this major, or else of the lakebase's, or else those that a new lakebase would get."""
    if not directory.exists:
        return find_engine(major)
    engine, status = directory.settings().engine, present_status(directory)
    major = major or (status.postgres_major if status.shards else engine.major)
    return replace(engine, postgres_bin_dir=engine.plain_bin_dir(major) or find_postgres(major))


def _wait_for_computes(directory: Directory, bin_dir: str, person: Person, timeout_seconds: float) -> None:
    deadline = time.monotonic() + timeout_seconds
    while not is_stopped(directory) and not _has_switched(directory, status := present_status(directory), bin_dir):
        if status.is_asleep or status.holds("Fenced") or status.phase == STANDBY_PHASE:
            return
        if status.holds("Paused") or read_manifest(directory).spec.maintenance is not None:
            print(f"the lakebase has them once its computes have restarted: `{directory.command('restart --now')}`")
            return
        if time.monotonic() > deadline:
            raise NotReady(
                f"the extensions are added, but the computes have not restarted with them within {timeout_seconds:g} s: "
                f"{directory.status_command} shows what they wait for"
            )
        person.step("restarting the computes one by one, which only the first added extension needs")
        person.pause()


def _has_switched(directory: Directory, status: ClusterStatus, bin_dir: str) -> bool:
    def runs_it(compute: str) -> bool:
        state = directory.supervisor.state(compute)
        below = procfs.descendants(state.pid) if state is not None and state.pid is not None else []
        return any(procfs.command(process.pid)[:1] == [f"{bin_dir}/postgres"] for process in below)

    is_settled = status.phase == "Ready" and status.failover is None
    return is_settled and all(runs_it(grant.name) for grant in status.computes if not grant.is_spare)
