"""The crawler's kinds of tasks."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.executors.exchange import Exchange
from swarm.apps.crawler.executors.fetch import Fetch
from swarm.apps.crawler.executors.scrape import Scrape

EXECUTORS: Final[Mapping[str, type[Crawl | Exchange | Fetch | Scrape]]] = {
    "crawl-page": Crawl,
    "exchange": Exchange,
    "fetch": Fetch,
    "scrape": Scrape,
}
