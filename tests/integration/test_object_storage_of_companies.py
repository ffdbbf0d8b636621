"""The operator reads a store with a certificate of the company, and with a role at a cloud instead of a key.

The engine's real program connects. The store and the cloud are small servers of this test on loopback.
"""

import asyncio
import base64
import ssl
import subprocess
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from lakebase_operator.api.object_storage import ObjectStorage, SecretReference
from lakebase_operator.plan.model import StoreAnswer
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.storage import environment as environment_for
from lakebase_operator.platform.stored_description import read_description
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_testing.api_in_memory import ApiInMemory, served
from lakebase_testing.environment import environment

CLUSTER = "11111111-1111-1111-1111-111111111111"
LENT = {
    "AccessKeyId": "LENT",
    "SecretAccessKey": "secret",
    "Token": "for-an-hour",
    "Expiration": "2099-01-01T00:00:00Z",
}
"""Temporary keys: the cloud returns them for the token of a pod."""


def openssl(*arguments: object) -> None:
    """Raises: CalledProcessError."""
    subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True)


def certify(directory: Path) -> ssl.SSLContext:
    """Creates an authority, `ca.pem`; returns the TLS settings of a server at 127.0.0.1 with a certificate of it."""
    made = ["req", "-newkey", "rsa:2048", "-nodes", "-days", 2]
    authority, server = directory / "ca.pem", directory / "server.pem"
    openssl(*made, "-x509", "-subj", "/CN=company", "-keyout", directory / "ca.key", "-out", authority)
    openssl(*made, "-subj", "/CN=store", "-keyout", directory / "server.key", "-out", directory / "server.csr")
    (directory / "names").write_text("subjectAltName=IP:127.0.0.1\nbasicConstraints=CA:FALSE\n")
    signer = ["-CA", authority, "-CAkey", directory / "ca.key", "-days", 2, "-extfile", directory / "names"]
    openssl("x509", "-req", "-in", directory / "server.csr", *signer, "-out", server)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(server, directory / "server.key")
    return context


@asynccontextmanager
async def store(context: ssl.SSLContext) -> AsyncGenerator[tuple[str, list[str]]]:
    """Serves an empty store; yields its address, and a list that gets the key and token of each request."""
    asked: list[str] = []

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        signed = request.headers.get("Authorization", "").partition("Credential=")[2].partition("/")[0]
        asked.append(f"{signed} {request.headers.get('x-amz-security-token', '')}")
        return web.Response(status=404, text="<Error><Code>NoSuchKey</Code></Error>", content_type="application/xml")

    runner = web.ServerRunner(web.Server(answer), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
        yield f"https://127.0.0.1:{runner.addresses[0][1]}", asked
    finally:
        await runner.cleanup()


@pytest.mark.promise("Object storage is reached with a company's certificate authority and a role of the cloud")
@pytest.mark.parametrize("is_trusted", [True, False])
def test_the_engine_trusts_the_companys_authority_and_uses_the_operators_role(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_trusted: bool
) -> None:
    """Neither reached the engine, so no lakebase could begin. Without the authority, the store must not get the keys."""
    token = tmp_path / "token"
    token.write_text("of-the-pod")

    async def lend(request: web.BaseRequest) -> web.StreamResponse:
        known = request.headers.get("Authorization") == "of-the-pod"
        return web.json_response(LENT if known else {}, status=200 if known else 401)

    async def whole() -> tuple[StoreAnswer, list[str]]:
        api_server = ApiInMemory()
        data = {"ca.crt": base64.b64encode((tmp_path / "ca.pem").read_bytes()).decode()}
        api_server.write("/api/v1/namespaces/shop/secrets/company", {"metadata": {"name": "company"}, "data": data})
        async with served(lend) as cloud, store(context) as (address, asked), served(api_server.answer) as access:
            monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{cloud.configuration.host}/v1/credentials")
            monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(token))
            authority = SecretReference(secret_name="company") if is_trusted else None
            storage = ObjectStorage(url="s3://bucket/demo", endpoint=address, certificate_authority=authority)
            api = Api(access)
            try:
                variables = await environment_for(api, Owner("demo", "shop", "u"), storage, tmp_path)
                answer, _, _ = await read_description(str(environment().lakebase), storage.url, CLUSTER, variables)
            finally:
                await api.close()
            return answer, asked

    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE"):
        monkeypatch.delenv(name, raising=False)
    context = certify(tmp_path)

    answer, asked = asyncio.run(whole())

    assert answer is (StoreAnswer.ABSENT if is_trusted else StoreAnswer.UNKNOWN)
    assert set(asked) == ({"LENT for-an-hour"} if is_trusted else set())
