"""Schedules as an operator sees them, by a browser."""

from __future__ import annotations

import pytest
from playwright.sync_api import Page, expect

from rendezvous.ledger.models.admin_ops import Revoke
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems

pytestmark = pytest.mark.xdist_group("dashboard")


def test_a_schedule_is_seen_run_and_paused(look: Page, root: Root) -> None:
    task = {"kind": "noop", "urls": ["http://shop.example/"]}
    monday = {"name": "shop", "cron": "0 6 * * 1", "timezone": "Asia/Tokyo", "submission": {"tasks": [task]}}
    root.call(root.requester("carol").post, "/v1/schedules", monday)

    look.get_by_role("navigation").get_by_role("link", name="Schedules").click()
    row = look.get_by_role("row").filter(has_text="shop")
    expect(row).to_contain_text("Mon 06:00 JST")
    row.get_by_role("link", name="Run now").click()
    look.get_by_role("button", name="Run now").click()
    expect(look.get_by_role("status").filter(has_text="shop has started")).to_be_visible()
    expect(row).to_contain_text("0 of 1 done")

    row.get_by_role("link", name="shop", exact=True).click()
    expect(look.get_by_text("http://shop.example/")).to_be_visible()
    look.get_by_role("link", name="Pause").click()
    look.get_by_label("Reason").fill("the shop <b>moves</b>")
    look.get_by_role("button", name="Pause").click()
    expect(look.get_by_text("paused", exact=True)).to_be_visible()
    schedule = root.call(root.stage.operator.get, "/v1/schedules").data["items"][0]
    assert "next_at" not in schedule
    assert accessibility_problems(look, "/schedules", f"/schedules/{schedule['id']}") == []
    look.goto("/history")
    expect(look.get_by_role("row").filter(has_text="the shop <b>moves</b>")).to_contain_text("carol/shop")


def test_a_schedule_that_did_not_start_is_among_what_needs_attention(look: Page, root: Root) -> None:
    dave = root.requester("dave")
    task = {"kind": "noop", "urls": ["http://news.example/"]}
    root.call(dave.post, "/v1/schedules", {"name": "news", "cron": "@daily", "submission": {"tasks": [task]}})
    root.call(root.stage.server.ledger.call, Revoke(owner="dave", who="bob", why="left"))
    assert root.call(root.stage.operator.post, "/v1/schedules/dave%2Fnews/run").code == "key_revoked"

    card = look.get_by_role("listitem").filter(has_text="News didn't run: dave has no key any more")
    card.get_by_role("link", name="The schedule").click()
    expect(look.get_by_role("row").filter(has_text="didn't start")).to_contain_text("dave has no key any more")
    root.requester("dave")
    look.goto("/")
    card.get_by_role("link", name="Run now").click()
    look.get_by_role("button", name="Run now").click()
    expect(look.get_by_role("status").filter(has_text="news has started")).to_be_visible()
    expect(card).not_to_be_visible()


def test_a_crawl_is_scheduled_by_the_form_that_starts_one(look: Page, root: Root) -> None:
    look.goto("/start")
    look.get_by_label("Start URL", exact=True).fill("https://teas.example/")
    look.get_by_label("Name of the job").fill("All teas, weekly")
    look.get_by_text("Or run it on a schedule").click()
    look.get_by_label("Cron line").fill("each Monday")
    look.get_by_role("button", name="Schedule").click()
    expect(look.get_by_role("alert")).to_contain_text("isn't a cron line")
    look.get_by_label("Cron line").fill("0 6 * * 1")
    look.get_by_label("Time zone").fill("Asia/Tokyo")
    look.get_by_role("button", name="Schedule").click()

    expect(look.get_by_role("status").filter(has_text="All-teas-weekly is scheduled")).to_be_visible()
    expect(look.get_by_text("Mon 06:00 JST")).to_be_visible()
    kept = root.call(root.stage.operator.get, "/v1/schedules/All-teas-weekly").data
    assert kept["submission"]["crawl"]["since"] == "last"
