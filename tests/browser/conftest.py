"""The system's Chromium. A page fails its test when the browser reports an error."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

from lakebase_testing.waiting import PATIENCE_SECONDS

# The page shows changes at once, but a machine that runs other tests may draw nothing for seconds.
_PATIENCE_MS = PATIENCE_SECONDS * 1000
expect.set_options(timeout=_PATIENCE_MS)


@pytest.fixture(scope="session")
def browser() -> Iterator[Browser]:
    """Chromium: LAKEBASE_CHROMIUM, or the one on PATH."""
    program = os.environ.get("LAKEBASE_CHROMIUM") or shutil.which("chromium")
    assert program is not None, "no Chromium: `apt-get install chromium`, or name one in LAKEBASE_CHROMIUM"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, timeout=_PATIENCE_MS)
        yield browser
        browser.close()


@pytest.fixture(scope="session")
def pictures() -> Path:
    """The directory for screenshots that people can look at: build/browser/."""
    path = Path(__file__).parents[2] / "build" / "browser"
    path.mkdir(parents=True, exist_ok=True)
    return path


@pytest.fixture(scope="session")
def tab(browser: Browser) -> Page:
    """One tab for all tests, because Chromium takes seconds to open one. Each test has its own server, and so its own origin."""
    # Without animations, a screenshot does not depend on its moment.
    found = browser.new_page(
        viewport={"width": 1280, "height": 900},
        locale="en-GB",
        timezone_id="UTC",
        reduced_motion="reduce",
        color_scheme="light",
    )
    found.set_default_timeout(_PATIENCE_MS)
    return found


@pytest.fixture
def page(tab: Page) -> Iterator[Page]:
    """An empty page.

    It fails the test when a script has an error, when the page's own policy refuses something, or when the page sends a request
    to anything but loopback. Requests without an answer are allowed: some tests stop the server.
    """
    complaints: list[str] = []
    asked: list[str] = []

    def heard(message: ConsoleMessage) -> None:
        if message.type in ("error", "warning") and "Failed to load resource: net::" not in message.text:
            complaints.append(message.text)

    # These listeners stay, but nothing reads their lists after this test.
    tab.on("console", heard)
    tab.on("pageerror", lambda error: complaints.append(str(error)))
    tab.on("request", lambda request: asked.append(request.url))
    yield tab
    tab.goto("about:blank")
    assert complaints == []
    assert asked, "nothing was opened"
    assert [url for url in asked if not url.startswith("http://127.0.0.1:")] == []
