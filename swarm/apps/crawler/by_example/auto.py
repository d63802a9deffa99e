"""The sample of a site that precedes a crawl with ``auto``."""

from __future__ import annotations

from collections.abc import Callable

import anyio.from_thread

from swarm.apps.crawler.by_example.sampling import Sampler
from swarm.apps.crawler.by_example.site import open_site
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.auto.page_types import ITEM_SELECTORS
from swarm.apps.crawler.jobs.crawls import build_rules
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.apps.crawler.web.own_request import PLAIN
from swarm.content.capture import Capture, TaskDeferred, TaskFailed
from swarm.content.steps import TEMPLATES
from swarm.system.net.urls import host_of
from swarm.wire import RequestOptions


def add_templates(job: JobDefinition, request: RequestOptions | None, *, report: Callable[[str], object]) -> None:
    """Add the model of a crawl's first site to its spec. Without one, each page is read alone."""
    rules, request = build_rules(job), request or PLAIN
    is_single_page = rules.scope == "page" and len(rules.start) == 1
    # A rendered page takes many requests, and a POST may have effects.
    if any((job.render, request.method != "GET", is_single_page, job.spec["each"] not in ITEM_SELECTORS)):
        return
    urls = [url for url in rules.start if host_of(url) == host_of(rules.start[0])]
    try:
        with anyio.from_thread.start_blocking_portal("trio") as portal:  # the caller may have its own event loop
            model, furniture = portal.call(_learn, job, urls, request)
    except (TaskFailed, TaskDeferred) as exc:
        report(f"the site could not be sampled from this machine, so each page is read alone: {exc}")
        return
    if model:
        job.spec[TEMPLATES] = model
    for value in furniture:
        report(f"left out, because every sampled page of its template has it: {value[:100]!r}")
    if furniture and rules.since:
        report("this sample is ignored if there is a baseline of the same page type")


async def _learn(job: JobDefinition, urls: list[str], request: RequestOptions) -> tuple[str, list[str]]:
    async with open_parser(max_processes=1) as parser, open_site(job, request, parser, urls=urls) as fetch:

        async def has_rows(page: Capture) -> bool:
            return (await parser.extract(page, {"_": "auto:_"}, each=job.each)).count > 0

        sampler = Sampler(job, urls, await fetch(urls[0]), fetch=fetch, parser=parser)
        await sampler.run(has_rows)
        return await parser.run(analyses.learn_model, [*sampler.pages.values()], each=job.spec["each"])
