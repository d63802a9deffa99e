"""Downloads of a job's rows when a stored result cannot be read."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import httpx
import pytest
from playwright.sync_api import Page, expect

from harness.api import ApiHarness, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.dashboard.rows import DOWNLOAD_FORMATS
from rendezvous.dashboard.stored_rows import write_rows
from swarm.errors import SwarmError
from tests.rendezvous.dashboard.conftest import Root, accessibility_problems
from tests.rendezvous.dashboard.test_stored_rows import complete_task, create_job


async def download(stage: ApiHarness, *paths: str) -> list[httpx.Response]:
    async with httpx.AsyncClient(base_url=stage.url, headers={"Origin": stage.url}, timeout=TEST_TIMEOUT_S) as browser:
        await browser.post("login", data={"key": stage.operator.key})
        return [await browser.get(path) for path in paths]


async def test_no_format_is_downloaded_without_asking(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        job = await create_job(stage, 1, 1, 1, lost=1)
        responses = await download(stage, *(f"jobs/{job}/rows/{name}" for name in DOWNLOAD_FORMATS))

    for response in responses:
        assert response.status_code == 409
        assert "Content-Disposition" not in response.headers
        assert "http://h1.example/" in response.text


async def test_lost_detail_page_counts_too(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        alice, worker = await stage.requester("alice"), await stage.worker("bob")
        page = {"kind": "noop", "urls": ["http://list.example/"], "meta": {"_join": {"detail_fields": ["sku"]}}}
        detail = {"kind": "noop", "urls": ["http://detail.example/"], "meta": {"_join": {"role": "detail"}}}
        job = (await alice.post("/v1/tasks", {"tasks": [page, detail]})).data["job"]
        await complete_task(stage, worker, {"name": "tea", "_detail_url": "http://detail.example/"})
        await complete_task(stage, worker, {"sku": 1}, is_lost=True)
        whole, rest = await download(stage, f"jobs/{job}/rows/json", f"jobs/{job}/rows/json?incomplete=1")

    assert whole.status_code == 409
    assert [(row["name"], row["sku"]) for row in rest.json()] == [("tea", None)]


@pytest.mark.parametrize("shape", DOWNLOAD_FORMATS)
async def test_download_that_has_started_fails_at_a_lost_result(tmp_path: Path, shape: str) -> None:
    async with running_api(tmp_path) as stage:
        job = await create_job(stage, 1, 1, 1, lost=1)
        with pytest.raises(SwarmError, match=r"h1\.example"):
            await write_rows(stage.server.ledger, stage.server.store, job, shape=shape, send=asyncio.Queue[bytes]().put)


def test_browser_offers_the_remaining_rows_under_another_name(root: Root, dashboard: Page) -> None:
    job = root.call(create_job, root.stage, 1, 1, 1, lost=1)
    dashboard.goto(f"/jobs/{job}/rows")
    dashboard.get_by_role("link", name="JSON Lines").click()
    expect(dashboard.get_by_role("alert")).to_contain_text("http://h1.example/")
    assert accessibility_problems(dashboard) == []

    with dashboard.expect_download() as started:
        dashboard.get_by_role("link", name="Download the remaining rows").click()
    assert started.value.suggested_filename == f"{job}-incomplete.jsonl"
    lines = Path(started.value.path()).read_text().splitlines()
    assert [json.loads(line)["name"] for line in lines] == ["=row 0.0", "=row 2.0"]
