"""The shared files of one job: the version that each call sees, and the changes that it returns."""

from __future__ import annotations

import atexit
import collections
import contextlib
import io
import itertools
import os
import sys
import tempfile
import time
import weakref
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, NamedTuple

from swarm.api.results import Result
from swarm.code.selection import show_path
from swarm.content.call_values import InputFile
from swarm.content.file_archive import MAX_CHANGES, Action, Entry, Stored, read_archive
from swarm.content.manifest import ContentRef, Relayed
from swarm.content.trees import MAX_INPUT_BYTES
from swarm.dropin.notices import LOCAL_HINT, NOTICES
from swarm.dropin.output import find_output
from swarm.errors import ConfigurationError, MalformedInput, SwarmError
from swarm.files.changes import Changes, Conflict, check_count
from swarm.files.listing import DIRECTORY, Stamp
from swarm.files.rules import HIDDEN
from swarm.files.snapshot import Snapshot, check_content
from swarm.files.tracking import Tracker, attribute_writes
from swarm.files.writing import KeptFiles
from swarm.formatting.counts import format_list, number_of
from swarm.formatting.sizes import format_bytes
from swarm.formatting.terminal import escape_line, is_terminal
from swarm.jobs.runner import Run
from swarm.model import TaskId
from swarm.resuming.history import History

if TYPE_CHECKING:
    from swarm.client import Client

__all__: list[str] = []

#: Each process keeps the updates in memory. Beyond these limits, calls get a new snapshot, and so new processes.
_MAX_UPDATED_PATHS: Final = 500
_MAX_UPDATED_BYTES: Final = 32_000_000
#: Each call names all updates, so further ones are merged with those that are no larger.
_UNMERGED_UPDATES: Final = 4
_MAX_INLINE_BYTES: Final = 2048
_READ_ATTEMPTS: Final = 3
_MAX_LISTED: Final = 10
_MAX_SPOOLED_BYTES: Final = 1_000_000

_kept: Final = KeptFiles()
_refused: Final[dict[str, str]] = {}


class Version(NamedTuple):
    """The files that a call sees."""

    snapshot: ContentRef | None = None
    updates: tuple[bytes | InputFile, ...] = ()


class Author(NamedTuple):
    """The call that has made some changes."""

    history: History
    call: int
    map_key: object = None
    is_reused: bool = False


class _Update(NamedTuple):
    paths: frozenset[str]
    size_bytes: int
    source: bytes | InputFile


class Sender:
    """The sender of the files."""

    def __init__(self, tracker: Tracker, run: Run) -> None:
        self._tracker: Final = tracker
        self._run: Final = run
        self._version: Version | None = None
        self._updates: list[_Update] = []

    def send(self, changed: Collection[str]) -> Version:
        """Send the changes that the tracker has found, and return the new version."""
        if self._version is not None and not changed:
            return self._version
        snapshot = None if self._version is None else self._version.snapshot
        self._version = None  # after an error, everything is sent again
        if snapshot is None or not self._add_update(frozenset(changed)):
            self._updates = []
            snapshot = self._send_snapshot()
        self._version = Version(snapshot, tuple(update.source for update in self._updates))
        return self._version

    def _add_update(self, paths: frozenset[str]) -> bool:
        while len(self._updates) >= _UNMERGED_UPDATES and len(self._updates[-1].paths) <= 2 * len(paths):
            paths |= self._updates.pop().paths
        self._updates = [update for update in self._updates if not update.paths <= paths]
        stamps = self._tracker.stamps
        size_bytes = sum(stamps[path].size_bytes for path in paths if path in stamps)
        if len(paths) + sum(len(update.paths) for update in self._updates) > _MAX_UPDATED_PATHS:
            return False
        if size_bytes + sum(update.size_bytes for update in self._updates) > _MAX_UPDATED_BYTES:
            return False
        try:
            data = _pack(paths, stamps)
        except OSError:  # a file has changed again
            return False
        source: bytes | InputFile = data
        if len(data) > _MAX_INLINE_BYTES:
            ref = self._run.client.upload_input(self._run.job, data)
            source = InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name="update")
        self._updates.append(_Update(paths, size_bytes, source))
        return True

    def _send_snapshot(self) -> ContentRef:
        tracker = self._tracker
        for _ in range(_READ_ATTEMPTS):
            try:
                with _show_progress() as report:
                    snapshot = Snapshot(tracker.layout.shared, tracker.stamps, report)
                announce(tracker.layout.shared, tracker.stamps, tracker.withheld | snapshot.withheld)
                with _show_progress() as report:
                    return snapshot.upload(self._run.client, self._run.job, report)
            except OSError as exc:
                error = exc
                tracker.list_all()
        raise ConfigurationError(f"the shared files cannot be sent: {error}", hint="share only files that are complete")


def _pack(paths: Collection[str], stamps: Mapping[str, Stamp]) -> bytes:
    archive = io.BytesIO()
    for path in sorted(paths):
        entry = Entry(os.fsencode(path), Action.DELETE)
        if path in stamps and (reason := check_content(path, stamps[path])):
            NOTICES.add(_list_reasons("These files are not shared:", {path: reason}))
        elif path in stamps:
            entry = stamps[path].build_entry(path)
        Stored(entry, path).write_to(archive)
    return archive.getvalue()


def announce(roots: Sequence[str], stamps: Mapping[str, Stamp], withheld: Mapping[str, str]) -> None:
    sizes = [stamp.size_bytes for path, stamp in stamps.items() if stamp is not DIRECTORY and path not in withheld]
    names = [show_path(Path(root)) + ("" if os.path.exists(root) else " (does not exist yet)") for root in roots]
    files = number_of(len(sizes), "file", grouped=True)
    NOTICES.add(f"Sharing {files} ({format_bytes(sum(sizes))}): {', '.join(sorted(names))}", key=f"files {roots}")
    if withheld:
        NOTICES.add(_list_reasons("These files are not shared:", withheld))


@contextlib.contextmanager
def _show_progress() -> Iterator[Callable[[str, int, int], None]]:
    is_redrawn = is_terminal(sys.stderr)
    started_at = shown_at = time.monotonic()

    def report(activity: str, done_bytes: int, total_bytes: int) -> None:
        nonlocal shown_at
        if time.monotonic() - shown_at > (1 if is_redrawn else 15):
            shown_at = time.monotonic()
            line = f"{activity} files: {format_bytes(min(done_bytes, total_bytes))} of {format_bytes(total_bytes)}"
            sys.stderr.write(f"\r{line}\x1b[K" if is_redrawn else f"{line}\n")

    try:
        yield report
    finally:
        if is_redrawn and shown_at > started_at:
            sys.stderr.write("\r\x1b[K")


class Returned:
    """The changes of one task's calls."""

    def __init__(self, client: Client, task: TaskId, changes: Relayed, shared: Sequence[str]) -> None:
        self._shared: Final = shared
        self._archive: Final = tempfile.SpooledTemporaryFile(_MAX_SPOOLED_BYTES)  # noqa: SIM115
        self._changes: Final[dict[int, list[Stored]]] = collections.defaultdict(list)
        self._problem: str | None = None
        weakref.finalize(self, _discard, self._archive)
        try:
            self._download(client, task, changes)
        except (SwarmError, OSError) as exc:
            self._problem = str(exc)

    def apply(self, index: int, function: str, author: Author) -> None:
        """Apply the changes of a call, after those of its process's initializer, or raise ``SwarmError``."""
        try:
            if self._problem is not None:
                raise SwarmError(self._problem)
            for number in (0, index + 1):
                if changes := self._changes.pop(number, None):
                    self._apply(changes, author)
        except Conflict as exc:
            raise SwarmError(
                f"{function}() changed {exc}, but so has another call or the program since its submission",
                hint=f"none of its changes were applied; its files are in {_show_kept()}\n"
                f"Let each call write its own file, or only append to one.\n{LOCAL_HINT}",
            ) from None
        except (SwarmError, OSError) as exc:
            raise SwarmError(f"the files of {function}() were not saved: {escape_line(str(exc))}") from None

    def _download(self, client: Client, task: TaskId, changes: Relayed) -> None:
        if changes.problem:
            raise SwarmError(changes.problem)
        pieces: Iterator[bytes] = (client._read_output(task, cid) for cid in changes.blocks)
        if changes.content is not None:
            pieces = client.stream_content(changes.content.cid)
        self._archive.write(changes.inline)
        for piece in pieces:
            self._archive.write(piece)
            if self._archive.tell() > MAX_INPUT_BYTES:
                raise MalformedInput(f"they take more than {format_bytes(MAX_INPUT_BYTES)}")
        for change in read_archive(self._archive, MAX_CHANGES):
            self._changes[change.entry.call].append(change)
        check_count(itertools.chain.from_iterable(self._changes.values()))

    def _apply(self, stored: Sequence[Stored], author: Author) -> None:
        with attribute_writes(author.map_key, [change.entry.path for change in stored]):
            changes = Changes(stored, self._shared, _kept)
            if not (author.is_reused and author.history.has_applied(author.call)):
                changes.check()
            with author.history.record_changes(author.call, changes.allowed) as needed:
                changes.apply(needed)
            if changes.refused and (len(_refused) < _MAX_LISTED or {*changes.refused.values()} - {*_refused.values()}):
                NOTICES.add(_list_reasons("A call's changes to these files were set aside:", changes.refused))
                if HIDDEN in changes.refused.values():
                    NOTICES.add("To share a hidden directory, name it with another --files.")
                _refused.update(changes.refused)
        if hasattr(sys, "ps1") and (_kept.replaced_count or _refused):  # a notebook never shows the summary
            NOTICES.add(f"Files that are replaced or set aside are kept for a week in:\n  {_show_kept()}")
        for warning, path in changes.doubts.items():
            NOTICES.add(warning.format(escape_line(show_path(Path(path)))), key=warning + os.path.dirname(path))


def find_changes(result: Result) -> Relayed | None:
    try:
        output = find_output(result)
    except SwarmError:  # the call has failed without a report, and its error says so
        return None
    return None if output is None else output.changes


def _discard(archive: IO[bytes]) -> None:
    with contextlib.suppress(OSError):  # the disk is full
        archive.close()


def _list_reasons(heading: str, reasons: Mapping[str, str]) -> str:
    return format_list(
        heading, [f"{show_path(Path(path))}: {reason}" for path, reason in sorted(reasons.items())], _MAX_LISTED
    )


def _show_kept() -> str:
    directory = Path(_kept.directory)
    return f"~/{directory.relative_to(Path.home())}" if directory.is_relative_to(Path.home()) else str(directory)


def _summarize(pid: int) -> None:
    if pid != os.getpid():
        return
    lines = []
    if _kept.replaced_count:
        lines.append(f"Calls replaced, moved or deleted {number_of(_kept.replaced_count, 'file', grouped=True)}.")
    if _kept.set_aside_count:
        lines.append(f"{number_of(_kept.set_aside_count, 'returned file', grouped=True)} had to be set aside.")
    if lines:
        NOTICES.add("\n".join([*lines, f"Copies are kept for a week in:\n  {_show_kept()}"]))
    if NOTICES.suggested_paths and hasattr(sys, "last_value"):  # a traceback has pushed the warning off the screen
        options = " ".join(f"--files {path}" for path in sorted(NOTICES.suggested_paths))
        NOTICES.add(f"Calls needed files that are not shared. Before the script's name, add:\n  {options}")


atexit.register(_summarize, os.getpid())
