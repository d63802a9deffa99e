"""Poll the dashboard's overview as open browser windows do."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import aiohttp

#: The dashboard's refresh interval.
REFRESH_S = 2.0


@contextlib.asynccontextmanager
async def logged_in(url: str, key: str) -> AsyncIterator[aiohttp.ClientSession]:
    """Open a session that is logged in to the dashboard."""
    async with aiohttp.ClientSession(url, cookie_jar=aiohttp.CookieJar(unsafe=True)) as browser:
        await browser.post("/login", data={"key": key}, allow_redirects=False)
        yield browser


async def watch(browser: aiohttp.ClientSession) -> None:
    """Refresh the overview forever."""
    tag = ""
    while True:
        async with browser.get("/", headers={"If-None-Match": tag}) as response:
            response.raise_for_status()
            await response.read()
            tag = response.headers["ETag"]
        await asyncio.sleep(REFRESH_S)
