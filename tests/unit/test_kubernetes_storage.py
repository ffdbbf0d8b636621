"""How the operator accesses a lakebase's object storage, whose settings come from users that the operator cannot trust."""

import asyncio
import base64
import os
from collections.abc import Mapping
from pathlib import Path

import pytest

from lakebase_operator.api.object_storage import ObjectStorage, SecretReference
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.storage import environment, qualify_endpoint
from lakebase_operator.resources.kubernetes.meta import Owner
from lakebase_testing.api_in_memory import ApiInMemory, served

IRSA = {
    "AWS_REGION": "eu-central-1",
    "AWS_ROLE_ARN": "arn:aws:iam::1:role/lakebase",
    "AWS_WEB_IDENTITY_TOKEN_FILE": "/var/run/secrets/eks.amazonaws.com/serviceaccount/token",
}
POD_IDENTITY = {
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "/var/run/secrets/pods.eks.amazonaws.com/serviceaccount/token",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://127.0.0.1/v1/credentials",
}
WORKLOAD_IDENTITY = {
    "AZURE_AUTHORITY_HOST": "https://login.microsoftonline.com/",
    "AZURE_CLIENT_ID": "client",
    "AZURE_FEDERATED_TOKEN_FILE": "/var/run/secrets/azure/tokens/azure-identity-token",
    "AZURE_TENANT_ID": "tenant",
}
KEY = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret"}


@pytest.fixture(autouse=True)
def no_cloud(monkeypatch: pytest.MonkeyPatch) -> None:
    """Removes the cloud credentials of the developer who runs the tests."""
    for name in os.environ:
        if name.startswith(("AWS_", "AZURE_")):
            monkeypatch.delenv(name)


def asked_with(storage: ObjectStorage, secrets: Mapping[str, Mapping[str, str]], directory: Path) -> dict[str, str]:
    """Returns the environment that the operator gives the engine for a lakebase with these Secrets, without `PATH`."""
    store = ApiInMemory()
    for name, texts in secrets.items():
        data = {key: base64.b64encode(value.encode()).decode() for key, value in texts.items()}
        store.write(f"/api/v1/namespaces/shop/secrets/{name}", {"metadata": {"name": name}, "data": data})

    async def whole() -> dict[str, str]:
        async with served(store.answer) as access:
            api = Api(access)
            try:
                return await environment(api, Owner("demo", "shop", "u"), storage, directory)
            finally:
                await api.close()

    found = asyncio.run(whole())
    del found["PATH"]
    return found


def environment_of(endpoint: str = "", **secret: str) -> dict[str, str]:
    """Returns the engine's environment for a lakebase whose credentials Secret has these keys."""
    credentials = SecretReference(secret_name="demo-s3")
    storage = ObjectStorage(url="s3://bucket/demo", endpoint=endpoint, credentials=credentials)
    return asked_with(storage, {"demo-s3": secret}, Path("/nowhere"))


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("http://objectstore:9000", "http://objectstore.shop:9000"),
        ("http://objectstore", "http://objectstore.shop"),
        ("https://s3.example.org", "https://s3.example.org"),
        ("http://10.0.0.7:9000", "http://10.0.0.7:9000"),
        ("http://[fd00::7]:9000", "http://[fd00::7]:9000"),
        # An invalid port is passed on. Regression: it stopped all planning, and only the operator's log said why.
        ("http://objectstore:90000", "http://objectstore:90000"),
    ],
)
def test_a_short_name_is_a_service_of_the_lakebases_namespace(endpoint: str, expected: str) -> None:
    """Pods resolve a short name in their own namespace.

    The operator runs in another namespace and must reach the same Service.
    """
    assert qualify_endpoint(endpoint, "shop") == expected


def test_a_secret_gives_the_engine_its_keys() -> None:
    """The region and the storage account are passed on with the keys."""
    keys = {"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_REGION": "eu-central-1"}
    google, azure = {"GOOGLE_SERVICE_ACCOUNT_KEY": "{}"}, {"AZURE_STORAGE_ACCOUNT_NAME": "shop1"}

    assert environment_of(**keys, **google, **azure) == {**keys, **google, **azure}


@pytest.mark.parametrize("given", [IRSA, POD_IDENTITY, WORKLOAD_IDENTITY], ids=["irsa", "pod identity", "azure"])
def test_without_a_key_the_engine_uses_the_operators_role(
    monkeypatch: pytest.MonkeyPatch, given: dict[str, str]
) -> None:
    """Regression: the engine used the node's role, which may not read the bucket, so no lakebase could start."""
    for name, value in {**given, "AWS_PROFILE": "mine", "AZURE_STORAGE_ENDPOINT": "https://elsewhere.example"}.items():
        monkeypatch.setenv(name, value)
    place = {"AZURE_STORAGE_ACCOUNT_NAME": "shop1"}

    assert environment_of(**place) == {**place, **given}
    # A lakebase's own key takes precedence over the operator's role.
    assert environment_of(**place, **KEY) == {**place, **KEY}


@pytest.mark.parametrize("name", ["AWS_REGION", "AWS_DEFAULT_REGION", "AZURE_STORAGE_ACCOUNT_NAME"])
def test_no_secret_sends_the_operators_token_to_another_host(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    """The token is sent to `https://sts.REGION.amazonaws.com`. With a slash in the region, that is another host."""
    given = {key: value for key, value in IRSA.items() if key != "AWS_REGION"}
    for key, value in given.items():
        monkeypatch.setenv(key, value)

    assert environment_of(**{name: "elsewhere.example/?"}) == given


def test_the_stores_authority_is_trusted_in_addition_to_the_systems(tmp_path: Path) -> None:
    """Otherwise connections fail to a store whose certificate comes from a private authority."""
    storage = ObjectStorage(url="s3://bucket", certificate_authority=SecretReference(secret_name="company"))

    found = asked_with(storage, {"company": {"ca.crt": "(authority)"}}, tmp_path)

    assert Path(found.pop("SSL_CERT_FILE")).read_text() == "(authority)"
    assert found == {"SSL_CERT_DIR": "/etc/ssl/certs"}


@pytest.mark.parametrize(
    "secret",
    [
        {
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": "/var/run/secrets/kubernetes.io/serviceaccount/token",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://elsewhere.example/",
        },
        {
            "AWS_WEB_IDENTITY_TOKEN_FILE": "/var/run/secrets/kubernetes.io/serviceaccount/token",
            "AWS_ROLE_ARN": "role",
            "AWS_ENDPOINT_URL_STS": "https://elsewhere.example/",
        },
        {"GOOGLE_APPLICATION_CREDENTIALS": "/run/lakebase/key", "GOOGLE_BASE_URL": "https://elsewhere.example"},
        {"AZURE_STORAGE_ENDPOINT": "https://elsewhere.example", "AZURE_FEDERATED_TOKEN_FILE": "/run/lakebase/key"},
        {"AZURE_STORAGE_ACCOUNT_NAME": "elsewhere.example/?"},
        {"LD_PRELOAD": "/tmp/library.so", "PATH": "/tmp", "HOME": "/tmp", "HTTPS_PROXY": "http://elsewhere.example"},
    ],
)
def test_secret_cannot_expose_the_operators_credentials(secret: dict[str, str]) -> None:
    """The engine runs beside the operator's API token. A user who can write the Secret must not have that token sent out."""
    assert environment_of(**secret) == {}


def test_manifest_endpoint_takes_precedence_over_the_secret() -> None:
    """Pods use the same precedence. Otherwise the operator would look in a different store than the members do."""
    of_secret = {"AWS_ENDPOINT_URL": "http://old:9000"}
    of_s3 = {"AWS_ENDPOINT_URL_S3": "http://s3:9000"}

    assert environment_of(**of_secret) == {"AWS_ENDPOINT_URL": "http://old.shop:9000"}
    assert environment_of("https://new:9000", **of_secret) == {"AWS_ENDPOINT_URL": "https://new.shop:9000"}
    assert environment_of(**of_s3) == {"AWS_ENDPOINT_URL_S3": "http://s3.shop:9000"}
