"""The results of calls that a pool has sent again, as it does after adding a package. Only the last one counts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Final

from msgspec.structs import replace

from swarm.content.calls import is_call
from swarm.content.task_names import read_call_number
from swarm.model import REPLACED
from swarm.system.files.scratch import DiskSet
from swarm.wire import ResultView, TaskView


class ReplacedCalls:
    """A filter for one pass over a job's results. It lists them once more if they are those of calls."""

    def __init__(
        self, list_results: Callable[[], Iterable[ResultView]], list_tasks: Callable[[], Iterable[TaskView]]
    ) -> None:
        self._list_tasks: Final = list_tasks
        self._list_results: Final = list_results

    def mark(self, view: ResultView) -> ResultView:
        """Return a result, with the reason ``replaced`` if a later task has completed the same call."""
        number = _read_completed_number(view)
        if number is not None and view.position < self._last_positions.get(number, 0):
            return replace(view, reason=REPLACED)
        return view

    @cached_property
    def _last_positions(self) -> dict[int, int]:
        """The position of the last task of each call that has several results."""
        numbers: DiskSet[int] = DiskSet()
        positions = {}
        for view in self._list_results():
            number = _read_completed_number(view)
            if number is not None and not numbers.insert(number):
                positions[number] = view.position
        # Tasks of other kinds may have a "call" in their metadata too.
        first = next(iter(self._list_tasks()), None) if positions else None
        return positions if first is not None and is_call(first.kind, has_urls=bool(first.urls)) else {}


def _read_completed_number(view: ResultView) -> int | None:
    return None if view.result is None else read_call_number(view.urls, view.meta)
