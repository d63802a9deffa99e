"""A client that is open only while it is needed, so that an idle server keeps no local swarm running."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Final

import anyio
from anyio.to_thread import run_sync

from swarm.client.client import Client
from swarm.client.local import LocalClient
from swarm.errors import SwarmError
from swarm.wire import JobView

#: Long enough for a model to read a response and make its next call.
IDLE_S: Final = 30.0


class Connection:
    """A client that is opened by the first call, and closed when there are no calls or running jobs.

    Attributes:
        jobs: The jobs that may still be running.
    """

    def __init__(self, open_client: Callable[[], Client]) -> None:
        self.jobs: set[str] = set()
        self._open_client = open_client
        self._client: Client | None = None
        self._lock = anyio.Lock()
        self._calls = 0
        self._used_at = 0.0

    @contextlib.asynccontextmanager
    async def use(self) -> AsyncIterator[Client]:
        """Keep the client open during a call. Replace one whose local swarm has stopped."""
        async with self._lock:
            if not self._calls:
                await run_sync(self._close_if_stopped)
            if self._client is None:
                self._client = await run_sync(self._open_client)
            self._calls += 1
        try:
            yield self._client
        finally:
            self._calls -= 1
            self._used_at = anyio.current_time()

    async def close_when_idle(self) -> None:
        """Close the client whenever it is idle, and finally when this task is cancelled."""
        try:
            while True:
                await anyio.sleep(IDLE_S / 10)
                async with self._lock:
                    is_idle = not self._calls and anyio.current_time() - self._used_at > IDLE_S
                    if is_idle and not await run_sync(self._has_running_jobs):
                        await run_sync(self._close)
        finally:
            with anyio.CancelScope(shield=True):
                await run_sync(self._close)

    def _has_running_jobs(self) -> bool:
        for job in list(self.jobs):
            with contextlib.suppress(SwarmError):  # the job was deleted, or the swarm needs a restart
                if self._client is not None and not resume_job(self._client, job).done:
                    return True
            self.jobs.discard(job)
        return False

    def _close_if_stopped(self) -> None:
        # An editor may kill all of a server's descendants, including the root that it started for other servers too.
        if isinstance(self._client, LocalClient):
            try:
                self._client.check_running()
            except SwarmError:
                self._close()

    def _close(self) -> None:
        client, self._client = self._client, None
        if client is not None:
            client.close()


def resume_job(client: Client, job: str) -> JobView:
    """Return a job's status. Run a local job that no program runs, such as that of an editor window that was closed."""
    if isinstance(client, LocalClient):
        client.adopt(job)
    return client.job(job)
