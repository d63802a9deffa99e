"""The type of ``Tools.renderer``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import attrs

from swarm.wire import RequestOptions

if TYPE_CHECKING:
    from swarm.apps.crawler.browser.model import RenderedPage
    from swarm.apps.crawler.executors.adaptive import AdaptivePolicy
    from swarm.apps.crawler.parsing.parser import Parser


async def _call_once(read: Callable[[], Awaitable[Any]]) -> Any:
    return await read()


@attrs.frozen(kw_only=True)
class Renderer:
    """A task's access to the browser. Use it through ``swarm.apps.crawler.executors.render.read_page``.

    Args:
        render: Renders a response, given ``RenderOptions`` and the keyword argument ``request``.
        policy: Decides which pages need the browser in a job with ``render: auto``.
        parser: The parser pool, for the policy's comparisons.
        job: The ID of the task's job.
        request: The options for the requests that a page makes.
        in_session: Calls a function that renders a page, and calls it again if the job's login had expired.
    """

    render: Callable[..., Awaitable[RenderedPage]]
    policy: AdaptivePolicy
    parser: Parser
    job: str
    request: RequestOptions
    in_session: Callable[[Callable[[], Awaitable[Any]]], Awaitable[Any]] = _call_once
