"""The tools. Each one runs a job, so all share the swarm's rate limits, robots.txt rules and address guard."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Any, Final

import anyio
import attrs
from anyio.to_thread import run_sync
from cachetools import LRUCache

from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.mcp.budget import open_run_within_budget
from swarm.apps.crawler.mcp.connection import Connection, resume_job
from swarm.apps.crawler.mcp.paging import PagedText
from swarm.apps.crawler.mcp.policy import Policy, is_mcp_job
from swarm.apps.crawler.mcp.results import JobRows, count_finished, explain_wait, load_rows
from swarm.client.client import Client, Result
from swarm.client.jobs.runner import Run
from swarm.errors import ApiError, SwarmError
from swarm.model import Status
from swarm.wire import JobView

#: Clients commonly give up on a call after 60 seconds.
MAX_WAIT_S: Final = 45
#: The interval doubles between these limits, so that a page that arrives quickly is returned quickly.
MIN_POLL_INTERVAL_S: Final = 0.01
MAX_POLL_INTERVAL_S: Final = 0.2
#: One above the default, so that a single page does not wait for a crawl of the same site.
PAGE_PRIORITY: Final = 6
#: The number of pages, and of jobs, that are kept for paging.
CACHE_SIZE: Final = 16
#: By a part of the content type.
_NO_TEXT_HINTS: Final = {
    "html": "if the page needs JavaScript, set render to always",
    "json": "use try_fields with json: selectors",
}

Response = dict[str, Any]
#: Receives the numbers of finished and known tasks.
ReportProgress = Callable[[int, int], Awaitable[None]]


@attrs.define
class Tools:
    """The implementation of the tools. Their docstrings are the descriptions that a model reads."""

    _policy: Policy
    _connection: Connection
    _pages: LRUCache[str, tuple[PagedText, Response]] = attrs.field(factory=lambda: LRUCache(CACHE_SIZE))
    _results: LRUCache[str, JobRows] = attrs.field(factory=lambda: LRUCache(CACHE_SIZE))

    async def read_page(self, report: ReportProgress, url: str, cursor: str | None = None, **options: Any) -> Response:
        """Read the main text of a web page or PDF as Markdown.

        If next_cursor is not null, repeat the call with it as cursor to get the next part.
        """
        key = repr((url, sorted(options.items())))
        if cursor is None or key not in self._pages:
            results = await self._fetch_page(report, url, options)
            final_url, markdown = _read_markdown(results.first_result)
            self._pages[key] = PagedText([markdown.encode(), b"\n"]), {"url": final_url, **results.describe()}
        text, details = self._pages[key]
        part = text.read(cursor)
        return {"markdown": part.text, "next_cursor": part.next_cursor, **details}

    async def try_fields(self, report: ReportProgress, url: str, **options: Any) -> Response:
        """Extract fields from one page and return its first rows. Use it to test the arguments of start_job.

        Try auto first. To see the HTML and choose selectors, use {"extract": {"html": "body"}}.
        """
        results = await self._fetch_page(report, url, options)
        sample = results.read_rows(None)
        sample["truncated"] = sample.pop("next_cursor") is not None
        return sample | results.describe()

    async def start_job(self, report: ReportProgress, urls: list[str], **options: Any) -> Response:
        """Start crawling from some URLs, and return the job's ID at once. Follow it with get_status.

        Without fields, each page gives a row with its Markdown. To fetch only the given URLs, set scope to page.
        """
        definition = await self._policy.define_job(urls, options)
        async with (
            self._connection.use() as client,
            _enter_in_thread(open_run_within_budget(client, definition, detach=True)) as run,
        ):
            self._connection.jobs.add(run.job)
        return {"job": run.job}

    async def get_status(self, report: ReportProgress, job: str, wait: int = 0) -> Response:
        """Get a job's progress and, once it is done, the verdict on whether its rows are complete.

        This also resumes a local job whose server has exited.
        """
        async with self._connection.use() as client:
            await self._check_access(client, job)
            self._connection.jobs.add(job)
            view = await _wait_for(partial(resume_job, client, job), wait, report)
            status = {"job": job, "done": view.done, "tasks": view.counts}
            if not view.done:
                return status | {"complete": False, "notes": await run_sync(explain_wait, client, view)}
            results = await self._load_results(client, view)
        return status | {"total_rows": results.row_count} | results.describe()

    async def get_rows(self, report: ReportProgress, job: str, cursor: str | None = None) -> Response:
        """Get the rows of a job that is done. Repeat the call with next_cursor as cursor until that is null.

        A row that is too large for one response is returned as consecutive row_fragment strings of its JSON.
        """
        async with self._connection.use() as client:
            view = await self._check_access(client, job)
            if not view.done:
                raise SwarmError("the job is not done", hint="wait with get_status, or stop it with cancel_job")
            results = await self._load_results(client, view)
        return results.read_rows(cursor) | {"complete": results.report.is_complete}

    async def cancel_job(self, report: ReportProgress, job: str) -> Response:
        """Cancel a job. The rows of its finished pages remain available."""
        async with self._connection.use() as client:
            await self._check_access(client, job)
            await run_sync(client.cancel_job, job)
        return await self.get_status(report, job, MAX_WAIT_S)

    async def _check_access(self, client: Client, job: str) -> JobView:
        """Return a job's status if a model started it with this API key. An operator's key can access any job."""
        view = await run_sync(Client.job, client, job)  # LocalClient.job would resume the job
        account = await run_sync(client.account)
        if not is_mcp_job(view, account.owner):
            raise SwarmError(f"job {job} was not started with start_job", hint="only the user can access other jobs")
        return view

    async def _load_results(self, client: Client, job: JobView) -> JobRows:
        # swarm retry can change a finished job, even if the same tasks fail again.
        key = repr((job.id, job.counts, job.size_bytes, await run_sync(_find_last_failure, client, job)))
        results = self._results.get(key)
        if results is None or not results.is_cacheable:
            load = partial(load_rows, client, job, max_pages=self._policy.max_pages)
            results = self._results[key] = await run_sync(load)
        return results

    async def _fetch_page(self, report: ReportProgress, url: str, options: dict[str, Any]) -> JobRows:
        """Run a job of one page. Raise ``SwarmError`` if the page could not be fetched."""
        definition = await self._policy.define_job([url], options | {"scope": "page", "max-pages": 1})
        async with self._connection.use() as client, _enter_in_thread(_open_page(client, definition)) as run:
            view = await _wait_for(partial(Client.job, client, run.job), MAX_WAIT_S, report)
            if not view.done:
                reasons = await run_sync(explain_wait, client, view)
                raise SwarmError(f"the page was not fetched within {MAX_WAIT_S} s", hint="; ".join(reasons))
            results = await run_sync(load_rows, client, view)
            run.is_finished = True
        results.raise_for_failure()
        return results


async def _wait_for(get_job: Callable[[], JobView], wait_s: float, report: ReportProgress) -> JobView:
    """Return a job's status once it is done or the time is up."""
    deadline, reported = anyio.current_time() + wait_s, -1
    interval_s = MIN_POLL_INTERVAL_S
    while True:
        job = await run_sync(get_job)
        if count_finished(job) > reported:  # the protocol requires progress to increase
            reported = count_finished(job)
            await report(reported, job.total)
        if job.done or anyio.current_time() >= deadline:
            return job
        await anyio.sleep(interval_s)
        interval_s = min(2 * interval_s, MAX_POLL_INTERVAL_S)


def _read_markdown(result: Result | None) -> tuple[str, str]:
    """Return a page's final URL and its text, or raise ``SwarmError`` if it has none."""
    if result is None or result.manifest is None:
        raise SwarmError(f"the page could not be read: {result and (result.problem or result.detail)}")
    outcome = result.manifest.outcomes[0]
    if not result.records:
        content_type = outcome.headers.get("content-type", "no content type")
        hints = (hint for name, hint in _NO_TEXT_HINTS.items() if name in content_type.lower())
        raise SwarmError(
            f"no text was found in the response ({content_type})",
            hint=next(hints, "read_page reads only web pages and PDFs that contain text"),
        )
    return outcome.final_url or outcome.url, str(result.records[0]["markdown"])


def _find_last_failure(client: Client, job: JobView) -> float:
    """Return the time at which a task of a job last failed, or 0 if none did."""
    tasks = client.tasks(job=job.id, status=Status.FAILED) if job.counts.get(Status.FAILED) else ()
    return max((task.finished_at or 0.0 for task in tasks), default=0.0)


@contextlib.contextmanager
def _open_page(client: Client, definition: JobDefinition) -> Iterator[Run]:
    """Run a job of one page, and then delete it, or it would become the baseline of the user's ``--since last``.

    A paid job is kept, because it counts towards the budget.
    """
    run = None
    try:
        with open_run_within_budget(client, definition, priority=PAGE_PRIORITY, max_attempts=1) as run:
            yield run
    finally:
        if run is not None and definition.options.budget_wei is None:
            with contextlib.suppress(ApiError):
                client.delete_job(run.job)


@contextlib.asynccontextmanager
async def _enter_in_thread(context: contextlib.AbstractContextManager[Run]) -> AsyncIterator[Run]:
    stack = contextlib.ExitStack()
    try:
        yield await run_sync(stack.enter_context, context)
    finally:
        with anyio.CancelScope(shield=True):
            await run_sync(stack.close)
