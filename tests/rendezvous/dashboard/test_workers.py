"""Browser tests of how workers are shown and added."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

import msgspec
import pytest
from anyio.from_thread import start_blocking_portal
from playwright.sync_api import Page, expect

from harness.api import HELLO, running_api
from swarm.protocol.signing import parse_join_link
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems

pytestmark = pytest.mark.xdist_group("dashboard")


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Root]:
    """Start a root that requires invites."""
    api = running_api(tmp_path_factory.mktemp("root"), admission="invite")
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(api) as stage:
        yield Root(stage, portal)


def create_link(dashboard: Page) -> str:
    """Create an invite from the overview, and return the link that is shown."""
    dashboard.get_by_role("link", name="Add a worker").first.click()
    dashboard.get_by_role("button", name="Create join link").click()
    link = dashboard.locator("#link").inner_text()
    assert shlex.split(dashboard.locator("#line-sh").inner_text())[-1] == link
    return link


def test_invite_admits_one_worker_and_is_logged(dashboard: Page, root: Root) -> None:
    link = create_link(dashboard)
    dashboard.context.grant_permissions(["clipboard-read"])
    dashboard.get_by_role("button", name="Copy").first.click()
    assert dashboard.evaluate("navigator.clipboard.readText()").strip() == link
    assert accessibility_problems(dashboard) == []

    stage, parsed = root.stage, parse_join_link(link)
    assert parsed.key_id == stage.server.publisher.key_id
    statuses = []
    for name in ("first", "second"):
        enrolment, _, _ = stage.enrolment(name, root.call(stage.challenge), invite=parsed.invite)
        statuses.append(root.call(stage.anyone.post, "/v1/enrolments", enrolment).status < 400)
    assert statuses == [True, False]
    dashboard.goto("/history")
    expect(dashboard.get_by_role("row", name="invited 1 worker operator").first).to_be_visible()


def test_failing_worker_is_shown_by_name_with_its_attempts(dashboard: Page, root: Root) -> None:
    name = "<b>kitchen</b>" + "-pc" * 15
    worker = root.call(root.stage.worker, "kitchen", invite=parse_join_link(create_link(dashboard)).invite)
    root.call(root.stage.submit, root.requester("alice"), 24)
    root.call(worker.poll, hello=msgspec.structs.replace(HELLO, name=name))
    for n in range(24):
        (grant,) = root.call(worker.poll, want=1)["grants"]
        url = grant["task"]["urls"][0]
        failure = {"reason": "http_4xx", "detail": f"{url} returned HTTP 404", "retryable": False}
        if n % 8:
            root.call(worker.poll, failed=[{"task": grant["task"]["id"], "fence": grant["fence"], **failure}])
        else:
            root.call(worker.poll, done=[worker.done(grant)])

    async def check_alerts() -> None:
        root.stage.server.watch.check_counts()

    root.call(check_alerts)
    dashboard.goto("/?step=1440")
    expect(dashboard.get_by_text(f"3 of the last 24 attempts by {name} succeeded")).to_be_visible()
    expect(dashboard.locator("#figures")).to_contain_text("Done 3 21 failed")
    expect(dashboard.locator(".chart rect.errors").first).to_be_attached()
    assert accessibility_problems(dashboard) == []

    dashboard.get_by_role("link", name=name).click()
    expect(dashboard.locator("#figures")).to_contain_text("Success rate 12% 3 of its last 24")
    latest = dashboard.get_by_role("region", name="Recent tasks").get_by_role("row").nth(1)
    expect(latest).to_contain_text(f"{url} failed http_4xx")
    assert accessibility_problems(dashboard, dashboard.url, "/workers") == []

    dashboard.goto(f"/do/revoke?owner={worker.address}")
    expect(dashboard.get_by_role("heading")).to_have_text(f"Revoke {name}?")
    expect(dashboard.get_by_text(worker.address, exact=True)).to_be_visible()

    dashboard.goto(f"/jobs/{grant['task']['job']}")
    expect(dashboard.get_by_role("cell", name="returned HTTP 404")).to_have_text(f"{url} returned HTTP 404")
