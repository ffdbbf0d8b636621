"""The extensions of the engine's image, declared on a running lakebase as `docs/guides/extensions.md` shows."""

import yaml

from lakebase_testing.documents import TOP, blocks
from lakebase_testing.kubernetes import Lakebase, wait_for


def test_declared_extensions_work_after_a_rolling_restart(lakebase: Lakebase) -> None:
    """The new primary is a former replica, so its job also shows that pg_cron starts at a promotion."""
    (declared,) = blocks(TOP / "docs/guides/extensions.md", "yaml", below="Declare extensions")

    def sql(statement: str) -> str:
        return lakebase.command("psql", "--", "-AtX", "--dbname=app", "--command", statement).strip()

    lakebase.change(**yaml.safe_load(declared)["spec"])
    wait_for(
        "the entry is applied",
        lambda: lakebase.condition("RolesApplied").startswith("Applied"),
        300,
        lambda: lakebase.condition("RolesApplied"),
    )

    assert sql("SHOW shared_preload_libraries") == "pg_stat_statements,pgaudit,pg_cron"
    assert sql("SELECT '[0,3]'::vector <-> '[4,0]'") == "5"
    sql("SELECT cron.schedule('1 second', 'SELECT 1')")
    wait_for("a job has run", lambda: sql("SELECT bool_or(status = 'succeeded') FROM cron.job_run_details") == "t", 60)
