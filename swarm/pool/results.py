"""The delivery of a finished task to its future."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final

import attrs

from swarm.client import Result
from swarm.content.call_reports import decode_report
from swarm.content.manifest import UrlOutcome
from swarm.content.serialization.codec import Codec
from swarm.errors import MalformedInput, TaskError
from swarm.formatting.ids import shorten_address
from swarm.formatting.terminal import escape_line, escape_text
from swarm.model import Cid, Reason, Status
from swarm.pool.exceptions import ErrorBuilder
from swarm.pool.futures import CallFuture, assign_id, fail, force_cancel, succeed

__all__: list[str] = []

#: The ``reason`` of a ``TaskError`` for a task that completed, but whose result cannot be used.
UNREADABLE: Final = "unreadable"

_log = logging.getLogger("swarm.pool")
_functions_with_tuples: Final[set[str]] = set()


@attrs.frozen(kw_only=True)
class Function:
    """What the caller needs to know about a function to convert its values and errors.

    Attributes:
        warns_of_tuples: Its tuples become lists, and its author has not chosen that.
        is_sent: Its code travels with its calls.
    """

    name: str
    codec: Codec
    is_task: bool
    is_local: bool
    warns_of_tuples: bool
    is_sent: bool = False

    def report_changed_tuples(self) -> None:
        if self.warns_of_tuples and self.name not in _functions_with_tuples:
            _functions_with_tuples.add(self.name)
            _log.warning(
                "A tuple that %s() takes or returns arrives as a list.\n"
                "To keep tuples, use @swarm.task(keep_tuples=True).\nTo keep lists, use keep_tuples=False.",
                self.name,
            )


def deliver(
    result: Result, future: CallFuture[Any], function: Function, stream: Callable[[Cid], Iterator[bytes]]
) -> None:
    """Finish a future. ``stream`` downloads a file that the function has returned."""
    assign_id(future, result.task)
    if result.status is Status.CANCELLED:
        force_cancel(future)
    elif result.status is not Status.COMPLETED:
        fail(future, read_failure(result, function))
    else:
        try:
            value = _read_value(result, function, stream)
        except MalformedInput as exc:
            message = f"the result cannot be read: {escape_line(str(exc))}"
            fail(future, TaskError(function.name, result.task, UNREADABLE, message))
        else:
            succeed(future, value)


def read_failure(result: Result, function: Function) -> TaskError:
    """Return the error of a failed call, and print the output that came with it."""
    report = decode_report(result.report, is_local=function.is_local)
    builder = ErrorBuilder(
        function=function.name, codec=function.codec, is_task=function.is_task, is_local=function.is_local
    )
    error = builder.build(result, report)
    if result.reason == Reason.SETUP_FAILED and report.output:
        error.add_note(report.output if function.is_local else escape_text(report.output))
    else:
        _print_output(report.output, result.worker)
    if not (function.is_local or function.is_sent or report.output):
        error.add_note(f"Its worker's log has any output. To find the worker, run: swarm show {error.task}")
    return error


def _read_value(result: Result, function: Function, stream: Callable[[Cid], Iterator[bytes]]) -> object:
    if result.raw_record is None or result.manifest is None:
        raise MalformedInput(result.problem or "it is not a single record")
    outcome = result.manifest.outcomes[0]
    _print_output(outcome.output, result.manifest.worker)
    if outcome.has_changed_tuples:
        function.report_changed_tuples()
    return function.codec.decode_result(result.raw_record, partial(_open_file, outcome, stream))


def _open_file(
    outcome: UrlOutcome, stream: Callable[[Cid], Iterator[bytes]], index: int
) -> tuple[int, Callable[[], Iterator[bytes]]]:
    ref = outcome.attachments[index]
    return ref.size_bytes, partial(stream, ref.cid)


def _print_output(output: str, worker: str | None) -> None:
    if not output:
        return
    label = escape_line(shorten_address(worker)) if worker else "worker"
    with suppress(OSError, ValueError, AttributeError):  # the stream is closed
        sys.stderr.write("".join(f"[{label}] {escape_text(line)}\n" for line in output.splitlines()))
