"""A task's access to one of its inputs on the root."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final, Protocol, TypeVar

import trio

from swarm.content.manifest import ContentRef
from swarm.errors import ApiError, ApiUnreachable
from swarm.executors.base import INPUT_UNAVAILABLE, TaskDeferred, TaskFailed
from swarm.ipfs.cid import verify_block
from swarm.model import Cid, RefusalCode, TaskId
from swarm.protocol.inputs import PERMIT_TTL_S, Permit

#: Long enough for a root to restart. After that, the task is released.
PATIENCE_S: Final = 30.0
RETRY_S: Final = 1.0
PERMIT_RENEWAL_S: Final = PERMIT_TTL_S / 4

_T = TypeVar("_T")


class InputApi(Protocol):
    """The part of ``swarm.worker.api.client.ApiClient`` that reads inputs."""

    async def fetch_input_permit(self, task: TaskId, cid: Cid, /) -> Permit: ...

    async def fetch_input_block(self, task: TaskId, cid: Cid, block: Cid, /) -> bytes: ...


class RootSource:
    """Requests for an input, on behalf of a task. They are retried while the root is unavailable.

    Its methods raise ``TaskFailed`` if the root does not have the input, and ``TaskDeferred`` for other errors.

    Args:
        requests: Limits the concurrent requests for all of the worker's inputs.

    Attributes:
        is_approved: A request has succeeded, so the task's job has the input.
    """

    def __init__(self, api: InputApi, task: TaskId, ref: ContentRef, requests: trio.Semaphore) -> None:
        self.ref = ref
        self.is_approved = False
        self._api = api
        self._task = task
        self._requests = requests
        self._permit: Permit | None = None
        self._renew_at = 0.0
        self._renewing = trio.Lock()

    async def fetch_permit(self) -> Permit:
        """Return a permit that is not about to expire."""
        async with self._renewing:
            if self._permit is None or trio.current_time() >= self._renew_at:
                self._permit = await self._retry(lambda: self._api.fetch_input_permit(self._task, self.ref.cid))
                self._renew_at = trio.current_time() + PERMIT_RENEWAL_S
            return self._permit

    async def fetch_block(self, cid: Cid) -> bytes:
        """Download a block.

        Raises:
            ContentMismatch: The root sent other data.
        """
        block = await self._retry(lambda: self._api.fetch_input_block(self._task, self.ref.cid, cid))
        verify_block(cid, block)
        return block

    async def _retry(self, request: Callable[[], Awaitable[_T]]) -> _T:
        deadline = trio.current_time() + PATIENCE_S
        while True:
            try:
                async with self._requests:
                    response = await request()
            except (ApiError, ApiUnreachable) as exc:
                if isinstance(exc, ApiError) and exc.status == HTTPStatus.NOT_FOUND:
                    raise TaskFailed(INPUT_UNAVAILABLE, str(exc), retryable=False) from exc
                is_lease_lost = isinstance(exc, ApiError) and exc.code == RefusalCode.INVALID_ASSIGNEE
                if is_lease_lost or trio.current_time() >= deadline:
                    raise TaskDeferred(f"cannot download an input: {exc}", retry_after_s=RETRY_S) from exc
            else:
                self.is_approved = True
                return response
            await trio.sleep(RETRY_S)
