"""Which PostgreSQL `up` chooses, and what it checks before it writes."""

import shutil
from pathlib import Path

import pytest

from lakebase_operator.api.manifest import ManifestError, read_cluster
from lakebase_operator.platform.local.directory import Directory
from lakebase_operator.platform.local.engine import NotReady, find_engine
from lakebase_operator.platform.local.manifests import DEFAULT, read_wish
from lakebase_operator.platform.local.preflight import claim_setup
from lakebase_testing.documents import TOP


def test_a_postgres_of_another_version_is_passed_over(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine may have PostgreSQL 15 on PATH, and 17 in the extra."""
    for directory, version in (("path", "15.8"), ("extra", "17.12")):
        (tmp_path / directory).mkdir()
        for name in ("postgres", "initdb", "lakebase", "liblakebase_vfs.so"):
            (tmp_path / directory / name).write_text(f"#!/bin/sh\necho '{name} (PostgreSQL) {version}'\n")
            (tmp_path / directory / name).chmod(0o755)
    directories = [str(tmp_path / "path"), str(tmp_path / "extra")]
    monkeypatch.setattr(
        "lakebase_operator.platform.local.engine.postgres_directories", dict.fromkeys((17, 18), directories).get
    )
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.setenv("LAKEBASE_BIN", directories[0])
    for name in ("LAKEBASE_TEST_PG", "LAKEBASE_PG17", "LAKEBASE_PG18", "LAKEBASE_VFS"):
        monkeypatch.delenv(name, raising=False)

    assert find_engine().describe_postgres() == f"PostgreSQL 17.12 from {tmp_path}/extra"
    with pytest.raises(NotReady, match=r"but PostgreSQL 18 is needed: run `make install`.* install PostgreSQL 18"):
        find_engine(18)

    shutil.rmtree(directories.pop())
    with pytest.raises(NotReady, match=r"15\.8, but PostgreSQL 17 or 18 is needed: run `make install`"):
        find_engine()

    directories.clear()
    with pytest.raises(NotReady, match=r"postgres is not on PATH: run `make install`.* install PostgreSQL 17"):
        find_engine()


@pytest.mark.parametrize(("version", "needed"), [("19rc1", "PostgreSQL 17 or 18"), ("18.1", "18.6"), ("17.5", "17.11")])
def test_a_named_postgres_of_another_version_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str, needed: str
) -> None:
    """The text names the version that was found, the one that is needed, and the variable that led to it."""
    (tmp_path / "postgres").write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {version}'\n")
    (tmp_path / "postgres").chmod(0o755)
    monkeypatch.setenv("LAKEBASE_TEST_PG", str(tmp_path))

    with pytest.raises(NotReady, match=f"{version}, but {needed}.*correct or unset LAKEBASE_TEST_PG"):
        find_engine()


def test_default_is_made_for_development(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Django's `manage.py test` creates a database. LAKEBASE_TEST_PG would name the major."""
    monkeypatch.delenv("LAKEBASE_TEST_PG")

    spec = read_wish(Directory(tmp_path), None).manifest.spec

    assert spec.postgres.major_version == 18
    assert [(role.name, role.createdb, role.superuser) for role in spec.roles] == [("app", True, False)]


def test_default_has_a_replica_three_safekeepers_and_a_page_server(tmp_path: Path) -> None:
    """The manual promises these numbers, and shows the manifest."""
    spec = read_wish(Directory(tmp_path), None).manifest.spec

    assert (spec.compute.replicas, spec.safekeepers.count, spec.page_servers.shards) == (1, 3, None)
    assert f"```{DEFAULT}```" in (TOP / "docs/guides/local.md").read_text()


def test_object_storage_is_required_outside_of_up() -> None:
    """Pods have no common directory for pages."""
    with pytest.raises(ManifestError, match=r"spec\.objectStorage: this field is required"):
        read_cluster(DEFAULT)


def test_one_up_at_a_time_sets_up_a_directory(tmp_path: Path) -> None:
    """The second one gives up if the first one is stuck. Other directories are not affected."""
    with (
        claim_setup(tmp_path),
        claim_setup(tmp_path / "other"),
        pytest.raises(NotReady, match="another `up` is at work"),
    ):
        claim_setup(tmp_path, seconds=0.1)

    claim_setup(tmp_path).close()
