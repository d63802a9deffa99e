"""Transfer of crawled pages' links from their stored results to the ledger, before their tasks are completed."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from rendezvous.apps.crawler.ledger.frontier.pages import is_canonical
from rendezvous.apps.crawler.merged_pages import ComparedPage, describe_earlier_urls
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Follow
from rendezvous.store.port import RootStore
from rendezvous.store.received import NOTHING_RECEIVED, Received
from swarm.apps.crawler.links.scope import strip_visitor_parameters
from swarm.content.manifest import ContentRef
from swarm.content.outlinks import Outlinks
from swarm.errors import ContentMismatch, MalformedInput
from swarm.model import Refusal, RefusalCode
from swarm.system.net.urls import canonical
from swarm.wire import CrawlRules, decode

#: Enough for the URLs of a 50 MB sitemap.
MAX_LINK_LIST_BYTES: Final = 64 * 1024 * 1024
#: Links per ledger operation, so that other requests can run in between.
LINK_BATCH_SIZE: Final = 500
#: The links that one poll may add to its own transaction. Further pages get separate operations.
MAX_ATTACHED_LINKS: Final = 10_000
#: Longer link lists come from sitemaps. They are read one at a time to bound memory.
LARGE_LINK_LIST_BYTES: Final = 64 * 1024


async def follow_all(
    checked: Sequence[DoneItem | Refusal],
    *,
    worker: WorkerRef,
    store: RootStore,
    ledger: Ledger,
    received: Received = NOTHING_RECEIVED,
) -> list[DoneItem | Refusal]:
    """Attach the links of crawl results, so that the ledger queues them in the transaction that completes the tasks.

    Links that would make that transaction too long are queued by this call instead.

    Raises:
        SwarmError: the ledger or the store is unavailable. The call can safely be repeated.
    """
    links = [item.links for item in checked if isinstance(item, DoneItem) and item.links is not None]
    if not links:
        return list(checked)
    small = [ref for ref in links if ref.size_bytes <= LARGE_LINK_LIST_BYTES]
    blocks = received.read(small)
    if stored := [ref.cid for ref in small if ref.cid not in blocks]:
        blocks |= await store.get_many(stored)
    results, capacity = list(checked), MAX_ATTACHED_LINKS
    separate = {}
    for index, item in enumerate(checked):
        if isinstance(item, Refusal) or item.links is None:
            continue
        body = blocks.get(item.links.cid)
        if body is not None and len(body) != item.links.size_bytes:  # more than one block
            body = None
        with contextlib.suppress(MalformedInput):  # reported by _follow_separately
            if body is not None and capacity > 0:
                first, *more = _build_follows(item, body, worker)
                if not more:
                    capacity -= len(first.links) + len(first.sitemaps) + len(first.steps)
                    results[index] = msgspec.structs.replace(item, follow=first)
                    continue
        separate[index] = _follow_separately(item, item.links, body, worker=worker, store=store, ledger=ledger)
    for index, result in zip(separate, await asyncio.gather(*separate.values()), strict=True):
        results[index] = result
    return await _name_earlier_urls(results, ledger)


async def _name_earlier_urls(results: Sequence[DoneItem | Refusal], ledger: Ledger) -> list[DoneItem | Refusal]:
    """Set ``baseline_detail`` of the results that have their links attached."""
    pages = [
        ComparedPage(item.follow, is_new=item.change == "new")
        for item in results
        if isinstance(item, DoneItem) and item.follow and item.change not in (None, "gone")
    ]
    if not pages:
        return list(results)
    details = await ledger.read(partial(describe_earlier_urls, pages=pages))
    return [
        msgspec.structs.replace(item, baseline_detail=details[item.task])
        if isinstance(item, DoneItem) and item.task in details
        else item
        for item in results
    ]


async def _follow_separately(
    item: DoneItem, links: ContentRef, body: bytes | None, *, worker: WorkerRef, store: RootStore, ledger: Ledger
) -> DoneItem | Refusal:
    """Queue one page's links with operations of their own, and mark the page if it is a duplicate."""
    async with ledger.bulk if links.size_bytes > LARGE_LINK_LIST_BYTES else contextlib.nullcontext():
        try:
            follows = list(
                _build_follows(item, body or await store.read(links.cid, MAX_LINK_LIST_BYTES) or b"", worker)
            )
        except (ContentMismatch, MalformedInput) as exc:
            return Refusal(RefusalCode.RESULT_UNREADABLE, f"{links.cid} is not a valid link list: {exc}")
        originals = [await ledger.call(follow) for follow in follows]
        (named,) = await _name_earlier_urls([msgspec.structs.replace(item, follow=follows[0])], ledger)
        if isinstance(named, Refusal):
            return named
        return msgspec.structs.replace(named, follow=None, same_as=originals[0])


def _build_follows(item: DoneItem, body: bytes, worker: WorkerRef) -> Iterator[Follow]:
    """Decode a page's link list into one or more operations."""
    outlinks = decode(body, Outlinks, max_bytes=MAX_LINK_LIST_BYTES)
    page = partial(
        Follow,
        worker=worker,
        task=item.task,
        fence=item.fence,
        names=outlinks.names,
        text=outlinks.text,
        rows=outlinks.rows,
        fingerprint=outlinks.fingerprint,
        feeds=outlinks.feeds,
        actions=outlinks.actions,
        translations=outlinks.translations,
        scripted=outlinks.scripted,
        problems=outlinks.problems,
        progress=outlinks.progress,
        look=item.look,
    )
    originals: dict[str, list[str]] = {}
    for url in filter(is_canonical, outlinks.originals):
        originals.setdefault(strip_visitor_parameters(url), []).append(url)
    lists = (outlinks.sitemaps, outlinks.links, outlinks.nofollow)
    for start in range(0, max(1, len(outlinks.steps), *map(len, lists)), LINK_BATCH_SIZE):
        sitemaps, links, nofollow = (urls[start : start + LINK_BATCH_SIZE] for urls in lists)
        yield page(
            sitemaps=sitemaps,
            links=links,
            nofollow=nofollow,
            steps=outlinks.steps[start : start + LINK_BATCH_SIZE],
            originals=tuple(url for link in (*links, *nofollow) for url in originals.get(link, ()))
            if originals
            else (),
        )


def check_start(rules: CrawlRules) -> Refusal | None:
    """Reject crawl rules with an invalid start URL."""
    for url in rules.start:
        try:
            canonical(url)
        except MalformedInput as exc:
            return Refusal(RefusalCode.BAD_URL, f"invalid start URL: {exc}")
    return None
