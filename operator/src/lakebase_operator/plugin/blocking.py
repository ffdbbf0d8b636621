"""Lets the synchronous commands that both platforms share (`backup`, `branch`, `restore`) call the API server."""

import argparse
import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import TypeVar

from lakebase_operator.platform.conversation import Person
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.credentials import find_access
from lakebase_operator.plugin.lakebase import Lakebase

Result = TypeVar("Result")

_POLL_SECONDS = 0.1


@dataclass(frozen=True)
class Session:
    """A lakebase, and the event loop that its calls run in."""

    lakebase: Lakebase
    runner: asyncio.Runner
    namespace_option: str
    """` -n NAMESPACE` if the person has named one: the commands that messages suggest need it, too."""

    def wait(self, call: Coroutine[object, object, Result]) -> Result:
        """Runs a call to its end."""
        return self.runner.run(call)

    def command(self, verb: str, name: str) -> str:
        """Returns the command line for a verb on a lakebase or a branch."""
        return f"kubectl lakebase {verb} {name}{self.namespace_option}"


def with_session(verb: Callable[[Session, Person, argparse.Namespace], None], arguments: argparse.Namespace) -> int:
    """Runs a verb that raises an error unless it succeeds; returns the exit status."""
    access = find_access()

    async def connect() -> Api:
        return Api(access)

    with asyncio.Runner() as runner:
        api = runner.run(connect())
        try:
            lakebase = Lakebase(api, arguments.namespace or access.namespace, arguments.name)
            option = f" -n {arguments.namespace}" if arguments.namespace else ""
            verb(Session(lakebase, runner, option), Person(_POLL_SECONDS), arguments)
        finally:
            runner.run(api.close())
    return 0
