"""The view of a process whose files are fetched. Its supervisor has the mirror, and knows which paths may differ."""

from __future__ import annotations

import contextlib
import io
import os
import posix
import shutil
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from swarm.content.file_archive import Action, Entry, Stored
from swarm.content.file_uses import TaskUses
from swarm.content.layout import CODE_LAYER, ORIGINALS_LAYER, Layout
from swarm.content.signed_pickles import sign_pickle
from swarm.functions.fetching.predictions import MAX_ARGUMENT_BYTES
from swarm.functions.file_events import UNOBSERVED
from swarm.functions.inputs import Arguments
from swarm.functions.view import Stamps, View

if TYPE_CHECKING:
    from swarm.functions.supervisor.client import Supervisor

__all__: list[str] = []

_MODULE_SUFFIXES: Final = (".py", ".so")


class FetchingView(View):
    """The files of this process. Any of the caller's paths may be among them, so it returns all changes.

    Attributes:
        supervisor: None until that has started. A keeper has none.
    """

    is_fetching = True
    _lower_layers = (ORIGINALS_LAYER,)

    def __init__(self, layout: Layout, prefix: str = "") -> None:
        self.supervisor: Supervisor | None = None
        super().__init__(msgspec.structs.replace(layout, shared=layout.offered, empty=()), prefix)

    def attach(self, supervisor: Supervisor, is_shared: Callable[[str], bool]) -> None:
        self.supervisor = supervisor
        self.recorder.is_shared = is_shared
        self._unshared.is_fetched = is_shared

    def begin_task(self, submitted_ns: int, arguments: Sequence[bytes]) -> None:
        assert self.supervisor is not None  # noqa: S101
        arguments = [data if len(data) <= MAX_ARGUMENT_BYTES else b"" for data in arguments]
        self.supervisor.call_mirror("begin_task", submitted_ns, arguments)

    @contextlib.contextmanager
    def record_changes(self, index: int | None, arguments: Arguments) -> Iterator[None]:
        assert self.supervisor is not None  # noqa: S101
        try:
            with super().record_changes(index, arguments):
                yield
        finally:
            self.supervisor.call_mirror("end_call")

    def report_versions(self, uses: TaskUses | None, key: str) -> None:
        """Add the versions of a task's files to its changes, so that a resumed run can compare them.

        Their signature shows the caller that the changes come from a host that it still trusts.
        """
        assert self.supervisor is not None  # noqa: S101
        keys = set() if uses is None else set(uses.iter_all_keys())
        data = sign_pickle(msgspec.msgpack.encode(self.supervisor.call_mirror("describe", keys)), key)
        self._save([Stored(Entry(os.fsencode(ORIGINALS_LAYER), Action.SEEN, len(data)), io.BytesIO(data))], 0, 0)

    def _copy_layers(self) -> None:
        """Copy the modules as the program has imported them. The bundle's other files may change, and are fetched."""
        for path in self.layout.list_code_files():
            os.makedirs(os.path.dirname(path), exist_ok=True)
            if path.endswith(_MODULE_SUFFIXES):
                shutil.copyfile(self.prefix + CODE_LAYER + path.removeprefix(self.prefix), path)

    def _list_upper(self) -> Stamps:
        paths = {} if self.supervisor is None else self.supervisor.call_mirror("list_changed")
        return {path: (number, *_stamp(path)) for path, number in paths.items()}

    def _find_touched(self) -> set[str]:
        stamps = self._list_upper()
        if not stamps:
            return set()
        self._find_open(stamps)
        paths = {path for path, _ in stamps.items() - self._stamps.items()}
        return paths | (self.recorder.list_written() & stamps.keys())

    def _keep(self, paths: Iterable[str]) -> None:
        assert self.supervisor is not None  # noqa: S101
        self.supervisor.call_mirror("keep_changes")


def _stamp(path: str) -> tuple[int, ...]:
    try:
        status = posix.lstat(path, dir_fd=UNOBSERVED)
    except OSError:
        return ()
    return status.st_ino, status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns
