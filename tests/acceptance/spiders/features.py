"""A spider that uses many of Scrapy's features. It must yield the same items with and without the swarm."""

import scrapy
from scrapy.http import JsonRequest


class FeaturesSpider(scrapy.Spider):
    name = "features"
    custom_settings = {"ADDONS": {}, "USER_AGENT": "Mozilla/5.0", "TELNETCONSOLE_ENABLED": False}  # noqa: RUF012

    async def start(self):
        for request in self.start_requests():
            yield request

    def start_requests(self):
        site = self.site
        for user in ("alice", "bob"):
            form = {"user": user, "password": f"hunter2-{user}"}
            yield scrapy.FormRequest(f"{site}/login", formdata=form, meta={"cookiejar": user})
        for method in ("PUT", "PATCH", "DELETE", "OPTIONS", "HEAD"):
            yield scrapy.Request(f"{site}/echo", method=method)
        yield scrapy.Request(f"{site}/echo", method="POST", body=b"x" * 1024 * 1024)
        yield JsonRequest(f"{site}/echo", data={"q": "tea"}, headers={"Authorization": "Bearer hunter2-token"})
        for part in ("0-1", "2-3"):
            yield scrapy.Request(f"{site}/echo", headers={"Range": f"bytes={part}"}, dont_filter=True)
        yield scrapy.Request(f"{site}/moved", headers={"Sec-Fetch-Mode": "navigate"})
        if hasattr(self, "unsupported"):
            yield scrapy.Request(f"{site}/echo", method="POST", body=bytes(1024 * 1024 + 1))
            yield scrapy.Request(f"{site}/echo?rendered", meta={"playwright": True})
        yield scrapy.Request(
            f"{site}/moved", meta={"dont_redirect": True, "handle_httpstatus_all": True}, dont_filter=True
        )
        for path in ("refresh", "gzip", "flaky", "missing", "forbidden", "hangs-up", "long-headers"):
            yield scrapy.Request(f"{site}/{path}", errback=self.report_error)

    def parse(self, response):
        yield {
            "method": response.request.method,
            "path": response.url.removeprefix(self.site),
            "status": response.status,
            "type": type(response).__name__,
            "body": response.body.decode(),
            "redirects": len(response.meta.get("redirect_urls", ())),
            "tags": [len(value) for value in response.headers.getlist("X-Tag")],
        }

    def report_error(self, failure):
        response = getattr(failure.value, "response", None)
        yield {"path": failure.request.url.removeprefix(self.site), "error": response and response.status}
