"""Plugins that run a built-in kind with their own ``store`` or ``fetch``."""

from __future__ import annotations

from functools import partial
from typing import Any

import attrs
import pytest

from swarm.apps.crawler.executors.each_url import ACCEPT_HTML
from swarm.apps.crawler.executors.table import EXECUTORS
from swarm.content.manifest import ContentRef
from swarm.executors.base import Capture, NegotiatingFetch, Tools
from swarm.ipfs.cid import build
from swarm.wire import TaskBody

PAGE = b"<h1>Tea</h1>"
ID = "00000000-0000-7000-8000-000000000000"


@pytest.mark.parametrize("kind", ["scrape", "crawl-page"])
async def test_built_in_kinds_use_the_replacements(kind: str) -> None:
    stored = []

    async def bypass(*_: Any, **__: Any) -> Any:
        raise AssertionError("the worker's own function was called")

    async def fetch(url: str) -> Capture:
        headers = {"content-type": "text/html"}
        return Capture(url=url, final_url=url, status=200, headers=headers, body=PAGE, charset=None, took_s=0)

    async def store(data: bytes) -> ContentRef:
        stored.append(data)
        return ContentRef(cid=build(data).root, size_bytes=len(data))

    own = NegotiatingFetch(bypass)
    original = Tools(fetch=own, store=bypass, store_all=bypass, refetch=own, download=own, worker="alice")
    task = TaskBody(id=ID, job=ID, kind=kind, urls=("http://site.test/",), spec={"extract": {"title": "h1::text"}})

    await EXECUTORS[kind]().run(task, attrs.evolve(original, fetch=fetch, store=store))

    assert stored[:2] == [PAGE, b'{"title":"Tea"}\n']


@pytest.mark.parametrize(
    ("replaced", "expected"),
    [((), ("own", {"accept": ACCEPT_HTML})), (("download",), ("own", {})), (("fetch", "download"), ("fetch", {}))],
)
async def test_a_scrape_asks_for_html_only_with_the_functions_of_the_worker(replaced, expected):
    calls = []

    async def fetch(name, url, **options):
        calls.append((name, options))
        headers = {"content-type": "text/html"}
        return Capture(url=url, final_url=url, status=200, headers=headers, body=PAGE, charset=None, took_s=0)

    async def store(data):
        return ContentRef(cid=build(data).root, size_bytes=len(data))

    own = NegotiatingFetch(partial(fetch, "own"))
    tools = Tools(fetch=own, refetch=own, download=own, store=store, worker="alice")
    tools = attrs.evolve(tools, **{name: partial(fetch, name) for name in replaced})
    task = TaskBody(id=ID, job=ID, kind="scrape", urls=("http://site.test/",), spec={"extract": {"title": "h1::text"}})

    await EXECUTORS["scrape"]().run(task, tools)

    assert calls == [expected]
