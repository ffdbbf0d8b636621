"""How the operator and `kubectl lakebase` authenticate to API servers, in the configurations that cloud providers use."""

import asyncio
import json
import ssl
import subprocess
import time
from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

import pytest
from aiohttp import web
from multidict import CIMultiDictProxy

from lakebase_operator.handlers import log_in
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.kubeconfig import Access, NoApiServer, find_access
from lakebase_testing.api_in_memory import served

MODULE = "lakebase_operator.platform.kubernetes.kubeconfig"
NAME = "api.example.org"
PROXY = "http://127.0.0.1:3128"
TRUSTED: Mapping[str, object] = {"certificate-authority": "ca.crt"}
# A fake exec credential plugin. It logs its input, one line per call.
LOGIN = """#!/bin/sh
echo "$KUBERNETES_EXEC_INFO" >> "$NOTES"
echo '{"kind": "ExecCredential", "status": {"token": "'"$1"'", "expirationTimestamp": "'"$EXPIRES"'"}}'
"""


@pytest.fixture(autouse=True)
def nowhere(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hides the test machine's own Kubernetes configuration."""
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setenv("HOME", "/nonexistent")
    for name in ("HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"):
        monkeypatch.delenv(name, raising=False)


def in_a_pod(directory: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Sets up in-cluster access with a service account token."""
    monkeypatch.setattr(f"{MODULE}._ACCOUNT", directory)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(port))
    (directory / "token").write_text("secret")
    (directory / "namespace").write_text("shop")


def with_a_file(directory: Path, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Sets up a kubeconfig file with a token."""
    kubeconfig(directory, {"token": "secret"}, monkeypatch, f"https://127.0.0.1:{port}")


def kubeconfig(
    directory: Path,
    user: object,
    monkeypatch: pytest.MonkeyPatch,
    server: str = "https://api",
    cluster: Mapping[str, object] = TRUSTED,
) -> None:
    """Writes a kubeconfig with these user credentials and sets KUBECONFIG. cluster: extra fields of the cluster entry."""
    content = {
        "clusters": [{"name": "c", "cluster": {"server": server, **cluster}}],
        "users": [{"name": "u", "user": user}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u", "namespace": "shop"}}],
        "current-context": "x",
    }
    (directory / "config").write_text(json.dumps(content))
    monkeypatch.setenv("KUBECONFIG", str(directory / "config"))


def login(access: Access) -> str | None:
    """Returns the Authorization header of the next request."""
    return asyncio.run(access.configuration.get_api_key_with_prefix("BearerToken"))


@pytest.fixture
def authority(tmp_path: Path) -> Path:
    """A directory with `ca.crt`, which lacks key identifiers as on EKS, and a server's `api.crt` and `api.key`.

    `named.crt` certifies the same key for a DNS name instead of an IP address.
    """
    settings = "[req]\ndistinguished_name = name\n[name]\n"
    for part, names in (
        ("ca", "basicConstraints = critical,CA:TRUE"),
        ("api", "subjectAltName = IP:127.0.0.1"),
        ("named", f"subjectAltName = DNS:{NAME}"),
    ):
        settings += f"[{part}]\n{names}\nsubjectKeyIdentifier = none\nauthorityKeyIdentifier = none\n"
    (tmp_path / "settings").write_text(settings)
    new = "req -config settings -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    sign = "x509 -req -in api.csr -CA ca.crt -CAkey ca.key -extfile settings"
    for line in (
        f"{new} -x509 -extensions ca -subj /CN=kubernetes -keyout ca.key -out ca.crt",
        f"{new} -subj /CN=kube-apiserver -keyout api.key -out api.csr",
        f"{sign} -set_serial 1 -extensions api -out api.crt",
        f"{sign} -set_serial 2 -extensions named -out named.crt",
    ):
        subprocess.run(["openssl", *line.split()], check=True, capture_output=True, cwd=tmp_path)
    return tmp_path


@dataclass
class Server:
    """A fake API server that accepts only the token `secret`."""

    port: int = 0
    asked: list[CIMultiDictProxy[str]] = field(default_factory=list[CIMultiDictProxy[str]])
    """The headers of each request."""

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handles one request."""
        self.asked.append(request.headers)
        login = request.headers.get("Authorization", "").lower()
        return web.json_response({}, status=200 if login == "bearer secret" else 401)


@asynccontextmanager
async def api_server(authority: Path, certificate: str = "api.crt") -> AsyncGenerator[Server]:
    """Runs a fake API server over TLS on a free loopback port."""
    server = Server()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(authority / certificate, authority / "api.key")
    runner = web.ServerRunner(web.Server(server.answer), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
        server.port = runner.addresses[0][1]
        yield server
    finally:
        await runner.cleanup()


async def ask_both() -> None:
    """Sends one request through the operator's own client and one through kopf's session."""
    access = find_access()
    api, of_kopf = Api(access), await log_in(access)
    try:
        assert await api.get("Pod", "shop", "demo-0") == {}
        async with of_kopf.aiohttp_session.get(f"{of_kopf.server}/version") as answer:
            assert answer.status == 200
    finally:
        await api.close()
        await of_kopf.aiohttp_session.close()


@pytest.mark.parametrize("where", [in_a_pod, with_a_file])
def test_an_authority_without_key_identifiers_is_trusted(
    where: Callable[[Path, int, pytest.MonkeyPatch], None], authority: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: Python verifies certificates strictly, so on EKS the operator was ready but could reach nothing."""

    async def whole() -> None:
        async with api_server(authority) as server:
            with pytest.raises(ssl.SSLCertVerificationError, match="Key Identifier"):
                await asyncio.open_connection(
                    "127.0.0.1", server.port, ssl=ssl.create_default_context(cafile=str(authority / "ca.crt"))
                )
            where(authority, server.port, monkeypatch)
            await ask_both()

    asyncio.run(whole())


def test_impersonation_in_the_kubeconfig_is_honoured(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: kubectl impersonated the restricted user, while `kubectl lakebase` kept the administrator's full rights."""
    other: dict[str, object] = {"as": "ana", "as-groups": ["shop", "readers"], "as-uid": "7"}
    other["as-user-extra"] = {"example.org/team": ["blue", "green"]}

    async def whole() -> None:
        async with api_server(authority) as server:
            kubeconfig(authority, {"token": "secret", **other}, monkeypatch, f"https://127.0.0.1:{server.port}")
            await ask_both()
            assert len(server.asked) == 2
            for headers in server.asked:
                said = {name: values for name in headers if name.startswith("Imp") and (values := headers.getall(name))}
                assert said == {
                    "Impersonate-User": ["ana"],
                    "Impersonate-Group": ["shop", "readers"],
                    "Impersonate-Uid": ["7"],
                    "Impersonate-Extra-example.org%2Fteam": ["blue", "green"],
                }

    asyncio.run(whole())


def test_tls_server_name_is_honoured(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Behind a tunnel or a load balancer, the API server's address differs from the name in its certificate."""

    async def whole() -> None:
        async with api_server(authority, "named.crt") as server:
            address = f"https://127.0.0.1:{server.port}"
            kubeconfig(authority, {"token": "secret"}, monkeypatch, address, {**TRUSTED, "tls-server-name": NAME})
            await ask_both()

    asyncio.run(whole())


def test_insecure_skip_tls_verify_is_honoured(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Development clusters often use this setting."""

    async def whole() -> None:
        async with api_server(authority, "named.crt") as server:
            address = f"https://127.0.0.1:{server.port}"
            kubeconfig(authority, {"token": "secret"}, monkeypatch, address, {"insecure-skip-tls-verify": True})
            await ask_both()

    asyncio.run(whole())


def test_requests_go_through_the_proxy_that_the_file_names(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Many private clusters are reachable only through a proxy."""
    asked: list[str] = []

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                writer.write(await reader.read(65536))
                await writer.drain()
                if reader.at_eof():
                    break
        finally:
            writer.close()

    async def proxy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append((await reader.readuntil(b"\r\n\r\n")).decode().splitlines()[0])
        port = int(asked[-1].split()[1].rpartition(":")[2])
        onward = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(pass_on(reader, onward[1]), pass_on(onward[0], writer), return_exceptions=True)

    async def whole() -> None:
        async with api_server(authority) as server, await asyncio.start_server(proxy, "127.0.0.1", 0) as between:
            address = f"https://127.0.0.1:{server.port}"
            where = f"http://127.0.0.1:{between.sockets[0].getsockname()[1]}"
            kubeconfig(authority, {"token": "secret"}, monkeypatch, address, {**TRUSTED, "proxy-url": where})
            await ask_both()
            assert asked == 2 * [f"CONNECT 127.0.0.1:{server.port} HTTP/1.1"]

    asyncio.run(whole())


@pytest.mark.parametrize(
    ("server", "variables", "expected"),
    [
        (f"https://{NAME}", {}, PROXY),
        (f"https://{NAME}", {"HTTPS_PROXY": "", "https_proxy": "127.0.0.1:3128"}, PROXY),
        (f"https://{NAME}", {"HTTPS_PROXY": "socks5://127.0.0.1:1080"}, None),
        (f"http://{NAME}", {"HTTP_PROXY": PROXY}, None),
        ("https://localhost:6443", {}, None),
        ("https://127.0.0.2:6443", {}, None),
        ("https://[::1]:6443", {}, None),
        (f"https://{NAME}", {"NO_PROXY": "*"}, None),
        (f"https://{NAME}", {"no_proxy": "other, Example.org"}, None),
        (f"https://{NAME}", {"NO_PROXY": "*.example.org"}, None),
        (f"https://{NAME}", {"NO_PROXY": f"{NAME}:443"}, None),
        (f"https://{NAME}", {"NO_PROXY": f"ample.org,.{NAME},{NAME}:6443,192.0.2.0/24,"}, PROXY),
        ("https://192.0.2.7:6443", {"NO_PROXY": "192.0.2.0/24"}, None),
        ("https://192.0.2.7:6443", {"NO_PROXY": "192.0.2.7:6443"}, None),
        ("https://192.0.2.7:6443", {"NO_PROXY": "192.0.2.8,2.7,2001:db8::/32"}, PROXY),
        ("https://[2001:db8::1]", {"NO_PROXY": "2001:db8::1"}, None),
    ],
)
def test_proxy_variables_are_honoured_as_by_kubectl(
    server: str, variables: dict[str, str], expected: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: behind a company's proxy, kubectl reached the cluster and the plugin did not. No request is sent here."""
    kubeconfig(tmp_path, {"token": "secret"}, monkeypatch, server, {})
    for name, value in {"HTTPS_PROXY": PROXY, **variables}.items():
        monkeypatch.setenv(name, value)

    assert find_access().configuration.proxy == expected


def test_proxy_variables_apply_neither_in_a_pod_nor_beside_proxy_url(
    authority: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An operator has HTTPS_PROXY for object storage, and must still reach its API server directly."""
    monkeypatch.setenv("HTTPS_PROXY", PROXY)
    in_a_pod(authority, 443, monkeypatch)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", NAME)
    assert find_access().configuration.proxy is None

    kubeconfig(authority, {"token": "secret"}, monkeypatch, cluster={"proxy-url": "http://127.0.0.1:8080"})
    assert find_access().configuration.proxy == "http://127.0.0.1:8080"


def test_redirects_are_not_followed(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """An authenticating proxy may redirect to its login page, which must not receive the token."""
    told: list[str] = []

    async def elsewhere(request: web.BaseRequest) -> web.StreamResponse:
        told.append(request.headers.get("Authorization", ""))
        return web.json_response({})

    async def whole() -> None:
        async with served(elsewhere) as other:
            where = f"{other.configuration.host}/login"

            async def answer(_: web.BaseRequest) -> web.StreamResponse:
                return web.Response(status=302, headers={"Location": where})

            async with served(answer) as redirecting:
                kubeconfig(tmp_path, {"token": "secret"}, monkeypatch, redirecting.configuration.host, {})
                api = Api(find_access())
                with pytest.raises(ApiFailed, match=f"refusing a redirect to {where}"):
                    await api.get("Pod", "shop", "demo-0")
                await api.close()

    asyncio.run(whole())
    assert told == []


def test_a_token_is_read_again_for_each_request(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Token files are rotated in place. A trailing newline is not part of the token."""
    kubeconfig(authority, {"tokenFile": "token"}, monkeypatch)
    (authority / "token").write_text("first\n")
    access = find_access()
    assert login(access) == "Bearer first"

    (authority / "token").write_text("second\n")

    assert login(access) == "Bearer second"


def test_kubeconfig_takes_precedence_over_the_service_account(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: in a pod, `kubectl lakebase` used the service account while kubectl used the kubeconfig."""
    in_a_pod(authority, 443, monkeypatch)
    assert login(find_access()) == "bearer secret"

    kubeconfig(authority, {"token": "another"}, monkeypatch)

    assert login(find_access()) == "Bearer another"


@pytest.mark.parametrize(
    ("user", "cluster", "expected"),
    [
        ({"auth-provider": {"name": "oidc"}}, {}, "auth-provider is not understood: use a command that logs in"),
        ({"token": "secret", "as-groups": ["readers"]}, {}, "a user has as-groups, .* but no `as`"),
        ({"token": "secret"}, {"proxy-url": "socks5://127.0.0.1:1080"}, "only proxies of http and https .* not socks5"),
        ({"tokenFile": "nowhere"}, {}, "cannot be used: FileNotFoundError: .*nowhere"),
    ],
)
def test_unsupported_kubeconfig_settings_are_refused(
    user: dict[str, object],
    cluster: dict[str, object],
    expected: str,
    authority: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Ignoring such a setting would mean using a different server or user than kubectl does."""
    kubeconfig(authority, user, monkeypatch, cluster=cluster)

    with pytest.raises(NoApiServer, match=expected):
        find_access()


def test_exec_credential_plugin_is_used(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """EKS, GKE and AKS all authenticate through such plugins. The token is cached until it expires."""
    (authority / "login").write_text(LOGIN)
    (authority / "login").chmod(0o755)
    notes = authority / "notes"

    def log_in_until(seconds: float) -> list[str]:
        expires = datetime.fromtimestamp(time.time() + seconds, UTC).isoformat().replace("+00:00", "Z")
        variables = [{"name": "NOTES", "value": str(notes)}, {"name": "EXPIRES", "value": expires}]
        command = {"apiVersion": "client.authentication.k8s.io/v1", "command": "./login", "args": ["secret"]}
        user = {"exec": {**command, "env": variables, "interactiveMode": "IfAvailable", "provideClusterInfo": True}}
        wants = {"name": "client.authentication.k8s.io/exec", "extension": {"audience": "shop"}}
        kubeconfig(authority, user, monkeypatch, cluster={**TRUSTED, "extensions": [wants]})
        notes.unlink(missing_ok=True)
        access = find_access()
        assert [login(access) for _ in range(3)] == ["Bearer secret"] * 3
        return notes.read_text().splitlines()

    (told,) = log_in_until(600)
    assert json.loads(told)["kind"] == "ExecCredential"
    cluster = json.loads(told)["spec"]["cluster"]
    assert (cluster["server"], cluster["config"]) == ("https://api", {"audience": "shop"})
    assert len(log_in_until(1)) == 4


def test_failing_credential_plugin_is_named(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The error only needs to name the plugin, which has printed its own reason to the terminal."""
    kubeconfig(authority, {"exec": {"apiVersion": "v1", "command": "false"}}, monkeypatch)

    with pytest.raises(NoApiServer, match=r"false, by which the kubeconfig file logs in: .*exit status 1"):
        find_access()


def test_several_kubeconfig_files_are_merged(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As in kubectl, the first definition in KUBECONFIG wins, and missing files are skipped."""
    first, second = authority / "first", authority / "second"
    first.mkdir()
    kubeconfig(first, {"token": "secret"}, monkeypatch)
    of_user = json.loads((first / "config").read_text())
    (first / "config").write_text(json.dumps({**of_user, "clusters": []}))
    second.mkdir()
    kubeconfig(second, {"token": "another"}, monkeypatch, "https://second")
    (second / "ca.crt").write_bytes((authority / "ca.crt").read_bytes())
    monkeypatch.setenv("KUBECONFIG", f"{authority}/nowhere:{first}/config:{second}/config")

    access = find_access()

    assert (access.configuration.host, login(access)) == ("https://second", "Bearer secret")


@pytest.mark.parametrize(
    ("wrong", "expected"),
    [
        ({"current-context": ""}, "config names no cluster to use: choose one with `kubectl config use-context NAME`"),
        ({"current-context": "y"}, "config has no context y: `kubectl config view` shows what it has"),
        ({"clusters": None}, "config has no cluster c: `kubectl config view` shows what it has"),
    ],
)
def test_a_file_that_names_no_cluster_says_what_to_do(
    wrong: dict[str, object], expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`kind delete cluster` leaves such a file. Regression: the error was a bare `StopIteration`."""
    kubeconfig(tmp_path, {"token": "secret"}, monkeypatch)
    file = tmp_path / "config"
    file.write_text(json.dumps({**json.loads(file.read_text()), **wrong}))

    with pytest.raises(NoApiServer) as caught:
        find_access()

    assert str(caught.value) == f"{tmp_path}/{expected}"


def test_unreadable_kubeconfig_is_not_skipped(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: the next file's context was used, so a command went to another cluster where kubectl fails."""
    kubeconfig(authority, {"token": "secret"}, monkeypatch)
    # Unlike a file without permissions, a link to itself is unreadable for root too.
    (authority / "first").symlink_to("first")
    monkeypatch.setenv("KUBECONFIG", f"{authority}/first:{authority}/config")

    with pytest.raises(NoApiServer, match=f"cannot be used: OSError: .*{authority}/first"):
        find_access()


def test_a_pod_needs_no_usable_home(authority: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A cluster may choose a user for the operator who cannot enter the image's HOME."""
    in_a_pod(authority, 443, monkeypatch)
    (authority / "home").symlink_to("home")
    monkeypatch.setenv("HOME", str(authority / "home"))

    assert find_access().namespace == "shop"
