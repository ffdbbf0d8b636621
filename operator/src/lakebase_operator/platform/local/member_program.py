"""Puts this installation's programs in the place of those that a role's record names for its image."""

import sys
from dataclasses import replace

from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.members import WantedMember
from lakebase_operator.proxy.find_pgbouncer import VARIABLE
from lakebase_operator.resources.roles import ENGINE, ROLES
from lakebase_operator.resources.site import Role

_IN_PYTHON = {"python3": [sys.executable], "lakebase-operator": [sys.executable, "-m", "lakebase_operator"]}


def with_program(directory: Directory, member: WantedMember, role: Role, engine: str, config: str) -> WantedMember:
    """Returns the member with its command, and a pooler with the PgBouncer that the last `up` found. engine, config: paths."""
    program, *words = ROLES[role].program
    own = [engine] if program == ENGINE else _IN_PYTHON[program]
    environment = {VARIABLE: directory.settings().pgbouncer} if role is Role.POOLER else member.environment
    command = [*directory.where(member.name).wrapper, *own, *words, "--config", config]
    return replace(member, command=command, environment=environment)
