"""`make demo`: shows a lakebase with the commands that a user has, those of `lakebase` alone.

The demo kills the primary under load; it comes back as a replica. The clients, those of `drill`, remember their commits.
The demo checks every claim before it prints it. Ctrl-C stops and removes everything.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

from rich.console import Console
from rich.padding import Padding
from rich.status import Status
from rich.table import Table

from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.cli.local.target import LocalTarget
from lakebase_operator.cli.verbs.drill.load import Load
from lakebase_operator.cli.verbs.drill.report import steps
from lakebase_operator.view_model import finished
from lakebase_testing.local import LocalLakebase
from lakebase_testing.waiting import hold, wait_for

MANIFEST = Path("examples/cluster.yaml")
_started = time.monotonic()
_console = Console(highlight=False, soft_wrap=True)


def say(text: str) -> None:
    """Prints the heading of the next step."""
    _console.print(f"\n[dim]{time.monotonic() - _started:4.0f} s[/]  [bold]{text}[/]")


def tell(text: str) -> None:
    """Prints a detail of the current step."""
    _console.print(f"        {text}")


def wait(what: str) -> Status:
    """Shows on a terminal what the block waits for."""
    return _console.status(f"[dim]waiting for {what}[/]")


class Shown(LocalLakebase):
    """A lakebase that prints each command as a user would type it."""

    def show(self, *arguments: str, timeout_seconds: float = 300) -> None:
        """Prints a command and runs it."""
        tell(f"[cyan]$ lakebase {' '.join(arguments)}[/]")
        self.command(*arguments, timeout_seconds=timeout_seconds)

    def show_up(self) -> None:
        """Prints and runs `up`, which reports its own progress."""
        tell(f"[cyan]$ lakebase up -f {MANIFEST} --ui[/]")
        self.command("up", "-f", str(self.manifest_file), "--ui", timeout_seconds=300, output=None)


def main() -> int:
    """Runs the demo."""
    # The commands then give their advice as `lakebase VERB`, as they do for a user.
    os.environ["LAKEBASE_COMMAND"] = "lakebase"
    with Shown(up=False) as lakebase:
        lakebase.manifest_file.write_text((Path(__file__).parent.parent / MANIFEST).read_text())
        load = Load("app")
        target = begin(lakebase, load)
        with load.running(target):
            wait_for("the first commits", load.count)
            hold(4)
            lose_the_primary(lakebase, target, load)
            switch_over(lakebase, load)
            lose_a_page_server(lakebase, load)
        acknowledged, lost = load.verify(target)
        assert not lost, f"lost: {lost[:10]}"
        say(f"{acknowledged:,} commits were acknowledged to clients. All are there: [green]0 lost[/].")
    tell("Everything was stopped and removed. To start your own: [cyan]docs/guides/local.md[/]")
    return 0


def begin(lakebase: Shown, load: Load) -> LocalTarget:
    """Creates the lakebase from the manifest, and a table in it."""
    say(
        "From a manifest to a database: a primary, two read replicas, three safekeepers for WAL, two page servers for tables."
    )
    lakebase.show_up()
    with wait("the replicas"):
        lakebase.wait_ready()
    target = LocalTarget(lakebase.directory)
    with target.superuser() as ask:
        version = ask("app", ";".join([*load.statements, "SHOW server_version"]))
    tell(f"It is a stock PostgreSQL {version}. Four clients insert rows, and remember each whose COMMIT came back.")
    return target


def wait_commits(load: Load) -> None:
    """Waits until writes go on."""
    wanted = load.count() + 50
    wait_for("50 more commits", lambda: load.count() >= wanted)


def lose_the_primary(lakebase: Shown, target: LocalTarget, load: Load) -> None:
    """Kills the primary with kill -9; prints the steps of the failover, and the roles before and after it."""
    before = lakebase.status()
    say(f"{load.count():,} commits are acknowledged. Now the primary is killed.")
    since = load.count()
    lakebase.show("kill", "primary")
    record = lakebase.wait_failover(before.term)
    wait_commits(load)
    after = lakebase.status()
    _, lost = load.verify(target)
    assert not lost, f"lost: {lost[:10]}"
    what = "the old primary to be a replica"
    with wait(what):
        lakebase.wait_status(what, lambda s: s.phase == "Ready" and s.members.replicas == "2/2")
    _console.print()
    _console.print(roles(before, after, lakebase.status()))
    _console.print()
    _console.print(Padding(steps(finished(record)), (0, 0, 0, 6), expand=False))
    assert record.acknowledged_commits_lost == 0, record
    tell("acknowledged commits lost: [green]0[/]")
    tell(f"Clients were without a commit for {load.longest_pause_ms(since) / 1000:.1f} s.")


def roles(before: ClusterStatus, after: ClusterStatus, now: ClusterStatus) -> Table:
    """The role of each compute before the kill, right after it, and now."""
    table = Table(box=None, padding=(0, 3, 0, 0), header_style="dim")
    for column in ("     ", "", "before", "after the kill", "now"):
        table.add_column(column, no_wrap=True)
    for grant in before.computes:
        was_primary = grant.name == before.primary
        cells = ["[green]primary[/]" if grant.name == status.primary else "replica" for status in (before, after, now)]
        if was_primary:
            cells[1:] = ["[red]dead[/]", "replica, restarted"]
        table.add_row("", grant.name, *cells)
    return table


def switch_over(lakebase: Shown, load: Load) -> None:
    """Moves the primary to another compute in a planned switchover."""
    target = next(grant.name for grant in lakebase.status().computes if grant.name != lakebase.status().primary)
    say("A planned change of the primary.")
    since = load.count()
    lakebase.show("switchover", "--to", target)
    wait_commits(load)
    tell(f"Clients were without a commit for {load.longest_pause_ms(since) / 1000:.1f} s.")


def lose_a_page_server(lakebase: Shown, load: Load) -> None:
    """Kills a page server and deletes its disk: its pages are in object storage and the log."""
    say("A page server dies, and its disk with it.")
    before = lakebase.status().shards[0].generation
    lakebase.show("kill", "demo-ps-0", "--lose-disk")
    with wait("another one"):
        lakebase.wait_page_server(0, before)
        wait_commits(load)
        lakebase.wait_ready()
    tell("A new one has taken over, with the data from object storage and the WAL. Commits go on.")


if __name__ == "__main__":
    try:
        sys.exit(main())
    except subprocess.TimeoutExpired as expired:
        sys.exit(f"demo: {expired}")
    except KeyboardInterrupt:
        print("\ndemo: interrupted; everything was stopped and removed", file=sys.stderr)
        sys.exit(130)
