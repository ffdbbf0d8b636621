"""`up`: creates, restarts or changes the lakebase that a manifest describes, and waits until it accepts connections.

An interrupted first `up` removes what it created. An interrupted later `up` stops nothing and reverts nothing.
"""

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import cast

from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.cli.local.branches import apply_branches, check_branches
from lakebase_operator.cli.local.databases import apply_databases, check_databases
from lakebase_operator.cli.local.declare import (
    bootstrap_progress,
    check_new_settings,
    declare,
    failed_entries,
    follows_manifest,
)
from lakebase_operator.cli.local.down import stop
from lakebase_operator.cli.local.up_output import print_how_to_connect, print_location
from lakebase_operator.cli.local.up_wait import ImportFailed, wait_available
from lakebase_operator.cli.terminal_line import LINE
from lakebase_operator.platform import StatusUnreadable
from lakebase_operator.platform.local import invocation
from lakebase_operator.platform.local.backup_store import check_copy, check_places
from lakebase_operator.platform.local.branches import allow_branches
from lakebase_operator.platform.local.copied_directory import settle
from lakebase_operator.platform.local.daemons import check_supervisor, start_daemons, ui_address, use_engine
from lakebase_operator.platform.local.deleted_directory import end_deleted
from lakebase_operator.platform.local.directory import (
    OPERATOR,
    Directory,
    Settings,
)
from lakebase_operator.platform.local.down import bring_down
from lakebase_operator.platform.local.engine import Engine, NotReady, find_engine
from lakebase_operator.platform.local.extension_switch import check_extensions, restart_operator, with_extensions
from lakebase_operator.platform.local.files import clear
from lakebase_operator.platform.local.interrupts import held, unwrapped
from lakebase_operator.platform.local.known_directories import DEFAULT, default_directory, forget, remember
from lakebase_operator.platform.local.lakehouse import check_copied_lakehouse, check_lakehouse
from lakebase_operator.platform.local.manifests import Wish, read_wish
from lakebase_operator.platform.local.operator_version import check_operator_version
from lakebase_operator.platform.local.pooler import pgbouncer_for
from lakebase_operator.platform.local.port_changes import choose_ports
from lakebase_operator.platform.local.preflight import (
    check_free_space,
    check_initdb,
    check_path,
    check_reachable,
    claim_setup,
    loopback_for,
)
from lakebase_operator.platform.local.role_passwords import RolePasswords
from lakebase_operator.platform.local.running import left_behind
from lakebase_operator.platform.local.state_files import present_status
from lakebase_operator.platform.local.supervisor import running_supervisor


def with_place_for_up(verb: Callable[..., int], root: Path | None, **options: object) -> int:
    """Runs `up` on the directory of `--dir`, or on the nearest lakebase unless the file describes one of another name."""
    directory, file = Directory.named(found := root or default_directory()), cast("Path | None", options["file"])
    # A pipe can be read only once.
    may_differ = root is None and found != DEFAULT and file is not None and file.is_file()
    if may_differ and read_wish(directory, file).manifest.metadata.name != directory.settings().name:
        directory = Directory.named(DEFAULT)
    return verb(directory, **options)


def bring_up(
    directory: Directory,
    file: Path | None,
    *,
    object_storage: str | None,
    port: int | None,
    ui: bool | None,
    timeout_seconds: float,
    foreground: bool,
    original_is_gone: bool = False,
    move_ports: bool = False,
    ipv6: bool = False,
    lakehouse: str | None = None,
) -> int:
    """Starts or changes the lakebase of a directory; returns when it is available, with 1 if a role or a database failed.

    file: None takes the stored manifest, or the default one.

    ui: whether the operator serves its page; None: as before. original_is_gone: see `copied_directory.settle`.
    port, move_ports: see `port_changes.choose_ports`.

    Raises: NotReady if the machine, the directory or the manifest is unusable; CommandFailed if a branch in the file is not made.
    """
    check_path(directory.root)
    with claim_setup(directory.root) as claim:
        if not directory.exists:
            end_deleted(directory)
        check_operator_version(directory)
        wish = read_wish(directory, file)
        wish = wish if lakehouse is None else wish.with_lakehouse(lakehouse)
        is_new, was_there = not directory.exists, directory.root.exists()
        if is_new:
            directory.check_unused()
            check_free_space(directory.root)
        imports = wish.manifest.spec.bootstrap.import_ is not None and (
            is_new or not bootstrap_progress(directory).declared
        )
        major = _major(directory, wish)
        engine = with_extensions(find_engine(major), directory)
        switches = not is_new and directory.settings().engine.extensions != engine.extensions
        settings = _settings(directory, wish.manifest, engine, object_storage, ipv6=ipv6)
        check_reachable(directory.root, engine, check_extensions(engine) if engine.extensions else "")
        if is_new and wish.manifest.spec.bootstrap.initdb is not None:
            check_initdb(engine.postgres_bin_dir)
        check_places(directory.root, settings.object_storage_url, wish.manifest.spec)
        check_lakehouse(directory, wish.manifest.spec)
        check_new_settings(directory, wish.manifest)
        check_branches(directory, settings.name, wish.branches)
        check_databases(settings.name, wish.databases)
        drawn = RolePasswords(directory.secrets).check_missing(wish.manifest.spec)
        if not is_new:
            if not original_is_gone:
                check_copy(directory, wish.manifest.spec)
                check_copied_lakehouse(directory, wish.manifest.spec)
            settle(directory, port=port, original_is_gone=original_is_gone)
            settings = replace(settings, object_storage_url=directory.settings().object_storage_url)
        try:
            with unwrapped():
                directory.create(settings)
                if switches:
                    restart_operator(directory)
                allow_branches(directory)
                for line in choose_ports(directory, port, may_move=move_ports):
                    print(line)
                remember(directory.root)
                generation = declare(directory, wish.completed(directory, settings.object_storage_url))
                print_location(directory, wish, settings, knows_major=major is not None)
                for path in drawn:
                    print(f"  {path} does not exist, so it is created with a random password")
                use_engine(directory, engine)
                start_daemons(directory, ui)
                # Release the claim on the setup: from here on, a second `up` adopts the running processes.
                claim.close()
                try:
                    wait_available(directory, generation, timeout_seconds)
                finally:
                    LINE.erase()
        except BaseException as error:
            clean_up(directory, error, is_new=is_new, was_there=was_there)
            raise
    if major is None and (bin_dir := engine.plain_bin_dir(present_status(directory).postgres_major)):
        print(f"  {replace(engine, postgres_bin_dir=bin_dir).describe_postgres()}")
    # Before the state is printed, because a new database ends a sleep; and before the branches, which then have it.
    patience = timeout_seconds if wish.databases and follows_manifest(present_status(directory)) else None
    refused = apply_databases(directory, wish.databases, patience)
    print_how_to_connect(directory)
    if address := ui_address(directory):
        print(f"  in a browser: {address}")
    for line in bootstrap_progress(directory).warning.splitlines() if imports else ():
        print(f"  {line}")
    if other := present_status(directory).reason("OtherMajor"):
        print(f"  {other.message}")
    apply_branches(directory, wish.branches, timeout_seconds)
    if failed := "; ".join(filter(None, (failed_entries(directory), *refused))):
        print(
            f"{invocation.program()}: PostgreSQL runs, but a role or a database in the manifest could not be set up: {failed}",
            file=sys.stderr,
        )
    if foreground:
        _run_in_foreground(directory)
    return 1 if failed else 0


def _major(directory: Directory, wish: Wish) -> int | None:
    """Returns the major of PostgreSQL that the lakebase needs; None if only its data can tell."""
    if directory.exists:
        with suppress(StatusUnreadable):
            if (status := present_status(directory)).shards:
                return status.postgres_major
    spec = wish.manifest.spec
    return spec.postgres.major_version if spec.bootstrap.initdb is not None else None


def _settings(
    directory: Directory, declared: LakebaseCluster, engine: Engine, object_storage: str | None, *, ipv6: bool
) -> Settings:
    url = object_storage or f"file://{directory.root}/objects"
    if directory.exists:
        known = directory.settings()
        if known.name != declared.metadata.name:
            raise NotReady(
                f"{directory.root} holds the lakebase {known.name}, not {declared.metadata.name}: choose another "
                f"--dir, or delete {known.name} and its data with `{directory.command('down --delete-data')}`"
            )
        if object_storage is None:
            url = known.object_storage_url
        elif known.object_storage_url != url:
            raise NotReady(
                f"this lakebase keeps its data in {known.object_storage_url}; it cannot be moved to {url}: "
                "leave out --object-storage, or choose another --dir for a new lakebase"
            )
    pgbouncer, loopback = pgbouncer_for(directory, declared), loopback_for(directory, ipv6=ipv6)
    return Settings(declared.metadata.name, engine, url, pgbouncer=pgbouncer, loopback=loopback)


def clean_up(directory: Directory, error: BaseException, *, is_new: bool, was_there: bool) -> None:
    """Removes a new lakebase whose first `up` was interrupted or could not start. An existing lakebase is kept.

    was_there: the directory existed before, so it is only emptied: its permissions might be impossible to restore.
    """
    if not directory.root.exists():
        return
    interrupted = isinstance(error, KeyboardInterrupt)
    begun = running_supervisor(directory.supervisor) is not None or bool(left_behind(directory.supervisor))
    if not begun and directory.supervisor.wanted_member(OPERATOR) is not None:
        # A concurrent `down` stopped the lakebase and promised that the data stays.
        return
    if not is_new:
        if interrupted and begun:
            print(f"interrupted: the lakebase keeps running; `{directory.command('down')}` stops it", file=sys.stderr)
        return
    if begun and not interrupted and not isinstance(error, ImportFailed):
        # The lakebase keeps running in the background, and may still become available.
        return
    with held():
        if interrupted:
            print("interrupted: stopping and removing the partly created lakebase ...", file=sys.stderr, flush=True)
        if begun:
            try:
                bring_down(directory, delete=True)
            except NotReady as left:
                # Print instead of raising: the caller re-raises the original error.
                print(f"{invocation.program()}: {left}", file=sys.stderr)
                return
        else:
            clear(directory.root)
            forget(directory.root)
            if not was_there:
                directory.root.rmdir()
        if interrupted:
            left = "empty" if directory.root.exists() else "gone"
            print(f"all its processes have stopped, and {directory.root} is {left}", file=sys.stderr)


def _run_in_foreground(directory: Directory) -> None:
    """Waits for Ctrl-C, then stops everything. Raises: NotReady if the lakebase ends first, or its supervisor fails."""
    print("  Ctrl-C stops everything", flush=True)
    try:
        while True:
            check_supervisor(directory)
            time.sleep(1)
    except KeyboardInterrupt:
        with held():
            print("everything is being stopped ...", flush=True)
            # The processes end with this command, so it cannot refuse.
            stop(directory, may_empty_unlogged=True)
