"""All that may happen in a walk. An act takes two numbers that choose its target.

An act that is impossible at its moment does nothing, so every list of acts is a valid walk, also after shrinking.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from random import Random

from control_plane.acceptor import START_LSN
from control_plane.agent import Agent
from control_plane.loop import STORE, Operator
from control_plane.safekeeper import Safekeeper
from control_plane.sizes import AUTOSCALE
from control_plane.world import HOUR_MS, World
from lakebase_operator.api.maintenance import NOW
from lakebase_operator.api.point_in_time import format_time
from lakebase_operator.api.quantities import Lsn, format_lsn
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.branch.lost_page_servers import QUICK_ENDS_MAX
from lakebase_operator.plan.core.quorum import is_majority
from lakebase_operator.plan.model import JobState, RequestKind
from lakebase_operator.plan.operations.sizes.step_types import Size

NAMES = ("a", "b", "c")
SLEEPY = {"sleepAfter": "5s", "replicas": 1}
DEEPLY_SLEEPY = {**SLEEPY, "storageSleepAfter": "5s"}
BACKUP = {"to": {"url": "s3://second/demo"}}


def _pick[Item](items: Sequence[Item], number: int) -> Item | None:
    return items[number % len(items)] if items else None


# ---- operators ----


def _operator(world: World, first: int) -> Operator:
    """One operator's part for one loop; for the lakebase in at least half of the cases."""
    loop = world.host if first & 2 else world.loops[(first >> 2) % len(world.loops)]
    return loop.operators[first & 1]


def _rounds(world: World, first: int, second: int) -> None:
    world.rounds(1 + second % (10 if world.branches or world.status.restore else 6), first & 1)


def _rough_rounds(world: World, first: int, second: int) -> None:
    """Rounds in which each call is delivered, delivered without an answer, delayed, or lost."""
    operator = _operator(world, first)
    fates = Random(second)
    for _ in range(1 + second % 4):
        world.read_status(operator)
        world.read_facts(operator)
        world.decide(operator)
        for call in [call for call in world.calls if call.operator is operator]:
            fate = fates.randrange(8)
            if fate < 5:
                world.deliver(call, answer=fate < 4)
            elif fate == 5:
                world.calls = [other for other in world.calls if other is not call]
        world.tick()


def _part_of_a_round(world: World, first: int, _: int) -> None:
    """The next third of a round, so that anything may happen between the parts."""
    operator = _operator(world, first)
    if operator.observed is not None:
        world.decide(operator)
    elif operator.has_read:
        world.read_facts(operator)
    else:
        world.read_status(operator)


def _deliver(world: World, first: int, second: int) -> None:
    if call := _pick(world.calls, first):
        world.deliver(call, answer=second % 4 != 0)


def _lose(world: World, first: int, _: int) -> None:
    if world.calls:
        del world.calls[first % len(world.calls)]


def _crash_operator(world: World, first: int, _: int) -> None:
    for loop in world.loops:
        loop.operators[first & 1].crash()


def _cut_operator(world: World, first: int, second: int) -> None:
    name = _pick([STORE, *sorted(world.members.by_name)], second)
    for loop in world.loops:
        cut_off = loop.operators[first & 1].cut_off
        cut_off.clear() if first % 3 == 0 or name is None else cut_off.add(name)


def _reset_status(world: World, first: int, second: int) -> None:
    """Empties a status, or puts back a backup: any, a recent one, or one from the middle of a restore or a branch."""
    loop = _operator(world, first).loop
    busy = [it for it in loop.history if it.restore or it.removing or any(not entry.lsn for entry in it.branches)]
    backups = ([], loop.history, loop.history[-8:], busy or loop.history[-8:], busy or loop.history[-4:])[second % 5]
    world.reset_status(loop, _pick(backups, second // 5) or ClusterStatus())


def _time(world: World, first: int, _: int) -> None:
    world.tick(1 + first % 10)


def _long_time(world: World, first: int, _: int) -> None:
    """Time enough for a restore to be given up, for a branch to expire, or for a kept state."""
    world.now += (HOUR_MS // 5, 2 * HOUR_MS, 13 * HOUR_MS, 25 * HOUR_MS)[first % 4]
    world.tick()


def _quiet(world: World, first: int, second: int) -> None:
    """Seconds pass with few rounds, which is what it takes to fall asleep."""
    world.rounds(1 + second % 5, first & 1, ticks=20)


def _night(world: World, first: int, _: int) -> None:
    """Nothing happens until the lakebase sleeps, if it soon does."""
    for _ in range(30 if world.cluster.spec.compute.sleep_after else 0):
        status, is_deep = world.status, world.cluster.spec.compute.storage_sleep_after
        is_over = status.is_without_safekeepers if first & 6 else status.is_storage_asleep
        if not (is_over if is_deep else status.holds("Asleep")):
            world.rounds(1, first & 1, ticks=20)


# ---- people ----


def _moment(world: World, number: int) -> str:
    """A recent position or time; now and then one that is not there."""
    end = world.storage.data[world.storage.list.main].end
    if number % 2:
        return format_lsn(Lsn(max(START_LSN - 1, end + 2 - (number >> 1) % 20)))
    return format_time(world.now + 1_000 * (1 - (number >> 1) % 5) * (1 + (number >> 6) % 8))


def _declare_branch(world: World, first: int, second: int) -> None:
    name, random = NAMES[first % len(NAMES)], Random(second)
    if name in world.branches:
        return
    choices: dict[str, tuple[float, object]] = {
        "parent": (0.4, _pick(sorted(world.branches), first >> 2) or ""),
        "at": (0.2, _moment(world, first >> 2)),
        "expiresAfter": (0.3, "1h"),
        "onCreateSQL": (0.4, ["DELETE FROM secrets"]),
        "pageServers": (0.2, {"shards": 2}),
        "id": (0.15, random.choice(sorted(world.storage.data))),
        "compute": (0.5 if world.has_spares else 0, {"spares": 1}),
    }
    world.declare_branch(name, **{key: value for key, (chance, value) in choices.items() if random.random() < chance})


def _delete_branch(world: World, first: int, second: int) -> None:
    """Deletes a branch, and perhaps declares its name again at once."""
    if name := _pick(sorted(world.branches), first):
        world.delete_branch(name, keeps_members=second % 4 == 1)
        if second % 2:
            _declare_branch(world, NAMES.index(name), second)


def _restore(world: World, first: int, second: int) -> None:
    world.storage.has_subscriptions = first % 5 == 0
    kind = RequestKind.PREVIEW if first % 8 == 0 else RequestKind.RESTORE
    world.ask(kind, _moment(world, second), world.storage.list.main if first % 3 else "")


def _undo(world: World, first: int, second: int) -> None:
    world.ask(RequestKind.UNDO, "" if first % 4 else _pick(sorted(world.storage.data), second) or "")


def _whole_restore(world: World, first: int, second: int) -> None:
    """A restore or an undo, and rounds enough to get it into one of its later phases."""
    (_undo if world.host.status.kept and first % 3 else _restore)(world, first, second)
    for _ in range(10 + second % 30):
        world.round(world.operators[first & 1])
        world.tick()


def _upgrade(world: World, first: int, second: int) -> None:
    """An upgrade, or the undo of the last one, and rounds enough to get it into any of its phases."""
    world.storage.has_subscriptions = first % 3 == 0
    kind, to = (RequestKind.UPGRADE, "18") if world.host.status.postgres_major == 17 else (RequestKind.UNDO, "")
    world.ask(kind, to)
    for _ in range(second % 45):
        world.round(world.operators[first & 1])
        world.tick()


def _rehearse(world: World, first: int, _: int) -> None:
    if (name := NAMES[first % len(NAMES)]) not in world.branches:
        world.declare_branch(name, postgres={"majorVersion": 18})


def _change_primary(world: World, first: int, second: int) -> None:
    agent = _agent(world, first)
    kind = RequestKind.FAILOVER if second % 3 == 0 else RequestKind.SWITCHOVER
    world.ask(kind, agent.name if agent is not None and second % 2 else "")


def _back_up(world: World, first: int, _: int) -> None:
    world.ask(RequestKind.BACKUP if first % 4 else RequestKind.VERIFY)


def _migrate(world: World, first: int, second: int) -> None:
    """A migration begins, stalls, gets to its way back, or ends. The command wakes the lakebase; a restore may follow it."""
    world.host.waiting += 1
    world.rounds(10 if world.status.sleep else 0, first & 1)
    if world.status.holds("Available") and world.status.primary in world.agents:
        step = ("", "", "copying", "following", "keeping the source current")[first % 5]
        world.migrate(step, is_streaming=second % 3 > 0)
        if second % 2:
            _restore(world, first, second >> 1)


def _client(world: World, first: int, _: int) -> None:
    _operator(world, first).loop.waiting += 1


def _sleepy(world: World) -> dict[str, str | int]:
    return DEEPLY_SLEEPY if world.cluster.spec.compute.storage_sleep_after else SLEEPY


def _scaled(world: World) -> dict[str, object]:
    return {"autoscale": AUTOSCALE} if world.cluster.spec.compute.autoscale else {}


def _load(world: World, first: int, second: int) -> None:
    """The primaries get another load: none, some, or more than `autoscale.max`."""
    world.sizes.used = Size((0, 400, 1500, 9000)[first % 4], (0, 3 << 30, 40 << 30)[second % 3])


def _declare(world: World, first: int, second: int) -> None:
    """The user changes counts and settings."""
    counts = {"replicas": first % 4, "spares": (first >> 2) % 3 if world.has_spares else 0, **_scaled(world)}
    world.declare(
        safekeepers={"count": 5 if first % 3 == 0 else 3},
        compute={**(_sleepy(world) if world.cluster.spec.compute.sleep_after else {}), **counts},
        postgres={"parameters": {"max_connections": f"{100 + second % 3}"}},
    )


def _declare_features(world: World, first: int, second: int) -> None:
    """The user switches sleep, poolers and backups on or off."""
    compute = world.cluster.spec.compute
    kept = {"replicas": compute.replicas, "spares": compute.spares, **_scaled(world)}
    world.declare(
        compute={**(_sleepy(world) if first % 4 else {}), **kept},
        pooler={"instances": second % 3} if second % 3 else None,
        backup=BACKUP if second % 4 else None,
    )


def _maintain(world: World, first: int, second: int) -> None:
    """A new image, a new parameter or a requested restart; or another lakebase takes the turn, or gives it back."""
    maintenance = world.maintenance
    if first % 5 < 2 and not world.site.local_proxy:
        maintenance.image = f"engine:{world.draw()}"
    elif first % 5 < 3:
        world.declare(postgres={"parameters": {"max_connections": f"{200 + world.draw() % 10_000}"}})
    elif first % 5 == 3:
        world.ask(RequestKind.RESTART, "" if second % 3 else NOW)
    elif not world.site.local_proxy:
        maintenance.has_turns, maintenance.is_turn_free = True, second % 2 == 0


def _next_hour(world: World, _: int, __: int) -> None:
    """The maintenance window opens or closes."""
    world.now += HOUR_MS - world.now % HOUR_MS
    world.tick()


def _reshard(world: World, first: int, _: int) -> None:
    """The user declares another number of page servers, or takes a change back."""
    world.declare_shards(1 + first % 4)


def _fence_or_pause(world: World, first: int, _: int) -> None:
    world.declare(fenced=first % 5 in (0, 1), paused=first % 5 == 2)


# ---- members ----


def _agent(world: World, first: int) -> Agent | None:
    return _pick([agent for _, agent in sorted(world.agents.items())], first)


def _kill(world: World, first: int, second: int) -> None:
    agent = _agent(world, first)
    if agent is not None and agent.running:
        agent.kill(world.now, lose_disk=second % 4 == 0)


def _kill_primary(world: World, first: int, second: int) -> None:
    for agent in world.agents.values():
        if agent.role.value == "primary" and first % 2 == 0:
            agent.kill(world.now, lose_disk=second % 4 == 0)
        elif agent.role.value == "primary":
            agent.frozen = True


def _freeze(world: World, first: int, _: int) -> None:
    agent = _agent(world, first)
    if agent is not None and agent.running:
        agent.frozen = not agent.frozen


def _leave(world: World, first: int, second: int) -> None:
    agent = _agent(world, first)
    if agent is not None and agent.running:
        agent.leaves_at_ms = world.now + 100 * (second % 20)


def _lose_machine(world: World, first: int, second: int) -> None:
    """Loses a safekeeper's machine or brings it back unchanged; or loses a compute's machine for good."""
    if world.site.local_proxy:
        return  # One machine cannot lose sight of a process.
    safekeeper, agent = _pick(list(world.safekeepers.values()), first), _agent(world, first)
    if second % 2 and safekeeper is not None:
        safekeeper.lost = not safekeeper.lost
    elif agent is not None and agent.running:
        agent.lost = True


def _cordon(world: World, first: int, second: int) -> None:
    """Cordons the node of one compute, or uncordons it; or cordons all nodes."""
    chosen = _agent(world, first)
    for agent in world.agents.values():
        if second % 3 == 0:
            agent.is_cordoned = True
        elif agent is chosen:
            agent.is_cordoned = not agent.is_cordoned


def _fill_node(world: World, first: int, second: int) -> None:
    """The node of the primary or of any compute becomes full, or has room again."""
    if agent := world.agents.get(world.status.primary) if second % 2 else _agent(world, first):
        world.sizes.full ^= {agent.name}


def _cut_agent(world: World, first: int, second: int) -> None:
    agent = _agent(world, first)
    if agent is None:
        return
    for safekeeper in world.safekeepers:
        if second % 3 != 0 or not world.members.links_cut:
            world.members.links_cut.add((agent.name, safekeeper))
        else:
            world.members.links_cut.discard((agent.name, safekeeper))


def _break_successor(world: World, _: int, __: int) -> None:
    restore = world.host.status.restore
    if restore is not None and restore.branch != world.storage.list.main:
        world.members.broken.add(restore.branch)


def _lose_page_servers(world: World, first: int, second: int) -> None:
    for server in world.page_servers.values():
        server.running, server.since_ms = False, world.now
        if first % 2:
            server.disk = ""
        elif second % 2:
            server.quick_ends = QUICK_ENDS_MAX


def _page_server_fault(world: World, first: int, second: int) -> None:
    """One page server crashes, perhaps with the loss of its disk, or an operator stops reaching it."""
    servers = sorted(world.page_servers)
    if not servers:
        return
    server = world.page_servers[servers[first % len(servers)]]
    if second % 3 == 0:
        _operator(world, second // 3).cut_off.add(server.name)
        return
    server.running, server.since_ms = False, world.now
    if second % 3 == 1:
        server.disk = ""


def _store_outage(world: World, first: int, _: int) -> None:
    world.storage.is_away = first % 3 > 0


def _proxy_fault(world: World, first: int, second: int) -> None:
    """A proxy or a pooler is deleted, is cut off from an operator, or begins or ends a long transaction."""
    if not world.proxies:
        return
    name = sorted(world.proxies)[first % len(world.proxies)]
    if second % 3 == 0:
        del world.proxies[name]
    elif second % 3 == 1:
        _operator(world, second // 3).cut_off.add(name)
    else:
        world.proxies[name].has_transaction ^= True


def _job_fault(world: World, first: int, second: int) -> None:
    """A running job fails, or is deleted."""
    jobs = world.jobs.by_name
    job = _pick([job for job in jobs.values() if job.state is JobState.RUNNING], first)
    if job is not None and second % 2:
        jobs[job.name] = replace(job, state=JobState.FAILED, message="the store does not answer")
    elif job is not None:
        del jobs[job.name]


def _safekeeper_fault(world: World, first: int, second: int) -> None:
    """A safekeeper stops, comes back, runs out of space, or loses its logs or its disk."""
    safekeepers = list(world.safekeepers.values())
    chosen = next((it for it in safekeepers if it.disk and not it.running and first % 2), _pick(safekeepers, first))
    if chosen is None or not chosen.disk:
        return
    if second % 8 == 0:
        chosen.is_full = not chosen.is_full
    elif second % 8 < 4 and _may_lose(world, chosen):
        (chosen.lose_logs if second % 8 == 1 else chosen.lose_disk)()
    elif chosen.running:
        chosen.stop()
    elif not chosen.is_stopped:
        chosen.start(world.now)


def _disk_fails(world: World, first: int, second: int) -> None:
    """A disk operation of a safekeeper fails: once, or in every later process too, which makes the disk a loss."""
    chosen = _pick([it for it in world.safekeepers.values() if it.running and not it.is_disk_broken], first)
    if chosen is not None:
        chosen.is_disk_broken = second % 2 == 0 and _may_lose(world, chosen)
        for acceptor in chosen.logs.values():
            acceptor.failed, acceptor.is_disk_broken = True, chosen.is_disk_broken


def _may_lose(world: World, lost: Safekeeper) -> bool:
    """Whether each log, also one that is only granted, has a majority of complete copies without this disk.

    The design promises nothing after larger losses.
    """
    others = [it.disk for it in world.safekeepers.values() if it is not lost and it.logs and not it.is_disk_broken]
    states = [state for loop in world.loops for state in loop.states.values()]
    if any(state.membership and not is_majority(state.membership, others) for state in states):
        return False
    for branch in world.storage.list.branches:
        acceptors = world.members.acceptors(branch.branch)
        newest = max(((it.ballot, it.flush) for it in acceptors), default=None)
        whole = [it.disk for it in acceptors if it.disk in others and not it.failed and (it.ballot, it.flush) == newest]
        if any(it.configuration and not is_majority(it.configuration, whole) for it in acceptors):
            return False
    return True


ACTS: Mapping[str, Callable[[World, int, int], None]] = {
    "time": _time,
    "rounds": _rounds,
    "rough rounds": _rough_rounds,
    "part of a round": _part_of_a_round,
    "deliver": _deliver,
    "lose call": _lose,
    "crash operator": _crash_operator,
    "cut operator": _cut_operator,
    "reset status": _reset_status,
    "long time": _long_time,
    "quiet": _quiet,
    "night": _night,
    "declare branch": _declare_branch,
    "delete branch": _delete_branch,
    "restore": _restore,
    "undo": _undo,
    "whole restore": _whole_restore,
    "upgrade": _upgrade,
    "rehearse": _rehearse,
    "change primary": _change_primary,
    "back up": _back_up,
    "migrate": _migrate,
    "client": _client,
    "load": _load,
    "declare": _declare,
    "declare features": _declare_features,
    "maintain": _maintain,
    "next hour": _next_hour,
    "reshard": _reshard,
    "fence or pause": _fence_or_pause,
    "kill": _kill,
    "kill primary": _kill_primary,
    "freeze": _freeze,
    "leave": _leave,
    "lose machine": _lose_machine,
    "cordon": _cordon,
    "fill node": _fill_node,
    "cut agent": _cut_agent,
    "break successor": _break_successor,
    "lose page servers": _lose_page_servers,
    "page server fault": _page_server_fault,
    "store outage": _store_outage,
    "proxy fault": _proxy_fault,
    "job fault": _job_fault,
    "safekeeper fault": _safekeeper_fault,
    "disk fails": _disk_fails,
}
