"""The wheel of `make wheel-postgres`, installed into a virtual environment that is then moved, and run by an ordinary user."""

import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from lakebase_testing.certificates import Authority
from lakebase_testing.clients import create_table
from lakebase_testing.environment import as_ordinary_user, give_to_postgres, scratch
from lakebase_testing.local import LocalLakebase, load
from lakebase_testing.ports import free_port

DIST = Path(__file__).resolve().parents[2] / "build" / "wheel-postgres" / "dist"
# Beginnings of the names of libraries that every manylinux system has.
PROMISED = ("libc.so", "libm.so", "libpthread.so", "libgcc_s.so", "libstdc++.so", "libz.so")


def run(*command: str | Path) -> str:
    """Runs a program as an ordinary user, without the variables of this process; returns its output."""
    line = [*as_ordinary_user(), "env", "--ignore-environment", "PATH=/usr/bin:/bin", *command]
    result = subprocess.run(line, capture_output=True, text=True, cwd="/", check=False)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout.strip()


@pytest.fixture(scope="module", params=["", "18"], ids=["17", "18"])
def bin_dir(request: pytest.FixtureRequest) -> Iterator[Path]:
    """The result of `bin_dir` in a virtual environment that was moved after the installation."""
    wheels = list(DIST.glob("*manylinux*.whl"))
    assert len(wheels) == 1, f"{DIST} has {len(wheels)} wheels: run `make wheel-postgres`"
    root = scratch("wheel")
    first, moved = root / "first", root / "moved" / "with a space"
    subprocess.run([sys.executable, "-m", "venv", first], check=True)
    subprocess.run([first / "bin" / "pip", "install", "--quiet", "--no-index", *wheels], check=True)
    moved.parent.mkdir()
    first.rename(moved)
    found = Path(
        run(
            moved / "bin" / "python",
            "-c",
            f"import lakebase_postgres; print(lakebase_postgres.bin_dir({request.param}))",
        )
    )
    assert found.is_relative_to(moved)
    yield found
    shutil.rmtree(root)


@pytest.fixture(scope="module")
def psql(bin_dir: Path) -> Iterator[list[str | Path]]:
    """A psql command that connects to a server with ICU and TLS, through the default socket directory."""
    root = give_to_postgres(scratch("wheel-server"))
    data, port = root / "data", free_port()
    tls = Authority(root / "ca", str(uuid.uuid4())).issue_for_postgres("compute", "server")
    give_to_postgres(root / "ca")
    run(bin_dir / "initdb", "--no-sync", "--encoding=UTF8", "--locale-provider=icu", "--icu-locale=sv", data)
    options = f"-p {port} -h 127.0.0.1 -c ssl=on -c ssl_cert_file={tls.certificate} -c ssl_key_file={tls.key}"
    run(bin_dir / "pg_ctl", "start", "--pgdata", data, "--log", root / "log", "--options", options)
    variables = [f"PGPORT={port}", "PGDATABASE=postgres", "PGCLIENTENCODING=UTF8", f"PGSSLROOTCERT={tls.ca}"]
    yield [*variables, bin_dir / "psql", "--no-psqlrc", "--quiet", "--tuples-only", "--no-align"]
    run(bin_dir / "pg_ctl", "stop", "--pgdata", data)
    shutil.rmtree(root)


def test_only_promised_libraries_come_from_the_system(bin_dir: Path) -> None:
    """The machine that builds the wheel has all libraries, so a missing library would fail only at a user's."""
    site_packages = next(it for it in bin_dir.parents if it.name == "site-packages")
    lines = run("ldd", *bin_dir.iterdir(), *bin_dir.parent.glob("lib/*.so*")).splitlines()
    loaded = {line.strip() for line in lines if "=>" in line}

    assert any("libicuuc" in line for line in loaded)
    assert not [line for line in loaded if f"=> {site_packages}/" not in line and not line.startswith(PROMISED)]


def test_each_library_has_its_licence_and_none_is_readline(bin_dir: Path) -> None:
    """Readline is under the GPL, so psql edits lines with libedit."""
    site_packages = next(it for it in bin_dir.parents if it.name == "site-packages")
    libraries = {path.name.rsplit("-", 1)[0] for path in site_packages.glob("lakebase_postgres.libs/*")}
    licences = {path.stem for path in site_packages.glob("lakebase_postgres-*.dist-info/licenses/licences/*")}

    assert libraries | {"postgresql", "pgvector"} <= licences
    assert "libedit" in libraries
    assert "libreadline" not in libraries


def test_time_zones_come_along(bin_dir: Path, psql: list[str | Path]) -> None:
    """Small container images have no /usr/share/zoneinfo."""
    zones = bin_dir.parent / "share" / "timezone"
    shutil.copy(zones / "Asia" / "Kathmandu", zones / "Only_In_The_Wheel")

    found = run(*psql, "--command", "select timestamptz '2020-01-01 00:00Z' at time zone 'Only_In_The_Wheel'")

    assert found == "2020-01-01 05:45:00"


def test_psql_connects_with_verified_tls(psql: list[str | Path]) -> None:
    """Both libpq and the server use the wheel's OpenSSL."""
    statement = "select ssl from pg_stat_ssl where pid = pg_backend_pid()"

    assert run(*psql, "--command", statement, "host=127.0.0.1 sslmode=verify-full") == "t"


@pytest.mark.parametrize(
    ("statements", "expected"),
    [
        pytest.param("select 'a' < 'B' and 'z' < 'ä'", "t", id="icu"),
        pytest.param("select xpath('/a/text()', '<a>b</a>')", "{b}", id="xml"),
        pytest.param(
            "create table l (t text compression lz4); insert into l values (repeat('x', 9999));"
            " select pg_column_compression(t) from l",
            "lz4",
            id="lz4",
        ),
        pytest.param("set wal_compression = zstd; show wal_compression", "zstd", id="zstd"),
        pytest.param(
            "create extension pgcrypto; select pgp_sym_decrypt(pgp_sym_encrypt('a', 'key'), 'key')", "a", id="pgcrypto"
        ),
        pytest.param("create extension pg_trgm; select similarity('word', 'word')", "1", id="pg_trgm"),
        pytest.param(
            "create extension vector; create table v as select array[i, 0]::vector(2) p from generate_series(1, 99) i;"
            " create index on v using hnsw (p vector_l2_ops); set enable_seqscan = off;"
            " select p from v order by p <-> '[7,1]' limit 1",
            "[7,0]",
            id="vector",
        ),
        pytest.param(
            'create extension "uuid-ossp"; select uuid_extract_version(uuid_generate_v4())', "4", id="uuid-ossp"
        ),
        pytest.param(
            "create extension dblink;"
            " select * from dblink('dbname=postgres port=' || current_setting('port'), 'select 7') as t (n int)",
            "7",
            id="dblink",
        ),
    ],
)
def test_features_and_extensions_work(bin_dir: Path, psql: list[str | Path], statements: str, expected: str) -> None:
    """Most of these need a library that the wheel brings. Only its 17 has pgvector."""
    if "vector" in statements and bin_dir.parent.name == "18":
        statements, expected = "select count(*) from pg_available_extensions where name = 'vector'", "0"
    assert run(*psql, "--command", statements) == expected


def test_lakebase_keeps_its_commits_when_the_primary_is_killed(bin_dir: Path) -> None:
    """The engine accepts this build, and the virtual disk intercepts its calls."""
    major, variables = 18 if bin_dir.parent.name == "18" else 17, {"LAKEBASE_TEST_PG": str(bin_dir)}
    with LocalLakebase(replicas=1, ordinary_user=True, environment=variables, major=major) as lakebase:
        before = lakebase.wait_ready()
        assert Path(f"/proc/{lakebase.postmaster(before.primary).pid}/exe").readlink() == bin_dir / "postgres"
        with lakebase.connect() as connection:
            create_table(connection)

        with load(lakebase):
            lakebase.command("kill", "primary")
            lakebase.wait_failover(before.term)
