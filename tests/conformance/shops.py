"""An in-memory shop, and a crawl of it by the real executor, ledger and report, without a network or a worker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, NamedTuple

import attrs
from msgspec.structs import replace
from uuid_utils import uuid7

from harness.ledger import ALICE, CID, World, facts, new_task
from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
from rendezvous.apps.crawler.ledger.operations import KIND
from rendezvous.apps.crawler.links import _build_follows
from rendezvous.ledger.models.ops import DoneItem, Granted, LeaseRef, Submit
from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.extract.page_hints import list_hints
from swarm.apps.crawler.extract.parse import open_page
from swarm.apps.crawler.parsing.parser import Parser
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.client.jobs.report import JobReport
from swarm.client.results import Result
from swarm.content.login import is_moved
from swarm.content.manifest import Manifest, ResponseHead
from swarm.executors.base import Capture, TaskFailed, Tools
from swarm.model import Reason, Status
from swarm.wire import CrawlRules, RequestOptions
from tests.swarm.apps.crawler.executors.test_executors import Store

ORIGIN = "https://shop.test"
#: Longer than any delay before a retry.
RETRY_S = 4_000
#: Stands for a value that differs in each response of a block.
REQUEST_ID = "REQUEST_ID"
HEAD = "<!doctype html><meta charset=utf-8><title>The tea shop</title><link rel=stylesheet href=/static/site.css>"
#: Only products have rows.
PRICES = {"extract": {"text": ".price::text"}}
#: Every page has a row, even a notice.
HEADINGS = {"extract": {"text": "h1::text"}}


class Reply(NamedTuple):
    body: str = ""
    status: int = 200
    location: str = ""


@attrs.define
class Shop:
    """A home page that links to products. ``pages`` has further pages by request target, and overrides products."""

    size: int = 30
    product_path: str = "/p/{}"
    #: Links that every page has.
    menu: list[str] = attrs.field(factory=list)
    pages: dict[str, Reply] = attrs.field(factory=dict)
    #: The response to every request for a product, once more than ``block_after`` have been requested.
    block: Reply | None = None
    block_after: int = 12
    #: Otherwise it ends when the crawler pauses.
    is_block_permanent: bool = True
    #: The number of further products that the crawler cannot reach.
    hidden: int = 0
    requests: Counter[str] = attrs.field(factory=Counter)

    @property
    def products(self) -> list[str]:
        return [self.product_path.format(number) for number in range(self.size)]

    def respond(self, target: str) -> Reply:
        self.requests[target] += 1
        products = self.products
        if self.block and target in products and len(self.requests.keys() & products) > self.block_after:
            return self.block._replace(body=self.block.body.replace(REQUEST_ID, f"{self.requests.total() * 7919:x}-1"))
        if target in self.pages:
            return self.pages[target]
        if target in products:
            name = f"Tea {products.index(target)}"
            return self.build_page(f"<h1>{name}</h1><p class=price>{name}</p>")
        if target == "/":
            return self.build_page(f"<h1>Home</h1>{link_to(*products)}")
        return Reply("<h1>404</h1>", 404)

    def build_page(self, content: str) -> Reply:
        return Reply(f"{HEAD}<nav>{link_to(*self.menu)}</nav>{content}")

    def pause(self) -> None:
        if not self.is_block_permanent:
            self.block = None

    async def fetch(self, url: str) -> Capture:
        heads = []
        final_url = url
        while True:
            reply = self.respond(final_url.removeprefix(ORIGIN))
            heads.append(ResponseHead(url=final_url, head=f"HTTP/1.1 {reply.status} Status"))
            if not reply.location:
                break
            if not reply.location.startswith("/"):
                raise TaskFailed(Reason.BAD_REDIRECT, f"{url} redirects to {reply.location!r}")
            final_url = ORIGIN + reply.location
        return Capture(
            url=url,
            final_url=final_url,
            status=reply.status,
            headers={"content-type": "text/html"},
            body=reply.body.encode(),
            charset="utf-8",
            took_s=0,
            answers=tuple(heads),
        )


def link_to(*targets: str) -> str:
    return "".join(f'<a href="{target}">x</a>' for target in targets)


class Outcome(NamedTuple):
    products: int
    report: JobReport

    @property
    def alarms(self) -> dict[str, int]:
        """The counts of the findings other than notes."""
        return {finding.code: finding.count for finding in self.report.select("doubt", "gap", "bad")}

    @property
    def notes(self) -> set[str]:
        return {finding.code for finding in self.report.select("note")}


@attrs.frozen
class ShopCrawler:
    world: World
    parser: Parser

    async def crawl(
        self,
        shop: Shop,
        spec: Mapping[str, Any] = PRICES,
        *,
        request: RequestOptions | None = None,
        is_one_worker: bool = True,
    ) -> Outcome:
        """Crawl a shop. Unless ``is_one_worker`` is set, no executor sees more than one page."""
        job, start = str(uuid7()), f"{ORIGIN}/"
        task = new_task(kind=KIND, urls=(start,), spec=spec, dedupe_key=key_of(job, start))
        rules = CrawlRules(start=(start,), max_pages=200)
        self.world.apply(Submit(owner="owner", job=job, job_named=False, name=None, tasks=(task,), crawl=rules))
        builder = ReportBuilder(self.world.reader.job(job))
        executor = Crawl()
        store = Store()
        tools = Tools(fetch=shop.fetch, store=store.put, worker="alice", parser=self.parser)
        texts = set()
        while not self.world.reader.job(job).done:
            grants = self.world.poll(ALICE, facts=facts(kinds=frozenset({KIND})), want=1, partial=True).granted
            if not grants:
                self.world.advance(RETRY_S)
                shop.pause()
            for grant in grants:
                if result := await self._run(executor if is_one_worker else Crawl(), grant, tools, store, request):
                    builder.add(result)
                    texts.update(str(row.get("text")) for row in result.records)
                self.world.advance(0.1)
        builder.job = self.world.reader.job(job)
        builder.read_files({cid: store.contents[cid] for cid in builder.list_files()})
        bodies = [open_page(store.contents[cid], None, "text/html") for cid in builder.samples.urls]
        builder.inspect(spec, dict(zip(builder.samples.urls, list_hints(bodies), strict=True)))
        return Outcome(sum(text.startswith("Tea") for text in texts), builder.build())

    async def _run(
        self, executor: Crawl, grant: Granted, tools: Tools, store: Store, request: RequestOptions | None
    ) -> Result | None:
        """Run a task, and return its result unless it will be retried."""
        lease = LeaseRef(grant.task.id, grant.fence)
        try:
            outcomes = (await executor.run(replace(grant.task, request=request), tools)).outcomes
        except TaskFailed as exc:
            failure = {"detail": exc.detail, "retryable": exc.retryable, "retry_after_s": exc.retry_after_s}
            if self.world.fail(ALICE, lease, exc.reason, **failure) != Status.FAILED:
                return None
            return self._read_result(lease)
        done = DoneItem(task=lease.task, fence=lease.fence, cid=CID, size_bytes=1)
        (follow,) = _build_follows(done, store.read(outcomes[0].links), ALICE)
        self.world.complete(ALICE, lease, same_as=self.world.apply(follow), is_moved=is_moved(outcomes[0].answers))
        result = self._read_result(lease)
        if result.reason is not None:
            return result
        manifest = Manifest(task=lease.task, worker="alice", kind=KIND, outcomes=outcomes)
        records = store.records(outcomes[0].records) if outcomes[0].records else ()
        return attrs.evolve(result, manifest=manifest, records=tuple(records))

    def _read_result(self, lease: LeaseRef) -> Result:
        task = self.world.task(lease.task)
        return Result(
            task=task.id,
            urls=task.urls,
            status=Status(task.status),
            reason=task.reason,
            detail=task.detail,
            cid=task.result,
            finished_at=self.world.now,
        )
