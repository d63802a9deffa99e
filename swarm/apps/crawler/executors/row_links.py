"""The detail pages and files that rows link to: finding them, requesting them and checking the responses.

A site often answers a dead link with status 200 and another page. That must not be stored as the linked content.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from email.message import Message
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote, urlsplit

import attrs
import orjson

from swarm.apps.crawler.executors.each_url import outcome_of
from swarm.apps.crawler.web.own_request import is_same_site
from swarm.apps.crawler.web.refresh import find_base_url
from swarm.client.downloads import choose_file_name, guess_media_type
from swarm.content.manifest import UrlOutcome
from swarm.content.outlinks import MAX_LINKS
from swarm.content.steps import Role, Step, list_written_links
from swarm.executors.base import Capture, TaskFailed, Tools
from swarm.model import Reason
from swarm.system.net.urls import canonical, keep_spelling, route_of

#: Failure reason: the response is not the detail page or file that was linked.
WRONG_CONTENT: Final = "wrong_content"

_HTML_START: Final = re.compile(
    rb"(?:\xef\xbb\xbf)?(?:\s|<!--.*?-->|<\?xml[^>]*>)*+<(?:!doctype html|html|head|body|title|meta|script|div|h1|p)\b",
    re.IGNORECASE | re.DOTALL,
)
_JSON_START: Final = re.compile(rb'(?:\xef\xbb\xbf)?\s*+(?:\[\s*+)?\{\s*+["}]')
#: Formats that never start like HTML or JSON.
_BINARY_TYPE: Final = re.compile(
    r"application/(?:pdf|g?zip|epub\+zip|x-tar|vnd\.(?:openxmlformats|oasis)\S+)|(?:image|audio|video)/[^+]+"
)
_MAX_SNIFFED_BYTES: Final = 4096
#: Word and Excel open HTML, so many sites export it under these types.
_OFFICE_TYPES: Final = frozenset({"application/msword", "application/vnd.ms-excel"})
_DISPOSITION: Final = re.compile(r"^content-disposition: *([^\r\n]*)", re.IGNORECASE | re.MULTILINE)


def list_row_steps(
    records: bytes, page: Capture, *, origin: str, download: Iterable[str], keep_route: bool
) -> tuple[Step, ...]:
    """Return a step for each detail page and file of a page's valid rows."""
    rows = (row for row in map(orjson.loads, records.splitlines()) if "_reason" not in row)
    base_url = read_base_url(page) or page.final_url
    links: dict[tuple[Role, str], str] = {}
    for row in rows:
        for role, url, written in list_written_links(row, download, base_url, keep_route=keep_route):
            links.setdefault((role, url), written)
    if len(links) >= MAX_LINKS:
        raise TaskFailed(Reason.TOO_LARGE, f"the page's rows link to {len(links)} pages and files")
    source = None if (location := _locate(page)) == origin else location
    return tuple(
        Step(role=role, url=url, origin=origin, source=source, spelling=keep_spelling(url, written))
        for (role, url), written in links.items()
    )


def read_base_url(page: Capture) -> str | None:
    """Return the URL in a page's ``<base>``, if it changes the meaning of relative links."""
    if "html" not in page.headers.get("content-type", "html").lower():
        return None
    base_url = find_base_url(page.body, page.final_url)
    return None if base_url == page.final_url else base_url


def prepare_link(step: Step | None, tools: Tools) -> Tools:
    """Return tools that request a row's link as a browser would, and that stream a file into storage."""
    if step is None or step.role == "next" or (download := tools.download) is None:
        return tools
    options: dict[str, Any] = {"spelling": step.spelling}
    if step.role == "file":
        options |= {"referrer": step.source or step.origin, "open_writer": tools.open_writer, "accept": None}
    fetch = partial(download, **options)
    return attrs.evolve(tools, fetch=fetch, download=fetch)


def check_detail_page(page: Capture, step: Step) -> None:
    """Reject a detail page that is really the list or the site's home page.

    Raises:
        TaskFailed: ``wrong_content``.
    """
    if problem := _describe_detour(page, step):
        raise _reject(page, problem)


async def store_file(capture: Capture, step: Step, tools: Tools) -> UrlOutcome:
    """Store a downloaded file, and choose its name.

    Raises:
        TaskFailed: ``wrong_content``, if the response is empty, or is a page or a message instead of the file.
    """
    media_type = capture.headers.get("content-type", "").partition(";")[0].strip().lower()
    disposition = Message()
    if capture.answers and (match := _DISPOSITION.search(capture.answers[-1].head)):
        disposition["content-disposition"] = match[1]
    given_name = disposition.get_filename()
    if not capture.body:
        raise _reject(capture, "is empty")
    start = capture.body[:_MAX_SNIFFED_BYTES]
    is_html = _HTML_START.match(start) is not None
    if is_html and not given_name and media_type not in _OFFICE_TYPES:
        if problem := _describe_detour(capture, step):
            raise _reject(capture, problem)
        expected = guess_media_type(capture.url)
        if expected and "html" not in expected and ("html" in media_type or not expected.startswith("text/")):
            raise _reject(capture, "returns an HTML page instead of the file")
    promised = guess_media_type(f"/{quote(given_name)}" if given_name else capture.url) or media_type
    if _BINARY_TYPE.fullmatch(promised) and (is_html or _JSON_START.match(start)):
        raise _reject(capture, f"returns {'an HTML page' if is_html else 'JSON'} instead of the file")
    name = choose_file_name(capture.url, capture.final_url, given_name, media_type)
    return outcome_of(capture, body=capture.stored_body or await tools.store(capture.body), file_name=name)


def _reject(capture: Capture, problem: str) -> TaskFailed:
    return TaskFailed(WRONG_CONTENT, f"{capture.url[:300]} {problem}; check the link in a browser", retryable=False)


def _describe_detour(page: Capture, step: Step) -> str | None:
    """Say how a link ends at the page that has it or at the home page, or return None if it does not."""
    location, source = _locate(page), step.source or step.origin
    if page.url == source:
        return "is the page that links to it"
    if location == page.url:
        return None
    if _shows_page(location, source, link=page.url):
        return "redirects to the page that links to it"
    is_home = is_same_site(source, page.url) and _shows_page(location, source, link=page.url, path="/")
    return "redirects to the home page" if is_home and urlsplit(page.url).path != "/" else None


def _shows_page(target: str, page: str, *, link: str, path: str | None = None) -> bool:
    """Return whether the target of a link's redirect is a page, or else a path on its site, and names no item."""
    actual, known = urlsplit(target), urlsplit(page)
    if actual.path.rstrip("/") != (path or known.path).rstrip("/") or not is_same_site(page, target):
        return False
    if actual.fragment not in ("", known.fragment):
        return False
    # A parameter such as ``error=gone`` or ``page=1`` leaves it the same page, unlike ``id=17``.
    words = set(re.findall(r"[\w-]+", unquote(link.split("/", 3)[3])))
    words |= {value for _, value in parse_qsl(urlsplit(link).query)}
    added = (value for _, value in set(parse_qsl(actual.query)) - set(parse_qsl(known.query)))
    return not any(value in words or (value != "1" and re.search(r"\d", value)) for value in added)


def _locate(page: Capture) -> str:
    """Return a page's final URL. Unless there was a redirect, it keeps the hash route that was requested."""
    if not route_of(page.final_url) and canonical(page.url) == canonical(page.final_url):
        return page.url
    return canonical(page.final_url, keep_route=True)
