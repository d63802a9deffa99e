"""Scrapy with its default settings, apart from robots.txt and concurrency.

It follows links with ``LinkExtractor``, or with a plain CSS selector if the last argument is ``css``. With ``set``, it
also removes duplicate links itself, because creating a request and filtering it is expensive.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urljoin, urlsplit

import scrapy
from scrapy.crawler import AsyncCrawlerProcess
from scrapy.linkextractors import LinkExtractor

mode, concurrency, *options = sys.argv[1:]
seen_urls: set[str] = set()


class Titles(scrapy.Spider):
    name = "titles"
    start_urls = Path("urls.txt").read_text().split()
    site = urljoin(start_urls[0], "/")
    links = LinkExtractor(allow_domains=[urlsplit(start_urls[0]).netloc])

    def parse(self, response: scrapy.http.HtmlResponse) -> Iterator[object]:
        yield {"url": response.url, "title": response.css("title::text").get()}
        if mode == "follow" and "css" in options:
            urls = map(response.urljoin, response.css("a::attr(href)").getall())
            yield from (scrapy.Request(url) for url in urls if url.startswith(self.site))
        elif mode == "follow" and "set" in options:
            links = {link.partition("#")[0] for link in response.css("a::attr(href)").getall()}
            urls = set(map(response.urljoin, links)) - seen_urls
            seen_urls.update(urls)
            yield from (scrapy.Request(url) for url in urls if url.startswith(self.site))
        elif mode == "follow":
            yield from response.follow_all(self.links.extract_links(response))


process = AsyncCrawlerProcess(
    {
        "ROBOTSTXT_OBEY": True,
        "CONCURRENT_REQUESTS": concurrency,
        "CONCURRENT_REQUESTS_PER_DOMAIN": 16,
        "FEEDS": {"rows.jsonl": {"format": "jsonlines"}},
        "LOG_LEVEL": "INFO",
        "TELNETCONSOLE_ENABLED": False,
    }
)
process.crawl(Titles)
process.start()
