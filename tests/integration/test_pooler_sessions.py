"""Clients of the pooler keep their own settings, and never get another client's. A direct connection is the judge."""

import os
import re
import socket
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from lakebase_operator.naming import POOLER_ROLE
from lakebase_operator.proxy.session_settings import SETTINGS, TYPE_PARTS
from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, value
from lakebase_testing.waiting import wait_for

SCHEMAS = ("public", "tenant", "Tenant", "tenant-1", "a;b", "it's", "büro")
LOGINS: tuple[dict[str, str], ...] = (
    {"search_path": "tenant-1"},
    {},
    {"search_path": "tenant"},
    {"search_path": '"tenant"'},
    {"search_path": '"Tenant"'},
    {"search_path": "$user,public"},
    {"search_path": '"a;b"', "application_name": "it's;\\"},
    {"search_path": "it's"},
    {"search_path": ""},
    {"search_path": "tenant;commit;drop/**/table/**/public.t"},
    {"search_path": "büro", "client_encoding": "LATIN1"},
    {"search_path": "büro,tenant"},
    {"timezone": "Asia/Tokyo", "datestyle": "ISO,DMY", "default_transaction_read_only": "on"},
    {"role": "reader", "statement_timeout": "1min", "extra_float_digits": "0", "application_name": "shop"},
    {"role": "Reader", "application_name": "Shop"},
    {"search_path": "s," * 51 + '"tenant"'},
)
STEPS = (
    "select",
    "RESET ALL",
    "DISCARD ALL",
    "SET search_path TO public; SET timezone TO 'Europe/Oslo'; SET lock_timeout TO '7s'; SET ROLE reader",
    f"SET search_path TO {'s, ' * 660}tenant",
    "RESET search_path",
    "select set_config('search_path', 'x;commit;drop/**/table/**/public.t', false)",
    "RESET ALL",
    "select set_config('search_path', '', false)",
    "DISCARD ALL",
)
TYPES_CHANGED = b"the types of a prepared statement have changed"
# The schemas instead of the path, since PgBouncer has two spellings for the empty one.
_VALUES = ", ".join(f"current_setting('{name}')" for name in SETTINGS if name != "search_path")
STATE = f"select array[current_schemas(false)::text, {_VALUES}]"


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Has a table `t` in each schema, and no pooler yet."""
    with LocalLakebase(replicas=0) as made:
        with psycopg.connect(superuser_dsn(made.directory, made.status().primary)) as superuser:
            superuser.execute('create role reader role app; create role "Reader" role app')
        with made.connect() as connection:
            for name in SCHEMAS:
                connection.execute(f'create schema if not exists "{name}"; create table "{name}".t (n int)'.encode())
        yield made


def declare(lakebase: LocalLakebase, mode: str, **parameters: str) -> str:
    """Returns the address of a pooler in this mode. The first login must work."""
    lakebase.change(pooler={"mode": mode, "parameters": parameters})
    lakebase.up()
    dsn = lakebase.dsn(pooler=True)

    def has_mode() -> bool:
        with connect(dsn) as client:
            return client.info.parameter_status("pgbouncer.pool_mode") == mode

    wait_for("the mode", has_mode)
    return dsn


@pytest.fixture(scope="module")
def pooler(lakebase: LocalLakebase) -> str:
    """PgBouncer reuses the session that was used last, so clients that take turns share one."""
    return declare(lakebase, "transaction")


def connect(dsn: str, **login: str) -> Connection:
    """Logs in with these settings. Statements are prepared only on request."""
    options = " ".join(f"-c {name}={text}" for name, text in login.items()).replace("\\", "\\\\")
    return psycopg.connect(dsn, options=options, autocommit=True, prepare_threshold=1_000_000)


@pytest.mark.promise("Clients of the pooler keep their own settings, and never get another client's")
def test_clients_that_share_a_session_keep_their_settings(lakebase: LocalLakebase, pooler: str) -> None:
    """Regression: `RESET ALL` lost the login's `search_path`, the path was read as SQL, and a `SET` reached other clients."""
    direct = lakebase.dsn()
    pairs = [(login, connect(pooler, **login), connect(direct, **login)) for login in LOGINS]
    try:
        for step in STEPS:
            for _, *clients in pairs:
                for client in clients:
                    client.execute(step.encode())
                for login, pooled, judge in pairs:
                    assert value(pooled, STATE) == value(judge, STATE), (step, login)
        assert len({value(pooled, "select pg_backend_pid()") for _, pooled, _ in pairs}) < len(pairs)
        assert value(pairs[0][2], "select count(*) from public.t") == 0
    finally:
        for _, pooled, judge in pairs:
            pooled.close()
            judge.close()


def test_reconnect_keeps_clients_and_their_logins(lakebase: LocalLakebase, pooler: str) -> None:
    """The new session has never seen the login, and the reset is in one query with the insert."""
    with connect(pooler, search_path="tenant-1") as client:
        with client.transaction():
            client.execute("SET search_path TO public")
            before = value(client, "select pg_backend_pid()")
            lakebase.command("reconnect")
        client.execute("RESET ALL; insert into t values (pg_backend_pid())")
        assert value(client, f'select count(*) from "tenant-1".t where n <> {before}') == 1


def test_changed_default_reaches_clients_that_have_not_set_it(lakebase: LocalLakebase, pooler: str) -> None:
    """The first statement of a pool is the client's own here, and must not count as its login."""
    lakebase.command("reconnect")
    with connect(pooler) as client, connect(pooler) as other:
        other.execute("SET search_path='tenant';")
        assert value(other, "select current_schema") == "tenant"
        other.execute("RESET ALL")
        assert value(other, "select current_schema") == "public"
        client.execute("alter role app set lock_timeout = '90s'")
        lakebase.command("reconnect")
        assert value(client, "show lock_timeout") == "90s"


def test_first_query_of_a_pool_is_told_from_a_login(lakebase: LocalLakebase, pooler: str) -> None:
    """Regression: a client's `SET` in PgBouncer's spelling became the value of `RESET`. Each new user gets a new pool."""
    with psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary)) as superuser:
        superuser.execute("create user sets password 'p' in role app; create user logs_in password 'p' in role app")
    with (
        connect(make_conninfo(pooler, user="sets", password="p")) as sets,
        connect(make_conninfo(pooler, user="logs_in", password="p"), search_path="tenant") as logs_in,
    ):
        for client, login in ((sets, "public"), (logs_in, "tenant")):
            client.execute("SET search_path=tenant;")
            assert value(client, "select current_schema") == "tenant"
            client.execute("RESET ALL")
            assert value(client, "select current_schema") == login


@pytest.mark.parametrize(
    ("close", "reason"),
    [
        ("revoke connect on database {} from public", "permission denied for database"),
        ("alter database {} allow_connections false", "not currently accepting connections"),
    ],
    ids=["revoked", "disallowed"],
)
def test_closed_database_admits_no_new_client(lakebase: LocalLakebase, pooler: str, close: str, reason: str) -> None:
    """Regression: new clients got in over the pool's open sessions. Those that are connected go on, as without a pooler."""
    name = f"closed_{close.split()[0]}"
    dsn = make_conninfo(pooler, dbname=name)
    with psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), autocommit=True) as superuser:
        superuser.execute(f"create database {name}".encode())
        with connect(dsn) as earlier:
            assert value(earlier, "select 1") == 1
            superuser.execute(close.format(name).encode())
            assert value(earlier, "select 1") == 1
            with pytest.raises(psycopg.Error, match=reason), connect(dsn) as later:
                later.execute("select")


@pytest.mark.parametrize(
    ("login", "reason"),
    [
        ({"search_path": "s," * 53 + "tenant"}, "use ALTER ROLE"),
        ({"search_path": "a,,b"}, 'invalid value for parameter "search_path"'),
        ({"role": "postgres"}, 'invalid value for parameter "role"'),
        ({"session_authorization": "postgres"}, 'invalid value for parameter "session_authorization"'),
        ({"work_mem": "8MB"}, "unsupported startup parameter in options: work_mem"),
    ],
)
def test_login_that_cannot_hold_runs_no_statement(pooler: str, login: dict[str, str], reason: str) -> None:
    """Running it without the setting would put the row into another schema."""
    with pytest.raises(psycopg.Error, match=reason), connect(pooler, **login) as client:
        client.execute("insert into public.t values (1)")
    with connect(pooler) as client:
        assert value(client, "select count(*) from public.t") == 0


def test_first_login_of_a_pool_runs_no_sql(lakebase: LocalLakebase, pooler: str) -> None:
    """PgBouncer puts the path into its statement without quotes."""
    lakebase.command("reconnect")
    with connect(pooler, search_path="a;commit;drop/**/table/**/public.t") as client:
        assert value(client, "show search_path") == "a;commit;drop/**/table/**/public.t"
    with connect(pooler) as client:
        assert value(client, "select count(*) from public.t") == 0


@pytest.mark.promise(
    "A pooled client keeps its locks, channels, temporary tables and settings, and no other client gets them"
)
@pytest.mark.parametrize(
    ("take", "has", "give_up"),
    [
        (
            "select pg_advisory_lock(1)",
            "exists (select from pg_locks where locktype = 'advisory' and pid = pg_backend_pid())",
            "select pg_advisory_unlock(1)",
        ),
        ("listen news", "exists (select pg_listening_channels())", "unlisten *"),
        ("create temp table t as select 'x' as n", "exists (table t)", "drop table t"),
        ("select set_config('app.tenant', '7', false)", "current_setting('app.tenant', true) = '7'", "reset all"),
        ("set bytea_output to escape", "current_setting('bytea_output') = 'escape'", "discard all"),
    ],
    ids=["lock", "channel", "table", "own_setting", "setting"],
)
def test_client_keeps_a_session_that_has_its_state(pooler: str, take: str, has: str, give_up: str) -> None:
    """Regression: the state ended with the transaction, without an error. So two clients got one advisory lock, and rows for a
    temporary table went into the ordinary one of that name.
    """
    with connect(pooler) as first, connect(pooler) as second:
        first.execute(take.encode())
        for _ in range(3):
            assert not value(second, f"select {has}")
            assert value(first, f"select {has}")

        session = value(first, "select pg_backend_pid()")
        first.execute(give_up.encode())
        wait_for("the reset", lambda: is_reset(second, session))
        assert not value(first, f"select {has}")


def is_reset(client: Connection, session: object) -> bool:
    """Whether the pooler has taken the session back: its last query is the reset, or this one."""
    last = value(client, f"select query from pg_stat_activity where pid = {session}")
    return "lakebase: reset" in str(last) or "pg_stat_activity" in str(last)


def test_advisory_lock_holds_until_its_client_leaves(pooler: str) -> None:
    """Neither a rollback nor a long result gives it up."""
    with connect(pooler) as second:
        with connect(pooler) as first:
            first.execute("begin; select pg_advisory_lock(42); rollback")
            # One of these answers fills PostgreSQL's buffer of 8 kB up to the end of ReadyForQuery.
            for length in range(8100, 8192):
                first.execute("select repeat('x', %s)", [length])
            assert value(second, "select pg_try_advisory_lock(42)") is False
        wait_for("the lock's release", lambda: value(second, "select pg_try_advisory_xact_lock(42)"))


def test_state_that_ends_with_the_transaction_keeps_no_session(pooler: str) -> None:
    """Nor do the settings that follow a client, or those that change only a query's speed."""
    with connect(pooler) as first, connect(pooler) as second:
        with first.transaction():
            first.execute("set transaction isolation level serializable")
            first.execute("select pg_advisory_xact_lock(1); set local app.tenant to 7; set work_mem to '77MB'")
            first.execute(
                "create temp table brief (n int) on commit drop; set timezone to 'Asia/Tokyo'; set role reader"
            )
            session = value(first, "select pg_backend_pid()")
        wait_for("the reset", lambda: is_reset(second, session))


def test_path_that_the_pooler_cannot_keep_is_refused(pooler: str) -> None:
    """Going on with another path would misplace rows."""
    with connect(pooler) as client:
        client.execute(f"SET search_path TO {'s, ' * 700}tenant".encode())
        with pytest.raises(psycopg.Error, match="use SET LOCAL"):
            client.execute("insert into t values (1)")


def test_unnamed_statement_lasts_until_its_use(pooler: str) -> None:
    """Go's lib/pq prepares and binds in two round trips. A named statement must not keep a session from other clients."""
    held = "select count(*) from pg_stat_activity where query = 'select $1::int'"
    with connect(pooler) as client, connect(pooler) as other:
        for number in (b"1", b"2", b"3"):
            client.pgconn.prepare(b"", b"select $1::int")
            assert value(other, held) == 1
            assert client.pgconn.exec_prepared(b"", [number]).get_value(0, 0) == number
            wait_for("the reset", lambda: not value(other, held))
        client.pgconn.prepare(b"named", b"select $1::int")
        wait_for("the reset", lambda: not value(other, held))


def test_added_column_fails_no_new_client(pooler: str) -> None:
    """Regression: `cached plan must not change result type`, from a statement that an earlier client had prepared."""
    with connect(pooler) as client:
        client.execute("create table grows as select 1 as a")
        for _ in range(10):
            client.execute("select * from grows", prepare=True)
    # In a connection of its own, since psycopg deallocates its statements after `ALTER`.
    with connect(pooler) as client:
        client.execute("alter table grows add b int default 2")
    for _ in range(10):
        with connect(pooler) as client:
            assert client.execute("select * from grows", prepare=True).fetchall() == [(1, 2)]


def prepare_and_ask(client: Connection, name: bytes, statement: bytes) -> None:
    """Prepares as asyncpg and pgx do, which ask for the types once and go by them from then on."""
    assert not client.pgconn.prepare(name, statement).error_message
    assert not client.pgconn.describe_prepared(name).error_message


def run_undescribed(client: Connection, name: bytes) -> bytes:
    """Returns the messages that answer Bind, Execute and Sync. libpq itself always asks for the result's types."""
    messages = {b"B": b"\0" + name + b"\0" + struct.pack("!4h", 0, 0, 1, 1), b"E": bytes(5), b"S": b""}
    with socket.socket(fileno=os.dup(client.fileno())) as wire:
        wire.settimeout(60)
        wire.sendall(b"".join(kind + struct.pack("!i", 4 + len(body)) + body for kind, body in messages.items()))
        answer = b""
        while not answer.endswith(b"Z\0\0\0\5I") and (more := wire.recv(4096)):
            answer += more
        return answer


@pytest.fixture
def migrator(pooler: str) -> Iterator[Connection]:
    """Has made the table `typed`, with the integer 7."""
    with connect(pooler) as client:
        client.execute("drop table if exists typed; create table typed as select 7 as n")
        yield client


@pytest.mark.promise("A changed column type never makes a pooled prepared statement store or return a wrong value")
def test_changed_result_reaches_only_clients_that_are_told(pooler: str, migrator: Connection) -> None:
    """Regression: a driver that had kept the description, as JDBC does, read the bits of a real as an integer."""
    with connect(pooler) as old, connect(pooler) as new:
        old.pgconn.prepare(b"first", b"table typed")
        assert b"\4" + struct.pack("!i", 7) in run_undescribed(old, b"first")
        migrator.execute("alter table typed alter n type real")

        prepare_and_ask(new, b"first", b"table typed")
        old.pgconn.prepare(b"second", b"table typed")
        for _ in range(3):
            assert struct.pack("!f", 7) in run_undescribed(new, b"first")
            assert old.pgconn.exec_prepared(b"first", []).get_value(0, 0) == b"7"
        answer = run_undescribed(old, b"first")

        assert TYPES_CHANGED in answer
        assert struct.pack("!f", 7) not in answer


@pytest.mark.promise("A changed column type never makes a pooled prepared statement store or return a wrong value")
@pytest.mark.parametrize("encoding", ["UTF8", "LATIN1"])
def test_changed_parameter_stores_no_wrong_value(pooler: str, migrator: Connection, encoding: str) -> None:
    """Regression: the bits of an integer were stored as a real. The insert gets a session that has never seen it."""
    with connect(pooler, client_encoding=encoding) as old:
        prepare_and_ask(old, b"insert", b"insert into typed values ($1)")
        with old.transaction():
            migrator.execute("alter table typed alter n type real; begin")
            session = value(old, "select pg_backend_pid()")
        migrator.execute("select pg_terminate_backend(%s, 60000)", [session])
        migrator.execute("commit")

        old.pgconn.exec_prepared(b"insert", [struct.pack("!i", 7)], [1])
        assert TYPES_CHANGED in old.pgconn.error_message
    assert value(migrator, "select array_agg(n) from typed") == [7]


@pytest.mark.promise("A changed column type never makes a pooled prepared statement store or return a wrong value")
@pytest.mark.parametrize("others", [0, 1100], ids=["known", "forgotten"])
def test_binary_value_of_an_unasked_type_is_not_misread(pooler: str, migrator: Connection, others: int) -> None:
    """Regression: a binary 7 was stored as 1e-44. Text, and values of declared types, must go on working at any length."""
    migrator.execute("alter table typed add note bytea")
    statement, seven = b"insert into typed values ($1, $2)", struct.pack("!i", 7)
    with connect(pooler) as old:
        old.pgconn.prepare(b"first", statement, [0, psycopg.postgres.types["bytea"].oid])
        with old.transaction():
            for number in range(others):
                old.pgconn.prepare(b"s%d" % number, b"select %d" % number)
        migrator.execute("alter table typed alter n type real")

        for length in () if others else (1, 1500, 3000, 6000, 100_000):
            assert not old.pgconn.exec_prepared(b"first", [b"7", bytes(length)], [0, 1]).error_message, length
        old.pgconn.exec_prepared(b"first", [seven, b""], [1, 1])

        assert (b"the pooler no longer knows" if others else TYPES_CHANGED) in old.pgconn.error_message
    assert value(migrator, "select array_agg(distinct n) from typed") == [7]


def test_last_512_statements_are_checked(pooler: str, migrator: Connection) -> None:
    """Both generations fill up, and the migration takes them out of the session."""
    with connect(pooler) as old:
        with old.transaction():
            for number in range(1030):
                prepare_and_ask(old, b"s%d" % number, b"select n, %d from typed" % number)
        migrator.execute("alter table typed alter n type real")
        assert TYPES_CHANGED in run_undescribed(old, b"s515")


@pytest.mark.promise("A changed column type never makes a pooled prepared statement store or return a wrong value")
@pytest.mark.parametrize("statement", [b"insert into typed values ($1)", b"table typed"], ids=["parameter", "result"])
def test_forgotten_statement_uses_no_unchecked_types(pooler: str, migrator: Connection, statement: bytes) -> None:
    """Regression: after 1,100 other statements, a binary 7 was stored as 1e-44. New statements must go on working."""
    with connect(pooler) as old:
        prepare_and_ask(old, b"first", statement)
        with old.transaction():
            for number in range(1100):
                prepare_and_ask(old, b"s%d" % number, b"select %d" % number)
        assert old.execute("select %s::int", ["1"], prepare=True).fetchone() == (1,)
        migrator.execute("alter table typed alter n type real")

        if b"$1" in statement:
            old.pgconn.exec_prepared(b"first", [struct.pack("!i", 7)], [1])
            answer = old.pgconn.error_message
        else:
            answer = run_undescribed(old, b"first")
        assert b"the pooler no longer knows the types" in answer
    assert value(migrator, "select array_agg(n) from typed") == [7]


def test_statements_whose_types_hold_end_no_client(pooler: str, migrator: Connection) -> None:
    """Not for another column, nor for other declared types, nor after the client has dropped its statements."""
    with connect(pooler) as client:
        prepare_and_ask(client, b"one", b"select n from typed")
        prepare_and_ask(client, b"all", b"table typed")
        migrator.execute("alter table typed add b int")
        assert client.pgconn.exec_prepared(b"one", []).get_value(0, 0) == b"7"
        for number in (1, 2**40):
            assert client.execute("select %s", [number], prepare=True).fetchone() == (number,)
        client.execute("deallocate all")
        prepare_and_ask(client, b"all", b"table typed")


def test_dump_and_restore_disturb_no_client(pooler: str) -> None:
    """A dump empties `search_path`. It also needs its settings to last: the function is restored before its table."""
    with connect(pooler) as client:
        client.execute("create schema dumped; create table dumped.t as select 7 as n")
        client.execute("create function dumped.f() returns int language sql as 'select n from dumped.t'")
        before = value(client, STATE)

        dump = subprocess.check_output(["pg_dump", "--clean", "--schema=dumped", pooler])
        client.execute("delete from dumped.t")
        subprocess.run(["psql", "-qX", "--set=ON_ERROR_STOP=1", pooler], input=dump, check=True)

        assert [value(client, STATE) for _ in range(10)] == [before] * 10
        assert value(client, "select dumped.f()") == 7


def test_logins_hold_in_session_mode(lakebase: LocalLakebase) -> None:
    """Regression: of ten clients with the same `search_path`, only the first one got it."""
    pooler, direct = declare(lakebase, "session"), lakebase.dsn()
    try:
        # Regression: in a new pool, a first statement in PgBouncer's spelling became the value of `RESET`.
        with psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary)) as superuser:
            superuser.execute("create user first password 'p' in role app")
        with connect(make_conninfo(pooler, user="first", password="p")) as client:
            client.execute("SET search_path=tenant;")
            assert value(client, "select current_schema") == "tenant"
            client.execute("RESET search_path")
            assert value(client, "select current_schema") == "public"
        for login in (each for each in LOGINS for _ in range(2)):
            with connect(pooler, **login) as pooled, connect(direct, **login) as judge:
                for step in STEPS[:-1]:
                    pooled.execute(step.encode())
                    judge.execute(step.encode())
                    assert value(pooled, STATE) == value(judge, STATE), (step, login)
        with connect(pooler) as client:
            # Here a driver may prepare again after a migration, as on a direct connection.
            client.execute("create temp table altered (n int)")
            prepare_and_ask(client, b"before", b"table altered")
            client.execute("alter table altered alter n type real")
            prepare_and_ask(client, b"after", b"table altered")
            assert b"must not change result type" in run_undescribed(client, b"before")
    finally:
        declare(lakebase, "transaction")


def test_names_that_differ_in_case_stay_apart_without_the_reset(lakebase: LocalLakebase) -> None:
    """PgBouncer takes such values for equal."""
    pooler = declare(lakebase, "transaction", server_reset_query_always="0")
    with connect(pooler) as client:
        wait_for(
            "state to stay", lambda: client.execute("SET work_mem TO 999") and value(client, "show work_mem") == "999kB"
        )
    try:
        with (
            connect(pooler, search_path='"tenant"', role="reader") as lower,
            connect(pooler, search_path='"Tenant"', role="Reader") as upper,
        ):
            for step in STEPS[:3]:
                for client, expected in ((lower, '"tenant"reader'), (upper, '"Tenant"Reader')):
                    client.execute(step.encode())
                    assert value(client, "select current_setting('search_path') || current_user") == expected
    finally:
        declare(lakebase, "transaction")


def test_engine_pooler_and_manual_list_the_same_settings() -> None:
    """The engine does not recognise a switch with a setting that only PgBouncer knows."""
    top = Path(__file__).parents[2]
    assert f'c"{POOLER_ROLE}"' in (top / "engine/crates/vfs/src/pooled/postgres.rs").read_text()
    known = re.findall(r'c"(\w+)"', (top / "engine/crates/vfs/src/pooled/switch.rs").read_text())
    assert set(known) == {*SETTINGS, "session_authorization"}
    assert f"PARTS: usize = {TYPE_PARTS};" in (top / "engine/crates/vfs/src/pooled/statements.rs").read_text()
    assert [name for name in SETTINGS if f"`{name}`" not in (top / "docs/guides/pooler.md").read_text()] == []
