"""What PostgreSQL 18 changes for clients: it reports `search_path`, and has longer cancel keys. Runs on 18 with any default."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from lakebase_testing.local import LocalLakebase, superuser_dsn
from lakebase_testing.postgres import Connection, value
from lakebase_testing.waiting import wait_for

NAMES = ("ab", "Ab", "aB")
"""Of schemas, users and access methods. PgBouncer takes them for equal."""
SETTINGS = ("application_name", "default_table_access_method", "role", "search_path")


@pytest.fixture(scope="module")
def lakebase() -> Iterator[LocalLakebase]:
    """Has two replicas, a pooler, and in each schema a table `t` with the schema's name."""
    made = LocalLakebase(replicas=2, major=18)
    made.change(pooler={})
    with made:
        with superuser(made) as connection:
            for name in NAMES:
                script = f"""
                    create user "{name}" password 'p' role app;
                    create access method "{name}" type table handler heap_tableam_handler;
                    create schema "{name}"; create table "{name}".t as select '{name}' as name;
                    grant usage on schema "{name}" to public; grant select on "{name}".t to public
                """
                connection.execute(script.encode())
        yield made


def superuser(lakebase: LocalLakebase) -> Connection:
    """Connects to the database `app` on the primary."""
    return psycopg.connect(superuser_dsn(lakebase.directory, lakebase.status().primary), dbname="app", autocommit=True)


def pooled(lakebase: LocalLakebase, user: str = "", **login: str) -> Connection:
    """Logs in with these settings. PgBouncer reuses the session that was used last, so clients that take turns share one."""
    dsn = lakebase.dsn(pooler=True)
    options = " ".join(f"-c {name}={text}" for name, text in login.items())
    dsn = make_conninfo(dsn, user=user, password="p") if user else dsn
    return psycopg.connect(dsn, options=options, autocommit=True, prepare_threshold=None)


@pytest.mark.promise("On PostgreSQL 18, each client of the pooler keeps its own settings")
@pytest.mark.parametrize("setting", SETTINGS)
def test_names_that_differ_in_case_stay_with_their_clients(lakebase: LocalLakebase, setting: str) -> None:
    """Regression: a client read another tenant's table, since PostgreSQL's report of `search_path` replaced the library's."""
    texts = [f'"{name}"' if setting == "search_path" else name for name in NAMES]
    question = "table t" if setting == "search_path" else f"show {setting}"
    other = {"default_table_access_method": "heap", "role": "none"}.get(setting, "other")
    with ExitStack() as stack:
        clients = [stack.enter_context(pooled(lakebase, "", **{setting: text})) for text in texts]
        for step in ("select", f"begin; set local {setting} to {other}; commit", "reset all", "discard all"):
            for client in clients:
                client.execute(step.encode())
                assert tuple(value(each, question) for each in clients) == NAMES, step
        for client, text in zip(clients, reversed(texts), strict=True):
            client.execute("select set_config(%s, %s, false)", [setting, text])
        for _ in range(2):
            assert tuple(value(client, question) for client in clients) == NAMES[::-1]


def test_client_is_told_its_application_name_without_a_digest(lakebase: LocalLakebase) -> None:
    """JDBC's `getClientInfo` returns what was reported."""
    with pooled(lakebase, application_name="Shop") as client:
        for step, expected in (("select", "Shop"), ("set application_name to 'Till'", "Till"), ("reset all", "Shop")):
            client.execute(step.encode())
            assert value(client, "show application_name") == expected
            assert client.info.parameter_status("application_name") == expected


def test_default_path_of_a_role_is_told_from_a_login_and_can_change(lakebase: LocalLakebase) -> None:
    """PostgreSQL reports the default at a session's start, and PgBouncer gives it to each new client as if it were its own."""
    with superuser(lakebase) as connection:
        connection.execute('alter role ab set search_path to "Ab"')
        with pooled(lakebase, "ab", search_path='"aB"') as chosen, pooled(lakebase, "ab") as plain:
            assert [value(client, "table t") for client in (chosen, plain) * 2] == ["aB", "Ab"] * 2
            connection.execute("alter role ab set search_path to ab")
            lakebase.command("reconnect")
            assert [value(client, "table t") for client in (plain, chosen) * 2] == ["ab", "aB"] * 2


def test_superuser_that_gives_up_its_rights_does_not_get_them_back(lakebase: LocalLakebase) -> None:
    """The name of the chosen user differs only in case from the superuser's, to which the reset returns."""
    with superuser(lakebase) as connection:
        connection.execute('alter user "Ab" superuser')
    with pooled(lakebase, "Ab") as lowered, pooled(lakebase, "Ab") as other:
        lowered.execute("set session authorization ab")
        assert [value(client, "select session_user") for client in (lowered, other) * 2] == ["ab", "Ab"] * 2


@pytest.mark.promise("A client with the longer cancel keys of PostgreSQL 18 can cancel at every endpoint")
@pytest.mark.parametrize("endpoint", ["read-write", "read-only", "pooler"])
def test_client_of_protocol_3_2_cancels_its_statement(lakebase: LocalLakebase, endpoint: str) -> None:
    """Regression: at the read-only port, a request with the longer key reached only one replica, and mostly the wrong one."""
    lakebase.wait_status("the replicas", lambda status: status.members.replicas == "2/2")
    dsn = lakebase.dsn(read_only=endpoint == "read-only", pooler=endpoint == "pooler")

    def sleep(connection: Connection) -> None:
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("select pg_sleep(20)")

    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        clients = [
            stack.enter_context(psycopg.connect(dsn, autocommit=True, max_protocol_version="3.2")) for _ in range(4)
        ]
        # PgBouncer knows only 3.0, and says so.
        assert {it.pgconn.full_protocol_version for it in clients} == {30000 if endpoint == "pooler" else 30002}
        ports = {value(client, "show port") for client in clients}
        assert len(ports) == (2 if endpoint == "read-only" else 1)
        for index, client in enumerate(clients):
            with psycopg.connect(lakebase.dsn(), port=str(value(client, "show port")), autocommit=True) as beside:
                result = thread.submit(sleep, client)
                asleep = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'"
                wait_for("the statement to run", lambda beside=beside, asleep=asleep: value(beside, asleep) == 1)
            # psql uses the first function; the second one requests encryption first.
            (client.cancel if index < 2 else client.cancel_safe)()
            result.result()
