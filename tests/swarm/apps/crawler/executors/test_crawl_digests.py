"""The digests that a crawl reports for a page."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest

from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.parsing.parser import Parser, open_parser
from swarm.content.manifest import ContentRef
from swarm.content.outlinks import Outlinks
from swarm.executors.base import Capture, Tools
from swarm.ipfs.cid import raw_cid
from swarm.wire import RequestOptions, TaskBody

URL = "https://shop.example/tea"
PAGE = b'<h1>Tea</h1><a href="/a">Log out</a>'


@pytest.fixture
async def parser() -> AsyncIterator[Parser]:
    async with open_parser() as pool:
        yield pool


async def crawl(parser: Parser, body: bytes = PAGE, content_type: str = "text/html", **task: Any) -> Outlinks:
    blocks = {}

    async def fetch(url: str) -> Capture:
        headers = {"content-type": content_type}
        return Capture(url=url, final_url=url, status=200, headers=headers, body=body, charset=None, took_s=0.0)

    async def store(data: bytes) -> ContentRef:
        blocks[raw_cid(data)] = data
        return ContentRef(raw_cid(data), len(data))

    tools = Tools(fetch=fetch, store=store, worker="alice", parser=parser)
    execution = await Crawl().run(TaskBody(id="task", job="job", kind="crawl-page", urls=(URL,), **task), tools)
    return msgspec.json.decode(blocks[execution.outcomes[0].links.cid], type=Outlinks)


async def test_trap_evidence_is_left_out_only_for_trusted_rows_that_are_kept(parser: Parser) -> None:
    for trusts_rows, require, has_evidence in [(True, "title", False), (True, "price", True), (False, "title", True)]:
        spec = {"extract": {"title": "h1::text", "price": "b::text"}, "require": [require]}
        assert bool((await crawl(parser, spec=spec, trusts_rows=trusts_rows)).fingerprint.template) is has_evidence


async def test_link_labels_are_read_in_a_crawl_with_cookies(parser: Parser) -> None:
    outlinks = await crawl(parser, request=RequestOptions(cookies={"session": "1"}))

    assert outlinks.actions == ("https://shop.example/a",)


async def test_json_responses_with_equal_rows_and_other_data_are_not_duplicates(parser: Parser) -> None:
    first, other = [
        await crawl(
            parser, b'{"kind": "tea", "note": "%s"}' % note, "application/json", spec={"extract": {"a": "json:kind"}}
        )
        for note in (b"<script>green", b"<script>black")
    ]

    assert first.rows == other.rows != ""
    assert first.names != other.names
