"""The ``scrape`` executor, which fetches pages and extracts records.

Each page is stored with its records, so it can be parsed again without being fetched. See
``swarm.apps.crawler.extract.fields`` for the selector syntax.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property, partial
from typing import Annotated, Any

from msgspec import Meta

from swarm.apps.crawler.executors.each_url import PageSpec, each_url, prepare_accept, store_page
from swarm.apps.crawler.executors.listed_pages import ListExecutor
from swarm.apps.crawler.executors.looks import describe_look
from swarm.apps.crawler.executors.notices import NoticeCheck
from swarm.apps.crawler.executors.render import read_page
from swarm.apps.crawler.extract.parse import check_selectors
from swarm.apps.crawler.extract.required import describe_missing
from swarm.apps.crawler.extract.row_schema import read_schema
from swarm.apps.crawler.extract.versions import VERSIONS
from swarm.apps.crawler.parsing.parser import ensure_parser
from swarm.content.manifest import UrlOutcome
from swarm.errors import MalformedInput
from swarm.executors.base import Capture, Execution, TaskFailed, Tools
from swarm.executors.families import PAGE
from swarm.executors.spec import HttpStatus, read_spec
from swarm.model import Reason
from swarm.wire import TaskBody

Selector = Annotated[str, Meta(min_length=1, max_length=1_000)]
FieldName = Annotated[str, Meta(min_length=1, max_length=64)]

DEFAULT_OK_STATUS = frozenset(range(200, 300))


class ScrapeSpec(PageSpec, frozen=True):
    """The spec of a ``scrape`` task.

    Args:
        extract: A CSS or XPath selector per field.
        each: A selector that yields one record per match, instead of one per page.
        ok_status: The HTTP statuses that count as success.
        require: Fields that must have a value in at least one record.
        schema: A JSON Schema for the records. Records that violate it are marked as invalid.
    """

    extract: Annotated[dict[FieldName, Selector], Meta(min_length=1, max_length=100)]
    each: Selector | None = None
    ok_status: Annotated[frozenset[HttpStatus], Meta(min_length=1)] = DEFAULT_OK_STATUS
    require: Annotated[tuple[FieldName, ...], Meta(max_length=100)] = ()
    schema: dict[str, Any] | None = None


def check_fields(spec: ScrapeSpec) -> None:
    """Validate the selectors and the schema, and check that every required field has a selector.

    Raises:
        TaskFailed: With reason ``bad_spec``.
    """
    unknown = [name for name in spec.require if name not in spec.extract]
    if unknown:
        raise TaskFailed(Reason.BAD_SPEC, f"required fields have no selector: {', '.join(unknown)}")
    try:
        check_selectors(spec.extract, each=spec.each)
        if spec.schema is not None:
            read_schema(spec.schema)
    except MalformedInput as exc:
        raise TaskFailed(Reason.BAD_SPEC, str(exc)) from exc


class Scrape(ListExecutor):
    """The executor for ``scrape`` tasks."""

    version = VERSIONS["scrape"]
    family = PAGE

    @cached_property
    def _notices(self) -> NoticeCheck:
        return NoticeCheck()

    @staticmethod
    def read(spec: Mapping[str, Any]) -> ScrapeSpec:
        """Parse and validate a spec.

        Raises:
            TaskFailed: With reason ``bad_spec``.
        """
        parsed = read_spec(spec, ScrapeSpec)
        check_fields(parsed)
        return parsed

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Fetch the task's URLs and store their bodies and records."""
        spec = self.read(task.spec)
        tools = prepare_accept(tools, spec.extract, spec.each)
        async with ensure_parser(tools.parser) as parser:
            await parser.warm_up()
            parse = partial(parser.extract, selectors=spec.extract, each=spec.each, schema=spec.schema)
            empty: set[str] = set()

            async def process(capture: Capture) -> UrlOutcome:
                await self._check_page(task, capture, tools, spec.ok_status)
                page, parsed = await read_page(
                    capture, spec, tools.renderer, parse, fields=spec.extract, each=spec.each
                )
                if missing := describe_missing(spec.require, parsed.found):
                    raise TaskFailed(Reason.SELECTOR_MISSING, missing)
                tools.losses.update(parsed.losses)
                if not parsed.found:
                    empty.add(capture.url)
                look = describe_look(task, page, parsed.records, parsed.found)
                return await store_page(page, tools, {"records": parsed.records}, record_count=parsed.count, look=look)

            return await each_url(
                task, tools, lambda page: self._notices.watch(task, page, tools, process(page), empty)
            )
