"""The report of a failed call: its exception and the end of its output. The root stores it as opaque JSON text."""

from __future__ import annotations

import contextlib
import enum
import os
import tempfile
from typing import Final

import msgspec

from swarm.content.environment import EnvironmentReport
from swarm.content.manifest import RelayedOutput
from swarm.wire import MAX_REPORT_BYTES

#: The limit on a chain of causes, which may also be circular.
MAX_DEPTH: Final = 5
#: The failure reason for an input that does not fit on a worker.
INPUT_TOO_LARGE: Final = "input_too_large"
#: The failure reason for a call that another worker may complete, because this one lacked disk space or the like.
WORKER_FAULT: Final = "worker_fault"
#: The failure reason for a call whose worker has discarded its value (``Call.rejects_gaps``).
GAP: Final = "gap"


class Undone(enum.StrEnum):
    """An effect of a call that its worker undoes."""

    #: It changed the working directory.
    DIRECTORY = "directory"
    #: Its result names a temporary file.
    FILE = "file"


class Raised(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An exception, as far as another process can rebuild it."""

    #: The module and the qualified name of its class, then of each base class.
    classes: tuple[tuple[str, str], ...]
    message: str
    #: Its arguments and attributes, which are encoded like the arguments of a call.
    state: bytes = b""
    #: The names of all of its attributes, including those that are not in ``state``.
    attributes: tuple[str, ...] = ()
    #: Some of its arguments were replaced with an ellipsis.
    lacks_arguments: bool = False
    #: The lines of its traceback, outermost first.
    frames: tuple[str, ...] = ()
    #: Its cause, or else its context, which the caller would replace when it raises the exception.
    cause: Raised | None = None
    #: The exceptions of a group.
    members: tuple[Raised, ...] = ()
    #: Its state, causes and members were left out, and its message was cut.
    is_shortened: bool = False

    def describe_causes(self) -> list[str]:
        """Return the class and the message of each cause, the most direct one first."""
        lines = []
        cause = self.cause
        while cause is not None:
            name = cause.classes[0][1] if cause.classes else BaseException.__name__
            lines.append(f"{name}: {cause.message}" if cause.message else name)
            cause = cause.cause
        return lines


class Report(msgspec.Struct, frozen=True, omit_defaults=True):
    error: Raised | None = None
    output: str = ""
    #: A file with the whole report, which a local worker writes if it had to shorten this one.
    path: str | None = None
    #: The modules, packages or globals that differ between the call's worker and its caller.
    differences: tuple[str, ...] = ()
    undone: tuple[str, ...] = ()
    environment: EnvironmentReport | None = None
    #: Set for every call with ``relays_output``, even if it has printed nothing.
    relayed: RelayedOutput | None = None


def encode_report(
    error: Raised | None,
    output: str,
    *,
    directory: str | None = None,
    differences: tuple[str, ...] = (),
    undone: tuple[str, ...] = (),
    environment: EnvironmentReport | None = None,
    relayed: RelayedOutput | None = None,
) -> str:
    """Return a report that fits ``MAX_REPORT_BYTES``, or an empty string if there is nothing to report.

    If it has to be shortened, all of it is written to a file in ``directory``, which a local pool provides.
    """
    if not (error or output or differences or environment or relayed):
        return ""
    whole = msgspec.json.encode(Report(error, output, None, differences, undone, environment, relayed))
    if len(whole) <= MAX_REPORT_BYTES:
        return whole.decode()
    path = None
    if directory is not None:
        with contextlib.suppress(OSError), tempfile.NamedTemporaryFile(dir=directory, delete=False) as file:
            file.write(whole)
            path = file.name
    if error is not None:
        error = Raised(
            classes=error.classes,
            message=error.message[:2000],
            attributes=error.attributes,
            frames=error.frames[-10:],
            is_shortened=True,
        )
    shorter = (
        msgspec.json.encode(Report(error, end, path, differences, undone, environment, relayed))
        for end in (output, output[-1000:])
    )
    return next((data.decode() for data in shorter if len(data) <= MAX_REPORT_BYTES), "")


def decode_report(text: str | None, *, is_local: bool = False) -> Report:
    """Parse a worker's report. One that is missing or invalid is empty, because the task's detail remains."""
    try:
        report = msgspec.json.decode(text or "{}", type=Report)
    except (msgspec.DecodeError, RecursionError):
        return Report()
    if is_local and report.path is not None:
        with contextlib.suppress(OSError), open(report.path, encoding="utf-8") as file:  # its pool may have closed
            os.unlink(report.path)
            return decode_report(file.read())
    return report if report.error is None or _is_shallow(report.error, MAX_DEPTH) else Report()


def _is_shallow(error: Raised, depth: int) -> bool:
    links = [*filter(None, [error.cause]), *error.members]
    return not links or (depth > 0 and all(_is_shallow(link, depth - 1) for link in links))
