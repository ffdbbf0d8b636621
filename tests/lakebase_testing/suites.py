"""Runs PostgreSQL's own test suites on any server, and checks their results.

The suites may come from another minor release than the server, since a mirror may lack the latest source. Then some expected
files do not fit this server. In this case, the same server without our library shows the expected results: the same tests must
differ, with the same output.
"""

import re
import shutil
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from lakebase_testing.environment import environment, give_to_postgres, is_root

Suite = Literal["regress", "isolation"]

# PostgreSQL 17.11 has 225 and 121 tests; a lower number means that the schedule was shortened.
_TESTS_MIN = {"regress": 220, "isolation": 115}
_SCHEDULES = {"regress": "parallel_schedule", "isolation": "isolation_schedule"}
_TIMEOUT_SECONDS = 1400
# The settings that both suites need.
PARAMETERS = {"max_prepared_transactions": "2", "wal_level": "logical"}


@dataclass(frozen=True)
class Run:
    """The output of the suite's driver, and the directory with the results."""

    passed: list[str]
    failed: list[str]
    results: Path
    shown: str


def scheduled(suite: Suite) -> list[str]:
    """The tests in the suite's schedule, in order."""
    text = (environment().postgres_tests / suite / _SCHEDULES[suite]).read_text()
    return [
        name for line in text.splitlines() if line.startswith("test:") for name in line.removeprefix("test:").split()
    ]


def run_suite(suite: Suite, out: Path, server: list[str], only: Sequence[str] = ()) -> Run:
    """Runs the whole schedule, or `only` some tests. `server` has the arguments that name a server, or that let the driver start
    its own. They come last, and so override the others.
    """
    directory = environment().postgres_tests / suite
    out.mkdir()
    give_to_postgres(out)
    common = [
        f"--bindir={environment().postgres_bin}", "--user=postgres", f"--inputdir={directory}",
        f"--expecteddir={directory}", f"--outputdir={out}", *server,
    ]  # fmt: skip
    if suite == "regress":
        command = [str(directory / "pg_regress"), *common, f"--dlpath={directory}", "--max-concurrent-tests=20"]
    else:
        command = [str(directory / "pg_isolation_regress"), *common]
    return _run([*command, *(only or [f"--schedule={directory / _SCHEDULES[suite]}"])], out)


def contrib_modules() -> list[str]:
    """The modules of contrib that have tests for a running server, and are installed."""
    config = [environment().postgres_bin / "pg_config", "--pkglibdir"]
    libraries = Path(subprocess.check_output(config, text=True).strip())
    makefiles = {
        it.parent.name: it.read_text() for it in sorted(environment().postgres_tests.glob("contrib/*/Makefile"))
    }
    return [
        name
        for name, text in makefiles.items()
        if re.search("^REGRESS ", text, re.MULTILINE)
        and not re.search("^NO_INSTALLCHECK|^REGRESS_OPTS.*--temp-config|pl(perl|python)|sepgsql", text, re.MULTILINE)
        and any(libraries.glob(f"{ {'intarray': '_int', 'xml2': 'pgxml'}.get(name, name) }.so"))
    ]


def run_contrib(module: str, parent: Path, port: int) -> Run:
    """Runs a module's tests by its own makefile, in a copy below `parent`."""
    out = Path(shutil.copytree(environment().postgres_tests / "contrib" / module, parent / module))
    config, regress = environment().postgres_bin / "pg_config", environment().postgres_tests / "regress"
    server = ["PGHOST=127.0.0.1", f"PGPORT={port}", "PGUSER=postgres"]
    makefile = out / "Makefile"
    makefile.write_text(makefile.read_text().replace("$(top_builddir)/src/test/regress", str(regress)))
    make = ["make", "--silent", "USE_PGXS=1", f"PG_CONFIG={config}", "installcheck"]
    return _run(["env", "--unset=MAKEFLAGS", "--unset=MAKELEVEL", *server, *make], give_to_postgres(out))


def _run(command: list[str], out: Path) -> Run:
    result = subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        timeout=_TIMEOUT_SECONDS,
        cwd=out,
        user=environment().postgres_user if is_root() else None,
    )
    differences = out / "regression.diffs"
    shown = differences.read_text(errors="replace")[:20_000] if differences.exists() else result.stdout[-4000:]
    return Run(
        passed=re.findall(r"^ok \d+\s+[+-] (\S+)", result.stdout, re.MULTILINE),
        failed=re.findall(r"^not ok \d+\s+[+-] (\S+)", result.stdout, re.MULTILINE),
        results=out / "results",
        shown=shown + result.stderr,
    )


def is_of_this_server() -> bool:
    """Whether the suites have the server's minor release. Suites without a VERSION file were installed together with their
    server.
    """
    version_file = environment().postgres_tests / "VERSION"
    if not version_file.exists():
        return True
    version = version_file.read_text().strip()
    postgres = environment().postgres_bin / "postgres"
    server = subprocess.run([str(postgres), "--version"], capture_output=True, text=True, check=True).stdout
    return version in server.split()


def assert_passes(suite: Suite, run: Run, stock: Callable[[], Run]) -> None:
    """Asserts that the results equal those of a server without our library, and that all tests of the schedule ran.

    `stock` makes the run for the comparison, if the expected files have another minor release.
    """
    print(f"{suite}: {len(run.passed)} passed, {len(run.failed)} failed: {run.failed}")
    if run.failed and not is_of_this_server():
        theirs = stock()
        print(f"{suite} without the library: {len(theirs.passed)} passed, {len(theirs.failed)} failed: {theirs.failed}")
        assert len(theirs.passed) >= _TESTS_MIN[suite] - 20, theirs.shown
        for name in run.failed:
            assert name in theirs.failed, f"{name}\n{run.shown}"
            outputs = [(results / f"{name}.out").read_bytes() for results in (run.results, theirs.results)]
            assert outputs[0] == outputs[1], f"{name} differs from the server without our library\n{run.shown}"
    else:
        assert run.failed == [], f"{run.failed}\n{run.shown}"
    assert len(run.passed) + len(run.failed) >= _TESTS_MIN[suite], run.shown
    assert sorted(run.passed + run.failed) == sorted(scheduled(suite))
