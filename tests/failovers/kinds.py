"""The ways to lose a writer, or to change it on purpose. Each one continues at its end what it froze or held."""

import random
import signal
import time
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

from chaos.checks import Checks
from failovers.clients import DirectSession
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.platform.local import procfs
from lakebase_testing.environment import SAVES_CPU
from lakebase_testing.local import LocalLakebase
from lakebase_testing.postgres import parse_lsn
from lakebase_testing.waiting import hold, wait_for

# A command that requests a change of the writer waits until the change has finished.
_REQUEST_SECONDS = 130
# How long a frozen writer stays frozen after its replacement: above and below its read lease of 1.5 s about equally often.
_FROZEN_SECONDS = (0.5, 3.0)
# How long a page server stays down: less than the 10 s after which the operator replaces it.
_AWAY_SECONDS = (0.2, 3.0)
# The rows of a bulk load, and the bytes that it has written when its primary is killed: page servers and replicas lag by then.
_LOAD_ROWS = 1_000_000
_LOADED_BYTES = (50 if SAVES_CPU else 200) << 20
# The pause between two commits of a session with a primary that works until its replacement. Without it, the session would take
# processor time from the change, whose duration is measured (P13-planned).
_THINKING_SECONDS = 0.005


@dataclass(frozen=True)
class Scene:
    """The lakebase, and the helpers that a kind of change may use."""

    lakebase: LocalLakebase
    checks: Checks
    source: random.Random
    # The status before the writer is lost.
    status: ClusterStatus
    # The primary's own port, not that of the local proxy.
    primary_dsn: str
    # Returns an unused id.
    fresh_id: Callable[[], int]
    # Records an id that was acknowledged to a client other than the inserters.
    acknowledged: Callable[[int], None]

    @property
    def primary(self) -> str:
        """The name of the writer that will be lost or changed."""
        return self.status.primary


@dataclass(frozen=True)
class Strike:
    """The start of a change: which process was hit, and when."""

    what: str
    at: float
    """CLOCK_MONOTONIC in seconds, right before the change."""


Way = Callable[[Scene], AbstractContextManager[Strike]]


@dataclass(frozen=True)
class Kind:
    """A way to change the writer, and what the run expects from it."""

    way: Way
    planned: bool = False
    changes: bool = True
    """Whether another compute must become the writer. If not, the same one may continue in another attempt of its term."""


def tree(process: procfs.Process) -> list[procfs.Process]:
    """Returns a process and all its descendants, parents first."""
    return [process, *procfs.descendants(process.pid)]


def kill_tree(scene: Scene, member: str) -> float:
    """Kills agent and PostgreSQL in random order; returns the time of the first kill."""
    victims = tree(scene.lakebase.process(member))
    scene.source.shuffle(victims)
    at = time.monotonic()
    for victim in victims:
        procfs.send(victim, signal.SIGKILL)
    return at


@contextmanager
def killed(scene: Scene) -> Generator[Strike]:
    """Kills all processes of the primary."""
    yield Strike(scene.primary, kill_tree(scene, scene.primary))


@contextmanager
def killed_in_a_load(scene: Scene) -> Generator[Strike]:
    """Kills all processes of the primary while it writes a gigabyte in one transaction, which is lost."""
    agent = scene.lakebase.admin(scene.primary)

    def committed() -> int:
        return parse_lsn(str(agent.get("/v1/status")["commit_lsn"]))

    begun = committed()
    load = f"create table bulk as select repeat('x', 1000) from generate_series(1, {_LOAD_ROWS})"
    with DirectSession(scene.primary_dsn, load):
        # With a megabyte of shared buffers on busy cores, the load writes only 2 MiB/s.
        wait_for("a part of the load", lambda: committed() - begun > _LOADED_BYTES, timeout_seconds=300)
        at = kill_tree(scene, scene.primary)
    yield Strike(f"{scene.primary} within a bulk load", at)


@contextmanager
def agent_killed(scene: Scene) -> Generator[Strike]:
    """Kills the agent alone: PostgreSQL must not outlive it."""
    postgres = scene.lakebase.postgres(scene.primary)
    at = time.monotonic()
    scene.lakebase.kill(scene.primary)
    yield Strike(f"{scene.primary} with {len(postgres)} processes of PostgreSQL", at)
    wait_for("PostgreSQL to die with its agent", lambda: not any(procfs.is_alive(each) for each in postgres))


@contextmanager
def postgres_killed(scene: Scene) -> Generator[Strike]:
    """Kills the postmaster: the agent starts PostgreSQL again in the next attempt of the term, or a replica takes over."""
    postmaster = scene.lakebase.postmaster(scene.primary)
    at = time.monotonic()
    assert procfs.send(postmaster, signal.SIGKILL), "the postmaster had ended before"
    yield Strike(f"process {postmaster.pid} of {scene.primary}", at)


@contextmanager
def frozen(scene: Scene) -> Generator[Strike]:
    """Freezes the primary and thaws it after the change: it must not answer any client any more, not even one with an open
    session.
    """
    with (
        _writing(scene) as writer,
        DirectSession(scene.primary_dsn, "select count(*) from pg_class") as reader,
    ):
        wait_for("answers to a direct reader", lambda: len(reader.answers) > 3)
        at = time.monotonic()
        stopped = _freeze(scene.lakebase.process(scene.primary))
        try:
            yield Strike(f"{scene.primary}, {len(stopped)} processes", at)
            hold(scene.source.uniform(*_FROZEN_SECONDS))
        finally:
            thawed_at = time.monotonic()
            # Thaws children first: PostgreSQL may run for a moment while its agent is still frozen.
            for process in reversed(stopped):
                procfs.send(process, signal.SIGCONT)
        for session in (writer, reader):
            session.wait_error()
    late = [moment for session in (writer, reader) for moment, _ in session.answers if moment >= thawed_at]
    scene.checks.equal("answers of the writer that was frozen after its thaw", len(late), 0)


@contextmanager
def _writing(scene: Scene, thinking_seconds: float = 0) -> Generator[DirectSession]:
    """A client of the primary's own port that writes until it gets an error, which must come; its acknowledged rows must stay."""
    insert = "insert into acknowledged values (%s, 'direct')"
    with DirectSession(scene.primary_dsn, insert, lambda: (scene.fresh_id(),), thinking_seconds) as writer:
        wait_for("answers to a direct writer", lambda: len(writer.answers) > 3)
        yield writer
    for _, arguments in writer.answers:
        scene.acknowledged(*arguments)


def _freeze(process: procfs.Process) -> list[procfs.Process]:
    """Sends SIGSTOP to a process and all its descendants; returns them."""
    stopped: list[procfs.Process] = []
    # Processes may have started children before they stopped.
    while fresh := [each for each in tree(process) if each not in stopped]:
        stopped += fresh
        for each in fresh:
            procfs.send(each, signal.SIGSTOP)
    return stopped


@contextmanager
def switchover(scene: Scene) -> Generator[Strike]:
    """Makes a random replica the primary."""
    target = scene.source.choice([grant.name for grant in scene.status.computes if grant.name != scene.primary])
    with _writing(scene, _THINKING_SECONDS):
        at = time.monotonic()
        scene.lakebase.command("switchover", "--to", target, timeout_seconds=_REQUEST_SECONDS)
    primary = scene.lakebase.status().primary
    scene.checks.equal("primary after a switchover", primary, target)
    yield Strike(f"{scene.primary} to {target}", at)


@contextmanager
def forced(scene: Scene) -> Generator[Strike]:
    """Forces a failover of a healthy primary."""
    with _writing(scene, _THINKING_SECONDS):
        at = time.monotonic()
        scene.lakebase.command("failover", "--force", timeout_seconds=_REQUEST_SECONDS)
    yield Strike(scene.primary, at)


@contextmanager
def without_a_safekeeper(scene: Scene) -> Generator[Strike]:
    """Kills the primary while a safekeeper is dead, which stays down until the change is over."""
    safekeeper = scene.source.choice(scene.status.safekeepers).name
    with _dead(scene, safekeeper):
        yield Strike(f"{scene.primary}, {safekeeper} is dead", kill_tree(scene, scene.primary))


@contextmanager
def without_a_page_server(scene: Scene) -> Generator[Strike]:
    """Kills the primary while a page server is dead; the page server comes back during the change or after it."""
    names = [
        name
        for name in scene.lakebase.directory.supervisor.member_states()
        if name.startswith(f"{_cluster(scene)}-ps-")
    ]
    page_server = scene.source.choice(sorted(names))
    away = scene.source.uniform(*_AWAY_SECONDS)
    with _dead(scene, page_server):
        strike = Strike(
            f"{scene.primary}, {page_server} is dead for another {away:.1f} s", kill_tree(scene, scene.primary)
        )
        hold(away)
    yield strike


def _cluster(scene: Scene) -> str:
    return scene.primary.rpartition("-")[0]


@contextmanager
def _dead(scene: Scene, member: str) -> Generator[None]:
    """Kills a member, and keeps the supervisor from starting it until the end of the block."""
    files = scene.lakebase.directory.supervisor
    files.hold(member)
    try:
        process = scene.lakebase.kill(member)
        wait_for(f"{member} to be dead", lambda: not procfs.is_alive(process))
        yield
    finally:
        files.release(member)


KINDS = {
    "primary killed": Kind(killed),
    "killed within a load": Kind(killed_in_a_load),
    "agent killed": Kind(agent_killed),
    "PostgreSQL killed": Kind(postgres_killed, changes=False),
    "primary frozen": Kind(frozen),
    "without a safekeeper": Kind(without_a_safekeeper),
    "without a page server": Kind(without_a_page_server),
    "switchover": Kind(switchover, planned=True),
    "forced": Kind(forced, planned=True),
}


def schedule(count: int, source: random.Random) -> list[str]:
    """Returns the kinds of `count` changes in their order: each kind comes once before any comes a second time."""
    kinds: list[str] = []
    while len(kinds) < count:
        kinds += source.sample(sorted(KINDS), len(KINDS))
    return kinds[:count]
