"""The confinement of a job's calls to the cores that the root has given it on this worker."""

from __future__ import annotations

import trio

from swarm.apps.functions.children import MAX_WAIT_S
from swarm.apps.functions.presence import get_activity
from swarm.executors.base import TaskDeferred


class JobCore:
    """A context in which a call has one of its job's cores. It raises ``TaskDeferred`` if those stay busy."""

    def __init__(self) -> None:
        self._share = get_activity().presence.share

    async def __aenter__(self) -> None:
        if self._share.available_tokens > 0:
            self._share.acquire_nowait()
            return
        with trio.move_on_after(MAX_WAIT_S):
            await self._share.acquire()
            return
        raise TaskDeferred("all of the job's cores are busy", retry_after_s=0.0, site_held=True)

    async def __aexit__(self, *_: object) -> None:
        self._share.release()
