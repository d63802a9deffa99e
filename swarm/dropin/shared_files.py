"""The shared files of one job: the version that each call sees."""

from __future__ import annotations

import contextlib
import io
import os
import sys
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from swarm.code.selection import show_path
from swarm.content.call_values import InputFile
from swarm.content.file_archive import Action, Entry, Stored
from swarm.content.manifest import ContentRef
from swarm.dropin.notices import NOTICES, list_reasons
from swarm.errors import ConfigurationError
from swarm.files.listing import DIRECTORY, Stamp
from swarm.files.snapshot import Snapshot, check_content
from swarm.files.tracking import Tracker
from swarm.formatting.counts import number_of
from swarm.formatting.sizes import format_bytes
from swarm.formatting.terminal import is_terminal
from swarm.jobs.runner import Run

if TYPE_CHECKING:
    pass

__all__: list[str] = []

#: Each process keeps the updates in memory. Beyond these limits, calls get a new snapshot, and so new processes.
_MAX_UPDATED_PATHS: Final = 500
_MAX_UPDATED_BYTES: Final = 32_000_000
#: Each call names all updates, so further ones are merged with those that are no larger.
_UNMERGED_UPDATES: Final = 4
_MAX_INLINE_BYTES: Final = 2048
_READ_ATTEMPTS: Final = 3


class Version(NamedTuple):
    """The files that a call sees."""

    snapshot: ContentRef | None = None
    updates: tuple[bytes | InputFile, ...] = ()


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
            NOTICES.add(list_reasons("These files are not shared:", {path: reason}))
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
        NOTICES.add(list_reasons("These files are not shared:", withheld))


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
