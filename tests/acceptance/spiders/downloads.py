"""Spiders whose requests choose a download handler, are saved to files, or fail in Scrapy itself."""

from pathlib import Path

import scrapy


class DownloadsSpider(scrapy.Spider):
    name = "downloads"
    allowed_domains = ("127.0.0.1",)
    custom_settings = {  # noqa: RUF012
        "DOWNLOAD_HANDLERS_BY_NAME": {
            "other": "scrapy.core.downloader.handlers.http11.HTTP11DownloadHandler",
            "inline": "scrapy.core.downloader.handlers.datauri.DataURIDownloadHandler",
        },
        "TELNETCONSOLE_ENABLED": False,
    }

    async def start(self):
        yield scrapy.Request(f"{self.site}/", getattr(self, f"request_{self.part}"))

    def request_handlers(self, response):
        for path in ("/page", "/secret"):
            yield response.follow(path, meta={"download_handler": "other"})
        yield scrapy.Request("data:,inline", meta={"download_handler": "inline", "allow_offsite": True})

    def request_files(self, response):
        yield response.follow("/page", meta={"body_file": True})
        yield response.follow("/moved", meta={"body_file": Path(self.directory, "moved")})
        yield response.follow("/empty", meta={"body_file": f"{self.directory}/empty"})

    def request_harmless(self, response):
        yield from response.follow_all(["/page", "/page", "/secret", "/missing", "http://offsite.invalid/"])
        yield response.follow("gopher://127.0.0.1/", errback=lambda failure: None)

    def request_failures(self, response):
        yield from response.follow_all(["/page", "/hangs-up", "gopher://127.0.0.1/"])
        yield response.follow("/empty", meta={"body_file": f"{self.directory}/missing/empty"})
        yield response.follow("/moved", meta={"redirect_ttl": 0})

    def parse(self, response):
        item = {"path": response.url.removeprefix(self.site), "handler": response.meta.get("download_handler")}
        if file := response.meta.get("body_file"):
            yield item | {"type": type(response).__name__, "body": Path(response.body_file).read_text()}
            Path(file).unlink()
        else:
            yield item | {"body": response.text}
