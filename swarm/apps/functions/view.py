"""A sandboxed process's view of the shared files.

Each call is a transaction. It starts from the caller's files as they were at its submission, and afterwards its changes
are recorded and undone. An attempt whose result is lost therefore leaves nothing that another call could see.

A copy is neither current nor locked, and has other times than its original. A call may therefore only create files,
overwrite those that it has not examined, change those that its arguments name, and append to the files of ``logging``.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import io
import logging
import os
import pickle
import posix  # the observer has wrapped the functions of os
import stat
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from swarm.apps.functions.file_events import UNOBSERVED, decode_flags
from swarm.apps.functions.inputs import Arguments
from swarm.apps.functions.sandbox_recorder import Access, SandboxRecorder
from swarm.apps.functions.stray_paths import StrayPaths
from swarm.apps.functions.unshared import UnsharedFiles
from swarm.apps.functions.wrappers import watch_method
from swarm.content.environment import Kind
from swarm.content.layout import CODE_LAYER, SNAPSHOT_LAYER, UPPER_LAYER, Layout, find_root
from swarm.errors import ConfigurationError
from swarm.ipfs.file_archive import (
    MAX_CHANGES,
    TAIL_BYTES,
    Action,
    Entry,
    Stored,
    digest_pieces,
    digest_tail,
    find_entry,
    read_archive,
    write_file,
)
from swarm.system.process.retention import delete_tree

#: The upper layer is listed after every call, so a process is replaced once that has so many entries.
_MAX_UPPER_ENTRIES: Final = 1500
_MAX_REPORTED: Final = 100
_DEFAULT_UMASK: Final = 0o022
#: The clock for files lags behind the precise one.
_TICK_NS: Final = 20_000_000

Stamps = dict[str, tuple[int, ...]]


class View:
    """The files of this process.

    Args:
        layout: The caller's paths.
        prefix: Without a sandbox, the directory below which they are reproduced. Only relative paths then lead to
            them. All paths have the prefix, except in the layers and in what goes to and from the caller.

    Attributes:
        recorder: Records what calls do with the shared files.
        findings: What the outputs have that does not reach the caller, or means nothing there.
        misread: The paths of which the last call has used a part of the status that differs from the caller's.
        examined: Those of which it may have, because a command or a library has asked for that.
        with_mode: Those whose modes it has set.
        fault: The host's own trouble, after which the process runs no further call. See ``apps.functions.supervisor``.
        is_in_call: The changes of a call are being recorded, and not those of an initializer.
        is_importing: The program's modules are being imported.
        is_program_running: The program's code is running, and not this class, which reads files too.
        on_first_import: Called once, when those have been imported, and before any call.
    """

    is_fetching = False
    _lower_layers: tuple[str, ...] = (CODE_LAYER, SNAPSHOT_LAYER)

    def __init__(self, layout: Layout, prefix: str = "") -> None:
        self.layout: Final = layout.relocate(prefix)
        self.prefix: Final = prefix
        self._layers: Final = [os.path.realpath(prefix + layer) for layer in self._lower_layers]
        self.findings: Final[set[tuple[Kind, str]]] = set()
        self.misread: Collection[str] = ()
        self.examined: Collection[str] = ()
        self.with_mode: Collection[str] = ()
        self.fault: str | None = None
        self.is_in_call = False
        self._callers_umask: int | None = None
        self.is_importing = False
        self.on_first_import: Callable[[], None] | None = None
        #: The directory below which everything appears that this process writes.
        self._upper: Final = UPPER_LAYER if os.path.isdir(UPPER_LAYER) else ""
        self._temporary: Final = os.environ["TMPDIR"]
        self._changes_file: Final = f"{self._temporary}/.changes"
        self._has_changes = False
        #: The entries of each of the caller's updates, and of what the initializer has changed.
        self._updates: dict[bytes | Path, list[Stored]] = {}
        self._initialized: list[Stored] = []
        #: The entries that take precedence over the lower layers.
        self._overrides: dict[str, Stored] = {}
        #: The files that stay open for writing between calls.
        self._open: set[str] = set()
        self.is_program_running = False
        self.recorder: Final = SandboxRecorder(self.layout, prefix)
        self._lay_out()
        self._stamps = self._list_upper()
        self._unshared: Final = UnsharedFiles(self.layout, self._upper, prefix)
        self.stray: Final = StrayPaths(layout.shared, prefix)
        self._reported_count = 0
        self._logs: Final[set[str]] = set()
        watch_method(logging.FileHandler, "_open", self._note_log)

    @property
    def is_crowded(self) -> bool:
        """True if the process must be replaced. After a fault, it may have files that nothing has recorded."""
        return self.fault is not None or (bool(self._upper) and len(self._stamps) > _MAX_UPPER_ENTRIES)

    def install_hooks(self) -> None:
        """Observe Python's functions, in a process that is not supervised."""
        if self.layout.shared:
            self.recorder.install()
        if self.layout.shared and self.prefix:
            sys.addaudithook(self._audit)

    def begin_task(self, submitted_ns: int, arguments: Sequence[bytes]) -> None:
        """Note when a task's calls were submitted, and their pickled arguments. Only fetching needs those."""

    def adopt_umask(self, umask: int | None) -> None:
        """Use the program's umask. An initializer or a call may set another afterwards."""
        if umask is not None and umask != self._callers_umask:
            self._callers_umask = umask
            os.umask(umask)

    def update(self, updates: Sequence[bytes | Path]) -> None:
        """Show the snapshot with these updates."""
        if list(updates) == list(self._updates):
            return
        self._updates = {update: self._updates.get(update) or self._receive(update) for update in updates}
        earlier = self._overrides
        self._overrides = {one.entry.path: one for part in (self._initialized, *self._updates.values()) for one in part}
        with self._pause():
            self._restore({path for path, _ in earlier.items() ^ self._overrides.items()})

    @contextlib.contextmanager
    def discard_changes(self) -> Iterator[None]:
        """Undo what imports do. The program has already done that on the caller's machine."""
        self.is_importing = True
        self._unshared.note_outputs()
        self.is_program_running = True
        on_imported, self.on_first_import = self.on_first_import, None
        try:
            yield
        finally:
            self.is_program_running = False
            self.is_importing = False
            with self._pause():
                paths = self._find_touched()
                self.recorder.end_call(None, paths, self._find_original)
                self._restore(paths)
            self._unshared.discard_changes()
        if on_imported is not None:
            on_imported()

    def claim_directory(self, path: str) -> None:
        self._unshared.claim(os.path.abspath(path))

    def report_unshared(self, *, with_hidden: bool) -> list[str]:
        """Name the new outputs outside the shared paths in the changes, and return a few of them for a warning."""
        if self._reported_count > _MAX_REPORTED and not self.layout.shared:
            return []
        paths = self._unshared.take_outputs()
        if paths and self.layout.shared:
            names = b"\0".join(map(self._encode, paths))
            entry = Entry(os.fsencode(UPPER_LAYER), Action.UNSHARED, len(names))
            with contextlib.suppress(OSError):  # the call has filled the memory, and its changes matter more
                self._save([Stored(entry, io.BytesIO(names))], 0, 0)
        if not (self.layout.shared or with_hidden):  # a hidden file is probably an unknown library's
            paths = [path for path in paths if "/." not in path.removeprefix(self.layout.directory)]
        self._reported_count += len(paths)
        return list({os.path.dirname(path): path for path in reversed(paths)}.values())[:_MAX_REPORTED]

    @contextlib.contextmanager
    def record_changes(self, index: int | None, arguments: Arguments) -> Iterator[None]:
        """Record and undo the changes of a task's call. Those of an initializer, which has no index, also stay."""
        started_ns = time.time_ns() - _TICK_NS
        self.recorder.begin_call(index)
        self._unshared.begin_call()
        self.stray.error = None
        self.is_in_call = index is not None
        self.is_program_running = True
        try:
            yield
        except BaseException as exc:
            traceback.clear_frames(exc.__traceback__)  # this closes the files that the call has left open
            raise
        finally:
            self.is_program_running = self.is_in_call = False
            with self._pause():
                paths = self._find_touched()
                self.recorder.end_call(None if index is None else arguments, paths, self._find_original)
                if self.stray.error is not None:
                    self._restore(paths)
                    raise self.stray.error
                if self.fault is not None:
                    with contextlib.suppress(OSError):  # the disk may still be full
                        self._restore(paths)
                    # Callers of every release repeat a call that raises this, if it can move.
                    raise ConfigurationError(f"the call's result and files were discarded, because {self.fault}")
                if paths:
                    self._finish_call(paths, index, started_ns, arguments)

    def copy_result(self, value: object) -> object:
        data = pickle.dumps(value)
        self._check_prefix("value", [data])
        return pickle.loads(data)  # noqa: S301

    def _check_prefix(self, kind: str, pieces: Iterable[bytes]) -> None:
        """Look for the random name in the prefix. A pickled path has its parts separately."""
        if self.prefix and any(os.fsencode(Path(self.prefix).parent.name) in piece for piece in pieces):
            self.findings.add((Kind.RELOCATED, kind))

    def take_changes(self) -> bytes | None:
        """Return the path of an archive with the changes since the last call of this method, if there are any."""
        if not self._has_changes:
            return None
        self._has_changes = False
        return os.fsencode(self._changes_file)

    def has_original(self, path: str) -> bool:
        return self._find_original(path) is not None

    def has_directory(self, file: Any) -> bool:
        """Return whether a path is one of the caller's directories, and not one that a call has created."""
        original = self._find_original(self.layout.resolve(os.fsdecode(file)))
        return original is not None and original.entry.action is Action.DIRECTORY

    def _note_log(self, handler: logging.FileHandler) -> None:
        self._logs.add(self.layout.resolve(handler.baseFilename))

    def _pause(self) -> contextlib.AbstractContextManager[None]:
        return self.recorder.pause()

    def _receive(self, update: bytes | Path) -> list[Stored]:
        return list(map(self._add_prefix, _read_update(update)))

    def _add_prefix(self, stored: Stored) -> Stored:
        if not self.prefix:
            return stored
        return stored._replace(entry=replace(stored.entry, raw_path=os.fsencode(self.prefix + stored.entry.path)))

    def _encode(self, path: str) -> bytes:
        """Return the caller's form of a path."""
        return os.fsencode(path.removeprefix(self.prefix))

    def _finish_call(self, paths: set[str], index: int | None, started_ns: int, arguments: Arguments) -> None:
        try:
            changes = [change for path in sorted(paths) for change in self._describe(path)]
            changes = self._annotate(changes, arguments)
            self._check_prefix("file", (piece for one in changes if one.entry.size_bytes for piece in one.read()))
            self._save(self._check_outputs(changes), 0 if index is None else index + 1, started_ns)
        except BaseException:
            self._restore(paths)
            raise
        if index is None:
            self._keep({change.entry.path for change in changes})
            self._stamps = self._list_upper()
        else:
            self._undo([change.entry for change in changes])

    def _annotate(self, changes: Sequence[Stored], arguments: Arguments) -> list[Stored]:
        """Add what the caller needs in order to judge some changes, and to give them their modes and times."""
        named = {self.layout.resolve(os.path.join(self.layout.directory, text)) for text in arguments.texts}
        times = sorted({change.entry.modified_ns for change in changes}, reverse=True)
        ages = {modified_ns: min(age, MAX_CHANGES) for age, modified_ns in enumerate(times)}
        # Otherwise, the caller would take the mode from a file that seems to have been moved.
        may_move = self.is_fetching and any(change.entry.is_removal for change in changes)
        removed = {change.entry.path for change in changes if change.entry.action is Action.DELETE}
        trees = named & removed
        annotated = []
        for change in changes:
            entry = replace(
                change.entry,
                is_forbidden=not self._may_change(change.entry, named, trees),
                is_mode_chosen=may_move or self._is_mode_chosen(change.entry),
                age=ages[change.entry.modified_ns],
            )
            annotated.append(change._replace(entry=entry))
        return annotated

    def _may_change(self, entry: Entry, named: Collection[str], trees: Collection[str]) -> bool:
        """Apply this module's rule, given the paths in a call's arguments, and those of them that it has removed."""
        if entry.old_digest is None:
            return True
        if find_root(entry.path, self.misread):
            return False
        if entry.path in named or find_root(entry.path, trees):
            return True
        is_only_written = self.recorder.get_access(entry.path) & ~Access.TEST == Access.WRITE
        return entry.action is Action.FILE and is_only_written and entry.path not in self.examined

    def _is_mode_chosen(self, entry: Entry) -> bool:
        umask = _DEFAULT_UMASK if self._callers_umask is None else self._callers_umask
        default = (0o777 if entry.action is Action.DIRECTORY else 0o666) & ~umask
        if entry.mode != default or entry.path in self.with_mode:
            return True
        return self.is_fetching and entry.old_digest is not None

    def _check_status(self, new: Stored, old: Stored | None) -> None:
        """Report what no entry can say: a hard link, a special bit, or another mode of an existing directory."""
        status = posix.lstat(new.entry.path, dir_fd=UNOBSERVED)
        is_lost = new.entry.path in self.with_mode and bool(stat.S_IMODE(status.st_mode) & ~0o777)
        if new.entry.action is Action.FILE:
            is_lost |= status.st_nlink > 1 and old is None
        if is_lost or self._has_other_access(new, old):
            self.findings.add((Kind.ATTRIBUTES, new.entry.path.removeprefix(self.prefix)))

    def _has_other_access(self, new: Stored, old: Stored | None) -> bool:
        """Return whether other users' access to one of the caller's directories has changed."""
        if not self.is_fetching or old is None or not old.entry.action is new.entry.action is Action.DIRECTORY:
            return False
        before, after = (posix.lstat(path, dir_fd=UNOBSERVED).st_mode for path in (str(old.source), new.entry.path))
        return bool((before ^ after) & 0o077)

    def _check_outputs(self, changes: Sequence[Stored]) -> Sequence[Stored]:
        """Say in a call's changes whether it has left outputs here, because it must then remove nothing."""
        if not any(change.entry.is_removal or _is_replacement(change.entry) for change in changes):
            return changes
        returns_file = any(change.entry.action is Action.FILE and change.entry.size_bytes for change in changes)
        has_unshared = self._unshared.has_outputs(self._identify_moved(changes), returns_file=returns_file)
        has_unshared |= self.stray.may_hide_output()
        return [change._replace(entry=replace(change.entry, has_unshared=has_unshared)) for change in changes]

    def _identify_moved(self, changes: Sequence[Stored]) -> set[tuple[int, int]]:
        """Return the size and time of each removed file."""
        moved = set()
        for entry in (change.entry for change in changes):
            if entry.is_removal and (old := self._find_original(entry.path)) and old.entry.size_bytes:
                moved.add((old.entry.size_bytes, old.entry.modified_ns))
        return moved

    def _copy_layers(self) -> None:
        for layer in filter(os.path.isdir, self._layers):
            _copy_layer(layer, self.prefix)

    def _lay_out(self) -> None:
        if not self._upper:
            self._copy_layers()
        for link, target in self.layout.links.items():
            os.makedirs(os.path.dirname(link), exist_ok=True)
            if not os.path.lexists(link):
                os.symlink(target, link)
        for directory in (
            self.layout.directory,
            self.layout.home,
            *self.layout.empty,
            *map(os.path.dirname, self.layout.shared),
        ):
            with contextlib.suppress(OSError):  # it is within a read-only directory
                os.makedirs(directory, exist_ok=True)
        os.umask(_DEFAULT_UMASK)
        os.environ["HOME"] = self.layout.home
        os.chdir(self.layout.directory)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if self.is_program_running:
            self.stray.check(event, args)

    def _list_upper(self) -> Stamps:
        return _list_stamps(self._upper, self.layout.shared, self._temporary.__eq__)

    def _find_touched(self) -> set[str]:
        """Return the paths that may have changed."""
        stamps = self._list_upper()
        if not stamps and not self._stamps:
            return set()
        paths = {path for path, _ in stamps.items() ^ self._stamps.items()}
        paths.update(root for root in self.layout.shared if not os.path.lexists(root))  # a parent may have gone
        for path in [path for path in paths if self._hides_lower_layers(path)]:
            for layer in self._layers:
                paths.update(self.prefix + one for one in _list_stamps(layer, [path.removeprefix(self.prefix)]))
        self._find_open(stamps)
        # Writing to a memory map does not always change the time.
        paths.update(self.recorder.list_written() & stamps.keys())
        return paths

    def _hides_lower_layers(self, path: str) -> bool:
        return not os.path.isdir(self._upper + path) or "user.overlay.opaque" in os.listxattr(self._upper + path)

    def _find_open(self, paths: Collection[str]) -> None:
        """Note the files that are still open. Streams are made to append, because their content is about to go."""
        self._open = set()
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            with contextlib.suppress(OSError):
                if (path := os.readlink(f"/proc/self/fd/{descriptor}")) in paths:
                    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
                    if flags & os.O_WRONLY:
                        flags |= os.O_APPEND
                        fcntl.fcntl(descriptor, fcntl.F_SETFL, flags)
                    if flags & os.O_ACCMODE:
                        self._open.add(path)
                        for operation in decode_flags(flags):
                            self.recorder.note(operation, path)

    def _find_original(self, path: str) -> Stored | None:
        if stored := self._overrides.get(path):
            return None if stored.entry.action is Action.DELETE else stored
        for layer in self._layers:
            if stored := find_entry(path.removeprefix(self.prefix), layer):
                return self._add_prefix(stored)
        return None

    def _describe(self, path: str) -> Iterator[Stored]:
        """Yield the changes that lead from a path's original to its present state."""
        access = self.recorder.get_access(path)
        old = self._find_original(path)
        new = find_entry(path)
        if old is not None and (new is None or new.entry.action not in (old.entry.action, Action.UNSUPPORTED)):
            digest = digest_pieces(old.read()) if old.entry.action is Action.FILE else None
            yield Stored(Entry(old.entry.raw_path, Action.DELETE, old_digest=digest), path)
            old = None
        if new is None:
            return
        self._check_status(new, old)
        if new.entry.action is Action.FILE:
            yield from filter(None, [_describe_file(old, new, access, is_log=path in self._logs)])
        elif new.entry.action is Action.DIRECTORY and (old is None or self._has_other_access(new, old)):
            mode = posix.lstat(path).st_mode & 0o777
            yield new._replace(entry=replace(new.entry, mode=mode, is_certain=old is not None))
        elif old is None or old.entry != new.entry:
            yield new

    def _save(self, changes: Sequence[Stored], call: int, started_ns: int) -> None:
        if not changes:
            return
        if len(changes) > MAX_CHANGES:
            raise OSError(errno.EDQUOT, f"the call changed {len(changes):,} files, and the limit is {MAX_CHANGES:,}")
        start = os.path.getsize(self._changes_file) if self._has_changes else 0
        try:
            with open(self._changes_file, "ab" if start else "wb") as archive:
                for change in changes:
                    entry = replace(change.entry, raw_path=self._encode(change.entry.path), call=call)
                    if started_ns <= entry.modified_ns <= time.time_ns():
                        entry = replace(entry, modified_ns=0)
                    change._replace(entry=entry).write_to(archive)
        except OSError:
            os.truncate(self._changes_file, start)
            raise
        self._has_changes = True

    def _keep(self, paths: Iterable[str]) -> None:
        with tempfile.NamedTemporaryFile(prefix=".", dir=self._temporary, delete=False) as archive:
            for path in paths:
                (find_entry(path) or Stored(Entry(os.fsencode(path), Action.DELETE), path)).write_to(archive)
        self._initialized = _read_update(Path(archive.name))
        self._overrides.update((stored.entry.path, stored) for stored in self._initialized)

    def _undo(self, changes: Sequence[Entry]) -> None:
        others = set()
        for entry in changes:
            old = self._find_original(entry.path)
            if entry.action is Action.APPEND and entry.old_size_bytes and old and old.entry.mode == entry.mode:
                os.truncate(entry.path, entry.old_size_bytes)
                os.utime(entry.path, ns=(old.entry.modified_ns, old.entry.modified_ns))
            else:
                others.add(entry.path)
        self._restore(others)

    def _restore(self, paths: Collection[str]) -> None:
        for path in sorted(paths):
            old = self._find_original(path)
            new = find_entry(path)
            if old is None and new is not None and any(find_root(file, [path]) for file in self._open):
                old = new._replace(entry=replace(new.entry, size_bytes=0))  # later writes to it must not get lost
            _replace(path, new, old)
        self._stamps = self._list_upper()


def _is_replacement(entry: Entry) -> bool:
    return entry.action is Action.FILE and entry.old_digest is not None


def _describe_file(old: Stored | None, new: Stored, access: Access, *, is_log: bool) -> Stored | None:
    if old is not None and old.entry == new.entry and digest_pieces(old.read()) == digest_pieces(new.read()):
        return None
    if is_log and access & ~(Access.READ | Access.TEST) == Access.APPEND and (append := _describe_append(old, new)):
        return append
    digest = None if old is None else digest_pieces(old.read())
    was_read = Access.DATABASE in access or (old is not None and Access.READ in access)
    if Access.APPEND in access and new.entry.size_bytes:  # the call has started at the end of its copy
        was_read = True
    is_certain = access in (Access.WRITE, Access.APPEND)
    return new._replace(entry=replace(new.entry, old_digest=digest, was_read=was_read, is_certain=is_certain))


def _describe_append(old: Stored | None, new: Stored) -> Stored | None:
    old_bytes = 0 if old is None else old.entry.size_bytes
    added_bytes = new.entry.size_bytes - old_bytes
    path = new.entry.path
    if old is not None and (added_bytes < 0 or old.entry.mode != new.entry.mode or not _has_same_tail(old, path)):
        return None
    entry = replace(new.entry, action=Action.APPEND, size_bytes=added_bytes, old_size_bytes=old_bytes, is_certain=True)
    return Stored(entry, path, old_bytes)


def _has_same_tail(old: Stored, path: str) -> bool:
    end = old.entry.size_bytes
    start = max(0, end - TAIL_BYTES)
    tail = Stored(replace(old.entry, size_bytes=end - start), old.source, old.offset + start)
    return digest_pieces(tail.read()) == digest_tail(path, end)


def _replace(path: str, present: Stored | None, wanted: Stored | None) -> None:
    """Make a path match an entry. A file is rewritten in place, because it may be open."""
    if present is not None and present.entry.action is not Action.UNSUPPORTED:
        os.chmod(path, 0o755)  # noqa: S103 -- no other user sees this file system
    if present is not None and (wanted is None or wanted.entry.action is not present.entry.action):
        if present.entry.action is Action.DIRECTORY:
            delete_tree(Path(path))
        else:
            os.unlink(path)
    elif present is not None and present.entry.action is Action.FILE and posix.lstat(path).st_nlink > 1:
        os.unlink(path)  # a call has made it a link to another file
    if wanted is not None and wanted.entry.action is Action.DIRECTORY:
        os.makedirs(path, exist_ok=True)
    elif wanted is not None and wanted.entry.action is Action.FILE:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        write_file(wanted, path)


def _read_update(update: bytes | Path) -> list[Stored]:
    if isinstance(update, bytes):
        return list(read_archive(io.BytesIO(update), MAX_CHANGES))
    with update.open("rb") as archive:
        return [stored._replace(source=str(update)) for stored in read_archive(archive, MAX_CHANGES)]


def _copy_layer(layer: str, prefix: str) -> None:
    for path in sorted(_list_stamps(layer, [""])):
        if path and not os.path.lexists(prefix + path):
            _replace(prefix + path, None, find_entry(path, layer))


def _list_stamps(layer: str, roots: Iterable[str], is_skipped: Callable[[str], bool] = lambda _: False) -> Stamps:
    """Return a value that changes with each path at or below some paths of a layer."""
    stamps: Stamps = {}
    pending = list(roots)
    while pending:
        path = pending.pop()
        if is_skipped(path) or path.endswith("/__pycache__"):
            continue
        try:
            status = posix.lstat(layer + path or "/", dir_fd=UNOBSERVED)
        except (FileNotFoundError, NotADirectoryError):
            continue
        if stat.S_ISDIR(status.st_mode):
            stamps[path] = (status.st_ino,)
            pending += [f"{path}/{name}" for name in posix.listdir(layer + path or "/")]
        else:
            stamps[path] = (status.st_ino, status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return stamps
