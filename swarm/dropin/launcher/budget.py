"""The budget of a whole program. The root applies a budget to each job, but each of the program's pools has one."""

from __future__ import annotations

import collections
import threading
from collections.abc import Sequence
from typing import Final

from swarm.client import Client, Receipt
from swarm.errors import ApiError
from swarm.eth.amounts import show_wei
from swarm.model import JobId, RefusalCode, Status
from swarm.wire import NewTask

__all__: list[str] = []


class Budget:
    """The rewards of a program's jobs. Failed and cancelled tasks count until their job ends."""

    def __init__(self, limit_wei: int | None) -> None:
        self._limit_wei: Final = limit_wei
        self._rewards_wei: Final[collections.Counter[JobId]] = collections.Counter()
        self._lock: Final = threading.Lock()

    def submit(self, client: Client, tasks: Sequence[NewTask], job: JobId) -> Receipt:
        """Submit tasks, or raise ``ApiError`` if they exceed the budget."""
        added_wei = sum(int(task.reward_wei) for task in tasks)
        with self._lock:
            if self._limit_wei is not None and self._rewards_wei.total() + added_wei > self._limit_wei:
                message = f"the program's tasks exceed its --budget of {show_wei(self._limit_wei)}"
                raise ApiError(code=RefusalCode.BUDGET_EXCEEDED, message=message)
            self._rewards_wei[job] += added_wei
        return client.submit(tasks, job=job)

    def end_job(self, client: Client, job: JobId) -> None:
        if self._limit_wei is not None:
            payable = (task for task in client.tasks(job=job) if task.status not in (Status.FAILED, Status.CANCELLED))
            rewards_wei = sum(int(task.reward_wei) for task in payable)
            with self._lock:
                self._rewards_wei[job] = rewards_wei
