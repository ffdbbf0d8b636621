"""docs/reference/ matches the models, the chart and the programs that it is generated from."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

TOP = Path(__file__).parents[2]
PAGES = {path.name: path.read_text() for path in (TOP / "docs" / "reference").iterdir()}
COMMITTED = {name: text for name, text in PAGES.items() if "scripts/reference" in text}
"""The generated pages, which name their generator."""
OF_ENGINE = {"lakebase.md", "configuration.md"}


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """The pages that `scripts/reference` generates. The page of `lakebase` needs a build and a sourced build/env.sh."""
    directory = tmp_path_factory.mktemp("reference")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    subprocess.run([sys.executable, TOP / "scripts" / "reference", directory], env=environment, check=True)
    return {path.name: path.read_text() for path in directory.iterdir()}


def test_committed_reference_is_up_to_date(written: dict[str, str]) -> None:
    """Catches a new field, value or option without `make generate`."""
    assert set(COMMITTED) - OF_ENGINE == set(written) - OF_ENGINE
    assert {name: COMMITTED[name] for name in written} == written, "run `make generate`"


@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("custom-resources.md", "| `compute.replicas` | 0 to 16 | | Unset: by `spec.size`, or else 2. |"),
        ("custom-resources.md", "| `retention.historySize` | size | `1Gi` |"),
        ("custom-resources.md", "| `objectStorage.credentials.secretName` | text | |"),
        ("custom-resources.md", "`certificateAuthority`, `kmsKey`, as in `objectStorage`."),
        ("custom-resources.md", "| `lakehouse.every` | [duration](times.md#durations), 1s to 1h |"),
        ("custom-resources.md", "| `objectStorage.url` | text | required |"),
        ("chart.md", "| `images.pullPolicy` | `Always`, `IfNotPresent`, `Never` | `IfNotPresent` |"),
        ("commands.md", "| `-f, --file FILE` | manifest: a LakebaseCluster, Branches, Databases, or several |"),
        (
            "commands.md",
            "| `--dir D` | **Local only.** directory of the lakebase (the nearest .lakebase, here or above) |",
        ),
        ("commands.md", "**On Kubernetes:** Open psql as the superuser."),
        ("commands.md", "Usage: `lakebase export DIR`."),
        ("commands.md", "Usage: `kubectl lakebase export LAKEBASE`."),
        (
            "commands.md",
            "| `--timeout S` | seconds to wait for completion (default: 3600, and longer while data is being loaded) |",
        ),
        ("lakebase.md", "Needs `--safekeeper`, `--cluster`, `--branch`, `--term`, `--writer`."),
        ("commands.md", "| `--to COMPUTE` | the new primary (default: the best replica, or a spare) |"),
        ("configuration.md", '| `disk.headroom` | size | `"256MiB"` | Free space'),
        ("configuration.md", '| `retention.lease_period` | duration | `"10min"` |'),
        ("configuration.md", '| `postgres.log` | `file`, `stderr` | `"file"` |'),
        ("configuration.md", "| `safekeepers` | array of tables | required | **Reload.**"),
        ("configuration.md", "| `page_service.version` | number | `0` | **Next start.**"),
        ("configuration.md", "| `tls.mode` | `required`, `off` | required |"),
        ("configuration.md", "| `backpressure.ingest_lag_bytes` | number | `268435456` |"),
    ],
)
def test_the_reference_has_what_its_sources_say(name: str, line: str) -> None:
    """A generator that dropped rows would still match its own committed output."""
    assert line in COMMITTED[name]


def test_status_fields_that_users_are_shown_are_in_the_reference() -> None:
    """The reference leaves out the operator's bookkeeping. A field that a guide or a printer column names is none."""
    sections = re.findall(
        r"^### \w+: status$(.+?)(?=^## |\Z)", COMMITTED["custom-resources.md"], re.MULTILINE | re.DOTALL
    )
    rows = re.findall(r"^\| `(\S+)` \|.*?(?:It (?:also )?has (`.+`)\. \|)?$", "".join(sections), re.MULTILINE)
    listed = {
        path.replace("[]", "")
        for name, inner in rows
        for path in (name, *(f"{name}.{field}" for field in re.findall(r"\w+", inner)))
    }
    pages = [
        path for part in ("start", "guides", "operations", "reference") for path in (TOP / "docs" / part).glob("*.md")
    ]
    texts = [path.read_text() for path in (*pages, *TOP.glob("examples/**/*.y*ml"), *TOP.glob("crds/*.yaml"))]

    named = set(re.findall(r"(?:`|\{\.|jsonPath: \.)status\.(\w+(?:\.\w+)*)", "".join(texts).replace("[]", "")))

    assert {"primary", "backup.last.newestCommit", "origin.holdsAlone"} <= named
    assert named - listed == set(), "add them to STATUS_FOR_USERS in scripts/reference"
    assert "restore.successor" not in listed
