"""A relay before an HTTP server that delays each request and counts it. Unlike `http_proxy.py` it parses nothing, so that it can
carry thousands of requests a second.
"""

import asyncio
import ctypes
import multiprocessing
import socket
from collections.abc import Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

_READ_BYTES = 1 << 20


class Traffic(ctypes.Structure):
    """What has passed a relay, in memory that is shared with it."""

    _fields_ = (("requests", ctypes.c_int64), ("bytes", ctypes.c_int64))
    requests: int
    bytes: int
    """In both directions."""


@dataclass(frozen=True)
class Relay:
    """A running relay."""

    endpoint: str
    traffic: Traffic


@contextmanager
def slow_relay(port: int, delay_seconds: float) -> Generator[Relay]:
    """Runs a relay to a port of this machine during the block, in a process of its own."""
    context = multiprocessing.get_context("spawn")
    traffic = context.RawValue(Traffic)
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
        process = context.Process(target=_serve, args=(listener, port, delay_seconds, traffic), daemon=True)
        process.start()
        try:
            yield Relay(f"http://127.0.0.1:{listener.getsockname()[1]}", traffic)
        finally:
            process.kill()
            process.join()


def _serve(listener: socket.socket, port: int, delay_seconds: float, traffic: Traffic) -> None:
    async def relay(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        to_client.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        from_server, to_server = await asyncio.open_connection("127.0.0.1", port, limit=_READ_BYTES)
        # A client of HTTP/1.1 waits for its answer, so what it sends after an answer is its next request.
        is_answered = True

        async def carry(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            nonlocal is_answered
            # Members are killed at any moment.
            with suppress(ConnectionError):
                while data := await source.read(_READ_BYTES):
                    traffic.bytes += len(data)
                    if source is from_client and is_answered:
                        traffic.requests += 1
                        await asyncio.sleep(delay_seconds)
                    is_answered = source is from_server
                    target.write(data)
                    await target.drain()
            target.close()

        await asyncio.gather(carry(from_client, to_server), carry(from_server, to_client))

    async def accept() -> None:
        await (await asyncio.start_server(relay, sock=listener, limit=_READ_BYTES, backlog=1024)).serve_forever()

    asyncio.run(accept())
