"""The ``noop`` executor for benchmarks. It simulates duration, result size and failure without network access."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Annotated, Any

import trio
from msgspec import Meta

from swarm.content.manifest import UrlOutcome
from swarm.executors.base import Execution, TaskFailed, Tools
from swarm.executors.families import PAGE
from swarm.executors.spec import Spec, read_spec
from swarm.wire import ReasonText, TaskBody


class NoopSpec(Spec, frozen=True):
    """The spec of a ``noop`` task.

    Args:
        sleep_s: The task's duration.
        fail: If set, the task fails with this reason.
        size: The number of bytes to store per URL, or in all if there is none. They depend on the task and URL.
    """

    sleep_s: Annotated[float, Meta(ge=0, le=3_600)] = 0.0
    fail: ReasonText | None = None
    size: Annotated[int, Meta(ge=0, le=64 * 1024 * 1024)] | None = None


class Noop:
    """The executor for ``noop`` tasks."""

    version = "1"
    family = PAGE

    @staticmethod
    def read(spec: Mapping[str, Any]) -> NoopSpec:
        """Parse and validate a spec.

        Raises:
            TaskFailed: With reason ``bad_spec``.
        """
        return read_spec(spec, NoopSpec)

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Sleep, then fail or store data according to the spec."""
        spec = self.read(task.spec)
        await trio.sleep(spec.sleep_s)
        if spec.fail is not None:
            raise TaskFailed(spec.fail, "simulated failure")
        outcomes = []
        for url in task.outcome_urls:
            body = None
            if spec.size is not None:
                body = await tools.store(hashlib.shake_128(f"{task.id} {url}".encode()).digest(spec.size))
            outcomes.append(UrlOutcome(url=url, body=body))
        return Execution(outcomes=tuple(outcomes))
