"""The ledger operations of a crawl in which every page has 50 links, one of them new."""

from __future__ import annotations

import random
from collections.abc import Sequence

from uuid_utils import uuid7

from harness.ledger import facts, new_task
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.crawler.ledger.operations import KIND
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import DoneItem, Follow, Granted, ProcessPoll, Submit
from swarm.content.outlinks import Fingerprint
from swarm.ipfs.cid import raw_cid
from swarm.wire import CrawlRules

#: The links that all pages share, and the links to other known pages.
NAVIGATION_LINKS, CONTENT_LINKS = 20, 29
MANIFEST_BYTES = 900


class EndlessSite:
    """A site that is spread over ``hosts`` subdomains, and starts with ``pages`` queued pages."""

    def __init__(self, *, hosts: int, pages: int, seed: int = 0) -> None:
        self._rng = random.Random(seed)
        self._hosts = hosts
        self._urls = [self._build_url(number) for number in range(pages)]

    def _build_url(self, number: int) -> str:
        return f"https://h{number % self._hosts}.site.test/articles/{number}"

    def build_submission(self) -> Submit:
        """Build the operation that starts the crawl."""
        job, spec = str(uuid7()), {"extract": {"title": "h1"}}
        tasks = tuple(
            new_task(kind=KIND, urls=(url,), host=url.split("/")[2], spec=spec, dedupe_key=key_of(job, url))
            for url in self._urls
        )
        rules = CrawlRules(start=("https://site.test/",), scope="domain", max_pages=10_000_000)
        return Submit(owner="owner", job=job, job_named=False, name=None, tasks=tasks, crawl=rules)

    def build_poll(self, worker: WorkerRef, granted: Sequence[Granted], *, want: int) -> ProcessPoll:
        """Build a poll that completes the granted pages and requests more."""
        done = tuple(self._build_result(worker, grant) for grant in granted)
        return ProcessPoll(worker=worker, boot="boot", facts=facts(kinds=frozenset({KIND})), done=done, want=want)

    def _build_result(self, worker: WorkerRef, grant: Granted) -> DoneItem:
        task, manifest = grant.task.id, self._rng.randbytes(MANIFEST_BYTES)
        start = self._rng.randrange(NAVIGATION_LINKS, len(self._urls) - CONTENT_LINKS)
        new = self._build_url(len(self._urls) + grant.fence)
        follow = Follow(
            worker=worker,
            task=task,
            fence=grant.fence,
            links=(*self._urls[:NAVIGATION_LINKS], *self._urls[start : start + CONTENT_LINKS], new),
            names=(grant.task.urls[0], task),
            text=task,
            rows=task,
            fingerprint=Fingerprint(template=task, outline=task, rows=(task,)),
        )
        cid = raw_cid(manifest)
        return DoneItem(task=task, fence=grant.fence, cid=cid, size_bytes=30_000, manifest=manifest, follow=follow)
