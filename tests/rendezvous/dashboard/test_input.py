"""What others wrote, and requests that no page of ours sends: a page that says so, and no fault of the root's."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from yarl import URL

from rendezvous.dashboard.failures import EXPLANATIONS
from swarm.model import Reason
from tests.rendezvous.api_harness import running_api
from tests.rendezvous.dashboard.test_login import log_in


async def post(browser: aiohttp.ClientSession, path: str, **form: str) -> aiohttp.ClientResponse:
    """Send a form with its token, and follow nothing."""
    async with browser.get("/start") as answer:
        token = re.search(r'name="csrf" value="([^"]+)"', await answer.text())
    assert token is not None
    async with browser.post(path, data={"csrf": token[1], **form}, allow_redirects=False) as answer:
        await answer.read()
    return answer


@pytest.mark.parametrize("spec", [{"extract": ["a", "b"]}, {"extract": "all"}, {"each": 5, "extract": {"a": 5}}])
async def test_a_job_of_a_plugin_is_shown_whatever_its_spec_means(tmp_path: Path, spec: dict[str, Any]) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        alice = await stage.requester("alice")
        task = {"kind": "of.a.plugin", "urls": ["http://tea.example/"], "spec": spec}
        made = (await alice.post("/v1/tasks", {"tasks": [task]})).data
        for path in (f"/jobs/{made['job']}", f"/tasks/{made['tasks'][0]['id']}"):
            async with browser.get(path) as answer:
                assert answer.status == 200


async def test_a_crawl_like_one_that_is_spot_checked_is_so_too(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        crawl = {"url": "http://tea.example/", "name-0": "title", "selector-0": "h1::text", "checks": "on"}
        begun = await post(browser, "/start", **crawl, do="start")
        job = begun.headers["Location"].partition("jobs/")[2]
        async with browser.get(f"/jobs/{job}") as page:
            assert "--acceptance spot-check" in await page.text()
        async with browser.get("/start", params={"like": job}) as page:
            assert 'name="checks" checked' in await page.text()


async def test_a_worker_is_kept_off_a_site_whatever_it_calls_itself(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        worker = await stage.worker("alice", instance="no\r\nX: name?#")
        await worker.poll()
        named = f"{worker.address}:no\r\nX: name?#"
        form = {"worker": named, "host": "tea.example", "for_s": "1800", "why": "it is blocked"}
        answer = await post(browser, "/do/quarantine", **form, back=f"workers/{named}")
        assert answer.status == 303
        async with browser.get(answer.url.join(URL(answer.headers["Location"], encoded=True))) as page:
            assert "it is blocked" in await page.text()


def test_the_page_of_failed_tasks_says_what_each_reason_means() -> None:
    assert set(EXPLANATIONS) == set(Reason)


async def test_a_form_that_names_nothing_is_refused(tmp_path: Path) -> None:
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
async def test_what_doesnt_exist_isnt_changed(tmp_path: Path, action: str, named: str) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        answer = await post(browser, f"/do/{action}", why="no reason", **{named: "0192"})
        assert answer.status == 404


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Origin": "http://["}, 403),
        ({"Content-Type": "application/x-www-form-urlencoded; charset=none"}, 400),
        ({"Content-Type": "multipart/form-data"}, 400),
    ],
)
async def test_a_login_that_cant_be_read_is_refused(tmp_path: Path, headers: dict[str, str], status: int) -> None:
    async with (
        running_api(tmp_path) as stage,
        stage.http.post(stage.url + "/login", data=b"key=a", headers=headers) as answer,
    ):
        assert answer.status == status


async def test_an_address_that_no_ledger_can_look_up_is_refused(tmp_path: Path, postgres_database: str) -> None:
    async with (
        running_api(tmp_path, ledger=postgres_database) as stage,
        await log_in(stage, stage.operator.key) as browser,
    ):
        for path in ("/jobs/%00", "/tasks/%00", "/jobs?owner=%00", "/sites?all=1&after=%00"):
            async with browser.get(URL(stage.url + path, encoded=True)) as answer:
                assert answer.status == 400
