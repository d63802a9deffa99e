"""The checks that the ``fetch`` and ``scrape`` executors share."""

from __future__ import annotations

from collections.abc import Collection
from functools import cached_property

from swarm.apps.crawler.executors.cut_pages import CutCheck
from swarm.apps.crawler.executors.each_url import check_status
from swarm.apps.crawler.executors.login import check_login
from swarm.executors.base import Capture, Tools
from swarm.wire import TaskBody


class ListExecutor:
    """The base class of the executors for lists of URLs."""

    @cached_property
    def _cuts(self) -> CutCheck:
        return CutCheck()

    async def _check_page(self, task: TaskBody, page: Capture, tools: Tools, ok_status: Collection[int]) -> None:
        """Raise ``TaskFailed`` if a response has another status, asks for a login, or is cut off."""
        check_status(page, ok_status)
        check_login(page, task.request)
        await self._cuts.check(task, page, tools)
