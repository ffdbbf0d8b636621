"""Login Secrets: what the operator writes, and how it treats Secrets that a user has changed or supplied."""

import asyncio
import base64
from typing import cast

import pytest
from psycopg.conninfo import conninfo_to_dict

from control_plane.clusters import demo
from lakebase_operator.plan.model import (
    DeclareDatabase,
    Result,
)
from lakebase_operator.platform.kubernetes.custom_resources import read_manifest
from lakebase_operator.platform.kubernetes.role_secrets import LABEL
from lakebase_operator.platform.kubernetes.watch_cache import metadata as metadata_of
from lakebase_operator.platform.kubernetes.watch_cache import texts_of
from lakebase_operator.postgres.declare.bootstrap import Declaration
from lakebase_operator.postgres.login import Login
from lakebase_operator.resources.kubernetes.meta import Object, metadata
from lakebase_operator.resources.pg_hba import hba
from lakebase_testing.api_in_memory import ApiInMemory
from lakebase_testing.operator_scene import (
    OWNER,
    SHOP,
    Scene,
    scene,
)

MINE = {"username": "app", "password": "mine"}


def test_a_login_is_published_when_postgresql_knows_it(store: ApiInMemory) -> None:
    """The operator takes an existing Secret as proof that the password is set. Published early, the password would never work."""

    async def whole() -> None:
        async with scene(store) as found:
            await found.endpoints()
            assert await found.carry_out(DeclareDatabase("demo-0", "app", "app", ())) is Result.UNKNOWN
            assert f"{SHOP}/secrets/demo-app" not in store.objects

    asyncio.run(whole())


class Told:
    """A stand-in for PostgreSQL that records the passwords that the operator sets."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.passwords: list[str] = []
        monkeypatch.setattr("lakebase_operator.platform.kubernetes.apply.declare", self._declare)

    def _declare(self, where: str, declaration: Declaration) -> None:
        assert declaration.login is not None
        if not declaration.knows_login:
            self.passwords.append(declaration.login.password)


def login_in(store: ApiInMemory) -> dict[str, str]:
    """The contents of `demo-app`."""
    data = cast("dict[str, str]", store.objects[f"{SHOP}/secrets/demo-app"]["data"])
    return {name: base64.b64decode(value).decode() for name, value in data.items()}


def bring(store: ApiInMemory, **texts: str) -> None:
    """Changes keys of `demo-app` as a user does with `kubectl patch`, or creates it."""
    path = f"{SHOP}/secrets/demo-app"
    data = cast("dict[str, str]", store.objects.get(path, {}).get("data") or {})
    added = {name: base64.b64encode(text.encode()).decode() for name, text in texts.items()}
    parts: Object = {"kind": "Secret", "metadata": {"name": "demo-app", "namespace": "shop"}, "data": {**data, **added}}
    store.tell(store.write(path, parts))


async def declare_login(found: Scene) -> None:
    """Repeats the step `DeclareDatabase` until no login is missing."""
    async with asyncio.timeout(10):
        while (await found.observed()).lacks_login:
            assert await found.carry_out(DeclareDatabase("demo-0", "app", "app", ())) is Result.DONE


@pytest.mark.parametrize("is_new", [False, True])
def test_only_a_new_lakebase_demands_tls_and_says_so(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch, is_new: bool
) -> None:
    """The clients of an earlier release's lakebase may not use TLS, and Node's `pg` would fail on the changed URI."""
    Told(monkeypatch)
    if is_new:
        cast("Object", store.objects[f"{SHOP}/secrets/demo-ca"]["data"])["requires-tls"] = "eA=="

    async def whole() -> str:
        async with scene(store) as found:
            await declare_login(found)
            return hba(demo(), (await found.observed()).site)

    assert ("hostnossl all,replication all all reject" in asyncio.run(whole())) == is_new
    assert login_in(store)["uri"].endswith("/app?sslmode=require" if is_new else "/app")
    assert login_in(store)["jdbc-uri"].endswith("&sslmode=require") == is_new


def test_a_changed_password_reaches_postgresql_and_then_the_other_keys(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: PostgreSQL refused the new password, and `uri` kept the old password."""
    told = Told(monkeypatch)

    async def whole() -> None:
        async with scene(store) as found:
            await declare_login(found)
            drawn = login_in(store)["password"]
            assert told.passwords == [drawn]

            bring(store, password="of: a/person")
            async with asyncio.timeout(10):
                while not (await found.observed()).lacks_login:
                    pass
            await declare_login(found)

            assert told.passwords == [drawn, "of: a/person"]
            login = login_in(store)
            assert conninfo_to_dict(login["uri"])["password"] == login["password"] == "of: a/person"
            assert "of%3A%20a%2Fperson" in login["jdbc-uri"]
        async with scene(store) as found:
            # A restarted operator finds nothing to do.
            assert not (await found.observed()).lacks_login

    asyncio.run(whole())


@pytest.mark.parametrize(
    "brought",
    [
        {"password": "mine"},
        MINE,
        {**MINE, "host": "demo-rw", "uri": "postgresql+asyncpg://app:p@demo-rw.shop.svc:5432/app"},
        {**MINE, "host": "Demo-RW.shop.svc.cluster.local.\n", "uri": "host=demo-rw.shop user=app"},
        {**MINE, "host": "", "jdbc-uri": "jdbc:postgresql://demo-rw.shop.svc.corp.example/app?password=a@b"},
        {**MINE, "host": "demo-rw:5432", "pgpass": "*:5432:app:app:mine"},
    ],
)
def test_the_operator_completes_a_login_secret_of_a_user(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch, brought: dict[str, str]
) -> None:
    """The user owns such a Secret, so it is not deleted with the lakebase."""
    told = Told(monkeypatch)
    bring(store, **brought)

    async def whole() -> None:
        async with scene(store) as found:
            await declare_login(found)

    asyncio.run(whole())

    login = login_in(store)
    assert told.passwords == ["mine"]
    assert (login["username"], login["host"], login["type"]) == ("app", "demo-rw.shop", "postgresql")
    assert conninfo_to_dict(login["uri"])["password"] == "mine"
    assert "ownerReferences" not in metadata_of(store.objects[f"{SHOP}/secrets/demo-app"])


def test_an_upgrade_completes_secrets_and_sets_no_password(store: ApiInMemory, monkeypatch: pytest.MonkeyPatch) -> None:
    """A user may have changed the password with `ALTER ROLE`, and an upgrade must not undo that."""
    told = Told(monkeypatch)
    login = Login("demo-rw.shop", 5432, "app", "drawn", "app")
    bring(store, **{name: str(value) for name, value in login.parts.items()}, uri=login.uri)
    made = {**metadata(OWNER, "demo-app"), "uid": "s"}
    store.write(f"{SHOP}/secrets/demo-app", {"metadata": made})

    async def whole() -> None:
        async with scene(store) as found:
            found.found["status"] = {"bootstrap": {"declared": True}}
            assert (await found.observed()).lacks_login
            await declare_login(found)

    asyncio.run(whole())

    assert told.passwords == []
    assert login_in(store)["pgpass"] == "demo-rw.shop:5432:app:app:drawn\n"


@pytest.mark.parametrize("other", [{"username": "ana", "password": "p"}, {"password": "p", "redis-host": "cache"}])
def test_a_secret_with_other_contents_is_refused_by_name(store: ApiInMemory, other: dict[str, str]) -> None:
    """The Secret may belong to another program, so the operator must not change it."""
    bring(store, **other)

    async def whole() -> None:
        async with scene(store) as found:
            step = DeclareDatabase("demo-0", "app", "app", ())
            outcome = await found.platform.apply(read_manifest(found.found), step)
            assert (outcome.result, "Secret demo-app" in outcome.message) == (Result.REFUSED, True)

    asyncio.run(whole())

    assert login_in(store) == other


@pytest.mark.parametrize(
    ("key", "address"),
    [
        ("host", "db.example.org"),
        ("host", "demo-rw.staging"),
        ("host", "demo-rw.shop.example.org"),
        ("uri", "postgresql://app:mine@db.example.org/app"),
        ("uri", "postgresql://app:mine@demo-rw:5432,db.example.org:5432/app"),
        ("uri", "mysql://app:mine@[broken/app"),
        ("jdbc-uri", "jdbc:postgresql://db.example.org/app?password=mine"),
        ("pgpass", "db.example.org:5432:app:app:mine"),
    ],
)
def test_a_secret_for_another_server_is_refused(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch, key: str, address: str
) -> None:
    """Regression: the address was overwritten, which sent an application to an empty database."""
    told = Told(monkeypatch)
    bring(store, **MINE, **{key: address})

    async def whole() -> None:
        async with scene(store) as found:
            await found.observed()
            outcome = await found.outcome(DeclareDatabase("demo-0", "app", "app", ()))
            assert outcome.result is Result.REFUSED
            assert f"Secret demo-app names another server than demo-rw.shop in `{key}`" in outcome.message
            assert "mine" not in outcome.message

    asyncio.run(whole())

    assert (login_in(store), told.passwords) == ({**MINE, key: address}, [])


def test_a_labelled_secret_of_another_controller_supplies_the_password(
    store: ApiInMemory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: a Secret of External Secrets or Sealed Secrets was refused. Its controller would undo any write."""
    monkeypatch.setattr("lakebase_operator.platform.kubernetes.login_secrets.POLL_SECONDS", 1e-6)
    told, path = Told(monkeypatch), f"{SHOP}/secrets/demo-app"
    owner = {"apiVersion": "bitnami.com/v1alpha1", "kind": "SealedSecret", "name": "x", "uid": "x", "controller": True}

    def supply(password: str, **labels: str) -> Object:
        meta = {"name": "demo-app", "namespace": "shop", "labels": labels, "ownerReferences": [owner]}
        return store.write(path, {"kind": "Secret", "metadata": meta, "stringData": {"password": password}})

    async def whole() -> None:
        async with scene(store) as found:
            supply("of another database")
            outcome = await found.outcome(DeclareDatabase("demo-0", "app", "app", ()))
            assert (outcome.result, f"label it {LABEL}=demo" in outcome.message) == (Result.REFUSED, True)
            for password in ("one", "two"):
                supplied = supply(password, **{LABEL: "demo"})
                await declare_login(found)
                assert store.objects[path] == supplied
                assert f":{password}@" in texts_of(store.objects[f"{path}-login"])["uri"]
        async with scene(store) as found:
            assert not (await found.observed()).lacks_login, "a new operator sets no password"
            store.remove(path)
            assert not (await found.observed()).lacks_login, "the name stays free for the controller"

    asyncio.run(whole())
    assert told.passwords == ["one", "two"]
