"""The view of a process whose files are fetched. Its supervisor has the mirror, and knows which paths may differ."""

from __future__ import annotations

import contextlib
import io
import itertools
import os
import posix
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from swarm.content.file_archive import Action, Entry, Stored
from swarm.content.file_uses import TaskUses
from swarm.content.layout import CODE_LAYER, ORIGINALS_LAYER, Layout
from swarm.content.offered_files import Seen
from swarm.content.signed_pickles import sign_pickle
from swarm.functions.fetching.predictions import MAX_ARGUMENT_BYTES
from swarm.functions.file_events import UNOBSERVED
from swarm.functions.inputs import Arguments
from swarm.functions.view import Stamps, View

__all__: list[str] = []

_MODULE_SUFFIXES: Final = (".py", ".so")


class FetchingView(View):
    """The files of this process. Any of the caller's paths may be among them, so it returns all changes."""

    is_fetching = True
    _lower_layers = (ORIGINALS_LAYER,)

    def __init__(self, layout: Layout, prefix: str, result_key: str) -> None:
        self._result_key: Final = result_key
        self._call_mirror: Callable[..., Any] = lambda *_: {}  # a keeper has no supervisor, and changes nothing
        self._keys: dict[int, tuple[int, ...]] = {}
        super().__init__(msgspec.structs.replace(layout, shared=layout.offered, empty=()), prefix)

    def attach(self, call_mirror: Callable[..., Any], is_shared: Callable[[str], bool]) -> None:
        self._call_mirror = call_mirror
        self.recorder.is_shared = is_shared
        self._unshared.is_fetched = is_shared

    def begin_task(self, submitted_ns: int, arguments: Sequence[bytes]) -> None:
        arguments = [data if len(data) <= MAX_ARGUMENT_BYTES else b"" for data in arguments]
        self._call_mirror("begin_task", submitted_ns, arguments)

    @contextlib.contextmanager
    def record_changes(self, index: int | None, arguments: Arguments) -> Iterator[None]:
        try:
            with super().record_changes(index, arguments):
                yield
        finally:
            if index is not None:
                self._keys[index] = self.recorder.list_last_keys()
            self._call_mirror("end_call")

    def report_versions(self, uses: TaskUses | None) -> None:
        """Add the versions of a task's files to its changes, so that a resumed run can compare them.

        Their signature shows the caller that the changes come from a host that it still trusts.
        """
        keys = set(itertools.chain(uses.iter_all_keys() if uses else (), *self._keys.values()))
        seen = Seen(self._call_mirror("describe", keys), self._keys)
        self._keys = {}
        data = sign_pickle(msgspec.msgpack.encode(seen), self._result_key)
        self._save([Stored(Entry(os.fsencode(ORIGINALS_LAYER), Action.SEEN, len(data)), io.BytesIO(data))], 0, 0)

    def _copy_layers(self) -> None:
        """Copy the modules as the program has imported them. The bundle's other files may change, and are fetched."""
        for path in self.layout.list_code_files():
            os.makedirs(os.path.dirname(path), exist_ok=True)
            if path.endswith(_MODULE_SUFFIXES):
                shutil.copyfile(self.prefix + CODE_LAYER + path.removeprefix(self.prefix), path)

    def _list_upper(self) -> Stamps:
        paths = self._call_mirror("list_changed")
        return {path: (number, *_stamp(path)) for path, number in paths.items()}

    def _find_touched(self) -> set[str]:
        stamps = self._list_upper()
        if not stamps:
            return set()
        self._find_open(stamps)
        paths = {path for path, _ in stamps.items() - self._stamps.items()}
        return paths | (self.recorder.list_written() & stamps.keys())

    def _keep(self, paths: Iterable[str]) -> None:
        self._call_mirror("keep_changes")


def _stamp(path: str) -> tuple[int, ...]:
    try:
        status = posix.lstat(path, dir_fd=UNOBSERVED)
    except OSError:
        return ()
    return status.st_ino, status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns
