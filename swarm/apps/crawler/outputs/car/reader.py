"""Access to the summary, tasks and blocks of an untrusted archive.

Anything that is missing or invalid raises ``InvalidArchive``. That is not a ``PeerError``, so it ends a command instead
of omitting one result from its output.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import starmap
from typing import Final

import msgspec

from swarm.apps.crawler.outputs.car import layout
from swarm.apps.crawler.outputs.car.repeats import RepeatLimit
from swarm.errors import BlockNotFound, ContentMismatch, InvalidArchive, MalformedInput, PeerError
from swarm.ipfs.cid import parse_cid, verify_block
from swarm.ipfs.directory import parse_directory
from swarm.ipfs.walk import MAX_CONTENT_BYTES, FileWalk
from swarm.model import Cid
from swarm.protocol.archives import (
    FORMAT_VERSION,
    NO_TASKS,
    ArchivedTask,
    JobSummary,
    SignedSummary,
    extend_digest,
    is_forged,
)
from swarm.wire import MAX_TASK_BYTES, decode

MAX_SUMMARY_BYTES: Final = 4 * 1024 * 1024
#: A line has less than the task that it describes, apart from a few fields about its outcome.
MAX_LINE_BYTES: Final = 2 * MAX_TASK_BYTES
MAX_TASK_LIST_BYTES: Final = layout.PART_TASKS * MAX_LINE_BYTES


class _Versioned(msgspec.Struct):
    v: int


class Archive:
    """An archive whose task list matches its summary, and whose summary matches its signature if it has one.

    Args:
        name: The file name or URL, for messages.
        cid: The CID of the archive's directory.
        get: Returns an unverified block, or None if a file lacks it. A node raises ``BlockNotFound``.

    Attributes:
        entries: The CIDs of the directory's entries, by name.
        summary: The summary as it was signed.
        job: The job that the summary describes.
        task_lists: The CID of each part's task list.
    """

    def __init__(self, name: str, cid: Cid, get: Callable[[Cid], bytes | None]) -> None:
        self.name, self.cid, self._get = name, cid, get
        self.entries = self._read_directory(cid)
        if self.entries.keys() != {layout.SUMMARY, layout.ROWS, layout.RESULTS}:
            expected = f"{layout.SUMMARY}, {layout.ROWS} and {layout.RESULTS}"
            raise InvalidArchive(f"{name} is not a job archive: directory {cid} must contain exactly {expected}")
        self.summary, contents = self._read_summary(self.entries[layout.SUMMARY])
        self.job = contents.job
        self.task_lists: list[Cid] = []
        self._directories: list[Cid] = []
        self._index_tasks(contents)

    def read_block(self, cid: Cid) -> bytes:
        """Return a verified block."""
        with self._blame(cid):
            parse_cid(cid)
        message = f"{self.name} is incomplete: block {cid} is missing"
        try:
            block = self._get(cid)
        except BlockNotFound as exc:
            raise InvalidArchive(message, hint=exc.hint) from exc
        if block is None:
            raise InvalidArchive(message)
        try:
            verify_block(cid, block)
        except ContentMismatch as exc:
            raise InvalidArchive(f"{self.name} is damaged: block {cid} does not match its CID") from exc
        return block

    def read_tasks(self, task_list: Cid) -> list[bytes]:
        """Return the encoded tasks of one part. Any excess is one item, since short lines multiply the memory used."""
        return self._read_file(task_list, MAX_TASK_LIST_BYTES).removesuffix(b"\n").split(b"\n", layout.PART_TASKS)

    def read_remaining_blocks(self) -> None:
        """Read the blocks that a reader of results does not need: the rows, and the directories within each part."""
        for _ in self._stream_file(self.entries[layout.ROWS], MAX_CONTENT_BYTES):
            pass
        for directory in self._directories:
            for name, cid in self._read_directory(directory).items():
                if name.isdigit():
                    self.read_block(cid)

    def _read_summary(self, cid: Cid) -> tuple[SignedSummary, JobSummary]:
        with self._blame(cid):
            summary = decode(self._read_file(cid, MAX_SUMMARY_BYTES), SignedSummary)
            if (version := decode(bytes(summary.data), _Versioned).v) != FORMAT_VERSION:
                message = f"{self.name} has format version {version}; expected version {FORMAT_VERSION}"
                raise InvalidArchive(message, hint="upgrade swarm to read it")
            if is_forged(summary):
                raise MalformedInput("the summary does not match its signature")
            contents = decode(bytes(summary.data), JobSummary)
            if not contents.job.done or contents.job.total != sum(contents.job.counts.values()):
                raise MalformedInput("the summary does not describe a finished job")
            return summary, contents

    def _index_tasks(self, summary: JobSummary) -> None:
        digest, position = NO_TASKS, 0
        statuses: Counter[str] = Counter()
        for task_list in self._find_task_lists(self.entries[layout.RESULTS]):
            lines = self.read_tasks(task_list)
            with self._blame(task_list):
                if statuses.total() % layout.PART_TASKS or len(lines) > layout.PART_TASKS:
                    raise MalformedInput(f"every part but the last must have {layout.PART_TASKS} tasks")
                for task in (decode(line, ArchivedTask, max_bytes=MAX_LINE_BYTES) for line in lines):
                    # This also stops a small archive from repeating one part without end.
                    if task.position <= position:
                        raise MalformedInput(f"task {task.task} is repeated or out of order")
                    position = task.position
                    statuses[task.status] += 1
            digest = extend_digest(digest, lines)
            self.task_lists.append(task_list)
        with self._blame(self.entries[layout.RESULTS]):
            if digest.hex() != summary.tasks_digest or statuses != Counter(summary.job.counts):
                raise MalformedInput("the tasks are not those that the summary describes")

    def _find_task_lists(self, results: Cid) -> Iterator[Cid]:
        for _, cid in sorted(self._read_directory(results).items()):
            entries = self._read_directory(cid)
            is_group = entries and layout.TASKS not in entries
            for part in (self._read_directory(one) for _, one in sorted(entries.items())) if is_group else [entries]:
                with self._blame(cid):
                    if part.keys() != {layout.TASKS, layout.MANIFESTS, layout.CONTENT}:
                        raise MalformedInput("a part has missing or unknown entries")
                self._directories += (part[layout.MANIFESTS], part[layout.CONTENT])
                yield part[layout.TASKS]

    def _read_directory(self, cid: Cid) -> dict[str, Cid]:
        with self._blame(cid):
            return parse_directory(self.read_block(cid))

    def _read_file(self, cid: Cid, max_bytes: int) -> bytes:
        return b"".join(starmap(RepeatLimit(self.name).count, self._stream_file(cid, max_bytes)))

    def _stream_file(self, cid: Cid, max_bytes: int) -> Iterator[tuple[Cid, bytes]]:
        with self._blame(cid):
            walk = FileWalk(cid, max_bytes=max_bytes)
            while walk.wanted is not None:
                yield walk.wanted, walk.feed(self.read_block(walk.wanted))

    @contextlib.contextmanager
    def _blame(self, cid: Cid) -> Iterator[None]:
        try:
            yield
        except PeerError as exc:
            raise InvalidArchive(f"{self.name} is not a valid job archive: block {cid}: {exc}") from exc
