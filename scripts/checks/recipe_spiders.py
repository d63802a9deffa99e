"""A Scrapy spider for each command in docs/recipes.md, named after the command's output file.

Usage: python recipe_spiders.py SITE_URL. The items are written to NAME.jsonl in the current directory.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import scrapy
from scrapy.crawler import CrawlerProcess
from w3lib.url import add_or_replace_parameter, url_query_parameter


class ListSpider(scrapy.Spider):
    """A spider that follows the "Next" links of a list, and passes each entry to ``parse_entry``."""

    path: str
    entries: str
    site: str

    async def start(self) -> AsyncIterator[Any]:
        yield scrapy.Request(self.site + self.path)

    def parse(self, response: Any) -> Iterator[Any]:
        for entry in response.css(self.entries):
            yield self.parse_entry(entry, response)
        yield from response.follow_all(css="li.next a", callback=self.parse)


class QuotesSpider(ListSpider):
    name, path, entries = "quotes", "/quotes/", ".quote"

    def parse_entry(self, quote: Any, _: Any) -> Any:
        return {"text": quote.css(".text::text").get(), "author": quote.css(".author::text").get()}


class TagsSpider(ListSpider):
    name, path, entries = "tags", "/quotes/", ".quote"

    def parse_entry(self, quote: Any, _: Any) -> Any:
        return {"text": quote.css(".text::text").get(), "tags": quote.css("a.tag::text").getall()}


class BooksSpider(ListSpider):
    name, path, entries = "books", "/books/", ".book"

    def parse_entry(self, book: Any, response: Any) -> Any:
        item = {"title": book.css("h2 a::text").get(), "price": float(book.css(".price::text").re_first(r"[\d.]+"))}
        return response.follow(book.css("h2 a")[0], self.parse_book, cb_kwargs={"item": item})

    def parse_book(self, response: Any, item: dict[str, Any]) -> Any:
        return item | {"isbn": response.css(".isbn::text").get()}


class OrdersSpider(ListSpider):
    name, path, entries = "orders", "/orders/", ".order"

    async def start(self) -> AsyncIterator[Any]:
        yield scrapy.Request(f"{self.site}/login", self.log_in)

    def log_in(self, response: Any) -> Any:
        fields = {"username": "alice", "password": Path("password.txt").read_text().strip()}
        return scrapy.FormRequest.from_response(response, formdata=fields, callback=self.parse)

    def parse_entry(self, order: Any, _: Any) -> Any:
        return {"number": order.css(".number::text").get(), "total": int(order.css(".total::text").re_first(r"\d+"))}


class NumbersSpider(ListSpider):
    name, path, entries = "numbers", "/orders/", ".order"

    async def start(self) -> AsyncIterator[Any]:
        yield scrapy.Request(f"{self.site}/signin", self.send_name)

    def send_name(self, response: Any) -> Any:
        return scrapy.FormRequest.from_response(response, formdata={"username": "alice"}, callback=self.send_password)

    def send_password(self, response: Any) -> Any:
        fields = {"password": Path("password.txt").read_text().strip()}
        return scrapy.FormRequest.from_response(response, formdata=fields, callback=self.parse)

    def parse_entry(self, order: Any, _: Any) -> Any:
        return {"number": order.css(".number::text").get()}


class ItemsSpider(ListSpider):
    name, path = "items", "/api/items?page=1"

    def parse(self, response: Any) -> Iterator[Any]:
        if items := response.json()["items"]:
            yield from items
            page = int(url_query_parameter(response.url, "page", "1"))
            yield scrapy.Request(add_or_replace_parameter(response.url, "page", str(page + 1)))


class FeedSpider(ListSpider):
    name, path = "feed", "/api/feed"

    def parse(self, response: Any) -> Iterator[Any]:
        yield from response.json()["items"]
        if cursor := response.json()["next_cursor"]:
            yield scrapy.Request(add_or_replace_parameter(response.url, "cursor", cursor))


class EventsSpider(ListSpider):
    name, path = "events", "/api/events"

    def parse(self, response: Any) -> Iterator[Any]:
        yield from response.json()["items"]
        if token := response.headers.get("X-Next-Page-Token"):
            yield scrapy.Request(add_or_replace_parameter(response.url, "token", token.decode()))


class MoreSpider(ListSpider):
    name, path = "more", "/more?page=1"

    def parse(self, response: Any) -> Iterator[Any]:
        if quotes := scrapy.Selector(text=response.json()["html"], type="html").css(".quote"):
            for quote in quotes:
                yield {"text": quote.css(".text::text").get(), "author": quote.css(".author::text").get()}
            page = int(url_query_parameter(response.url, "page", "1"))
            yield scrapy.Request(add_or_replace_parameter(response.url, "page", str(page + 1)))


class GridSpider(ListSpider):
    name, path = "grid", "/orders.aspx"

    def parse(self, response: Any) -> Iterator[Any]:
        for order in response.css(".order"):
            yield {"number": order.css(".number::text").get(), "total": int(order.css(".total::text").re_first(r"\d+"))}
        if target := response.css("a.next::attr(href)").re_first("'(.+?)'"):
            yield scrapy.FormRequest.from_response(response, formdata={"__EVENTTARGET": target})


class CoverPath:
    """A pipeline that replaces the output of ``FilesPipeline`` with the file's path."""

    def process_item(self, item: dict[str, Any]) -> dict[str, Any]:
        return {"title": item["title"], "cover_path": f"covers/{item['files'][0]['path']}"}


class CoversSpider(ListSpider):
    name, path, entries = "covers", "/books/", ".book"
    custom_settings = {  # noqa: RUF012 -- Scrapy's convention
        "FILES_STORE": "covers",
        "ITEM_PIPELINES": {"scrapy.pipelines.files.FilesPipeline": 1, CoverPath: 2},
    }

    def parse_entry(self, book: Any, response: Any) -> Any:
        return {"title": book.css("h2 a::text").get(), "file_urls": [response.urljoin(book.css("img").attrib["src"])]}


class EbooksSpider(ListSpider):
    name, path, entries = "ebooks", "/books/", ".book"

    def parse_entry(self, book: Any, response: Any) -> Any:
        title = book.css("h2 a::text").get()
        return response.follow(book.css("a.ebook")[0], self.parse_file, cb_kwargs={"title": title})

    def parse_file(self, response: Any, title: str) -> Any:
        return {"title": title, "file": response.body.decode()}


if __name__ == "__main__":
    settings = {"FEEDS": {"%(name)s.jsonl": {"format": "jsonl"}}, "LOG_LEVEL": "ERROR", "TELNETCONSOLE_ENABLED": False}
    process = CrawlerProcess(settings)
    for spider in ListSpider.__subclasses__():
        process.crawl(spider, site=sys.argv[1])
    process.start()
