"""``--render auto``: rendering only the pages that need it. ``swarm.apps.crawler.extract.render_policy`` has the rules.

Each worker learns on its own and in memory. After a restart or an eviction it compares pages again.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from typing import Any, Final

import attrs
import orjson
import trio
from cachetools import LRUCache

from swarm.apps.crawler.browser.model import RenderedPage
from swarm.apps.crawler.extract import analyses
from swarm.apps.crawler.extract.render_policy import (
    Action,
    Comparison,
    Group,
    choose_action,
    generalize_url,
    list_doubts,
)
from swarm.apps.crawler.parsing.parser import Parsed, Parser
from swarm.content.capture import Capture, TaskFailed
from swarm.model import Reason

MAX_JOBS: Final = 64
MAX_GROUPS_PER_JOB: Final = 2_000
#: The longest that a page waits for the comparison of a similar one. After that it is compared too.
MAX_WAIT_S: Final = 60.0


@attrs.define
class _Job:
    groups: LRUCache[tuple[str, str], tuple[Group, trio.Lock]] = attrs.field(
        factory=lambda: LRUCache(MAX_GROUPS_PER_JOB)
    )
    #: None until the job's first page has been rendered.
    kept_since_sample: int | None = None


class AdaptivePolicy:
    """A worker's memory of the pages that need a browser, per job."""

    def __init__(self) -> None:
        self._jobs: LRUCache[str, _Job] = LRUCache(MAX_JOBS)

    async def read(
        self,
        job: str,
        response: Capture,
        parse: Callable[[Capture], Awaitable[Parsed]],
        render: Callable[[], Awaitable[Any]],
        *,
        parser: Parser,
        fields: Collection[str],
        wants_rows: bool = True,
    ) -> tuple[Capture, Parsed, tuple[str, ...]]:
        """Render an HTML response if it may need that, and parse the result.

        Args:
            job: The job's ID.
            response: The response as the site sent it.
            parse: Extracts the task's data from a page.
            render: Returns the ``RenderedCapture`` of the response.
            parser: Inspects the page.
            fields: The fields that ``parse`` extracts.
            wants_rows: False if the job extracts fields, but only links from this page.

        Returns:
            The response or the rendered page, its data, and warnings for the user.

        Raises:
            TaskFailed: The page could not be parsed, or it may need a browser and could not be rendered.
        """
        if "#" in response.url:
            page = await render()
            return page, await parse(page), ()
        (signs,) = await parser.run(analyses.read_signs, [response])
        plain = await parse(response)
        if not signs.has_scripts:
            return response, plain, ()
        is_archived = wants_rows and not fields  # the page itself is the result
        doubts = list_doubts(signs, None if is_archived else [*map(orjson.loads, plain.records.splitlines())])
        state = self._jobs.setdefault(job, _Job())
        key = (generalize_url(response.final_url), signs.layout)
        group, lock = state.groups.setdefault(key, (Group(), trio.Lock()))

        async with _wait_for_turn(lock):
            action = choose_action(group, doubts, kept_since_sample=state.kept_since_sample)
            if action is Action.COMPARE:
                is_sample = group.is_settled(doubts)
                if is_sample or state.kept_since_sample is None:
                    state.kept_since_sample = 0
                try:
                    page = await render()
                    parsed = await parse(page)
                    comparison = await _compare(response, plain, page, parsed, parser, is_archived=is_archived)
                except TaskFailed as exc:
                    if not is_sample or exc.reason == Reason.BLOCKED:
                        raise
                    comparison = None
                if comparison is not None:
                    group.record(doubts, comparison)
                if comparison is not None or not is_sample:  # a failed sample is no reason to fail the page
                    return page, parsed, _report_kept_pages(group)
        if action is Action.RENDER:
            page = await render()
            return page, await parse(page), ()
        group.kept += 1
        if state.kept_since_sample is not None:
            state.kept_since_sample += 1
        return response, plain, ()


@contextlib.asynccontextmanager
async def _wait_for_turn(lock: trio.Lock) -> AsyncIterator[None]:
    """Wait while a similar page is compared. Otherwise all pages in flight would be rendered before its result."""
    async with contextlib.AsyncExitStack() as stack:
        with trio.move_on_after(MAX_WAIT_S):
            await stack.enter_async_context(lock)
        yield


async def _compare(
    response: Capture, plain: Parsed, rendered: Any, parsed: Parsed, parser: Parser, *, is_archived: bool
) -> Comparison | None:
    """Compare a response with its rendering. Return None if that is incomplete and has nothing new."""
    report: RenderedPage = rendered.page
    adds_links, changes_text = await parser.run(analyses.compare_pages, [response, rendered])
    differs = adds_links or (changes_text if is_archived else parsed.records != plain.records)
    if (report.warnings or (report.doubts and not parsed.found)) and not (differs and parsed.found >= plain.found):
        return None
    return Comparison(differs=differs, is_inert=not (changes_text or report.loaded_data))


def _report_kept_pages(group: Group) -> tuple[str, ...]:
    if not (group.needs_browser and group.kept):
        return ()
    kept, group.kept = group.kept, 0
    pages = "1 similar page was" if kept == 1 else f"{kept} similar pages were"
    return (f"scripts added data to this page, but {pages} not rendered; to be sure of all, use --render always",)
