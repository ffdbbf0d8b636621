"""The operator's page in a browser: with a healthy lakebase, during a failover, and after it."""

import re
import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Literal

import pytest
from axe_playwright_python.base import AXE_SCRIPT
from playwright.sync_api import Browser, Locator, Page, expect

from control_plane import observations
from lakebase_operator.plan.model import Observed
from lakebase_operator.ui.loopback_listener import Server
from lakebase_operator.ui.routes_and_headers import PATH
from lakebase_operator.ui.state_json import document
from lakebase_operator.view_model import Snapshot, TimedEvent
from lakebase_testing.waiting import PATIENCE_SECONDS

EVENTS = (
    TimedEvent(observations.NOW_MS, "FailoverFinished", "demo-1 is the primary in term 2", is_warning=False),
    TimedEvent(observations.NOW_MS - 60_000, "DiskFailed", "demo-sk-1: a disk operation failed", is_warning=True),
)
# Too long for one line, and the page must show it as text.
MARKUP = "<img src=x onerror=\"document.title='seen'\"> " + "of-a-long-name-" * 20


class Seen(Server):
    """The page's own server, with an operator whose observations the test chooses."""

    def __init__(self) -> None:
        self.looks: dict[str, Snapshot] = {}
        # The page is drawn 100 ms after the observation, in the time of the scene.
        super().__init__(0, {"state": self._document}, "t")
        self.address = f"http://127.0.0.1:{self.port}{PATH}?token=t"
        self._thread = threading.Thread(target=self.serve_forever)
        self._thread.start()

    def _document(self, chosen: str) -> str:
        return document(
            self.looks, chosen, observations.NOW_MS + 100, lambda _, it: observations.situation(it.observed)
        )

    def show(self, observed: Observed, events: tuple[TimedEvent, ...] = EVENTS) -> None:
        """Replaces what the operator observes."""
        self.looks = {observed.name: Snapshot(observed, events)}

    def close(self) -> None:
        """Stops the server, as if the operator had ended."""
        if self._thread.is_alive():
            self.shutdown()
            self._thread.join()
            self.server_close()


@pytest.fixture
def seen() -> Iterator[Seen]:
    """An operator with a healthy lakebase."""
    seen = Seen()
    seen.show(observations.well())
    yield seen
    seen.close()


def row(page: Page, table: str, name: str) -> Locator:
    """The row of a table by its accessible name, which a screen reader reads out."""
    return page.get_by_role("table", name=table).get_by_role("row", name=name)


def test_the_first_screen_is_the_summary(page: Page, seen: Seen, pictures: Path) -> None:
    """It has the address, and neither terms nor conditions. The servers' rows keep their order in a failover."""
    page.goto(seen.address)
    health, summary = page.get_by_role("status"), page.get_by_role("region", name="Summary")
    expect(health).to_have_text("is healthy")
    expect(summary).to_contain_text("postgresql://app@127.0.0.1:26217/app")
    assert not re.search("term|Degraded|afekeeper", page.locator("body").inner_text())
    page.get_by_text("Servers, failovers and events").click()
    old, new = row(page, "Computes", "demo-0"), row(page, "Computes", "demo-1")
    expect(old).to_contain_text("read-write")

    seen.show(observations.changing())
    expect(health).to_have_text("is failing over")
    expect(summary.get_by_role("listitem")).to_contain_text("demo-1 is becoming the primary")
    expect(old).to_contain_text("killed by SIGKILL")
    expect(new).to_contain_text("new primary")
    page.screenshot(path=pictures / "failing-over.png", full_page=True)

    seen.show(observations.changed(observations.COMMIT + 4096))
    expect(summary).to_contain_text("from demo-0 to demo-1 in 1.9 s; no commit was lost")
    expect(page.get_by_role("row", name="demo-0 → demo-1, term 2")).to_contain_text("1,865 ms")
    expect(page.locator("#compute tr")).to_contain_text(["read-only", "read-write", "read-only"])


def test_branches_are_a_tree_and_the_history_a_time_line(page: Page, seen: Seen, pictures: Path) -> None:
    """Both appear only where there are any. The members of a restore's other states are marked, but not red."""
    page.goto(seen.address)
    history = page.get_by_role("region", name="History", exact=True)
    expect(page.get_by_role("status")).to_have_text("is healthy")
    expect(history).to_have_count(0)
    expect(page.get_by_role("table", name="Branches")).to_have_count(0)
    page.get_by_text("Servers, failovers and events").click()

    seen.show(observations.restoring())

    expect(page.get_by_role("region", name="Summary")).to_contain_text("A restore is under way")
    expect(history).to_contain_text("yesterday 12:00 UTC")
    expect(history.get_by_role("listitem")).to_contain_text("branch pr-1 begins here")
    tree = ["demo", "├─ orphan of the deleted pr-1", "└─ pr-1", "   └─ audit", "      └─ later"]
    assert page.locator("#branches th").all_text_contents() == tree
    expect(row(page, "Computes", "demo-3")).to_contain_text("new state")
    expect(page.locator("#members .bad")).to_have_count(0)
    page.screenshot(path=pictures / "restoring.png", full_page=True)


@pytest.mark.promise("The page for browsers shows names and messages as text, never as markup")
def test_markup_in_names_and_messages_is_shown_as_text(page: Page, seen: Seen) -> None:
    """Names, conditions and events come from manifests, members and PostgreSQL's errors: the page must not run markup in them."""
    well = observations.well()
    member = replace(well.members["demo-1"], running=False, exit=f"ended: {MARKUP}")
    event = TimedEvent(observations.NOW_MS, "ComputeLost", MARKUP, is_warning=True)
    seen.show(replace(well, members={**well.members, "demo-1": member}), (event,))
    page.goto(seen.address)

    expect(page.get_by_text(MARKUP)).to_have_count(2)
    assert page.locator("img").count() == 0
    assert page.title() == "demo works, but needs attention"


def test_without_the_token_the_page_says_so(browser: Browser, seen: Seen) -> None:
    """A bookmark has the token of an earlier pod."""
    # Not the fixture `page`, which fails at a refused request.
    with closing(browser.new_page()) as page:
        page.goto(f"{seen.address}-old")
        expect(page.get_by_text("This address lacks the right token")).to_be_visible()
        assert "demo" not in page.locator("body").inner_text()


def test_the_chosen_lakebase_stays_chosen(page: Page, seen: Seen) -> None:
    """The address of the page names the lakebase: it stays chosen after a reload, and when other lakebases appear."""
    seen.looks = {"shop/a": Snapshot(observations.well()), "shop/b": Snapshot(observations.changing())}
    page.goto(seen.address)
    expect(page.get_by_role("heading", name="shop/a")).to_be_visible()
    expect(page.get_by_text("1 of 2 not ready")).to_be_visible()

    page.get_by_role("combobox").select_option("shop/b")
    expect(page.get_by_role("heading", name="shop/b")).to_be_visible()
    seen.looks = {"shop/0": Snapshot(observations.well()), **seen.looks}
    page.reload()

    expect(page.get_by_role("heading", name="shop/b")).to_be_visible()


def test_updates_can_be_stopped_with_the_keyboard(page: Page, seen: Seen) -> None:
    """The page then does not change while a person reads it."""
    page.goto(seen.address)
    health = page.get_by_role("status")
    expect(health).to_have_text("is healthy")
    box = page.get_by_role("checkbox", name="Keep this page up to date")

    box.press("Space")
    expect(box).not_to_be_checked()
    seen.show(observations.changing())
    # Three times the interval between two updates: the page must not change for that long.
    page.wait_for_timeout(1500)
    assert health.inner_text() == "is healthy"

    box.press("Space")
    expect(health).to_have_text("is failing over")


def test_the_page_says_that_the_operator_does_not_answer(page: Page, seen: Seen) -> None:
    """The last state stays visible, and the page says that it is old."""
    page.goto(seen.address)
    expect(page.get_by_role("status")).to_have_text("is healthy")

    seen.close()

    expect(page.get_by_role("alert")).to_have_text("The operator does not answer. This is what it said last.")
    expect(page.get_by_text("demo-0 (primary)")).to_be_visible()


@pytest.fixture(scope="module")
def with_axe(browser: Browser) -> Iterator[Page]:
    """The page during a failover, with branches and history. The checker axe is loaded into it."""
    changing, restoring = observations.changing(), observations.restoring().stored
    assert changing.stored is not None
    assert restoring is not None
    past = {field: getattr(restoring.status, field) for field in ("history", "branches", "kept")}
    # axe is a script, which the page's own policy would refuse.
    with closing(Seen()) as seen, browser.new_page(bypass_csp=True, reduced_motion="reduce") as page:
        stored = replace(changing.stored, status=changing.stored.status.model_copy(update=past))
        seen.show(replace(changing, stored=stored))
        page.set_default_timeout(PATIENCE_SECONDS * 1000)
        page.goto(seen.address)
        expect(page.get_by_role("status")).to_have_text("is failing over")
        page.get_by_text("Servers, failovers and events").click()
        page.evaluate(AXE_SCRIPT)
        yield page


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [1280, 390])
def test_the_page_is_accessible(with_axe: Page, pictures: Path, scheme: Literal["light", "dark"], width: int) -> None:
    """axe finds no problem in light and dark colours, on a laptop and on a phone, where the page is not wider than the screen."""
    page = with_axe
    page.set_viewport_size({"width": width, "height": 900})
    page.emulate_media(color_scheme=scheme)

    page.screenshot(path=pictures / f"{scheme}-{width}.png", full_page=True)
    found = page.evaluate(
        """async () => {
            const { violations, passes } = await axe.run();
            const told = violations.map(({ help, nodes }) => `${help}: ${nodes.map((node) => node.html).join(" ")}`);
            return { told, passes: passes.length, width: document.documentElement.scrollWidth };
        }"""
    )

    assert found["told"] == []
    assert found["passes"] > 20
    assert found["width"] <= width
