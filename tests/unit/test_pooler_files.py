"""What a manifest may say about a pooler, and the files that follow from it."""

import re
from pathlib import Path

import pytest

from lakebase_operator.api.cluster import LakebaseCluster
from lakebase_operator.api.pgbouncer_hba import check_behind_pooler, pooler_line
from lakebase_operator.api.pooler import PARAMETERS, Pooler
from lakebase_operator.api.status import Identity
from lakebase_operator.proxy.find_pgbouncer import VARIABLE, PgBouncerMissing, find_pgbouncer
from lakebase_operator.proxy.session_settings import with_sessions
from lakebase_operator.resources.kubernetes.site import PodSite
from lakebase_operator.resources.member_manifest import Manifest
from lakebase_operator.resources.pooler_config import pooler


def rendered(**spec: object) -> Manifest:
    """Returns the first pooler of a lakebase with this spec."""
    spec["objectStorage"] = {"url": "s3://bucket/demo"}
    document = {
        "apiVersion": "lakebase.dev/v1alpha1",
        "kind": "LakebaseCluster",
        "metadata": {"name": "demo"},
        "spec": spec,
    }
    return pooler(
        LakebaseCluster.model_validate(document), Identity(cluster="c", branch="b"), "demo-pooler-0", PodSite("")
    )


@pytest.mark.parametrize(
    ("line", "expected", "is_refused"),
    [
        ("# a comment", "", False),
        ("local all all reject", "", False),
        ("host app a,b 10.1.2.3/8 trust # office", "host app a,b 10.0.0.0/8 scram-sha-256", False),
        ("hostnogssenc all all fe80:: ffff:: reject", "host all all fe80::/16 reject", False),
        ("hostssl all a all cert", "hostssl all a all reject", False),
        ("hostssl all a all md5 clientcert=verify-ca", "hostssl all a all reject", False),
        ("host all +staff all md5", "", False),
        ("host all +staff 10.0.0.0/8 reject", "host all all 10.0.0.0/8 reject", True),
        ('host samerole "/^a" all reject', "host all all all reject", True),
        ("host @file a samenet reject", "host all a all reject", True),
        ("host all a 10.0.0.0 255.0.255.0 reject", "host all a all reject", True),
    ],
)
def test_access_rules_fail_closed(line: str, expected: str, is_refused: bool) -> None:
    """PgBouncer skips a line that it cannot read, which would admit those whom the line rejects."""
    assert pooler_line(line) == expected
    assert bool(check_behind_pooler(line)) == is_refused


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("auth_type", "any"),
        ("pool_mode", "session"),
        ("query_timeout", "5s"),
        ("server_reset_query", "x\nauth_type = any"),
    ],
)
def test_unsafe_parameters_are_refused(name: str, value: str) -> None:
    """These would switch passwords off, or keep PgBouncer from starting."""
    with pytest.raises(ValueError, match=name):
        Pooler(parameters={name: value})


def test_parameters_are_documented() -> None:
    """A refusal sends the user to this list."""
    text = (Path(__file__).parents[2] / "docs/guides/pooler.md").read_text()
    assert [name for name in PARAMETERS if f"`{name}`" not in text] == []


def test_sleep_overrides_idle_connections_without_a_restart() -> None:
    """Connections that the pooler keeps would keep the lakebase awake."""
    sleepy = rendered(
        pooler={"parameters": {"min_pool_size": "5", "server_idle_timeout": "0"}}, compute={"sleepAfter": "10s"}
    )
    assert {"min_pool_size = 0", "server_idle_timeout = 5.0"} < set(sleepy.files["pgbouncer.ini"].splitlines())
    assert sleepy.revision == rendered(pooler={"mode": "session"}).revision


def test_update_changes_nothing_for_the_clients_of_an_earlier_pooler() -> None:
    """They would lose their cancel keys, or their `search_path` by a reset query that has had no effect so far."""
    text = rendered(pooler={"parameters": {"server_reset_query": "DISCARD ALL"}}).files["pgbouncer.ini"]
    earlier, present = (dict(re.findall(r"(?m)^(\w+) = (.*)$", each)) for each in (text, with_sessions(text)))

    assert not {"peer_id", "server_reset_query_always"} & set(earlier)
    assert (present["peer_id"], present["server_reset_query_always"]) == ("1", "1")
    assert "DISCARD" not in present["server_reset_query"]


def test_old_or_missing_pgbouncer_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian 12 and 13 have releases with known holes."""
    program = tmp_path / "pgbouncer"
    monkeypatch.setenv(VARIABLE, str(program))
    with pytest.raises(PgBouncerMissing, match="does not run"):
        find_pgbouncer()
    program.write_text("#!/bin/sh\necho PgBouncer 1.9.0\n")
    program.chmod(0o755)
    with pytest.raises(PgBouncerMissing, match=r"is PgBouncer 1\.9\.0: install"):
        find_pgbouncer()


def test_old_pgbouncer_on_path_is_passed_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian's package must not hide the one that `make install` has brought."""
    for name, version in (("pgbouncer", "1.18.0"), ("installed", "1.26.1")):
        (tmp_path / name).write_text(f"#!/bin/sh\necho PgBouncer {version}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.delenv(VARIABLE, raising=False)
    monkeypatch.setenv("PATH", str(tmp_path))

    found = find_pgbouncer([str(tmp_path / "missing"), str(tmp_path / "installed")])

    assert found in (tmp_path / "installed", Path("/usr/sbin/pgbouncer"))


def test_a_refused_line_is_quoted_without_its_options() -> None:
    """The message goes to the status and to the operator's log."""
    problem = check_behind_pooler("host all +staff all ldap ldapserver=ldap ldapbindpasswd=secret")
    assert "+staff" in problem
    assert "secret" not in problem
