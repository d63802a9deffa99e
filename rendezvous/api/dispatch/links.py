"""Transfer of crawled pages' links from their stored results to the ledger, before their tasks are completed."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Follow
from rendezvous.store import RootStore
from swarm.content.outlinks import Outlinks
from swarm.errors import ContentMismatch, MalformedInput
from swarm.model import Refusal, RefusalCode, TaskId
from swarm.urls.canonical import canonical
from swarm.urls.scope import strip_visitor_parameters
from swarm.wire import CrawlRules, decode

#: Enough for the URLs of a 50 MB sitemap.
MAX_LINK_LIST_BYTES: Final = 64 * 1024 * 1024
#: Links per ledger operation, so that other requests can run in between.
LINK_BATCH_SIZE: Final = 500
#: Longer link lists come from sitemaps. They are read one at a time to bound memory.
LARGE_LINK_LIST_BYTES: Final = 64 * 1024


async def follow_all(
    checked: Sequence[DoneItem | Refusal], *, worker: WorkerRef, store: RootStore, ledger: Ledger
) -> list[DoneItem | Refusal]:
    """Add the links of crawl results to their frontiers, and mark duplicate pages.

    Raises:
        SwarmError: the ledger or the store is unavailable. The call can safely be repeated.
    """
    links = [item.links for item in checked if isinstance(item, DoneItem) and item.links is not None]
    if not links:
        return list(checked)
    blocks = await store.get_many([ref.cid for ref in links if ref.size_bytes <= LARGE_LINK_LIST_BYTES])

    async def follow(item: DoneItem | Refusal) -> DoneItem | Refusal:
        if isinstance(item, Refusal) or item.links is None:
            return item
        async with ledger.bulk if item.links.size_bytes > LARGE_LINK_LIST_BYTES else contextlib.nullcontext():
            try:
                body = blocks.get(item.links.cid)
                if body is None or len(body) != item.links.size_bytes:  # long, or more than one block
                    body = await store.read(item.links.cid, MAX_LINK_LIST_BYTES)
                outlinks = decode(body or b"", Outlinks, max_bytes=MAX_LINK_LIST_BYTES)
            except (ContentMismatch, MalformedInput) as exc:
                message = f"{item.links.cid} is not a valid link list: {exc}"
                return Refusal(RefusalCode.RESULT_UNREADABLE, message)
            return msgspec.structs.replace(item, same_as=await _follow(item, outlinks, worker=worker, ledger=ledger))

    return list(await asyncio.gather(*map(follow, checked)))


def _canonical(urls: Sequence[str]) -> tuple[str, ...]:
    """Drop non-canonical URLs."""
    return tuple(url for url in urls if _is_canonical(url))


def _is_canonical(url: str) -> bool:
    try:
        return canonical(url) == url
    except MalformedInput:
        return False


async def _follow(item: DoneItem, outlinks: Outlinks, *, worker: WorkerRef, ledger: Ledger) -> TaskId | None:
    """Add one page's links to the frontier in batches."""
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
        problems=outlinks.problems,
    )
    modified_at = dict(zip(outlinks.links, outlinks.modified, strict=False))
    originals: dict[str, list[str]] = {}
    for url in _canonical(outlinks.originals):
        originals.setdefault(strip_visitor_parameters(url), []).append(url)
    lists = [_canonical(urls) for urls in (outlinks.sitemaps, outlinks.links, outlinks.nofollow)]
    duplicate_of: TaskId | None = None
    for start in range(0, max(1, *map(len, lists)), LINK_BATCH_SIZE):
        sitemaps, links, nofollow = (urls[start : start + LINK_BATCH_SIZE] for urls in lists)
        batch = page(
            sitemaps=sitemaps,
            links=links,
            nofollow=nofollow,
            modified=tuple(modified_at.get(url, 0) for url in links) if modified_at else (),
            originals=tuple(url for link in (*links, *nofollow) for url in originals.get(link, ())),
        )
        holder = await ledger.call(batch)
        duplicate_of = duplicate_of if start else holder
    return duplicate_of


def check_start(rules: CrawlRules) -> Refusal | None:
    """Reject crawl rules with an invalid start URL."""
    for url in rules.start:
        try:
            canonical(url)
        except MalformedInput as exc:
            return Refusal(RefusalCode.BAD_URL, f"invalid start URL: {exc}")
    return None
