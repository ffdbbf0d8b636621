"""`psql --before`, `revert` and `recover` of `kubectl lakebase`, against a real cluster."""

from lakebase_testing.kubernetes import Lakebase, sql, wait_for
from lakebase_testing.kubernetes_branch import Branch

_SECONDS = 180


def test_one_mistake_is_undone_and_later_commits_stay(lakebase: Lakebase) -> None:
    """The rows travel between three pods through `kubectl exec`."""
    sql(lakebase, "CREATE TABLE undone (id int PRIMARY KEY, n int); INSERT INTO undone VALUES (1, 1), (2, 2)")
    wrong = sql(lakebase, "UPDATE undone SET n = 0; SELECT pg_current_xact_id()").strip()
    sql(lakebase, "INSERT INTO undone VALUES (3, 3)")

    # Commands wait only 2 s for the page server to have a commit.
    reading = ("--before", wrong, "--", "-Atc", "SELECT sum(n) FROM undone")
    assert (
        wait_for("the page server to have the update", lambda: lakebase.command("psql", *reading), _SECONDS).strip()
        == "3"
    )
    assert "public.undone: 2 rows went back" in lakebase.command("revert", wrong, "--apply")
    dropping = sql(lakebase, "DROP TABLE undone; SELECT pg_current_xact_id()").strip()
    wait_for(
        "the page server to have the drop", lambda: "dropped public.undone" in lakebase.command("history"), _SECONDS
    )
    lakebase.command("recover", "--table", "undone", "--before", dropping)

    assert sql(lakebase, f"SELECT sum(n) FROM recovered_{dropping}.undone").strip() == "6"
    assert "/past-" not in lakebase.namespace.kubectl("get", Branch.resource, "-o", "name")
