"""How messages, lists and rows refer to each family of tasks: pages, function calls and other tasks without URLs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from swarm.content.call_text import format_call
from swarm.content.calls import CODE_KIND, NUMBER_KEY, is_call, name_function
from swarm.model import Reason, Status
from swarm.stored_text import split_exception, split_traceback
from swarm.system.text.ids import shorten_id
from swarm.wire import NewTask, TaskView


class TaskNaming:
    """The naming of tasks that have no URL and call no function. The other families override it."""

    #: The heading of a column of such names.
    heading = "name"

    def name_result(self, task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> str:
        return f"task {shorten_id(task)}"

    def name_task(self, task: TaskView) -> str:
        return f"{task.kind} ({self.name_result(task.id, task.urls, task.meta)})"

    def name_new_task(self, task: NewTask) -> str:
        return name_any_task(task.kind, task.spec)

    def name_failure(self, reason: str, detail: str | None) -> str:
        return reason

    def describe_subject(self, task: TaskView) -> tuple[str, str]:
        """Return the label and the text of the line that says what a task works on."""
        return self.heading, self.name_task(task)

    def identify_row(self, task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> dict[str, Any]:
        """Return the fields that say which task a row belongs to."""
        return {"_task": task, "_meta": meta} if meta else {"_task": task}


class _PageNaming(TaskNaming):
    heading = "url"

    def name_result(self, task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> str:
        return urls[0]

    def name_task(self, task: TaskView) -> str:
        return task.urls[0]

    def name_new_task(self, task: NewTask) -> str:
        return f"the task for {task.urls[0]}"

    def describe_subject(self, task: TaskView) -> tuple[str, str]:
        return "urls", " ".join(task.urls)

    def identify_row(self, task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> dict[str, Any]:
        return {"_url": urls[0], **super().identify_row(task, urls, meta)}


class _CallNaming(TaskNaming):
    """The naming of calls. Only those that a pool submits have a number."""

    heading = "call"

    def name_result(self, task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> str:
        number = read_call_number(urls, meta)
        return super().name_result(task, urls, meta) if number is None else f"call {number}"

    def name_task(self, task: TaskView) -> str:
        return format_call(task.spec) or super().name_task(task)

    def name_failure(self, reason: str, detail: str | None) -> str:
        return read_error(reason, detail)[0]

    def identify_row(self, task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> dict[str, Any]:
        number = read_call_number(urls, meta)
        return super().identify_row(task, urls, meta) if number is None else {NUMBER_KEY: number, "_task": task}


_PAGE: Final = _PageNaming()
_CALL: Final = _CallNaming()
_PLUGIN: Final = TaskNaming()


def get_naming(urls: Sequence[str], meta: Mapping[str, Any], kind: str = "") -> TaskNaming:
    """Return the naming of a task's family. A result does not say which kind its task has."""
    if urls:
        return _PAGE
    if is_call(kind, has_urls=False) or read_call_number(urls, meta) is not None:
        return _CALL
    return _PLUGIN


def read_call_number(urls: Sequence[str], meta: Mapping[str, Any]) -> int | None:
    """Return the number of a function call, or None for any other task."""
    number = meta.get(NUMBER_KEY)
    return number if not urls and len(meta) == 1 and type(number) is int else None


def name_result(task: str, urls: Sequence[str], meta: Mapping[str, Any]) -> str:
    """Name a task whose kind is not known, as in ``call 3`` or ``task 7f3a9c1e``."""
    return get_naming(urls, meta).name_result(task, urls, meta)


def name_task(task: TaskView) -> str:
    """Name a task, as in ``fit(3, k=2)`` or ``noop (task 7f3a9c1e)``."""
    return get_naming(task.urls, task.meta, task.kind).name_task(task)


def name_any_task(kind: str, spec: Mapping[str, Any]) -> str:
    """Name a task by its kind, or by its function if it brings its code."""
    if kind == CODE_KIND:
        return f"a call of {name_function(kind, spec)}"
    return f"a task of kind {kind}"


def is_call_task(task: TaskView) -> bool:
    return is_call(task.kind, has_urls=bool(task.urls))


def read_error(reason: str | None, detail: str | None) -> tuple[str, str]:
    """Return the exception and the message of a failure. Without an exception, the reason takes its place."""
    exception, message, _ = split_exception(detail or "")
    if reason == Reason.EXECUTOR_ERROR and exception:
        return exception, message
    return reason or Status.FAILED.value, split_traceback(detail or "")[0]


def measure_elapsed_s(task: TaskView, now: float) -> float | None:
    """Return the time from a task's latest grant until its result or failure, or until now if it is running."""
    if task.granted_at is None or task.status not in (Status.ACTIVE, Status.COMPLETED, Status.FAILED):
        return None
    if task.status == Status.ACTIVE:
        return max(0.0, now - task.granted_at)
    if task.finished_at is None or task.reason == Reason.EXPIRED:
        return None
    return task.finished_at - task.granted_at
