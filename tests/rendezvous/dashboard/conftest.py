"""Fixtures for testing the dashboard in Chromium against a real API server.

The server runs in its own thread so that tests can be synchronous. All tests in a module share it, so they must use
distinct names.
"""

from __future__ import annotations

import itertools
import shutil
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Literal, TypeVar

import attrs
import pytest
from anyio.from_thread import BlockingPortal, start_blocking_portal
from playwright.sync_api import Browser, Page, ViewportSize, expect, sync_playwright

from harness.api import ApiHarness, Caller, running_api
from harness.patience import TEST_TIMEOUT_S
from harness.services.browser import FLAGS

T = TypeVar("T")

#: Generous, but shorter than the test timeout, so that a failure names the missing element.
ELEMENT_TIMEOUT_MS = 1000 * TEST_TIMEOUT_S / 3
expect.set_options(timeout=ELEMENT_TIMEOUT_MS)

VIEWPORT: ViewportSize = {"width": 1280, "height": 720}
#: The pages are too short-lived to repay optimising compilers and helper threads.
SCRIPT_FLAGS = "--js-flags=--no-turbofan --no-maglev --single-threaded-gc"

SIZES = ((390, 844), (1280, 800))
#: Each colour scheme's axe-core options. A scheme changes only colours, so the other rules are not run twice.
SCHEMES: dict[Literal["light", "dark"], dict[str, Any]] = {
    "light": {},
    "dark": {"runOnly": ["color-contrast", "link-in-text-block"]},
}
AXE = Path(__file__).parents[3] / "node_modules" / "axe-core" / "axe.min.js"
#: Describing the rules that passed would take most of the time.
FIND_VIOLATIONS = "async more => (await axe.run({resultTypes: ['violations'], preload: false, ...more})).violations"


def accessibility_problems(page: Page, *paths: str) -> list[str]:
    """Return the pages' console errors, serious axe-core violations and any horizontal overflow.

    Each page is checked at both widths in both colour schemes. Without paths, check the current page.
    """
    assert AXE.exists(), f"{AXE} is missing: run scripts/contract/setup"
    problems = []
    page.on("console", lambda entry: problems.append(f"{page.url}: {entry.text}") if entry.type == "error" else None)
    for path in paths or (None,):
        if path is not None:
            page.goto(path)
        page.evaluate(AXE.read_text())
        for (width, height), (scheme, options) in itertools.product(SIZES, SCHEMES.items()):
            page.emulate_media(color_scheme=scheme)
            page.set_viewport_size({"width": width, "height": height})
            label = f"{page.url} ({scheme}, {width} px)"
            if page.evaluate("document.documentElement.scrollWidth") > width:
                problems.append(f"{label}: the page is wider than the screen")
            for violation in page.evaluate(FIND_VIOLATIONS, options):
                if violation["impact"] in {"serious", "critical"}:
                    problems.append(f"{label}: {violation['help']}: {violation['nodes'][0]['html']}")
    return problems


@attrs.frozen
class Root:
    """An API server that runs in its own thread."""

    stage: ApiHarness
    _portal: BlockingPortal

    @property
    def url(self) -> str:
        return self.stage.url

    def call(self, function: Callable[..., Coroutine[Any, Any, T]], *args: Any, **kwargs: Any) -> T:
        """Call an async function on the server's event loop."""
        return self._portal.call(lambda: function(*args, **kwargs))

    def requester(self, name: str) -> Caller:
        return self.call(self.stage.requester, name)


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Root]:
    api = running_api(tmp_path_factory.mktemp("root"), name="pages", public_status=True)
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(api) as stage:
        yield Root(stage, portal)


@pytest.fixture(scope="module")
def browser(needs_browser: None, needs_hardhat: None) -> Iterator[Browser]:
    chromium = shutil.which("chromium-headless-shell")
    assert chromium is not None, "the tests need a browser: apt-get install chromium-headless-shell"
    with sync_playwright() as playwright:
        flags = [*FLAGS, SCRIPT_FLAGS]
        browser = playwright.chromium.launch(executable_path=chromium, args=flags, timeout=TEST_TIMEOUT_S * 1000)
        yield browser
        browser.close()


@contextmanager
def open_tab(browser: Browser, root: Root) -> Iterator[Page]:
    with browser.new_context(base_url=root.url, viewport=VIEWPORT) as context:
        context.set_default_timeout(ELEMENT_TIMEOUT_MS)
        yield context.new_page()


@contextmanager
def forbid_script_errors(page: Page) -> Iterator[None]:
    """Fail on any script error or CSP violation."""
    errors: list[str] = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    page.on("console", lambda entry: errors.append(entry.text) if "Content Security Policy" in entry.text else None)
    yield
    assert not errors


@pytest.fixture
def visitor(browser: Browser, root: Root) -> Iterator[Page]:
    """Open a new tab without logging in."""
    with open_tab(browser, root) as page, forbid_script_errors(page):
        yield page


@pytest.fixture(scope="module")
def operator_tab(browser: Browser, root: Root) -> Iterator[Page]:
    """Open one tab for the module, because starting a renderer takes longer than most tests."""
    with open_tab(browser, root) as page:
        yield page


@pytest.fixture
def dashboard(operator_tab: Page, root: Root) -> Iterator[Page]:
    """Log in as the operator and open the overview. The tab is shared, so use ``visitor`` to intercept requests."""
    page, context = operator_tab, operator_tab.context
    context.set_offline(False)
    context.clear_cookies()
    context.clear_permissions()
    page.set_viewport_size(VIEWPORT)
    page.emulate_media(color_scheme="light")
    with forbid_script_errors(page):
        page.goto("/")
        page.evaluate("localStorage.clear()")
        page.get_by_label("Operator key").fill(root.stage.operator.key or "")
        page.get_by_role("button", name="Log in").click()
        page.get_by_role("navigation").wait_for()
        yield page
    for other in context.pages[1:]:
        other.close()
    page.goto("about:blank")  # the last page would keep polling the root
