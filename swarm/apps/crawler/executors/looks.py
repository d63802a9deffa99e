"""The look of a page, by which the root tells a site's pages from a filter's (``rendezvous.ledger.policy.blame``)."""

from __future__ import annotations

import re
import zlib
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from swarm.content.manifest import Look
from swarm.content.steps import Step
from swarm.executors.base import Capture
from swarm.system.net.urls import is_same_site
from swarm.wire import TaskBody

#: The look of a file that is not parsed, such as an image.
FILE_LOOK: Final = Look("file")
#: The pages of a site begin alike, however their contents differ.
_LAYOUT_BYTES: Final = 1024
#: A longer text is rarely a notice, and would take too long to search.
_MAX_NOTICE_BYTES: Final = 4096
_TAG: Final = re.compile(rb"<([a-zA-Z][\w-]*)")
#: The parts that vary between the copies of a notice: URLs, and long words with a digit, such as times and IDs.
_VARIABLE: Final = re.compile(rb"https?(?:://|%3[Aa])[^\s\"<>]*|(?<![\w:.-])(?=[\w:.-]{6})[a-zA-Z_:.-]*+\d[\w:.-]*+")


def describe_look(
    task: TaskBody,
    page: Capture,
    rows: bytes,
    *,
    missing: Collection[str] = (),
    links: Iterable[str] = (),
    steps: Sequence[Step] = (),
) -> Look | None:
    """Return a page's look, or None if it must not be requested again.

    Args:
        task: The page's task.
        page: The response.
        rows: Its rows, if any field has a value.
        missing: The fields without a value.
        links: The URLs that it links to.
        steps: Its next page, and the detail pages of its rows.
    """
    if task.request is not None and task.request.method != "GET":
        return None
    is_redirected = not is_same_site(page.url, page.final_url)
    if is_redirected:
        layout = page.final_url.split("/", 3)[2].encode()
    else:
        tags = dict.fromkeys(_TAG.findall(page.body, 0, _LAYOUT_BYTES))
        layout = b"%d %d %d %b" % (page.status, bool(rows), bool(missing), b" ".join(tags))
    if steps:
        return Look(f"{zlib.crc32(layout):x}", lacks_fields=bool(missing))
    content = rows or page.body
    if len(path := page.url.split("/", 3)[-1]) > 1:
        content = content.replace(f"/{path}".encode(), b"")
    if len(content) <= _MAX_NOTICE_BYTES:
        content = _VARIABLE.sub(b"", content)
    return Look(
        f"{zlib.crc32(layout):x}",
        f"{zlib.crc32(content):x}",
        is_redirect=is_redirected,
        lacks_fields=bool(missing),
        has_links=any(link != page.url and is_same_site(link, page.url) for link in links),
    )
