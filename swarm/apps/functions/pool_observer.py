"""The observer of ``swarm.Pool``'s calls in a supervised process.

Those calls have no clearance and no shared files, so the supervisor only records. It stops and kills nothing.
"""

from __future__ import annotations

import contextlib
import glob
import os
import pkgutil
import posix
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from swarm.apps.functions.hidden_files import HiddenFiles
from swarm.apps.functions.identities import identify_file
from swarm.apps.functions.observer import Observer
from swarm.apps.functions.supervisor.client import Supervisor
from swarm.apps.functions.supervisor.memory import Role
from swarm.apps.functions.supervisor.roles import add_role, assign_role, assign_roles
from swarm.apps.functions.supervisor.surroundings import Surroundings, Zone
from swarm.apps.functions.wrappers import Wrapper, find_caller
from swarm.content.environment import HOME, TEMPORARY, Kind

#: The findings that the pool compares with its machine. The others help to move a drop-in's calls.
_COMPARED_KINDS: Final = frozenset(
    {Kind.MODULE, Kind.PATH, Kind.PATTERN, Kind.PROGRAM, Kind.READ_ONLY, Kind.VARIABLE}
    | {Kind.HOST_OUTPUT, Kind.LISTENER, Kind.NETWORK, Kind.UNOBSERVED}
)


class PoolObserver(Observer):
    """The observer that reports the supervisor's record.

    A call with a gap fails, so a needless gap costs more than for a drop-in. A few wrappers therefore add what system
    calls do not show: the pattern of a listing, and whether the program's own code uses a file, or a library does.
    For example, ``glob("*.csv")`` lists a whole directory, but needs only some of its files.
    """

    def __init__(self, code: Path) -> None:
        super().__init__(code)
        ignored = filter(None, (self._checkpoint, f"{sys.base_prefix}/ssl"))  # the second stands for /etc/ssl
        self._surroundings: Final = Surroundings(code, None, None, ignored)
        self._supervisor: Final = Supervisor(self._surroundings)
        self._directory: bytes | None = None

    @contextlib.contextmanager
    def watch_function(self) -> Iterator[None]:
        if (directory := posix.environ.get(b"TMPDIR") or b"/tmp") != self._directory:  # os.environ is watched
            self._directory = directory
            self._surroundings.temporary = os.path.realpath(os.fsdecode(directory))
            self._supervisor.set_temporary(self._surroundings.temporary)
        self._supervisor.swap_role(Role.PROGRAM)
        try:
            yield
        finally:
            self._supervisor.swap_role(Role.WORKER)

    def _watch_functions(self) -> list[Wrapper]:
        assign_roles(self._supervisor, self._surroundings.libraries, ())
        assign_role(self._supervisor, HiddenFiles, "_note_command")  # it tests whether words are paths
        assign_role(self._supervisor, pkgutil, "get_importer")
        self._supervisor.ignore_module_searches(self._code)
        self._watch_globs()
        listers = (add_role(self._supervisor, one, self._explain_listing) for one in (os.listdir, os.scandir))
        return [
            *(Wrapper(one, self._note_error, self._note_listing) for one in listers),
            Wrapper(glob.iglob, self._note_error, self._note_glob),
            Wrapper(pkgutil.iter_modules, self._note_error, self._note_module_listing),
            Wrapper(open, self._note_own_error, self._note_open),
            Wrapper(os.stat, self._note_own_error),
        ]

    def _explain_listing(self, path: Any = None) -> Role:
        """Keep a listing out of the record. A directory is read only after ``scandir`` has returned."""
        if isinstance(path, str | bytes | os.PathLike | None):
            self._supervisor.ignore_listing(os.path.abspath(os.fsdecode(path or os.curdir)))
        return Role.WORKER

    def _note_own_error(self, error: OSError, *_args: Any, **_kwargs: Any) -> None:
        """Note a failure of the program's own code where others only look for optional files, as in ``/etc``."""
        path = os.path.abspath(os.fsdecode(error.filename))
        is_optional = self._surroundings.is_hidden(path) or self._surroundings.locate(path) is Zone.MACHINE
        if is_optional and self._is_own(find_caller()):
            self._note_error(error)

    def _is_on_module_path(self, name: str) -> bool:
        """Return whether a missing path leads to an entry of ``sys.path``. Its modules are sent to another place."""
        entries = [entry for entry, finder in sys.path_importer_cache.copy().items() if finder is None]
        paths = (os.path.abspath(entry) for entry in (*sys.path, *entries) if isinstance(entry, str))
        return any(f"{self._surroundings.shorten(path)}/".startswith(f"{name}/") for path in paths)

    def _find_written(self) -> list[str]:
        if not self._supervisor.state.has_written:
            return []
        self._supervisor.state.has_written = False
        return super()._find_written()

    def _collect(self, *, has_failed: bool) -> list[tuple[str, str]]:
        if not self._supervisor.state.has_events:  # asking the supervisor takes longer than a trivial call
            return []
        self._supervisor.state.has_events = False
        findings, _ = self._supervisor.end_task()
        for kind, name, _ in findings:
            # Programs look for optional settings and caches there, as Git does for ~/.gitconfig.
            is_hidden = name.startswith((f"{HOME}/.", f"{TEMPORARY}/"))
            if is_hidden or (kind is Kind.PATH and self._is_on_module_path(name)):
                continue
            if kind in _COMPARED_KINDS:
                self._add(kind, name)
            elif kind is Kind.WRITTEN and os.path.isabs(name) and self._surroundings.locate(name) is Zone.HOST:
                directory = os.path.dirname(name)  # the caller may have the same disk
                self._add(Kind.HOST_OUTPUT, f"{identify_file(directory)} {directory}")
        return []
