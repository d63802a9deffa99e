"""A root that tests look at by a browser: Debian's Chromium, against a real door.

``look`` is a page of the operator, ``root`` the door in a thread of its own, so that tests stay
plain functions. The root lasts for a test file: its tests share it, and what each needs has names of its own.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any, TypeVar

import attrs
import pytest
from anyio.from_thread import BlockingPortal, start_blocking_portal
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.patience import PATIENCE_S
from tests.rendezvous.api_harness import Caller, Stage, door

T = TypeVar("T")

#: What a page shows by itself is there within a second; the fault names what isn't.
ELEMENT_MS = 45_000.0
expect.set_options(timeout=ELEMENT_MS)

#: Chromium asks nobody anything by itself.
FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)


#: A narrow telephone and a window of a desktop, each in one of the themes.
SIZES = (("light", 390, 844), ("dark", 1280, 800))
AXE = Path(__file__).parents[3] / "node_modules" / "axe-core" / "axe.min.js"


def faults_of(page: Page, *paths: str) -> list[str]:
    """What is wrong with pages for people who see little, use no mouse, or have a small screen: by axe-core."""
    assert AXE.exists(), f"{AXE} isn't there: scripts/contract/setup puts it there"
    found = []
    for theme, width, height in SIZES:
        page.emulate_media(color_scheme="dark" if theme == "dark" else "light")
        page.set_viewport_size({"width": width, "height": height})
        for path in paths:
            page.goto(path)
            where = f"{path} ({theme}, {width} px)"
            if page.evaluate("document.documentElement.scrollWidth") > width:
                found.append(f"{where}: it is wider than the screen")
            page.evaluate(AXE.read_text())
            for fault in page.evaluate("axe.run()")["violations"]:
                if fault["impact"] in {"serious", "critical"}:
                    found.append(f"{where}: {fault['help']}: {fault['nodes'][0]['html']}")
    return found


@attrs.frozen
class Root:
    """A door in a thread of its own."""

    stage: Stage
    _portal: BlockingPortal

    @property
    def url(self) -> str:
        return self.stage.url

    def do(self, function: Callable[..., Coroutine[Any, Any, T]], *arguments: Any, **named: Any) -> T:
        """Call what is async, such as ``root.do(root.stage.submit, alice, 3)``."""
        return self._portal.call(lambda: function(*arguments, **named))

    def requester(self, name: str) -> Caller:
        return self.do(self.stage.requester, name)


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Root]:
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(door(tmp_path_factory.mktemp("root"), name="pages")) as stage,
    ):
        yield Root(stage, portal)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    chromium = shutil.which("chromium")
    assert chromium is not None, "the tests need chromium: apt-get install chromium"
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=FLAGS, timeout=PATIENCE_S * 1000)
        yield browser
        browser.close()


@pytest.fixture
def visitor(browser: Browser, root: Root) -> Iterator[Page]:
    """A page of somebody who isn't logged in; a fault in a script fails the test."""
    context = browser.new_context(base_url=root.url)
    context.set_default_timeout(ELEMENT_MS)
    page = context.new_page()
    faults: list[str] = []
    page.on("pageerror", lambda fault: faults.append(str(fault)))
    page.on("console", lambda said: faults.append(said.text) if "Content Security Policy" in said.text else None)
    yield page
    context.close()
    assert not faults


@pytest.fixture
def look(visitor: Page, root: Root) -> Page:
    """A page of the operator, on the overview."""
    visitor.goto("/")
    visitor.get_by_label("Operator's key").fill(root.stage.operator.key or "")
    visitor.get_by_role("button", name="Log in").click()
    visitor.get_by_role("navigation").wait_for()
    return visitor
