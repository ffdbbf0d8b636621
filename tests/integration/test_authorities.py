"""The certificate authority of a lakebase on Kubernetes: its renewal, and a company's authority that signs it.

openssl checks the certificates as libpq does.
"""

import asyncio
import base64
import shutil
import subprocess
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import cast

import pytest

from lakebase_operator import naming
from lakebase_operator.api.object_storage import SecretReference
from lakebase_operator.api.status import Identity, SafekeeperGrant
from lakebase_operator.plan.model import EnsureMember, Result
from lakebase_operator.plan.roles_model import SetClientCertificate
from lakebase_operator.platform.certificate_validity import lifetime
from lakebase_operator.platform.kubernetes.api import Api, ApiFailed
from lakebase_operator.platform.kubernetes.apply_objects import ObjectWriter
from lakebase_operator.platform.kubernetes.certificates import Authority, next_change
from lakebase_operator.platform.kubernetes.signatures import certificates_in, root_key_id
from lakebase_operator.platform.kubernetes.watch_cache import Objects
from lakebase_operator.resources.client_tls import common_name
from lakebase_operator.resources.kubernetes.meta import Owner, metadata
from lakebase_operator.resources.kubernetes.pod import certificate
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.safekeeper import safekeeper
from lakebase_testing import operator_scene
from lakebase_testing.api_in_memory import ApiInMemory, served
from lakebase_testing.environment import environment
from lakebase_testing.examples import example_field

CLUSTER = "11111111-1111-1111-1111-111111111111"
MEMBER = safekeeper(
    "demo",
    Identity(cluster=CLUSTER, branch=CLUSTER),
    SafekeeperGrant(name="demo-sk-0", member=1),
    PodSite("s3://bucket"),
)
HOST = "demo-sk-0.shop.svc.corp.example"
SECRETS = "/api/v1/namespaces/shop/secrets"
DAY_SECONDS = 86_400
OPENSSL = shutil.which("openssl") or "openssl"
COMPANY = SecretReference.model_validate(example_field("certificate-authority.yaml", "certificateAuthority"))


@pytest.fixture(autouse=True)
def without_programs(monkeypatch: pytest.MonkeyPatch) -> None:
    """The operator must find no `openssl`, and need none."""
    monkeypatch.setenv("PATH", "/nonexistent")


@dataclass
class Scene:
    """An operator's authority, and the Secrets in a simulated API server."""

    store: ApiInMemory
    authority: Authority
    directory: Path

    async def issue(self) -> tuple[Path, Path]:
        """Lets the operator issue the member's certificate; returns the files of its chain, and of the authorities that the
        member trusts.
        """
        await self.authority.ensure(CLUSTER, MEMBER, [MEMBER.name], kept=True)
        assert not self.authority.is_due(MEMBER.name)
        found = self.content(certificate(MEMBER.name))
        # Each file gets a name of its own: a test compares earlier files with later ones.
        files = [self.directory / f"{self.store.version}-{name}" for name in ("tls.crt", "ca.crt")]
        for file, name in zip(files, ("tls.crt", "ca.crt"), strict=True):
            file.write_text(found[name])
        return files[0], files[1]

    async def renew(self) -> None:
        """Does the next step in the renewal of the authority."""
        due_ms = self.authority.seen(()).authority
        assert due_ms is not None
        await self.authority.renew(due_ms)
        # A second operator that saw the same state repeats the step: nothing changes.
        before = self.content(naming.authority("demo"))
        await self.authority.renew(due_ms)
        assert self.content(naming.authority("demo")) == before

    def content(self, name: str) -> dict[str, str]:
        """The decoded contents of a Secret."""
        data = cast("dict[str, str]", self.store.objects[f"{SECRETS}/{name}"]["data"])
        return {key: base64.b64decode(value).decode() for key, value in data.items()}


@asynccontextmanager
async def scene(directory: Path) -> AsyncGenerator[Scene]:
    """A scene without any Secrets."""
    store = ApiInMemory()
    async with served(store.answer) as access:
        api = Api(access)
        objects = Objects(api, ["shop"], lambda _found, _is_gone: None)
        lakebase, owner = str(environment().lakebase), Owner("demo", "shop", "u")
        try:
            authority = Authority(ObjectWriter(api, objects, owner), lakebase, directory / "operator", "corp.example")
            yield Scene(store, authority, directory)
        finally:
            await api.close()


def openssl(*arguments: object) -> bool:
    """Runs openssl; returns whether it succeeded."""
    return subprocess.run([OPENSSL, *map(str, arguments)], check=False, capture_output=True).returncode == 0


def printed_by_openssl(*arguments: object) -> str:
    """Runs openssl, which must succeed."""
    return subprocess.check_output([OPENSSL, *map(str, arguments)], text=True)


def constraints_of(authority: Path) -> str:
    """The constraints that an authority sets for certificates below it."""
    return printed_by_openssl("x509", "-in", authority, "-noout", "-ext", "basicConstraints")


def subject_of(shown: Path) -> str:
    """The subject of a certificate, as PostgreSQL spells it for `pg_ident.conf`."""
    printed = printed_by_openssl("x509", "-in", shown, "-noout", "-subject", "-nameopt", "RFC2253")
    return printed.strip().removeprefix("subject=")


def is_trusted(shown: Path, trusted: Path) -> bool:
    """Whether a client that trusts these authorities accepts a server as the member."""
    server = ["-purpose", "sslserver", "-verify_hostname", HOST]
    return openssl("verify", "-x509_strict", *server, "-CAfile", trusted, "-untrusted", shown, shown)


@pytest.mark.promise("Old and new certificates are both trusted while an authority is replaced")
def test_old_and_new_certificates_are_trusted_while_an_authority_is_replaced(tmp_path: Path) -> None:
    """The new files reach members one by one, and clients keep old copies of `ca.crt`. So old and new certificates must both be
    accepted until the last certificate of the old authority has expired.
    """

    async def whole() -> None:
        async with scene(tmp_path) as found:
            old, trusts_old = await found.issue()
            # With a path length, Go clients would refuse the certificates of an authority below this one.
            assert "pathlen" not in constraints_of(trusts_old)
            await found.renew()
            assert found.authority.is_due(MEMBER.name)
            new, trusts_both = await found.issue()

            assert [is_trusted(shown, trusts_old) for shown in (old, new)] == [True, True]
            assert [is_trusted(shown, trusts_both) for shown in (old, new)] == [True, True]

            await found.renew()
            last, trusts_new = await found.issue()

            assert [is_trusted(shown, trusts_new) for shown in (old, new, last)] == [False, True, True]

    asyncio.run(whole())


def test_an_authority_that_a_released_operator_stored_keeps_working(tmp_path: Path) -> None:
    """Those lifted the path length with this call of openssl."""
    own, key, stored = tmp_path / "ca.pem", tmp_path / "ca.key", tmp_path / "stored.pem"
    subprocess.run([environment().lakebase, "ca", "init", tmp_path, "--cluster", CLUSTER], check=True)
    (tmp_path / "more").write_text("basicConstraints=critical,CA:TRUE\n")
    signer = ["-CA", own, "-CAkey", key, "-preserve_dates", "-extfile", tmp_path / "more"]
    assert openssl("x509", "-in", own, *signer, "-out", stored)
    content = {"ca.crt": stored.read_bytes(), "ca.key": key.read_bytes(), "cluster": CLUSTER.encode()}
    data = {name: base64.b64encode(text).decode() for name, text in content.items()}

    async def whole() -> None:
        async with scene(tmp_path) as found:
            meta = metadata(Owner("demo", "shop", "u"), "demo-ca", annotations={naming.ANNOTATION_RENEW: "1"})
            found.store.write(f"{SECRETS}/demo-ca", {"kind": "Secret", "data": data, "metadata": meta})
            await found.authority.load(None)
            old, _ = await found.issue()
            await found.renew()
            new, _ = await found.issue()

            assert [is_trusted(shown, stored) for shown in (old, new)] == [True, True]

    asyncio.run(whole())


def test_the_new_authority_issues_although_the_answer_to_its_creation_was_lost(tmp_path: Path) -> None:
    """The operator once kept using the old authority. After the next renewal, members no longer trusted it, and had no
    certificate of another one.
    """

    async def whole() -> None:
        async with scene(tmp_path) as found:
            await found.issue()
            due_ms = found.authority.seen(()).authority
            assert due_ms is not None
            found.store.hangs_up = True
            with pytest.raises(ApiFailed):
                await found.authority.renew(due_ms)
            found.store.hangs_up = False

            await found.authority.load(None)

            assert found.authority.is_due(MEMBER.name)

    asyncio.run(whole())


def test_an_authority_is_trusted_for_as_long_as_what_it_issued_is_valid(tmp_path: Path) -> None:
    """Certificates are valid for a year, so the next authority takes over more than a year before the old one expires."""
    company(tmp_path)
    trusted = (tmp_path / "company.pem").read_text()
    begins, ends = lifetime(trusted)
    assert ends - begins == 90 * DAY_SECONDS

    assert next_change(trusted, now=0) == ends - 400 * DAY_SECONDS
    assert next_change(2 * trusted, now=ends) == ends + 370 * DAY_SECONDS


def company(directory: Path, *constraints: str, options: str = "-newkey rsa:2048") -> dict[str, str]:
    """A company's authority as cert-manager writes it into a Secret."""
    certificate, key = directory / "company.pem", directory / "company.key"
    usage = ["-addext", "keyUsage=critical,keyCertSign", *(f"-addext={each}" for each in constraints)]
    made = ["-nodes", "-subj", "/C=DE/O=Größe, Inc./CN=company", "-days", 90, "-keyout", key, "-out", certificate]
    assert openssl("req", "-x509", "-utf8", *options.split(), *made, *usage)
    contents = {"tls.crt": certificate.read_text(), "tls.key": key.read_text()}
    return {name: base64.b64encode(text.encode()).decode() for name, text in contents.items()}


def issued_by_a_thief(directory: Path, host: str) -> Path:
    """A client certificate for `host`, issued with the lakebase's own key, as after a theft of that key."""
    command = [environment().lakebase, "ca", "issue", directory / "operator", "--role=client", "--name=thief"]
    subprocess.run([*command, "--host", host], check=True, capture_output=True)
    return directory / "operator" / "thief.pem"


@pytest.mark.promise("Clients that trust a company's authority trust the lakebase that it signs for")
def test_clients_that_trust_a_company_trust_the_lakebase_that_it_signs_for(tmp_path: Path) -> None:
    """This also holds while the lakebase's authority is replaced. A stolen key of the lakebase must not let a thief pose as
    another host of the company.
    """

    async def whole() -> None:
        async with scene(tmp_path) as found:
            await found.authority.load(COMPANY)
            found.store.write(f"{SECRETS}/company", {"kind": "Secret", "data": company(tmp_path), "metadata": {}})
            trusts_company = tmp_path / "company.pem"

            shown, trusts_own = await found.issue()
            assert [is_trusted(shown, trusted) for trusted in (trusts_company, trusts_own)] == [True, True]
            for _ in ("another one takes over", "the old one is forgotten"):
                await found.renew()
                shown, trusts_own = await found.issue()
                assert [is_trusted(shown, trusted) for trusted in (trusts_company, trusts_own)] == [True, True]

            chain = ["-CAfile", trusts_company, "-untrusted", shown]
            assert openssl("verify", *chain, "-purpose", "sslserver", issued_by_a_thief(tmp_path, HOST))
            assert not openssl("verify", *chain, "-purpose", "sslserver", issued_by_a_thief(tmp_path, "bank"))
            assert not openssl("verify", *chain, "-purpose", "sslclient", issued_by_a_thief(tmp_path, HOST))

            await found.authority.load(None)
            assert found.authority.is_due(MEMBER.name)

    asyncio.run(whole())


@pytest.mark.parametrize(
    "options",
    [
        "-newkey ed25519",
        "-newkey rsa-pss -pkeyopt rsa_keygen_bits:2048",
        # `cryptography` announces that it will refuse this number, which old authorities have. Keep to a version that reads it.
        pytest.param(
            "-newkey ec -pkeyopt ec_paramgen_curve:P-384 -set_serial 0",
            marks=pytest.mark.filterwarnings("ignore:Parsed a serial number"),
        ),
        "-newkey rsa:2048 -addext subjectKeyIdentifier=0102030405060708 -addext authorityKeyIdentifier=none -sha1",
    ],
)
def test_a_company_may_have_any_common_kind_of_authority(tmp_path: Path, options: str) -> None:
    """The identifier of its key is compared with what earlier operators have read with openssl."""

    async def whole() -> None:
        async with scene(tmp_path) as found:
            await found.authority.load(COMPANY)
            data = company(tmp_path, options=options)
            found.store.write(f"{SECRETS}/company", {"kind": "Secret", "data": data, "metadata": {}})
            shown, _ = await found.issue()

            assert is_trusted(shown, tmp_path / "company.pem")
            read = printed_by_openssl("x509", "-in", tmp_path / "company.pem", "-noout", "-ext", "subjectKeyIdentifier")
            signer = found.authority.seen(()).signer
            assert signer is not None
            assert bytes.fromhex(signer.root_key_id).hex(":") == read.split()[-1].lower()

    asyncio.run(whole())


@pytest.mark.parametrize("extensions", ["", "keyUsage=keyCertSign"])
def test_a_company_authority_needs_no_basic_constraints(tmp_path: Path, extensions: str) -> None:
    """`openssl x509 -req -signkey` makes such roots, and libpq trusts them. Regression: they were refused."""
    root, key, request, more = (tmp_path / name for name in ("company.pem", "company.key", "request", "more"))
    more.write_text(extensions)
    assert openssl("req", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=company", "-keyout", key, "-out", request)
    signing = ["-in", request, "-key", key, "-out", root]
    # Since 3.2, openssl makes version 1 only with this option.
    if extensions or not openssl("req", "-x509v1", *signing):
        assert openssl("x509", "-req", *signing, *(["-extfile", more] if extensions else []))
    data = {name: base64.b64encode(it.read_bytes()).decode() for name, it in (("tls.crt", root), ("tls.key", key))}

    async def whole() -> None:
        async with scene(tmp_path) as found:
            await found.authority.load(COMPANY)
            found.store.write(f"{SECRETS}/company", {"kind": "Secret", "data": data, "metadata": {}})
            shown, _ = await found.issue()

            # libpq does not ask for `-x509_strict`.
            assert openssl("verify", "-purpose", "sslserver", "-CAfile", root, "-untrusted", shown, shown)

    asyncio.run(whole())


def test_a_root_is_identified_although_its_name_is_in_latin_1(tmp_path: Path) -> None:
    """Old roots have such names, which `cryptography` cannot read. Regression: the authorities below them were refused."""
    (tmp_path / "old").write_text("[req]\nstring_mask=default\ndistinguished_name=name\n[name]\n")
    company(tmp_path, "subjectKeyIdentifier=0102030405060708", options=f"-newkey ed25519 -config {tmp_path}/old")

    assert root_key_id((tmp_path / "company.pem").read_text()) == "0102030405060708"


@pytest.mark.parametrize("key", ["its own", "another", "none"])
def test_a_company_authority_is_checked_before_the_lakebase_has_its_own(tmp_path: Path, key: str) -> None:
    """Regression: a standby has none until its promotion, and learnt only then that clients would not trust it."""

    async def whole() -> None:
        async with scene(tmp_path) as found:
            data = company(tmp_path)
            data["tls.key"] = {"its own": data["tls.key"], "another": company(tmp_path)["tls.key"], "none": ""}[key]
            found.store.write(f"{SECRETS}/company", {"kind": "Secret", "data": data, "metadata": {}})

            await found.authority.load(COMPANY)

            signer = found.authority.seen(()).signer
            assert signer is not None
            assert ("Secret company" in signer.problem) == (key != "its own")

    asyncio.run(whole())


def test_a_companys_authority_vouches_for_the_declared_hostnames(tmp_path: Path) -> None:
    """The constraint on the lakebase's authority follows the manifest, with wildcards and with addresses of both families."""
    hostnames = ("*.db.example.com", "192.0.2.7", "2001:db8::7", "sql.example.org")

    async def whole() -> None:
        async with scene(tmp_path) as found:
            await found.authority.load(COMPANY)
            found.store.write(f"{SECRETS}/company", {"kind": "Secret", "data": company(tmp_path), "metadata": {}})
            shown, _ = await found.issue()
            assert found.authority.is_due(MEMBER.name, hostnames=hostnames)

            await found.authority.ensure(CLUSTER, MEMBER, [MEMBER.name], kept=True, hostnames=hostnames)

            assert [found.authority.is_due(MEMBER.name, hostnames=it) for it in (hostnames, ())] == [False, True]
            shown.write_text(found.content(certificate(MEMBER.name))["tls.crt"])
            chain = ["-CAfile", tmp_path / "company.pem", "-untrusted", shown, "-purpose", "sslserver"]
            for host in ("eu.db.example.com", "sql.example.org", HOST):
                assert openssl("verify", *chain, "-verify_hostname", host, shown)
            for address in hostnames[1:3]:
                assert openssl("verify", *chain, "-verify_ip", address, shown)
            assert openssl("verify", *chain, issued_by_a_thief(tmp_path, "sql.example.org"))
            for host in ("www.example.com", "192.0.2.8", "2001:db8::8"):
                assert not openssl("verify", *chain, issued_by_a_thief(tmp_path, host))

    asyncio.run(whole())


def test_a_roles_certificate_follows_the_authority_and_is_no_servers(tmp_path: Path) -> None:
    """Computes get the authorities of a rotation one by one, so the next certificate must also suit those that lag."""
    name = naming.client_certificate("demo", "shop")

    async def whole() -> None:
        async with scene(tmp_path) as found:
            _, trusted = await found.issue()
            for _ in ("the first authority", "another one takes over", "the old one is forgotten"):
                assert not found.authority.seen(()).clients.get("shop")
                await found.authority.set_client(SetClientCertificate("shop", is_wanted=True))

                assert found.authority.seen(()).clients["shop"] > 0
                data, shown = cast("dict[str, str]", found.store.objects[f"{SECRETS}/{name}"]["data"]), tmp_path / "crt"
                assert data.keys() == {"ca.crt", "tls.crt", "tls.key", "tls.p12"}
                shown.write_bytes(base64.b64decode(data["tls.crt"]))
                assert subject_of(shown) == f"CN={common_name('shop')},OU=client,O={CLUSTER}"
                (tmp_path / "p12").write_bytes(base64.b64decode(data["tls.p12"]))
                stored = printed_by_openssl("pkcs12", "-in", tmp_path / "p12", "-passin", "pass:lakebase", "-nodes")
                assert certificates_in(stored) == certificates_in(shown.read_text())
                assert base64.b64decode(data["tls.key"]).decode() in stored
                assert stored.count("friendlyName: user") == 2
                before, (_, trusted) = trusted, await found.issue()
                for authorities in (before, trusted):
                    chain = ["-CAfile", authorities, "-untrusted", shown, shown]
                    assert [openssl("verify", "-purpose", it, *chain) for it in ("sslclient", "sslserver")] == [
                        True,
                        False,
                    ]
                await found.renew()

            await found.authority.set_client(SetClientCertificate("shop", is_wanted=False))
            assert f"{SECRETS}/{name}" not in found.store.objects

    asyncio.run(whole())


@pytest.mark.parametrize(
    "extension",
    ["", "basicConstraints=critical,CA:TRUE,pathlen:0", "basicConstraints=CA:FALSE", "1.2.3=critical,DER:0500"],
)
def test_a_lakebase_works_when_its_company_authority_cannot_sign(tmp_path: Path, extension: str) -> None:
    """The company's Secret is missing, or clients would refuse an authority below it: the lakebase works, and its status names
    the problem.
    """

    async def whole() -> None:
        async with scene(tmp_path) as found:
            if extension:
                data = company(tmp_path, extension)
                found.store.write(f"{SECRETS}/company", {"kind": "Secret", "data": data, "metadata": {}})
            await found.authority.load(COMPANY)
            shown, trusts_own = await found.issue()
            assert is_trusted(shown, trusts_own)
            signer = found.authority.seen(()).signer
            assert signer is not None
            assert "Secret company" in signer.problem

    asyncio.run(whole())


@pytest.mark.promise("Clients can verify a compute by every name of its Services")
def test_a_computes_certificate_has_every_name_of_the_services(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients with `sslmode=verify-full` accept only the name that they connect to, and any compute may become the primary."""
    lakebase = environment().lakebase
    store = operator_scene.first_objects(tmp_path, monkeypatch)
    # The scene's engine and authority are stand-ins that issue nothing.
    monkeypatch.setenv("PATH", str(Path(lakebase).parent))
    store.remove(f"{SECRETS}/demo-ca")

    async def whole() -> None:
        async with operator_scene.scene(store) as found:
            await found.observed()
            step = EnsureMember(replace(found.making("demo-1").manifest, cluster=CLUSTER))
            outcome = await found.outcome(step)
            assert outcome.result is Result.DONE, outcome.message

    asyncio.run(whole())

    assert {"requires-tls", "default-requests"} <= {
        *cast("dict[str, str]", store.objects[f"{SECRETS}/demo-ca"]["data"])
    }
    data = cast("dict[str, str]", store.objects[f"{SECRETS}/{certificate('demo-1')}"]["data"])
    for name in ("tls.crt", "ca.crt"):
        (tmp_path / name).write_bytes(base64.b64decode(data[name]))

    def is_accepted(host: str) -> bool:
        return openssl("verify", "-verify_hostname", host, "-CAfile", tmp_path / "ca.crt", tmp_path / "tls.crt")

    endings = ("", ".shop", ".shop.svc", ".shop.svc.cluster.local")
    names = [service + ending for service in ("demo-rw", "demo-ro", "demo-r") for ending in endings]
    assert [name for name in names if not is_accepted(name)] == []
    assert not is_accepted("demo-rw.staging.svc.cluster.local")
