"""The settings, options, results and failure reasons of rendering."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs

from swarm.content.capture import TaskFailed

#: Failure reason: the page's scripts kept the browser from responding, or the page never finished loading.
RENDER_TIMEOUT: Final = "render_timeout"
#: Failure reason: the page's process or the whole browser crashed, or the browser did not start.
RENDER_CRASH: Final = "render_crash"
#: Failure reason: the page exceeded ``BrowserSettings.max_page_bytes``.
RENDER_MEMORY: Final = "render_memory"

DEFAULT_MAX_CLICKS: Final = 20


@attrs.frozen(kw_only=True)
class BrowserSettings:
    """The browser and its limits, which the machine's owner chooses.

    Args:
        program: The result of ``find_browser``.
        max_tabs: The number of pages that are rendered at once. Others wait.
        timeout_s: The time for a page to settle, and again after each scroll or click. It excludes the time spent
            waiting for a tab, a rate limit or a crawl delay.
        max_page_bytes: The memory limit per page.
    """

    program: Path
    max_tabs: int = 4
    timeout_s: float = 30.0
    max_page_bytes: int = 1024**3


@attrs.frozen(kw_only=True)
class RenderOptions:
    """A job's instructions for rendering a page.

    Args:
        wait_for: A CSS selector that must match before the page is complete.
        scroll: The maximum number of times to scroll to the bottom. Scrolling stops when it loads nothing new.
        click: A CSS selector for buttons. Each is clicked once, and again for as long as that loads more.
        max_clicks: The user's limit on clicks. Without one, reaching ``DEFAULT_MAX_CLICKS`` is a warning.
        rows: The job's selector for rows. If it is CSS, it tells which elements to keep when the page removes them.
        expects_click: Warn if ``click`` matches nothing.
        screenshot: Load images and fonts, and take a screenshot of the whole page.
        record_json: Return the JSON responses that the page received.
    """

    wait_for: str | None = None
    scroll: int = 0
    click: str | None = None
    max_clicks: int | None = None
    rows: str | None = None
    expects_click: bool = attrs.field(default=False, eq=False)  # pages with equal options share tabs
    screenshot: bool = False
    record_json: bool = False


@attrs.frozen(kw_only=True)
class JsonResponse:
    """A successful JSON response to a request made by a page's scripts."""

    url: str
    method: str
    request_body: bytes
    body: bytes


@attrs.frozen(kw_only=True)
class RenderedPage:
    """A page after its scripts have run.

    Args:
        url: The page's URL before any scroll or click, including its fragment. Scripts may have changed it.
        html: The DOM, always in UTF-8. Shadow trees are flattened into their hosts.
        screenshot: A PNG image, if one was requested.
        requests: The number of requests sent to each host (as in ``host_of``), excluding the captured document.
        warnings: The reasons why content may be missing, one sentence each. They must reach the user.
        doubts: Problems that are warnings only if a field is empty, such as a library that was not loaded.
        notices: Problems that are warnings only if the page looks unfinished, such as a refused tracker.
        is_limited: Whether there was more to load when a limit of the user's ended scrolling or clicking.
        failure: The first script or data request that was refused or failed, if any. Raise it if the page turns out to
            have no data.
        is_unauthorized: Whether the page's site responded to one of its requests with 401.
        json_responses: The JSON responses in order of arrival, if they were requested.
        loaded_data: Whether a fetch or XHR call received a successful response with a body.
    """

    url: str
    html: bytes
    screenshot: bytes | None = None
    requests: Mapping[str, int] = attrs.field(factory=dict)
    warnings: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    is_limited: bool = False
    failure: TaskFailed | None = None
    is_unauthorized: bool = False
    json_responses: tuple[JsonResponse, ...] = ()
    loaded_data: bool = False
