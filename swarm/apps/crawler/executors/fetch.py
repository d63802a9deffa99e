"""The ``fetch`` executor, which stores response bodies.

An error status, such as 404 or 500, fails unless ``ok_status`` lists it. A 429 or a challenge page always fails, and so
does a page that is cut off or hidden behind a login form.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any

from msgspec import Meta

from swarm.apps.crawler.executors.each_url import PageSpec, each_url, store_page
from swarm.apps.crawler.executors.listed_pages import ListExecutor
from swarm.apps.crawler.executors.looks import describe_look
from swarm.apps.crawler.executors.render import read_page
from swarm.apps.crawler.parsing.parser import Parsed
from swarm.content.manifest import UrlOutcome
from swarm.executors.base import Capture, Execution, Tools
from swarm.executors.families import PAGE
from swarm.executors.spec import HttpStatus, read_spec
from swarm.wire import TaskBody

_ANY_BUT_ERRORS = frozenset(range(100, 400))


class FetchSpec(PageSpec, frozen=True):
    """The spec of a ``fetch`` task. ``ok_status`` defaults to all statuses below 400."""

    ok_status: Annotated[frozenset[HttpStatus], Meta(min_length=1)] | None = None


class Fetch(ListExecutor):
    """The executor for ``fetch`` tasks."""

    version = "1"
    family = PAGE

    @staticmethod
    def read(spec: Mapping[str, Any]) -> FetchSpec:
        """Parse and validate a spec.

        Raises:
            TaskFailed: With reason ``bad_spec``.
        """
        return read_spec(spec, FetchSpec)

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Fetch the task's URLs and store their bodies."""
        spec = self.read(task.spec)

        async def process(capture: Capture) -> UrlOutcome:
            await self._check_page(task, capture, tools, spec.ok_status or _ANY_BUT_ERRORS)
            page, _ = await read_page(capture, spec, tools.renderer, _extract_nothing)
            return await store_page(page, tools, {}, look=describe_look(task, page))

        return await each_url(task, tools, process)


async def _extract_nothing(_: Capture) -> Parsed:
    return Parsed(records=b"", count=0, found=frozenset())
