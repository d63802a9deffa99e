"""The view of a process whose files are fetched. Its supervisor has the mirror, and knows which paths may differ."""

from __future__ import annotations

import contextlib
import importlib
import io
import os
import posix
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from importlib.machinery import SourceFileLoader
from types import SimpleNamespace
from typing import Any, Final

import msgspec

from swarm.apps.functions.fetching.predictions import MAX_ARGUMENT_BYTES
from swarm.apps.functions.file_events import UNOBSERVED
from swarm.apps.functions.inputs import Arguments
from swarm.apps.functions.view import Stamps, View
from swarm.content.file_uses import TaskUses
from swarm.content.layout import CODE_LAYER, ORIGINALS_LAYER, Layout
from swarm.content.offered_files import Opening, Seen, Versions
from swarm.content.signed_pickles import sign_pickle
from swarm.ipfs.file_archive import Action, Entry, Stored

_MODULE_SUFFIXES: Final = (".py", ".so")


class FetchingView(View):
    """The files of this process. Any of the caller's paths may be among them, so it returns all changes."""

    is_fetching = True
    _lower_layers = (ORIGINALS_LAYER,)

    def __init__(self, layout: Layout, prefix: str, result_key: str) -> None:
        self._result_key: Final = result_key
        self._state: Any = SimpleNamespace(has_written=False)  # a keeper has no supervisor, and changes nothing
        self._calls: dict[int, Versions] = {}
        self._opened: dict[int, dict[bytes, Opening]] = {}
        self._holds_files = False
        super().__init__(msgspec.structs.replace(layout, shared=layout.offered, empty=()), prefix)

    def attach(self, call_mirror: Callable[..., Any], is_shared: Callable[[str], bool], state: Any) -> None:
        """Begin to use a supervisor, given the ``State`` that it shares with this process."""
        self._call_mirror = call_mirror
        self._state = state
        self.recorder.is_shared = is_shared
        self._unshared.is_fetched = is_shared
        self._unshared.has_written = self._has_written

    def begin_task(self, submitted_ns: int, arguments: Sequence[bytes]) -> None:
        arguments = [data if len(data) <= MAX_ARGUMENT_BYTES else b"" for data in arguments]
        self._holds_files = self._call_mirror("begin_task", submitted_ns, arguments)

    @contextlib.contextmanager
    def record_changes(self, index: int | None, arguments: Arguments) -> Iterator[None]:
        try:
            with super().record_changes(index, arguments):
                yield
        finally:
            keys = self.recorder.list_last_keys()
            is_used = bool(keys) or self._has_written()
            opened = self._call_mirror("list_opened") if is_used or self._holds_files else {}
            versions = self._call_mirror("end_call", keys) if is_used else {}
            if index is not None:
                self._opened[index] = opened
                self._calls[index] = versions

    def report_versions(self, uses: TaskUses | None) -> None:
        """Add the versions of a task's files to its changes, so that a resumed run can compare them.

        Their signature shows the caller that the changes come from a host that it still trusts.
        """
        seen = Seen(self._call_mirror("describe", set(uses.iter_all_keys() if uses else ())), self._calls, self._opened)
        self._calls = {}
        self._opened = {}
        data = sign_pickle(msgspec.msgpack.encode(seen), self._result_key)
        self._save([Stored(Entry(os.fsencode(ORIGINALS_LAYER), Action.SEEN, len(data)), io.BytesIO(data))], 0, 0)

    def add_modules(self) -> None:
        """Let imports have the modules as the program has imported them, even if their files have changed or stay.

        Everything else that opens those paths gets the caller's present files.
        """
        sources = {}
        for path in self.layout.list_code_files():
            if path.endswith(_MODULE_SUFFIXES):
                sources[path] = os.path.realpath(self.prefix + CODE_LAYER + path.removeprefix(self.prefix))
                shutil.copyfile(sources[path], path)
        get_data = SourceFileLoader.get_data

        def read_bundled(loader: SourceFileLoader, path: str) -> bytes:
            return get_data(loader, sources.get(path, path))

        SourceFileLoader.get_data = read_bundled  # type: ignore[method-assign, assignment]
        importlib.invalidate_caches()  # they have the listings of the empty directories
        self._unshared.discard_changes()

    def _has_written(self) -> bool:
        return bool(self._state.has_written)

    @contextlib.contextmanager
    def _pause(self) -> Iterator[None]:
        self._state.is_undoing = True
        try:
            with super()._pause():
                yield
        finally:
            self._state.is_undoing = False

    def _copy_layers(self) -> None:
        """Create only directories, because a keeper cannot restore the files that a job replaces."""
        for directory in (self.prefix + ORIGINALS_LAYER, *map(os.path.dirname, self.layout.list_code_files())):
            os.makedirs(directory, exist_ok=True)

    def _list_upper(self) -> Stamps:
        paths = self._call_mirror("list_changed") if self._has_written() else {}
        return {path: (number, *_stamp(path)) for path, number in paths.items()}

    def _find_touched(self) -> set[str]:
        stamps = self._list_upper()
        if not stamps:
            return set()
        self._find_open(stamps)
        paths = {path for path, _ in stamps.items() - self._stamps.items()}
        return paths | (self.recorder.list_written() & stamps.keys())

    def _undo(self, changes: Sequence[Entry]) -> None:
        if modes := {entry.path: entry.mode for entry in changes if entry.action is Action.DIRECTORY}:
            self._call_mirror("note_directories", modes)
        super()._undo(changes)

    def _keep(self, paths: Iterable[str]) -> None:
        self._call_mirror("keep_changes")


def _stamp(path: str) -> tuple[int, ...]:
    try:
        status = posix.lstat(path, dir_fd=UNOBSERVED)
    except OSError:
        return ()
    return status.st_ino, status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns
