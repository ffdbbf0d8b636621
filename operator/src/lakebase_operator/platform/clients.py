"""A cache of clients for the members' admin ports, rebuilt when an address or the operator's certificate changes."""

import asyncio
import ssl
from collections.abc import Container
from typing import Protocol

from lakebase_operator.admin_clients import (
    AdminClient,
    ComputeAgent,
    PageServer,
    Proxy,
    Reporting,
    Safekeeper,
)
from lakebase_operator.plan.reports import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.admin_access import AdminAddress, Credentials
from lakebase_operator.resources.roles import ROLES, StatusReport
from lakebase_operator.resources.site import Role

_KINDS = {
    Role.SAFEKEEPER: Safekeeper,
    Role.PAGE_SERVER: PageServer,
    Role.COMPUTE: ComputeAgent,
    Role.POOLER: Proxy,
    Role.PROXY: Proxy,
    Role.LAKE_REPLICA: ComputeAgent,
}


class AddressBook(Protocol):
    """The addresses and credentials that a platform supplies for the clients."""

    def admin(self, name: str, role: Role) -> AdminAddress:
        """Returns a member's admin address. Raises: CallFailed if the address is unknown or the member cannot answer."""
        ...

    def postgres(self, compute: str) -> tuple[str, int]:
        """Returns the host and port at which a proxy reaches a compute's PostgreSQL. Raises: CallFailed if it has none."""
        ...

    def superuser_at(self, compute: str) -> str:
        """Returns libpq's connection string of the operator's superuser at a compute, without a database. Raises: CallFailed."""
        ...

    def credentials(self) -> Credentials | None:
        """The operator's certificate, None where there is none yet."""
        ...


class Clients:
    """The admin clients of one lakebase."""

    def __init__(self, address_book: AddressBook, shared: Clients | None = None) -> None:
        """shared: has the clients of the safekeepers and the proxy, if those are another owner's."""
        self._shared = shared
        self.address_book = address_book
        self._certificate_mtime_ns: int | None = None
        # One for all clients: each takes 25 KB.
        self._context: ssl.SSLContext | None = None
        self._clients: dict[str, tuple[AdminAddress, AdminClient]] = {}
        self._closing: set[asyncio.Task[None]] = set()

    def safekeeper(self, name: str) -> Safekeeper:
        """Returns the client of a safekeeper. Raises: CallFailed while there is no certificate."""
        return self._shared.safekeeper(name) if self._shared else self._client(name, Role.SAFEKEEPER, Safekeeper)

    def page_server(self, name: str) -> PageServer:
        """Returns the client of a page server. Raises: CallFailed while there is no certificate."""
        return self._client(name, Role.PAGE_SERVER, PageServer)

    def compute(self, name: str) -> ComputeAgent:
        """Returns the client of an agent. Raises: CallFailed while there is no certificate."""
        return self._client(name, Role.COMPUTE, ComputeAgent)

    def proxy(self, name: str) -> Proxy:
        """Returns the client of a proxy or a pooler. Raises: CallFailed while there is no certificate."""
        # Both have the same admin port.
        return self._client(name, Role.POOLER, Proxy)

    def shared_proxy(self, name: str) -> Proxy:
        """Returns the client of the lakebase's proxy, for a branch. Raises: CallFailed while there is no certificate."""
        return (self._shared or self).proxy(name)

    async def report(self, name: str, role: Role) -> StatusReport:
        """Asks a member for the report that the record of its role names. Raises: CallFailed."""
        kind = ROLES[role].report
        assert kind is not None, f"a {role} has a client of its own"
        return await self._client(name, role, Reporting).status(kind)

    async def check(self, name: str, role: Role) -> None:
        """Asks any member for its status. Raises: CallFailed unless it answers, with a certificate that is trusted."""
        await (self._client(name, role, _KINDS[role]).status() if role in _KINDS else self.report(name, role))

    async def ask_history(self, name: str, questions: list[dict[str, object]]) -> list[dict[str, object]]:
        """Asks a page server about the history. Raises: CallFailed."""
        return await self.page_server(name).ask_history(questions)

    def keep_only(self, members: Container[str]) -> None:
        """Closes the clients of members that are gone. Page servers' names are never reused, so those would pile up."""
        for name in [name for name in self._clients if name not in members]:
            self._close(self._clients.pop(name)[1])

    async def close(self) -> None:
        """Closes all connections."""
        self.keep_only(())
        if self._closing:
            await asyncio.wait(self._closing)

    def _client[AnyClient: AdminClient](self, name: str, role: Role, kind: type[AnyClient]) -> AnyClient:
        credentials = self._current()
        address = self.address_book.admin(name, role)
        known = self._clients.get(name)
        if known is not None:
            if known[0] == address and isinstance(known[1], kind):
                return known[1]
            self._close(known[1])
        try:
            self._context = self._context or credentials.context()
        except (OSError, ssl.SSLError) as error:
            raise CallFailed(CallProblem.TLS, f"{credentials.certificate}: {error}") from error
        client = kind(self._context, address.address, name, address.server_name, ROLES[role].certificate)
        self._clients[name] = (address, client)
        return client

    def _current(self) -> Credentials:
        """Returns the current credentials, and drops all clients if the certificate file has changed."""
        credentials = self.address_book.credentials()
        if credentials is None:
            raise CallFailed(CallProblem.TLS, "there is no certificate of the operator yet")
        try:
            mtime_ns = credentials.certificate.stat().st_mtime_ns
        except OSError as error:
            raise CallFailed(CallProblem.TLS, f"{credentials.certificate}: {error}") from error
        if self._certificate_mtime_ns != mtime_ns:
            self._certificate_mtime_ns, self._context = mtime_ns, None
            self.keep_only(())
        return credentials

    def _close(self, client: AdminClient) -> None:
        closing = asyncio.ensure_future(client.close())
        self._closing.add(closing)
        closing.add_done_callback(self._closing.discard)
