"""The reading of queue exports for ``swarm-root queue``."""

from __future__ import annotations

import codecs
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import BinaryIO, Final

import msgspec

from rendezvous.ledger.transfer.format import TEMPORARY_OMISSIONS, JobState, describe_import_pause
from swarm.errors import ConfigurationError
from swarm.model import TERMINAL, JobId, Status
from swarm.system.text.counts import number_of

_CHUNK_BYTES: Final = 64 * 1024


class _State(msgspec.Struct):
    job: JobState
    is_main: bool = True
    lost_blocks: int = 0
    ends_export: bool = False


class _Line(msgspec.Struct):
    job: JobId
    status: str = Status.PENDING
    reward_wei: str = "0"
    state: _State | None = None

    @property
    def is_unfinished(self) -> bool:
        """Whether the task is unfinished, or its job can still add tasks."""
        if self.state is None or self.status not in TERMINAL:
            return True
        job = self.state.job
        return bool(job.settings.is_open) or (job.crawl is not None and job.crawl.asked_to is not None)


def split_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the lines of a stream, each with a line feed."""
    pending: list[bytes] = []
    for chunk in chunks:
        pending.append(chunk)
        if b"\n" in chunk or b"\r" in chunk:  # splitting a long line after every chunk would take quadratic time
            *lines, rest = b"".join(pending).splitlines(keepends=True)
            pending = [rest]
            yield from (line.rstrip(b"\r\n") + b"\n" for line in lines)
    yield from (line + b"\n" for line in b"".join(pending).splitlines())


def read_lines(file: BinaryIO) -> Iterator[bytes]:
    """Yield a file's lines in UTF-8. PowerShell redirects output as UTF-16."""
    start = file.read(len(codecs.BOM_UTF8)).removeprefix(codecs.BOM_UTF8)
    chunks: Iterable[bytes] = chain([start], iter(lambda: file.read(_CHUNK_BYTES), b""))
    if start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        chunks = (text.encode() for text in codecs.iterdecode(chunks, "utf-16"))
    try:
        yield from split_lines(chunks)
    except UnicodeDecodeError as exc:
        raise ConfigurationError("the file is truncated or not valid UTF-16", hint="copy or export it again") from exc


def reject_indented(lines: Iterator[bytes]) -> Iterator[bytes]:
    """Reject pretty-printed JSON as a whole, because none of its lines is a task."""
    start = list(islice(lines, 2))
    if b"".join(start).startswith((b"{\n ", b"{\n\t")):
        hint = "convert it with: jq -c . FILE; nothing was imported"
        raise ConfigurationError("the file must have one JSON object per line", hint=hint)
    return chain(start, lines)


def is_cut_short(last_line: bytes) -> bool:
    """Return whether a file's last line comes from an export that had more lines."""
    try:
        state = msgspec.json.decode(last_line, type=_Line).state
    except (msgspec.DecodeError, UnicodeDecodeError):
        return False  # it has another format, or the root has rejected it
    return state is not None and not state.ends_export


class ExportSummary:
    """The jobs of an export, and the parts of them that it does not carry."""

    def __init__(self) -> None:
        self._omitted: dict[JobId, str] = {}
        self._lost_blocks: Counter[JobId] = Counter()
        self._jobs: set[JobId] = set()
        self._paid: set[JobId] = set()
        self._running = 0
        self._is_earlier = False
        self._premature: set[JobId] = set()

    def add(self, raw: bytes) -> None:
        line = msgspec.json.decode(raw, type=_Line)
        self._jobs.add(line.job)
        if line.reward_wei != "0" and line.is_unfinished:
            self._paid.add(line.job)
        if line.state is None:
            self._is_earlier = True
            return
        if cause := describe_import_pause(line.state.job):
            self._omitted[line.job] = cause
        if TEMPORARY_OMISSIONS.intersection(line.state.job.omitted):
            self._premature.add(line.job)
        if line.state.lost_blocks:
            self._lost_blocks[line.job] += line.state.lost_blocks
        if line.status == Status.ACTIVE and line.state.is_main:
            self._running += 1

    def list_warnings(self) -> Iterator[str]:
        if self._is_earlier:
            yield "this root exports no job settings or finished tasks; upgrade it to export whole jobs"
        for job, cause in self._omitted.items():
            yield f"job {job} will be imported paused: {cause}"
        for job, count in self._lost_blocks.items():
            yield f"job {job} will be imported paused: the store has lost {number_of(count, 'block')} of it"
        if self._running:
            yield (
                f"{number_of(self._running, 'running task')} would run on both roots; "
                "use swarm-root pause, wait until no task is active, and export again"
            )

    def describe(self) -> Iterator[str]:
        """Yield the closing lines: the number of jobs, and what remains to be done."""
        yield f"Exported {number_of(len(self._jobs), 'job')}."
        if self._premature:  # a cancelled job could not be exported again
            yield f"{number_of(len(self._premature), 'job')} cannot be moved yet. See the warnings, and export again."
        if self._jobs - self._premature:
            yield "After the import, cancel each moved job here, or both roots will run it."
        if paid := self._paid - self._premature:
            yield "To avoid paying twice, run this while logged in to this root:"
            yield from (f"  swarm cancel {job}" for job in sorted(paid))
