"""The owner's limits on traffic: a bandwidth limit for downloads, and a monthly cap for both directions.

The cap is fed by ``swarm.system.net.byte_counts``. Downloads stop at the cap, and an upload starts only if it fits.

Slow reading alone would not limit what sites send, because the kernel buffers every connection. Requests are therefore
delayed too: each prepays the size of a typical response, and reserves part of the remaining cap.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import msgspec
import structlog
import trio
from cachetools import LRUCache

from swarm.content.capture import TaskDeclined
from swarm.errors import ConfigurationError, MalformedInput
from swarm.model import Reason, TaskId
from swarm.system.files.atomic import write_private
from swarm.system.net.byte_counts import ByteCounter
from swarm.system.text.sizes import format_bytes
from swarm.wire import Count, Response, decode
from swarm.worker.outbox.journal import Journal
from swarm.worker.results import Deferred, Executed, Failure, Result

log = structlog.get_logger()

TRAFFIC_FILE: Final = "traffic.json"
#: Unused bandwidth is carried over for this long, which covers the latency of the next request.
BURST_S: Final = 0.5
#: About what the kernel receives on a new connection before anything is read.
MAX_PREPAID_BYTES: Final = 128 * 1024
#: Beyond their prepayments, the responses in flight may need this long to be read.
BACKLOG_S: Final = 1.0
#: The weight of the latest response in the typical size.
SIZE_WEIGHT: Final = 0.25
RECHECK_INTERVAL_S: Final = 0.02
#: Usage is saved in advance, in steps of this fraction of the cap. A crash wastes at most one step.
SAVE_STEP: Final = 0.005
#: The most that Linux buffers for a connection by default. These bytes have arrived, but are not counted yet.
MAX_BUFFERED_BYTES: Final = 6 * 1024**2
#: The fraction of the cap that may be in such buffers, which bounds what a crash leaves uncounted.
MAX_BUFFERED_SHARE: Final = 0.05
#: Uploads may exceed the cap by this fraction, so that the tasks that are running when it is reached are not wasted.
UPLOAD_GRACE: Final = 0.1
#: After giving up a result, the worker waits up to this long for its other uploads before it takes another task.
UPLOAD_WAIT_S: Final = 30.0


class _Usage(Response, frozen=True):
    month: str
    used_bytes: Count


class MonthlyCap:
    """The bytes received and sent in the current calendar month, in local time. Call ``save`` before exiting.

    Raises:
        ConfigurationError: the file is unreadable.
    """

    def __init__(self, limit_bytes: int, path: Path, *, wall: Callable[[], float] = time.time) -> None:
        self.limit_bytes: Final = limit_bytes
        self._path = path
        self._wall = wall
        try:
            usage = decode(path.read_bytes(), _Usage)
        except FileNotFoundError:
            usage = _Usage("", 0)
        except (OSError, MalformedInput) as exc:
            raise ConfigurationError(f"cannot read {path}: {exc}", hint="delete it to count from zero") from exc
        self._month, self._used_bytes, self._saved_bytes = usage.month, usage.used_bytes, usage.used_bytes

    @property
    def remaining_bytes(self) -> int:
        """The rest of this month's cap, which is negative once it has been exceeded."""
        month = time.strftime("%Y-%m", time.localtime(self._wall()))
        if month > self._month:  # a clock that is set back must not renew the cap
            self._month, self._used_bytes, self._saved_bytes = month, 0, 0
        return self.limit_bytes - self._used_bytes

    def add(self, size_bytes: int) -> None:
        """Count bytes of either direction."""
        self._used_bytes = self.limit_bytes - self.remaining_bytes + size_bytes
        if self._used_bytes > self._saved_bytes:
            self.save(ahead_bytes=int(SAVE_STEP * self.limit_bytes))

    def save(self, *, ahead_bytes: int = 0) -> None:
        """Write the usage to disk."""
        self._saved_bytes = self._used_bytes + ahead_bytes
        try:
            write_private(self._path, msgspec.json.encode(_Usage(self._month, self._saved_bytes)))
        except OSError as exc:  # a full disk pauses the worker anyway
            log.warning("traffic_not_saved", path=str(self._path), reason=str(exc))


class Traffic:
    """The limits that all requests of a worker share.

    Args:
        bytes_per_s: the bandwidth limit, if any.
        cap: the monthly cap, if any.
        max_body_bytes: the size limit per page.
        at_cap: called whenever a transfer or a request finds that the cap has been reached.
        journal: holds the results that are waiting to be uploaded.

    Attributes:
        on_backlog: called with the time for which the bandwidth is used up, whenever that exceeds ``BURST_S``.
    """

    def __init__(
        self,
        *,
        bytes_per_s: float | None,
        cap: MonthlyCap | None,
        max_body_bytes: int,
        at_cap: Callable[[], None],
        journal: Journal | None = None,
    ) -> None:
        self.on_backlog: Callable[[float], None] = lambda _: None
        self._journal = journal
        self._uploading_bytes = 0
        #: The size of each task's result that did not fit in the cap.
        self.oversized: Final[LRUCache[TaskId, int]] = LRUCache(10_000)
        self._bytes_per_s = bytes_per_s or math.inf
        self._cap = cap
        self._reserved_bytes = min(max_body_bytes, MAX_BUFFERED_BYTES)
        self._at_cap = at_cap
        self._typical_bytes = min(self._bytes_per_s, MAX_BUFFERED_BYTES)
        #: The time at which the bandwidth limit allows all the bytes charged so far.
        self._free_at = -math.inf
        self._in_flight = 0
        self._turn = trio.Lock()

    @contextlib.contextmanager
    def follow(self, counter: ByteCounter) -> Iterator[None]:
        """Charge a counter's bytes to the cap, including those that it already has."""
        counter.on_bytes = self._count
        self._count(counter.received_bytes + counter.sent_bytes)
        try:
            yield
        finally:
            counter.on_bytes = lambda _: None

    async def begin(self) -> float:
        """Wait until a request may be sent, and return the bytes that it has prepaid. Call ``end`` afterwards."""
        async with self._turn:
            while not self._has_room():  # noqa: ASYNC110 -- depends on time as well as on other requests
                await trio.sleep(RECHECK_INTERVAL_S)
        self._in_flight += 1
        self._charge(prepaid_bytes := min(self._typical_bytes, MAX_PREPAID_BYTES))
        return prepaid_bytes

    async def receive(self, size_bytes: int, *, prepaid_bytes: float) -> None:
        """Charge downloaded bytes to the bandwidth limit, and wait until more may be read."""
        if self._cap is not None:
            self._check_cap(self._cap)
        if size_bytes > prepaid_bytes and self._bytes_per_s < math.inf:
            self._charge(size_bytes - prepaid_bytes)
            await trio.sleep_until(self._free_at)

    def check_size(self, size_bytes: int) -> None:
        """Decline a task whose download could only use up the cap."""
        if self._cap is not None and size_bytes > (remaining_bytes := self._check_cap(self._cap)):
            raise TaskDeclined(
                f"an input of {format_bytes(size_bytes)} exceeds the {format_bytes(remaining_bytes)} "
                "that are left of this worker's monthly traffic cap"
            )

    @contextlib.contextmanager
    def reserve_upload(self, size_bytes: int) -> Iterator[None]:
        """Hold a part of the cap for an upload, or raise ``TaskDeclined`` if it does not fit."""
        if self._cap is not None and size_bytes:
            room_bytes = self._cap.remaining_bytes + UPLOAD_GRACE * self._cap.limit_bytes
            unsent_bytes = 0 if self._journal is None else self._journal.measure_unsent()
            if size_bytes + self._uploading_bytes + unsent_bytes > room_bytes:
                self._check_cap(self._cap)
                raise TaskDeclined(
                    f"a result of {format_bytes(size_bytes)} exceeds what is left of this worker's monthly traffic cap",
                    is_temporary=size_bytes <= room_bytes,  # the uploads ahead of it may compress well
                )
        self._uploading_bytes += size_bytes
        try:
            yield
        finally:
            self._uploading_bytes -= size_bytes

    def end(self, *, received_bytes: int, unused_bytes: float) -> None:
        """Refund the part of its prepayment that a request did not use."""
        self._in_flight -= 1
        self._free_at -= unused_bytes / self._bytes_per_s
        self._typical_bytes += SIZE_WEIGHT * (min(received_bytes, MAX_BUFFERED_BYTES) - self._typical_bytes)

    def _count(self, size_bytes: int) -> None:
        if self._cap is not None:
            self._cap.add(size_bytes)
            if self._cap.remaining_bytes <= 0:
                self._at_cap()

    def _has_room(self) -> bool:
        if self._cap is not None:
            room_bytes = min(self._check_cap(self._cap), MAX_BUFFERED_SHARE * self._cap.limit_bytes)
            if room_bytes <= self._in_flight * self._reserved_bytes:
                return False
        unpaid_bytes = self._in_flight * (self._typical_bytes - MAX_PREPAID_BYTES)
        return self._free_at <= trio.current_time() and unpaid_bytes < self._bytes_per_s * BACKLOG_S

    def _check_cap(self, cap: MonthlyCap) -> int:
        if (remaining_bytes := cap.remaining_bytes) > 0:
            return remaining_bytes
        self._at_cap()
        raise TaskDeclined("the monthly traffic cap has been reached", is_temporary=True)

    def _charge(self, size_bytes: float) -> None:
        self._free_at = max(self._free_at, trio.current_time() - BURST_S) + size_bytes / self._bytes_per_s
        if (backlog_s := self._free_at - trio.current_time()) > BURST_S:
            self.on_backlog(backlog_s)


def find_oversized(traffic: Traffic | None, task: TaskId) -> str | None:
    """Return why a task's result still would not fit. The root offers a declined task again if nobody else takes it."""
    if traffic is not None and task in traffic.oversized:
        try:
            with traffic.reserve_upload(traffic.oversized[task]):
                return None
        except TaskDeclined as exc:
            return exc.detail
    return None


@contextlib.contextmanager
def reserve_result(traffic: Traffic | None, result: Result) -> Iterator[Result]:
    """Hold a part of the cap for a result. If it does not fit, yield one that passes its task to another worker."""
    with contextlib.ExitStack() as reservation:
        if traffic is not None and isinstance(result, Executed):
            size_bytes = sum(ref.size_bytes for ref in result.manifest.new_content_refs())
            try:
                reservation.enter_context(traffic.reserve_upload(size_bytes))
            except TaskDeclined as exc:
                if exc.is_temporary:
                    result = Deferred(grant=result.grant, detail=exc.detail, retry_after_s=UPLOAD_WAIT_S)
                else:
                    traffic.oversized[result.grant.task.id] = size_bytes
                    result = Failure(
                        grant=result.grant, reason=Reason.WORKER_DECLINED, detail=exc.detail, ran_s=result.ran_s
                    )
        yield result
