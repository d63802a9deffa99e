"""Tests of the dashboard's handling of unusual and malformed input."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from yarl import URL

from harness.api import running_api
from rendezvous.dashboard.failures import EXPLANATIONS
from swarm.model import Reason
from tests.rendezvous.dashboard.test_login import log_in


async def post(browser: aiohttp.ClientSession, path: str, **form: str) -> aiohttp.ClientResponse:
    """Submit a form with a CSRF token, without following redirects."""
    async with browser.get("/start") as response:
        token = re.search(r'name="csrf" value="([^"]+)"', await response.text())
    assert token is not None
    async with browser.post(path, data={"csrf": token[1], **form}, allow_redirects=False) as response:
        await response.read()
    return response


@pytest.mark.slow
@pytest.mark.parametrize("spec", [{"extract": ["a", "b"]}, {"extract": "all"}, {"each": 5, "extract": {"a": 5}}])
async def test_job_with_arbitrary_plugin_spec_renders(tmp_path: Path, spec: dict[str, Any]) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        alice = await stage.requester("alice")
        task = {"kind": "of.a.plugin", "urls": ["http://tea.example/"], "spec": spec}
        submitted = (await alice.post("/v1/tasks", {"tasks": [task]})).data
        for path in (f"/jobs/{submitted['job']}", f"/tasks/{submitted['tasks'][0]['id']}"):
            async with browser.get(path) as response:
                assert response.status == 200


async def test_cloned_crawl_keeps_spot_checks(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        crawl = {"url": "http://tea.example/", "name-0": "title", "selector-0": "h1::text", "checks": "on"}
        started = await post(browser, "/start", **crawl, do="start")
        job = started.headers["Location"].partition("jobs/")[2]
        async with browser.get(f"/jobs/{job}") as page:
            assert "--acceptance spot-check" in await page.text()
        async with browser.get("/start", params={"like": job}) as page:
            assert 'name="checks" checked' in await page.text()


async def test_worker_with_special_characters_can_be_quarantined(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        worker = await stage.worker("alice", instance="no\r\nX: name?#")
        await worker.poll()
        worker_id = f"{worker.address}:no\r\nX: name?#"
        form = {"worker": worker_id, "host": "tea.example", "for_s": "1800", "why": "it is blocked"}
        response = await post(browser, "/do/quarantine", **form, back=f"workers/{worker_id}")
        assert response.status == 303
        async with browser.get(response.url.join(URL(response.headers["Location"], encoded=True))) as page:
            assert "it is blocked" in await page.text()


def test_every_failure_reason_has_an_explanation() -> None:
    rendering = {"render_crash", "render_incomplete", "render_memory", "render_timeout"}
    assert set(EXPLANATIONS) == {*Reason, *rendering, "no_route", "replaced", "worker_fault"}


async def test_action_without_target_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        for action in ("cancel-job", "cancel-task", "pause-site", "revoke"):
            assert (await post(browser, f"/do/{action}", why="no reason")).status == 400


@pytest.mark.parametrize(
    ("action", "named"),
    [
        ("cancel-job", "job"),
        ("retry-job", "job"),
        ("pause-job", "job"),
        ("cancel-task", "task"),
        ("retry-task", "task"),
    ],
)
async def test_action_on_unknown_target_returns_404(tmp_path: Path, action: str, named: str) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        response = await post(browser, f"/do/{action}", why="no reason", **{named: "0192"})
        assert response.status == 404


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Origin": "http://["}, 403),
        ({"Content-Type": "application/x-www-form-urlencoded; charset=none"}, 400),
        ({"Content-Type": "multipart/form-data"}, 400),
    ],
)
async def test_malformed_login_request_is_rejected(tmp_path: Path, headers: dict[str, str], status: int) -> None:
    async with (
        running_api(tmp_path) as stage,
        stage.http.post(stage.url + "/login", data=b"key=a", headers=headers) as response,
    ):
        assert response.status == status


async def test_url_with_nul_byte_is_rejected(tmp_path: Path, postgres_database: str) -> None:
    async with (
        running_api(tmp_path, ledger=postgres_database) as stage,
        await log_in(stage, stage.operator.key) as browser,
    ):
        for path in ("/jobs/%00", "/tasks/%00", "/jobs?owner=%00", "/sites?all=1&after=%00"):
            async with browser.get(URL(stage.url + path, encoded=True)) as response:
                assert response.status == 400
