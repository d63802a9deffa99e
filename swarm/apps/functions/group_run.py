"""A worker's progress through the calls of a group.

A child runs calls one after another, and answers each. It stops after any call that needs the worker's attention, such
as one that fails or returns files. The worker finishes that call as it does a single one, and then asks for the rest.
"""

from __future__ import annotations

import math
from typing import Final

import msgspec
import trio

from swarm.apps.functions.messages import Request, Response, Stretch, decode_response
from swarm.apps.functions.process import ChildDied, ChildProcess
from swarm.content.call_groups import MAX_AUTOMATIC_BYTES, Failure, GroupResult, Span, encode_group
from swarm.content.call_reports import WORKER_FAULT
from swarm.content.calls import Group
from swarm.content.manifest import ContentRef
from swarm.content.scalars import MAX_VALUE_BYTES
from swarm.executors.base import TaskFailed
from swarm.model import Reason, is_retryable
from swarm.system.text.sizes import format_bytes
from swarm.wire import TaskBody

#: The output, and a short failure for each call, need the rest of a record.
MAX_RESULT_BYTES: Final = MAX_VALUE_BYTES * 9 // 10
#: A manifest has room for this many.
MAX_FILES: Final = 10_000
MAX_OUTPUT_BYTES: Final = 1_000_000
#: The worker checks a child's limits this often during a chunk.
_STRETCH_S: Final = 0.5
#: Waking for each answer would cost more than a short call, so the worker pauses. A call's timeout starts afterwards.
_MAX_PAUSE_S: Final = 0.05
#: A child that has stopped waits for the end of the pause, so that is at most this many times its stretch so far.
_PAUSE_FACTOR: Final = 4
#: What a socket surely holds, and what the kernel adds to each answer.
_SOCKET_BYTES: Final = 150_000
_OVERHEAD_BYTES: Final = 800
_TOO_LARGE: Final = (
    f"the results of its chunk exceed {format_bytes(MAX_RESULT_BYTES)} or {MAX_FILES:,} files; use a smaller chunksize"
)


class GroupRun:
    """The outcomes of a group's calls so far. An automatic group leaves any retry to its pool."""

    def __init__(self, group: Group, task: TaskBody, *, is_compared: bool) -> None:
        if group.limit_s is not None and task.is_replayed:  # its pool has sent all but the first call again
            group = msgspec.structs.replace(group, limit_s=0.0)
        self.attachments: Final[list[ContentRef]] = []
        self.timeout_s: Final = group.timeout_s
        self._group: Final = group
        self._task: Final = task
        self._is_compared: Final = is_compared
        self._spans: Final[list[Span]] = []
        self._output = ""
        self._finished = 0
        self._size_bytes = 0
        #: The attempt that the next call is at. The task's attempts are those of its first call.
        self._attempt = task.attempt
        self._ends_at = math.inf
        self._is_stopped = False
        self._has_failed_next = False
        #: The last answer after which the child has continued. Its span is the last one.
        self._head: bytes | None = None
        #: The start of the current stretch, and the number of its first call.
        self._started_at = 0.0
        self._first = 0
        self._stretch_ends_at = 0.0
        #: A stretch has ended before its time.
        self._is_irregular = False

    @property
    def is_finished(self) -> bool:
        if self._is_stopped or self._finished == self._group.size:
            return True
        is_full = self._size_bytes >= MAX_AUTOMATIC_BYTES or trio.current_time() >= self._ends_at
        return self._is_automatic and is_full

    @property
    def is_at_start(self) -> bool:
        return self._finished == 0

    @property
    def _is_automatic(self) -> bool:
        return self._group.limit_s is not None

    def build_request(self, request: Request) -> Request:
        """Return the request for the calls that remain."""
        self._head = None
        self._started_at = trio.current_time()
        self._first = self._finished
        if self._group.limit_s is not None:
            self._ends_at = min(self._ends_at, self._started_at + self._group.limit_s)
        limit_s = self._ends_at - self._started_at if self._is_automatic else _STRETCH_S
        self._stretch_ends_at = self._started_at + limit_s
        return msgspec.structs.replace(request, stretch=Stretch(self._finished, self._group.size, limit_s))

    async def receive(self, child: ChildProcess) -> tuple[Response, bytes] | None:
        """Read the answers that have arrived, and return the one after which the child has stopped, if any."""
        frames = child.receive_complete() or [await child.receive()]
        for head, record in frames:
            response = None if head == self._head else decode_response(head)
            if response is not None and not response.continues:
                self._is_irregular |= trio.current_time() < self._stretch_ends_at
                return response, record
            is_too_large = self._size_bytes + len(record) > MAX_RESULT_BYTES + MAX_AUTOMATIC_BYTES
            if is_too_large or self._finished + 1 == self._group.size:
                child.kill_reason = "it has sent too many results"
                raise ChildDied
            if response is None:
                self._spans[-1].records.append(record)
            else:
                self._head = head
                self._spans.append(Span([record], environment=response.environment))
            self._size_bytes += len(record)
            self._finished += 1
            self._attempt = 1
        await trio.sleep(self._choose_pause_s())
        return None

    def _choose_pause_s(self) -> float:
        """Return a time in which the child will probably neither stop nor fill its socket."""
        if self._is_irregular:
            return 0.0
        now = trio.current_time()
        answered = self._finished - self._first
        call_s = (now - self._started_at) / answered
        answer_bytes = self._size_bytes // self._finished + _OVERHEAD_BYTES
        before_last = self._group.size - self._finished - 1
        calls = min(_SOCKET_BYTES // answer_bytes, before_last, _PAUSE_FACTOR * answered)
        return max(0.0, min(_MAX_PAUSE_S, calls * call_s, self._stretch_ends_at - now))

    def add_result(self, response: Response, record: bytes, attachments: tuple[ContentRef, ...]) -> None:
        if self._size_bytes + len(record) > MAX_RESULT_BYTES or len(self.attachments) + len(attachments) > MAX_FILES:
            if self._is_automatic:
                self._leave_next()
            while not self.is_finished:
                self.add_failure(TaskFailed(Reason.EXECUTOR_ERROR, _TOO_LARGE, retryable=False))
            return
        self.attachments.extend(attachments)
        undone = tuple(sorted(response.undone))
        self._add(Span([record], files=len(attachments), undone=undone, environment=response.environment), len(record))

    def add_failure(self, error: TaskFailed) -> None:
        """Record the failure of the next call, unless it has another attempt.

        Raises:
            TaskFailed: The failure is the task's. A first call then moves to another worker, and counts against a
                broken one, as a single call does. A crash must not outvote the result of another worker.
                A chunk also moves as a whole if its worker is at fault.
        """
        if error.reason == WORKER_FAULT:
            if self.is_at_start or not self._is_automatic or self._is_compared:
                raise error
            self._is_stopped = True  # its pool sends the call again, with all of its attempts
            return
        may_retry = is_retryable(error.reason, None) if error.retryable is None else error.retryable
        is_final = not may_retry or self._attempt >= self._group.attempts
        if (self.is_at_start and (self._is_automatic or not is_final)) or (may_retry and self._is_compared):
            raise error
        if is_final:
            report = error.report if self._size_bytes < MAX_RESULT_BYTES else ""
            self._add(Span(failure=Failure(error.reason, error.detail, report)), len(error.detail) + len(report))
        elif self._is_automatic:
            self._leave_next()
        else:
            self._attempt += 1

    def add_output(self, output: str) -> None:
        self._output = (self._output + output)[-MAX_OUTPUT_BYTES:]

    def note_lost_child(self) -> None:
        """End an automatic group, whose other calls need not wait for a new child."""
        self._is_stopped = self._is_automatic

    def encode(self) -> bytes:
        """Return the group's record.

        Raises:
            TaskFailed: The task has a reward, and all of its calls have failed.
        """
        failures = [span.failure for span in self._spans if span.failure is not None]
        if len(failures) == self._group.size and int(self._task.reward_wei or 0):
            raise TaskFailed(failures[0].reason, failures[0].detail, retryable=False, report=failures[0].report)
        return encode_group(GroupResult(self._spans, self._output, self._has_failed_next))

    def _leave_next(self) -> None:
        self._is_stopped = True
        self._has_failed_next = True

    def _add(self, span: Span, size_bytes: int) -> None:
        self._spans.append(span)
        self._size_bytes += size_bytes
        self._finished += 1
        self._attempt = 1
