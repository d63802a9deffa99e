"""Selection of a queue backend by location: ``memory:``, a Redis URL or a root's URL."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarm.errors import ConfigurationError
from swarm.queue.memory import MemoryQueue
from swarm.queue.messages import DEFAULT_KIND
from swarm.queue.port import MAX_DELIVERIES, VISIBLE_S, Queue
from swarm.queue.redis_link import read_redis_url
from swarm.system.process.settings import choice, count, duration_s, text

if TYPE_CHECKING:
    from swarm.queue.redis_link import RedisUrl
    from swarm.queue.redis_queue import RedisQueue

DEFAULT_NAME: Final = "swarm"
#: The query parameters allowed in a Redis queue URL.
QUEUE_OPTIONS: Final = ("queue", "visible", "deliveries", "front", "kind")

T = TypeVar("T")


def open_queue(
    location: str,
    *,
    key: str | None = None,
    worker: Path | None = None,
    kinds: Sequence[str] = (DEFAULT_KIND,),
) -> Queue:
    """Open the queue at a location.

    Args:
        location: ``memory:``, a root's URL or join link, or ``redis://HOST:PORT/DB?queue=NAME``. Redis URLs also accept
            the ``rediss`` and ``unix`` schemes, and the options ``visible=60s``, ``deliveries=3``, ``front=right|left``
            and ``kind=fetch``.
        key: a requester or operator key, required to push to a root.
        worker: the directory for the worker's keys, required to pop from a root. It is created if necessary.
        kinds: the task kinds to pop from a root.

    Returns:
        The queue. Use it as a context manager, or call ``close``.

    Raises:
        ConfigurationError: the location is invalid.
        QueueUnreachable: Redis did not respond. There is no fallback to another backend.
        ApiUnreachable: the root did not respond.
        ApiError: the swarm does not admit this worker.
    """
    scheme = location.partition(":")[0]
    if scheme == "memory":
        return MemoryQueue()
    if scheme in {"http", "https"}:
        from swarm.queue.api_queue import open_api_queue

        return open_api_queue(location, key=key, worker=worker, kinds=kinds)
    if scheme not in {"redis", "rediss", "unix"}:
        raise ConfigurationError(
            f"unknown queue scheme {scheme[:20]!r}", hint="use memory:, redis://HOST/DB?queue=NAME or the root's URL"
        )
    return open_redis_queue(read_redis_url(location, known=QUEUE_OPTIONS))


def open_redis_queue(where: RedisUrl) -> RedisQueue:
    """Open a Redis queue and check the connection.

    Raises:
        ConfigurationError: an option has an invalid value.
        QueueUnreachable: Redis did not respond.
    """
    from swarm.queue.redis_queue import RedisQueue

    queue = RedisQueue(
        where,
        name=option(where, "queue", text, DEFAULT_NAME),
        visible_s=option(where, "visible", duration_s, VISIBLE_S),
        max_deliveries=option(where, "deliveries", count(1, 1_000), MAX_DELIVERIES),
        front=option(where, "front", choice("right", "left"), "right"),
        kind=option(where, "kind", text, DEFAULT_KIND),
    )
    try:
        queue.check()
    except BaseException:
        queue.close()
        raise
    return queue


def option(where: RedisUrl, name: str, parse: Callable[[str], Any], default: T) -> T:
    """Parse one option of a Redis URL.

    Raises:
        ConfigurationError: the value is invalid.
    """
    value = where.options.get(name)
    if value is None:
        return default
    try:
        return parse(value)  # type: ignore[no-any-return]
    except ValueError as exc:
        raise ConfigurationError(f"{name}={value!r} in the URL of {where.shown} is not {exc}") from exc
