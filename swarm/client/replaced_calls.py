"""The results of calls that a pool has sent again, as it does after adding a package. Only the last one counts."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from swarm.content.calls import CODE_KIND, NUMBER_KEY
from swarm.content.task_names import read_call_number
from swarm.model import REPLACED
from swarm.system.files.scratch import DiskSet
from swarm.wire import ResultView


class ReplacedCalls:
    """The calls of a job that have several results. Add all results, in their tasks' order, before marking any."""

    def __init__(self) -> None:
        self._numbers: Final[DiskSet[int]] = DiskSet()
        self._last_positions: Final[dict[int, int]] = {}

    def add(self, views: Iterable[ResultView]) -> None:
        for view in filter(is_replaceable, views):
            if not self._numbers.insert(view.meta[NUMBER_KEY]):
                self._last_positions[view.meta[NUMBER_KEY]] = view.position

    def mark(self, view: ResultView) -> ResultView:
        """Return a result, with the reason ``replaced`` if a later task has completed the same call."""
        if is_replaceable(view) and view.position < self._last_positions.get(view.meta[NUMBER_KEY], 0):
            return replace(view, reason=REPLACED)
        return view


def is_replaceable(view: ResultView) -> bool:
    """Return whether a result is that of a pool's sent code. No other completed call is sent again."""
    return view.kind == CODE_KIND and view.result is not None and read_call_number(view.urls, view.meta) is not None
