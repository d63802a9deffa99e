"""The worker, which claims, executes, uploads and reports tasks. Start reading at ``run.py``.

It may import ``client``, ``peer`` and ``executors``, and knows applications only through ``application.py``.

``Worker`` embeds one in your own program. It is imported lazily to keep ``--help`` fast.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from swarm.worker.embed import Worker

__all__ = ["Worker"]


def __getattr__(name: str) -> Any:
    if name == "Worker":
        from swarm.worker.embed import Worker

        return Worker
    raise AttributeError(name)
