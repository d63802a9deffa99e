"""An early warning about an executor's exception, which would otherwise be shown only after the last retry."""

from __future__ import annotations

import math
import sys
import time
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Final

from swarm.content.task_names import name_any_task
from swarm.errors import SwarmError
from swarm.model import Reason, Status
from swarm.stored_text import split_traceback
from swarm.system.text.terminal import escape_line, fit

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.wire import JobView, TaskView

#: A bug affects many tasks, so a small sample finds it.
MAX_SAMPLED_TASKS: Final = 50
#: The pause between samples doubles within these limits, because tasks also wait for ordinary reasons.
MIN_PAUSE_S: Final = 1.0
MAX_PAUSE_S: Final = 30.0


class FirstError:
    """A printer of the first exception that it finds among the tasks of a job that await a retry."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._next_at, self._pause_s = 0.0, MIN_PAUSE_S

    def update(self, view: JobView) -> None:
        if not view.counts.get(Status.WAITING) or time.monotonic() < self._next_at:
            return
        self._next_at, self._pause_s = time.monotonic() + self._pause_s, min(2 * self._pause_s, MAX_PAUSE_S)
        with suppress(SwarmError):  # the caller notices the loss of the root itself
            tasks = islice(self._client.tasks(job=view.id, status=Status.WAITING), MAX_SAMPLED_TASKS)
            if task := next((task for task in tasks if task.reason == Reason.EXECUTOR_ERROR), None):
                self._next_at = math.inf
                print(fit(_describe(task), sys.stderr), file=sys.stderr, flush=True)


def _describe(task: TaskView) -> str:
    error, frames = split_traceback(task.detail or "")
    lines = [*frames, error, f"for details: swarm show {task.id}"]
    name = name_any_task(task.kind, task.spec)
    return "\n  ".join([f"warning: {name} failed, and will be retried", *map(escape_line, lines)])
