"""The names by which messages and lists refer to tasks. A task's name is its URL, if it has one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from swarm.content.calls import NUMBER_KEY, is_call
from swarm.formatting.ids import shorten_id
from swarm.wire import TaskView

__all__: list[str] = []


def read_call_number(urls: Sequence[str], meta: Mapping[str, Any]) -> int | None:
    """Return the number of a function call, or None for any other task."""
    number = meta.get(NUMBER_KEY)
    return number if not urls and len(meta) == 1 and type(number) is int else None


def name_result(task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> str:
    """Name a task whose kind is not known, as in ``call 3`` or ``task 7f3a9c1e``."""
    if urls:
        return urls[0]
    number = read_call_number(urls, meta)
    return f"task {shorten_id(task)}" if number is None else f"call {number}"


def name_task(task: TaskView) -> str:
    """Name a task, as in ``words.count_words (call 3)`` or ``noop (task 7f3a9c1e)``."""
    name = name_result(task.id, task.urls, task.meta)
    if is_call(task.kind, has_urls=bool(task.urls)):
        return f"{task.spec.get('function', task.kind)} ({name})"
    return name if task.urls else f"{task.kind} ({name})"
