"""Tests of the dashboard that a local root loads on its first request."""

from __future__ import annotations

from pathlib import Path

import aiohttp
from aiohttp.test_utils import TestClient, TestServer

from rendezvous.api.app import build_app
from rendezvous.lazy_dashboard import add_lazy_dashboard
from tests.rendezvous.api_harness import running_api


async def test_lazy_dashboard_serves_pages_and_keeps_api_errors(tmp_path: Path) -> None:
    async with running_api(tmp_path, name="pages") as stage:
        app = build_app(stage.server)
        add_lazy_dashboard(app, stage.server)
        async with TestClient(TestServer(app), cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser:
            link = await browser.post("/login-links", headers={"Authorization": f"Bearer {stage.operator.key}"})
            secret = (await link.json())["data"]["url"].rpartition("/")[2]
            assert secret in await (await browser.get(f"/login/{secret}")).text()

            overview = await browser.post("/login", data={"link": secret})
            assert 'aria-label="Throughput"' in await overview.text()

            for path, status in {"/missing": 404, "/v1/missing": 404, "/logout": 405, "/v1/robots/batch": 405}.items():
                response = await browser.get(path)
                assert (response.status, response.content_type) == (status, "application/json")
