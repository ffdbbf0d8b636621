"""The commands of the documents, run in a shell as they are written. Those for Kubernetes are in `tests/e2e`.

`lakebase_testing/documents.py` lists the few commands that no test can run, with the reason.
"""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from lakebase_operator.platform.local.directory import is_free
from lakebase_testing.documents import TOP, blocks, commands, furnish, on_one_machine
from lakebase_testing.environment import as_ordinary_user, environment, give_to_postgres, scratch
from lakebase_testing.faults import SmallDisk
from lakebase_testing.local import LocalLakebase
from lakebase_testing.majors import upgradable_environment
from lakebase_testing.migration import source
from lakebase_testing.page_service import storage_url
from lakebase_testing.ports import free_port
from lakebase_testing.shell import typed


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory for the reader's shell, with the files that a checkout has."""
    found = furnish(scratch("documents"))
    yield found
    shutil.rmtree(found)


def end_servers(place: Path) -> None:
    """Stops all PostgreSQL servers below a directory: a server that `pg_ctl` started outlives its shell."""
    for data in [file.parent for file in place.glob("*/postmaster.pid")]:
        stop = [environment().postgres_bin / "pg_ctl", "stop", "-D", data, "-m", "immediate"]
        subprocess.run([*as_ordinary_user(), *stop], check=False)


def elsewhere(script: str) -> str:
    """Replaces the document's ports, 7101 to 7700, with free ones: another test may run the same commands, or have left processes
    behind.
    """
    # No worker of a run has these ports, and the kernel takes those for outgoing connections from 32768 on.
    free = next(each for each in (31, 32) if all(is_free(1000 * each + rest) for rest in range(101, 701)))
    return re.sub(r"(?<!\d)7(?=[\d%$])", str(free), script)


def before(data: Path) -> str:
    """Returns examples/point-in-time.yaml, changed to import from a directory as docs/guides/export.md describes."""
    manifest = yaml.safe_load((TOP / "examples" / "point-in-time.yaml").read_text())
    manifest["spec"]["bootstrap"]["import"]["from"] = {"path": str(data)}
    return yaml.safe_dump(manifest)


@pytest.mark.soak
@pytest.mark.promise("The commands of the manual work as they are written")
def test_the_major_upgrade(place: Path) -> None:
    """The commands of docs/guides/major-upgrade.md. In `make test-all`, test_major_upgrade.py has the same ones."""
    (script,) = commands("docs/guides/major-upgrade.md", "Rehearse, upgrade, undo")
    try:
        seen = typed(f"set -e\nlakebase up\n{script}", place, upgradable_environment())
    finally:
        typed("lakebase down --delete-data", place)

    assert re.search(r"PostgreSQL 18\.\d.*demo runs PostgreSQL 18.*It runs PostgreSQL 17 again", seen, re.DOTALL)


@pytest.mark.soak
@pytest.mark.promise("The commands of the manual work as they are written")
def test_the_migration(place: Path) -> None:
    """The commands of docs/guides/migrate.md. In `make test-all`, test_migration.py has the same ones."""
    (script,) = commands("docs/guides/migrate.md", "Move")
    with source(17) as old:
        try:
            seen = typed(f"set -e\nlakebase up\n{script}", place, {"OLD": old.url})
        finally:
            typed("lakebase down --delete-data", place)

    assert re.search(r"No obstacles.*shop: following.*now accepts writes.*prices", seen, re.DOTALL)


@pytest.mark.promise("The commands of the manual work as they are written")
def test_a_first_lakebase_on_this_machine(place: Path) -> None:
    """Checks the promise of docs/start/getting-started.md: the row is there after the primary was killed, and the last command
    removes everything.

    Before that, the test deletes the row and recovers it, first as docs/guides/point-in-time-restore.md and then as
    docs/guides/export.md describes.
    """
    script = "".join(commands("docs/start/getting-started.md", "On this machine"))
    _on_kubernetes, back_in_time = commands("docs/guides/export.md", "Clone into an independent lakebase")
    begin, down, end = script.rpartition("lakebase down")
    (place / "before.yaml").write_text(before(place / "before"))
    mistake = """
BEFORE=$(date --utc +%FT%T.%NZ)
psql "$(lakebase-operator local dsn)" -c 'DELETE FROM visits' -c 'TABLE visits'
"""
    (restore,) = commands("docs/guides/point-in-time-restore.md", "Try it")
    try:
        seen = typed(f"set -e\nsource build/env.sh\n{begin}{restore}{mistake}{back_in_time}{down}{end}", place)
    finally:
        for name in (".before", ".lakebase"):
            if (place / name).exists():
                typed(f"source build/env.sh; lakebase-operator local down --dir {name} --delete-data", place)

    assert "kill primary" in script
    first, deleted, found = seen.partition(" place \n-------\n(0 rows)")
    assert deleted, seen
    # After the failover, in the branch, and after the restore.
    assert first.count(" Lisbon\n(1 row)") == 3
    assert " Lisbon\n(1 row)" in found


@pytest.mark.soak
@pytest.mark.promise("The commands of the manual work as they are written")
def test_a_full_disk(place: Path) -> None:
    """The steps of docs/operations/full-disk.md end the outage, and no row is lost."""
    look, measure, make_space, check = on_one_machine(commands("docs/operations/full-disk.md", "On one machine"))
    with SmallDisk(place / "disk", 1200) as disk:
        script = f"""
set -e
cd {disk.mount_point}
trap 'rm -f filler; lakebase down --delete-data' EXIT
lakebase up
lakebase psql -- -c "CREATE TABLE visits AS SELECT 'Lisbon' AS place"
lakebase branch create old
cat /dev/zero > filler || true
lakebase psql -- -c 'SELECT count(*) FROM generate_series(1, 1000000)' || true
{look}{measure}{make_space}{check}
lakebase psql -- -c 'TABLE visits'
"""
        seen = typed(script, place, wrapper=disk.wrapper)

    assert re.search("ERROR.*No space left.* 100% .*branch old is deleted\nCREATE TABLE\n.* Lisbon", seen, re.DOTALL), (
        seen
    )


@pytest.mark.soak
@pytest.mark.promise("The commands of the manual work as they are written")
def test_a_lakebase_by_hand() -> None:
    """Runs every command of docs/internals/by-hand.md as an ordinary user: kills, a standby, an export, and a branch."""
    home = give_to_postgres(scratch("by-hand"))
    try:
        seen = typed(
            elsewhere("".join(commands("docs/internals/by-hand.md"))), TOP, {"HOME": str(home)}, as_ordinary_user()
        )
    finally:
        end_servers(home / "try")

    counted = re.findall(r"count *\n-+\n *(\d+)\n", seen)
    assert set(counted) == {"1002"}, seen
    assert len(counted) >= 7, seen
    assert "waited in vain" in seen
    assert re.search(r"Bad checksums: +0\n", seen), seen
    assert not list(home.iterdir()), "the last command removes everything"
    shutil.rmtree(home)


@pytest.mark.soak
@pytest.mark.promise("The commands of the manual work as they are written")
def test_the_documented_imports_and_exports_work() -> None:
    """Runs the documented dump, import and export, then removes the lakebase from its bucket. The test changes only addresses and
    paths.
    """
    load, _on_kubernetes = commands("docs/guides/import.md", "Load a dump")
    dump, _on_kubernetes = commands("docs/guides/export.md", "Dump a database")
    (bring_in,) = commands("docs/guides/import.md", "Import without an operator")
    (take_out,) = commands("docs/guides/export.md", "Export without an operator")
    (from_storage_alone,) = commands("docs/guides/export.md", "From object storage alone")
    (remove,) = commands("docs/operations/object-storage.md", "Removing a lakebase's objects")
    (read_own_write,) = blocks(TOP / "docs/guides/read-replicas.md", "sql")
    # The script connects the documents' commands, so that all of them use one lakebase.
    script = f"""
set -eo pipefail
initdb -k -U postgres -D /srv/pgdata > initdb.log
pg_ctl -D /srv/pgdata -l old.log -o "-p $OLD_PORT -k /tmp" start
OLD="host=127.0.0.1 port=$OLD_PORT user=postgres dbname=postgres"
psql "$OLD" -c "CREATE TABLE visits AS SELECT 'Lisbon' AS place"
{load}
{dump}
psql -v ON_ERROR_STOP=1 "$(lakebase-operator local dsn)" -c 'CREATE TABLE t (i int)' -f - <<'END'
{read_own_write}
END
{bring_in}
{take_out}
psql "$TAKEN_OUT" -c 'TABLE visits'
pg_ctl -D /srv/out stop
rm -r /srv/out
lakebase-operator local down
{from_storage_alone}
{remove}
"""
    with LocalLakebase(shards=2, up=False, ordinary_user=True) as lakebase:
        home, bucket = lakebase.root, storage_url("s3", lakebase.root)
        # The commands look for the lakebase in this place.
        (home / ".lakebase").symlink_to(lakebase.directory.root)
        (home / "build").symlink_to(TOP / "build")
        lakebase.up("--object-storage", f"{bucket}/prefix")
        identity, ports = lakebase.status().identity, lakebase.directory.ports.all()
        assert identity is not None
        places = {
            "/srv/": f"{home}/",
            "s3://bucket": bucket,
            "3f0c…": identity.cluster,
            "--tls-dir certs --tls-name op": "--tls-dir .lakebase/certificates --tls-name operator",
            "'2026-11-27T18:30:00Z'": "$(date --utc +%FT%T.%NZ)",
            "ps-0:7003": f"127.0.0.1:{ports['demo-ps-0 pages']}",
            "ps-1:7003": f"127.0.0.1:{ports['demo-ps-1 pages']}",
        }
        for place, ours in places.items():
            assert place in script, f"{place}: the documents have another one"
            script = script.replace(place, ours)
        exported = str(free_port())
        reader = {
            "HOME": str(home),
            "OLD_PORT": str(free_port()),
            "CLUSTER": identity.cluster,
            "BRANCH": identity.branch,
            # The exported server takes its port from this variable.
            "PGPORT": exported,
            "TAKEN_OUT": lakebase.dsn().replace(f":{ports['read-write']}/", f":{exported}/"),
        }
        try:
            seen = typed(script, home, reader, as_ordinary_user())
        finally:
            end_servers(home)

        assert " Lisbon\n(1 row)" in seen
        assert "ERROR" not in seen, seen
        assert "Lisbon" in (home / "app.sql").read_text()
        assert f"has nothing of lakebase {identity.cluster} any more" in seen
