"""The changes that calls return to the shared files, and their summary at the end of the program."""

from __future__ import annotations

import atexit
import collections
import contextlib
import functools
import itertools
import os
import tempfile
import time
import weakref
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from swarm.apps.functions.holders import Holders
from swarm.apps.functions.pool.bundles import read_environment
from swarm.apps.functions.privacy.names import HIDDEN
from swarm.apps.programs import reasons
from swarm.apps.programs.files import in_use
from swarm.apps.programs.files.changes import Changes, Doubt, Written, check_count, set_aside
from swarm.apps.programs.files.kept import KeptFiles
from swarm.apps.programs.files.offer import cover_changes
from swarm.apps.programs.files.permissions import iter_private
from swarm.apps.programs.files.returned_paths import NOT_OFFERED, READ_ONLY, is_misspelled
from swarm.apps.programs.files.tracking import attribute_writes
from swarm.apps.programs.files.versions import is_unchanged
from swarm.apps.programs.files.writing import Conflict
from swarm.apps.programs.hosts.client import HUBS
from swarm.apps.programs.pickles.parts import discard
from swarm.apps.programs.reasons import NeedsThisMachine, Obstacle
from swarm.apps.programs.receiving.file_summary import Summary
from swarm.apps.programs.receiving.output import find_output
from swarm.apps.programs.resuming.history import History
from swarm.client.results import Result
from swarm.content.environment import Kind
from swarm.content.file_uses import Use
from swarm.content.layout import Layout, find_root
from swarm.content.manifest import Relayed
from swarm.content.offered_files import Node, Seen, select_versions
from swarm.content.signed_pickles import SIGNATURE_BYTES, is_signed_pickle
from swarm.errors import MalformedInput, SwarmError
from swarm.ipfs.file_archive import MAX_CHANGES, Action, Stored, read_archive
from swarm.ipfs.trees import MAX_INPUT_BYTES
from swarm.model import TaskId
from swarm.system.text.paths import show_path
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line

if TYPE_CHECKING:
    from swarm.client.client import Client

_MAX_SPOOLED_BYTES: Final = 1_000_000
#: Enough for the names of about 100,000 outputs of one task.
_MAX_NAMES_BYTES: Final = 10_000_000
_REMEDIES: Final = {
    NOT_OFFERED: "To let calls change it, name its directory on the command line, or name all paths with --files.",
    HIDDEN: "To share a hidden directory, name it with --files, beside the other paths that calls use.",
    READ_ONLY: "To let calls change a path, name it with --files instead of --read.",
}
_DOUBTS: Final = {
    Doubt.FORBIDDEN: reasons.UNNAMED_FILE,
    Doubt.REPETITION: reasons.REPEATED_CHANGE,
    Doubt.OPEN_FILE: reasons.REPLACED_OPEN_FILE,
    Doubt.LINKED: reasons.LINKED_FILE,
    Doubt.WIDENED: reasons.WIDENED_MODE,
    Doubt.ACCESS: reasons.LOST_ACCESS,
}


class _Program:
    """What all of a program's pools have received."""

    def __init__(self) -> None:
        self.kept: Final = KeptFiles()
        self.summary: Final = Summary(self.kept)
        self.written: Final[dict[str, Written]] = {}


_program = _Program()


class Author(NamedTuple):
    """The call that has made some changes."""

    history: History
    call: int
    map_key: object = None
    is_reused: bool = False
    submitted_ns: int = 0


class Returned:
    """The changes of one task's calls. ``keys`` are those with which added hosts sign.

    Attributes:
        has_fetched: Its host says that it has fetched files.
        seen: Their versions, if the user has added that host.
    """

    def __init__(
        self, client: Client, task: TaskId, changes: Relayed, layout: Layout, keys: Sequence[str] = ()
    ) -> None:
        self.has_fetched = False
        self.seen: Seen | None = None
        self._keys: Final = keys
        self._task: Final = task
        self._layout: Final = layout
        self._unshared: Final[list[str]] = []
        self._archive: Final = tempfile.SpooledTemporaryFile(_MAX_SPOOLED_BYTES)  # noqa: SIM115
        self._changes: Final[dict[int, list[Stored]]] = collections.defaultdict(list)
        self._problem: str | None = None
        weakref.finalize(self, discard, self._archive)
        try:
            self._download(client, task, changes)
        except (SwarmError, OSError) as exc:
            self._problem = str(exc)
        self._arrived_ns: Final = time.monotonic_ns()

    def find_obstacle(self, index: int) -> Obstacle | None:
        """Check the changes of a call, without any effect."""
        if self._problem is not None:
            return reasons.LOST_FILES.about(escape_line(self._problem))
        if lost := self.find_lost_output():
            return lost
        for stored in filter(None, map(self._changes.get, (0, index + 1))):
            with attribute_writes(None, ()), contextlib.suppress(SwarmError, OSError):  # applying them reports these
                if obstacle := self._find_in_use(stored):
                    return obstacle
                changes = Changes(
                    stored, self._cover(stored), _program.kept, _program.written, arrived_ns=self._arrived_ns
                )
                if obstacle := _find_obstacle(changes) or _find_update(changes):
                    return obstacle
        return None

    def find_lost_output(self) -> Obstacle | None:
        """Return the gap for an output outside the shared paths. Any of the task's calls may have written it."""
        if not self._unshared:
            return None
        return reasons.describe_difference(Kind.WRITTEN, show_path(Path(self._unshared[0])))._replace(kind="files")

    def find_changed_input(self, index: int) -> Obstacle | None:
        """Check a call's fetched files. Other calls add to its listings under Python too."""
        versions = {} if self.seen is None else self.seen.calls.get(index, {})
        for path, use, version in select_versions(versions, versions):
            if use is not Use.LISTED and not is_unchanged(path, use, version):
                return reasons.CHANGED_INPUT.about(_show(path))
        if linked := _find_linked(select_versions(versions, versions)):
            return reasons.LINKED_FILE.about(_show(linked))
        return None

    def find_held_input(self, index: int, author: Author, *, can_move: bool) -> Obstacle | None:
        """Check whether a call's files are in use. Unless one is locked, it has read what it would have read here."""
        opened = {} if self.seen is None else self.seen.opened.get(index, {})
        try:
            path = in_use.find_opened(opened, Holders(author.submitted_ns), only_locked=not can_move)
        except OSError as exc:
            return reasons.INCOMPLETE_RECORD.about(escape_line(str(exc)))
        return None if path is None else reasons.FILE_IN_USE.about(_show(path))

    def list_files(self, index: int) -> list[Stored]:
        """Return the shared files that a call has written or appended to."""
        changes = (one for one in self._changes.get(index + 1, ()) if one.entry.action in (Action.FILE, Action.APPEND))
        return [one for one in changes if self.seen is not None or find_root(one.entry.path, self._layout.shared)]

    def restrict_directories(self, copied: Iterable[str]) -> None:
        """Make the new directories as private as those that the task may have copied. Its worker lacks their modes."""
        for mode in {mode for name in copied for _, mode in iter_private(name)}:
            for changes in self._changes.values():
                for position, change in enumerate(changes):
                    if change.entry.action is Action.DIRECTORY:
                        entry = msgspec.structs.replace(
                            change.entry, mode=change.entry.mode & mode, is_mode_chosen=True
                        )
                        changes[position] = change._replace(entry=entry)

    def apply(self, index: int, function: str, author: Author, *, can_move: bool = False) -> None:
        """Apply the changes of a call, after those of its process's initializer.

        Raises:
            NeedsThisMachine: They must not be applied. Unless the call can move, they have been set aside.
            SwarmError: They cannot be saved.
        """
        try:
            if self._problem is not None:
                raise SwarmError(self._problem)
            for number in (0, index + 1):
                if stored := self._changes.pop(number, None):
                    self._apply_or_set_aside(stored, author, can_move=can_move)
        except (SwarmError, OSError) as exc:
            raise SwarmError(f"the files of {function}() were not saved: {escape_line(str(exc))}") from None

    def _apply_or_set_aside(self, stored: Sequence[Stored], author: Author, *, can_move: bool) -> None:
        with attribute_writes(author.map_key, [change.entry.path for change in stored]):
            try:
                self._apply(stored, author)
                return
            except Conflict as exc:
                obstacle = reasons.CHANGED_FILE.about(_show(exc.args[0]))
            except NeedsThisMachine as exc:
                obstacle = exc.obstacle
            if not can_move:
                with contextlib.suppress(OSError):  # the call fails anyway
                    set_aside(stored, _program.kept)
                    _program.summary.add_replaced(())
        raise NeedsThisMachine(obstacle)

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
            if change.entry.action is Action.SEEN:
                self._read_versions(b"".join(change.read()))
            elif change.entry.action is not Action.UNSHARED:
                self._changes[change.entry.call].append(change)
            elif not self._unshared:  # a task has one such entry
                self._unshared.extend(os.fsdecode(change.read_start(_MAX_NAMES_BYTES)).split("\0"))
        check_count(itertools.chain.from_iterable(self._changes.values()))

    def _read_versions(self, data: bytes) -> None:
        self.has_fetched = True
        if is_signed_pickle(data, self._keys):
            self.seen = msgspec.msgpack.decode(data[:-SIGNATURE_BYTES], type=Seen)

    def _cover(self, stored: Sequence[Stored], *, is_repeated: bool = False) -> Layout:
        """Return the layout that decides on some changes. Only an added host may use the offered paths."""
        if self.seen is None or self._layout.shared:
            return msgspec.structs.replace(self._layout, offered=())
        return cover_changes(self._layout, [change.entry.path for change in stored], is_repeated=is_repeated)

    def _apply(self, stored: Sequence[Stored], author: Author) -> None:
        is_repeated = author.is_reused and author.history.has_applied(author.call)
        changes = Changes(
            stored,
            self._cover(stored, is_repeated=is_repeated),
            _program.kept,
            _program.written,
            was_interrupted=self._was_interrupted,
            arrived_ns=self._arrived_ns,
        )
        if not is_repeated:
            _refuse(self._find_in_use(stored, author.submitted_ns) or _find_obstacle(changes))
        _refuse(self._find_unsafe_removal(changes))

        def check_staged() -> None:
            pending = [*needed, *(one for one in changes.allowed if one.entry.action is Action.DELETE)]
            _refuse(self._find_in_use(pending) or _find_doubt(changes))

        with author.history.record_changes(author.call, changes.allowed, changes.digests) as needed:
            changes.apply(needed, functools.partial(author.history.confirm_append, author.call), on_staged=check_staged)
        _program.summary.add_replaced(changes.replaced)

    def _find_unsafe_removal(self, changes: Changes) -> Obstacle | None:
        """Check that a call with a lost output removes nothing, because that output may be where a file was moved."""
        entries = [change.entry for change in changes.allowed]
        removed = next((entry.path for entry in entries if entry.is_removal), None)
        if removed is None or not (changes.find_refused() or any(entry.has_unshared for entry in entries)):
            return None
        gap = self.find_lost_output() or reasons.LOST_OUTPUT
        return gap._replace(cause=f"it deletes {_show(removed)}, although {gap.cause}")

    def _find_in_use(self, stored: Sequence[Stored], submitted_ns: int = 0) -> Obstacle | None:
        entries = (change.entry for change in stored)
        path = in_use.find_changed(entries, submitted_ns=submitted_ns, arrived_ns=self._arrived_ns)
        return None if path is None else reasons.FILE_IN_USE.about(_show(path))

    def _was_interrupted(self) -> bool:
        return any(hub.was_interrupted(self._task) for hub in list(HUBS.values()))


def _find_obstacle(changes: Changes) -> Obstacle | None:
    if path := changes.find_refused():
        reason = changes.refused[path]
        return reasons.REFUSED_FILE.about(_show(path), reason)._replace(remedy=_REMEDIES.get(reason, ""))
    if path := changes.find_conflict():
        if is_misspelled(path):
            return reasons.describe_difference(Kind.SPELLING, show_path(path))
        return reasons.CHANGED_FILE.about(_show(path))
    return _find_doubt(changes)


def _find_doubt(changes: Changes) -> Obstacle | None:
    for doubt, obstacle in _DOUBTS.items():
        if doubt in changes.doubts:
            return obstacle.about(_show(changes.doubts[doubt]))
    return None


def _find_update(changes: Changes) -> Obstacle | None:
    path = changes.find_updated()  # a lock on that file would not have bound the worker
    return None if path is None else reasons.UPDATED_FILE.about(_show(path))


def _find_linked(versions: Iterable[tuple[str, Use, Node]]) -> str | None:
    """Return one of two names under which a call has used the same file."""
    paths: dict[tuple[object, ...], str] = {}
    for path, _, version in versions:
        if version.is_file and version.inode and paths.setdefault(version.stamp, path) != path:
            return path
    return None


def _refuse(obstacle: Obstacle | None) -> None:
    if obstacle is not None:
        raise NeedsThisMachine(obstacle)


def _show(path: str) -> str:
    return escape_line(show_path(path))


def receive_changes(client: Client, result: Result, layout: Layout, keys: Sequence[str] = ()) -> Returned | None:
    """Download the changes of a finished task, if it has any."""
    try:
        output = find_output(result)
    except SwarmError:  # the call has failed without a report, and its error says so
        return None
    if output is None or output.changes is None:
        return None
    returned = Returned(client, result.task, output.changes, layout, keys)
    if report := read_environment(result):
        returned.restrict_directories(
            name for kind, name in report.observations if kind == Kind.COPIED and "\0" not in name
        )
    return returned


def _summarize(pid: int) -> None:
    if pid == os.getpid():
        _program.summary.show()


atexit.register(_summarize, os.getpid())
