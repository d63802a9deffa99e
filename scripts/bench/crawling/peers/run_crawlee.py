"""Crawlee's ParselCrawler with its default storage. Like Scrapy, it does not verify the certificate."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

from crawlee import ConcurrencySettings
from crawlee.crawlers import ParselCrawler, ParselCrawlingContext
from crawlee.http_clients import ImpitHttpClient

mode, concurrency = sys.argv[1], int(sys.argv[2])
rows: list[str] = []


async def handle(context: ParselCrawlingContext) -> None:
    rows.append(json.dumps({"url": context.request.url, "title": context.selector.css("title::text").get()}))
    if mode == "follow":
        await context.enqueue_links()


crawler = ParselCrawler(
    request_handler=handle,
    respect_robots_txt_file=True,
    concurrency_settings=ConcurrencySettings(desired_concurrency=concurrency, max_concurrency=concurrency),
    http_client=ImpitHttpClient(verify=False, browser=None),
)
asyncio.run(crawler.run(Path("urls.txt").read_text().split()))
Path("rows.jsonl").write_text("\n".join(rows))
