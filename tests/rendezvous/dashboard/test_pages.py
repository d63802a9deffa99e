"""Browser tests of the dashboard's pages."""

from __future__ import annotations

import attrs
import pytest
from playwright.sync_api import Browser, Page, expect

from rendezvous.ledger.models.admin_ops import FailByHand
from swarm.wire.payments import EthereumSettings
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems

pytestmark = pytest.mark.xdist_group("dashboard")


def test_overview_updates_without_reload(dashboard: Page, root: Root) -> None:
    dashboard.get_by_role("button", name="Dark").click()
    dashboard.evaluate("window.mark = 'the same window'")

    task = {"kind": "noop", "urls": ["http://spring.example/"]}
    root.call(root.requester("alice").post, "/v1/tasks", {"tasks": [task], "name": "<b>spring</b> teas"})

    expect(dashboard.get_by_role("row", name="<b>spring</b> teas")).to_be_visible()
    assert dashboard.evaluate("window.mark") == "the same window"


def test_live_update_preserves_focus(dashboard: Page, root: Root) -> None:
    link = dashboard.get_by_role("link", name="All workers")
    link.focus()
    submit(root, "plum.example")

    expect(dashboard.get_by_role("link", name="all of plum.example")).to_be_visible()
    expect(link).to_be_focused()


def test_banner_appears_while_root_is_unreachable(dashboard: Page) -> None:
    dashboard.context.set_offline(True)
    expect(dashboard.get_by_text("The root is not responding")).to_be_visible()
    dashboard.context.set_offline(False)
    expect(dashboard.get_by_text("The root is not responding")).to_be_hidden()


def test_theme_persists_across_reloads(dashboard: Page) -> None:
    dashboard.get_by_role("button", name="Dark").click()
    dashboard.reload()

    assert dashboard.evaluate("getComputedStyle(document.body).colorScheme") == "dark"
    expect(dashboard.get_by_role("button", name="Light")).to_be_visible()


def test_logout_hides_dashboard(dashboard: Page) -> None:
    dashboard.get_by_role("button", name="Log out").click()
    expect(dashboard.get_by_label("Operator key")).to_be_visible()
    dashboard.goto("/")
    expect(dashboard.get_by_text("Recent jobs")).not_to_be_visible()


def test_open_page_reports_logout(dashboard: Page) -> None:
    other = dashboard.context.new_page()
    other.goto("/")
    other.get_by_role("button", name="Log out").click()
    expect(dashboard.get_by_text("You are logged out")).to_be_visible()


def test_dashboard_works_without_javascript(browser: Browser, root: Root) -> None:
    context = browser.new_context(base_url=root.url, java_script_enabled=False)
    page = context.new_page()
    page.goto("/")
    page.get_by_label("Operator key").fill(root.stage.operator.key or "")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("heading", name="Workers", exact=True)).to_be_visible()
    context.close()


def submit(root: Root, host: str, tasks: int = 1) -> list[str]:
    """Submit tasks for a host and return their IDs."""
    new_tasks = [{"kind": "noop", "urls": [f"http://{host}/{n}"]} for n in range(tasks)]
    response = root.call(root.requester("alice").post, "/v1/tasks", {"tasks": new_tasks, "name": f"all of {host}"[:64]})
    return [task["id"] for task in response.data["tasks"]]


def test_site_can_be_paused_with_reason_and_resumed(dashboard: Page, root: Root) -> None:
    submit(root, "milk.example")
    dashboard.goto("/sites/milk.example")

    dashboard.get_by_role("link", name="Pause").click()
    dashboard.get_by_label("Reason").fill("its owner <i>called</i>")
    dashboard.get_by_role("button", name="Pause").click()

    expect(dashboard.get_by_role("status").filter(has_text="Paused: milk.example")).to_be_visible()
    expect(dashboard.get_by_text("its owner <i>called</i>")).to_be_visible()
    dashboard.goto("/history")
    expect(dashboard.get_by_role("row").filter(has_text="host milk.example")).to_contain_text("operator")

    dashboard.goto("/")
    card = dashboard.get_by_role("listitem").filter(has_text="milk.example is paused")
    card.get_by_role("link", name="Resume").click()
    dashboard.get_by_role("button", name="Resume").click()
    expect(dashboard.get_by_role("status").filter(has_text="Resumed: milk.example")).to_be_visible()


def test_job_is_cancelled_under_its_name(dashboard: Page, root: Root) -> None:
    submit(root, "fig.example", 2)
    dashboard.goto("/jobs")
    dashboard.get_by_role("link", name="all of fig.example").click()
    dashboard.get_by_role("link", name="Cancel").click()
    expect(dashboard.get_by_role("heading")).to_have_text("Cancel job all of fig.example?")
    dashboard.get_by_role("button", name="Cancel job").click()

    expect(dashboard.locator(".figures li")).to_have_text(["Done 0 of 2", "Failed 0 and 2 cancelled"])


def test_retry_all_requeues_tasks_by_reason(dashboard: Page, root: Root) -> None:
    tasks = submit(root, "tea.example", 700)
    reason = "selector_missing"
    root.call(root.stage.server.ledger.call, FailByHand(tasks=tuple(tasks), who="bob", reason=reason))

    dashboard.goto("/failed")
    row = dashboard.get_by_role("row").filter(has_text=reason)
    expect(row).to_contain_text("tea.example")
    row.get_by_role("link", name="Review").click()
    dashboard.get_by_role("button", name="Retry all").click()

    expect(dashboard.get_by_role("status").filter(has_text="700 tasks requeued")).to_be_visible()
    expect(dashboard.get_by_text("No failed tasks.")).to_be_visible()


def test_invalid_form_shows_error_and_keeps_input(dashboard: Page, root: Root) -> None:
    worker = root.call(root.stage.worker, "w1")
    root.call(worker.poll)
    dashboard.goto("/workers")
    dashboard.get_by_role("link", name=worker.address[:6]).click()
    dashboard.get_by_role("link", name="Quarantine").click()
    dashboard.get_by_label("Site").fill("no host at all")
    dashboard.get_by_label("Reason").fill("it is being blocked")
    dashboard.get_by_role("button", name="Quarantine").click()

    expect(dashboard.get_by_role("alert")).to_be_visible()
    expect(dashboard.get_by_label("Reason")).to_have_value("it is being blocked")
    dashboard.get_by_label("Site").fill("tea.example")
    dashboard.get_by_role("button", name="Quarantine").click()
    expect(dashboard.get_by_role("row").filter(has_text="tea.example")).to_contain_text("it is being blocked")


def test_form_with_wrong_csrf_token_is_rejected(dashboard: Page, root: Root) -> None:
    submit(root, "rice.example")
    dashboard.goto("/do/pause-site?host=rice.example")
    dashboard.evaluate("document.querySelector('[name=csrf]').value = 'x'")
    dashboard.get_by_label("Reason").fill("nobody asked")
    dashboard.get_by_role("button", name="Pause").click()

    expect(dashboard.get_by_text("reload the page")).to_be_visible()
    assert "rice.example" not in str(root.call(root.stage.operator.get, "/v1/rules").data)


def test_pages_are_accessible(dashboard: Page, root: Root) -> None:
    tasks = submit(root, "a-long-name-of-a-site-that-fits-on-no-telephone.example.org", 3)
    root.call(root.stage.server.ledger.call, FailByHand(tasks=tuple(tasks[:1]), who="bob", reason="http_4xx"))

    pages = ["/", "/jobs", "/failed", "/failed/http_4xx", "/sites", "/history"]
    site = "/sites/a-long-name-of-a-site-that-fits-on-no-telephone.example.org"
    assert accessibility_problems(dashboard, *pages, site, "/do/pause-swarm") == []


def test_pages_do_not_wait_for_payment_totals(dashboard: Page, root: Root) -> None:
    server, unpaid = root.stage.server, root.stage.server.publisher.charter
    ethereum = EthereumSettings(network="test", chain_id=1, contract="0x" + "1" * 40, payer="0x" + "2" * 40)
    server.publisher.charter, server.money.is_loading = attrs.evolve(unpaid, ethereum=ethereum), True
    try:
        assert accessibility_problems(dashboard, "/money") == []
        paid = dashboard.locator(".figures li", has_text="Paid to workers")
        expect(paid).to_have_text("Paid to workers – adding up the payments…")
        server.money.is_loading = False
        expect(paid).to_have_text("Paid to workers 0 eth in final blocks")
    finally:
        server.publisher.charter = unpaid


def test_login_page_is_accessible(visitor: Page) -> None:
    assert accessibility_problems(visitor, "/") == []


def test_revoked_worker_can_be_readmitted(dashboard: Page, root: Root) -> None:
    worker = root.call(root.stage.worker, "w3")
    root.call(worker.poll)
    dashboard.goto(f"/workers/{worker.address}")
    dashboard.get_by_role("link", name="Revoke").click()
    dashboard.get_by_label("Reason").fill("sends broken results")
    dashboard.get_by_role("button", name="Revoke").click()
    expect(dashboard.get_by_role("status").filter(has_text="is revoked")).to_be_visible()
    assert root.call(worker.post, "/v1/turns", worker.build_poll()).status == 401

    dashboard.goto("/history")
    dashboard.get_by_role("row").filter(has_text=worker.address).get_by_role("link", name="Readmit").click()
    dashboard.get_by_label("Reason").fill("new disk")
    dashboard.get_by_role("button", name="Readmit").click()
    expect(dashboard.get_by_role("status").filter(has_text="may enrol again")).to_be_visible()


def test_long_cell_does_not_break_the_words_of_a_heading(dashboard: Page, root: Root) -> None:
    tasks = [{"kind": "noop", "urls": [f"http://{'long-name.' * 20}example/{number}"]} for number in range(3)]
    job = root.call(root.stage.operator.post, "/v1/tasks", {"tasks": tasks}).data["job"]
    dashboard.set_viewport_size({"width": 1200, "height": 800})
    dashboard.goto(f"{dashboard.url.rstrip('/')}/jobs/{job}")
    count_lines = """heading => {
        const word = document.createRange();
        word.setStart(heading.firstChild, 0);
        word.setEnd(heading.firstChild, 'Minimum'.length);
        return word.getClientRects().length;
    }"""

    assert dashboard.get_by_role("columnheader", name="Minimum time").evaluate(count_lines) == 1
    root.call(root.stage.operator.post, f"/v1/jobs/{job}/cancel")


def test_open_page_reports_a_revoked_worker(dashboard: Page, root: Root) -> None:
    worker = root.call(root.stage.worker, "w4")
    root.call(worker.poll)
    dashboard.goto(f"/workers/{worker.address}")

    root.call(root.stage.operator.post, "/v1/admin/revoke", {"owner": worker.address, "why": "broken"})

    expect(dashboard.locator("#stale")).to_contain_text("This worker was revoked by operator. Last updated at")


def test_open_page_reports_a_deleted_job(dashboard: Page, root: Root) -> None:
    tasks = [{"kind": "noop", "urls": ["http://gone.example/"]}]
    job = root.call(root.stage.operator.post, "/v1/tasks", {"tasks": tasks}).data["job"]
    root.call(root.stage.operator.post, f"/v1/jobs/{job}/cancel")
    dashboard.goto(f"/jobs/{job}")

    root.call(root.stage.operator.call, "DELETE", f"/v1/jobs/{job}")

    expect(dashboard.locator("#stale")).to_contain_text("not found; it may have been deleted")
