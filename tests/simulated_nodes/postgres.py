"""Port 5432 of every simulated compute: terminates TLS with the pod's certificate and forwards to one shared PostgreSQL."""

import asyncio
import contextlib
import struct

from simulated_nodes.network import destination
from simulated_nodes.nodes import Nodes

_SSL_REQUEST = 80877103
_CHUNK_BYTES = 1 << 16


class Postgres:
    """The proxy that listens on port 5432 of all pod addresses."""

    def __init__(self, nodes: Nodes, port: int) -> None:
        """port: the loopback port of the real PostgreSQL."""
        self._nodes = nodes
        self._port = port

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Handles one connection."""
        try:
            _, code = struct.unpack("!II", await reader.readexactly(8))
            if code != _SSL_REQUEST:
                # No TLS request: this is the operator's probe of the read-write endpoint, which needs only an
                # authentication message.
                writer.write(b"R" + struct.pack("!II", 8, 0))
                return
            container = self._nodes.at.get(destination(writer.get_extra_info("sockname")))
            if container is None:
                return
            writer.write(b"S")
            await writer.start_tls(container.certificate)
            to_reader, to_writer = await asyncio.open_connection("127.0.0.1", self._port)
            try:
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(_pass(reader, to_writer))
                    tasks.create_task(_pass(to_reader, writer))
            finally:
                # `_pass` also closes the connection, but not if its task is cancelled before starting.
                await _close(to_writer)
        except OSError, EOFError:
            pass  # The client has disconnected and needs no answer.
        finally:
            await _close(writer)


async def _pass(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
    try:
        while data := await source.read(_CHUNK_BYTES):
            target.write(data)
            await target.drain()
    finally:
        await _close(target)


async def _close(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with contextlib.suppress(OSError):
        await writer.wait_closed()
