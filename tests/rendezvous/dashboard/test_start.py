"""Tests of the crawl form, submitted without JavaScript."""

from __future__ import annotations

import re
from collections.abc import Mapping
from html import unescape
from pathlib import Path

import aiohttp
import lxml.html
import msgspec
import pytest

from harness.api import running_api
from harness.sites import open_site, reply
from rendezvous.dashboard.start import CrawlForm, _parse_form
from swarm.apps.crawler.jobs.crawls import build_submission, read_values, submission_of
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.wire import CrawlRules
from tests.rendezvous.dashboard.test_login import log_in

FIELDS = {"name-0": "title", "selector-0": "h1::text"}


async def send(browser: aiohttp.ClientSession, **form: str) -> tuple[int, str, str]:
    """Submit the form and return the status, final path and page."""
    async with browser.get("/start") as response:
        hidden = dict(re.findall(r'name="(csrf|once)" value="([^"]+)"', await response.text()))
    async with browser.post("/start", data={**hidden, **form}) as response:
        return response.status, response.url.path, unescape(await response.text())


@pytest.mark.slow
async def test_double_submit_starts_one_crawl(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        form = {"url": "https://tea.example/", "do": "start", **FIELDS}
        _, first, page = await send(browser, **form)
        once = "the-same-form"
        _, second, _ = await send(browser, **form, once=once)
        _, third, _ = await send(browser, **form, once=once)
        _, fourth, _ = await send(browser, **{**form, "max_pages": "5"}, once=once)
        jobs = (await stage.operator.get("/v1/jobs")).data["items"]

    assert "Crawl started." in page
    assert second == third
    assert len({first, second, fourth}) == len(jobs) == 3
    assert jobs[0]["owner"] == "operator"
    assert jobs[0]["crawl"]["rules"]["max_pages"] == 5


@pytest.mark.parametrize(
    ("form", "message"),
    [
        ({"url": ""}, "enter a start URL"),
        ({"url": "javascript:alert(1)"}, "javascript"),
        ({"selector-0": "h1[["}, "is invalid"),
        ({"name-0": "", "selector-0": "h1::text"}, "needs a name"),
        ({"name-1": "title", "selector-1": "h2::text"}, "the same name"),
        ({"name-0": "_url"}, "are reserved"),
        ({"depth": "-1"}, "depth"),
        ({"scope": "everything"}, "scope"),
    ],
)
async def test_invalid_input_shows_error_and_keeps_values(
    form: Mapping[str, str], message: str, tmp_path: Path
) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        for button in ("preview", "start"):
            sent = {"url": "https://tea.example/", "exclude": "/<b>*", "do": button, **FIELDS, **form}
            status, path, page = await send(browser, **sent)
            assert (status, path) == (400, "/start")
            assert message in page
            assert "/<b>*" in page
        assert (await stage.operator.get("/v1/jobs")).data["items"] == []


async def test_add_field_works_without_javascript(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        three = {f"{part}-{number}": f"f{number}" for number in range(3) for part in ("name", "selector")}
        _, _, page = await send(browser, url="", do="add", **three)

    assert 'name="name-3"' in page
    assert 'value="f2"' in page


async def test_preview_does_not_fetch_paused_site(tmp_path: Path) -> None:
    with open_site({"/": reply(b"<h1>Tea</h1>")}) as site:
        async with (
            running_api(tmp_path, allow_private=True) as stage,
            await log_in(stage, stage.operator.key) as browser,
        ):
            rule = {"kind": "pause", "host": site.url, "why": "its owner called"}
            assert (await stage.operator.post("/v1/rules", rule)).status == 200
            _, _, page = await send(browser, url=site.url, do="preview", **FIELDS)

    assert "its owner called" in page
    assert site.requests == []


@pytest.mark.slow
async def test_examples_become_selectors(tmp_path: Path) -> None:
    shop = b"".join(b"<li><b>%s</b> <i class=price>$%d</i>" % item for item in ((b"Green", 4), (b"Black", 3)))
    with open_site({"/": reply(shop)}) as site:
        async with (
            running_api(tmp_path, allow_private=True) as stage,
            await log_in(stage, stage.operator.key) as browser,
        ):
            status, _, error = await send(browser, url=site.url, do="start", example="name=Grean")
            _, _, page = await send(browser, url=site.url, do="start", example="name=Green\nprice=4")

    assert status == 400
    assert "the closest text is 'Green'" in error
    assert "Crawl started." in page
    assert "-e 'name=b text:' -e 'price=.price number:' --each li" in page


@pytest.mark.slow
async def test_editing_rules_keeps_those_that_the_form_lacks(tmp_path: Path) -> None:
    rules = CrawlRules(start=("https://tea.example/",), follow_nofollow=True, disabled_guards=("traps",))
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        job = (await stage.operator.post("/v1/tasks", msgspec.to_builtins(submission_of(rules, {})))).data["job"]
        async with browser.get(f"/jobs/{job}/rules") as response:
            hidden = dict(re.findall(r'name="(csrf)" value="([^"]+)"', await response.text()))
        async with browser.post(f"/jobs/{job}/rules", data={**hidden, "max_pages": "5"}):
            saved = (await stage.operator.get(f"/v1/jobs/{job}")).data["crawl"]["rules"]

    assert msgspec.convert(saved, CrawlRules) == msgspec.structs.replace(rules, max_pages=5)


def test_form_keeps_the_payment_options_of_a_submission() -> None:
    values = {"reward": "20gwei", "budget": "0.001eth", "settle": "channel"}
    original = build_submission(JobDefinition("crawl", ["https://tea.example/"], values))

    assert CrawlForm.of(read_values(original), url="https://tea.example/").submission() == original


@pytest.mark.parametrize(
    "more",
    [
        {"extract_from": ["/p/*"], "depth": 0, "follow_nofollow": True, "disabled_guards": ["traps", "logout"]},
        {"schema": {"required": ["title"]}},
        {"auto": "product", "render": "auto", "click": "button.more", "on_drop": "repair"},
        {"next": "a.next", "detail": "h2 a", "detail_extract": {"sku": ".sku::text"}},
    ],
)
async def test_clone_keeps_every_option(more: Mapping[str, object], tmp_path: Path) -> None:
    values = {
        "extract": {"title": "h1::text", "tags": "a::text all:"},
        "require": ["title", "tags"],
        "max_time": "90m",
        "label": ["eu"],
        "trusted_only": True,
        "on_drop": "pause",
        "acceptance": "spot-check",
        **more,
    }
    original = build_submission(JobDefinition("crawl", ["https://tea.example/"], values))
    async with running_api(tmp_path) as stage, await log_in(stage, stage.operator.key) as browser:
        job = (await stage.operator.post("/v1/tasks", msgspec.to_builtins(original))).data["job"]
        async with browser.get("/start", params={"like": job}) as response:
            inputs = dict(lxml.html.fromstring(await response.text()).forms[-1].form_values())
        _, path, _ = await send(browser, **inputs, do="start")
        async with browser.get("/start", params={"like": path.rpartition("/")[2]}) as response:
            cloned = dict(lxml.html.fromstring(await response.text()).forms[-1].form_values())

    assert path.startswith("/jobs/")
    assert job not in path
    assert _parse_form(cloned).submission() == original
