"""One command's connection to the API server."""

import asyncio
from collections.abc import Coroutine, Generator
from contextlib import contextmanager
from dataclasses import dataclass

from lakebase_operator.cli.kubernetes.kubectl import use_context
from lakebase_operator.cli.person import Person
from lakebase_operator.command_lines import PLUGIN, Commands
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
    context: str
    """The kubeconfig's context, if it has several."""

    def wait[Result](self, call: Coroutine[object, object, Result]) -> Result:
        """Runs a call to its end."""
        return self.runner.run(call)

    def get(self, kind: str, name: str) -> Object | None:
        """Returns an object of the namespace."""
        return self.wait(self.api.get(kind, self.namespace, name))

    def commands(self, name: str) -> Commands:
        """Returns the command lines for a lakebase or a branch."""
        return Commands(PLUGIN, name, namespace=self.namespace, context=self.context)


@contextmanager
def connected(namespace: str | None, context: str | None = None) -> Generator[Session]:
    """Connects as the kubeconfig says. Raises: CommandFailed, also for a failed call within the block."""

    async def connect() -> Api:
        return Api(access)

    try:
        access = find_access(context)
        use_context(context)
        with asyncio.Runner() as runner:
            api = runner.run(connect())
            session = Session(api, runner, Person(_POLL_SECONDS), namespace or access.namespace, access.context_name)
            try:
                yield session
            except CommandFailed as error:
                # It may quote the operator.
                error.args = (session.commands("").with_context(str(error)),)
                raise
            finally:
                runner.run(api.close())
    except (NoApiServer, ApiFailed) as error:
        is_silent = isinstance(error, ApiFailed) and error.status == 0
        which = f"of the context {context}" if context else "shown by `kubectl config current-context`"
        advice = f": check that the Kubernetes cluster {which} is running and reachable" if is_silent else ""
        raise CommandFailed(f"{error}{advice}") from error
