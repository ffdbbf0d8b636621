"""`revert` and `recover` of `kubectl lakebase`, against a real cluster."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from lakebase_testing.kubernetes import READY_SECONDS, Lakebase, sql, wait_for
from lakebase_testing.kubernetes_branch import Branch

_TABLES = """
SET ROLE app;
CREATE TABLE undone (id int PRIMARY KEY, n int); INSERT INTO undone VALUES (1, 1), (2, 2);
CREATE TABLE deals (tenant_id int PRIMARY KEY, amount int); INSERT INTO deals VALUES (7, 500), (8, 900);
CREATE TABLE regained AS TABLE undone
"""


@pytest.fixture
def patient(lakebase: Lakebase) -> Iterator[Lakebase]:
    """New members keep the nodes busy. A primary that stood still for the default 1.5 s would be replaced under a session."""
    lakebase.change(failover={"detection": "10s"})
    lakebase.wait_ready()
    yield lakebase
    lakebase.change(failover={"detection": None})


def test_mistakes_are_undone_and_later_commits_stay(patient: Lakebase) -> None:
    """The rows travel between pods through `kubectl exec`. The commands run side by side, since they mostly wait for pods."""
    sql(patient, _TABLES)
    wrong = sql(patient, "UPDATE undone SET n = 0; SELECT pg_current_xact_id()").strip()
    worse = sql(patient, "UPDATE undone SET n = -1 WHERE id = 1; SELECT pg_current_xact_id()").strip()
    sql(patient, "ALTER TABLE undone ADD note text; UPDATE undone SET note = 'later' WHERE id = 2")
    zeroing = sql(patient, "UPDATE deals SET amount = 0; SELECT pg_current_xact_id()").strip()
    dropping = sql(
        patient, "INSERT INTO undone VALUES (3, 3); DROP TABLE regained; SELECT pg_current_xact_id()"
    ).strip()
    # Commands wait only 2 s for the page server to have a commit.
    wait_for(
        "the page server has the drop",
        lambda: "dropped public.regained" in patient.command("history", "--since", "5 minutes ago"),
        120,
    )

    listed = patient.command("history", "--table", "undone", "--since", "5 minutes ago")
    assert "2 rows updated in public.undone" in listed

    with ThreadPoolExecutor(max_workers=1) as threads:
        copying = ("recover", "--table", "regained", "--before", dropping)
        recovery = threads.submit(patient.command, *copying, seconds=READY_SECONDS)
        of_customer = ("revert", "--before", zeroing, "--where", "tenant_id = 7", "--apply")
        customer = threads.submit(patient.command, *of_customer, seconds=READY_SECONDS)
        reverting = ("revert", wrong, worse, "--keep-column=note")
        assert "id 2    n 0 → 2" in patient.command(*reverting, seconds=READY_SECONDS)
        told = patient.command(*reverting, "--apply", seconds=READY_SECONDS)
        assert "public.undone: 2 rows went back" in told
        assert "has the 2 rows of public.regained. Its owner is app" in recovery.result()
        assert "public.deals: 1 row went back" in customer.result()

    sums = f"SELECT (SELECT sum(n) FROM undone), (SELECT sum(n) FROM recovered_{dropping}.regained)"
    assert sql(patient, sums).strip() == "6|3"
    assert sql(patient, "SELECT sum(amount) FROM deals").strip() == "500"
    assert sql(patient, "SELECT note FROM undone WHERE id = 2").strip() == "later"

    def left() -> list[str]:
        listed = patient.namespace.kubectl("get", f"{Branch.resource},pods", "--output=name")
        return [name for name in listed.split() if "/past-" in name]

    wait_for("the branches and their pods are gone", lambda: not left(), 120, lambda: str(left()))
