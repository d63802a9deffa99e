"""The part of a job's summary that concerns rendering: what was rendered, or whether that would help.

Only a sample of the stored pages is inspected, once, so the workers of a job that does not render do no extra work.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from swarm.crawler.extract.load_more import MIN_ROWS, find_button, format_advice
from swarm.crawler.extract.render_policy import NO_ROWS, generalize_url, list_row_doubts
from swarm.errors import SwarmError
from swarm.wire import RECHECK_KEY

if TYPE_CHECKING:
    from swarm.client import Client, Result
    from swarm.crawler.extract.html_tree import HtmlPage
    from swarm.model import Cid

__all__: list[str] = []

MAX_SAMPLES: Final = 30
#: Samples are parsed in this process, without a time limit.
MAX_SAMPLE_BYTES: Final = 512 * 1024


class _Sample(NamedTuple):
    url: str
    body: Cid
    doubts: set[str]


class RenderStats:
    """Counts of rendered pages, and samples: the first page, and per pattern a list and a page with missing data."""

    def __init__(self) -> None:
        self._task: str | None = None
        self._pages = self._rendered = 0
        self._has_rows = False
        self._samples: dict[object, _Sample] = {}
        self._lists: dict[str, _Sample] = {}

    def record(self, result: Result) -> None:
        """Count one result."""
        if result.manifest is None or RECHECK_KEY in result.meta or result.role == "file":
            return
        self._task = self._task or result.task
        for outcome in result.manifest.outcomes:
            if outcome.body is None or "html" not in outcome.headers.get("content-type", "html"):
                continue
            self._pages += 1
            is_small = outcome.body.size_bytes <= MAX_SAMPLE_BYTES
            if len(result.records) >= MIN_ROWS and len(self._lists) < MAX_SAMPLES and is_small:
                self._lists.setdefault(generalize_url(outcome.url), _Sample(outcome.url, outcome.body.cid, set()))
            if outcome.rendering is not None:
                self._rendered += 1
            elif len(self._samples) < MAX_SAMPLES and is_small:
                doubts = list_row_doubts(result.records[:1])
                self._has_rows = self._has_rows or NO_ROWS not in doubts
                if doubts or not self._samples:
                    # Shells are much smaller than the other pages with their pattern.
                    key = (generalize_url(outcome.url), outcome.body.size_bytes.bit_length(), frozenset(doubts))
                    self._samples.setdefault(key, _Sample(outcome.url, outcome.body.cid, doubts))

    def describe(self, client: Client, *, option: str = "--render auto") -> Iterator[tuple[int, str]]:
        """Yield messages with their log levels. ``option`` is how the caller turns on rendering."""
        if self._task is None or not self._pages:
            return
        with contextlib.suppress(SwarmError):  # the rows have been delivered; this is only advice
            spec = client.task(self._task).spec
            if mode := spec.get("render"):
                message = f"{self._rendered} of {self._pages} HTML pages rendered in a browser"
                if mode == "auto" and (others := self._pages - self._rendered):
                    message += f"; {others} did not appear to need it (override: {option.replace('auto', 'always')})"
                yield logging.INFO, message
            elif url := self._find_script_built_page(client):
                advice = f"to run the scripts in a browser, use {option}"
                yield logging.WARNING, f"some pages appear to be built by JavaScript, such as {url}\n    {advice}"
            if button_advice := self._suggest_click(client, spec):
                yield logging.WARNING, button_advice

    def _suggest_click(self, client: Client, spec: Mapping[str, Any]) -> str | None:
        if any(spec.get(name) for name in ("click", "next", "next_param")):
            return None
        for sample, page in _load_pages(client, list(self._lists.values())):
            if selector := find_button(page):
                remedy = f"to click it, use {format_advice(selector, renders=bool(spec.get('render')))}"
                return f"a button may load more rows on {sample.url}\n    {remedy}"
        return None

    def _find_script_built_page(self, client: Client) -> str | None:
        for sample, page in _load_pages(client, list(self._samples.values())):
            from swarm.crawler.extract.script_signs import find_signs

            signs = find_signs(page)
            # In a job that finds rows, a page without any is usually an index.
            lacks_data = bool(sample.doubts - {NO_ROWS}) or not self._has_rows
            if signs.is_shell or (signs.is_unfinished and lacks_data):
                return sample.url
        return None


def _load_pages(client: Client, samples: list[_Sample]) -> Iterator[tuple[_Sample, HtmlPage]]:
    """Yield the samples that have scripts. The HTML parser is imported only if there are any."""
    for sample, body in zip(samples, client.contents([sample.body for sample in samples]), strict=True):
        if b"<script" in body.lower():
            from swarm.crawler.extract.html_tree import HtmlPage
            from swarm.web.encodings import decode

            yield sample, HtmlPage(decode(body, None))
