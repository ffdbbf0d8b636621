"""The Secrets and statuses of Databases, on an API server in memory. `tests/api_server` has the whole way."""

import asyncio
import base64
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from aiohttp import web
from psycopg.conninfo import conninfo_to_dict

from control_plane.scenes import cluster
from lakebase_operator.api.cluster import ClusterSpec
from lakebase_operator.api.roles import EntryRecord
from lakebase_operator.api.status import ClusterStatus
from lakebase_operator.plan.roles_model import Tenant, label
from lakebase_operator.platform.admin_access import Credentials
from lakebase_operator.platform.kubernetes.api import Api
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.database_objects import LABEL
from lakebase_operator.platform.kubernetes.tenancy import Tenancy, report_strays
from lakebase_operator.platform.kubernetes.watch_cache import Objects, conditions, texts_of
from lakebase_operator.resources.kubernetes.meta import DATABASE, KINDS, Object, new_object
from lakebase_operator.tasks import cancel
from lakebase_testing.api_in_memory import ApiInMemory, Handler, served
from lakebase_testing.operator_scene import OWNER
from lakebase_testing.waiting import PATIENCE_SECONDS

NAMESPACES = ["shop", "a", "b"]


def declare(store: ApiInMemory, namespace: str, name: str, **spec: object) -> None:
    """Creates a Database for the lakebase shop/demo."""
    meta: Object = {"name": name, "namespace": namespace, "generation": 1}
    written = new_object(DATABASE, meta, spec={"cluster": "demo", "clusterNamespace": "shop", **spec})
    store.write(KINDS[DATABASE].path(namespace, name), written)


def bring(store: ApiInMemory, name: str, password: str, **meta: object) -> None:
    """Creates a Secret in the namespace `a`."""
    written = new_object("Secret", {"name": name, "namespace": "a", **meta}, stringData={"password": password})
    store.write(KINDS["Secret"].path("a", name), written)


def reason(store: ApiInMemory, namespace: str, name: str) -> str:
    """The reason of a Database's condition; empty without one."""
    return conditions(store.objects[KINDS[DATABASE].path(namespace, name)]).get("Ready", {}).get("reason", "")


@dataclass
class Scene:
    """The Databases of a lakebase that allows the namespace `a`."""

    tenancy: Tenancy
    writer: ObjectWriter
    spec: ClusterSpec = field(default_factory=lambda: cluster(tenants={"namespaces": ["a"]}, pooler={}).spec)
    problems: dict[str, str] = field(default_factory=dict[str, str])
    tenants: tuple[Tenant, ...] | None = None
    is_standby: bool = False

    async def until(self, condition: Callable[[], object]) -> None:
        """Makes rounds in which each Database is applied at once, until the condition holds."""
        async with asyncio.timeout(PATIENCE_SECONDS):
            while not condition():
                entries = tuple(
                    EntryRecord(
                        entry=label(it), digest="d", password_version=it.version, problem=self.problems.get(it.name, "")
                    )
                    for it in self.tenants or ()
                    if it.version
                )
                status = ClusterStatus(phase="Standby") if self.is_standby else ClusterStatus(entries=entries)
                self.tenants = self.tenancy.observe(self.spec, status)
                await asyncio.sleep(0.02)


@asynccontextmanager
async def scene(answer: Handler, directory: Path) -> AsyncGenerator[Scene]:
    """A new operator."""
    authority = directory / "ca.pem"
    authority.write_text("the authority")
    async with served(answer) as access:
        api = Api(access)
        objects = Objects(api, NAMESPACES, lambda _found, _is_gone: None)
        writer = ObjectWriter(api, objects, OWNER)
        tenancy = Tenancy(writer, lambda: Credentials(authority, authority, authority), lambda: True)
        watching = asyncio.create_task(objects.run())
        try:
            await objects.ready()
            yield Scene(tenancy, writer)
        finally:
            await tenancy.close()
            await cancel(watching)
            await api.close()


@pytest.mark.promise("A Database neither reads nor overwrites a Secret that is not its own")
def test_each_database_gets_its_secret_or_the_cause(store: ApiInMemory, tmp_path: Path) -> None:
    """The refused ones stop no other, and a foreign Secret is listed only as metadata."""
    for name in ("new", "brought", "foreign", "controlled", "used", "postgres"):
        declare(store, "a", name)
    declare(store, "b", "outside")
    declare(store, "shop", "own")
    store.refused = KINDS["Secret"].path("shop")
    bring(store, "brought-database", "p@ss:/ wörd", labels={LABEL: "brought"})
    bring(store, "foreign-database", "theirs")
    controller = {"kind": "ExternalSecret", "name": "x", "uid": "x", "controller": True}
    bring(store, "controlled-database", "theirs", labels={LABEL: "controlled"}, ownerReferences=[controller])
    foreign = [store.objects[KINDS["Secret"].path("a", f"{name}-database")] for name in ("foreign", "controlled")]
    expected = {
        ("a", "new"): "Applied",
        ("a", "brought"): "Applied",
        ("a", "foreign"): "SecretUnusable",
        ("a", "controlled"): "Applied",
        ("a", "used"): "NameTaken",
        ("a", "postgres"): "ManifestRefused",
        ("b", "outside"): "NotAllowed",
        ("shop", "own"): "SecretUnusable",
    }

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        response = await store.answer(request)
        if (
            isinstance(response, web.Response)
            and "foreign-database" in (response.text or "")
            and "/secrets" in request.path
        ):
            assert "PartialObjectMetadata" in request.headers.get("Accept", "")
        return response

    async def whole() -> None:
        async with scene(answer, tmp_path) as found:
            found.problems["used"] = "NameTaken: by another"
            await found.until(lambda: {key: reason(store, *key) for key in expected} == expected)
            assert found.tenancy.passwords["Database a/brought"] == "p@ss:/ wörd"

    asyncio.run(whole())

    texts = texts_of(store.objects[KINDS["Secret"].path("a", "brought-database")])
    login = {"user": "brought", "password": "p@ss:/ wörd", "dbname": "brought", "port": "5432"}
    assert conninfo_to_dict(texts["uri"]) == {**login, "host": "demo-rw.shop.svc", "sslmode": "require"}
    assert conninfo_to_dict(texts["pooler-uri"]) == {**login, "host": "demo-pooler.shop.svc", "sslmode": "require"}
    assert texts["ca.crt"] == "the authority"
    assert all(it in store.objects.values() for it in foreign)
    assert KINDS["Secret"].path("b", "outside-database") not in store.objects


def test_a_new_operator_writes_nothing_and_follows_password_and_permission(store: ApiInMemory, tmp_path: Path) -> None:
    """Without the permission the Database leaves the observation, which ends its login."""
    declare(store, "a", "orders")
    path = KINDS["Secret"].path("a", "orders-database")

    async def whole() -> None:
        async with scene(store.answer, tmp_path) as first:
            await first.until(lambda: reason(store, "a", "orders") == "Applied")
        version = store.version
        async with scene(store.answer, tmp_path) as found:
            await found.until(lambda: found.tenants == first.tenants)
            assert store.version == version

            changed = store.write(path, {"metadata": {}, "data": {"password": base64.b64encode(b"new").decode()}})
            found.writer.objects.put(changed)
            found.tenancy.changed()
            await found.until(lambda: found.tenants != first.tenants)
            assert found.tenancy.passwords == {"Database a/orders": "new"}
            assert ":new@" in texts_of(store.objects[path])["uri"]

            found.spec = cluster().spec
            await found.until(lambda: found.tenants == () and reason(store, "a", "orders") == "NotAllowed")

    asyncio.run(whole())


def test_without_the_definition_databases_are_unknown(store: ApiInMemory, tmp_path: Path) -> None:
    """Taking them for deleted would end all logins. The operator is ready all the same."""

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        is_missing = request.path.endswith("/databases")
        return web.json_response({"reason": "NotFound"}, status=404) if is_missing else await store.answer(request)

    async def whole() -> None:
        async with scene(answer, tmp_path) as found:
            assert found.tenancy.observe(found.spec, None) is None

    asyncio.run(whole())


def test_only_a_database_whose_lakebase_is_missing_is_told_so(store: ApiInMemory, tmp_path: Path) -> None:
    """A new operator has no reconcilers at first."""
    declare(store, "shop", "early")
    declare(store, "shop", "typo", cluster="dmeo")
    declare(store, "a", "far", clusterNamespace="unwatched")
    store.write(KINDS["LakebaseCluster"].path("shop", "demo"), {"metadata": {}})

    async def whole() -> None:
        async with scene(store.answer, tmp_path) as found:
            await found.until(lambda: found.writer.objects.has_listed(DATABASE, NAMESPACES))
            await report_strays(found.writer.api, found.writer.objects, NAMESPACES, lambda _: False)

    asyncio.run(whole())

    found = [reason(store, *key) for key in (("shop", "early"), ("shop", "typo"), ("a", "far"))]
    assert found == ["", "NoLakebase", "NotAllowed"]


def test_databases_of_one_name_in_several_namespaces_stay_apart(store: ApiInMemory, tmp_path: Path) -> None:
    """Regression: the cache kept one for each name, so a namespace that was not even allowed ended another's login."""
    declare(store, "a", "orders")
    declare(store, "b", "orders")

    async def whole() -> None:
        async with scene(store.answer, tmp_path) as found:
            await found.until(lambda: [reason(store, it, "orders") for it in "ab"] == ["Applied", "NotAllowed"])
            assert list(found.tenancy.passwords) == ["Database a/orders"]

    asyncio.run(whole())


def test_supplied_passwords_are_followed_and_never_written(
    store: ApiInMemory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression: a Secret of External Secrets was refused, and a Database that came first took the name from it."""
    for name in ("_PAUSE_SECONDS", "_RETRY_SECONDS"):
        monkeypatch.setattr(f"lakebase_operator.platform.kubernetes.tenancy.{name}", 0.05)
    secrets = {"plain": "plain-database", "early": "early-database", "named": "vault"}
    controller = {"kind": "ExternalSecret", "name": "x", "uid": "x", "controller": True}
    declare(store, "a", "plain")
    bring(store, "plain-database", "zero", labels={LABEL: "plain"}, ownerReferences=[controller])
    for name in ("early", "named"):
        declare(store, "a", name, passwordSecret={"name": secrets[name]})
    bring(store, "vault", "without the label")

    asked = list[str]()

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        asked.append(request.query.get("fieldSelector", "").removeprefix("metadata.name="))
        return await store.answer(request)

    async def whole() -> None:
        async with scene(answer, tmp_path) as found:
            await found.until(lambda: {reason(store, "a", it) for it in ("early", "named")} == {"SecretUnusable"})
            assert KINDS["Secret"].path("a", "early-database") not in store.objects
            for password in ("one", "two"):
                before = {it.version for it in found.tenants or ()} | {""}
                for name, secret in secrets.items():
                    bring(store, secret, password, labels={LABEL: name}, ownerReferences=[controller])
                supplied = [store.objects[KINDS["Secret"].path("a", it)] for it in secrets.values()]
                await found.until(lambda before=before: before.isdisjoint(it.version for it in found.tenants or ()))
                await found.until(lambda: {reason(store, "a", it) for it in secrets} == {"Applied"})
                assert list(found.tenancy.passwords.values()) == [password] * 3
                assert all(it in store.objects.values() for it in supplied)
            asked.clear()
            await found.until(lambda: asked.count("vault") > 1)
            assert "named-database" not in asked, "an unchanged password costs one request"

    asyncio.run(whole())
    assert ":two@" in texts_of(store.objects[KINDS["Secret"].path("a", "named-database")])["uri"]


def test_a_database_of_a_standby_is_ready_for_the_promotion(store: ApiInMemory, tmp_path: Path) -> None:
    """Regression: it stayed `Pending`, so a sync of Flux or Argo CD never ended."""
    declare(store, "a", "orders")

    async def whole() -> None:
        async with scene(store.answer, tmp_path) as found:
            found.is_standby = True
            await found.until(lambda: reason(store, "a", "orders"))
            ready = conditions(store.objects[KINDS[DATABASE].path("a", "orders")])["Ready"]
            assert (ready["status"], ready["reason"]) == ("True", "Standby")
            found.is_standby = False
            await found.until(lambda: reason(store, "a", "orders") == "Applied")

    asyncio.run(whole())
