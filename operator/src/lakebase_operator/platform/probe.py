"""Checks that an endpoint reaches a running PostgreSQL: sends a startup packet, reads the first reply and disconnects.

Needs no password and leaves no line in PostgreSQL's log, like psql when it disconnects to prompt for a password. Error 57P03,
from the local proxy or from a PostgreSQL that is still starting, counts as a failure.
"""

import asyncio
import contextlib
import struct

from lakebase_operator.api.call_problem import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.proxy.startup_packet import PROBE

PROBE_SECONDS = 1.0
_CANNOT_CONNECT_NOW = "57P03"
_MESSAGE_BYTES_MAX = 4096


async def probe(host: str, port: int) -> bool:
    """Returns True if PostgreSQL gets as far as authentication.

    Raises: CallFailed otherwise.
    """
    writer: asyncio.StreamWriter | None = None
    try:
        async with asyncio.timeout(PROBE_SECONDS):
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(PROBE)
            kind = await reader.readexactly(1)
            length = struct.unpack("!I", await reader.readexactly(4))[0]
            message = await reader.readexactly(max(0, min(length - 4, _MESSAGE_BYTES_MAX)))
    except TimeoutError:
        raise CallFailed(CallProblem.TIMEOUT, f"no answer within {PROBE_SECONDS:g} s") from None
    except ConnectionRefusedError as error:
        raise CallFailed(CallProblem.REFUSED, str(error)) from error
    except (OSError, EOFError) as error:
        raise CallFailed(CallProblem.OTHER, f"the connection ended: {error}") from error
    finally:
        if writer is not None:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
    fields = {part[:1]: part[1:].decode(errors="replace") for part in message.split(b"\0") if part}
    if kind == b"E" and fields.get(b"C") == _CANNOT_CONNECT_NOW:
        raise CallFailed(CallProblem.OTHER, fields.get(b"M", "no reason was given"))
    return True
