"""The floor: fetch, parse, hash and compress each page, with no ledger and no robots.txt."""

from __future__ import annotations

import asyncio
import hashlib
import json
import sys
from pathlib import Path
from urllib.parse import urljoin

import aiohttp
from backports import zstd
from selectolax.lexbor import LexborHTMLParser

mode, concurrency = sys.argv[1], int(sys.argv[2])
urls = Path("urls.txt").read_text().split()
seen, site = set(urls), urljoin(urls[0], "/")


async def fetch(url: str, session: aiohttp.ClientSession, tasks: asyncio.TaskGroup) -> None:
    async with session.get(url) as response:
        body = await response.read()
    pack.write(hashlib.sha256(body).digest() + zstd.compress(body))
    tree = LexborHTMLParser(body)
    if title := tree.css_first("title"):
        print(json.dumps({"url": url, "title": title.text()}), file=rows)
    for anchor in tree.css("a[href]") if mode == "follow" else ():
        link = urljoin(url, anchor.attrs["href"].partition("#")[0])
        if link not in seen and link.startswith(site):
            seen.add(link)
            tasks.create_task(fetch(link, session, tasks))


async def crawl() -> None:
    connector = aiohttp.TCPConnector(limit=concurrency)
    async with aiohttp.ClientSession(connector=connector) as session, asyncio.TaskGroup() as tasks:
        for url in urls:
            tasks.create_task(fetch(url, session, tasks))


with Path("pages.pack").open("wb") as pack, Path("rows.jsonl").open("w") as rows:
    asyncio.run(crawl())
