"""The field guard: a field that breaks is told of while the job runs, and by whom it can be ended."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

from rendezvous.alerts import fields as guard_module
from rendezvous.alerts.fields import DROPPED
from rendezvous.dashboard.rendering import render
from swarm.content.cid import raw_cid
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.wire import FieldSeen, FieldsView, FieldView, FieldWarning, Hello
from tests.patience import TEST_TIMEOUT_S
from tests.rendezvous.api_harness import HELLO, ApiHarness, Caller, Worker, running_api

SCRAPER = msgspec.structs.replace(HELLO, kinds={"scrape": "1"}, slots=100)
SPEC = {"extract": {"title": "h1::text", "price": ".price::text"}}
GOOD = [{"title": "Tea", "price": "€ 12.50"}]
BROKEN = [{"title": "Tea", "price": None}]


@pytest.fixture(autouse=True)
def _polls_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(guard_module, "POLL_S", 0.02)


async def _submit(caller: Caller, pages: int, *, first: int = 0, spec: Any = SPEC, **told: Any) -> str:
    tasks = [
        {"kind": "scrape", "urls": [f"http://shop.example/products/{number}"], "spec": spec}
        for number in range(first, first + pages)
    ]
    return str((await caller.post("/v1/tasks", {"tasks": tasks, **(told or {"name": "weekly"})})).data["job"])


async def _done(
    stage: ApiHarness,
    worker: Worker,
    pages: int,
    rows: Sequence[Mapping[str, Any]],
    *,
    kind: str = "scrape",
    hello: Hello = SCRAPER,
) -> int:
    """Do so many tasks, each of which finds these rows; how many were there to do."""
    body = b"".join(json.dumps(row).encode() + b"\n" for row in rows)
    records = ContentRef(raw_cid(body), len(body))
    await stage.server.store.put(records.cid, body)
    links = None
    if kind == "crawl-page":
        links = ContentRef(raw_cid(b"{}"), 2)
        await stage.server.store.put(links.cid, b"{}")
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


async def test_a_field_that_breaks_in_the_middle_is_told_of_with_the_pages_and_the_command(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        job = await _submit(carol, 200)
        await _done(stage, alice, 60, GOOD)
        assert "warnings" not in await _fields(carol, job)
        await _done(stage, alice, 45, BROKEN)
        found = await _fields(carol, job)
        (warning,) = found["warnings"]
        (shown,) = (await carol.get(f"/v1/jobs/{job}")).data["warnings"]
        (alert,) = (await stage.operator.get("/v1/alerts")).data["items"]

        assert warning["field"] == "price"
        assert "such as € 12.50; none of the last 4" in warning["message"]
        assert warning["pages"][0].startswith("http://shop.example/products/")
        assert f"swarm parse {job} -e title=h1::text -e price=" in warning["hint"]
        assert shown == warning
        assert (alert["code"], alert["subject"]) == (DROPPED, f"price of {job}")
        assert {one["name"]: one["now"]["types"] for one in found["fields"]} == {
            "title": {"text": 105},
            "price": {"number": 60, "nothing": 45},
        }

        await carol.post(f"/v1/jobs/{job}/fields", {"fields": ["price"], "how": "repaired"})
        await _done(stage, alice, 50, BROKEN)
        assert "warnings" not in await _fields(carol, job)
        assert "warnings" not in (await carol.get(f"/v1/jobs/{job}")).data


async def test_the_next_run_is_compared_with_the_last_good_one_also_after_a_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        first = await _submit(carol, 60)
        await _done(stage, alice, 60, GOOD)
        await _fields(carol, first)
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("bob"), await stage.requester("carol")
        second = await _submit(carol, 60)
        await _done(stage, alice, 14, BROKEN)
        found = await _fields(carol, second)

        assert [warning["field"] for warning in found["warnings"]] == ["price"]
        assert "such as € 12.50" in found["warnings"][0]["message"]
        assert found["before"] == first
        price = next(one for one in found["fields"] if one["name"] == "price")
        assert (price["now"]["types"], price["before"]["types"]) == ({"nothing": 14}, {"number": 60})

        await _done(stage, alice, 46, BROKEN)
        third = await _submit(carol, 60)
        await _done(stage, alice, 14, BROKEN)
        assert [warning["field"] for warning in (await _fields(carol, third))["warnings"]] == ["price"]
        accepted = await carol.post(f"/v1/jobs/{third}/fields", {"fields": ["price"], "how": "accepted"})
        assert "warnings" not in accepted.data
        await _done(stage, alice, 46, BROKEN)
        fourth = await _submit(carol, 60)
        await _done(stage, alice, 60, BROKEN)
        assert "warnings" not in await _fields(carol, fourth)


async def test_each_run_of_a_small_shop_is_told_of_until_the_field_is_there_again(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        for rows in (GOOD, BROKEN, BROKEN, BROKEN, GOOD):
            job = await _submit(carol, 38)
            await _done(stage, alice, 38, rows)
            warnings = (await _fields(carol, job)).get("warnings", ())
            assert [one["field"] for one in warnings] == (["price"] if rows is BROKEN else [])
            assert all("such as € 12.50" in one["message"] for one in warnings)


async def test_a_price_that_becomes_a_text_is_told_of(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        job = await _submit(carol, 150)
        await _done(stage, alice, 60, GOOD)
        await _done(stage, alice, 45, [{"title": "Tea", "price": "Ask us for a price"}])
        (warning,) = (await _fields(carol, job))["warnings"]
        assert warning["message"].startswith("price is text now: ")
        assert "a number, such as € 12.50" in warning["message"]


async def test_another_selector_may_give_another_type_and_not_nothing(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        first = await _submit(carol, 60)
        await _done(stage, alice, 60, GOOD)
        await _fields(carol, first)
        second = await _submit(carol, 60, spec={"extract": {"title": "h1", "price": ".price::attr(title)"}})
        await _done(stage, alice, 30, [{"title": None, "price": "twelve and a half"}])
        assert [warning["field"] for warning in (await _fields(carol, second))["warnings"]] == ["title"]


async def test_pages_that_fail_without_a_required_field_tell_that_it_broke(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        job = await _submit(carol, 120, spec={**SPEC, "require": ["title", "price"]})
        await _done(stage, alice, 60, GOOD)
        assert "warnings" not in await _fields(carol, job)  # which looks at 100 pages at most
        grants = (await alice.poll(want=45, free=45, hello=SCRAPER))["grants"]
        fault = {"reason": "selector_missing", "detail": "nothing found for price"}
        failed = [{"task": grant["task"]["id"], "fence": grant["fence"], **fault} for grant in grants]
        await alice.poll(free=0, failed=failed)
        found = await _fields(carol, job)
        (warning,) = found["warnings"]
        (alert,) = (await stage.operator.get("/v1/alerts")).data["items"]

        assert [one["now"]["types"] for one in found["fields"]] == [{"text": 60}, {"number": 60, "nothing": 45}]
        assert warning["message"].startswith("price is missing: 60 of ")
        assert warning["hint"] == (
            "swarm submit LIST -e title=h1::text -e price='NEW SELECTOR' --require title --require price"
        )
        assert "fetches the pages again" in alert["hint"]


async def test_a_field_breaks_beside_one_that_is_required(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        job = await _submit(carol, 120, spec={**SPEC, "require": ["title"]})
        await _done(stage, alice, 60, GOOD)
        await _done(stage, alice, 45, BROKEN)
        assert [warning["field"] for warning in (await _fields(carol, job))["warnings"]] == ["price"]


async def test_rows_that_are_gone_altogether_need_another_selector_of_rows(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        job = await _submit(carol, 120, spec={**SPEC, "each": ".tea"})
        await _done(stage, alice, 60, GOOD * 3)
        await _done(stage, alice, 45, [])
        found = (await _fields(carol, job))["warnings"]
        assert {warning["field"] for warning in found} == {"title", "price"}
        (hint,) = {warning["hint"] for warning in found}
        assert hint == f"swarm parse {job} --each 'NEW SELECTOR' -e title=h1::text -e price=.price::text"


async def test_a_job_that_is_to_pause_waits_until_somebody_has_looked(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol, dave = await stage.worker("alice"), await stage.requester("carol"), await stage.requester("dave")
        job = await _submit(carol, 150, on_drop="pause")
        await _done(stage, alice, 60, GOOD)
        await _done(stage, alice, 45, BROKEN)
        assert (await _fields(carol, job))["warnings"][0]["is_paused"] is True
        assert await _done(stage, alice, 10, GOOD) == 0

        assert (await dave.get(f"/v1/jobs/{job}/fields")).status == 404
        ending = {"fields": ["price"], "how": "accepted"}
        assert (await dave.post(f"/v1/jobs/{job}/fields", ending)).status == 404
        assert await _done(stage, alice, 10, GOOD) == 0
        await carol.post(f"/v1/jobs/{job}/fields", ending)
        done = 0
        while not done:
            done = await _done(stage, alice, 10, GOOD)
        assert done == 10


def test_a_page_of_the_dashboard_shows_fields_and_what_a_site_wrote_stays_text() -> None:
    now, before = FieldSeen(10, {"nothing": 9, "text": 1}, "<b>Tea</b>"), FieldSeen(10, {"number": 10})
    warning = FieldWarning(
        field="price", message="price is missing", hint="swarm parse JOB", pages=("http://a.example/",)
    )
    view = FieldsView("JOB", 10, (FieldView("price", now, before),), "EARLIER", (warning,))
    page = render("fields.html", {"fields": view})

    assert all(shown in page for shown in ("10%", "100%", "&lt;b&gt;Tea", "swarm fields JOB --accept price"))
    assert "No page has been checked yet" in render("fields.html", {"fields": FieldsView("JOB")})


async def test_pages_of_another_sort_are_no_break_as_those_that_had_the_field_still_have_it(tmp_path: Path) -> None:
    both = msgspec.structs.replace(SCRAPER, kinds={"scrape": "1", "crawl-page": "1"})
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        done = partial(_done, stage, alice, hello=both)
        job = await _submit(carol, 80)
        await done(60, GOOD)
        await done(20, BROKEN)

        async def again(rows: Sequence[Mapping[str, Any]]) -> int:
            """Answer what is asked for once more, while the requester waits for what became of the fields."""
            asking = asyncio.create_task(_fields(carol, job))
            async with asyncio.timeout(TEST_TIMEOUT_S):
                while not await done(2, rows, kind="crawl-page"):
                    pass
                found = await asking
            return len(found.get("warnings", ()))

        assert await again(GOOD) == 0
        results = (await carol.get(f"/v1/jobs/{job}/results")).data["items"]
        assert [one["reason"] for one in results if "reason" in one] == ["duplicate"] * 2
        await _submit(carol, 80, first=80, job=job)
        await done(80, BROKEN)
        assert await again(BROKEN) == 1
