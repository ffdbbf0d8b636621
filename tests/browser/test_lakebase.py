"""The page of a real lakebase whose primary is killed."""

import re
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from lakebase_operator.platform.local.directory import READ_WRITE
from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.local import LocalBranch, LocalLakebase
from lakebase_testing.postgres import value
from lakebase_testing.waiting import wait_for


@pytest.mark.promise("The page for browsers follows a failover")
def test_the_page_follows_a_failover(page: Page, pictures: Path) -> None:
    """Under load, the primary's WAL position moves. After the kill, it shows the new primary, the record and the event."""
    with LocalLakebase(replicas=2, shards=2, up=False) as lakebase:
        lakebase.change(databases=[{"name": "app", "owner": "app", "extensions": [{"name": "pg_stat_statements"}]}])
        lakebase.up("--ui")
        before = lakebase.wait_ready()
        with lakebase.connect() as connection:
            create_table(connection)
            connection.execute('CREATE TABLE "<b>" ()')
            connection.execute('DROP TABLE "<b>"')
        dsn = lakebase.dsn()
        page.goto(lakebase.command("ui").stdout.strip())
        summary, details = page.get_by_role("region", name="Summary"), page.get_by_text("Servers, failovers and events")
        expect(summary).to_contain_text(f"{before.primary} (primary)")
        expect(summary).to_contain_text(f"app@127.0.0.1:{lakebase.directory.endpoint(READ_WRITE)}/app")
        expect(page.locator("#figures")).to_have_text(re.compile(r"PostgreSQL \d+\.\d+, \d+ MiB, \d+ connections?"))
        branch = lakebase.branch("pr-1")
        details.click()
        committed = page.locator("#compute .is-primary .lsn")
        expect(page.get_by_role("table", name="Safekeepers").get_by_role("row")).to_have_count(4)
        expect(page.get_by_role("table", name="Page servers").get_by_role("row")).to_have_count(3)

        with Inserters(lambda: dsn):
            position = committed.inner_text()
            assert re.fullmatch("[0-9A-F]+/[0-9A-F]+", position)
            expect(committed).not_to_have_text(position)
            lakebase.command("kill", "primary")
            record = lakebase.wait_failover(before.term)
            expect(summary).to_contain_text(f"{record.to.primary} (primary)")
            lakebase.wait_ready()

            change = f"{before.primary} → {record.to.primary}, term {record.to.term}"
            expect(page.get_by_role("row", name=change)).to_contain_text(f"{record.milliseconds['total']:,} ms")
            expect(page.get_by_role("listitem").filter(has_text="FailoverFinished").first).to_be_visible()
            page.get_by_role("button", name="Search the history").click()
            expect(page.get_by_role("table", name="Drops")).to_contain_text('app: dropped public."<b>"')
            with lakebase.connect() as connection:
                connection.execute('SELECT pg_sleep(0.2) AS "<i>"')
            page.get_by_role("button", name="Read the statements").click()
            expect(page.get_by_role("table", name="Statements")).to_contain_text('SELECT pg_sleep($1) AS "<i>"')

        details.click()
        expect(page.locator("#figures")).to_contain_text("MiB")
        page.evaluate("scrollTo(0, 0)")
        page.screenshot(path=pictures / "lakebase.png", clip={"x": 80, "y": 0, "width": 1120, "height": 660})
        page.get_by_role("link", name="pr-1").click()
        expect(summary).to_contain_text("pr-1-0 (primary)")
        _follow_advice(page, lakebase, branch)


def _follow_advice(page: Page, lakebase: LocalLakebase, branch: LocalBranch) -> None:
    """Regression: a branch's page gave commands for the main database, and that database's address once the branch was gone."""
    with branch.connect() as connection:
        connection.execute('CREATE TABLE "it\'s  two" AS SELECT 1')
        connection.execute('DROP TABLE "it\'s  two"')
        wait_for("the drop in the history", lambda: "two" in branch.command("history").stdout)
        page.get_by_role("button", name="Search the history").click()
        shown = page.get_by_role("row", name="it's").locator("code").inner_text()
        subprocess.run(["sh", "-c", shown], cwd="/", check=True)
        assert value(connection, "SELECT count(*) FROM pg_class WHERE relname = 'it''s  two'") == 1

    lakebase.command("branch", "delete", branch.name)
    expect(page.get_by_text("There is no lakebase or branch pr-1.")).to_be_visible()
    assert "postgresql://" not in page.locator("body").inner_text()
