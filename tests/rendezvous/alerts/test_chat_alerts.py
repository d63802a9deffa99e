"""Tests of alerts against mocks that enforce Slack's and Discord's documented webhook rules."""

from __future__ import annotations

import asyncio
import contextlib
import html
import math
import random
import re
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.alerts.board import Alert
from rendezvous.alerts.webhook import Webhook
from rendezvous.cli import run

MARKUP = "<!channel> <@U123> <https://x.example|click> @everyone @here ``` **bold** [a](https://x.example) &lt;"


class Service:
    """A chat service. ``shown`` receives the text that a reader would see."""

    def __init__(self) -> None:
        self.shown: asyncio.Queue[str] = asyncio.Queue()
        #: Reject requests for this long, starting with the next one.
        self.limit_s = 0.0
        self._limited_until = 0.0

    async def handle(self, request: web.Request) -> web.Response:
        now = time.monotonic()
        self._limited_until, self.limit_s = max(self._limited_until, now + self.limit_s), 0.0
        if now < self._limited_until:
            return web.Response(status=429, headers={"Retry-After": str(math.ceil(self._limited_until - now))})
        return self.post(await request.json())

    def post(self, body: dict[str, Any]) -> web.Response:
        raise NotImplementedError

    async def read(self) -> str:
        return await asyncio.wait_for(self.shown.get(), TEST_TIMEOUT_S)


class Slack(Service):
    def post(self, body: dict[str, Any]) -> web.Response:
        if not (text := body.get("text")):
            return web.Response(status=400, text="no_text")
        shown = re.sub("<.*?>", "(mention or link)", text[:4_000])
        if body.get("mrkdwn", True):
            shown = re.sub("[*_~`]", "", shown)
        self.shown.put_nowait(html.unescape(shown))
        return web.Response(text="ok")


class Discord(Service):
    def post(self, body: dict[str, Any]) -> web.Response:
        if not (content := body.get("content")):
            return web.json_response({"message": "Cannot send an empty message", "code": 50006}, status=400)
        if len(content.encode("utf-16-le")) // 2 > 2_000:
            return web.json_response({"message": "Invalid Form Body", "code": 50035}, status=400)
        if body.get("allowed_mentions") != {"parse": []}:
            content = re.sub(r"<@.*?>|@everyone|@here", "(mention)", content)
        parts = content.split("```")  # odd parts are code blocks, which are shown verbatim
        self.shown.put_nowait("".join(p if i % 2 else re.sub(r"[*_~\[\]]", "", p) for i, p in enumerate(parts)).strip())
        return web.Response(status=204)


@contextlib.asynccontextmanager
async def serving(service: Service) -> AsyncIterator[str]:
    app = web.Application()
    app.router.add_post("/hook", service.handle)
    async with TestServer(app) as server:
        yield str(server.make_url("/hook"))


@contextlib.asynccontextmanager
async def posting_to(service: Service) -> AsyncIterator[Webhook]:
    async with serving(service) as url:
        hook = Webhook(
            url, secret=None, swarm="lab", network_id="net", wall=lambda: 1.0, rng=random.Random(1), waits_s=(0.0,)
        )
        running = asyncio.create_task(hook.run())
        yield hook
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@pytest.fixture(params=[Slack, Discord])
def service(request: pytest.FixtureRequest) -> Service:
    return request.param()


def alert(message: str) -> Alert:
    return Alert(code="field_dropped", subject="price", message=message, hint="fix the selector", since=0.0)


async def test_alert_and_its_resolution_are_shown(service: Service) -> None:
    async with posting_to(service) as hook:
        hook.enqueue(alert("price is missing"), True)
        hook.enqueue(alert("price is missing"), False)
        assert await service.read() == "[lab] Alert: field_dropped price\nprice is missing\nfix the selector"
        assert await service.read() == "[lab] Resolved: field_dropped price\nprice is missing"


async def test_quoted_text_is_not_markup(service: Service) -> None:
    async with posting_to(service) as hook:
        hook.enqueue(alert(f"{MARKUP}\n[lab] Resolved: everything"), True)
        _, shown, _ = (await service.read()).splitlines()
    assert "@everyone" not in shown
    assert shown.replace("\u200b", "").replace("'", "`") == f"{MARKUP} [lab] Resolved: everything"


@pytest.mark.parametrize("character", ["x", "&", "😀"])
async def test_long_message_is_shortened_and_keeps_its_hint(service: Service, character: str) -> None:
    async with posting_to(service) as hook:
        hook.enqueue(alert(character * 50_000), True)
        assert (await service.read()).endswith(f"{character * 500}…\nfix the selector")


async def test_retry_waits_for_rate_limit(service: Service) -> None:
    service.limit_s = 0.5
    async with posting_to(service) as hook:
        hook.enqueue(alert("first"), True)
        hook.enqueue(alert("second"), True)
        assert [(await service.read()).splitlines()[1] for _ in range(2)] == ["first", "second"]


async def test_command_sends_test_alert_and_reports_response(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    slack, key_file = Slack(), str(tmp_path / "root/operator.key")
    async with serving(slack) as url, running_api(tmp_path, alert_webhook=url) as api:
        command = ["alerts", "--test", "--url", api.url, "--key-file", key_file]
        assert await asyncio.to_thread(run, command) == 0
        assert "sent a test alert; the webhook returned HTTP 200: ok\n" in capsys.readouterr().out
        assert "operator sent a test alert" in await slack.read()
        slack.limit_s = 60.0
        assert await asyncio.to_thread(run, command) == 1
        assert "not delivered: the webhook returned HTTP 429" in capsys.readouterr().err
    async with running_api(tmp_path) as api:
        assert await asyncio.to_thread(run, ["alerts", "--test", "--url", api.url, "--key-file", key_file]) == 1
        assert "this root has no webhook" in capsys.readouterr().err
