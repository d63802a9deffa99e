"""A task queue interface with in-memory, Redis and root backends.

It may import ``client`` and ``worker``.

    with open_queue("redis://127.0.0.1:6379/0?queue=pages") as queue:
        queue.push("https://example.com/")
        while (delivery := queue.pop(wait_s=5)) is not None:
            print(delivery.task.urls)
            queue.ack(delivery)

Delivery is at least once: a task that is neither acknowledged nor extended in time is delivered again, to any consumer.

Queues are synchronous and thread-safe, like the clients they use and most programs that feed a swarm. From async code,
use ``trio.to_thread.run_sync`` or ``asyncio.to_thread``. ``close`` interrupts any thread that is waiting in ``pop``.
"""

from swarm.errors import QueueClosed, QueueUnreachable
from swarm.queue.open import open_queue
from swarm.queue.port import Delivery, Queue, QueueStats

__all__ = ["Delivery", "Queue", "QueueClosed", "QueueStats", "QueueUnreachable", "open_queue"]
