"""Browser tests of the pages about function calls."""

import pytest
from playwright.sync_api import expect

from tests.rendezvous.dashboard.conftest import accessibility_problems
from tests.rendezvous.lab_job import BROKEN, BUNDLE, start_lab, start_sent_code

pytestmark = pytest.mark.xdist_group("dashboard")


def test_pages_lead_from_a_search_to_a_failed_calls_output(dashboard, root):
    lab = root.call(start_lab, root.stage)
    dashboard.goto("/")
    expect(dashboard.locator("#figures")).to_contain_text("Cores busy 2 of 4 2 free")
    expect(dashboard.locator("#figures")).not_to_contain_text("slots")
    for name in ("carol", "attic"):
        expect(dashboard.locator("#cores").get_by_role("row", name=f"{name} 2 ")).to_be_visible()
    dashboard.goto("/workers")
    expect(dashboard.get_by_role("row", name="attic")).to_contain_text("busy 2 of 2 lab.fit 2", use_inner_text=True)
    dashboard.goto("/failed")
    expect(dashboard.get_by_role("row", name="OSError")).to_contain_text(f"{BROKEN} (1)")

    dashboard.get_by_role("searchbox").fill("sweep")
    dashboard.get_by_role("searchbox").press("Enter")
    dashboard.get_by_role("link", name="lab sweep").click()
    expect(dashboard.locator("#errors")).to_contain_text("fit(0, k=2) <img src=x>")
    expect(dashboard.locator("#by-worker tbody tr").first).to_contain_text(f"{BROKEN} completed none")
    expect(dashboard.locator("#queue")).to_contain_text("1 queued")
    expect(dashboard.locator("main")).not_to_contain_text("no live worker")
    expect(dashboard.get_by_role("group", name="Attempts on attic").locator("a.running")).to_have_count(2)
    assert accessibility_problems(dashboard) == []

    dashboard.get_by_role("group", name=f"Attempts on {BROKEN}").get_by_text("×").click()
    expect(dashboard.get_by_role("heading", level=1)).to_have_text("fit(0, k=2) failed")
    assert dashboard.url.endswith(f"/tasks/{lab.tasks[0]}")
    expect(dashboard.locator("#output")).to_contain_text("loading\n<img src=x>")
    expect(dashboard.get_by_text("Caused by KeyError: <img src=x>")).to_be_visible()
    expect(dashboard.locator("main img")).to_have_count(0)


def test_pages_show_who_accepts_code_and_which_code_was_sent(dashboard, root):
    job, task = root.call(start_sent_code, root.stage)
    dashboard.goto("/workers")
    expect(dashboard.get_by_role("row", name="lent")).to_contain_text("Accepts code from any allowed requester")
    dashboard.get_by_role("link", name="choosy").click()
    expect(dashboard.get_by_role("region", name="Details")).to_contain_text("<img src=x>")
    expect(dashboard.get_by_role("heading", name="Functions")).to_have_count(0)
    dashboard.goto(f"/jobs/{job}")
    expect(dashboard.locator("#code")).to_have_text(f"Code: {BUNDLE}")
    dashboard.goto(f"/tasks/{task}")
    expect(dashboard.locator("main")).to_contain_text(BUNDLE)
