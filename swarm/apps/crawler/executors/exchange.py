"""The ``exchange`` executor, which sends one request and stores the response as it is.

The requester handles redirects, cookies and error statuses. As for any task, robots.txt applies, and a 429 or a
challenge page is a failure.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Annotated, Any

from msgspec import Meta

from swarm.apps.crawler.executors.each_url import outcome_of
from swarm.content.sealing import KEY_BYTES, seal
from swarm.executors.base import Execution, TaskFailed, Tools
from swarm.executors.families import PAGE
from swarm.executors.spec import Spec, read_spec
from swarm.model import Reason
from swarm.wire import TaskBody


class ExchangeSpec(Spec, frozen=True):
    """The spec of an ``exchange`` task."""

    #: The X25519 key for which secret response headers are encrypted.
    public_key: Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]


class Exchange:
    """The executor for ``exchange`` tasks."""

    version = "1"
    family = PAGE

    @staticmethod
    def read(spec: Mapping[str, Any]) -> ExchangeSpec:
        """Parse and validate a spec.

        Raises:
            TaskFailed: With reason ``bad_spec``.
        """
        return read_spec(spec, ExchangeSpec)

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        """Send the task's request, and store the response."""
        spec = self.read(task.spec)
        if task.request is None or len(task.urls) > 1:
            raise TaskFailed(Reason.BAD_SPEC, "an exchange needs exactly one URL, and request options")
        fetch = partial(tools.download, open_writer=tools.open_writer) if tools.download else tools.fetch
        capture = await fetch(task.urls[0])
        is_complete = capture.full_head == capture.answers[-1].head
        sealed_head = b"" if is_complete else seal(capture.full_head.encode("latin-1"), spec.public_key)
        body = capture.stored_body or await tools.store(capture.body)
        return Execution(outcomes=(outcome_of(capture, body=body, sealed_head=sealed_head),))
