"""Whatever a database's owner sets for it, the commands and jobs that connect to it do their work.

The tests of upgrades, drills and the lakehouse run under the same settings, on the lakebases that they have anyway.
"""

import re
from pathlib import Path
from urllib.request import urlopen

import pytest

from lakebase_testing.harmful_settings import harmed
from lakebase_testing.local import LocalLakebase
from lakebase_testing.metrics import samples
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for

ROWS = "select string_agg(t::text, ' ' order by id) from {} as t"


@pytest.mark.promise("No setting of a database keeps a command or a job from its work")
def test_commands_and_jobs_work_in_a_database_with_the_worst_settings(tmp_path: Path) -> None:
    """Regression: a missing library in `local_preload_libraries` stopped `revert`, `history --table` and `branch diff`."""
    lakebase = LocalLakebase()
    lakebase.change(backup={"to": {"url": tmp_path.as_uri()}, "schedule": "0 0 29 2 *", "prove": "never"})
    with lakebase, lakebase.connect() as owner:
        owner.execute("create table größen (id int primary key, euro text, at timestamptz, part float8, tags text[])")
        owner.execute(
            "insert into größen select i, '€ \\ ' || i, now(), 1.0 / i, '{a,NULL}' from generate_series(1, 9) i"
        )
        rows = value(owner, ROWS.format("größen"))
        with harmed(owner, "app", role="app"):
            lakebase.branch("earlier")
            owner.execute('create table "€" ()')
            with owner.transaction():
                owner.execute("update größen set euro = null, part = 0")
                mistake = str(value(owner, "select pg_current_xact_id()::text"))

            assert re.findall(r"^[-+]CREATE.*", lakebase.command("branch", "diff", "earlier").stdout, re.MULTILINE) == [
                '-CREATE TABLE public."€" ('
            ]
            assert re.search(rf"revert .*{mistake}$", lakebase.command("history", "--table", "größen").stdout)
            lakebase.command("revert", mistake, "--apply")
            assert value(owner, ROWS.format("größen")) == rows
            lakebase.command("recover", "--table", "größen", "--before", mistake)
            assert value(owner, ROWS.format(f"recovered_{mistake}.größen")) == rows
            lakebase.command("orphans")
            assert "verified" in lakebase.command("backup", "--full").stdout

            primary = lakebase.status().primary
            assert "needs_vacuum" in lakebase.admin(primary).get("/v1/activity")

            def has_table_metrics() -> bool:
                with urlopen(
                    f"http://127.0.0.1:{lakebase.metrics_port(primary)}/metrics/postgres", timeout=30
                ) as reply:
                    text = reply.read().decode()
                return any("größen" in it.labels.values() for it in samples(text, "pg_stat_user_tables_n_tup_ins"))

            wait_for("the metrics of the table", has_table_metrics)
