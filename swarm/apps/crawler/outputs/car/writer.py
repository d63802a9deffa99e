"""Construction of a job's archive, block by block. The same finished job always gives the same blocks."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import attrs
import orjson

from swarm.apps.crawler.outputs.car import layout
from swarm.apps.crawler.outputs.car.repeats import ArchiveContentReader
from swarm.apps.crawler.outputs.rows import rows_of
from swarm.client.connection import Connection
from swarm.client.content import ContentReader, prefetch
from swarm.client.joins import Joiner
from swarm.client.results import Result
from swarm.content.manifest import SECRET_HEADERS, Manifest, UrlOutcome, decode_manifest
from swarm.content.task_names import name_result
from swarm.errors import ApiError, PeerError, SwarmError
from swarm.ipfs.cid import FileBuilder
from swarm.ipfs.directory import Entry, encode_directory
from swarm.model import DISCARDED, Cid, JobId
from swarm.protocol.archives import ArchivedTask, ArchivePage, JobSummary, SignedSummary
from swarm.protocol.inputs import MAX_INPUT_BYTES
from swarm.wire import MAX_MANIFEST_BYTES, JobView, decode, encode

if TYPE_CHECKING:
    from swarm.client.client import Client

Put = Callable[[Cid, bytes], object]


@attrs.frozen(kw_only=True)
class WrittenArchive:
    """A complete archive.

    Attributes:
        cid: The CID of its directory.
        signer: The ID of the key that signed it, or None for a copy of an unsigned archive.
        job: The job as the summary describes it.
        entries: The CIDs of the directory's entries, by name.
        pages: The number of stored pages.
        rows: The number of rows.
    """

    cid: Cid
    signer: str | None
    job: JobView
    entries: Mapping[str, Cid]
    pages: int
    rows: int


class _Download(NamedTuple):
    """A task, with the blocks that were downloaded for its batch."""

    line: bytes
    task: ArchivedTask
    manifest: Manifest | None
    blocks: Mapping[Cid, bytes]


def write_archive(
    client: Client,
    job: str,
    put: Put,
    *,
    each: Callable[[Result], object] = lambda result: None,
    inspect: Callable[[ArchivedTask, Manifest | None], object] = lambda task, manifest: None,
) -> WrittenArchive:
    """Build the archive of a finished job.

    Args:
        client: A client for the job's root, or for another archive.
        job: The job ID.
        put: Receives each block with its CID. A block may be repeated.
        each: Called with every result, after joining.
        inspect: Called with every task and its manifest.

    Raises:
        SwarmError: A block is unavailable, the job has cookies in its results, or it changed meanwhile.
    """
    summaries: list[SignedSummary] = []

    def list_tasks() -> Iterator[bytes]:
        for page in list_archive(client._connection, job):
            summaries.extend(filter(None, [page.summary]))
            yield from map(bytes, page.tasks)

    reader = ArchiveContentReader(client._connection)  # rows that could not be read back are not written
    builder = _Builder(reader, put, each)
    for batch in prefetch(list_tasks(), partial(_download, reader)):
        for download in batch:
            inspect(download.task, download.manifest)
            builder.add(download)
    return builder.finish(summaries[-1])


def _download(reader: ContentReader, lines: Sequence[bytes]) -> Iterator[_Download]:
    """Download a batch now, and decode each manifest when it is needed."""
    tasks = [decode(line, ArchivedTask) for line in lines]
    kept = [task.result for task in tasks if task.result is not None and task.reason not in DISCARDED]
    blocks = reader.fetch_results(kept, Manifest.content_refs)

    def read_manifest(task: ArchivedTask) -> Manifest | None:
        if task.result is None or task.reason in DISCARDED:
            return None
        with _explain_errors(task, task.result):
            return decode_manifest(reader.read(task.result, MAX_MANIFEST_BYTES, blocks=blocks))

    return (_Download(line, task, read_manifest(task), blocks) for line, task in zip(lines, tasks, strict=True))


@contextlib.contextmanager
def _explain_errors(task: ArchivedTask, cid: Cid) -> Iterator[None]:
    try:
        yield
    except (PeerError, ApiError) as exc:
        message = f"cannot read {cid} of task {task.task} ({name_result(task.task, task.urls, task.meta)}): {exc}"
        raise SwarmError(message, hint="an archive must have every block of its job") from exc


class _Builder:
    """An archive under construction. It holds only the directory entries of the current part."""

    def __init__(self, reader: ContentReader, put: Put, each: Callable[[Result], object]) -> None:
        self._reader, self._put, self._each = reader, put, each
        self._joiner = Joiner(corrects_changes=False)  # every release must rebuild the same CID
        self._rows = FileBuilder()
        self._parts: dict[str, Entry] = {}
        self._lines: list[bytes] = []
        self._manifests: dict[str, Entry] = {}
        self._content: dict[str, Entry] = {}
        self._statuses: Counter[str] = Counter()
        self._page_count = self._row_count = 0

    def add(self, download: _Download) -> None:
        line, task, manifest, blocks = download
        if manifest is not None and task.result is not None:
            if any(map(_has_cookies, manifest.outcomes)):
                raise SwarmError(f"cannot archive this job: the result of task {task.task} contains cookies")
            self._manifests[f"{task.task}.json"] = self._copy_file(task.result, download)
            for ref in manifest.content_refs():
                if ref.cid not in self._content:
                    self._content[ref.cid] = self._copy_file(ref.cid, download)
            self._page_count += sum(outcome.body is not None for outcome in manifest.outcomes)
        self._add_rows(self._joiner.add([self._reader.read_result(task, blocks)]))
        self._statuses[task.status] += 1
        self._lines.append(line + b"\n")
        if len(self._lines) == layout.PART_TASKS:
            self._finish_part()

    def finish(self, summary: SignedSummary) -> WrittenArchive:
        job = decode(bytes(summary.data), JobSummary).job
        if self._statuses != Counter(job.counts) or not job.done:
            raise SwarmError(f"job {job.id} changed during the export", hint="try again when it has finished")
        for pages in self._joiner.drain():
            self._add_rows(pages)
        if self._lines:
            self._finish_part()
        entries = {
            layout.SUMMARY: self._finish_file(FileBuilder(), encode(summary) + b"\n"),
            layout.ROWS: self._finish_file(self._rows),
            layout.RESULTS: self._add_directory(self._parts),
        }
        return WrittenArchive(
            cid=self._add_directory(entries).cid,
            signer=summary.signature.key if summary.signature else None,
            job=job,
            entries={name: entry.cid for name, entry in entries.items()},
            pages=self._page_count,
            rows=self._row_count,
        )

    def _add_rows(self, results: Iterable[Result]) -> None:
        for result in results:
            self._each(result)
            for row in rows_of(result):
                if "_reason" not in row:
                    self._row_count += 1
                    self._put_all(self._rows.feed(orjson.dumps(row) + b"\n"))

    def _finish_part(self) -> None:
        entries = {
            layout.TASKS: self._finish_file(FileBuilder(), b"".join(self._lines)),
            layout.MANIFESTS: self._add_directory(self._manifests),
            layout.CONTENT: self._add_directory(self._content),
        }
        self._parts[_name_number(len(self._parts))] = self._add_directory(entries)
        self._lines, self._manifests, self._content = [], {}, {}

    def _copy_file(self, cid: Cid, download: _Download) -> Entry:
        total_bytes = 0
        with _explain_errors(download.task, cid):
            for block_cid, block, _ in self._reader.walk(cid, MAX_INPUT_BYTES, download.blocks):
                self._put(block_cid, block)
                total_bytes += len(block)
        return Entry(cid, total_bytes)

    def _finish_file(self, file: FileBuilder, data: bytes = b"") -> Entry:
        self._put_all(file.feed(data))
        self._put_all(file.finish())
        return Entry(file.root, file.total_bytes)

    def _add_directory(self, entries: Mapping[str, Entry]) -> Entry:
        if len(entries) > (limit := layout.MAX_DIRECTORY_ENTRIES):
            items = sorted(entries.items())
            groups = (dict(items[start : start + limit]) for start in range(0, len(items), limit))
            entries = {_name_number(number): self._add_directory(group) for number, group in enumerate(groups)}
        entry, block = encode_directory(entries)
        self._put(entry.cid, block)
        return entry

    def _put_all(self, blocks: Iterable[tuple[Cid, bytes]]) -> None:
        for cid, block in blocks:
            self._put(cid, block)


def _has_cookies(outcome: UrlOutcome) -> bool:
    """Return whether a manifest has secret headers, even encrypted ones. Removing them would change its CID."""
    names = (line.partition(":")[0] for response in outcome.answers for line in response.head.splitlines())
    return bool(outcome.sealed_head) or not SECRET_HEADERS.isdisjoint(map(str.lower, [*outcome.headers, *names]))


def _name_number(number: int) -> str:
    """Return a name that sorts like its number."""
    return f"{number:07d}"


def list_archive(connection: Connection, job: JobId) -> Iterator[ArchivePage]:
    """Yield the pages of a finished job's task list."""
    path = f"/v1/jobs/{job}/archive"
    page = connection.call("GET", path, ArchivePage)
    yield page
    while page.next is not None:
        page = connection.call("GET", path, ArchivePage, params={"cursor": page.next})
        yield page
