"""The shared files of one job: the version that each call sees."""

from __future__ import annotations

import contextlib
import os
import sys
import time
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarm.apps.functions.privacy.files import describe_withheld
from swarm.apps.functions.privacy.known import is_dotenv, list_secrets
from swarm.apps.functions.privacy.listing import DIRECTORY, WITHHELD_PATHS, Stamp, check_files
from swarm.apps.programs.files.snapshot import Snapshot
from swarm.apps.programs.files.tracking import Tracker
from swarm.apps.programs.files.uploads import upload_archive
from swarm.apps.programs.notices import MAX_LISTED, NOTICES
from swarm.client.jobs.runner import Run
from swarm.content.call_values import InputFile
from swarm.content.manifest import ContentRef
from swarm.errors import ConfigurationError
from swarm.ipfs.file_archive import Action, Entry, Stored, build_leaves
from swarm.system.text.counts import number_of
from swarm.system.text.paths import show_path
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import is_terminal

#: Each process keeps the updates in memory. Beyond these limits, calls get a new snapshot, and so new processes.
_MAX_UPDATED_PATHS: Final = 500
_MAX_UPDATED_BYTES: Final = 32_000_000
#: Each call names all updates, so further ones are merged with those that are no larger.
_UNMERGED_UPDATES: Final = 4
_MAX_INLINE_BYTES: Final = 2048
_READ_ATTEMPTS: Final = 3

#: A program may have many pools and snapshots, and names each file once.
_announced: Final[set[tuple[str, str]]] = set()


class Version(NamedTuple):
    """The files that a call sees."""

    snapshot: ContentRef | None = None
    updates: tuple[bytes | InputFile, ...] = ()


class _Update(NamedTuple):
    paths: frozenset[str]
    size_bytes: int
    source: bytes | InputFile


class FileUploader:
    """The sender of the files. ``list_code`` returns those of the bundle, which has given its own notices."""

    def __init__(self, tracker: Tracker, run: Run, list_code: Callable[[], Iterable[Path]]) -> None:
        self._list_code: Final = list_code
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
            leaves = self._pack(paths)
        except OSError:  # a file has changed again
            return False
        source: bytes | InputFile
        if sum(map(len, leaves)) > _MAX_INLINE_BYTES:
            ref = upload_archive(self._run.client, self._run.job, leaves)
            source = InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name="update")
        else:
            source = b"".join(leaves)
        self._updates.append(_Update(paths, size_bytes, source))
        return True

    def _pack(self, paths: Collection[str]) -> list[bytes]:
        stamps = {path: self._tracker.stamps[path] for path in paths if path in self._tracker.stamps}
        withheld = check_files(stamps, self._tracker.layout.shared, list_secrets())
        self._announce_withheld(withheld)
        sent = stamps.keys() - withheld.keys()
        entries = []
        for path in sorted(paths):
            entry = stamps[path].build_entry(path) if path in sent else Entry(os.fsencode(path), Action.DELETE)
            entries.append(Stored(entry, path))
        return list(build_leaves(entries))

    def _send_snapshot(self) -> ContentRef:
        tracker = self._tracker
        for _ in range(_READ_ATTEMPTS):
            try:
                with _show_progress() as report:
                    snapshot = Snapshot(tracker.layout.shared, tracker.stamps, report)
                _announce_total(tracker.layout.shared, tracker.stamps, snapshot.withheld)
                self._announce_withheld(tracker.withheld | snapshot.withheld)
                with _show_progress() as report:
                    return snapshot.upload(self._run.client, self._run.job, report)
            except OSError as exc:
                error = exc
                tracker.list_all()
        raise ConfigurationError(f"the shared files cannot be sent: {error}", hint="share only files that are complete")

    def _announce_withheld(self, reasons: Mapping[str, str]) -> None:
        code = set(self._list_code())
        new = {Path(path): one for path, one in reasons.items() if (path, one) not in _announced}
        new = {path: one for path, one in new.items() if path not in code}
        _announced.update(reasons.items())
        for path in new:
            WITHHELD_PATHS[zlib.crc32(bytes(path))] = str(path)
            if path.is_file() and not (path.name.startswith(".") or is_dotenv(path)):  # a listing would lack it too
                WITHHELD_PATHS[zlib.crc32(bytes(path.parent) + b"/")] = str(path)
        for message in describe_withheld(new, MAX_LISTED):
            NOTICES.disclose(message)


def _announce_total(roots: Sequence[str], stamps: Mapping[str, Stamp], withheld: Collection[str]) -> None:
    sizes = [stamp.size_bytes for path, stamp in stamps.items() if stamp is not DIRECTORY and path not in withheld]
    files = number_of(len(sizes), "file", grouped=True)
    NOTICES.disclose(
        f"Sharing {files} ({format_bytes(sum(sizes))}): {', '.join(sorted(map(_name_root, roots)))}",
        key=f"files {roots}",
    )


def _name_root(root: str) -> str:
    if (name := show_path(Path(root))) == os.curdir:
        return f"{Path(root).name} (the working directory)"
    return name if os.path.exists(root) else f"{name} (does not exist yet)"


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
