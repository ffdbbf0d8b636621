"""Starts and checks the background processes of `up`: the supervisor, the operator and the local proxy."""

import os
import time
from dataclasses import replace

from lakebase_operator.addresses import join_address
from lakebase_operator.platform.local import procfs
from lakebase_operator.platform.local.background import own_command, spawn_supervisor
from lakebase_operator.platform.local.directory import (
    LOCAL_PROXY,
    OPERATOR,
    UI,
    Directory,
    MemberNote,
)
from lakebase_operator.platform.local.engine import Engine, NotReady
from lakebase_operator.platform.local.files import last_line
from lakebase_operator.platform.local.interrupts import held
from lakebase_operator.platform.local.member_program import with_program
from lakebase_operator.platform.local.members import MemberState, Phase, WantedMember
from lakebase_operator.platform.local.operator_version import operator_revision
from lakebase_operator.platform.local.running import is_stopped, left_behind
from lakebase_operator.platform.local.supervisor import last_ending, running_supervisor
from lakebase_operator.platform.page_token import page_token
from lakebase_operator.resources.roles import ENGINE, ROLES
from lakebase_operator.ui.routes_and_headers import PATH

_UI_OPTION = "--ui"
_SUPERVISOR = "the background process that supervises the lakebase"
_POLL_SECONDS = 0.05
_START_SECONDS = 30.0
# `up` gives up once the operator or the local proxy has exited after this many starts.
_STARTS_MAX = 3


def use_engine(directory: Directory, engine: Engine) -> None:
    """Makes the members of a stopped lakebase start with this engine. A running lakebase is left alone.

    The supervisor starts members with their stored commands, and the operator replaces a command only with the configuration.
    """
    if not is_stopped(directory):
        return
    files = directory.supervisor
    for name, member in files.wanted_members().items():
        note = MemberNote.read(directory.member(name))
        if note is not None and ROLES[note.role].program[0] != ENGINE:
            files.want(with_program(directory, member, note.role, engine.lakebase, member.command[-1]))
        elif name not in (OPERATOR, LOCAL_PROXY):
            # `with_program` puts the command together.
            *wrapper, _, role, option, file = member.command
            files.want(replace(member, command=[*wrapper, engine.lakebase, role, option, file]))


def start_daemons(directory: Directory, ui: bool | None) -> None:
    """Starts the supervisor, the operator and the local proxy, unless they already run as wanted."""
    files = directory.supervisor
    # Defer Ctrl-C: the clean-up would miss a supervisor that has started but not yet registered.
    with held():
        earlier = last_ending(files)
        if running_supervisor(files) is None:
            spawn_supervisor(directory)
        deadline = time.monotonic() + _START_SECONDS
        while running_supervisor(files) is None:
            if (ending := last_ending(files)) is not None and ending != earlier and ending.error:
                raise NotReady(f"{_SUPERVISOR} has failed: {ending.error}")
            if time.monotonic() > deadline:
                raise NotReady(f"{_SUPERVISOR} did not start: {last_line(directory.logs / 'supervisor.log')}")
            time.sleep(_POLL_SECONDS)
    has_ui = serves_ui(directory) if ui is None else ui
    operate = own_command(directory, "operate", *([_UI_OPTION] if has_ui else []))
    for order, (name, command) in enumerate(((OPERATOR, operate), (LOCAL_PROXY, own_command(directory, "forward")))):
        wanted = files.wanted_member(name)
        member = WantedMember(
            name=name,
            command=command,
            directory=os.fspath(directory.root),
            log=os.fspath(directory.logs / f"{name}.log"),
            incarnation=1 if wanted is None else wanted.incarnation + (wanted.command != command),
            revision=operator_revision(),
            restart=True,
            stop_order=order,
            has_backup_keys=name == OPERATOR,
            has_lakehouse_keys=name == OPERATOR,
        )
        files.want(member)


def serves_ui(directory: Directory) -> bool:
    """Whether the operator was started with `--ui`."""
    wanted = directory.supervisor.wanted_member(OPERATOR)
    return wanted is not None and _UI_OPTION in wanted.command


def ui_address(directory: Directory) -> str:
    """Returns the web page's address with its token; empty if the page is off. Raises: OSError."""
    if not serves_ui(directory):
        return ""
    return (
        f"http://{join_address(directory.loopback, directory.ports.choose([UI])[0])}{PATH}?token={ui_token(directory)}"
    )


def ui_token(directory: Directory) -> str:
    """Returns the token of the web page. Raises: OSError."""
    return page_token(directory.supervisor.lock.parent)


def daemons_run(directory: Directory) -> bool:
    """Whether the operator and the local proxy both run. A lakebase serves without its operator, but does not heal.

    Checks the processes too, because a killed supervisor's report stays until the next supervisor replaces it.
    """
    return all(
        state is not None
        and state.phase is Phase.RUNNING
        and state.pid is not None
        and state.start_ticks is not None
        and procfs.is_alive(procfs.Process(state.pid, state.start_ticks))
        for state in _daemon_states(directory).values()
    )


def daemon_starts(directory: Directory) -> dict[str, int]:
    """Returns how often the supervisor has started the wanted incarnations of the operator and the local proxy."""
    return {name: 0 if state is None else state.starts for name, state in _daemon_states(directory).items()}


def check_supervisor(directory: Directory) -> None:
    """Raises: NotReady if the supervisor has failed, or if no process of the lakebase is left."""
    ending, log = last_ending(directory.supervisor), directory.logs / "supervisor.log"
    if ending is not None and ending.error:
        raise NotReady(f"{_SUPERVISOR} has failed: {ending.error} ({log})")
    # A killed supervisor alone is no error: the operator starts another.
    if ending is None or left_behind(directory.supervisor):
        return
    if ending.was_stopped:
        raise NotReady("the lakebase was stopped by another command")
    raise NotReady(f"the lakebase's processes were killed, perhaps for lack of memory: start it with {directory.up}")


def check_daemons(directory: Directory, before: dict[str, int]) -> None:
    """Checks that neither the operator nor the local proxy is crash-looping. before: earlier counts from `daemon_starts`.

    Raises: NotReady.
    """
    for name, state in _daemon_states(directory).items():
        if state is not None and state.phase is Phase.ENDED and state.starts - before[name] >= _STARTS_MAX:
            log = directory.logs / f"{name}.log"
            what = "proxy" if name == LOCAL_PROXY else name
            raise NotReady(f"the {what} keeps exiting: {state.error or last_line(log)} ({log})")


def _daemon_states(directory: Directory) -> dict[str, MemberState | None]:
    """Returns the supervisor's state of the operator and the local proxy; None until the wanted incarnation has started."""
    files = directory.supervisor
    states = {name: (files.state(name), files.wanted_member(name)) for name in (OPERATOR, LOCAL_PROXY)}
    return {
        name: None if state and wanted and state.incarnation != wanted.incarnation else state
        for name, (state, wanted) in states.items()
    }
