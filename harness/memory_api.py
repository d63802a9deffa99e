"""In-memory fakes for testing workers.

``MemoryApi`` simulates a root for one worker. It implements fences, leases, idempotent polls and the revocation of a
previous boot's leases, and it can simulate outages and lost responses. It has no HTTP layer, scheduling policy or
persistence.
"""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import attrs
import trio

from swarm.content.manifest import Manifest, decode_manifest
from swarm.errors import ApiUnreachable, IpfsUnreachable
from swarm.ipfs.cid import raw_cid
from swarm.model import Cid, RefusalCode, Status, is_retryable
from swarm.protocol.poll import (
    CancelPush,
    Done,
    Failed,
    Grant,
    GrantPush,
    Outcome,
    PausePush,
    PollRejected,
    PollRequest,
    PollResponse,
    Released,
    Renewed,
    WakeUpPush,
)
from swarm.protocol.statements import Statement, StatementRequest
from swarm.wire import ErrorBody, Settings, SwarmSettings, TaskBody
from swarm.wire.jobs import DeletedJobs


@attrs.define(kw_only=True)
class MemoryTask:
    """The state of a task in ``MemoryApi``."""

    body: TaskBody
    status: Status = Status.PENDING
    fence: int = 0
    boot: str = ""
    lease_until: float = 0.0
    reason: str | None = None
    result: Manifest | None = None
    completions: int = 0
    failures: int = 0


class MemoryIpfs:
    """An in-memory IPFS API with the methods of ``IpfsUploader``. Set ``down`` to simulate an outage."""

    def __init__(self) -> None:
        self.blocks: dict[Cid, bytes] = {}
        self.down = False

    def put_blocks(self, blocks: Any) -> None:
        """Store blocks, or raise ``IpfsUnreachable`` if ``down`` is set."""
        if self.down:
            raise IpfsUnreachable("memory", "simulated outage")
        for cid, data in blocks:
            self.blocks[cid] = data

    def close(self) -> None:
        """Do nothing, because there is no connection to close."""


async def _decline_bundle(_bundle: bytes, **_: bool) -> bool:
    return False


@attrs.frozen
class MemoryDestination:
    """A ``Destination`` for results. By default, it is an IPFS API that takes no bundles."""

    ipfs: MemoryIpfs | None
    send_bundle: Callable[..., Awaitable[bool]] = _decline_bundle
    uses_kubo: bool = False

    def open_uploader(self) -> MemoryIpfs:
        assert self.ipfs is not None, "only bundles are expected"
        return self.ipfs


class MemoryApi:
    """An in-memory root for one worker.

    Args:
        clock: the ledger's clock, in seconds.
        lease_s: the lease duration.
        ipfs: the store in which a result's content must exist for it to be accepted.

    Attributes:
        down: if true, polls fail as unreachable.
        lose_answers: the number of upcoming polls to process without responding.
        refuse: if set, the error with which polls are rejected.
        polls: all polls received, in order, including retries.
        failed_polls: the polls sent while ``down`` was set.
    """

    def __init__(self, *, clock: Callable[[], float], lease_s: float = 60.0, ipfs: MemoryIpfs | None = None) -> None:
        self.api = self.member = self  # it stands in for the connection and both of its parts
        self.url, self.key_id = "http://memory", "memory"
        self.sessions = 1
        self.foreign_url: str | None = None
        self.refusal: str | None = None
        self.down = False
        self.lose_answers = 0
        self.refuse: ErrorBody | None = None
        self.paused: str | None = None
        self.tasks: dict[str, MemoryTask] = {}
        self.polls: list[PollRequest] = []
        self.failed_polls: list[PollRequest] = []
        self.settings = Settings(
            peer=None,
            ethereum=None,
            swarm=SwarmSettings(
                name="memory",
                network_id="memory",
                rendezvous_tag="memory",
                admission="open",
                roots=(),
                doors=(self.url,),
            ),
            challenge="",
        )
        self._clock = clock
        self._lease_s = lease_s
        self._ipfs = ipfs or MemoryIpfs()
        self._fence = 0
        self._responses: dict[tuple[str, int], PollResponse] = {}
        self._push, self.pushes = trio.open_memory_channel[WakeUpPush | CancelPush | PausePush | GrantPush](64)
        self._changed = trio.Event()

    @property
    def connected(self) -> bool:
        """True unless ``down`` is set."""
        return not self.down

    async def reserve_space(self, task: str, size_bytes: int) -> bool | None:
        return True

    async def list_deleted_jobs(self, cursor: int) -> DeletedJobs:
        return DeletedJobs(jobs=(), cursor=cursor)

    async def send_statement(self, page: Statement) -> StatementRequest:
        return StatementRequest(after_fence=None)

    # Test controls

    def submit(
        self, kind: str = "noop", *, spec: Mapping[str, Any] | None = None, url: str = "http://site/", **more: Any
    ) -> str:
        """Add a pending task, wake the worker, and return the task's ID."""
        task = str(uuid.UUID(int=len(self.tasks) + 1))
        body = TaskBody(id=task, job=task, kind=kind, urls=(url,), spec=dict(spec or {}), **more)
        self.tasks[task] = MemoryTask(body=body)
        self._send_push(WakeUpPush())
        return task

    def cancel(self, task: str) -> None:
        """Cancel a task and notify the worker immediately."""
        self.tasks[task].status = Status.CANCELLED
        self._send_push(CancelPush(tasks=(task,)))

    def revoke(self, task: str) -> None:
        """Revoke a task's lease without making the task available again."""
        self.tasks[task].status = Status.WAITING
        self.tasks[task].fence = self._next_fence()

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until a condition is true, checking it after every poll, including those sent during an outage."""
        while not condition():
            await self._changed.wait()

    async def until_status(self, task: str, status: Status) -> MemoryTask:
        """Wait until a task has a status."""
        await self.until(lambda: self.tasks[task].status is status)
        return self.tasks[task]

    def _send_push(self, push: WakeUpPush | CancelPush | PausePush) -> None:
        if not self.down:
            self._push.send_nowait(push)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    def _next_fence(self) -> int:
        self._fence += 1
        return self._fence

    # Worker interface

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        """Handle one poll."""
        await trio.lowlevel.checkpoint()
        if self.down:
            self.failed_polls.append(request)
            self._notify()
            raise ApiUnreachable(self.url, "simulated outage")
        if self.refuse is not None:
            return PollRejected(n=request.n, error=self.refuse)
        self.polls.append(request)
        response = self._responses.get((request.boot, request.n))
        if response is None:
            response = self._responses[request.boot, request.n] = self._handle_poll(request)
        self._notify()
        if self.lose_answers:
            self.lose_answers -= 1
            raise ApiUnreachable(self.url, "the response was lost")
        return response

    def _handle_poll(self, request: PollRequest) -> PollResponse:
        now = self._clock()
        entries: tuple[Done | Failed | Released, ...] = (*request.done, *request.failed, *request.released)
        outcomes = tuple(self._handle_report(entry, now) for entry in entries)
        held = {lease.fence for lease in request.held}
        renewed: list[Renewed] = []
        lost: list[int] = []
        cancelled: list[str] = []
        for lease in request.held:
            row = self.tasks[lease.task]
            if self._is_leased(row, lease.fence, now):
                if lease.renew:
                    row.lease_until = now + self._lease_s
                    renewed.append(Renewed(task=lease.task, fence=lease.fence, lease_s=self._lease_s))
            elif row.status is Status.CANCELLED:
                cancelled.append(lease.task)
            else:
                lost.append(lease.fence)
        grants = []
        for row in self.tasks.values():
            if row.status is Status.ACTIVE and now >= row.lease_until:
                row.status = Status.PENDING
            if row.status is Status.ACTIVE and row.boot != request.boot:
                row.status = Status.PENDING
            if row.status is Status.ACTIVE and row.fence not in held:
                grants.append(self._grant(row))
        candidates = [self.tasks[task] for task in request.offers if task in self.tasks]
        candidates += [row for row in self.tasks.values() if row.body.id not in request.offers]
        capacity = min(request.free, len(request.offers) + request.want) if self.paused is None else 0
        for row in candidates:
            if capacity and row.status is Status.PENDING:
                capacity -= 1
                row.status, row.fence, row.boot = Status.ACTIVE, self._next_fence(), request.boot
                row.lease_until = now + self._lease_s
                grants.append(self._grant(row))
        return PollResponse(
            n=request.n,
            outcomes=outcomes,
            grants=tuple(grants),
            renewed=tuple(renewed),
            lost=tuple(lost),
            cancelled=tuple(cancelled),
            paused=self.paused,
            live_workers=1,
        )

    def _grant(self, row: MemoryTask) -> Grant:
        return Grant(task=row.body, fence=row.fence, lease_s=self._lease_s, via="want")

    def _is_leased(self, row: MemoryTask, fence: int, now: float) -> bool:
        return row.status is Status.ACTIVE and row.fence == fence and now < row.lease_until

    def _handle_report(self, entry: Done | Failed | Released, now: float) -> Outcome:
        row = self.tasks[entry.task]
        if not self._is_leased(row, entry.fence, now):
            is_duplicate = isinstance(entry, Done) and row.status is Status.COMPLETED and row.fence == entry.fence
            code = RefusalCode.LEASE_EXPIRED if row.fence == entry.fence else RefusalCode.INVALID_ASSIGNEE
            error = None if is_duplicate else ErrorBody(code=code, message="this worker no longer holds the lease")
            return Outcome(task=entry.task, fence=entry.fence, status=row.status if is_duplicate else None, error=error)
        if isinstance(entry, Done):
            return self._complete(row, entry)
        if isinstance(entry, Failed):
            row.reason = entry.reason
            row.failures += 1
            row.status = Status.WAITING if is_retryable(entry.reason, entry.retryable) else Status.FAILED
        else:
            row.status = Status.PENDING
        return Outcome(task=entry.task, fence=entry.fence, status=row.status)

    def _complete(self, row: MemoryTask, done: Done) -> Outcome:
        body = done.manifest if done.manifest is not None else self._ipfs.blocks.get(done.cid)
        if body is None or raw_cid(body) != done.cid:
            return self._unreadable(done)
        manifest = decode_manifest(body)
        if any(ref.cid not in self._ipfs.blocks for ref in manifest.content_refs()):
            return self._unreadable(done)
        row.status, row.result = Status.COMPLETED, manifest
        row.completions += 1
        return Outcome(task=done.task, fence=done.fence, status=row.status)

    def _unreadable(self, done: Done) -> Outcome:
        error = ErrorBody(code=RefusalCode.RESULT_UNREADABLE, message="a block of the result is missing")
        return Outcome(task=done.task, fence=done.fence, error=error)
