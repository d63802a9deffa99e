"""The rate limit of ``swarm try`` and ``--example``."""

import pytest
import trio

from harness.sites import open_site, reply
from swarm.apps.crawler.executors.direct import RateGate, open_direct_site
from swarm.apps.crawler.executors.render import RenderSpec
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.apps.crawler.web.gate import Gate
from swarm.apps.crawler.web.own_request import PLAIN
from tests.swarm.apps.crawler.browser.harness import page, select


async def test_concurrent_requests_are_spaced_per_host(autojump_clock):
    gate, times = RateGate(2), []

    async def request(host):
        await gate.enter(host, has_crawl_delay=False)
        times.append((host, trio.current_time()))

    async with trio.open_nursery() as nursery:
        for host in "aaab":
            nursery.start_soon(request, host)

    assert sorted(times) == [("a", 0), ("a", 0.5), ("a", 1), ("b", 0)]


@pytest.mark.slow
async def test_page_and_its_requests_pass_the_same_gate():
    class CountingGate(Gate):
        requests = 0

        async def enter(self, host, *, has_crawl_delay):
            self.requests += 1
            return lambda: None

    gate, settings = CountingGate(), FetchSettings(allow_private=True)
    with open_site({"/": page("get('/a').then(get).then(show)"), "/a": reply(b"/b"), "/b": reply(b"done")}) as site:
        async with (
            open_parser(max_processes=1) as parser,
            open_direct_site(settings, PLAIN, parser, renders=True, gate=gate) as (fetch, renderer),
        ):
            rendered = await renderer.render(await fetch(site.url), RenderSpec().build_render_options(), request=PLAIN)

    assert (select(rendered), gate.requests) == (["done"], 3)
