"""`list`: the user's lakebases on this machine, with their ports. Asks no process, so it also works while one hangs."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path

from lakebase_operator.platform.local import invocation
from lakebase_operator.platform.local.directory import READ_ONLY, READ_WRITE, Directory, is_client_port
from lakebase_operator.platform.local.engine import NotReady
from lakebase_operator.platform.local.known_directories import running_directories, users_directories
from lakebase_operator.platform.local.supervisor import running_supervisor

_HEADINGS = ("name", "state", READ_WRITE, READ_ONLY, "directory")


@dataclass(frozen=True)
class _Entry:
    name: str
    state: str
    """`running`, `stopped`, or `unreadable` with a `problem`."""
    directory: str
    ports: dict[str, int]
    """All client ports by purpose, also those of the pooler and the branches."""
    problem: str = ""


def list_lakebases(*, as_json: bool) -> None:
    """Prints a row for each lakebase."""
    running = running_directories()
    entries = [_entry(root, running) for root in users_directories()]
    if as_json:
        print(json.dumps([asdict(it) for it in entries], indent=2))
        return
    if not entries:
        print(f"you have no lakebase on this machine: `{invocation.commands()('up')}` creates one")
        return
    rows = [_HEADINGS, *map(_row, entries)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(map(str.ljust, row, widths, strict=True)).rstrip())


def _entry(root: Path, running: set[Path]) -> _Entry:
    directory = Directory(root)
    try:
        ports = {what: port for what, port in directory.ports.all().items() if is_client_port(what)}
        is_running = root in running or running_supervisor(directory.supervisor) is not None
        return _Entry(directory.settings().name, "running" if is_running else "stopped", str(root), ports)
    except (NotReady, OSError, ValueError) as error:
        return _Entry("", "unreadable", str(root), {}, str(error))


def _row(entry: _Entry) -> tuple[str, ...]:
    ports = (str(entry.ports.get(it, "-")) for it in (READ_WRITE, READ_ONLY))
    return entry.name or "-", entry.state, *ports, entry.directory + (f" ({entry.problem})" if entry.problem else "")
