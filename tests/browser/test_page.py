"""The operator's page in a browser: with a healthy lakebase, during a failover, and after it."""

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
        super().__init__(0, {"state": lambda chosen: document(self.looks, chosen, observations.NOW_MS + 100)})
        self.address = f"http://127.0.0.1:{self.port}{PATH}"
        self._thread = threading.Thread(target=self.serve_forever)
        self._thread.start()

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


def top(locator: Locator) -> float:
    """The distance between an element and the upper edge of the window, in pixels."""
    box = locator.bounding_box()
    assert box is not None, "it is not there"
    return box["y"]


def test_rows_do_not_move_during_a_failover(page: Page, seen: Seen, pictures: Path) -> None:
    """The row of a member shows what happens to it, and stays where it is: a reader does not lose it."""
    page.goto(seen.address)
    old, new = row(page, "Computes", "demo-0"), row(page, "Computes", "demo-1")
    news = page.get_by_role("status")
    expect(news).to_contain_text("demo-0 is the primary")
    expect(old).to_contain_text("read-write")
    before = top(old), top(new)

    seen.show(observations.changing())
    expect(old).to_contain_text("killed by SIGKILL")
    expect(new).to_contain_text("new primary")
    expect(news).to_have_text("demo-1 takes over from demo-0, in term 2.")
    during = top(old), top(new)
    page.screenshot(path=pictures / "failing-over.png", full_page=True)

    seen.show(observations.changed(observations.COMMIT + 4096))
    expect(news).to_contain_text("demo-1 is the primary")
    expect(new).to_contain_text("read-write")
    expect(old).to_contain_text("read-only")
    expect(page.get_by_role("row", name="demo-0 → demo-1, term 2")).to_contain_text("1,865 ms")
    assert before == during == (top(old), top(new))


def test_branches_and_restores_are_shown_only_where_there_are_any(page: Page, seen: Seen, pictures: Path) -> None:
    """A child is indented below its parent, and the members of other states are marked but not red."""
    page.goto(seen.address)
    news, past = page.get_by_role("status"), page.get_by_role("region", name="History and restores")
    expect(news).to_contain_text("demo-0 is the primary")
    expect(past).to_have_count(0)
    expect(page.get_by_role("table", name="Branches")).to_have_count(0)

    seen.show(observations.restoring())

    expect(news).to_have_text("Restore to position 2/50 is under way: starting the members of the new state.")
    expect(past).to_contain_text("takes 1.5 GiB in object storage")
    expect(past).to_contain_text("Kept state 0a1b2c3d")
    expect(row(page, "Branches", "12 MiB").get_by_role("rowheader")).to_have_css("padding-left", "0px")
    expect(row(page, "Branches", "audit Made pr-1").get_by_role("rowheader")).to_have_css("padding-left", "20px")
    expect(row(page, "Computes", "demo-3")).to_contain_text("new state")
    expect(page.locator("#members .bad")).to_have_count(0)
    page.screenshot(path=pictures / "restoring.png", full_page=True)


def test_the_last_backup_and_its_verification_are_shown(page: Page, seen: Seen, pictures: Path) -> None:
    """They may be of different backups."""
    seen.show(observations.backed_up())
    page.goto(seen.address)

    backups = page.get_by_role("region", name="Backups")
    expect(backups).to_contain_text("has 1.5 GiB; 4 kept")
    expect(backups).to_contain_text("Backup 6 was verified")
    expect(page.locator("#notes")).to_contain_text("a backup is under way: 40 %")
    page.screenshot(path=pictures / "backed-up.png", full_page=True)


@pytest.mark.promise("The page for browsers shows names and messages as text, never as markup")
def test_markup_in_names_and_messages_is_shown_as_text(page: Page, seen: Seen) -> None:
    """Names, conditions and events come from manifests, members and PostgreSQL's errors: the page must not run markup in them."""
    well = observations.well()
    member = replace(well.members["demo-1"], start_problem=MARKUP)
    event = TimedEvent(observations.NOW_MS, "ComputeLost", MARKUP, is_warning=True)
    seen.show(replace(well, members={**well.members, "demo-1": member}), (event,))
    page.goto(seen.address)

    expect(page.get_by_text(MARKUP)).to_have_count(2)
    assert page.locator("img").count() == 0
    assert page.title() == "demo: Ready"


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


def test_the_page_can_be_paused_with_the_keyboard(page: Page, seen: Seen) -> None:
    """A paused page does not change while a person reads it."""
    page.goto(seen.address)
    news = page.get_by_role("status")
    expect(news).to_contain_text("demo-0 is the primary")
    button = page.get_by_role("button", name="Pause")

    button.press("Enter")
    expect(button).to_have_attribute("aria-pressed", "true")
    seen.show(observations.changing())
    # Three times the interval between two updates: the page must not change for that long.
    page.wait_for_timeout(1500)
    assert "demo-0 is the primary" in news.inner_text()

    button.press("Enter")
    expect(news).to_contain_text("demo-1 takes over")


def test_the_page_says_that_the_operator_does_not_answer(page: Page, seen: Seen) -> None:
    """The last state stays visible, and the page says that it is old."""
    page.goto(seen.address)
    expect(page.get_by_role("status")).to_contain_text("demo-0 is the primary")

    seen.close()

    expect(page.get_by_role("status")).to_have_text("The operator does not answer. This is what it said last.")
    expect(row(page, "Computes", "demo-0")).to_be_visible()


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
        expect(page.get_by_role("status")).to_contain_text("demo-1 takes over")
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
