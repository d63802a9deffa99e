"""The routes by which a function's calls reach workers, and their results return. See also ``sent_code``."""

from __future__ import annotations

import sys
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, ClassVar, Final, Self

import attrs

from swarm.apps.functions.definitions import Definition
from swarm.apps.functions.pool.exceptions import ErrorBuilder
from swarm.apps.functions.pool.futures import CallFuture, assign_id, fail, force_cancel, succeed
from swarm.apps.functions.pool.gaps import build_gap_error, build_hidden_error
from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.functions.pool.unread import note_failure
from swarm.apps.functions.stamps import Stamps
from swarm.client.results import Result, split_group
from swarm.content.call_reports import GAP, Report, Undone, decode_report
from swarm.content.calls import LOCAL_KIND, LocalCall, SentCode, name_kind
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.serialization.classes import find_classes
from swarm.content.serialization.codec import Codec, Encoded, Encoding
from swarm.errors import ConfigurationError, GapError, MalformedInput, TaskError
from swarm.model import REPLACED, Cid, Reason, RefusalCode, Status, TaskId
from swarm.system.text import shell
from swarm.system.text.ids import shorten_address
from swarm.system.text.terminal import escape_line, escape_text

#: The ``reason`` of a ``TaskError`` for a task that completed, but whose result cannot be used.
UNREADABLE: Final = "unreadable"
#: A paid function is stopped once this many of its calls have returned with a gap.
MAX_PAID_GAPS: Final = 3

_TIMEOUT_WARNING: Final = (
    "%s() raised TimeoutError, which looks like a timeout of result().\n"
    "If you poll with `except TimeoutError`, catch swarm.TaskError first."
)
_DIRECTORY_WARNING: Final = (
    "%s() changed the working directory, which is restored after each call.\n"
    "To keep it, change it in Pool(initializer=...). Otherwise, use contextlib.chdir."
)


@attrs.frozen(kw_only=True)
class Route:
    """How one function is named, and how its values and errors are converted. The defaults suit other machines."""

    #: The ``attempts`` of a function without a decorator. On other machines, a call must survive the loss of a worker.
    plain_attempts: ClassVar[int | None] = None
    #: The failures that break the whole pool.
    fatal_reasons: ClassVar[tuple[Reason, ...]] = ()
    #: Workers offer the function by kind and version, and know only its annotated classes.
    is_offered: ClassVar[bool] = False
    #: See ``Call``.
    confirms_errors: ClassVar[bool] = False

    name: str
    kind: str = attrs.field(default=attrs.Factory(lambda route: name_kind(route.name), takes_self=True))
    is_task: bool
    codec: Codec = attrs.field(factory=Codec)
    local: LocalCall | None = None
    code: SentCode | None = None
    #: The labels that workers need beside those of the pool.
    labels: tuple[str, ...] = ()
    #: See ``Call``.
    max_per_worker: int | None = None
    relays_output: bool = False
    accepts_gaps: bool = False
    is_paid: bool = False
    #: The errors of the paid calls that have returned with a gap. Later versions of the route share the list.
    gap_errors: list[GapError] = attrs.field(factory=list, eq=False)
    #: The modules or globals that workers compare with their own.
    stamps: Stamps | ContentRef | None = None

    @classmethod
    def for_function(cls, definition: Definition, **fields: Any) -> Self:
        classes = find_classes(definition.function, with_module=not (cls.is_offered and definition.is_task))
        codec = Codec(classes=classes, keeps_tuples=definition.keeps_tuples)
        return cls(name=definition.name, is_task=definition.is_task, codec=codec, **fields)

    def get_attempts(self, definition: Definition) -> int | None:
        return definition.attempts if self.is_task else self.plain_attempts

    def encode_arguments(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Encoded:
        return self.codec.encode_arguments(self.name, args, kwargs, Encoding.JSON_IF_SMALL)

    def refresh(self) -> Self:
        """Return the route that a call takes if it is sent now."""
        return self

    @property
    def is_stopped(self) -> bool:
        """True if the function has had so many gaps that its remaining calls must not run."""
        return len(self.gap_errors) >= MAX_PAID_GAPS

    @property
    def is_outdated(self) -> bool:
        """True if a call that was sent on this route may have to be repeated on the current one."""
        return self.refresh() is not self

    def refuse(self, future: CallFuture[Any]) -> None:
        """Fail a call of a function that has been stopped."""
        first = self.gap_errors[0]
        error = GapError(f"{first}\nThis call did not run, because earlier paid calls have had gaps.", hint=first.hint)
        fail(future, note_failure(error, self.name, future.submitted_ns))

    def review(self, _result: Result, /) -> bool:
        """Inspect a finished call, and return whether it should be repeated instead of delivered."""
        return False

    def deliver(self, result: Result, future: CallFuture[Any], stream: Callable[[Cid], Iterator[bytes]]) -> None:
        """Finish a future. ``stream`` downloads a file that the function has returned."""
        assign_id(future, result.task)
        if result.status is Status.CANCELLED:
            force_cancel(future)
            return
        error = value = None
        if result.status is not Status.COMPLETED:
            error = self.read_failure(result)
        else:
            try:
                value = self._read_value(result, stream)
            except MalformedInput as exc:
                message = f"the result cannot be read: {escape_line(str(exc))}"
                error = TaskError(self.name, result.task, UNREADABLE, message)
        if not self.accepts_gaps and (gap := self.find_gap_error(result)):
            gap.__cause__ = error
            if self.is_paid and (result.status is Status.COMPLETED or result.reason == GAP):
                self.gap_errors.append(gap)
            fail(future, note_failure(gap, self.name, future.submitted_ns))
        elif error is not None:
            fail(future, error)
        else:
            succeed(future, value)

    def read_group(
        self, result: Result, create_future: Callable[[], CallFuture[Any]], stream: Callable[[Cid], Iterator[bytes]]
    ) -> list[object]:
        """Return the outcome of each call that a group has finished: its value, or else a future with its error."""
        assert result.group is not None and result.manifest is not None  # noqa: S101, PT018 -- the caller has checked
        _print_output(result.group.output, result.manifest.worker)
        outcomes: list[object] = []
        for first, records in split_group(result):
            if (values := self._read_plain_values(first, records)) is not None:
                outcomes += values
                continue
            for record in records or [b""]:
                outcomes.append(future := create_future())
                self.deliver(attrs.evolve(first, raw_record=record), future, stream)
        return outcomes

    def _read_plain_values(self, first: Result, records: Sequence[bytes]) -> list[object] | None:
        """Return the values of a span, unless its calls have errors, files or anything to warn of."""
        if first.manifest is None or first.manifest.outcomes[0].attachments or first.manifest.outcomes[0].undone:
            return None
        if not self.accepts_gaps and self.find_gap_error(first):
            return None
        with suppress(MalformedInput):
            return list(map(self.codec.decode_result, records))
        return None

    def read_failure(self, result: Result) -> TaskError:
        """Return the error of a failed call, and print the output that came with it."""
        return self._build_error(result, decode_report(result.report), escapes_text=True)

    def describe_no_worker(self, _definition: Definition, _labels: Sequence[str], _unmet: TaskId | None) -> str | None:
        """Say how to start a worker. The last argument is a task whose version or labels some worker lacks."""

    def check_refusals(self, _codes: Container[str], _message: str, /) -> None:
        """Raise ``ConfigurationError`` if a call that workers refuse for these reasons will never run."""

    def find_gap_error(self, result: Result) -> GapError | None:
        outcomes = () if result.manifest is None else result.manifest.outcomes
        stored = [difference for one in outcomes for difference in one.differences]  # workers up to 0.7.0 ran the call
        report = decode_report(result.report)
        if differences := report.differences or stored:
            return build_gap_error(*self._describe_stamps(result), differences)
        if any(Undone.FILE in one.undone for one in outcomes) or (
            result.reason == GAP and Undone.FILE in report.undone
        ):
            cause = f"{self.name}() returned the name of a temporary file, which its worker deletes."
            return build_gap_error("Return swarm.File(path) instead of the path.", cause)
        return build_hidden_error(self.name, [report.environment, *(one.environment for one in outcomes)])

    def _describe_stamps(self, result: Result) -> tuple[str, str]:
        """Return the remedy and the heading for the stamps that differ on a worker."""
        worker = escape_line(shorten_address(result.worker or ""))
        return "Update the worker, and restart it.", f"Worker {worker} would run {self.name}() with:"

    def _build_error(self, result: Result, report: Report, *, escapes_text: bool) -> TaskError:
        builder = ErrorBuilder(function=self.name, codec=self.codec, is_task=self.is_task, escapes_text=escapes_text)
        error = builder.build(result, report)
        self._report_undone(report.undone)
        if self.is_task and isinstance(error, TimeoutError):
            _warn_once(_TIMEOUT_WARNING, self.name)
        if result.reason == Reason.SETUP_FAILED and report.output:
            error.add_note(escape_text(report.output) if escapes_text else report.output)
        else:
            _print_output(report.output, result.worker)
        return error

    def _read_value(self, result: Result, stream: Callable[[Cid], Iterator[bytes]]) -> object:
        if result.reason == REPLACED:
            raise MalformedInput("its pool has sent the call again, so use pool.attach() with its job")
        if result.raw_record is None or result.manifest is None or result.group is not None:
            raise MalformedInput(result.problem or "it is not a single record")
        outcome = result.manifest.outcomes[0]
        _print_output(outcome.output, result.manifest.worker)
        self._report_undone(outcome.undone)
        return self.codec.decode_result(result.raw_record, partial(_open_file, outcome, stream))

    def _report_undone(self, effects: Sequence[str]) -> None:
        if self.is_task and Undone.DIRECTORY in effects:
            _warn_once(_DIRECTORY_WARNING, self.name)


@attrs.frozen(kw_only=True)
class LocalRoute(Route):
    """The route to this program's own processes. Their worker is offline only after the machine has slept."""

    plain_attempts = 1
    fatal_reasons = (Reason.SETUP_FAILED,)
    kind: str = LOCAL_KIND

    def read_failure(self, result: Result) -> TaskError:
        return self._build_error(result, decode_report(result.report, is_local=True), escapes_text=False)

    def check_refusals(self, codes: Container[str], message: str) -> None:
        if RefusalCode.WORKER_TOO_SMALL in codes:
            hint = "reserve less; a local pool has as many cores as max_workers says"
            raise ConfigurationError(f"{self.name}() cannot run here: {message}", hint=hint)


@attrs.frozen(kw_only=True)
class InstalledRoute(Route):
    """The route to workers that offer the function with ``--tasks``."""

    is_offered = True

    def read_failure(self, result: Result) -> TaskError:
        error = super().read_failure(result)
        if not decode_report(result.report).output:
            error.add_note(f"Its worker's log has any output. To find the worker, run: swarm show {error.task}")
        return error

    def describe_no_worker(self, definition: Definition, labels: Sequence[str], unmet: TaskId | None) -> str:
        command = format_worker_command(f"--tasks {shell.quote(definition.target)}", labels)
        if unmet is None:
            return f"No worker has {self.name}(), so its calls are waiting. To start one, run:\n  {command}"
        return (
            f"No worker can run version {definition.version} of {self.name}(), so its calls are waiting.\n"
            f"To see what each worker lacks, run:\n  swarm why {unmet}\n"
            f"To start one that can, give it the same source file, and run:\n  {command}"
        )


def format_worker_command(options: str, labels: Sequence[str]) -> str:
    return f"swarm-worker LINK {options}" + "".join(f" --label {shell.quote(label)}" for label in labels)


@cache
def _warn_once(message: str, function: str) -> None:
    POOL_LOG.warning(message, function)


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
