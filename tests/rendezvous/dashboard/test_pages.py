"""The dashboard as a person sees it, by a browser."""

from __future__ import annotations

import pytest
from playwright.sync_api import Browser, Page, expect

from rendezvous.ledger.models.admin_ops import FailByHand
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems

pytestmark = pytest.mark.xdist_group("dashboard")


def test_the_overview_shows_a_new_job_by_itself(look: Page, root: Root) -> None:
    look.get_by_role("button", name="Dark").click()
    look.evaluate("window.mark = 'the same window'")

    task = {"kind": "noop", "urls": ["http://spring.example/"]}
    root.call(root.requester("alice").post, "/v1/tasks", {"tasks": [task], "name": "<b>spring</b> teas"})

    expect(look.get_by_role("row", name="<b>spring</b> teas")).to_be_visible()
    assert look.evaluate("window.mark") == "the same window"


def test_what_has_the_focus_keeps_it_while_the_page_renews_itself(look: Page, root: Root) -> None:
    link = look.get_by_role("link", name="All workers")
    link.focus()
    submit(root, "plum.example")

    expect(look.get_by_role("link", name="all of plum.example")).to_be_visible()
    expect(link).to_be_focused()


def test_a_page_says_when_the_root_doesnt_answer(look: Page) -> None:
    look.context.set_offline(True)
    expect(look.get_by_text("No answer from the root")).to_be_visible()
    look.context.set_offline(False)
    expect(look.get_by_text("No answer from the root")).to_be_hidden()


def test_the_theme_that_was_chosen_stays(look: Page) -> None:
    look.get_by_role("button", name="Dark").click()
    look.reload()

    assert look.evaluate("getComputedStyle(document.body).colorScheme") == "dark"
    expect(look.get_by_role("button", name="Light")).to_be_visible()


def test_after_a_logout_nothing_is_shown(look: Page) -> None:
    look.get_by_role("button", name="Log out").click()
    expect(look.get_by_label("Operator's key")).to_be_visible()
    look.goto("/")
    expect(look.get_by_text("Running jobs")).not_to_be_visible()


def test_a_page_that_stays_open_says_that_its_login_ended(look: Page) -> None:
    other = look.context.new_page()
    other.goto("/")
    other.get_by_role("button", name="Log out").click()
    expect(look.get_by_text("You are logged out")).to_be_visible()


def test_all_is_readable_without_a_script(browser: Browser, root: Root) -> None:
    context = browser.new_context(base_url=root.url, java_script_enabled=False)
    page = context.new_page()
    page.goto("/")
    page.get_by_label("Operator's key").fill(root.stage.operator.key or "")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("heading", name="Workers")).to_be_visible()
    context.close()


def submit(root: Root, host: str, tasks: int = 1) -> list[str]:
    """Tasks of a site."""
    made = [{"kind": "noop", "urls": [f"http://{host}/{n}"]} for n in range(tasks)]
    answer = root.call(root.requester("alice").post, "/v1/tasks", {"tasks": made, "name": f"all of {host}"[:64]})
    return [task["id"] for task in answer.data["tasks"]]


def test_a_site_is_paused_by_a_button_that_asks_why(look: Page, root: Root) -> None:
    submit(root, "milk.example")
    look.goto("/sites/milk.example")

    look.get_by_role("link", name="Pause").click()
    look.get_by_label("Reason").fill("its owner <i>called</i>")
    look.get_by_role("button", name="Pause").click()

    expect(look.get_by_role("status").filter(has_text="Paused: milk.example")).to_be_visible()
    expect(look.get_by_text("its owner <i>called</i>")).to_be_visible()
    look.goto("/history")
    expect(look.get_by_role("row").filter(has_text="host milk.example")).to_contain_text("operator")

    look.goto("/")
    card = look.get_by_role("listitem").filter(has_text="milk.example is paused")
    card.get_by_role("link", name="Resume").click()
    look.get_by_role("button", name="Resume").click()
    expect(look.get_by_role("status").filter(has_text="Resumed: milk.example")).to_be_visible()


def test_what_failed_for_a_reason_is_tried_again_all_at_once(look: Page, root: Root) -> None:
    tasks = submit(root, "tea.example", 700)
    reason = "selector_missing"
    root.call(root.stage.server.ledger.call, FailByHand(tasks=tuple(tasks), who="bob", reason=reason))

    look.goto("/failed")
    row = look.get_by_role("row").filter(has_text=reason)
    expect(row).to_contain_text("tea.example")
    row.get_by_role("link", name="Review").click()
    look.get_by_role("button", name="Retry all").click()

    expect(look.get_by_role("status").filter(has_text="700 tasks requeued")).to_be_visible()
    expect(look.get_by_text("No failed tasks.")).to_be_visible()


def test_what_a_form_lacks_is_said_and_nothing_is_lost(look: Page, root: Root) -> None:
    worker = root.call(root.stage.worker, "w1")
    root.call(worker.poll)
    look.goto("/workers")
    look.get_by_role("link", name=worker.address[:10]).click()
    look.get_by_role("link", name="Quarantine").click()
    look.get_by_label("Site").fill("no host at all")
    look.get_by_label("Reason").fill("it is being blocked")
    look.get_by_role("button", name="Quarantine").click()

    expect(look.get_by_role("alert")).to_be_visible()
    expect(look.get_by_label("Reason")).to_have_value("it is being blocked")
    look.get_by_label("Site").fill("tea.example")
    look.get_by_role("button", name="Quarantine").click()
    expect(look.get_by_role("row").filter(has_text="tea.example")).to_contain_text("it is being blocked")


def test_a_form_without_its_token_does_nothing(look: Page, root: Root) -> None:
    submit(root, "rice.example")
    look.goto("/do/pause-site?host=rice.example")
    look.evaluate("document.querySelector('[name=csrf]').value = 'x'")
    look.get_by_label("Reason").fill("nobody asked")
    look.get_by_role("button", name="Pause").click()

    expect(look.get_by_text("open it again")).to_be_visible()
    assert "rice.example" not in str(root.call(root.stage.operator.get, "/v1/rules").data)


def test_pages_serve_who_sees_little_has_no_mouse_or_a_small_screen(look: Page, root: Root) -> None:
    tasks = submit(root, "a-long-name-of-a-site-that-fits-on-no-telephone.example.org", 3)
    root.call(root.stage.server.ledger.call, FailByHand(tasks=tuple(tasks[:1]), who="bob", reason="http_4xx"))
    worker = root.call(root.stage.worker, "w2")
    root.call(worker.poll, want=1)

    pages = ["/", "/failed", "/failed/http_4xx", "/sites", "/workers", f"/workers/{worker.address}", "/history"]
    site = "/sites/a-long-name-of-a-site-that-fits-on-no-telephone.example.org"
    assert accessibility_problems(look, *pages, site, "/do/pause-swarm") == []


def test_the_login_serves_them_too(visitor: Page) -> None:
    assert accessibility_problems(visitor, "/") == []


def test_a_worker_that_was_shut_out_is_let_in_again(look: Page, root: Root) -> None:
    worker = root.call(root.stage.worker, "w3")
    root.call(worker.poll)
    look.goto(f"/workers/{worker.address}")
    look.get_by_role("link", name="Revoke").click()
    look.get_by_label("Reason").fill("sends broken results")
    look.get_by_role("button", name="Revoke").click()
    expect(look.get_by_role("status").filter(has_text="is revoked")).to_be_visible()
    assert root.call(worker.post, "/v1/turns", worker.build_poll()).status == 401

    look.goto("/history")
    look.get_by_role("row").filter(has_text=worker.address).get_by_role("link", name="Readmit").click()
    look.get_by_label("Reason").fill("new disk")
    look.get_by_role("button", name="Readmit").click()
    expect(look.get_by_role("status").filter(has_text="may enrol again")).to_be_visible()
