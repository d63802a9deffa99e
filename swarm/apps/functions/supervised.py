"""The observer of a drop-in's calls in a supervised process. It reports the supervisor's record."""

from __future__ import annotations

import contextlib
import functools
import gc
import importlib.metadata
import os
import posix
import stat
import tempfile
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from swarm.apps.functions.fetching.view import FetchingView
from swarm.apps.functions.file_events import UNOBSERVED, Operation
from swarm.apps.functions.file_recorder import FileRecorder
from swarm.apps.functions.in_place import InPlace, refuse_import
from swarm.apps.functions.reporter import Reporter, encode_observation, find_inquirer
from swarm.apps.functions.supervisor import fetches  # noqa: F401 -- a keeper then imports it once for all supervisors
from swarm.apps.functions.supervisor.client import Supervisor
from swarm.apps.functions.supervisor.memory import Role
from swarm.apps.functions.supervisor.roles import assign_role, assign_roles
from swarm.apps.functions.supervisor.server import CallRecord
from swarm.apps.functions.supervisor.surroundings import Surroundings
from swarm.apps.functions.threads import list_unjoined, wait_for_unjoined
from swarm.apps.functions.view import View
from swarm.apps.functions.wrappers import Announcer, Wrapper, get_package, iter_frames
from swarm.content.environment import EARLIER_CALL, TEMPORARY_NAME, Clearance, EnvironmentReport, Kind, Supervision
from swarm.content.file_uses import MEMBERS

#: The kernel returns a whole status, so only Python knows whether a call depends on these.
_STATUS_FIELDS: Final = ("st_ctime", "st_ctime_ns", "st_mode", "st_mtime", "st_mtime_ns")
#: A worker's copy of a file has other values for these.
_LACKING_FIELDS: Final = ("st_atime", "st_atime_ns", "st_ctime", "st_ctime_ns", "st_nlink")
#: It has others for these too, but a program that uses them may only be giving a new version the same owner.
_OWNER_FIELDS: Final = ("st_gid", "st_uid")
_FIELDS_BY_INDEX: Final = {stat.ST_ATIME: "st_atime", stat.ST_CTIME: "st_ctime", stat.ST_MTIME: "st_mtime"}
_ARCHIVING_PACKAGES: Final = ("tarfile", "zipfile")
#: These only copy a status, and choose nothing by it.
_COPYING_PACKAGES: Final = ("shutil", *_ARCHIVING_PACKAGES)
_CREATING: Final = frozenset({Operation.CREATE, Operation.MAKE_DIRECTORY, Operation.REPLACE})
#: The number of each kind of optional observation in a report.
_OPTIONAL_KINDS: Final = {Kind.REMOVED: 100, Kind.CACHE: 10}
#: Beyond this number of a call's copied directories, a report names whole trees.
_MAX_COPIED: Final = 50
#: No group has this many calls.
_ALL_CALLS: Final = 2**31


class SupervisedObserver(Reporter):
    """The observer that uses ``swarm.apps.functions.supervisor``."""

    _is_supervised = True
    _supervisor: Supervisor

    def __init__(self, code: Path, view: View | None = None, in_place: InPlace | None = None) -> None:
        super().__init__(code, view, in_place)
        self._is_started = False
        self._surroundings: Final = Surroundings(code, view, in_place)
        self._clearance: Clearance | None = None
        self._is_divisible = True
        self._supervision = Supervision()
        #: The index of the call to which new observations belong, and that of each earlier one in this task.
        self._call = 0
        self._first_calls: Final[dict[tuple[Kind, str], int]] = {}
        #: The inodes whose times the call has used, and those of the directories whose modes or archived times it has.
        self._timed: Final[set[int]] = set()
        self._used_directories: Final[set[int]] = set()
        #: Those whose lacking fields its own code has used, and those whose a library has.
        self._misread: Final[set[int]] = set()
        self._examined: Final[set[int]] = set()
        #: Those whose owners its own code has used.
        self._with_owner: Final[set[int]] = set()

    @property
    def is_stopped(self) -> bool:
        return bool(self._supervisor.state.is_stopped)

    def start(self) -> None:
        """Start the supervisor, unless it is running. A keeper runs no task, so each of its forks gets its own."""
        if self._is_started:
            return
        if isinstance(self._view, FetchingView):
            self._view.add_modules()
        self._supervisor = Supervisor(self._surroundings)
        self._is_started = True
        if isinstance(self._view, FetchingView):
            self._view.attach(self._supervisor.call_mirror, self._surroundings.is_shared, self._supervisor.state)
            self._watch_blocks()
        assign_roles(self._supervisor, self._surroundings.libraries, self._own_files)
        assign_role(self._supervisor, importlib.metadata.FastPath, "search")  # type: ignore[attr-defined]
        if self._view is not None and self._view.layout.shared:
            os.register_at_fork(before=self._view.recorder.give_up)  # a fork's use of times is lost with it
        if self._in_place is not None or (self._view is not None and self._view.layout.shared):
            for field in {*_STATUS_FIELDS, *_LACKING_FIELDS, *_OWNER_FIELDS}:
                self._watch_field(field)
            self._watch_indexes()

    def set_listener(self, listener: Callable[[Operation, str], object]) -> bool:
        self._supervisor.set_listener(listener)
        return True

    def begin_task(self, clearance: Clearance | None, *, is_divisible: bool) -> None:
        self._clearance = clearance
        self._is_divisible = is_divisible
        self._seen.difference_update(self._repeated)  # this shows whether the task makes them again
        self._supervisor.begin_task(clearance)
        self._update_temporary()

    def select_call(self, index: int) -> None:
        self._call = index if self._is_divisible else 0
        self._supervisor.state.call = self._call

    @contextlib.contextmanager
    def watch_loading(self) -> Iterator[None]:
        try:
            self._supervisor.swap_role(Role.PROGRAM)
            yield
        finally:
            self._supervisor.swap_role(Role.WORKER)
            if refusal := self._supervisor.find_refusal():
                refuse_import(refusal)
            self._supervisor.check_stopped()  # the call may have caught the exception

    @contextlib.contextmanager
    def watch_imports(self) -> Iterator[None]:
        state = self._supervisor.state
        state.is_importing = True
        try:
            with self.watch_loading():
                yield
        finally:
            state.is_importing = False
            state.is_guarded = state.is_stopped  # a refused file may still have text in its buffer
            self._update_temporary()
            self._deliver(None)

    def guard_imports(self) -> None:
        self._supervisor.state.is_guarded = True

    @contextlib.contextmanager
    def watch_call(self, recorder: FileRecorder | None) -> Iterator[None]:
        self._share_temporary()
        self._supervisor.begin_call()
        earlier = list_unjoined() if self._view is not None and self._view.is_in_call else None
        try:
            with self.watch_loading():
                yield
        finally:
            if earlier is not None and not wait_for_unjoined(earlier):
                self._note_unjoined()
            if earlier is not None and self._supervisor.state.has_forked:
                self._supervisor.end_jobs()
            self._deliver(recorder)

    def report(self, *, has_failed: bool, returned: Collection[bytes] = ()) -> EnvironmentReport:
        self.start()  # the task may have failed before it ran
        self._call = 0
        report = super().report(has_failed=has_failed, returned=returned)
        if isinstance(self._view, FetchingView):
            self._view.report_versions(report.uses)
        own = {encode_observation(*one): call for one, call in self._first_calls.items()}
        self._first_calls.clear()
        supervision = self._supervision
        if has_failed:
            # A failed task has only one call, and no room for indexes. The caller names the first gap that it finds.
            report = replace(report, observations=tuple(sorted(report.observations, key=lambda one: one not in own)))
        else:
            calls = dict.fromkeys(self._repeated.values(), EARLIER_CALL) | own
            supervision = replace(supervision, first_calls=tuple(calls.get(one, 0) for one in report.observations))
        if supervision.repeatable_from and not self._is_divisible:
            supervision = replace(supervision, repeatable_from=_ALL_CALLS)
        return replace(report, supervision=supervision)

    def _note_unjoined(self) -> None:
        cause = "it did not join a thread or a process that it started"
        self._add(Kind.UNOBSERVED, cause)
        if self._view is not None and self._view.layout.shared:
            self._view.fault = cause

    def _watch_functions(self) -> list[Wrapper]:
        if self._view is not None:
            return [Announcer(os.mkdir, functools.partial(self._note_directory, self._view))]
        return []

    def _note_directory(self, view: View, path: Any, *_args: object, **_options: object) -> None:
        """Tell the program's own directories from libraries' caches, which system calls do not."""
        callers = (frame for frame in iter_frames() if get_package(frame) not in ("os", "pathlib", "swarm"))
        if self._is_own(next(callers, None)):
            view.claim_directory(os.fsdecode(path))

    def _collect(self, *, has_failed: bool) -> list[tuple[str, str]]:
        findings, self._supervision = self._supervisor.end_task()
        if any(one.kind is Kind.LEFTOVER for one in findings):
            managed = {(Kind.LEFTOVER, self._shorten(path)) for path in _iter_managed_temporary()}
            findings = [one for one in findings if (one.kind, one.name) not in managed]
        for kind, name, call in findings:
            self._call = call
            if kind is Kind.ALL_VARIABLES:
                self._note_copier(name)
            elif kind not in _OPTIONAL_KINDS:
                self._add(kind, name)
            if kind is Kind.MODULE:
                self._remember(kind, name)
        while self._view is not None and self._view.findings:
            self._call = 0
            finding = self._view.findings.pop()
            self._seen.discard(finding)  # it concerns each task that does so, and no others
            self._add(*finding)
        optional = []
        for kind, limit in _OPTIONAL_KINDS.items():
            optional += [encode_observation(kind, one.name) for one in findings if one.kind is kind][-limit:]
        return optional

    def _add(self, kind: Kind, name: str) -> None:
        if (kind, name) not in self._seen:
            self._first_calls[kind, name] = self._call
        super()._add(kind, name)

    def _doubt(self, kind: Kind, name: str) -> None:
        if kind is Kind.VARIABLE:
            is_set = os.fsencode(name) in posix.environ  # os.environ is watched
            if is_set or not (self._clearance or Clearance()).may_have(name):
                return
        if self._is_started:
            self._supervisor.doubt(kind, name)

    def _share_temporary(self) -> None:
        """Let calls use the caller's temporary directory. Imports do not, because their changes there are undone."""
        surroundings = self._surroundings
        if not (self._clearance and self._clearance.temporary and surroundings.is_fetching and surroundings.is_sandbox):
            return
        if os.path.basename(tempfile.gettempdir()) == TEMPORARY_NAME:  # an initializer may have chosen another
            os.environ["TMPDIR"] = tempfile.tempdir = self._clearance.temporary
            self._update_temporary()

    def _update_temporary(self) -> None:
        self._supervisor.set_temporary(os.fsdecode(posix.environ.get(b"TMPDIR") or b"/tmp"))

    def _watch_blocks(self) -> None:
        field: Any = os.stat_result.st_blocks

        def get_blocks(status: os.stat_result) -> Any:
            if stat.S_ISREG(status[stat.ST_MODE]) and status.st_size and not field.__get__(status):
                self._add(Kind.UNFETCHED, "the call asked for the disk usage of a file that it had not opened")
            return field.__get__(status)

        os.stat_result.st_blocks = property(get_blocks)  # type: ignore[assignment, method-assign]

    def _watch_field(self, name: str) -> None:
        field = getattr(os.stat_result, name)

        def get_value(status: os.stat_result) -> Any:
            self._note_field(name, status)
            return field.__get__(status)

        setattr(os.stat_result, name, property(get_value))

    def _watch_indexes(self) -> None:
        def get_item(status: os.stat_result, index: Any) -> Any:
            if type(index) is int and (name := _FIELDS_BY_INDEX.get(index % len(status))):
                self._note_field(name, status)
            return tuple.__getitem__(status, index)

        os.stat_result.__getitem__ = get_item  # type: ignore[assignment, method-assign]

    def _note_field(self, name: str, status: os.stat_result) -> None:
        is_directory = stat.S_ISDIR(status[stat.ST_MODE])
        if name == "st_mode":
            if is_directory and self._is_own(find_inquirer()):
                self._used_directories.add(status.st_ino)
        elif name in _OWNER_FIELDS:
            if self._view is not None and self._is_own(find_inquirer()):
                self._with_owner.add(status.st_ino)
        else:
            self._note_time(name, status, is_directory=is_directory)

    def _note_time(self, name: str, status: os.stat_result, *, is_directory: bool) -> None:
        """Note the use of a time, or of the number of links."""
        if not self._supervisor.is_recording or (inquirer := find_inquirer()).f_code.co_name == "path_stats":
            return
        if name in _STATUS_FIELDS:
            self._timed.add(status.st_ino)
        if self._view is None or not (is_directory or name in _LACKING_FIELDS):
            return
        package = get_package(inquirer)
        if is_directory and package in _ARCHIVING_PACKAGES:
            self._used_directories.add(status.st_ino)
        elif package not in _COPYING_PACKAGES:
            inodes = self._misread if self._is_own(inquirer) else self._examined
            inodes.add(status.st_ino)

    def _deliver(self, recorder: FileRecorder | None) -> None:
        """Pass the shared paths that have been used to their recorder."""
        view = self._view
        if view is not None and view.layout.shared:
            recorder = view.recorder
        elif self._in_place is None:
            return
        record = self._supervisor.end_call()
        uses = record.uses
        timed = _take_paths(self._timed, uses.operations)
        if recorder is not None:
            recorder.note_versions(uses.versions)
            recorder.note_supervised(uses.operations, record.programs, timed)
            if not uses.is_complete:
                recorder.give_up()
        if view is None:
            return
        self._review_statuses(view, record)
        view.fault = view.fault or record.fault
        if uses.stray is not None:
            view.stray.refuse(uses.stray)

    def _review_statuses(self, view: View, record: CallRecord) -> None:
        """Report what a call has used of the statuses that its copies lack."""
        operations = record.uses.operations
        statuses = record.statuses
        misread = statuses.misread | _take_paths(self._misread, operations)
        with_owner = sorted(filter(view.has_original, _take_paths(self._with_owner, operations)))
        view.examined = statuses.examined | _take_paths(self._examined, operations)
        if misread:
            created = {path for operation, path in operations if operation in _CREATING}
            misread = {
                one for one in misread if view.has_original(one) or (one not in created and os.path.lexists(one))
            }
        view.misread = misread
        view.with_mode = statuses.with_mode
        directories = statuses.archived | _take_paths(self._used_directories, operations)
        directories.update(path for operation, path in operations if operation is Operation.SET_STATUS)
        if self._is_in_call():
            for path in (*sorted(misread)[:1], *with_owner[:1], *filter(view.has_directory, directories)):
                self._add(Kind.ATTRIBUTES, self._shorten(path))
            self._note_copied_directories(view, record)

    def _note_copied_directories(self, view: View, record: CallRecord) -> None:
        """Name the directories whose modes a call may have copied. A snapshot lacks those."""
        if view.is_fetching or not ("cp" in record.programs or any(map(os.path.isdir, view.with_mode))):
            return
        listed = (path for operation, path in record.uses.operations if operation is Operation.LIST)
        paths = list(filter(view.has_directory, listed))
        if len(paths) > _MAX_COPIED:
            tops = set(paths)
            paths = [path + MEMBERS for path in paths if os.path.dirname(path) not in tops]
        if len(paths) > _MAX_COPIED:
            paths = sorted({os.path.dirname(path.removesuffix(MEMBERS)) + MEMBERS for path in paths})
        for name in map(self._shorten, paths):
            if (Kind.COPIED, name) not in self._first_calls:
                self._seen.discard((Kind.COPIED, name))  # it concerns each task that does so
            self._add(Kind.COPIED, name)


def _iter_managed_temporary() -> Iterator[str]:
    """Yield the paths that ``tempfile`` will remove by itself. They serve this process, and are not outputs."""
    closer = vars(tempfile)["_TemporaryFileCloser"]
    for owner in gc.get_referrers(closer, tempfile.TemporaryDirectory):
        is_file = type(owner) is closer and owner.delete
        is_directory = type(owner) is tempfile.TemporaryDirectory and getattr(owner, "_delete", True)
        if is_file or is_directory:
            yield os.fsdecode(getattr(owner, "name", ""))  # its creation may have failed


def _take_paths(inodes: set[int], operations: Collection[tuple[Operation, str]]) -> set[str]:
    """Empty a set of inodes, and return the paths that may have had them."""
    paths = set()
    for _, path in operations if inodes else ():
        try:
            if os.lstat(path, dir_fd=UNOBSERVED).st_ino in inodes:
                paths.add(path)
        except OSError:  # the call may have moved it
            paths.add(path)
    inodes.clear()
    return paths
