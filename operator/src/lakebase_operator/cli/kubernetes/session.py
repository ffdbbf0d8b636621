"""One command's connection to the API server."""

import asyncio
from collections.abc import Coroutine, Generator
from contextlib import contextmanager
from dataclasses import dataclass

from lakebase_operator.cli.person import Person
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.kubeconfig import NoApiServer, find_access
from lakebase_operator.resources.kubernetes.meta import Object
from lakebase_operator.user_messages import CommandFailed

_POLL_SECONDS = 0.1


@dataclass(frozen=True)
class Session:
    """A client, and the event loop that its calls run in."""

    api: Api
    runner: asyncio.Runner
    person: Person
    namespace: str
    namespace_option: str
    """` -n NAMESPACE` if the person has named one: the commands that messages suggest need it, too."""

    def wait[Result](self, call: Coroutine[object, object, Result]) -> Result:
        """Runs a call to its end."""
        return self.runner.run(call)

    def get(self, kind: str, name: str) -> Object | None:
        """Returns an object of the namespace."""
        return self.wait(self.api.get(kind, self.namespace, name))

    def command(self, verb: str, name: str) -> str:
        """Returns the command line for a verb on a lakebase or a branch."""
        return f"kubectl lakebase {verb} {name}{self.namespace_option}"


@contextmanager
def connected(namespace: str | None) -> Generator[Session]:
    """Connects as the kubeconfig says. Raises: CommandFailed, also for a failed call within the block."""

    async def connect() -> Api:
        return Api(access)

    try:
        access = find_access()
        with asyncio.Runner() as runner:
            api, option = runner.run(connect()), f" -n {namespace}" if namespace else ""
            try:
                yield Session(api, runner, Person(_POLL_SECONDS), namespace or access.namespace, option)
            finally:
                runner.run(api.close())
    except (NoApiServer, ApiFailed) as error:
        is_silent = isinstance(error, ApiFailed) and error.status == 0
        advice = (
            ": check that the Kubernetes cluster shown by `kubectl config current-context` is running and reachable"
            if is_silent
            else ""
        )
        raise CommandFailed(f"{error}{advice}") from error
