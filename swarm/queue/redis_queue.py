"""A Redis-backed queue for any number of consumers and third-party producers.

A pop atomically moves a task to the in-flight set, so a killed consumer loses nothing: its tasks are requeued when they
time out. New tasks come before retries, and each group is ordered by priority and then by age. Other programs can push
URLs or JSON (see ``messages.py``) to the key named after the queue. Invalid messages become dead letters.

A blocking pop polls, backing off to five times per second at 0.1 ms per script. Redis's blocking commands cannot
operate atomically on two buckets and an inbox.
"""

from __future__ import annotations

import itertools
import json
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import attrs
import structlog

from swarm.errors import ConfigurationError, MalformedInput
from swarm.ipfs.pack_index import batched
from swarm.model import Refusal, TaskId
from swarm.queue import redis_scripts
from swarm.queue.messages import DEFAULT_KIND, parse_lines, parse_message
from swarm.queue.port import (
    MAX_DELIVERIES,
    VISIBLE_S,
    Delivery,
    Gate,
    PollingQueue,
    QueueStats,
    as_task,
    export_line,
    lost,
    new_id,
)
from swarm.queue.redis_link import RedisUrl, TimeoutExecutor, connect, translate_errors
from swarm.wire import NewTask, encode

if TYPE_CHECKING:
    from redis.commands.core import Script

log = structlog.get_logger()

#: Tasks per script call. At 64 KiB each, this is far below Redis's input limit of 512 MB.
BATCH_SIZE: Final = 500
MAX_NAME_CHARS: Final = 200
#: Enough for the largest response, 20 MB, at 11 Mbit/s.
CALL_TIMEOUT_S: Final = 15.0
#: Additional callers block.
MAX_CONCURRENT_CALLS: Final = 16
#: The dead-letter reason for a message that cannot be parsed.
MALFORMED: Final = "malformed"
#: The dead-letter reason for a task whose metadata is corrupt. The scripts append details.
DAMAGED: Final = "damaged"


@attrs.frozen(kw_only=True)
class RawDelivery:
    """A delivered message that has not been parsed."""

    id: str
    message: bytes
    deliveries: int
    token: str


@attrs.frozen(kw_only=True)
class DeadLetter:
    """A message that is no longer retried.

    Args:
        id: the task's ID.
        message: the original message, with invalid UTF-8 replaced.
        reason: a failure code, followed by details if the message was malformed.
        deliveries: the number of deliveries.
        at: the Redis server's time of the last failure, in Unix seconds.
    """

    id: str
    message: str
    reason: str
    deliveries: int
    at: float


class RedisQueue(PollingQueue):
    """A ``Queue`` backed by Redis. Use it as a context manager, or call ``close``.

    Args:
        where: the Redis server.
        name: the queue's name, which is also the key that other programs push to.
        visible_s: the visibility timeout, in seconds.
        max_deliveries: the number of failed or expired deliveries after which a task becomes a dead letter.
        front: the end of the list to pop from. Use ``right`` if producers call LPUSH.
        kind: the default task kind.
        call_s: the timeout per Redis call, in seconds.
    """

    def __init__(
        self,
        where: RedisUrl,
        *,
        name: str,
        visible_s: float = VISIBLE_S,
        max_deliveries: int = MAX_DELIVERIES,
        front: str = "right",
        kind: str = DEFAULT_KIND,
        call_s: float = CALL_TIMEOUT_S,
    ) -> None:
        if not 0 < len(name) <= MAX_NAME_CHARS or "{" in name or "}" in name or not name.isprintable():
            raise ConfigurationError(
                f"invalid queue name {name[:60]!r}", hint=f"use up to {MAX_NAME_CHARS} characters, without braces"
            )
        self.name: Final = name
        self.where: Final = where
        self._visible_s: Final = visible_s
        self._front: Final = front
        self.kind: Final = kind
        self._common_args: Final = (max_deliveries, int(visible_s * 1000))
        self._keys: Final = [name, *(f"{{{name}}}:{key}" for key in redis_scripts.KEYS)]
        self._redis: Final = connect(where)
        self._calls: Final = TimeoutExecutor(self._redis, where, limit_s=call_s, at_once=MAX_CONCURRENT_CALLS)
        self._gate = Gate(f"{name} at {where.shown}", release=self._calls.close)
        self._scripts: Final[dict[str, Script]] = {}
        #: The number of tasks with corrupt metadata reported to this consumer. They have become dead letters.
        self.damaged = 0

    def check(self) -> None:
        """Raise ``QueueUnreachable`` if Redis does not respond or rejects the credentials."""
        self._run(redis_scripts.STATS)

    def _run(self, script: str, *arguments: Any) -> Any:
        if script not in self._scripts:
            self._scripts[script] = self._redis.register_script(script)
        return self._call(self._scripts[script], keys=self._keys, args=[*self._common_args, *arguments])

    def _call(self, command: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        with self._gate.call(), translate_errors(self.where):
            return self._calls.run(partial(command, *args, **kwargs))

    # Push

    def push(self, task: NewTask | str, *, task_id: TaskId | None = None) -> TaskId:
        """Add a task. After ``QueueUnreachable`` it may have been added, so retry with the same ``task_id``."""
        return self._push([(task_id or new_id(), as_task(task))])[0]

    def batch_submit(self, tasks: Iterable[NewTask | str]) -> list[TaskId]:
        ids: list[TaskId] = []
        for batch in batched(((new_id(), as_task(task)) for task in tasks), BATCH_SIZE):
            ids += self._push(batch)
        return ids

    def _push(self, tasks: Sequence[tuple[TaskId, NewTask]]) -> list[TaskId]:
        arguments: list[Any] = []
        for task_id, task in tasks:
            dedupe = ("", 0) if task.dedupe is None else (task.dedupe.key, int(task.dedupe.ttl_s * 1000))
            arguments += [task_id, encode(task), 9 - task.priority, *dedupe]
        with translate_errors(self.where):
            return [stored_id.decode() for stored_id in self._run(redis_scripts.PUSH, *arguments)]

    # Pop

    def _take(self) -> Delivery | None:
        while True:
            raw = self.take_raw(1)
            if not raw:
                return None
            try:
                task = parse_message(raw[0].message, kind=self.kind).task
            except MalformedInput as exc:
                self.bury(raw[0], f"{MALFORMED}: {exc}")
                continue
            return Delivery(
                id=raw[0].id,
                task=task,
                deliveries=raw[0].deliveries,
                visible_s=self._visible_s,
                token=raw[0].token,
            )

    def take_raw(self, limit: int) -> list[RawDelivery]:
        """Pop a batch of messages without parsing them or waiting."""
        reply = self._run(redis_scripts.POP, limit, uuid.uuid4().hex, self._front)
        with translate_errors(self.where):
            damaged, taken = reply
            if int(damaged) > 0:
                log.error("messages_damaged", queue=self.name, messages=int(damaged), reason=DAMAGED)
                self.damaged += int(damaged)
            return [
                RawDelivery(
                    id=task_id.decode(),
                    message=b"".join([message]),  # raises TypeError unless it is bytes
                    deliveries=int(deliveries),
                    token=token.decode(),
                )
                for task_id, message, deliveries, token in taken
            ]

    # Acknowledgement

    def ack(self, delivery: Delivery) -> Refusal | None:
        return self._settle(redis_scripts.ACK, delivery)

    def ack_all(self, deliveries: Iterable[Delivery | RawDelivery]) -> None:
        """Acknowledge several deliveries, ignoring any that were lost."""
        for batch in batched(deliveries, BATCH_SIZE):
            self._run(redis_scripts.ACK, *itertools.chain.from_iterable((item.id, item.token) for item in batch))

    def nack(self, delivery: Delivery, *, reason: str | None = None) -> Refusal | None:
        return self._settle(redis_scripts.NACK, delivery, reason or "")

    def nack_all(self, deliveries: Iterable[Delivery | RawDelivery]) -> None:
        """Requeue several deliveries without using up an attempt, ignoring any that were lost."""
        for batch in batched(deliveries, BATCH_SIZE):
            self._run(redis_scripts.NACK, "", *itertools.chain.from_iterable((item.id, item.token) for item in batch))

    def bury(self, delivery: Delivery | RawDelivery, reason: str) -> Refusal | None:
        """Move a task to the dead letters without retrying it."""
        log.warning("message_buried", queue=self.name, message=delivery.id, reason=reason[:300])
        return self._settle(redis_scripts.BURY, delivery, reason)

    def extend(self, delivery: Delivery) -> Refusal | None:
        return self._settle(redis_scripts.EXTEND, delivery)

    def _settle(self, script: str, delivery: Delivery | RawDelivery, *arguments: str) -> Refusal | None:
        with translate_errors(self.where):
            (settled,) = self._run(script, *arguments, delivery.id, delivery.token)
        return None if settled else lost(delivery.id)

    # Inspection and maintenance

    def stats(self) -> QueueStats:
        """Return the task counts. Messages in the inbox count as pending."""
        with translate_errors(self.where):
            arrived, fresh, retrying, in_flight, dead, done = map(int, self._run(redis_scripts.STATS))
        return QueueStats(pending=arrived + fresh + retrying, in_flight=in_flight, done=done, dead=dead)

    def dead(self, limit: int = 100) -> list[DeadLetter]:
        """Return the newest dead letters."""
        rows = self._call(self._redis.lrange, self._key("dead"), 0, limit - 1)
        return [_parse_dead_letter(row) for row in rows]

    def revive(self, limit: int = 100) -> int:
        """Requeue the oldest dead letters, and return the number requeued."""
        with translate_errors(self.where):
            return int(self._run(redis_scripts.REVIVE, limit))

    def _key(self, name: str) -> str:
        return f"{{{self.name}}}:{name}"

    def export(self) -> Iterator[bytes]:
        """Yield the pending tasks as JSON Lines. Invalid messages are skipped, and become dead letters when popped."""
        self._gate.check()
        return self._export()

    def _export(self) -> Iterator[bytes]:
        for bucket in ("fresh", "retry"):
            ids = self._call(self._redis.zrange, self._key(bucket), 0, -1)
            for page in batched(ids, BATCH_SIZE):
                messages = self._call(self._redis.hmget, self._key("tasks"), page)
                yield from _export_lines(zip(page, messages, strict=True), self.kind)
        yield from _export_lines(((None, message) for message in self._inbox()), self.kind)

    def _inbox(self) -> Sequence[bytes]:
        """Return the unprocessed messages from other programs, in delivery order."""
        with self._gate.call(), translate_errors(self.where):
            key_type: Any = self._calls.run(lambda: self._redis.type(self.name))
            messages: Any = []
            if key_type == b"list":
                messages = self._calls.run(lambda: self._redis.lrange(self.name, 0, -1))
                if self._front == "right":
                    messages.reverse()
            elif key_type == b"set":
                messages = sorted(self._calls.run(lambda: self._redis.smembers(self.name)))
            elif key_type == b"zset":
                messages = self._calls.run(lambda: self._redis.zrange(self.name, 0, -1, desc=True))
            return messages  # type: ignore[no-any-return]

    def import_(self, lines: Iterable[bytes | str]) -> int:
        count = 0
        batch: list[tuple[TaskId, NewTask]] = []
        try:
            for message in parse_lines(lines):
                batch.append((message.id or new_id(), message.task))
                count += 1
                if len(batch) == BATCH_SIZE:
                    full, batch = batch, []
                    self._push(full)
        finally:  # the lines before an invalid one are pushed too
            if batch:
                self._push(batch)
        return count


def _parse_dead_letter(row: bytes) -> DeadLetter:
    """Parse a stored dead letter. A corrupt one is returned as raw text."""
    text = row.decode(errors="replace")
    try:
        letter = json.loads(text)
        return DeadLetter(
            id=str(letter["id"]),
            message=str(letter.get("message", "")),
            reason=str(letter["reason"]),
            deliveries=int(letter["deliveries"]),
            at=float(letter["at"]),
        )
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError, OverflowError):
        return DeadLetter(id="", message=text, reason=DAMAGED, deliveries=0, at=0.0)


def _export_lines(messages: Iterable[tuple[bytes | None, bytes | None]], kind: str) -> Iterator[bytes]:
    for task_id, message in messages:
        if message is not None:  # None if the task has been removed in the meantime
            try:
                task = parse_message(message, kind=kind).task
            except MalformedInput:
                continue
            yield export_line(task_id.decode() if task_id is not None else new_id(), task)
