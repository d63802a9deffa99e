"""What a submission is made of: its tasks cut to what a door takes at once, and what is said of the new job."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from swarm.errors import MalformedInput
from swarm.model import Settle
from swarm.wire import (
    MAX_SUBMISSION_BYTES,
    MAX_TASK_BYTES,
    MAX_TASKS_PER_SUBMISSION,
    AcceptedBy,
    CrawlRules,
    NewTask,
    OnDrop,
    encode,
)

__all__ = ["chunks", "of_new_job"]

#: Room for what surrounds the tasks in a submission: job, name, brackets.
ENVELOPE_BYTES: Final = 1024


def of_new_job(
    *,
    name: str | None,
    budget_wei: int | None,
    settle: Settle | None,
    crawl: CrawlRules | None,
    on_drop: OnDrop | None,
    acceptance: AcceptedBy | None,
) -> dict[str, Any]:
    """What the submission that makes a job says of it."""
    told = {
        "name": name,
        "budget_wei": None if budget_wei is None else str(budget_wei),
        "settle": settle,
        "crawl": crawl,
        "on_drop": on_drop,
        "acceptance": acceptance,
    }
    return {key: value for key, value in told.items() if value}


def chunks(tasks: Iterable[NewTask]) -> Iterator[list[msgspec.Raw]]:
    """Cut tasks into submissions by number and length."""
    chunk: list[msgspec.Raw] = []
    chunk_bytes = ENVELOPE_BYTES
    for task in tasks:
        encoded = encode(task)
        if len(encoded) > MAX_TASK_BYTES:
            raise MalformedInput(f"the task of {task.urls[0]} has {len(encoded)} bytes; at most {MAX_TASK_BYTES} pass")
        if len(chunk) == MAX_TASKS_PER_SUBMISSION or chunk_bytes + len(encoded) + 1 > MAX_SUBMISSION_BYTES:
            yield chunk
            chunk, chunk_bytes = [], ENVELOPE_BYTES
        chunk.append(msgspec.Raw(encoded))
        chunk_bytes += len(encoded) + 1
    if chunk:
        yield chunk
