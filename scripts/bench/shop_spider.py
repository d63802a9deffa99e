"""The Scrapy spider for ``scripts/bench/crawl``. Usage: shop_spider.py SITE IN_FLIGHT OUTPUT

The endless calendar is excluded, because Scrapy would never finish it.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterator
from typing import Any

import scrapy
from page_spider import run
from scrapy.linkextractors import LinkExtractor
from scrapy.spiders import CrawlSpider, Rule


class Shop(CrawlSpider):
    name = "shop"
    rules = (Rule(LinkExtractor(deny=("/calendar/", "colour=", "PHPSESSID=")), callback="parse_page", follow=True),)

    async def start(self) -> AsyncIterator[scrapy.Request]:
        yield scrapy.Request(f"{self.site}/")

    def parse_page(self, response: Any) -> Iterator[dict[str, Any]]:
        if price := response.css(".price::text").get():
            yield {"title": response.css("h1::text").get(), "price": price}


if __name__ == "__main__":
    site, in_flight, output = sys.argv[1:]
    run(Shop, in_flight, output, site=site)
