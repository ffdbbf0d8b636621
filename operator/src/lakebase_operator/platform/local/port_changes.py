"""Changes the ports of a stopped lakebase.

Inner ports, by which members reach each other, are replaced whenever another program has taken them. Client ports are in
applications' settings, so they move only when the user asks.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path

from lakebase_operator.platform.local import invocation
from lakebase_operator.platform.local.branch_homes import all_branches
from lakebase_operator.platform.local.database_files import DatabaseFiles
from lakebase_operator.platform.local.directory import (
    LOCAL_PROXY,
    METRICS,
    OPERATOR,
    READ_ONLY,
    READ_WRITE,
    UI,
    Directory,
    is_client_port,
    is_free,
    ports_in,
)
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.known_directories import running_directories
from lakebase_operator.platform.local.own_files import ENDPOINT_FILES, remove_matching
from lakebase_operator.platform.local.passwords import Passwords
from lakebase_operator.platform.local.running import is_stopped


def choose_ports(directory: Directory, port: int | None, *, may_move: bool) -> list[str]:
    """Gives a lakebase ports that it can start with; returns a line for each port that has changed.

    port: for the read-write endpoint; the read-only one gets the next. may_move: client ports that are taken may be replaced.

    Raises: NotReady, and then no port has changed.
    """
    wanted = wanted_ports(port)
    directory.ports.choose([READ_WRITE, READ_ONLY, METRICS, UI], wanted)
    before = directory.ports.all()
    if before[READ_WRITE] == port:
        wanted = {}
    if not is_stopped(directory):
        if wanted:
            raise NotReady(
                f"this lakebase is running on port {before[READ_WRITE]}: to move it to {port}, stop it first with "
                f"`{directory.command('down')}`, or leave out --port"
            )
        return []
    taken = {what: it for what, it in taken_ports(directory).items() if what not in wanted}
    taken |= {what: it for what, it in before.items() if it in wanted.values() and what not in wanted}
    if not may_move and (needed := {what: it for what, it in taken.items() if is_client_port(what)}):
        raise NotReady(_refusal(directory, needed))
    if taken or wanted:
        replace_ports(directory, [*wanted, *taken], wanted)
    return [
        f"port {before[what]} ({what}) {'is in use, and ' * (what in taken)}has moved to {now}"
        for what, now in directory.ports.all().items()
        if now != before[what]
    ]


def wanted_ports(port: int | None) -> dict[str, int]:
    """Returns the ports that `--port` asks for."""
    return {} if port is None else {READ_WRITE: port, READ_ONLY: port + 1}


def taken_ports(directory: Directory) -> dict[str, int]:
    """Returns the ports of a stopped lakebase on which other programs listen."""
    return {what: number for what, number in directory.ports.all().items() if not is_free(number, directory.loopback)}


def replace_ports(directory: Directory, which: Collection[str], wanted: Mapping[str, int]) -> None:
    """Replaces these ports of a stopped lakebase, also in the stored logins. Raises: NotReady, FileDamaged."""
    ports, databases = directory.ports.renewed(which, wanted), [directory, *all_branches(directory)]
    # The supervisor would start members with their old configuration. The operator writes all of this again.
    for name in directory.supervisor.names() - {OPERATOR, LOCAL_PROXY}:
        directory.supervisor.unwant(name)
        directory.supervisor.forget(name)
    for each in databases:
        remove_matching(each.endpoints, ENDPOINT_FILES)
    directory.ports.write(ports)
    for each in (it for it in databases if it.endpoint_name(READ_WRITE) in which):
        passwords, port = Passwords(each.secrets), each.endpoint(READ_WRITE)
        if (login := passwords.application()) is not None:
            passwords.keep(replace(login, port=port))
        DatabaseFiles(each.secrets).move(directory.loopback, port)


def _refusal(directory: Directory, taken: Mapping[str, int]) -> str:
    text = ", ".join(f"{number} ({what})" for what, number in taken.items())
    move = f"or give this lakebase's clients other ports with `{directory.command('up --move-ports')}`"
    if (holder := _holder_of(set(taken.values()))) is not None:
        stop = invocation.commands(Path(holder)).anywhere("down")
        return f"the lakebase in {holder} is running and uses the same port {text}: stop it first (`{stop}`), {move}"
    return f"another program on {directory.loopback} uses port {text}. Stop that program, {move}"


def _holder_of(ports: set[int]) -> Path | None:
    """Returns the directory of a running lakebase that has some of these ports."""
    return next((root for root in sorted(running_directories()) if ports & set(ports_in(root).values())), None)
