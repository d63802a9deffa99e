"""The delivery of calls' output to this program's streams and log handlers. See ``docs/reference/output.md``."""

from __future__ import annotations

import codecs
import contextlib
import io
import re
import sys
import threading
from typing import TYPE_CHECKING, Final, TextIO

from swarm.apps.programs.encoding.logs import emit_record
from swarm.client.results import Result
from swarm.content.call_reports import decode_report
from swarm.content.layout import MOUNT_POINT
from swarm.content.manifest import RelayedOutput
from swarm.content.transcripts import MAX_ENCODED_BYTES, MAX_OUTPUT_BYTES, Channel, Piece, Transcript, decode_transcript
from swarm.errors import MalformedInput, SwarmError
from swarm.model import JobId, Reason, Status, TaskId
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line, escape_output, is_terminal, unwrap

if TYPE_CHECKING:
    from swarm.client.client import Client

_REPEATED: Final = "a call ran again with different output, which follows"
_MARK: Final = re.compile(rb"^[0-9]{1,9}\n", re.MULTILINE)
#: All of a program's pools share its streams.
_lock: Final = threading.RLock()


class OutputRelay:
    """The writer of the output of one job's calls. Its methods report lost output on standard error."""

    def __init__(self, client: Client, job: JobId) -> None:
        self.client: Final = client
        self._job: Final = job
        self._live: Final[dict[TaskId, dict[Channel, _Writer]]] = {}
        #: The calls that have finished since the last successful poll began. The root may still have their output.
        self._finished: set[TaskId] = set()
        #: The first task of each copy. A terminal shows them like attempts of one task.
        self.originals: Final[dict[TaskId, TaskId]] = {}

    def poll(self) -> None:
        """Show the new output of running calls on the streams that are terminals."""
        if not _has_terminal():
            return
        with _lock:
            earlier = set(self._finished)
        try:
            output = self.client._take_live_output(self._job)
        except SwarmError:  # the results have all of the output
            return
        with _lock:
            for task, pieces in output.tasks.items():
                if task not in self._finished and task not in self.originals:
                    writers = self._live.setdefault(task, _create_writers())
                    for piece in pieces:
                        writers[piece.channel].show(piece)
            self._finished -= earlier

    def finish(self, result: Result, count: int = 1) -> TaskOutput:
        """Return the output of an accepted result or a final failure, in which ``count`` calls ran."""
        transcript = None
        try:
            transcript = self._download(result)
        except SwarmError as exc:
            _warn(f"the output of {result.subject} is missing or incomplete: {exc}")
        with _lock:
            original = self.originals.get(result.task, result.task)
            writers = self._live.pop(original, None)
            if original != result.task:  # it prints until its worker learns of the cancellation
                self.originals[original] = original
            if _has_terminal():
                self._finished.add(result.task)
            if transcript is None:
                return TaskOutput(Transcript(), _create_writers(), count, result.subject)
            return TaskOutput(transcript, writers or _create_writers(), count, result.subject)

    def _download(self, result: Result) -> Transcript | None:
        if (relayed := find_output(result)) is None:
            return None
        if relayed.problem:
            raise SwarmError(relayed.problem)
        if relayed.content is not None:
            data = self.client.content(relayed.content.cid, max_bytes=MAX_ENCODED_BYTES)
        else:
            data = relayed.inline + b"".join(self.client._read_output(result.task, cid) for cid in relayed.blocks)
        return decode_transcript(data) if data else None


class TaskOutput:
    """A task's output, divided among its calls.

    Attributes:
        has_relocated_path: Its standard output names a host's copy of a file. Standard error is not examined, because
            every warning there names a source file.
    """

    def __init__(self, transcript: Transcript, writers: dict[Channel, _Writer], count: int, subject: str) -> None:
        self.has_relocated_path: Final = f"/{MOUNT_POINT}/".encode() in transcript.channels.get(Channel.STDOUT, b"")
        self._writers: Final = writers
        self._subject: Final = subject
        self._last: Final = count - 1
        self._dropped_bytes: Final = transcript.dropped_bytes
        self._ranges: Final = _divide(transcript, self._last)
        continued = [one.accept(transcript.channels.get(channel, bytearray())) for channel, one in writers.items()]
        if not all(continued):
            _warn(_REPEATED)

    def write(self, index: int) -> None:
        """Write a call's output, except what a terminal has already shown."""
        with _lock:
            for channel, start, end in self._ranges.pop(index, ()):
                self._writers[channel].write(start, end)
            if index == self._last and self._dropped_bytes:
                _warn(
                    f"the last {self._dropped_bytes:,} bytes of the output of {self._subject} were dropped; "
                    f"the limit is {format_bytes(MAX_OUTPUT_BYTES)} per call"
                )


class _Writer:
    """One channel of one task."""

    def __init__(self, channel: Channel) -> None:
        self._channel: Final = channel
        self._data = bytearray()
        #: The sizes of what was written while the call ran, and of what has been written since it finished.
        self._shown_bytes = 0
        self._written_bytes = 0
        self._last_end = -1

    def show(self, piece: Piece) -> None:
        """Write live output to a terminal. After a gap, the rest waits for the result."""
        if piece.offset > min(len(self._data), MAX_OUTPUT_BYTES):
            return
        if self._channel is not Channel.LOG and not is_terminal(self._stream):
            return
        known = self._data[piece.offset : piece.offset + len(piece.data)]
        if not piece.data.startswith(known):
            _warn(_REPEATED)
            del self._data[piece.offset :]
            self._shown_bytes = 0
        self._data[piece.offset : piece.offset + len(piece.data)] = piece.data
        if self._channel is Channel.LOG:
            self._shown_bytes = self._emit(self._shown_bytes, len(self._data), is_live=True)
        else:
            self._shown_bytes = self._print(self._shown_bytes, len(self._data), is_last=False)

    def accept(self, data: bytearray) -> bool:
        """Take the accepted attempt's output, and return whether it continues what was shown."""
        is_continued = data.startswith(self._data[: self._shown_bytes])
        self._data = data
        if not is_continued:
            self._shown_bytes = 0
        return is_continued

    def write(self, start: int, end: int) -> None:
        if start != self._last_end:
            self._written_bytes = start if self._channel is Channel.LOG else max(start, self._shown_bytes)
        self._last_end = end
        if end <= self._written_bytes:
            return
        if self._channel is Channel.LOG:
            self._written_bytes = self._emit(self._written_bytes, end, is_live=False)
        else:
            self._written_bytes = self._print(self._written_bytes, end, is_last=end >= len(self._data))

    @property
    def _stream(self) -> TextIO | None:
        return unwrap(sys.stdout if self._channel is Channel.STDOUT else sys.stderr)

    def _print(self, start: int, end: int, *, is_last: bool) -> int:
        """Write a range, and return the offset that was reached. Half a character waits for its other half."""
        if (stream := self._stream) is None:
            return end
        data = self._data[start:end]
        try:
            if isinstance(stream, io.TextIOWrapper) and not is_terminal(stream):
                stream.flush()
                stream.buffer.write(data)
            else:
                text, size_bytes = codecs.utf_8_decode(data, "backslashreplace", is_last)
                end = start + size_bytes
                stream.write(escape_output(text) if is_terminal(stream) else text)
            if hasattr(stream, "flush"):  # print() needs only write()
                stream.flush()
        except BrokenPipeError:  # a reader such as head wants no more
            pass
        except (OSError, ValueError) as exc:
            _warn(f"cannot write a call's output: {exc}")
        return end

    def _emit(self, start: int, end: int, *, is_live: bool) -> int:
        """Emit the whole records in a range, and return the offset that was reached."""

        def selects(is_on_terminal: bool) -> bool:
            return start >= self._shown_bytes if is_on_terminal else not is_live

        errors: set[str] = set()
        while (newline := self._data.find(b"\n", start, end)) >= 0:
            try:
                if not _MARK.match(self._data, start):
                    emit_record(bytes(self._data[start:newline]), selects)
            except Exception as exc:  # noqa: BLE001 -- the program's filters and handlers must not stop the pool
                errors.add(str(exc))
            start = newline + 1
        if errors and not is_live:
            _warn(f"some of a call's log records were lost: {min(errors)}")
        return start


def _create_writers() -> dict[Channel, _Writer]:
    return {channel: _Writer(channel) for channel in Channel}


def _divide(transcript: Transcript, last: int) -> dict[int, list[tuple[Channel, int, int]]]:
    """Return the ranges of each call's output, in order. Whatever follows the final mark belongs to the last call."""
    calls: dict[int, list[tuple[Channel, int, int]]] = {}
    ranges: list[tuple[Channel, int, int]] = []
    reached = dict.fromkeys(Channel, 0)
    for channel, end in transcript.iter_runs():
        if channel is Channel.LOG:
            for mark in _MARK.finditer(transcript.channels.get(channel, b""), reached[channel], end):
                ranges.append((channel, reached[channel], mark.start()))
                calls.setdefault(min(int(mark[0]), last), []).extend(ranges)
                ranges.clear()
                reached[channel] = mark.end()
        if end > reached[channel]:
            ranges.append((channel, reached[channel], end))
            reached[channel] = end
    calls.setdefault(last, []).extend(ranges)
    return calls


def find_output(result: Result) -> RelayedOutput | None:
    """Return a finished call's output, or None if it has none. Raise ``SwarmError`` if that is unknown."""
    if result.status is Status.CANCELLED or result.reason == Reason.DISPUTED:
        return None
    if result.status is not Status.COMPLETED:
        if (relayed := decode_report(result.report).relayed) is None:
            raise SwarmError(f"no worker reported it ({result.reason})")
        return relayed
    if result.manifest is None or not result.manifest.outcomes:
        raise MalformedInput(result.problem or "the result cannot be read")
    return result.manifest.outcomes[0].relayed


def _has_terminal() -> bool:
    return is_terminal(sys.stdout) or is_terminal(sys.stderr)


def _warn(message: str) -> None:
    with _lock, contextlib.suppress(OSError, ValueError, AttributeError):  # the stream is closed
        sys.stderr.write(f"swarm: {escape_line(message)}\n")
