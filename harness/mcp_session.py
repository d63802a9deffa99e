"""A session of the official MCP client, and pages for it to crawl."""

import contextlib
import json
from functools import partial

import mcp
from anyio.from_thread import start_blocking_portal

from harness.scene import until
from harness.sites import reply
from swarm.apps.crawler.mcp.paging import MAX_PART_BYTES

TITLE = {"title": "h1::text"}


class ToolError(Exception):
    pass


def page(title, body="", *links):
    anchors = "".join(f'<a href="{link}">link</a>' for link in links)
    html = f"<html><body><main><h1>{title}</h1>{body}</main>{anchors}</body></html>"
    return reply(html.encode(), headers={"Content-Type": "text/html; charset=utf-8"})


class Session:
    def __init__(self, portal, client):
        self._portal, self._client = portal, client
        self.progress = []

    def list_tools(self):
        return {tool.name: tool for tool in self._portal.call(self._client.list_tools).tools}

    def call(self, tool, **arguments):
        return self.call_exactly(tool, {name.replace("_", "-"): value for name, value in arguments.items()})

    def call_exactly(self, tool, arguments):
        async def record(progress, total, message):
            self.progress.append((progress, total))

        result = self._portal.call(partial(self._client.call_tool, tool, arguments, progress_callback=record))
        text = result.content[0].text
        assert len(text.encode()) < 2 * MAX_PART_BYTES
        if result.is_error:
            raise ToolError(text)
        assert json.loads(text) == result.structured_content
        return result.structured_content

    def read_parts(self, tool, **arguments):
        parts = [self.call(tool, **arguments)]
        while cursor := parts[-1]["next_cursor"]:
            parts.append(self.call(tool, **arguments, cursor=cursor))
        return parts

    def crawl(self, *urls, **arguments):
        job = self.call("start_job", urls=list(urls), **arguments)["job"]
        until(lambda: self.call("get_status", job=job, wait=5)["done"], "the job")
        return self.call("get_status", job=job), self.call("get_rows", job=job)["rows"]


@contextlib.contextmanager
def open_session(server):
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(mcp.Client(server)) as client:
        yield Session(portal, client)
