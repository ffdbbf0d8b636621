"""Finds the API server and the credentials for it: from a context of a kubeconfig, else from the pod's service account.

The official client handles in-cluster configuration, TLS and proxies. Its kubeconfig reader is not used: it ignores `as`, reads a
`tokenFile` only once, continues anonymously when a login fails, and leaves private keys on disk when the plugin execs kubectl.
"""

import base64
import json
import math
import os
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from datetime import datetime
from pathlib import Path
from typing import cast
from urllib.parse import quote, urlsplit

import aiohttp
import yaml
from kubernetes.aio.client import Configuration
from kubernetes.aio.client.rest import RESTClientObject
from kubernetes.aio.config import ConfigException
from kubernetes.aio.config.incluster_config import InClusterConfigLoader

from lakebase_operator.file_presence import is_present
from lakebase_operator.platform.kubernetes.https_proxy import proxy_for

_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
# Tokens are refreshed this long before they expire, so that they are still valid on arrival.
_EARLY_SECONDS = 10.0
# Shorter than the request timeout, so that after a timeout the idle connections, which may lead to the same dead server, have
# expired.
_IDLE_SECONDS = 5.0
_REDIRECTS = range(300, 400)
# The fields of a kubeconfig cluster that are passed to exec credential plugins.
_EXEC_CLUSTER_FIELDS = ("server", "tls-server-name", "insecure-skip-tls-verify", "proxy-url", "disable-compression")
_EXEC_EXTENSION = "client.authentication.k8s.io/exec"


class NoApiServer(Exception):
    """No usable configuration for an API server was found; the text is a one-line message for the user."""


class Access:
    """The API server's address, and the identity to use there."""

    def __init__(
        self, configuration: Configuration, namespace: str, impersonation: Sequence[tuple[str, str]] = ()
    ) -> None:
        """configuration: the official client's; namespace: the pod's or the context's; impersonation: its HTTP headers."""
        # Python's strict verification rejects some real authorities: that of EKS has no key identifiers, and that of
        # MicroK8s no key usage.
        configuration.disable_strict_ssl_verification = True
        self.configuration = configuration
        self.namespace = namespace
        self.context_name = ""
        """The kubeconfig's context, if it has several."""
        self.context: ssl.SSLContext = RESTClientObject(configuration).ssl_context
        self._impersonation = impersonation

    def connect(self) -> aiohttp.ClientSession:
        """Returns a new HTTP session that authenticates every request."""
        return aiohttp.ClientSession(
            # No limit on the number of connections: each watch keeps its own.
            connector=aiohttp.TCPConnector(limit=0, ssl=self.context, keepalive_timeout=_IDLE_SECONDS),
            cookie_jar=aiohttp.DummyCookieJar(),
            headers=self._impersonation,
            proxy=self.configuration.proxy,
            middlewares=(self._send,),
        )

    async def _send(self, request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        """Middleware that adds the credentials, and prevents resending and redirects."""
        # Fetched for every request, because service account tokens rotate.
        authorization = await self.configuration.get_api_key_with_prefix("BearerToken")
        if authorization:
            request.headers["Authorization"] = authorization
        request.server_hostname = self.configuration.tls_server_name
        try:
            response = await send(request)
        except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
            # aiohttp resends a PUT after these errors. If the first had succeeded, the second would conflict, and a leader
            # renewing its lease would conclude that it had lost it. aiohttp does not retry on the base class.
            raise aiohttp.ClientConnectionError(str(error)) from error
        if response.status in _REDIRECTS:
            # A proxy may redirect to a login page. Following the redirect would send the credentials there.
            response.close()
            raise aiohttp.ClientConnectionError(f"refusing a redirect to {response.headers.get('Location')}")
        return response


def find_access(context: str | None = None) -> Access:
    """Returns how to reach the API server: the same one, as the same user, as kubectl.

    context: by default the current one. Raises: NoApiServer.
    """
    listed = os.environ.get("KUBECONFIG")
    named = listed or str(Path(os.environ.get("HOME", "/")) / ".kube" / "config")
    # Merged as kubectl does: missing files are skipped, and the first definition wins.
    files = [Path(name) for name in named.split(os.pathsep) if name and not _is_missing(Path(name))]
    if not listed and not os.access(named, os.F_OK):
        # A pod's user may be unable to enter HOME.
        files = []
    try:
        if files:
            return _from_kubeconfig(files, context)
        if not context and os.environ.get("KUBERNETES_SERVICE_HOST") and is_present(_ACCOUNT / "token"):
            configuration = Configuration()
            loader = InClusterConfigLoader(_ACCOUNT / "token", _ACCOUNT / "ca.crt")
            loader.load_and_set(configuration)  # pyright: ignore[reportUnknownMemberType]  # The client library is untyped here.
            return Access(configuration, (_ACCOUNT / "namespace").read_text().strip())
    except (AttributeError, KeyError, TypeError, ValueError, OSError, yaml.YAMLError, ConfigException) as error:
        text = " ".join(str(error).split())
        raise NoApiServer(f"{_names(files or [_ACCOUNT])} cannot be used: {type(error).__name__}: {text}") from error
    raise NoApiServer(f"{named} does not exist: name a kubeconfig file in KUBECONFIG, or run in a pod")


def _is_missing(file: Path) -> bool:
    """Whether a file is known not to exist, as opposed to being out of reach."""
    try:
        file.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def _names(files: list[Path]) -> str:
    return " and ".join(str(file) for file in files)


def _from_kubeconfig(files: list[Path], context: str | None) -> Access:
    contents = [(file, cast("dict[str, object]", yaml.safe_load(file.read_text()) or {})) for file in files]

    def named(kind: str, name: object) -> tuple[dict[str, object], Path]:
        """Returns a named entry and the file that defines it."""
        for file, content in contents:
            for entry in cast("list[dict[str, object]]", content.get(f"{kind}s") or []):
                if entry["name"] == name:
                    return cast("dict[str, object]", entry[kind]), file
        raise NoApiServer(f"{_names(files)} has no {kind} {name}: `kubectl config view` shows what it has")

    chosen = context or next((it["current-context"] for _, it in contents if it.get("current-context")), None)
    if chosen is None:
        # `kind delete cluster` leaves a kubeconfig without a current context.
        raise NoApiServer(f"{_names(files)} names no cluster to use: choose one with `kubectl config use-context NAME`")
    current, _ = named("context", chosen)
    cluster, cluster_file = named("cluster", current["cluster"])
    user, user_file = named("user", current["user"])
    authority = _data(cluster, "certificate-authority", cluster_file)
    proxy = cast("str | None", cluster.get("proxy-url") or None)
    if proxy and (scheme := urlsplit(proxy).scheme) not in ("http", "https"):
        raise NoApiServer(f"{cluster_file}: proxy-url: only proxies of http and https are understood, not {scheme}")
    configuration = Configuration(
        host=str(cluster["server"]).rstrip("/"),
        ca_cert_data=authority.decode() or None,
        verify_ssl=not cluster.get("insecure-skip-tls-verify"),
        tls_server_name=cast("str | None", cluster.get("tls-server-name") or None),
        proxy=proxy or proxy_for(str(cluster["server"])),
    )
    access = Access(configuration, str(current.get("namespace", "default")), _impersonation(user, user_file))
    if sum(len(cast("list[object]", content.get("contexts") or [])) for _, content in contents) > 1:
        access.context_name = str(chosen)
    certificate, key = _data(user, "client-certificate", user_file), _data(user, "client-key", user_file)
    if certificate and key:
        _load_client_certificate(access.context, certificate, key)
    about = {name: cluster[name] for name in _EXEC_CLUSTER_FIELDS if name in cluster}
    about["certificate-authority-data"] = base64.b64encode(authority).decode()
    for extension in cast("list[dict[str, object]]", cluster.get("extensions") or []):
        if extension["name"] == _EXEC_EXTENSION:
            about["config"] = extension["extension"]
    authorization = _authorization(user, user_file, about, access.context)

    def refresh(configuration: Configuration) -> None:
        configuration.api_key["BearerToken"] = authorization()

    configuration.refresh_api_key_hook = refresh  # pyright: ignore[reportAttributeAccessIssue]  # The library declares the hook as None.
    # Log in now, to report a failure early and to load a client certificate before the first connection.
    refresh(configuration)
    return access


def _impersonation(user: dict[str, object], file: Path) -> list[tuple[str, str]]:
    """Returns the impersonation headers for a kubeconfig user's `as` fields."""
    headers = [("Impersonate-Group", group) for group in cast("list[str]", user.get("as-groups") or [])]
    for name, values in cast("dict[str, list[str]]", user.get("as-user-extra") or {}).items():
        headers += [(f"Impersonate-Extra-{quote(name, safe='')}", value) for value in values]
    if user.get("as-uid"):
        headers.append(("Impersonate-Uid", str(user["as-uid"])))
    if user.get("as"):
        headers.append(("Impersonate-User", str(user["as"])))
    elif headers:
        raise NoApiServer(f"{file}: a user has as-groups, as-uid or as-user-extra, but no `as`: whom to act as?")
    return headers


def _authorization(
    user: dict[str, object], file: Path, cluster: dict[str, object], context: ssl.SSLContext
) -> Callable[[], str]:
    """Returns a function that gives the Authorization header; the header is empty for certificate or anonymous access.

    file: defines the user; cluster: passed to an exec plugin; context: receives the plugin's client certificate.
    """
    if "auth-provider" in user:
        # Refuse `auth-provider` logins: the official client renews them without verifying the certificate of the login server.
        raise NoApiServer(f"{file}: auth-provider is not understood: use a command that logs in (exec)")
    if user.get("tokenFile"):
        token_file = file.parent / str(user["tokenFile"])
        return lambda: f"Bearer {token_file.read_text().strip()}"
    if user.get("token"):
        return lambda: f"Bearer {user['token']}"
    if user.get("username"):
        return lambda: aiohttp.encode_basic_auth(str(user["username"]), str(user.get("password", "")))
    if "exec" in user:
        return _ExecPlugin(cast("dict[str, object]", user["exec"]), cluster, file.parent, context).authorization
    return str


class _ExecPlugin:
    """An exec credential plugin, as used by EKS, GKE and AKS. Its credentials are cached until they expire.

    The official client's version hides the plugin's prompts and errors from the user, and keeps expired certificates.
    """

    def __init__(
        self, declared: dict[str, object], cluster: dict[str, object], directory: Path, context: ssl.SSLContext
    ) -> None:
        """declared: the kubeconfig's `exec`; directory: the kubeconfig's; context: receives the client certificate, if any."""
        self._declared = declared
        self._cluster = cluster
        self._directory = directory
        self._context = context
        self._authorization = ""
        self._expires_at = 0.0

    def authorization(self) -> str:
        """Returns the header; empty where there is a certificate instead. Raises: NoApiServer."""
        if time.time() > self._expires_at - _EARLY_SECONDS:
            try:
                self._log_in()
            except (KeyError, TypeError, ValueError, OSError) as error:
                command = self._declared.get("command")
                text = f"{command}, by which the kubeconfig file logs in: {type(error).__name__}: {error}"
                raise NoApiServer(text) from error
        return self._authorization

    def _log_in(self) -> None:
        credential = self._run()
        self._authorization = f"Bearer {credential['token']}" if credential.get("token") else ""
        if "clientCertificateData" in credential:
            _load_client_certificate(
                self._context, credential["clientCertificateData"].encode(), credential["clientKeyData"].encode()
            )
        expires = credential.get("expirationTimestamp")
        self._expires_at = datetime.fromisoformat(expires).timestamp() if expires else math.inf

    def _run(self) -> dict[str, str]:
        """Runs the plugin, without a timeout and with its prompts and errors on the terminal: it may wait for the user."""
        declared = self._declared
        command, arguments = str(declared["command"]), cast("list[str]", declared.get("args") or [])
        variables = cast("list[dict[str, str]]", declared.get("env") or [])
        is_interactive = declared.get("interactiveMode") != "Never" and sys.stdin.isatty()
        spec: dict[str, object] = {"interactive": is_interactive}
        if declared.get("provideClusterInfo"):
            spec["cluster"] = self._cluster
        information = {"apiVersion": declared["apiVersion"], "kind": "ExecCredential", "spec": spec}
        result = subprocess.run(
            # A command with a slash is relative to the kubeconfig; any other is looked up on PATH.
            [str(self._directory / command) if "/" in command else command, *arguments],
            env={
                **os.environ,
                **{variable["name"]: variable["value"] for variable in variables},
                "KUBERNETES_EXEC_INFO": json.dumps(information),
            },
            stdin=None if is_interactive else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            check=False,
        )
        if result.returncode != 0:
            raise ValueError(f"exit status {result.returncode}")
        return cast("dict[str, dict[str, str]]", json.loads(result.stdout))["status"]


def _load_client_certificate(context: ssl.SSLContext, certificate: bytes, key: bytes) -> None:
    """Loads a client certificate into a TLS context."""
    # The ssl module takes files only.
    with tempfile.NamedTemporaryFile() as file:
        file.write(certificate + b"\n" + key)
        file.flush()
        context.load_cert_chain(file.name)


def _data(entry: dict[str, object], name: str, beside: Path) -> bytes:
    """Returns a kubeconfig value that is given inline (`NAME-data`) or as a file path (`NAME`)."""
    if entry.get(f"{name}-data"):
        return base64.b64decode(str(entry[f"{name}-data"]))
    return (beside.parent / str(entry[name])).read_bytes() if entry.get(name) else b""
