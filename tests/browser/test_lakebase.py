"""The page of a real lakebase whose primary is killed."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from lakebase_testing.clients import Inserters, create_table
from lakebase_testing.local import LocalLakebase


@pytest.mark.promise("The page for browsers follows a failover")
def test_the_page_follows_a_failover(page: Page, pictures: Path) -> None:
    """Under load, the WAL positions on the page move. After the kill, it shows the new primary, the record and the event."""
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
        news, committed = page.get_by_role("status"), page.locator("#commit")
        expect(news).to_contain_text(f"{before.primary} is the primary")
        expect(page.get_by_role("table", name="Safekeepers").get_by_role("row")).to_have_count(4)
        expect(page.get_by_role("table", name="Page servers").get_by_role("row")).to_have_count(3)

        with Inserters(lambda: dsn):
            position = committed.inner_text()
            assert re.fullmatch("[0-9A-F]+/[0-9A-F]+", position)
            expect(committed).not_to_have_text(position)
            lakebase.command("kill", "primary")
            record = lakebase.wait_failover(before.term)
            expect(news).to_contain_text(f"{record.to.primary} is the primary")
            expect(page.locator("#phase")).to_have_text("Ready")

            change = f"{before.primary} → {record.to.primary}, term {record.to.term}"
            expect(page.get_by_role("row", name=change)).to_contain_text(f"{record.milliseconds['total']:,} ms")
            expect(page.get_by_role("listitem").filter(has_text="FailoverFinished").first).to_be_visible()
            page.get_by_role("button", name="Search the history").click()
            expect(page.get_by_role("table", name="Drops")).to_contain_text('app: dropped public."<b>"')
            with lakebase.connect() as connection:
                connection.execute('SELECT pg_sleep(0.2) AS "<i>"')
            page.get_by_role("button", name="Read the statements").click()
            expect(page.get_by_role("table", name="Statements")).to_contain_text('SELECT pg_sleep($1) AS "<i>"')
            page.screenshot(path=pictures / "lakebase.png", full_page=True)
