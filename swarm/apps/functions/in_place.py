"""A process that runs calls in the caller's own directory, which its host shares, and without a sandbox."""

from __future__ import annotations

import functools
import json
import os
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from typing import Any, Final

from swarm.apps.functions.file_events import COMMAND_EVENTS, FILE_EVENTS, Operation, decode_event
from swarm.apps.functions.unshared import read_mounts
from swarm.apps.functions.wrappers import find_caller
from swarm.content.layout import Layout, find_root
from swarm.errors import ConfigurationError
from swarm.system.process.disks import is_network_type

#: A worker sets this for such a process, to a JSON list of the paths that are known to be shared, and ``records``.
IN_PLACE_VARIABLE: Final = "SWARM_IN_PLACE_PATHS"
_DESTRUCTIVE: Final = frozenset({Operation.REMOVE, Operation.REMOVE_TREE, Operation.REPLACE, Operation.TRUNCATE})


class InPlace:
    """The files of this process.

    Args:
        layout: The program's paths.
        code: The directory with the program's modules, as it has imported them.

    Attributes:
        records: The file in which a witness records the calls' effects.
    """

    def __init__(self, layout: Layout, code: Path) -> None:
        paths, records = json.loads(os.environ.pop(IN_PLACE_VARIABLE))
        self.layout: Final = layout
        self.records: Final = os.fsencode(records)
        self._copies: Final = {
            os.path.join(root, name): str(code / name) for root, names in layout.code.items() for name in names
        }
        #: Inner mount points come first, and the root directory is the empty string.
        self._mounts: Final = {path.rstrip("/"): kind for path, kind in sorted(read_mounts().items(), reverse=True)}
        self._shared_mounts: Final = set(map(self._find_mount, paths))
        os.chdir(layout.directory)
        sys.path[:] = [*layout.search_path, *(entry for entry in sys.path if entry not in layout.search_path)]
        self._import_copies()

    def is_shared(self, path: str) -> bool:
        """Return whether the caller presumably sees a path: it is on a verified file system, or on a remote one."""
        mount = self._find_mount(os.path.dirname(os.path.abspath(path)))
        return mount in self._shared_mounts or is_network_type(self._mounts.get(mount, ""))

    def check_paths(self) -> None:
        for path in (self.layout.directory, *self.layout.shared):  # a later pool may have others than the first
            if not self.is_shared(f"{path}/file"):
                raise ConfigurationError(f"a host that runs calls in place does not share {path}")

    @functools.cache  # noqa: B019 -- a process has one instance
    def _find_mount(self, directory: str) -> str:
        return find_root(os.path.realpath(directory), self._mounts) or ""

    def _import_copies(self) -> None:
        """Import modules from their own paths, but with the code that was sent. The user may edit them meanwhile."""
        get_data = SourceFileLoader.get_data
        path_stats = SourceFileLoader.path_stats

        def get_sent_data(loader: SourceFileLoader, path: str) -> bytes:
            return get_data(loader, self._copies.get(path, path) if path.endswith(".py") else path)

        def stat_unless_sent(loader: SourceFileLoader, path: str) -> Any:
            if path in self._copies:
                raise OSError  # the loader then neither reads nor writes bytecode
            return path_stats(loader, path)

        SourceFileLoader.get_data = get_sent_data  # type: ignore[method-assign, assignment]
        SourceFileLoader.path_stats = stat_unless_sent  # type: ignore[method-assign, assignment]


class ImportGuard:
    """The protection of the program's files from repeated imports, in a process that is not supervised."""

    def __init__(self, files: InPlace) -> None:
        self.is_active = False
        self._files: Final = files

    def activate(self) -> None:
        self._install_hook()
        self.is_active = True

    @functools.cache  # noqa: B019 -- a process has one instance
    def _install_hook(self) -> None:
        def audit(event: str, args: tuple[Any, ...]) -> None:  # a bound method would cost three times as much
            if self.is_active and (event in FILE_EVENTS or event in COMMAND_EVENTS):
                self._check(event, args)

        sys.addaudithook(audit)

    def _check(self, event: str, args: tuple[Any, ...]) -> None:
        if event in COMMAND_EVENTS:
            caller = find_caller()
            if caller is not None and caller.f_code.co_filename in self._files.layout.list_code_files():
                refuse_import("run a command")
            return
        for operation, file in decode_event(event, args):
            if operation in _DESTRUCTIVE:
                self._protect(os.path.abspath(file))

    def _protect(self, path: str) -> None:
        is_cache = "/__pycache__/" in path or "/." in path.removeprefix(self._files.layout.directory)
        if not is_cache and self._files.is_shared(path) and not path.startswith("/dev/") and os.path.lexists(path):
            refuse_import(f"replace {os.path.relpath(path)}")


def refuse_import(action: str) -> None:
    raise ConfigurationError(
        f"importing the program's modules again would {action}",
        hint="Move that statement into a function, and call it from the script.",
    )
