"""`migrate` is killed at thirty points, in each of its steps, and so is the lakebase's primary."""

import psycopg
import pytest

from lakebase_testing.clients import Inserters, stored_ids
from lakebase_testing.environment import TESTED_MAJOR
from lakebase_testing.local import LocalLakebase
from lakebase_testing.migration import (
    Application,
    allow_subscriptions,
    contents,
    health,
    inside,
    kill_at,
    migrate,
    owner_dsn,
    source,
    storing,
)
from lakebase_testing.waiting import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

START = (
    *(
        "CREATE DATABASE",
        "DROP INDEX",
        "CREATE PUBLICATION",
        "pg_create_logical",
        "CREATE SUBSCRIPTION",
        storing("copying"),
    ),
    *("copied_tables", "CREATE INDEX", "lo_put", storing("following")),
)
# Up to the first `CONNECTION LIMIT 0`, the move has not happened.
FINISH = (
    *("CREATE SUBSCRIPTION", "pg_prepared_xacts", "pg_create_logical", storing("compared"), "CONNECTION LIMIT 0;"),
    *(
        storing("moved"),
        "RESET default",
        storing("open"),
        "CONNECTION LIMIT 0;",
        "DROP PUBLICATION",
        " ENABLE",
        storing("keeping the source current"),
    ),
)
BACK = (
    *(
        "pg_prepared_xacts",
        storing("compared for the way back"),
        "CONNECTION LIMIT 0;",
        storing("moved back"),
        "RESET default",
    ),
    *(storing("open at the source"), "DROP SUBSCRIPTION", "DROP ROLE"),
)


def each_step(lakebase: LocalLakebase, victim: str, steps: tuple[str, ...], *arguments: str) -> None:
    """Runs a command again and again, each time up to the next statement, and then to its end."""
    for text in steps:
        kill_at(lakebase, text, victim, *arguments)
    migrate(lakebase, *arguments)


@pytest.mark.promise("A migration goes on after a kill of its command or of the primary, and no commit is lost")
@pytest.mark.parametrize("victim", ["SIGKILL", "primary"], ids=["command", "primary"])
def test_no_kill_loses_a_commit(victim: str) -> None:
    """Clients try both sides all the time."""
    with (
        LocalLakebase(shards=1, replicas=1, parameters={"wal_level": "logical"}) as lakebase,
        source(TESTED_MAJOR) as old,
    ):
        allow_subscriptions(old, TESTED_MAJOR)
        application = Application(old.url)
        with Inserters(application) as inserters:
            each_step(lakebase, victim, START, "start", "--from", old.url)
            application.addresses.append(new := owner_dsn(lakebase))

            each_step(lakebase, victim, FINISH, "finish", "--yes", "--keep-source-current")

            with pytest.raises(psycopg.OperationalError, match="too many connections"):
                old.connect()
            before = inserters.count()
            wait_for("commits in the lakebase", lambda: inserters.count() > before + 20)
            with psycopg.connect(new) as connection:
                assert not inserters.ids() - stored_ids(connection)

            each_step(lakebase, victim, BACK, "back", "--yes")

            before = inserters.count()
            wait_for("commits at the source", lambda: inserters.count() > before + 20)
        with old.connect() as connection:
            assert not inserters.ids() - stored_ids(connection)
        theirs, ours = contents(old.server.connect("shop")), contents(inside(lakebase))
        written = {f'"public"."{it}"' for it in ("acknowledged", "acknowledged_number_seq", "journal")}
        assert {name for name in theirs if theirs[name] != ours[name]} == written
        assert (old.traces(), health(lakebase)) == ([], [])
        print(f"{inserters.count()} acknowledged, none lost")
