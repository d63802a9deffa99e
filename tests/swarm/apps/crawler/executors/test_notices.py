"""Notices in the jobs that ``tests/conformance/test_siblings.py`` does not cover."""

import attrs
import pytest

from swarm.apps.crawler.browser.model import RenderedPage
from swarm.apps.crawler.executors.adaptive import AdaptivePolicy
from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.executors.renderer import Renderer
from swarm.apps.crawler.executors.scrape import Scrape
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.apps.crawler.web.blocked import DEFAULT_WAIT_S
from swarm.executors.base import TaskFailed, Tools
from swarm.wire import RequestOptions
from tests.conformance.shops import ORIGIN, PRICES, Reply, Shop
from tests.swarm.apps.crawler.executors.test_executors import Store, task

NOTICE = Reply("<p>Bitte warten</p>")


async def render(response, _options, *, request):
    return RenderedPage(url=response.final_url, html=response.body)


@pytest.fixture
async def tools():
    async with open_parser(max_processes=1) as parser:
        renderer = Renderer(render=render, policy=AdaptivePolicy(), parser=parser, job="job", request=RequestOptions())
        yield Tools(fetch=Shop().fetch, store=Store().put, worker="alice", parser=parser, renderer=renderer)


async def test_notice_is_a_rate_limit_in_lists_detail_pages_and_rendered_crawls(tools):
    for executor, options in (
        (Scrape(), {}),
        (Scrape(), {"require": ["text"]}),
        (Crawl(), {"render": "always"}),
        (Crawl(), {"step": {"role": "detail", "url": f"{ORIGIN}/p/0", "origin": f"{ORIGIN}/"}}),
    ):
        shop_tools = attrs.evolve(tools, fetch=Shop(block=NOTICE, block_after=6).fetch)
        *served, blocked = (task("any", f"{ORIGIN}/p/{number}", spec=PRICES | options) for number in range(7))
        for page in served:
            await executor.run(page, shop_tools)
        with pytest.raises(TaskFailed) as failure:
            await executor.run(blocked, shop_tools)
        assert (failure.value.reason, failure.value.retry_after_s) == ("blocked", DEFAULT_WAIT_S), options


async def test_notice_ends_a_rendered_list_only_if_the_previous_page_is_still_served(tools):
    step = {
        "role": "next",
        "url": f"{ORIGIN}/?page=3",
        "origin": f"{ORIGIN}/?page=1",
        "progress": {"pages": 2, "frame": ["0"]},
    }
    page = task("any", step["url"], spec=PRICES | {"render": "always", "next_param": {"page": "+1"}, "step": step})
    shop = Shop(pages={f"/?page={number}": NOTICE for number in (2, 3, 4)})
    tools = attrs.evolve(tools, fetch=shop.fetch)
    with pytest.raises(TaskFailed, match="also replaces pages with rows"):
        await Crawl().run(page, tools)

    shop.pages["/?page=2"] = shop.respond("/p/0")
    (outcome,) = (await Crawl().run(page, tools)).outcomes
    assert outcome.losses == {"assumed_end": 1}
