"""A crawl of an in-memory site by the real executor and the real ledger, without a network or a worker."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Container, Mapping
from typing import Any
from urllib.parse import parse_qsl

import attrs
from msgspec.structs import replace
from uuid_utils import uuid7

from harness.ledger import ALICE, CID, World, facts, new_task
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.crawler.ledger.operations import KIND
from rendezvous.apps.crawler.ledger.run_reader import RunReader
from rendezvous.apps.crawler.links import _build_follows
from rendezvous.ledger.models.ops import DoneItem, Granted, LeaseRef, Submit
from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.extract.pagination import parse_link_selector
from swarm.apps.crawler.parsing.parser import Parser
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.verdict import Verdict
from swarm.client.results import Result as TaskResult
from swarm.content.manifest import ResponseHead
from swarm.content.steps import is_paginated
from swarm.executors.base import Capture, TaskFailed, Tools
from swarm.model import Status
from swarm.wire import ROWS_LOST, CrawlRules, FieldWarning, JobView, RequestOptions
from tests.swarm.apps.crawler.executors.test_executors import Store

ORIGIN = "https://site.test"
MAX_PAGES = 30
#: Longer than any delay before a retry.
RETRY_S = 4_000
API = {"each": "json:items", "extract": {"n": "json:n"}}
LIST = {"each": "li.row", "extract": {"n": "b number:"}}


@attrs.frozen
class Reply:
    """A response. A string is sent as HTML, and any other body as JSON."""

    body: Any
    status: int = 200
    headers: Mapping[str, str] = attrs.field(factory=dict)


#: Maps the parameters of a request's URL and form to a ``Reply``, or to its body.
Site = Callable[[dict[str, str]], Any]


@attrs.frozen
class Result:
    numbers: list[int]
    job: JobView
    verdict: Verdict
    #: The codes of what the workers had to assume.
    losses: set[str]

    @property
    def causes(self) -> set[str]:
        """The reasons why the crawl is incomplete."""
        return {gap.reason for gap in self.verdict.gaps}


def listing(numbers, extra: str = "") -> str:
    rows = "".join(f"<li class=row><b>{number}</b></li>" for number in numbers)
    return f"<!doctype html><title>Shop</title><a href=/about>About</a><ul>{rows}</ul>{extra}"


def items(numbers, **fields) -> dict[str, Any]:
    return {"items": [{"n": number} for number in numbers], **fields}


@attrs.frozen
class Crawler:
    world: World
    parser: Parser

    async def crawl(
        self, site: Site, spec: Mapping[str, Any], *queries: str, body: bytes = b"", old_pages: Container[int] = ()
    ) -> Result:
        """Crawl from ``/list`` with each query. At the depths in ``old_pages``, report as a format 3 worker does."""
        job, start = str(uuid7()), tuple(f"{ORIGIN}/list{query}" for query in queries or [""])
        spec = {**spec, **({"next": parse_link_selector(spec["next"])} if "next" in spec else {})}
        tasks = tuple(new_task(kind=KIND, urls=(url,), spec=spec, dedupe_key=key_of(job, url)) for url in start)
        rules = CrawlRules(start=start, max_pages=MAX_PAGES, has_steps=True)
        self.world.apply(Submit(owner="owner", job=job, job_named=False, name=None, tasks=tasks, crawl=rules))
        request = RequestOptions(method="POST", body=body) if body else None
        numbers = []
        builder = ReportBuilder(self.world.reader.job(job))
        losses: Counter[str] = Counter()
        while grants := self.world.poll(ALICE, facts=facts(kinds=frozenset({KIND})), want=1, partial=True).granted:
            (grant,) = grants
            try:
                is_old = grant.task.spec.get("depth", 0) in old_pages
                numbers += await self._run(grant, site, request, losses, is_old=is_old)
            except TaskFailed as exc:
                lease = LeaseRef(grant.task.id, grant.fence)
                if self.world.fail(ALICE, lease, exc.reason, detail=exc.detail, retryable=exc.retryable) == "failed":
                    failure = {"status": Status.FAILED, "reason": exc.reason, "detail": exc.detail}
                    builder.add(TaskResult(task=lease.task, urls=grant.task.urls, **failure))
                self.world.advance(RETRY_S)
        view = self.world.reader.job(job)
        # The root's review of a finished job does this.
        has_failed_page = RunReader(self.world.reader).find_failed_page(self.world.value("SELECT max(n) FROM jobs"))
        warnings = [FieldWarning(field=ROWS_LOST, message="a page failed", hint="")] if has_failed_page else []
        builder.job = replace(view, warnings=tuple(warnings))
        return Result(numbers, view, Verdict.of(builder.build()), set(losses))

    async def _run(
        self, grant: Granted, site: Site, request: RequestOptions | None, losses: Counter[str], *, is_old: bool
    ) -> list[int]:
        async def fetch(url: str, options: RequestOptions | None = request, **_: object) -> Capture:
            form = options.body.decode() if options else ""
            return _build_capture(url, site(dict(parse_qsl(f"{url.partition('?')[2]}&{form}"))))

        store = Store()
        download = fetch if is_paginated(grant.task.spec) else None
        tools = Tools(fetch=fetch, download=download, store=store.put, worker="alice", parser=self.parser)
        (outcome,) = (await Crawl().run(replace(grant.task, request=request), tools)).outcomes
        losses.update(outcome.losses)
        done = DoneItem(task=grant.task.id, fence=grant.fence, cid=CID, size_bytes=1)
        (follow,) = _build_follows(done, store.read(outcome.links), ALICE)
        original = self.world.apply(replace(follow, progress=None) if is_old else follow)
        self.world.complete(ALICE, LeaseRef(done.task, done.fence), same_as=original)
        return [row["n"] for row in store.records(outcome.records)] if outcome.records and not original else []


def _build_capture(url: str, reply: Any) -> Capture:
    reply = reply if isinstance(reply, Reply) else Reply(reply)
    is_html = isinstance(reply.body, str)
    head = "".join(f"\r\n{name}: {value}" for name, value in reply.headers.items())
    return Capture(
        url=url,
        final_url=url,
        status=reply.status,
        headers={"content-type": "text/html" if is_html else "application/json"},
        body=(reply.body if is_html else json.dumps(reply.body)).encode(),
        charset="utf-8",
        took_s=0,
        answers=(ResponseHead(url=url, head=f"HTTP/1.1 {reply.status} Status{head}"),),
    )
