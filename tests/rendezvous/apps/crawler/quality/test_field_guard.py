"""Tests for the field guard in a running root."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.api import HELLO, ApiHarness, Caller, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.alerts.watch import DROPPED
from rendezvous.apps.crawler.quality import field_guard as guard_module
from rendezvous.dashboard.rendering import render
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import raw_cid
from swarm.wire import FieldSeen, FieldsView, FieldView, FieldWarning, Hello

SCRAPER = msgspec.structs.replace(HELLO, kinds={"scrape": "1"}, slots=100)
SPEC = {"extract": {"title": "h1::text", "price": ".price::text"}}
GOOD = [{"title": "Tea", "price": "€ 12.50"}]
BROKEN = [{"title": "Tea", "price": None}]


@pytest.fixture(autouse=True)
def _short_poll_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guard_module, "POLL_S", 0.02)


async def _submit(caller: Caller, pages: int, *, first: int = 0, spec: Any = SPEC, **options: Any) -> str:
    tasks = [
        {"kind": "scrape", "urls": [f"http://shop.example/products/{number}"], "spec": spec}
        for number in range(first, first + pages)
    ]
    return str((await caller.post("/v1/tasks", {"tasks": tasks, **(options or {"name": "weekly"})})).data["job"])


async def _complete_pages(
    harness: ApiHarness,
    worker: Worker,
    pages: int,
    rows: Sequence[Mapping[str, Any]],
    *,
    kind: str = "scrape",
    hello: Hello = SCRAPER,
) -> int:
    """Complete up to ``pages`` tasks with these rows, and return the number completed."""
    body = b"".join(json.dumps(row).encode() + b"\n" for row in rows)
    records = ContentRef(raw_cid(body), len(body))
    await harness.server.store.put(records.cid, body)
    links = None
    if kind == "crawl-page":
        links = ContentRef(raw_cid(b"{}"), 2)
        await harness.server.store.put(links.cid, b"{}")
    grants = (await worker.poll(want=pages, free=pages, hello=hello)).get("grants", [])
    done = []
    for grant in grants:
        (url,) = grant["task"]["urls"]
        assert grant["task"]["kind"] == kind
        outcome = UrlOutcome(url=url, status=200, records=records, record_count=len(rows), links=links)
        done.append(worker.done(grant, kind=kind, outcomes=(outcome,)))
    await worker.poll(free=0, done=done)
    return len(grants)


async def _fields(caller: Caller, job: str) -> Any:
    return (await caller.get(f"/v1/jobs/{job}/fields")).data


async def _wait_for_alerts(harness: ApiHarness) -> Any:
    """Return the first alerts. Each root derives them from the stored warnings, so they appear after those."""
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while not (alerts := (await harness.operator.get("/v1/alerts")).data["items"]):  # noqa: ASYNC110
            await asyncio.sleep(guard_module.POLL_S)
    return alerts


@pytest.mark.slow
async def test_broken_field_raises_warning_with_pages_and_repair_command(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        job = await _submit(carol, 200)
        await _complete_pages(harness, alice, 60, GOOD)
        assert "warnings" not in await _fields(carol, job)
        await _complete_pages(harness, alice, 45, BROKEN)
        stats = await _fields(carol, job)
        (warning,) = stats["warnings"]
        (shown,) = (await carol.get(f"/v1/jobs/{job}")).data["warnings"]
        (alert,) = await _wait_for_alerts(harness)

        assert warning["field"] == "price"
        assert "such as € 12.50; none of the last 4" in warning["message"]
        assert warning["pages"][0].startswith("http://shop.example/products/")
        assert f"swarm parse {job} -e title=h1::text -e price=" in warning["hint"]
        assert shown == warning
        assert (alert["code"], alert["subject"]) == (DROPPED, f"price of {job}")
        assert {item["name"]: item["now"]["types"] for item in stats["fields"]} == {
            "title": {"text": 105},
            "price": {"number": 60, "nothing": 45},
        }

        await carol.post(f"/v1/jobs/{job}/fields", {"fields": ["price"], "how": "repaired"})
        await _complete_pages(harness, alice, 50, BROKEN)
        assert "warnings" not in await _fields(carol, job)
        assert "warnings" not in (await carol.get(f"/v1/jobs/{job}")).data


@pytest.mark.slow
async def test_run_is_compared_with_last_good_run_across_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        first = await _submit(carol, 60)
        await _complete_pages(harness, alice, 60, GOOD)
        await _fields(carol, first)
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("bob"), await harness.requester("carol")
        second = await _submit(carol, 60)
        await _complete_pages(harness, alice, 14, BROKEN)
        stats = await _fields(carol, second)

        assert [warning["field"] for warning in stats["warnings"]] == ["price"]
        assert "such as € 12.50" in stats["warnings"][0]["message"]
        assert stats["before"] == first
        price = next(item for item in stats["fields"] if item["name"] == "price")
        assert (price["now"]["types"], price["before"]["types"]) == ({"nothing": 14}, {"number": 60})

        await _complete_pages(harness, alice, 46, BROKEN)
        third = await _submit(carol, 60)
        await _complete_pages(harness, alice, 14, BROKEN)
        assert [warning["field"] for warning in (await _fields(carol, third))["warnings"]] == ["price"]
        accepted = await carol.post(f"/v1/jobs/{third}/fields", {"fields": ["price"], "how": "accepted"})
        assert "warnings" not in accepted.data
        await _complete_pages(harness, alice, 46, BROKEN)
        fourth = await _submit(carol, 60)
        await _complete_pages(harness, alice, 60, BROKEN)
        assert "warnings" not in await _fields(carol, fourth)


@pytest.mark.slow
async def test_every_run_warns_until_field_returns(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        for rows in (GOOD, BROKEN, BROKEN, BROKEN, GOOD):
            job = await _submit(carol, 38)
            await _complete_pages(harness, alice, 38, rows)
            warnings = (await _fields(carol, job)).get("warnings", ())
            assert [item["field"] for item in warnings] == (["price"] if rows is BROKEN else [])
            assert all("such as € 12.50" in item["message"] for item in warnings)


async def test_type_change_raises_warning(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        job = await _submit(carol, 150)
        await _complete_pages(harness, alice, 60, GOOD)
        await _complete_pages(harness, alice, 45, [{"title": "Tea", "price": "Ask us for a price"}])
        (warning,) = (await _fields(carol, job))["warnings"]
        assert warning["message"].startswith("price changed type to text: ")
        assert "a number, such as € 12.50" in warning["message"]


async def test_changed_selector_has_no_baseline(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        first = await _submit(carol, 60)
        await _complete_pages(harness, alice, 60, GOOD)
        await _fields(carol, first)
        second = await _submit(carol, 60, spec={"extract": {"title": "h1", "price": ".price::attr(title)"}})
        await _complete_pages(harness, alice, 30, [{"title": None, "price": "twelve and a half"}])
        assert "warnings" not in await _fields(carol, second)


async def test_missing_required_field_raises_warning(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        job = await _submit(carol, 120, spec={**SPEC, "require": ["title", "price"]})
        await _complete_pages(harness, alice, 60, GOOD)
        assert "warnings" not in await _fields(carol, job)  # let the guard catch up; it samples above 100 pages
        grants = (await alice.poll(want=45, free=45, hello=SCRAPER))["grants"]
        failure = {"reason": "selector_missing", "detail": "nothing found for price"}
        failed = [{"task": grant["task"]["id"], "fence": grant["fence"], **failure} for grant in grants]
        await alice.poll(free=0, failed=failed)
        stats = await _fields(carol, job)
        (warning,) = stats["warnings"]
        (alert,) = await _wait_for_alerts(harness)

        assert [item["now"]["types"] for item in stats["fields"]] == [{"text": 60}, {"number": 60, "nothing": 45}]
        assert warning["message"].startswith("price is missing: 60 of ")
        assert warning["hint"] == (
            "swarm submit LIST -e title=h1::text -e price='NEW SELECTOR' --require title --require price"
        )
        assert "to fetch the pages again" in alert["hint"]


async def test_optional_field_warns_alongside_required_field(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        job = await _submit(carol, 120, spec={**SPEC, "require": ["title"]})
        await _complete_pages(harness, alice, 60, GOOD)
        await _complete_pages(harness, alice, 45, BROKEN)
        assert [warning["field"] for warning in (await _fields(carol, job))["warnings"]] == ["price"]


async def test_missing_rows_suggest_new_row_selector(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        job = await _submit(carol, 120, spec={**SPEC, "each": ".tea"})
        await _complete_pages(harness, alice, 60, GOOD * 3)
        await _complete_pages(harness, alice, 45, [])
        stats = (await _fields(carol, job))["warnings"]
        assert {warning["field"] for warning in stats} == {"title", "price"}
        (hint,) = {warning["hint"] for warning in stats}
        assert hint == f"swarm parse {job} --each 'NEW SELECTOR' -e title=h1::text -e price=.price::text"


@pytest.mark.slow
async def test_on_drop_pause_holds_job_until_owner_resolves_warning(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol, dave = (
            await harness.trusted_worker("alice"),
            await harness.requester("carol"),
            await harness.requester("dave"),
        )
        job = await _submit(carol, 150, on_drop="pause")
        await _complete_pages(harness, alice, 60, GOOD)
        await _complete_pages(harness, alice, 45, BROKEN)
        assert (await _fields(carol, job))["warnings"][0]["is_paused"] is True
        assert await _complete_pages(harness, alice, 10, GOOD) == 0

        assert (await dave.get(f"/v1/jobs/{job}/fields")).status == 404
        resolution = {"fields": ["price"], "how": "accepted"}
        assert (await dave.post(f"/v1/jobs/{job}/fields", resolution)).status == 404
        assert await _complete_pages(harness, alice, 10, GOOD) == 0
        await carol.post(f"/v1/jobs/{job}/fields", resolution)
        done = 0
        while not done:
            done = await _complete_pages(harness, alice, 10, GOOD)
        assert done == 10


def test_dashboard_shows_fields_and_escapes_values() -> None:
    now, before = FieldSeen(10, {"nothing": 9, "text": 1}, "<b>Tea</b>"), FieldSeen(10, {"number": 10})
    warning = FieldWarning(
        field="price", message="price is missing", hint="swarm parse JOB", pages=("http://a.example/",)
    )
    view = FieldsView("JOB", 10, (FieldView("price", now, before),), "EARLIER", (warning,))
    page = render("fields.html", {"fields": view})

    assert all(shown in page for shown in ("10%", "100%", "&lt;b&gt;Tea", "swarm fields JOB --accept price"))
    assert "No pages have been checked yet" in render("fields.html", {"fields": FieldsView("JOB")})


@pytest.mark.slow
async def test_recheck_distinguishes_other_category_from_layout_change(tmp_path: Path) -> None:
    both = msgspec.structs.replace(SCRAPER, kinds={"scrape": "1", "crawl-page": "1"})
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        done = partial(_complete_pages, harness, alice, hello=both)
        job = await _submit(carol, 80)
        await done(60, GOOD)
        await done(20, BROKEN)

        async def serve_recheck(rows: Sequence[Mapping[str, Any]]) -> int:
            """Complete the recheck tasks while the requester waits, and return the number of warnings."""
            request = asyncio.create_task(_fields(carol, job))
            async with asyncio.timeout(TEST_TIMEOUT_S):
                while not await done(2, rows, kind="crawl-page"):
                    pass
                stats = await request
            return len(stats.get("warnings", ()))

        assert await serve_recheck(GOOD) == 0
        results = (await carol.get(f"/v1/jobs/{job}/results")).data["items"]
        assert [item["reason"] for item in results if "reason" in item] == ["duplicate"] * 2
        await _submit(carol, 80, first=80, job=job)
        await done(80, BROKEN)
        assert await serve_recheck(BROKEN) == 1


async def test_list_pages_are_checked_although_detail_pages_outnumber_them(tmp_path: Path) -> None:
    list_spec = {"extract": {"title": "b::text"}, "detail": "a::attr(href)", "detail_extract": {"price": "i::text"}}
    tasks = [
        {
            "kind": "scrape",
            "urls": [f"http://shop.example/products/{number}"],
            "spec": {"extract": list_spec["detail_extract"]} if number % 2 == 0 else list_spec,
        }
        for number in range(8)
    ]
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as harness:
        alice, carol = await harness.trusted_worker("alice"), await harness.requester("carol")
        job = (await carol.post("/v1/tasks", {"tasks": tasks})).data["job"]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(guard_module, "MAX_PAGES_PER_JOB", 4)
            await _complete_pages(harness, alice, 8, GOOD)
            stats = await _fields(carol, job)

        assert {item["name"]: item["now"]["rows"] for item in stats["fields"]}["title"] == 4
