"""The operator's admin API client must withstand hostile answers, because users choose the image that answers."""

import asyncio
import gc
import gzip
import json
import ssl
import subprocess
from asyncio.sslproto import SSLProtocol
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from pydantic import ValidationError

from lakebase_operator.admin_clients import AdminClient, ComputeAgent, PageServer, Safekeeper
from lakebase_operator.api.quantities import NO_LSN, Lsn
from lakebase_operator.plan.model import DemoteReply
from lakebase_operator.plan.operations.failover.step_types import LogEnd
from lakebase_operator.plan.reports import CallProblem, ShardRange, Standing, StorageTrouble, StoredShardMap
from lakebase_operator.platform import CallFailed, admin_replies
from lakebase_operator.platform.admin_access import Credentials

NAME = "demo-0"
MIB = 1 << 20
OLDEST_PAGE_SERVER: dict[str, object] = {
    **dict.fromkeys(("horizon_lsn", "ingested_lsn", "commit_lsn"), "0/1"),
    **dict.fromkeys(("shard", "lag_bytes", "layer_bytes"), 0),
    "generation": "1",
    "driver": "io_uring",
    "lost_layers": {},
    "troubles": {},
}


def credentials(directory: Path, role: str) -> Credentials:
    """Creates a self-signed certificate for a member of this role."""
    key, certificate = directory / "key.pem", directory / "certificate.pem"
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", str(key)]
    names = ["-subj", f"/OU={role}/CN={NAME}", "-addext", "subjectAltName=IP:127.0.0.1"]
    subprocess.run(
        ["openssl", "req", "-x509", *curve, *names, "-out", str(certificate)], check=True, capture_output=True
    )
    return Credentials(certificate, certificate, key)


def answered[Member: AdminClient, Report](
    directory: Path, member: type[Member], body: bytes, call: Callable[[Member], Awaitable[Report]], headers: str = ""
) -> Report:
    """Makes a call to a fake member that answers with this body, and returns the client's result."""
    found = credentials(directory, member.role)
    head = f"HTTP/1.1 200 OK\r\nContent-Length: {len(body)}\r\n{headers}\r\n".encode()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(head + body)
            await writer.drain()
            await reader.read()
        writer.close()

    async def whole() -> Report:
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(found.certificate, found.key)
        async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=context) as server:
            port = server.sockets[0].getsockname()[1]
            client = member(found.context(), f"127.0.0.1:{port}", NAME)
            try:
                return await call(client)
            finally:
                await client.close()

    return asyncio.run(whole())


def ask(directory: Path, member: type[Safekeeper | PageServer], body: bytes, headers: str = "") -> CallFailed:
    """Requests the status of a fake member that answers with this body, and returns the client's error."""
    with pytest.raises(CallFailed) as failed:
        answered(directory, member, body, lambda client: client.status(), headers)
    return failed.value


def test_demote_reply_without_a_commit_lsn_is_accepted(tmp_path: Path) -> None:
    """A compute that never wrote has no commit LSN. Regression: its reply was refused, and the demotion logged as unknown."""
    body = b'{"ended": true, "commit_lsn": null}'

    assert answered(tmp_path, ComputeAgent, body, lambda agent: agent.demote(1)) == DemoteReply(NO_LSN)


def test_grant_has_only_fields_that_older_agents_know(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: they refused the least end in the body, so no failover ended while a safekeeper was in doubt."""
    monkeypatch.setattr(ComputeAgent, "_call", call := AsyncMock())
    agent = ComputeAgent(ssl.create_default_context(), "127.0.0.1:1", NAME)

    asyncio.run(agent.grant(4, "w", False, LogEnd(3, 2, Lsn(0x1A))))

    _, path, _, body = call.call_args.args
    assert body == {"term": 4, "writer": "w", "predecessor_ended": False}
    assert path == "/v1/grant?least_term=3&least_attempt=2&least_lsn=0/1A"


@pytest.mark.parametrize("member", [Safekeeper, PageServer])
def test_a_compressed_answer_is_not_unpacked(tmp_path: Path, member: type[Safekeeper | PageServer]) -> None:
    """A megabyte can unpack to a gigabyte, and would get the operator, which all failovers depend on, OOM-killed."""
    packed = gzip.compress(b'{"spaces":"' + b" " * MIB + b'"}')

    failed = ask(tmp_path, member, packed, "Content-Encoding: gzip\r\n")

    assert failed.problem is CallProblem.OTHER
    # The compressed bytes went to the JSON parser unchanged.
    assert "expected value at line 1 column 1" in str(failed)


def test_no_request_is_sent_to_a_member_of_the_wrong_role(tmp_path: Path) -> None:
    """A compute has a certificate of the same authority, and must not pass for a safekeeper."""
    heard: list[bytes] = []

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            heard.append(await reader.read(1))
        writer.close()

    async def whole() -> CallFailed:
        found = credentials(tmp_path, "compute")
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(found.certificate, found.key)
        async with await asyncio.start_server(listen, "127.0.0.1", 0, ssl=context) as server:
            client = Safekeeper(found.context(), f"127.0.0.1:{server.sockets[0].getsockname()[1]}", NAME)
            with pytest.raises(CallFailed) as failed:
                await client.status()
            await client.close()
            return failed.value

    failed = asyncio.run(whole())

    assert failed.problem is CallProblem.TLS
    assert f"the certificate is that of compute {NAME}" in str(failed)
    assert b"".join(heard) == b""


def test_a_connection_takes_little_memory(tmp_path: Path) -> None:
    """One operator holds thousands of connections."""
    found = credentials(tmp_path, "safekeeper")

    async def whole() -> int:
        accepted = asyncio.Event()

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            accepted.set()
            with suppress(OSError):
                await reader.read()
            writer.close()

        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(found.certificate, found.key)
        async with await asyncio.start_server(accept, "127.0.0.1", 0, ssl=context) as server:
            client = Safekeeper(found.context(), f"127.0.0.1:{server.sockets[0].getsockname()[1]}", NAME)
            asking = asyncio.ensure_future(client.status())
            await accepted.wait()
            buffers = [
                len(value)
                for protocol in gc.get_objects()
                if isinstance(protocol, SSLProtocol)
                for value in vars(protocol).values()
                if isinstance(value, bytearray)
            ]
            asking.cancel()
            await asyncio.wait({asking})
            await client.close()
            return max(buffers)

    assert asyncio.run(whole()) <= 64 << 10


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({}, None),
        ({"storage_trouble": {"code": "denied", "message": "403"}}, StorageTrouble("403", is_denied=True)),
        ({"storage_trouble": {"code": "failing", "message": "check credentials"}}, StorageTrouble("check credentials")),
        # Page servers of version 0.1.0 send no code.
        ({"troubles": {"a layer cannot be written": "no space"}}, None),
        ({"troubles": {"object storage does not take a layer": "no answer"}}, StorageTrouble("no answer")),
        (
            {"troubles": {"object storage does not take a manifest": "403; check credentials and rights"}},
            StorageTrouble("403; check credentials and rights", is_denied=True),
        ),
    ],
)
def test_storage_trouble_is_read_from_the_page_server_status(
    tmp_path: Path, body: dict[str, object], expected: StorageTrouble | None
) -> None:
    """A code says whether access was denied. The message is parsed only for page servers that send no code."""
    said = answered(
        tmp_path, PageServer, json.dumps({**OLDEST_PAGE_SERVER, **body}).encode(), lambda client: client.status()
    )

    assert said.storage_trouble == expected
    assert said.standing is None, "an engine without this field cannot split"


def test_a_page_server_reports_its_part_in_a_change_and_the_stored_map(tmp_path: Path) -> None:
    """The operator learns of each stored step from these reports."""
    parent, heir = {"shard": 0, "begin": 0, "end": 8}, {"shard": 1, "begin": 0, "end": 8}
    stored = {"format": 1, "version": 1, "next_shard": 2, "serving": [parent], "joining": [heir], "leaving": ()}
    body = OLDEST_PAGE_SERVER | {"standing": "joining", "shard_map": stored}
    body |= {"is_ready": True, "readers": 2, "busy_permille": 300, "layer_bytes": 7}
    body |= {"cold_bytes": 4, "index_bytes_needed": 5, "index_bytes_max": 6}

    said = answered(tmp_path, PageServer, json.dumps(body).encode(), lambda client: client.status())

    assert said.shard_map == StoredShardMap(1, 2, (ShardRange(0, 0, 8),), (ShardRange(1, 0, 8),))
    assert (said.standing, said.is_ready, said.readers) == (Standing.JOINING, True, 2)
    assert (said.busy_permille, said.layer_bytes) == (300, 7)
    assert (said.cold_bytes, said.index_bytes, said.index_bytes_max) == (4, 5, 6)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"troubles": {"another": "trouble"}, "of_a_later_engine": 1}, ""),
        ({"borrowing_trouble": "in any words"}, "in any words"),
        # Older page servers have no such field.
        ({"troubles": {"layers of the backup cannot be copied": "403"}}, "layers of the backup cannot be copied: 403"),
    ],
)
def test_borrowing_trouble_does_not_depend_on_its_words(tmp_path: Path, body: dict[str, object], expected: str) -> None:
    """The engine must be free to reword a message."""
    said = answered(tmp_path, PageServer, json.dumps(OLDEST_PAGE_SERVER | body).encode(), PageServer.status)

    assert said.borrowing_trouble == expected


@pytest.mark.parametrize("release", ["bc584d94", "85773778", "7c589dac"])
def test_models_require_only_what_released_engines_send(release: str) -> None:
    """Members keep running while the operator is upgraded. A new field needs `#[serde(default)]` or an `Option`."""
    sent = json.loads((Path(__file__).parents[1] / "compat" / "admin_replies" / f"{release}.json").read_text())
    models = {model.__name__: model for model in admin_replies.Reply.__subclasses__()}

    for name, keys in sent.items():
        required = {key for key, field in models[name].model_fields.items() if field.is_required()}
        assert required <= set(keys), name


def test_oversized_answer_is_refused(tmp_path: Path) -> None:
    """The client holds the whole answer in memory."""
    assert "more than 1048576 bytes" in str(ask(tmp_path, Safekeeper, b" " * 2 * MIB))


@pytest.mark.parametrize(
    ("member", "begin", "item", "end"),
    [
        (Safekeeper, b'{"logs":[', b"{}", b"]}"),
        (Safekeeper, b'{"damaged":[', b"{}", b"]}"),
        (Safekeeper, b'{"logs":[{"timelines":[', b"{}", b"]}]}"),
        (Safekeeper, b'{"logs":[{"shards":[', b"{}", b"]}]}"),
        (Safekeeper, b'{"logs":[{"configuration":{"members":[', b"{}", b"]}}]}"),
        (Safekeeper, b'{"logs":[{"configuration":{"new_members":[', b"{}", b"]}}]}"),
        (PageServer, b'{"lost_layers":{', b'"%d":0', b"}}"),
        (PageServer, b'{"troubles":{', b'"%d":0', b"}}"),
    ],
)
def test_validation_errors_of_an_answer_are_bounded(
    tmp_path: Path, member: type[Safekeeper | PageServer], begin: bytes, item: bytes, end: bytes
) -> None:
    """Each validation error takes hundreds of bytes. Regression: a megabyte of `{}` took gigabytes and half a minute."""
    items = [item % number if b"%" in item else item for number in range(1000)]

    failed = ask(tmp_path, member, begin + b",".join(items) + end)

    assert isinstance(failed.__cause__, ValidationError)
    assert failed.__cause__.error_count() < 50
