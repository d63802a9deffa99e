"""Browser tests of the schedule pages."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

from rendezvous.ledger.jobs.schedules import ChangeSchedule
from rendezvous.ledger.models.admin_ops import Revoke
from swarm.protocol.deliveries import ScheduleOutput
from swarm.wire import encode
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems

pytestmark = pytest.mark.xdist_group("dashboard")


def test_schedule_can_be_viewed_run_and_paused(dashboard: Page, root: Root) -> None:
    task = {"kind": "noop", "urls": ["http://shop.example/"]}
    monday = {"name": "shop", "cron": "0 6 * * 1", "timezone": "Asia/Tokyo", "submission": {"tasks": [task]}}
    root.call(root.requester("carol").post, "/v1/schedules", monday)

    dashboard.get_by_role("navigation").get_by_role("link", name="Schedules").click()
    row = dashboard.get_by_role("row").filter(has_text="shop")
    expect(row).to_contain_text("Mon 06:00 JST")
    row.get_by_role("link", name="Run now").click()
    dashboard.get_by_role("button", name="Run now").click()
    expect(dashboard.get_by_role("status").filter(has_text="shop has started")).to_be_visible()
    expect(row).to_contain_text("0 of 1 done")

    row.get_by_role("link", name="shop", exact=True).click()
    expect(dashboard.get_by_text("http://shop.example/")).to_be_visible()
    dashboard.get_by_role("link", name="Pause").click()
    dashboard.get_by_label("Reason").fill("the shop <b>moves</b>")
    dashboard.get_by_role("button", name="Pause").click()
    expect(dashboard.get_by_text("paused", exact=True)).to_be_visible()
    schedule = root.call(root.stage.operator.get, "/v1/schedules").data["items"][0]
    assert "next_at" not in schedule
    assert accessibility_problems(dashboard, "/schedules", f"/schedules/{schedule['id']}") == []
    dashboard.goto("/history")
    expect(dashboard.get_by_role("row").filter(has_text="the shop <b>moves</b>")).to_contain_text("carol/shop")


def test_failed_schedule_needs_attention(dashboard: Page, root: Root) -> None:
    dave = root.requester("dave")
    task = {"kind": "noop", "urls": ["http://news.example/"]}
    root.call(dave.post, "/v1/schedules", {"name": "news", "cron": "@daily", "submission": {"tasks": [task]}})
    root.call(root.stage.server.ledger.call, Revoke(owner="dave", who="bob", why="left"))
    assert root.call(root.stage.operator.post, "/v1/schedules/dave%2Fnews/run").code == "key_revoked"

    card = dashboard.get_by_role("listitem").filter(has_text="News did not run: dave no longer has a valid API key")
    card.get_by_role("link", name="View schedule").click()
    expect(dashboard.get_by_role("row").filter(has_text="failed to start")).to_contain_text(
        "dave no longer has a valid API key"
    )
    root.requester("dave")
    dashboard.goto("/")
    card.get_by_role("link", name="Run now").click()
    dashboard.get_by_role("button", name="Run now").click()
    expect(dashboard.get_by_role("status").filter(has_text="news has started")).to_be_visible()
    expect(card).not_to_be_visible()


def test_crawl_form_creates_schedule(dashboard: Page, root: Root) -> None:
    dashboard.goto("/schedules")
    dashboard.get_by_role("link", name="Schedule a crawl").click()
    expect(dashboard.locator("button.main")).to_have_text("Schedule")
    dashboard.get_by_label("Start URL", exact=True).fill("https://teas.example/")
    dashboard.get_by_label("Job name").fill("All teas, weekly")
    dashboard.get_by_label("Cron expression").fill("each Monday")
    dashboard.get_by_role("button", name="Schedule").click()
    expect(dashboard.get_by_role("alert")).to_contain_text("invalid cron expression")
    dashboard.get_by_label("Cron expression").fill("0 6 * * 1")
    dashboard.get_by_label("Time zone").fill("Asia/Tokyo")
    dashboard.get_by_role("button", name="Schedule").click()

    expect(dashboard.get_by_role("status").filter(has_text="All-teas-weekly is scheduled")).to_be_visible()
    expect(dashboard.get_by_text("Mon 06:00 JST")).to_be_visible()
    schedule = root.call(root.stage.operator.get, "/v1/schedules/All-teas-weekly").data
    assert schedule["submission"]["crawl"]["since"] == "last"


def test_failing_delivery_is_shown(dashboard: Page, root: Root) -> None:
    erin, ledger = root.requester("erin"), root.stage.server.ledger
    task = {"kind": "noop", "urls": ["http://maps.example/"]}
    root.call(erin.post, "/v1/schedules", {"name": "maps", "cron": "@yearly", "submission": {"tasks": [task]}})
    number, view = ledger.reader.schedule("maps", caller="erin", owner="erin")
    output = ScheduleOutput("/once/allowed/maps.csv")
    root.call(ledger.call, ChangeSchedule(schedule=number, output=encode(output).decode()))
    job = root.call(erin.post, "/v1/schedules/maps/run").data["job"]
    root.call(erin.post, f"/v1/jobs/{job}/cancel")

    expect(dashboard.get_by_role("listitem").filter(has_text="erin/maps: delivery failed")).to_be_visible()
    dashboard.goto(f"/schedules/{view.id}")
    expect(dashboard.get_by_text(output.location, exact=True)).to_be_visible()
    expect(dashboard.get_by_role("row").filter(has_text="delivery failed")).to_contain_text("--allow-output")
    assert accessibility_problems(dashboard, f"/schedules/{view.id}") == []
