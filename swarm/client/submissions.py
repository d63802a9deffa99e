"""Helpers that build submission requests within the API's size limits."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from swarm.content.task_names import get_naming
from swarm.content.url_keys import find_url_key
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
    RequestOptions,
    encode,
)
from swarm.wire.base import CONTINUES_HEADER, ENDS_HEADER

#: Space reserved for the rest of the request: the job ID, the name and JSON syntax.
ENVELOPE_BYTES: Final = 1024


def new_job_fields(
    *,
    name: str | None,
    budget_wei: int | None,
    settle: Settle | None,
    crawl: CrawlRules | None,
    on_drop: OnDrop | None,
    acceptance: AcceptedBy | None,
) -> dict[str, Any]:
    """Return the job-level fields of the submission that creates a job."""
    fields = {
        "name": name,
        "budget_wei": None if budget_wei is None else str(budget_wei),
        "settle": settle,
        "crawl": crawl,
        "on_drop": on_drop,
        "acceptance": acceptance,
    }
    return {key: value for key, value in fields.items() if value}


def common_fields(*, request: RequestOptions | None, trusted_only: bool, trust_all_workers: bool) -> dict[str, Any]:
    """Return the fields that every submission of a job repeats. Idempotency keys depend on their encoding."""
    fields = {"request": request, "trusted_only": trusted_only, "trust_all_workers": trust_all_workers}
    return {key: value for key, value in fields.items() if value}


class _EncodedTask(msgspec.Struct, frozen=True):
    urls: tuple[str, ...] = ()
    request: dict[str, Any] | None = None


def may_have_credentials(chunk: Iterable[msgspec.Raw]) -> bool:
    """Return whether any of these tasks has request options, or a key in a URL."""
    tasks = (msgspec.json.decode(task, type=_EncodedTask) for task in chunk)
    return any(task.request is not None or any(map(find_url_key, task.urls)) for task in tasks)


def chunks(tasks: Iterable[NewTask]) -> Iterator[list[msgspec.Raw]]:
    """Split tasks into chunks that respect a submission's count and size limits."""
    for chunk, _ in split_tasks(tasks):
        yield chunk


def split_tasks(tasks: Iterable[NewTask]) -> Iterator[tuple[list[msgspec.Raw], bool]]:
    """Yield each chunk, and whether another one follows."""
    chunk: list[msgspec.Raw] = []
    chunk_bytes = ENVELOPE_BYTES
    for task in tasks:
        encoded = encode(task)
        size_bytes = len(encoded if task.request is None else encode(msgspec.structs.replace(task, request=None)))
        if size_bytes > MAX_TASK_BYTES:
            subject = get_naming(task.urls, task.meta, task.kind).name_new_task(task)
            raise MalformedInput(f"{subject} is {size_bytes} bytes; the limit is {MAX_TASK_BYTES}")
        if len(chunk) == MAX_TASKS_PER_SUBMISSION or chunk_bytes + len(encoded) + 1 > MAX_SUBMISSION_BYTES:
            yield chunk, True
            chunk, chunk_bytes = [], ENVELOPE_BYTES
        chunk.append(msgspec.Raw(encoded))
        chunk_bytes += len(encoded) + 1
    if chunk:
        yield chunk, False


def build_headers(token: str, number: int, body: bytes, *, has_more: bool) -> dict[str, str]:
    """Return the headers of a submission's request, which make retries safe and tell whether it is the last."""
    headers = {"Idempotency-Key": hashlib.sha256(b"%s/%d/%s" % (token.encode(), number, body)).hexdigest()}
    if has_more or number > 0:
        headers[CONTINUES_HEADER if has_more else ENDS_HEADER] = hashlib.sha256(token.encode()).hexdigest()
    return headers
