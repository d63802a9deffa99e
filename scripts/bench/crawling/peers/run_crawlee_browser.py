"""Crawlee's PlaywrightCrawler, which waits for each field and then reads it from the page's HTML.

The arguments are the browser, the number of tabs, the hash of the site's public key, and the fields as JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

from crawlee import ConcurrencySettings, Request
from crawlee.crawlers import PlaywrightCrawler, PlaywrightCrawlingContext
from parsel import Selector

browser, tabs, key_hash, fields = sys.argv[1], int(sys.argv[2]), sys.argv[3], json.loads(sys.argv[4])
rows: list[str] = []


async def handle(context: PlaywrightCrawlingContext) -> None:
    for selector in fields.values():
        await context.page.wait_for_selector(selector.removesuffix("::text"), state="attached")
    page = Selector(await context.page.content())
    row = {name: page.css(selector).get("").strip() for name, selector in fields.items()}
    rows.append(json.dumps({"_url": context.request.url, **row}))


crawler = PlaywrightCrawler(
    request_handler=handle,
    concurrency_settings=ConcurrencySettings(min_concurrency=tabs, desired_concurrency=tabs, max_concurrency=tabs),
    fingerprint_generator=None,
    browser_launch_options={
        "executable_path": browser,
        "chromium_sandbox": False,
        # Ignoring all certificate errors instead would turn off the browser's cache.
        "args": [f"--ignore-certificate-errors-spki-list={key_hash}"],
    },
)
requests = [Request.from_url(url, keep_url_fragment=True) for url in Path("urls.txt").read_text().split()]
asyncio.run(crawler.run(requests))
Path("rows.jsonl").write_text("\n".join(rows))
