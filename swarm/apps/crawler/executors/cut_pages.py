"""Detection of HTML that is cut off, in a response whose end is only the end of its connection.

Some sites never close their documents, so a page without ``</html>`` is compared with the other pages of its site.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Final

from cachetools import LRUCache

from swarm.apps.crawler.executors.each_url import has_closing_tag
from swarm.apps.crawler.executors.pagination import TRUNCATED_HTML
from swarm.apps.crawler.links.patterns import is_top_level, url_pattern
from swarm.apps.crawler.web.head import declares_end
from swarm.executors.base import Capture, TaskFailed, Tools
from swarm.model import Reason
from swarm.system.net.urls import origin_of
from swarm.wire import TaskBody

MAX_GROUPS: Final = 10_000
_BODY_END: Final = re.compile(rb"</body\s*>", re.IGNORECASE)
_TAIL_BYTES: Final = 1024


class CutCheck:
    """The groups of pages that a worker has seen end with ``</html>``."""

    def __init__(self) -> None:
        #: By job, and by origin or URL pattern. False for an origin whose home page gave no evidence either.
        self._is_closed: LRUCache[tuple[str, str], bool] = LRUCache(MAX_GROUPS)

    async def check(self, task: TaskBody, page: Capture, tools: Tools) -> None:
        """Raise ``TaskFailed``, which is retried, if a page lacks the closing tag that comparable pages have."""
        if not HTTPStatus.OK <= page.status < HTTPStatus.MULTIPLE_CHOICES:
            return
        is_closed = has_closing_tag(page)
        if is_closed is None:
            return
        origin = origin_of(page.final_url)
        pattern = url_pattern(page.final_url)
        if is_closed:
            self._is_closed[task.job, origin] = True
            self._is_closed[task.job, pattern] = not is_top_level(pattern)
            return
        if not page.answers or declares_end(page.answers[-1].head) or _BODY_END.search(page.body[-_TAIL_BYTES:]):
            return
        # A page that stops after a tag or a line may just have a template of its own.
        group = pattern if page.body.endswith((b">", b"\n")) else origin
        if group == origin and (task.job, origin) not in self._is_closed:
            is_home_closed = await _probe(origin, task, tools)
            self._is_closed[task.job, origin] = is_home_closed or self._is_closed.get((task.job, origin), False)
        if self._is_closed.get((task.job, group)):
            detail = (
                f"{page.final_url[:200]} is cut off: the connection closed before the </html> that other pages have"
            )
            raise TaskFailed(TRUNCATED_HTML, detail, retryable=True)


async def _probe(origin: str, task: TaskBody, tools: Tools) -> bool:
    """Return whether a site's home page has a closing tag, for a worker that has seen no other page."""
    if task.request is not None and task.request.method != "GET":
        return False
    try:
        home = await tools.fetch(f"{origin}/")
    except TaskFailed as exc:
        if exc.reason == Reason.BLOCKED:
            raise
        return False
    return home.status == HTTPStatus.OK and bool(has_closing_tag(home))
