"""Sequential processing of a task's URLs.

A task completes if any URL succeeds, and each URL has its own outcome. Otherwise it fails with the first error. All its
URLs share a host, so after a block the remaining ones are skipped.
"""

from __future__ import annotations

import re
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

import orjson
from msgspec.structs import replace

from swarm.apps.crawler.executors.render import RenderedCapture, RenderSpec
from swarm.apps.crawler.extract.claims import MAX_HINT_BYTES, read_partial_error
from swarm.apps.crawler.extract.fields import JSON, REGEX, source_of
from swarm.apps.crawler.web.blocked import retry_after
from swarm.content.capture import TaskDeclined
from swarm.content.login import suggest_authorization
from swarm.content.losses import LossCode
from swarm.content.manifest import MAX_RENDER_WARNINGS, Rendering, UrlOutcome
from swarm.executors.base import Capture, Execution, TaskDeferred, TaskFailed, Tools, with_accept
from swarm.executors.details import MAX_DETAIL_CHARS, clean
from swarm.model import PURPOSES, Reason
from swarm.wire import TaskBody

#: Failure reason: the status is not an HTTP error, but is not in ``ok_status`` either.
UNEXPECTED_STATUS: Final = "unexpected_status"
#: What browsers and Scrapy send. Some sites refuse a request that does not name HTML.
ACCEPT_HTML: Final = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8"
_START_TAG: Final = re.compile(rb"<html[\s>]", re.IGNORECASE)
_END_TAG: Final = re.compile(rb"</html\s*>", re.IGNORECASE)
#: The tags are usually this close to the ends of a document.
_EDGE_BYTES: Final = 4096


ResponseHandler = Callable[[Capture], Awaitable[UrlOutcome]]


class PageSpec(RenderSpec, frozen=True, kw_only=True):
    """The part of a spec that concerns getting a page. The worker's ``fetch`` enforces the ``purpose``."""

    purpose: str | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        if self.purpose not in (None, *PURPOSES):
            raise ValueError(f"purpose must be one of {', '.join(PURPOSES)}")


def choose_accept(fields: Mapping[str, str], each: str | None) -> str | None:
    """Return the ``Accept`` header for a job's fields, or None to accept anything. Some APIs also serve HTML."""
    texts = [text for text in (each, *fields.values()) if text]
    if any(source_of(text) == JSON for text in texts) or all(text.lstrip().startswith(f"{REGEX}:") for text in texts):
        return None
    return ACCEPT_HTML


def prepare_accept(tools: Tools, fields: Mapping[str, str], each: str | None) -> Tools:
    """Return tools that ask for HTML if the fields read it."""
    return with_accept(tools, choose_accept(fields, each))


async def each_url(task: TaskBody, tools: Tools, process: ResponseHandler) -> Execution:
    """Fetch each URL of a task and collect the outcomes.

    Args:
        task: The task.
        tools: Provides ``fetch``.
        process: Turns a response into an outcome, or raises ``TaskFailed``.

    Raises:
        TaskFailed: All URLs failed. This is the first error.
        TaskDeferred: A URL was deferred before any had succeeded, or the worker declines one.
    """
    outcomes: list[UrlOutcome] = []
    first_error: TaskFailed | None = None
    blocked: TaskFailed | None = None
    for url in task.urls:
        if blocked is not None:
            outcomes.append(UrlOutcome(url=url, reason=Reason.BLOCKED, detail="skipped: the host blocked this worker"))
            continue
        capture: Capture | None = None
        try:
            capture = await tools.fetch(url)
            outcome = await process(capture)
            if capture.is_robots_truncated:
                tools.losses.add(LossCode.TRUNCATED_ROBOTS)
            if losses := tools.losses.take():
                outcome = replace(outcome, losses=outcome.losses | losses)  # an unchanged page keeps its own
            outcomes.append(outcome)
        except TaskFailed as exc:
            first_error = first_error or exc
            blocked = exc if exc.reason == Reason.BLOCKED else None
            outcomes.append(_failed_outcome(url, capture, exc.reason, exc.detail))
        except TaskDeferred as exc:
            if isinstance(exc, TaskDeclined) or not any(outcome.reason is None for outcome in outcomes):
                raise
            outcomes.append(_failed_outcome(url, capture, Reason.ROBOTS, exc.detail))
    if first_error is not None and all(outcome.reason is not None for outcome in outcomes):
        raise first_error
    return Execution(outcomes=tuple(outcomes))


def check_status(capture: Capture, ok_status: Collection[int]) -> None:
    """Reject a response whose status is not in ``ok_status``.

    Raises:
        TaskFailed: ``forbidden``, ``http_408``, ``http_5xx``, ``http_4xx`` or ``unexpected_status``. A 403 with
            ``Retry-After`` is how some APIs signal a rate limit, so it is ``blocked``.
    """
    status = capture.status
    if status in ok_status:
        return
    reason: str = UNEXPECTED_STATUS
    # Retry-After pauses the whole host, so it is ignored on errors that concern one page.
    wait_s = retry_after(capture.headers, now=time.time()) if status in (403, 429) or status >= 500 else None
    if status == 403:
        reason = Reason.FORBIDDEN if wait_s is None else Reason.BLOCKED
    elif status == 408:
        reason = Reason.HTTP_408
    elif status >= 500:
        reason = Reason.HTTP_5XX
    elif status >= 400:
        reason = Reason.HTTP_4XX
    advice = suggest_authorization(status, capture.answers[-1].head if capture.answers else "")
    detail = f"{capture.final_url[:300]} returned HTTP {status}{advice}"
    raise TaskFailed(reason, detail, retryable=False, retry_after_s=wait_s)


def outcome_of(capture: Capture, **fields: object) -> UrlOutcome:
    """Build an outcome from a response's metadata and additional fields."""
    metadata = {
        "url": capture.url,
        "final_url": capture.final_url,
        "status": capture.status,
        "headers": capture.headers,
        "answers": capture.answers,
        "took_s": round(capture.took_s, 3),
        "opt_outs": capture.opt_outs,
    }
    return UrlOutcome(**(metadata | fields))  # type: ignore[arg-type]


async def store_page(page: Capture, tools: Tools, extracted: Mapping[str, bytes], **fields: object) -> UrlOutcome:
    """Store a page with the content extracted from it, given by field name, and build its outcome."""
    contents = {"body": page.body, **extracted}
    if isinstance(page, RenderedCapture):
        contents["response"] = page.response.body
        if page.page.screenshot is not None:
            contents["screenshot"] = page.page.screenshot
    refs = dict(zip(contents, await tools.store_all(*contents.values()), strict=True))
    if isinstance(page, RenderedCapture):
        warnings = tuple(map(clean, page.page.warnings[:MAX_RENDER_WARNINGS]))
        fields["rendering"] = Rendering(
            refs.pop("response"), refs.pop("screenshot", None), warnings, page.page.is_limited
        )
    if "records" in extracted and (error := _read_partial_error(page.body)):
        fields["partial_error"] = clean(error)
    return outcome_of(page, **refs, **fields, has_closing_tag=has_closing_tag(page))


def has_closing_tag(capture: Capture) -> bool | None:
    """Return whether an HTML document has its closing tag, or None for a fragment or a rendered page."""
    body = capture.body
    if isinstance(capture, RenderedCapture) or not _START_TAG.search(body[:_EDGE_BYTES]):
        return None
    return bool(_END_TAG.search(body[-_EDGE_BYTES:]) or _END_TAG.search(body))


def _read_partial_error(body: bytes) -> str:
    if len(body) > MAX_HINT_BYTES or not body[:100].lstrip().startswith(b"{") or b'"errors"' not in body:
        return ""
    try:
        return read_partial_error(orjson.loads(body))
    except orjson.JSONDecodeError:
        return ""


def _failed_outcome(url: str, capture: Capture | None, reason: str, detail: str) -> UrlOutcome:
    detail = detail[:MAX_DETAIL_CHARS]
    if capture is None:
        return UrlOutcome(url=url, reason=reason, detail=detail)
    return outcome_of(capture, reason=reason, detail=detail)
