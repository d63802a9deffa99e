"""The application of one call's changes to the caller's files.

A change names the version that its call saw, so conflicts are found by comparing that with the disk. Everything is
checked and staged before the first file changes.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import hashlib
import itertools
import os
import stat
import tempfile
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarm.apps.functions.holders import Holders
from swarm.apps.functions.privacy.listing import STAGING_PREFIX
from swarm.apps.functions.privacy.names import KEY
from swarm.apps.programs.files.arguments import NAMED_PATHS
from swarm.apps.programs.files.kept import KeptFiles
from swarm.apps.programs.files.permissions import finish_attributes, set_attributes
from swarm.apps.programs.files.returned_paths import (
    EXECUTABLE,
    NOT_OFFERED,
    READ_ONLY,
    check_returned,
    is_program,
    is_read_only,
)
from swarm.apps.programs.files.writing import (
    Transaction,
    delete_directory,
    digest_file,
    stage,
)
from swarm.content.layout import Layout, find_root
from swarm.errors import MalformedInput
from swarm.ipfs.file_archive import (
    MAX_CHANGES,
    Action,
    Entry,
    Stored,
    digest_pieces,
    find_entry,
)
from swarm.system.text.file_names import fold
from swarm.system.text.secrets import has_private_key

_WITH_CONTENT: Final = (Action.FILE, Action.APPEND)
_START_BYTES: Final = 4096
_DISPOSABLE: Final = (".DS_Store", "__pycache__")


class Doubt(enum.Enum):
    """A sign that changes which can be applied would not give the files of a standard pool."""

    FORBIDDEN = enum.auto()
    REPETITION = enum.auto()
    OPEN_FILE = enum.auto()
    LINKED = enum.auto()
    WIDENED = enum.auto()
    ACCESS = enum.auto()


class Written(NamedTuple):
    """A version that calls wrote. The digest is unknown after an append."""

    stamp: Entry
    digest: bytes | None


class _Staged(NamedTuple):
    source: str
    path: str
    #: It is None for an append in place.
    digest: bytes | None
    is_new: bool = False


class Changes:
    """The changes of one call.

    Args:
        written: The versions that the program's calls have written. ``apply`` adds to it.
        was_interrupted: Returns whether an earlier attempt ran in place, and may have left its files incomplete.
        arrived_ns: The monotonic time at which the changes arrived.

    Attributes:
        allowed: Those that will be applied.
        refused: The reason for each path that a worker may not change.
        replaced: The files whose replaced or deleted versions no call had written.
        digests: The digest of each file that ``apply`` has written as a whole.
        doubts: A path for each doubt. ``find_conflict`` finds all but ``ACCESS``.

    Raises:
        MalformedInput: No honest worker returns these changes.
    """

    def __init__(
        self,
        changes: Sequence[Stored],
        layout: Layout,
        kept: KeptFiles,
        written: dict[str, Written],
        *,
        was_interrupted: Callable[[], bool] = lambda: False,
        arrived_ns: int = 0,
    ) -> None:
        self._was_interrupted: Final = was_interrupted
        self.refused: Final[dict[str, str]] = {}
        self.replaced: Final[list[str]] = []
        self.digests: Final[dict[str, bytes]] = {}
        self.doubts: Final[dict[Doubt, str]] = {}
        self._layout: Final = layout
        self._is_added: Final = bool(layout.offered)
        self._kept: Final = kept
        self._written: Final = written
        self._all: Final = changes
        #: The digest of each file when it was checked. It must be the same when the file is replaced.
        self._digest_present: Final = functools.cache(digest_file)
        self._holders: Final = Holders(arrived_ns)
        self._new_directories: Final[list[Entry]] = []
        #: The former path of each file that the call has moved.
        self._sources: Final[dict[str, str]] = {}
        if len({(one.entry.raw_path, one.entry.action is Action.DELETE) for one in changes}) < len(changes):
            raise MalformedInput("a path is repeated")
        for change in changes:
            if reason := self._check_allowed(change):
                self.refused[change.entry.path] = reason
        self.allowed: Final = [change for change in changes if change.entry.path not in self.refused]
        self._deleted: Final = {one.entry.path for one in self.allowed if one.entry.action is Action.DELETE}

    def find_refused(self) -> str | None:
        """Return a path whose refused change matters. One to a library's cache does not."""
        for change in self._all:
            if self._is_refused_output(change) or (change.entry.is_removal and change.entry.path in self.refused):
                return change.entry.path
        return None

    def find_updated(self) -> str | None:
        """Return a file that the call has both read and replaced, unless it is an added host's call's own input."""
        for entry in (change.entry for change in self.allowed):
            is_updated = entry.action is Action.FILE and entry.was_read and entry.old_digest
            if is_updated and not (self._is_added and NAMED_PATHS[entry.path] == 1):
                return entry.path
        return None

    def find_conflict(self) -> str | None:
        for change in self.allowed:
            if change.entry.action is not Action.APPEND:
                self._digest_present(change.entry.path)  # a file that appears later must not pass for the checked one
            if self._has_conflict(change):
                return change.entry.path
            self._note_doubts(change)
        return None

    def apply(
        self,
        needed: Sequence[Stored],
        on_appended: Callable[[str], None] = lambda _: None,
        *,
        on_staged: Callable[[], None] = lambda: None,
    ) -> None:
        """Apply some of the allowed changes. An error of ``on_staged`` prevents that.

        Raises:
            Conflict: A file has changed meanwhile, so nothing is applied.
            OSError: Nothing has changed either.
        """
        with contextlib.ExitStack() as cleanup:
            from_calls = {one.entry.path for one in needed if self._is_from_call(one.entry.path)}
            staged = [self._stage(one, cleanup) for one in needed if one.entry.action in _WITH_CONTENT]
            on_staged()
            with Transaction(self._kept.keep_replaced, on_appended) as transaction:
                directories = self._commit(staged, transaction)
                self._keep_displaced(staged, transaction)
        for path in sorted(directories, reverse=True):
            delete_directory(path)
        files = [one.entry for one in needed if one.entry.action in _WITH_CONTENT]
        finish_attributes([*files, *self._new_directories], is_added=self._is_added)
        self._record_written(staged, from_calls)

    def _record_written(self, files: Sequence[_Staged], from_calls: Container[str]) -> None:
        """Remember the new versions. An append counts only if calls have written all of its file."""
        for path in self._deleted:
            self._written.pop(path, None)
        for file in files:
            if file.digest is not None:
                self.digests[file.path] = file.digest
            if (file.digest is not None or file.path in from_calls) and (present := find_entry(file.path)):
                self._written[file.path] = Written(present.entry, file.digest)

    def _check_allowed(self, change: Stored) -> str | None:
        path = change.entry.path
        if (root := find_root(path, self._layout.shared)) is None:
            raise MalformedInput(f"{path!r:.200} is not shared")
        is_parent = any(find_root(named, [path]) for named in self._layout.writable)
        if is_read_only(path, self._layout) and not (is_parent and change.entry.action is Action.DIRECTORY):
            return NOT_OFFERED if self._is_added else READ_ONLY
        reason = check_returned(path, root, is_from_call=self._is_from_call(path), allows_code=self._is_added)
        if (
            reason == EXECUTABLE
            and change.entry.action is Action.FILE
            and digest_file(path) == digest_pieces(change.read())
        ):
            reason = check_returned(path, root, is_from_call=True)  # a repeated or reused call has written it again
        return reason or _check_kind(change, allows_code=self._is_added)

    def _is_from_call(self, path: str) -> bool:
        present = find_entry(path) if path in self._written else None
        return present is not None and present.entry == self._written[path].stamp

    def _is_refused_output(self, change: Stored) -> bool:
        entry = change.entry
        if entry.path not in self.refused or entry.action in (Action.DELETE, Action.DIRECTORY):
            return False
        if self._is_added:  # such a host keeps the caches in its home, so this one is the program's own
            return True
        root = str(find_root(entry.path, self._layout.shared))
        is_cached = any(self._layout.is_cache(path) for path in _list_lineage(entry.path) if len(path) > len(root))
        return not is_cached or digest_pieces(change.read()) in self._removed_files

    @functools.cached_property
    def _removed_files(self) -> dict[bytes, dict[str, str]]:
        """The paths of the files that the call has removed, by their digests and names."""
        files: dict[bytes, dict[str, str]] = {}
        for entry in (change.entry for change in self._all):
            if entry.is_removal and entry.old_digest is not None:
                files.setdefault(entry.old_digest, {})[os.path.basename(entry.path)] = entry.path
        return files

    def _commit(self, files: Sequence[_Staged], transaction: Transaction) -> list[str]:
        """Make the changes, and return the directories that remain to be deleted.

        The program may be killed at any step, so whatever adds data comes before whatever removes some. The exception
        is a deleted path that is in the way.
        """
        reused = {fold(one.entry.path) for one in self.allowed if one.entry.action is not Action.DELETE}
        early = {path for path in self._deleted if not reused.isdisjoint(_list_lineage(fold(path)))}
        for path in sorted(early, reverse=True):
            if os.path.isdir(path):
                transaction.delete_directory(path)
            else:
                parent = next(one for one in _list_lineage(path) if one not in early)
                transaction.delete(path, self._digest_present(path), parent)
        self._create_directories(transaction)
        self._write_files(files, transaction)
        directories = []
        for path in sorted(self._deleted - early):
            if os.path.isdir(path):
                directories.append(path)
            else:
                transaction.delete(path, self._digest_present(path), os.path.dirname(path))
        return directories

    def _create_directories(self, transaction: Transaction) -> None:
        entries = {one.entry.path: one.entry for one in self.allowed if one.entry.action is Action.DIRECTORY}
        originals: dict[str, str] = {}
        for path, source in self._sources.items():
            originals.update(zip(_list_lineage(path), _list_lineage(source), strict=False))
        for path, entry in sorted(entries.items()):
            original = originals.get(path)
            if original not in self._deleted or not os.path.isdir(original):
                original = None
            if transaction.create_directory(path):
                set_attributes(path, entry, original, is_added=self._is_added)
                self._new_directories.append(entry)
            elif entry.is_certain and self._is_added:  # before it gets files that were meant to be private
                os.chmod(path, stat.S_IMODE(os.stat(path).st_mode) & (entry.mode | ~0o077))

    def _write_files(self, files: Sequence[_Staged], transaction: Transaction) -> None:
        replacements = []
        for file in files:
            if file.digest is None:
                transaction.append(file.source, file.path)
            elif file.is_new:
                transaction.create_directory(os.path.dirname(file.path))
                transaction.create(file.source, file.path, file.digest)
            else:
                replacements.append((file.source, file.path, file.digest))
        for source, path, digest in replacements:
            transaction.replace(source, path, digest, self._digest_present(path))

    def _keep_displaced(self, files: Sequence[_Staged], transaction: Transaction) -> None:
        new_digests = {file.path: file.digest for file in files}
        for path, hidden, digest in transaction.displaced:
            if digest == new_digests.get(path):
                continue
            is_from_call = path in self._written and self._written[path].digest == digest
            if is_from_call:
                self._kept.keep_intermediate(path, hidden)
            else:
                self._kept.keep_replaced(path, hidden)
                self.replaced.append(path)

    def _find_present(self, entry: Entry) -> Stored | None:
        if entry.action is not Action.DELETE and entry.path in self._deleted:
            return None
        return find_entry(entry.path)

    def _has_conflict(self, change: Stored) -> bool:
        entry = change.entry
        present = self._find_present(entry)
        if present is None and entry.action is Action.DELETE:
            self._note_repetition(entry, is_harmless=entry.old_digest is None)
            return False
        if present is None:
            parent = next(filter(os.path.lexists, _list_lineage(entry.path)), "/")
            return entry.old_digest is not None or not (os.path.isdir(parent) or parent in self._deleted)
        if present.entry.action is Action.DIRECTORY:
            return entry.action in _WITH_CONTENT or entry.old_digest is not None or self._has_unseen_members(entry)
        if entry.action is Action.APPEND:  # only stored results up to 0.7.0 have uncertain ones
            return not entry.is_certain and present.entry.size_bytes != entry.old_size_bytes
        digest = self._digest_present(entry.path)
        if digest == entry.old_digest:
            return False
        return self._conflicts_with_version(change, digest)

    def _conflicts_with_version(self, change: Stored, digest: bytes | None) -> bool:
        """Check a change to a file whose present version the call has not seen."""
        entry = change.entry
        if entry.action is not Action.FILE or entry.was_read:
            return True
        if self._was_interrupted():
            return False  # a repetition in place would replace it too
        if digest != digest_pieces(change.read()):
            return True
        self._note_repetition(entry, is_harmless=entry.is_certain or os.path.basename(entry.path).startswith("."))
        return False

    def _has_unseen_members(self, entry: Entry) -> bool:
        """Return whether a deleted directory has more than the call has deleted."""
        names = os.listdir(entry.path) if entry.action is Action.DELETE else []
        return any(f"{entry.path}/{name}" not in self._deleted for name in names if name not in _DISPOSABLE)

    def _note_doubts(self, change: Stored) -> None:
        entry = change.entry
        present = self._find_present(entry)
        if entry.is_forbidden:
            self.doubts[Doubt.FORBIDDEN] = entry.path
        if present is None or entry.action not in _WITH_CONTENT:
            return
        status = os.stat(entry.path)
        if status.st_nlink > 1:
            self.doubts[Doubt.LINKED] = entry.path
        if entry.action is Action.FILE:
            if self._holders.find(entry.path) and digest_pieces(change.read()) != self._digest_present(entry.path):
                self.doubts[Doubt.OPEN_FILE] = entry.path
            if entry.is_mode_chosen and not self._is_added and entry.mode & ~status.st_mode & 0o066:
                self.doubts[Doubt.WIDENED] = entry.path

    def _note_repetition(self, entry: Entry, *, is_harmless: bool) -> None:
        if not is_harmless:
            self.doubts[Doubt.REPETITION] = entry.path

    def _stage(self, change: Stored, cleanup: contextlib.ExitStack) -> _Staged:
        path = change.entry.path
        present = self._find_present(change.entry)
        content = change.read()
        if present is not None and change.entry.action is Action.APPEND:
            if os.stat(path).st_nlink == 1:  # another name may be outside the shared paths
                return _Staged(stage(path, content, cleanup, is_private=True), path, None)
            self._digest_present(path)
            content = itertools.chain(present.read(), content)
        original = path if present is not None else self._find_source(change)
        digest = hashlib.sha256()
        staged = stage(path, _add_to_digest(content, digest.update), cleanup, is_private=original is not None)
        if not set_attributes(staged, change.entry, original, is_added=self._is_added):
            self.doubts[Doubt.ACCESS] = path
        return _Staged(staged, path, digest.digest(), is_new=present is None)

    def _find_source(self, change: Stored) -> str | None:
        """Return the former path of a new file, if the call has moved it."""
        if not self._removed_files or not change.entry.size_bytes:
            return None
        sources = self._removed_files.get(digest_pieces(change.read()), {})
        source = sources.get(os.path.basename(change.entry.path)) or min(sources.values(), default=None)
        if source is None or source in self.refused or not os.path.isfile(source):
            return None
        self._sources[change.entry.path] = source
        return source


def set_aside(changes: Iterable[Stored], kept: KeptFiles) -> None:
    for change in changes:
        if change.entry.action in _WITH_CONTENT:
            kept.set_aside(change.entry.path, change.read())


def check_count(changes: Iterable[Stored]) -> None:
    """Raise ``MalformedInput`` if a task's changes could create too many directories."""
    parents: set[str] = set()
    for change in changes:
        parents.update(
            itertools.takewhile(lambda one: one not in parents, _list_lineage(os.path.dirname(change.entry.path)))
        )
        if len(parents) > MAX_CHANGES:
            raise MalformedInput(f"there are more than {MAX_CHANGES:,} directories")


def _list_lineage(path: str) -> Iterator[str]:
    """Yield a path and its parents."""
    while path:
        yield path
        path = path.rpartition("/")[0]


def _check_kind(change: Stored, *, allows_code: bool) -> str | None:
    """Check a file's old and new versions."""
    for version in filter(None, (change, find_entry(change.entry.path))):
        entry = version.entry
        may_be_code = entry.action in _WITH_CONTENT and not allows_code
        if entry.action is Action.UNSUPPORTED:
            return "it is a link or a special file"
        if may_be_code and is_program(version.read_start(_START_BYTES)):
            return EXECUTABLE
        if version is not change and entry.action is Action.FILE and has_private_key(version.read_start(_START_BYTES)):
            return KEY
        if may_be_code and _is_marked_executable(entry):
            return EXECUTABLE
    return None


def _is_marked_executable(entry: Entry) -> bool:
    """Return whether a file has no suffix and the executable bit, on a disk that does not always set that bit."""
    if not entry.mode & stat.S_IXUSR or Path(entry.path).suffix:
        return False
    directory = next(filter(Path.is_dir, Path(entry.path).parents))
    with contextlib.suppress(OSError), tempfile.TemporaryFile(prefix=STAGING_PREFIX, dir=directory) as probe:
        return not os.fstat(probe.fileno()).st_mode & stat.S_IXUSR
    return True


def _add_to_digest(pieces: Iterable[bytes], update: Callable[[bytes], None]) -> Iterator[bytes]:
    for piece in pieces:
        update(piece)
        yield piece
