"""Construction of the ``Tools`` with which an executor reads a grant's inputs and stores its content."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import attrs

from swarm.content.manifest import ContentRef
from swarm.executors.base import Capture, TaskFailed, Tools
from swarm.model import Address, Reason
from swarm.protocol.poll import Grant
from swarm.worker.application import WorkerApplication
from swarm.worker.inputs.service import Inputs
from swarm.worker.outbox.files import store_file
from swarm.worker.outbox.storage import Storage


@attrs.frozen(kw_only=True)
class ToolFactory:
    """The source of each grant's tools.

    Args:
        max_bytes: the storage capacity. Larger content can never fit, so its task fails instead of waiting.
    """

    _worker: Address
    _storage: Storage
    _max_bytes: int
    _inputs: Inputs
    _applications: Sequence[WorkerApplication]

    def build(self, grant: Grant) -> Tools:
        """Return the tools for a grant, including those of the applications."""
        tools = Tools(
            fetch=_reject_fetch,
            store=partial(self._store, grant.fence),
            store_all=partial(self._store_all, grant.fence),
            store_file=partial(store_file, self._storage, grant.fence),
            open_writer=partial(self._storage.open_writer, grant.fence, self._check_size),
            open_input=partial(self._inputs.open, grant.task),
            open_directory=partial(self._inputs.open, grant.task, is_directory=True),
            read_input=partial(self._inputs.read, grant.task),
            worker=self._worker,
            fence=grant.fence,
        )
        for application in self._applications:
            tools = application.extend_tools(grant, tools)
        return tools

    async def _store(self, fence: int, data: bytes) -> ContentRef:
        (ref,) = await self._store_all(fence, data)
        return ref

    async def _store_all(self, fence: int, *contents: bytes) -> list[ContentRef]:
        self._check_size(max(map(len, contents)))
        return await self._storage.store_all(fence, *contents)

    def _check_size(self, size_bytes: int) -> None:
        if size_bytes > self._max_bytes:
            detail = f"{size_bytes} bytes exceeds this worker's storage limit of {self._max_bytes}"
            raise TaskFailed(Reason.TOO_LARGE, detail)


async def _reject_fetch(url: str) -> Capture:
    raise TaskFailed(Reason.EXECUTOR_ERROR, f"cannot fetch {url}: tasks of this kind have no fetching tools")
