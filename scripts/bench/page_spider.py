"""The Scrapy spider for ``scripts/bench/pages``. Usage: page_spider.py SITE PAGES IN_FLIGHT OUTPUT"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterator
from typing import Any

import scrapy
from scrapy.crawler import CrawlerProcess


class Pages(scrapy.Spider):
    name = "pages"

    async def start(self) -> AsyncIterator[scrapy.Request]:
        for number in range(int(self.pages)):
            yield scrapy.Request(f"{self.site}/page/{number}")

    def parse(self, response: Any) -> Iterator[dict[str, Any]]:
        for product in response.css("li.product"):
            yield {"name": product.css("h2::text").get(), "price": product.css(".price::text").get()}


def run(spider: type[scrapy.Spider], in_flight: str, output: str, **arguments: str) -> None:
    """Run a spider without a pause between requests, and write its rows to a file."""
    process = CrawlerProcess(
        {
            "CONCURRENT_REQUESTS": int(in_flight),
            "CONCURRENT_REQUESTS_PER_DOMAIN": int(in_flight),
            "DOWNLOAD_DELAY": 0,
            "ROBOTSTXT_OBEY": True,
            "FEEDS": {output: {"format": "jsonlines"}},
            "LOG_LEVEL": "INFO",
            "TELNETCONSOLE_ENABLED": False,
        }
    )
    process.crawl(spider, **arguments)
    process.start()


if __name__ == "__main__":
    site, pages, in_flight, output = sys.argv[1:]
    run(Pages, in_flight, output, site=site, pages=pages)
