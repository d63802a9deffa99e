"""A client that keeps submitting tasks while a test kills the root."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import httpx

from harness.patience import TEST_TIMEOUT_S
from harness.scene import RootApi, until


class Submitter:
    """A thread that submits batches when the test allows, so that kills overlap with submissions on any machine.

    Args:
        job: The job's ID.
        get_api: Returns the client to use for the next attempt.
        batches: The tasks of each submission.
    """

    def __init__(self, job: str, get_api: Callable[[], RootApi], batches: Sequence[Sequence[dict[str, Any]]]) -> None:
        self._job = job
        self._get_api = get_api
        self._batches = batches
        self._allowed = threading.Semaphore(0)
        self._accepted = 0
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def allow(self, submissions: int) -> None:
        """Allow more submissions, and wait until the first is accepted."""
        before = self._accepted
        self._allowed.release(submissions)
        until(lambda: self._accepted > before, "a submission to be accepted")

    def finish(self) -> None:
        """Allow the remaining submissions and wait for them."""
        self._allowed.release(len(self._batches))
        self._thread.join(TEST_TIMEOUT_S)
        assert self._accepted == len(self._batches), (
            f"{self._accepted} of {len(self._batches)} submissions were accepted"
        )

    def _run(self) -> None:
        for number, tasks in enumerate(self._batches):
            self._allowed.acquire()
            until(partial(self._try_submit, number, tasks), "a submission to be accepted")
            self._accepted += 1

    def _try_submit(self, number: int, tasks: Sequence[dict[str, Any]]) -> bool:
        """Return whether the batch was accepted. Retries use the same idempotency key."""
        try:
            return bool(self._get_api().submit(tasks, job=self._job, key=f"submission-{number}-of-{self._job}"))
        except (httpx.TransportError, AssertionError):  # the root is down or returned 503
            return False
