"""A support report goes to third parties, so no secret planted anywhere in a lakebase may appear in the report."""

import base64
import zipfile
from pathlib import Path

import pytest

from lakebase_operator.cli.kubernetes.redaction import REMOVED, Redaction
from lakebase_operator.cli.kubernetes.report import Findings, named_secrets, write
from lakebase_operator.resources.kubernetes.meta import Object

PASSWORD = "Drawn-by the/operator@1"
KEY = "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0w\n-----END PRIVATE KEY-----\n"
BUCKET = "wJalrXUtnFEMI/K7MDENG"
OTHERS = ["of-an-overlay", "of-a-statement", "of-a-setting", "of-a-uri", "of-a-log", "of-a-token", "of-a-row"]
"""Secret values that appear in no Secret object, so only patterns can find them."""


def secret(name: str, **data: str) -> Object:
    """Returns a Secret as the API server stores it after `kubectl apply`."""
    encoded = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
    applied = {"kubectl.kubernetes.io/last-applied-configuration": str(encoded)}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "annotations": applied}, "data": encoded}


SECRETS = [
    secret("demo-app", type="postgresql", user="app", password=PASSWORD, uri=f"postgresql://app:{PASSWORD}@demo-rw"),
    secret("demo-ca", **{"ca.crt": "(certificate)", "ca.key": KEY}),
    secret("demo-s3", AWS_SECRET_ACCESS_KEY=BUCKET, AWS_ALLOW_HTTP="true"),
]
SPEC: Object = {
    "paused": True,
    "bootstrap": {"initdb": {"postInitSQL": ["CREATE ROLE r PASSWORD $x$of-a-statement$x$"]}},
    "postgres": {"parameters": {"app.jwt_secret": "of-a-setting", "work_mem": "4MB"}},
    "objectStorage": {"url": "s3://bucket/demo", "credentials": {"secretName": "demo-s3"}},
}
LAKEBASE: Object = {
    "kind": "LakebaseCluster",
    "metadata": {"name": "demo", "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "of-a-statement"}},
    "spec": SPEC,
    "status": {"acceptedSpec": SPEC, "previousSpec": SPEC},
}
POD: Object = {
    "kind": "Pod",
    "metadata": {"name": "demo-0"},
    "spec": {
        "containers": [
            {
                "env": [
                    {"name": "PROXY_PASSWORD", "value": "of-an-overlay"},
                    {"name": "PROXY", "value": "http://me:of-a-uri@proxy:3128"},
                    {"name": "TZ", "value": "UTC"},
                ],
                "args": [f"--key={BUCKET}"],
            }
        ]
    },
}
LOG = f"""
2026-01-01T10:00:00Z demo-0 connects to postgresql://app:of-a-uri@demo-rw:5432/app
2026-01-01T10:00:01Z statement: ALTER ROLE app PASSWORD 'of-a-log'
2026-01-01T10:00:02Z {{"password": "of-a-log", "state": "running"}}
2026-01-01T10:00:03Z Authorization: Bearer of-a-token
2026-01-01T10:00:04Z S3 refuses {BUCKET}
2026-01-01T10:00:05Z wrong login: {PASSWORD}
2026-01-01T10:00:05Z {{"detail":"Key (name)=(of-a-row) already exists.","logger":"postgres"}}
{KEY}
2026-01-01T10:00:06Z term 7 is ours
"""


@pytest.fixture
def files(tmp_path: Path) -> dict[str, str]:
    """The files of a generated report, by name."""
    findings = Findings(
        SECRETS, {"lakebase.yaml": [LAKEBASE], "pods.yaml": [POD]}, {"logs/demo-0.log": LOG}, [PASSWORD]
    )
    write(tmp_path / "report.zip", findings)
    with zipfile.ZipFile(tmp_path / "report.zip") as archive:
        return {name: archive.read(name).decode() for name in archive.namelist()}


@pytest.mark.parametrize("planted", [PASSWORD, KEY.splitlines()[1], BUCKET, *OTHERS])
def test_nothing_secret_gets_into_a_report(files: dict[str, str], planted: str) -> None:
    """Neither the plain nor the base64 form of a secret appears in any file."""
    encoded = base64.b64encode(planted.encode()).decode()

    assert [name for name, text in files.items() if planted in text or encoded in text] == []


def test_report_keeps_the_information_that_support_needs(files: dict[str, str]) -> None:
    """An empty report would also contain no secrets."""
    assert set(files) == {"lakebase.yaml", "logs/demo-0.log", "missing.txt", "pods.yaml", "secrets.yaml"}
    assert all(
        text in files["lakebase.yaml"] for text in ("secretName: demo-s3", "s3://bucket/demo", "4MB", "paused: true")
    )
    assert all(
        text in files["logs/demo-0.log"]
        for text in ("connects to postgresql://", "@demo-rw:5432/app", '"state": "running"', "term 7 is ours")
    )
    assert "value: UTC" in files["pods.yaml"]
    assert all(text in files["secrets.yaml"] for text in ("name: demo-app", "- password", "- AWS_SECRET_ACCESS_KEY"))


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("host=h password=a'b;c user=u", f"host=h password={REMOVED} user=u"),
        ("postgres://u:p@ss@host/db?x=1", f"postgres://{REMOVED}@host/db?x=1"),
        (r'said "{\"api_key\":\"x y\",\"n\":1}"', rf'said "{{\"api_key\":{REMOVED},\"n\":1}}"'),
        (r"ALTER ROLE r PASSWORD E'a\'b c' VALID", f"ALTER ROLE r PASSWORD E{REMOVED} VALID"),
        ("ssl_passphrase_command = 'echo x'", f"ssl_passphrase_command = {REMOVED}"),
        ("rolpassword SCRAM-SHA-256$4096:salt$key:key", f"rolpassword {REMOVED}"),
        ("password authentication failed for user app", "password authentication failed for user app"),
        ("password_encryption = scram-sha-256", "password_encryption = scram-sha-256"),
        ("certificate of a/b@c, see s3://bucket/prefix", "certificate of a/b@c, see s3://bucket/prefix"),
    ],
)
def test_what_looks_like_a_password_is_removed_and_what_does_not_stays(text: str, left: str) -> None:
    """Redaction by pattern also covers passwords that no Secret of the lakebase contains."""
    assert Redaction([]).text(text) == left


def test_documents_lose_postgresqls_log_and_the_queries_for_metrics() -> None:
    """The status of an ended pod has the end of its log, and a compute's ConfigMap has the user's SQL."""
    log = 'WARN a query for PostgreSQL\'s metrics fails error=of-a-row\n{"statement":"of-a-row","logger":"postgres"}\nfull'
    document: Object = {"message": log, "data": {"postgres-metrics.toml": 'sql = "select 1"'}}

    assert Redaction([]).document(document) == {"message": "full", "data": {"postgres-metrics.toml": REMOVED}}


def test_keys_of_a_standby_are_among_the_values_that_are_removed() -> None:
    """A store's error may repeat them."""
    assert named_secrets({"spec": {"standby": {"credentials": {"secretName": "west"}}}}) == ["west"]
