"""Extensions that are added to an installed PostgreSQL: `lakebase extension add`, and `lakebase engine add-extensions` below it.

Set-up has fetched the packages. Fetching them, and their own suites, are tested by `tests/extensions` in `make soak`.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path
from unittest.mock import patch

import psycopg
import pytest

from lakebase_operator.platform.local import debian_archive
from lakebase_operator.platform.local.added_extensions import VARIABLE, AddedExtensions, MergeFailed, merge
from lakebase_operator.platform.local.engine import NotReady, find_engine
from lakebase_operator.platform.local.extension_fetch import check_loading
from lakebase_operator.resources.kubernetes.extensions import LOAD_CHECK
from lakebase_testing.admin import figure
from lakebase_testing.documents import commands
from lakebase_testing.environment import TESTED_MAJOR, environment, fetched_extensions, scratch
from lakebase_testing.extension_data import WORKLOADS
from lakebase_testing.local import LocalLakebase, compute_spec, superuser_dsn
from lakebase_testing.postgres import StockServer, base_backup, value
from lakebase_testing.shell import typed
from lakebase_testing.undoing import commit, stored

NAMES = ("timescaledb", "rum", "age")
_EXTENSION = """
#include "postgres.h"
#include "fmgr.h"
PG_MODULE_MAGIC;
int outer(void);
PG_FUNCTION_INFO_V1(answer);
Datum answer(PG_FUNCTION_ARGS) { PG_RETURN_INT32(outer()); }
"""


def answers(dsn: str) -> list[object]:
    """What the queries about the three extensions' data find."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        return [WORKLOADS[name].answers(connection) for name in NAMES]


@pytest.mark.promise(
    "Extensions are added to a running lakebase, and what they store in their own way outlives the primary"
)
def test_extensions_that_store_data_in_their_own_way_are_added_and_survive_a_failover() -> None:
    """The data is larger than the cache, and the next primary starts on an empty disk. Then a mistake is reverted beside them.

    Regression: a statement of `revert` made AGE crash the primary.
    """
    added = scratch("extensions")
    with LocalLakebase(up=False, parameters={"shared_buffers": "2MB"}, environment={VARIABLE: str(added)}) as lakebase:
        lakebase.change(compute=compute_spec(0, cache={"size": "16Mi"}))
        lakebase.up()
        plain = lakebase.directory.settings().engine
        assert (plain.extensions, plain.bin_dir(TESTED_MAJOR)) == ("", plain.postgres_bin_dir)
        shutil.copytree(fetched_extensions() / str(TESTED_MAJOR), added / str(TESTED_MAJOR))

        lakebase.command("extension", "add", "TimescaleDB", f"postgresql-{TESTED_MAJOR}-rum", "age")

        (documented,) = commands("docs/guides/extensions.md", "Add an extension on one machine")
        assert "Apache edition" in typed(documented, lakebase.root, {VARIABLE: str(added)})
        with lakebase.connect() as connection:
            assert set(NAMES) <= {name for (name,) in connection.execute("select name from pg_available_extensions")}
        with patch.dict(lakebase.environment, {VARIABLE: str(added / "other")}):
            assert "lacks age, rum, timescaledb" in lakebase.up(check=False).stderr
        listed = json.loads(lakebase.command("extension", "list", "--json").stdout)
        assert {row["name"] for row in listed if row["state"] == "added"} == set(NAMES)
        before = lakebase.declare(
            databases=[{"name": "app", "owner": "app", "extensions": [{"name": it} for it in NAMES]}]
        )
        with psycopg.connect(superuser_dsn(lakebase.directory, before.primary), autocommit=True) as connection:
            for name in NAMES:
                WORKLOADS[name].write(connection)
        expected = answers(superuser_dsn(lakebase.directory, before.primary))
        assert figure(lakebase.metrics_port(before.primary), "block_evictions_total") > 0

        lakebase.command("kill", "primary", "--lose-disk")
        lakebase.wait_failover(before.term)

        assert answers(superuser_dsn(lakebase.directory, lakebase.settled().primary)) == expected
        with lakebase.connect() as connection:
            commit(connection, "CREATE TABLE public.mistaken AS SELECT 'paid' AS status")
            xid = commit(connection, "UPDATE mistaken SET status = 'cancelled'")
            assert xid in stored(lakebase).command("history", "--table=mistaken", "--limit=1").stdout
            lakebase.command("revert", xid, "--apply")
            assert value(connection, "TABLE mistaken") == "paid"


def compile_library(target: Path, source: str, *options: str) -> None:
    """Compiles a shared library."""
    config = [environment().postgres_bin / "pg_config", "--includedir-server"]
    headers = subprocess.check_output(config, text=True).strip()
    target.parent.mkdir(parents=True, exist_ok=True)
    command = ["cc", "-std=gnu23", "-fPIC", "-shared", f"-I{headers}", "-o", target, "-xc", "-", *options]
    subprocess.run(command, input=source, text=True, check=True)


@pytest.fixture(scope="module")
def extension() -> Path:
    """An extension whose library needs one in `system/`, which needs another. A RUNPATH keeps them from inheriting a path."""
    root = scratch("extension") / "it's: $odd"
    linked = (f"-L{root}/system", "-Wl,--enable-new-dtags,-rpath,/nonexistent")
    compile_library(root / "system/libinner.so", "int inner(void) { return 41; }")
    compile_library(
        root / "system/libouter.so", "int inner(void); int outer(void) { return inner() + 1; }", *linked, "-linner"
    )
    compile_library(root / "lib/answer.so", _EXTENSION, *linked, "-louter")
    (root / "share/extension").mkdir(parents=True)
    (root / "share/extension/answer.control").write_text("default_version = '1'\n")
    (root / "share/extension/answer--1.sql").write_text(
        "CREATE FUNCTION answer() RETURNS int LANGUAGE c AS '$libdir/answer';"
    )
    return root


def merged(into: Path, *extensions: Path) -> None:
    """Runs `add-extensions` for the tests' PostgreSQL."""
    merge(str(environment().lakebase), str(environment().postgres_bin), extensions, into)


def test_running_server_gets_and_loses_an_extension_with_libraries_of_its_own(extension: Path) -> None:
    """No variable leads to those libraries: the programs that PostgreSQL starts would inherit it."""
    into = scratch("merged") / "a: $b"
    merged(into)
    program = (into / "bin/postgres").stat()
    server = StockServer.create(scratch("stock"), base_backup())
    server.process.command = [str(into / "bin/postgres"), "-D", str(server.data)]
    server.start()
    try:
        with server.connect() as connection:
            merged(into, extension)
            connection.execute("create extension answer; create extension hstore")
            assert value(connection, "select answer()") == 42
            stub = (into / "lib/answer.so").stat().st_ino
            merged(into, extension)
            assert (into / "lib/answer.so").stat().st_ino == stub

            merged(into)
            assert value(connection, "select count(*) from pg_available_extensions where name = 'answer'") == 0
    finally:
        server.stop()
    assert (into / "bin/postgres").stat().st_ino == program.st_ino
    assert (into / "bin/postgres").read_bytes() == (environment().postgres_bin / "postgres").read_bytes()


def test_pod_refuses_an_extension_whose_library_cannot_be_loaded(extension: Path) -> None:
    """Regression: the pod started, and the error came with the first query of the extension's data."""
    image, into = scratch("image") / "answer", scratch("merged")
    shutil.copytree(extension, image)
    command = ["sh", "-ceu", f'{LOAD_CHECK}\ncheck_loading "$@"', "sh", into, image]
    merged(into, image)
    subprocess.run(command, check=True)

    (image / "system/libinner.so").unlink()
    merged(into, image)
    refused = subprocess.run(command, capture_output=True, text=True, check=False)

    assert refused.returncode == 1
    assert "answer cannot be loaded in this image of PostgreSQL: libinner.so => not found - name" in refused.stderr


def test_keyring_that_is_too_old_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: users of Ubuntu 22.04 got only apt's words about an unsigned repository."""
    monkeypatch.setattr(debian_archive, "_KEYRING", Path("/usr/share/keyrings/debian-archive-removed-keys.gpg"))

    with pytest.raises(NotReady, match="is too old for this release of Debian: download"):
        debian_archive.DebianArchive(tmp_path, 17).update()


def test_wrong_directories_are_refused_before_anything_is_written(extension: Path, tmp_path: Path) -> None:
    """A second run removes what does not belong, so the first must not take a directory with other files."""
    (tmp_path / "lib").mkdir()
    with pytest.raises(MergeFailed, match="it holds lib: choose a directory that is empty"):
        merged(tmp_path, extension)
    with pytest.raises(MergeFailed, match="it is no extension's directory"):
        merged(tmp_path / "new", extension / "share")
    assert [path.name for path in tmp_path.rglob("*")] == ["lib"]


def test_installation_follows_the_added_packages_and_is_kept_if_it_cannot(extension: Path, tmp_path: Path) -> None:
    """Without the extensions, a restarted primary could not read its data."""
    added, plain, engine = AddedExtensions(tmp_path), str(environment().postgres_bin), str(environment().lakebase)
    assert added.merged(engine, plain, TESTED_MAJOR) == plain
    (empty := tmp_path / "other" / str(TESTED_MAJOR) / "empty").mkdir(parents=True)
    assert AddedExtensions(empty.parents[1]).merged_or_last(engine, plain, TESTED_MAJOR) == plain
    shutil.copytree(extension, tmp_path / f"{TESTED_MAJOR}/answer")
    bin_dir = added.merged(engine, plain, TESTED_MAJOR)
    assert Path(bin_dir).with_name("lib").joinpath("answer.so").exists()

    (tmp_path / f"{TESTED_MAJOR}/empty").mkdir()
    # The clock of files may not have ticked.
    os.utime(tmp_path / str(TESTED_MAJOR), (0, 0))

    with pytest.raises(MergeFailed, match="empty: it is no extension's directory"):
        added.merged(engine, plain, TESTED_MAJOR)
    assert added.merged_or_last(engine, plain, TESTED_MAJOR) == bin_dir
    shutil.rmtree(tmp_path / str(TESTED_MAJOR))
    assert added.merged(engine, plain, TESTED_MAJOR) == bin_dir


@pytest.mark.parametrize(
    ("missing", "cause"),
    [("library", "it needs the library libinner.so"), ("symbol", "it needs the function or variable inner")],
)
def test_package_that_cannot_be_loaded_is_refused(extension: Path, tmp_path: Path, missing: str, cause: str) -> None:
    """Preloaded, it would keep PostgreSQL from starting."""
    broken, engine = Path(shutil.copytree(extension, tmp_path / "rum")), find_engine(TESTED_MAJOR)
    check_loading(["rum"], {"rum": broken}, engine, tmp_path / "merged")
    (broken / "system/libinner.so").unlink()
    if missing == "symbol":
        compile_library(broken / "system/libinner.so", "int other;")

    with pytest.raises(NotReady, match=cause):
        check_loading(["rum"], {"rum": broken}, engine, tmp_path / "merged")
