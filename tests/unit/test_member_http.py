"""The connections to a member: when they are kept, when a request is sent again, and which answers are refused."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from lakebase_operator.api.call_problem import CallProblem
from lakebase_operator.platform import CallFailed
from lakebase_operator.platform.member_http import MemberHttp
from lakebase_testing.self_signed import NAME, credentials

GOOD = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
HANG_UP = b""
HALF = GOOD[:-1]


def serve(directory: Path, answers: list[bytes], use: Callable[[MemberHttp], Awaitable[None]]) -> list[list[str]]:
    """Gives these answers in turn; returns the first line of each request, by connection."""
    found = credentials(directory, "compute")
    heard: list[list[str]] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        lines: list[str] = []
        heard.append(lines)
        with suppress(OSError, EOFError):
            while True:
                lines.append((await reader.readuntil(b"\r\n\r\n")).decode().partition(" HTTP/1.1\r\n")[0])
                if (said := answers.pop(0)) == HANG_UP:
                    break
                writer.write(said)
        writer.transport.abort()

    async def whole() -> None:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(found.certificate, found.key)
        async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=context) as server:
            client = MemberHttp(found.context(), f"127.0.0.1:{server.sockets[0].getsockname()[1]}", "compute", NAME)
            try:
                await use(client)
            finally:
                await client.close()

    asyncio.run(whole())
    return heard


def test_a_get_is_sent_again_if_a_kept_connection_ends(tmp_path: Path) -> None:
    """A member may close an idle connection just as a poll is sent, which must not count as its silence."""

    async def use(client: MemberHttp) -> None:
        for path in ("/a", "/b"):
            assert await client.request("GET", path, b"", 2) == (200, b"{}")

    assert serve(tmp_path, [GOOD, HANG_UP, GOOD], use) == [["GET /a", "GET /b"], ["GET /b"]]


def test_a_post_is_never_sent_again(tmp_path: Path) -> None:
    """The request may have taken effect, and the planner must hear that its outcome is unknown."""

    async def use(client: MemberHttp) -> None:
        await client.request("GET", "/a", b"", 2)
        with pytest.raises(CallFailed) as failed:
            await client.request("POST", "/b", b"", 2)
        assert failed.value.problem is CallProblem.OTHER

    assert serve(tmp_path, [GOOD, HANG_UP], use) == [["GET /a", "POST /b"]]


def test_connection_of_a_cancelled_request_is_not_used_again(tmp_path: Path) -> None:
    """The late answer would pass for a fresh one, on which the planner's proofs depend."""

    async def use(client: MemberHttp) -> None:
        await client.request("GET", "/a", b"", 2)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(client.request("GET", "/late", b"", 2), 0.2)
        assert await client.request("GET", "/b", b"", 2) == (200, b"{}")

    assert serve(tmp_path, [GOOD, HALF, GOOD], use) == [["GET /a", "GET /late"], ["GET /b"]]


def test_a_path_cannot_add_a_header(tmp_path: Path) -> None:
    """Paths have the UUIDs of branches, which come from statuses and manifests."""

    async def use(client: MemberHttp) -> None:
        await client.request("GET", "/a\r\nb: c?d=%2F", b"", 2)

    assert serve(tmp_path, [GOOD], use) == [["GET /a%0D%0Ab%3A%20c?d=%2F"]]


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n", "with a Content-Length"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", "with a Content-Length"),
        (b"SSH-2.0\r\n\r\n", "not HTTP/1.1"),
        (b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * 10_000, "headers have more than 16384 bytes"),
    ],
    ids=["chunked", "negative length", "other protocol", "endless headers"],
)
def test_answer_without_a_known_length_is_refused(tmp_path: Path, answer: bytes, text: str) -> None:
    """Users choose the image that answers, and must not exhaust the operator's memory."""

    async def use(client: MemberHttp) -> None:
        with pytest.raises(CallFailed, match=text):
            await client.request("GET", "/a", b"", 2)

    serve(tmp_path, [answer], use)
