"""Hostnames as people type them, the rules for roles with certificates, OAuth, and the settings that are overridden."""

import re
from dataclasses import replace

import pytest

from control_plane.clusters import demo
from control_plane.scenes import cluster, look, ready
from lakebase_operator.api.allowed_changes import check_settings
from lakebase_operator.api.branch import hosted
from lakebase_operator.api.manifest import ManifestError, parse_branch
from lakebase_operator.api.overridden_settings import BY_TLS, without_overridden
from lakebase_operator.plan.certificate_model import Certificates
from lakebase_operator.plan.planner import plan
from lakebase_operator.plan.roles_model import SetClientCertificate
from lakebase_operator.resources.client_tls import certificate_name, common_name, with_certificates
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.pg_hba import hba, ident, pooler_hba

SITE = PodSite("s3://bucket")
SHOP = {"name": "shop", "login": True, "clientCertificate": True}
BY_CERTIFICATE = "cert clientname=DN map=lakebase_roles"
IMPORT = {"import": {"from": {"path": "/old"}}}
OAUTH = "hostssl all ana all oauth issuer=https://login.example.com scope=openid"


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        (" DB.Example.COM. ", "db.example.com"),
        ("*.Bücher.example", "*.xn--bcher-kva.example"),
        ("[2001:DB8:0::7]", "2001:db8::7"),
        ("db.internal", "db.internal"),
        ("localhost", "localhost"),
    ],
)
def test_hostnames_are_spelt_as_in_certificates(typed: str, meant: str) -> None:
    """Two spellings of a host are one entry."""
    assert cluster(services={"hostnames": [typed, meant]}).spec.services.hostnames == (meant,)


@pytest.mark.parametrize(
    "typed",
    [
        *("", "db..com", "db.example.com:5432", "https://db.example.com", "a.com,DNS:b.com", "*.com", "db*.example.com"),
        *("10.0.0.256", "10.0.0.0/8", "0.0.0.0", "fe80::1%eth0", "straße.example", f"{'a' * 64}.com"),
        *("demo-sk-0", "operator", "other-rw.shop", "x.shop.svc", "*.shop.svc.corp.example", "*.svc.corp", "cluster.local"),
    ],
)  # fmt: skip
def test_what_is_no_host_or_another_servers_is_refused(typed: str) -> None:
    """A name ends up in a certificate that members and a company's clients trust."""
    with pytest.raises(ValueError, match=re.escape(repr(typed))):
        cluster(services={"hostnames": [typed]})


def test_a_branch_has_no_hostnames_and_no_certificate_logins() -> None:
    """It shares the lakebase's authority, and other people may be allowed to create it."""
    head = {"apiVersion": "lakebase.dev/v1alpha1", "kind": "Branch", "metadata": {"name": "trial"}}
    base = cluster(services={"hostnames": ["db.example.com"]}, roles=[SHOP]).spec

    assert not hosted(parse_branch({**head, "spec": {"cluster": "demo"}}), base).spec.needs_tls
    with pytest.raises(ManifestError, match="no such field"):
        parse_branch({**head, "spec": {"cluster": "demo", "services": {"hostnames": ["db.example.com"]}}})


def test_roles_get_different_names_that_suit_secrets_and_certificates() -> None:
    """PostgreSQL's names are case-sensitive, and may have any character."""
    names = {
        certificate_name(it) for it in ("a_b", "a-b", "a.b", "A_b", "a__b", "_", "ü", "x" * 63, "x" * 62, "X" * 63)
    }

    assert len(names) == len({*map(common_name, names)}) == 10
    assert all(re.fullmatch(r"[a-z0-9]+((\.|-+)[a-z0-9]+)*", it) and len(common_name(it)) <= 63 for it in names)


def test_no_roles_certificate_fits_the_maps_of_operator_and_pooler() -> None:
    """On Kubernetes the common name `operator` logs in as a superuser."""
    names = ("operator", "demo-pooler-0", "x,CN=demo-pooler-0")
    lines = ident(SITE, cluster(pooler={}, roles=[{**SHOP, "name": it} for it in names])).splitlines()
    maps = [line.split()[:2] for line in lines]

    for name in (common_name(certificate_name(it)) for it in names):
        for branch, wanted in (("", ["lakebase_roles"]), ("L=22222222-2222,", [])):
            subject = f"CN={name},OU=client,{branch}O=11111111-1111"
            assert [
                it for it, who in maps if who == name or (who[0] == '"' and re.search(who[2:-1], subject))
            ] == wanted


@pytest.mark.parametrize(
    ("line", "before"),
    [
        ("hostssl db ana,shop 10.0.0.0/8 md5", [f'hostssl db "shop" 10.0.0.0/8 {BY_CERTIFICATE}']),
        ("hostssl all all 10.0.0.0 255.0.0.0 cert", [f'hostssl all "shop" 10.0.0.0 255.0.0.0 {BY_CERTIFICATE}']),
        ('host all "shop" all md5', [f'hostssl all "shop" all {BY_CERTIFICATE}', 'host all "shop" all reject']),
        ("hostnossl all all all md5", ['hostnossl all "shop" all reject']),
        *((it, []) for it in ("host all all all reject", "host all shopper all md5", "local all all md5", "# all", "")),
        ("hostssl all all all md5 clientcert=verify-ca", []),
    ],
)
def test_a_certificate_takes_the_place_of_a_password(line: str, before: list[str]) -> None:
    """It admits a role nowhere else."""
    assert list(with_certificates([line], ["shop"])) == [*before, line]


def test_certificates_are_issued_renewed_and_removed() -> None:
    """A certificate that is current causes no step."""
    observed = look(ready())
    later, declared = observed.now_ms + 1, cluster(roles=[SHOP])

    def steps(**clients: int) -> list[tuple[str, bool]]:
        made = plan(declared, replace(observed, certificates=Certificates({"demo-0": later}, clients=clients)))
        return [(it.name, it.is_wanted) for it in made.steps if isinstance(it, SetClientCertificate)]

    assert steps() == steps(shop=observed.now_ms) == [("shop", True)]
    assert steps(shop=later, gone=later) == [("gone", False)]


@pytest.mark.parametrize(
    ("major", "line", "libraries", "message"),
    [
        (17, OAUTH, "a", "needs PostgreSQL 18"),
        (18, OAUTH.removesuffix("scope=openid"), "a", "issuer and scope"),
        (18, f"{OAUTH} map=m delegate_ident_mapping=1", "a", "not both"),
        (18, OAUTH, "", "oauth_validator_libraries"),
        (18, OAUTH, "a, b", "validator=NAME"),
        (18, f"{OAUTH} validator=c", "a", "validator=NAME"),
    ],
)
def test_oauth_that_postgresql_would_not_load_is_refused(major: int, line: str, libraries: str, message: str) -> None:
    """No compute would start."""
    with pytest.raises(ValueError, match=message):
        cluster(postgres={"majorVersion": major, "hba": [line], "parameters": {"oauth_validator_libraries": libraries}})


def test_oauth_rejects_its_clients_while_17_runs() -> None:
    """The manifest may say 18 before an upgrade, or after its undo."""
    declared = cluster(postgres={"majorVersion": 18, "hba": [OAUTH], "parameters": {"oauth_validator_libraries": "a"}})

    assert OAUTH in hba(declared, SITE, major=18)
    assert "hostssl all ana all reject\n" in hba(declared, SITE, major=17)


def test_an_overridden_setting_is_refused_only_when_it_is_added() -> None:
    """On one machine a user's own certificate is in force until the manifest asks for the lakebase's."""
    own = {"parameters": {"ssl": "ON", "ssl_cert_file": "/mine.crt"}}
    plain, named = cluster(postgres=own).spec, cluster(postgres=own, roles=[SHOP]).spec

    assert check_settings(None, plain) == check_settings(named, named) == []
    assert [it.split()[1] for it in check_settings(plain, named)] == ["ssl_cert_file"]
    assert SITE.postgres_parameters.keys() == BY_TLS.keys()


def test_settings_that_are_in_force_or_equal_ours_are_not_refused() -> None:
    """Manifests copy them from `SHOW ALL`, and must bring their lakebase back after a deletion."""
    defaults = {"wal_log_hints": "off", "wal_decode_buffer_size": "512kB", "recovery_min_apply_delay": "0ms"}
    harmless = {**SITE.postgres_parameters, **defaults, "sync_replication_slots": "Off"}

    assert check_settings(None, cluster(postgres={"parameters": harmless}, roles=[SHOP]).spec) == []
    assert without_overridden({**harmless, "synchronized_standby_slots": "gone"}) == harmless


@pytest.mark.parametrize(
    ("parameters", "bootstrap", "is_reported"),
    [
        ({"wal_log_hints": "off"}, {"initdb": {}}, False),
        ({"wal_log_hints": "off"}, IMPORT, True),
        ({"wal_log_hints": "on"}, IMPORT, False),
        ({"wal_decode_buffer_size": "1MB"}, {"initdb": {}}, True),
    ],
)
def test_a_setting_that_may_be_overridden_is_reported(
    parameters: dict[str, str], bootstrap: object, is_reported: bool
) -> None:
    """Only `initdb` is sure to turn data checksums on."""
    declared = cluster(postgres={"parameters": parameters}, bootstrap=bootstrap, compute={"replicas": 1})

    status = plan(declared, look(ready())).status

    assert (status.reason("SettingsOverridden") is not None) is is_reported


@pytest.mark.parametrize(("line", "admits"), [("host all a 10.0.0.0/8 md5", False), ("hostnossl all a all md5", True)])
def test_only_a_line_for_clients_without_tls_comes_before_the_demand(line: str, admits: bool) -> None:
    """A user who only restricts the networks must not lose the demand."""
    cluster, site = demo(postgres={"hba": [line]}), PodSite("s3://bucket", requires_tls=True)

    for rules in (hba(cluster, site), pooler_hba(cluster, site)):
        assert (rules.index(line) < rules.index("hostnossl all,replication all all reject")) == admits
