"""PostgreSQL's own tests of logical decoding pass on a writer that logs its slots."""

import re
import subprocess

import pytest

from lakebase_testing.cluster import LocalCluster
from lakebase_testing.environment import environment, give_to_postgres, is_root
from lakebase_testing.page_service import PageServiceSettings

_DRIVERS = {"sql": "regress/pg_regress", "specs": "isolation/pg_isolation_regress"}
_TESTS_MIN = 12


@pytest.mark.promise("PostgreSQL's own tests of logical decoding pass")
@pytest.mark.parametrize("kind", ["sql", pytest.param("specs", marks=pytest.mark.soak)])
def test_the_suite_of_test_decoding_passes(kind: str) -> None:
    """Runs each file of the suite, with the suite's own settings."""
    suite = environment().postgres_tests / "test_decoding"
    settings = dict(re.findall(r"(\w+) = (\S+)", (suite / "logical.conf").read_text()))
    names = sorted(file.stem for file in (suite / kind).iterdir())
    with LocalCluster(members=1, page_service=PageServiceSettings(shards=1)) as cluster:
        writer = cluster.start_writer({**settings, "max_prepared_transactions": "2"})
        out = cluster.directory / "results"
        out.mkdir()
        where = [f"--bindir={environment().postgres_bin}", f"--inputdir={suite}", f"--expecteddir={suite}"]
        server = ["--host=127.0.0.1", f"--port={writer.port}", "--user=postgres"]

        result = subprocess.run(
            [str(environment().postgres_tests / _DRIVERS[kind]), *where, *server, *names],
            capture_output=True,
            text=True,
            check=False,
            cwd=give_to_postgres(out),
            user=environment().postgres_user if is_root() else None,
        )

        differences = "".join(file.read_text(errors="replace")[:20_000] for file in out.rglob("regression.diffs"))
        assert result.returncode == 0, f"{result.stdout}{result.stderr}{differences}"
        assert len(re.findall(r"^ok \d+", result.stdout, re.MULTILINE)) == len(names) >= _TESTS_MIN
