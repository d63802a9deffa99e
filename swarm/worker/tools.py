"""What an executor may use: guarded fetching, counted, and a place for contents, bound to one grant."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import Any, Final

import trio

from swarm.api.client import DoorClient
from swarm.content.manifest import ContentRef
from swarm.executors.base import Capture, Conditions, TaskFailed, Tools
from swarm.executors.parser import Parser
from swarm.model import Address, Reason
from swarm.protocol.identity import Identity
from swarm.protocol.poll import Grant
from swarm.web.fetcher import Fetcher, FetchSettings, open_fetcher
from swarm.wire import REQUEST
from swarm.worker.cookies import SaveCookies, share_cookies
from swarm.worker.dispatch import Counters
from swarm.worker.outbox.storage import Storage
from swarm.worker.settings import WorkerSettings
from swarm.worker.signing_key import request_signer

#: Rules that came with a grant are good for about its lease; then the door is asked.
GRANTED_RULES_FRESH_S: Final = 300.0
#: Our own word for a task that was tried again after its job's end.
REQUEST_GONE: Final = "request_gone"
#: A page may grow so much when it is decompressed.
DECOMPRESSED_PER_BYTE: Final = 4


def fetcher_for(settings: WorkerSettings, identity: Identity, door: DoorClient) -> AbstractAsyncContextManager[Fetcher]:
    """A fetcher under the owner's limits, which asks the door for robots.txt."""
    limits = FetchSettings(
        max_bytes=settings.max_body_bytes,
        max_decompressed_bytes=DECOMPRESSED_PER_BYTE * settings.max_body_bytes,
        timeout_s=settings.fetch_timeout_s,
        allow_private=settings.allow_private,
        contact=settings.contact,
        site_ca_file=settings.site_ca_file,
    )
    return open_fetcher(
        limits,
        robots=door.robots,
        proxied_robots=door.proxied_robots,
        worker=identity.address,
        signer=partial(request_signer, identity, door),
    )


def learn_rules(fetcher: Fetcher, grant: Grant) -> None:
    """Take the rules of robots.txt that came with a grant, so that the door needn't be asked."""
    if grant.robots is not None:
        fetcher.learn(grant.task.urls[0], grant.robots, fresh_s=GRANTED_RULES_FRESH_S)


def tools_for(
    get: Callable[..., Awaitable[Capture]],
    learn: Callable[[Grant], None],
    parser: Parser,
    storage: Storage,
    counters: Counters,
    *,
    worker: Address,
    max_bytes: int,
    may_ask: Callable[[int], None] = lambda _: None,
    sitemaps: Callable[..., Awaitable[tuple[str, ...]]] | None = None,
    save_cookies: SaveCookies | None = None,
    stop_overdue: Callable[[], None] = lambda: None,
) -> Callable[[Grant], Tools]:
    """Makes the tools of each grant.

    Args:
        get: gets one page under the guard; told conditions and options too where there are some (``Fetcher.get``).
        learn: called with the rules of robots.txt that came with a grant.
        parser: runs selectors over pages; its processes serve one task after another.
        storage: where contents are kept.
        counters: count what is fetched.
        worker: the worker's address.
        max_bytes: a content of more could never be kept here, so it fails its task instead of waiting for room.
        may_ask: called with a fence before each request; stops the execution where its lease is over. The door may be
            away, or the machine have slept.
        stop_overdue: the older form of ``may_ask``, called without a fence.
        sitemaps: what robots.txt of a URL's site names as lists of its pages.
        save_cookies: updates the cookie jar of a task's job.
    """

    async def fetch(fence: int, url: str, *conditions: Conditions, **own: object) -> Capture:
        stop_overdue()
        may_ask(fence)
        await trio.lowlevel.checkpoint_if_cancelled()
        counters.requests_sent += 1
        try:
            capture = await get(url, *conditions, **own)
        except TaskFailed:
            counters.requests_failed += 1
            raise
        counters.bytes_downloaded += len(capture.body)
        return capture

    async def store_all(fence: int, *contents: bytes) -> list[ContentRef]:
        longest = max(map(len, contents))
        if longest > max_bytes:
            raise TaskFailed(Reason.TOO_LARGE, f"{longest} bytes where this worker keeps at most {max_bytes}")
        return await storage.store_all(fence, *contents)

    async def store(fence: int, data: bytes) -> ContentRef:
        (ref,) = await store_all(fence, data)
        return ref

    def make(grant: Grant) -> Tools:
        learn(grant)
        if REQUEST in grant.task.spec:
            detail = "the headers, cookies and body for this job were deleted when it had ended; submit it anew"
            raise TaskFailed(REQUEST_GONE, detail, retryable=False)
        options: dict[str, Any] = {} if grant.task.request is None else {"options": grant.task.request}
        asked: Callable[..., Awaitable[Capture]] = partial(fetch, grant.fence, **options)
        if save_cookies is not None and grant.task.cookies is not None:
            asked = share_cookies(asked, grant, save_cookies)
        return Tools(
            fetch=asked,
            store=partial(store, grant.fence),
            store_all=partial(store_all, grant.fence),
            worker=worker,
            parser=parser,
            sitemaps=None if sitemaps is None else partial(sitemaps, **options),
            refetch=asked,
            download=asked,
        )

    return make
