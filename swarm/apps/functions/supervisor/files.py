"""The rules for the paths that calls use."""

from __future__ import annotations

import collections
import glob
import os
import re
import sys
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final, NamedTuple

from swarm.apps.functions.file_events import READING, Operation
from swarm.apps.functions.identities import ANY_CONTENT, identify_file, may_share_disk, stamp_content
from swarm.apps.functions.spellings import has_other_spelling
from swarm.apps.functions.supervisor.record import Finding, Record, Refused
from swarm.apps.functions.supervisor.surroundings import Surroundings, Zone
from swarm.content.environment import TEMPORARY, Kind
from swarm.content.file_uses import MEMBERS

#: Beyond this, the missing files with one directory and suffix are reported as a pattern.
_MAX_SIMILAR: Final = 25
#: The size of the sample of the host's own paths, in each directory such as ``/data/survey``.
_MAX_HOST_PATHS: Final = 3
#: The limit on the shared paths that one call reads, and on the others that one task misses.
_MAX_PATHS: Final = 100_000
#: The caller has its own versions of these.
_SYSTEM: Final = ("/bin/", "/usr/", f"{sys.base_prefix}/")
_SHARED_LIBRARY: Final = re.compile(r"\.so(\.\d+)*$")
#: These fail if the path exists.
_EXCLUSIVE: Final = frozenset({Operation.CREATE, Operation.LINK, Operation.MAKE_DIRECTORY})
#: The supervisor calls this before a call's first operation of each kind on a path. It returns the path's version.
Listener = Callable[[Operation, str], Any]


class Event(NamedTuple):
    """What is about to happen to a path that has no links.

    Attributes:
        creates: A missing path is created.
        is_private: It is created as ``mkstemp`` and ``mkdtemp`` do: exclusively, and only for its owner.
        is_library: A library is being imported.
    """

    operation: Operation
    path: str
    creates: bool = False
    is_private: bool = False
    is_library: bool = False


class Uses(NamedTuple):
    """What a call has done with shared paths, in order.

    Attributes:
        stray: An absolute path that it could not use, because the shared files are below a prefix.
        versions: What the ``Listener`` has returned before each operation.
    """

    operations: list[tuple[Operation, str]]
    is_complete: bool
    stray: str | None
    versions: dict[tuple[Operation, str], Any]


class _Created(NamedTuple):
    call: int
    is_scratch: bool
    is_library: bool


class Files:
    """The paths in a record.

    Attributes:
        watched: The user's files that guarded imports have opened, and to which they must not write.
        listener: That of the journal, which also needs the scratch files and the host's own.
    """

    def __init__(self, surroundings: Surroundings, record: Record) -> None:
        self.watched: Final[set[str]] = set()
        self.listener: Listener | None = None
        self._versions: dict[tuple[Operation, str], Any] = {}
        self._surroundings: Final = surroundings
        self._record: Final = record
        self._uses: Final[dict[tuple[Operation, str], None]] = {}
        self._stray: str | None = None
        self._has_strayed = False
        #: The paths that the task has missed, with the index of the call.
        self._missed: Final[dict[str, int]] = {}
        self._host_paths: Final[dict[tuple[str, ...], set[str]]] = collections.defaultdict(set)
        #: The outermost of the paths that calls have created, and that the caller will not get.
        self._created: Final[dict[str, _Created]] = {}
        self._new: Final[set[str]] = set()
        #: The host's paths that calls have changed for good. The caller judges each once, by its directory.
        self._lasting: Final[set[str]] = set()
        record.sources.append(self._iter_missed)

    def note(self, event: Event) -> None:
        """Add an event to the record, or raise ``Refused``."""
        zone = self._surroundings.locate(event.path)
        if zone is Zone.HOST and _find_top(event.path, self._lasting):
            if event.operation not in READING:
                self._add_effect(event)
            return
        if zone is Zone.MACHINE:
            return
        if zone is Zone.SHARED:
            self._note_shared(event)
        elif not self._is_ignored(event):
            self._note_unshared(event, zone)
        elif event.operation not in READING:
            self._review_scratch(event.path)
        if self.listener is not None and not event.is_library:
            self._announce(event, zone, self.listener)

    def note_bytecode(self, operation: Operation | None, path: str, *, may_be_import: bool) -> None:
        """Report bytecode that a call writes on purpose, as ``compileall`` does. A view never returns that."""
        if operation is not Operation.REPLACE or may_be_import:
            return
        directory, _, name = path.rpartition("/__pycache__/")
        if directory and name.endswith(".pyc") and self._surroundings.view and self._surroundings.is_shared(directory):
            self._record.add(Kind.BYTECODE, self._surroundings.shorten(path))

    def take_uses(self) -> Uses:
        uses = Uses(
            list(self._uses), len(self._uses) < _MAX_PATHS and not self._has_strayed, self._stray, self._versions
        )
        self._versions = {}
        self._uses.clear()
        self._stray = None
        return uses

    def end_task(self) -> list[Finding]:
        """Return what the task has left behind, and forget what it has missed."""
        findings: list[Finding] = []
        for path in self._new:
            created = self._created[path]
            if os.path.lexists(path):
                findings += (Finding(*one, created.call) for one in self._describe_leftover(path, created))
                continue
            del self._created[path]
            if os.path.dirname(path) == self._surroundings.temporary:
                findings.append(Finding(Kind.REMOVED, os.path.basename(path), 0))
        self._new.clear()
        self._lasting.clear()
        self._missed.clear()
        return findings

    def _announce(self, event: Event, zone: Zone, listener: Listener) -> None:
        use = event.operation, event.path
        if use in self._versions or len(self._uses) >= _MAX_PATHS or self._record.state.is_importing:
            return
        is_read = event.operation in READING
        if zone is Zone.HOST and is_read and not self._surroundings.is_hosts_data(event.path):
            return
        if zone is Zone.SHARED or not self._surroundings.is_cache(event.path):
            self._uses[use] = None
            self._versions[use] = listener(*use)

    def _is_ignored(self, event: Event) -> bool:
        """Return whether an event concerns a scratch file, or a library's search for its own things."""
        top = self._find_created(event.path)
        if top is not None and self._created[top].is_scratch:
            return True
        if not event.is_library:
            return False
        return self._surroundings.is_hidden(event.path) or self._surroundings.is_installed(event.path)

    def _review_scratch(self, path: str) -> None:
        """Look for leftovers again if a call writes to a scratch path of an import or an earlier task."""
        top = self._find_created(path)
        if top is not None and top not in self._new and not self._record.state.is_importing:
            self._created[top] = self._created[top]._replace(call=self._record.state.call)
            self._new.add(top)

    def _note_shared(self, event: Event) -> None:
        view = self._surroundings.view
        is_change = event.operation not in READING
        if view is None:
            if self._is_ignored(event):
                return
            if is_change and _will_change(event):
                if self._is_scratch(event):
                    self._add_created(event)
                    return
                self._add_effect(event)
        elif not os.access(event.path, os.F_OK):
            self._note_missing_shared(event.path, ignores_spelling=view.layout.ignores_spelling)
        if is_change or len(self._uses) < _MAX_PATHS:
            self._uses[event.operation, event.path] = None
        elif self._surroundings.is_fetching:  # the caller could not compare their versions
            self._record.add(Kind.UNOBSERVED, "it used too many files")

    def _note_missing_shared(self, path: str, *, ignores_spelling: bool) -> None:
        if ignores_spelling and has_other_spelling(path):
            self._record.add(Kind.SPELLING, path)
        while not os.path.lexists(path := os.path.dirname(path)):  # the caller may have withheld a whole directory
            self._uses[Operation.TEST, path] = None

    def _note_unshared(self, event: Event, zone: Zone) -> None:
        path = event.path
        exists = os.path.lexists(path)
        is_change = event.operation not in READING
        if zone is Zone.HOST and self._surroundings.is_stray(path):
            self._has_strayed = True
            if is_change or not exists:
                self._stray = self._stray or path
                raise Refused
        if not exists:
            self._note_missing(event)
        elif event.operation is Operation.LIST:
            self._note_listing(path, zone)
        elif zone is Zone.HOST:
            self._note_host_path(path)
        if is_change and _will_change(event):
            self._note_change(event, zone, exists=exists)

    def _note_missing(self, event: Event) -> None:
        directory = os.path.dirname(event.path)
        if event.creates and not os.path.isdir(directory):
            self._add_missed(f"{directory}/")
        elif event.operation not in (Operation.REPLACE, Operation.APPEND, *_EXCLUSIVE) or not event.creates:
            self._add_missed(event.path)

    def _add_missed(self, path: str) -> None:
        """Note a missing path. It ends with a slash if it is the directory of a new file, or is a pattern."""
        if len(self._missed) >= _MAX_PATHS:
            self._record.add(Kind.UNOBSERVED, "it missed too many paths")
        elif not (_SHARED_LIBRARY.search(path) and self._surroundings.is_installed(path)):  # the loader tries many
            self._missed.setdefault(path, self._record.state.call)

    def _note_listing(self, path: str, zone: Zone) -> None:
        surroundings = self._surroundings
        # The caller may have added files to its conda environment, which a sandbox has at the same path.
        is_callers = surroundings.is_sandbox and path.startswith(f"{sys.prefix}/")
        if zone is Zone.HOST and surroundings.is_installed(path) and not is_callers:
            return
        if self._find_created(path):  # that may turn out to be a scratch directory
            self._add_missed(path + MEMBERS)
        elif zone is Zone.HOST and not surroundings.is_sandbox:
            self._record.add(Kind.HOST_PATH, f"{identify_file(path)}/{stamp_content(path)} {path}")
        else:
            self._record.add(Kind.PATTERN, os.path.join(glob.escape(surroundings.shorten(path)), "*"))

    def _note_host_path(self, path: str) -> None:
        surroundings = self._surroundings
        sample = self._host_paths[tuple(os.path.dirname(path).split("/")[:3])]
        if len(sample) >= _MAX_HOST_PATHS or path.startswith(_SYSTEM) or self._find_created(path):
            return
        if surroundings.is_hosts_data(path):
            stamp = stamp_content(path) if os.path.isfile(path) else ANY_CONTENT
        elif surroundings.is_installed(path) and os.path.isfile(path):
            stamp = ""
        else:
            return
        sample.add(path)
        self._record.add(Kind.HOST_PATH, f"{identify_file(path)}/{stamp} {path}")

    def _note_change(self, event: Event, zone: Zone, *, exists: bool) -> None:
        path = event.path
        directory = os.path.dirname(path)
        if not os.access(path if exists else directory, os.W_OK) and not os.access(directory, os.W_OK):
            if event.operation is not Operation.CONNECT:  # a database is then opened for reading
                self._record.add(Kind.READ_ONLY, self._surroundings.shorten(path))
            return
        if zone is Zone.HOST or event.operation is Operation.MAKE_DIRECTORY or self._surroundings.is_cache(path):
            self._missed.pop(path, None)  # the test has only prepared for this
            self._missed.pop(f"{path}/", None)
        if top := self._find_created(path):
            self._new.add(top)
        elif zone is Zone.HOST and (exists or not self._can_abandon(event)):
            if not self._surroundings.is_cache(path):
                self._note_host_path(directory)
                self._record.add(Kind.HOST_OUTPUT, f"{identify_file(directory)} {directory}")
                self._add_effect(event)
                self._lasting.add(path)
        elif not exists or self._surroundings.view is None:
            self._add_created(event)

    def _can_abandon(self, event: Event) -> bool:
        """Return whether a new file on the host's disk cannot affect a repetition of its call on the caller."""
        clearance = self._record.clearance
        return clearance is None or self._is_scratch(event) or not may_share_disk(clearance.machine, event.path)

    def _add_effect(self, event: Event) -> None:
        if self._record.state.is_guarded and not self._surroundings.is_cache(event.path):
            self._protect(event)
        self._record.add_effect(event.path)

    def _protect(self, event: Event) -> None:
        # A module may only open a log, or read a database. A database may be mapped, so that is the last resort.
        may_only_open = event.operation is Operation.CONNECT and self._record.clearance is None
        if event.operation is Operation.APPEND or may_only_open:
            self.watched.add(event.path)
        elif event.operation is not Operation.SET_STATUS and os.path.lexists(event.path):
            self._record.protect(f"change {os.path.relpath(event.path)}")

    def _is_scratch(self, event: Event) -> bool:
        directory, name = os.path.split(event.path)
        if not self._surroundings.is_temporary_directory(directory) or os.path.lexists(event.path):
            return False
        return event.is_private or event.is_library or name.startswith(".")

    def _add_created(self, event: Event) -> None:
        self._created[event.path] = _Created(self._record.state.call, self._is_scratch(event), event.is_library)
        if not self._record.state.is_importing:  # the program has done the same on the caller
            self._new.add(event.path)

    def _find_created(self, path: str) -> str | None:
        return _find_top(path, self._created)

    def _describe_leftover(self, path: str, created: _Created) -> Iterator[tuple[Kind, str]]:
        surroundings = self._surroundings
        name = surroundings.shorten(path)
        is_private = surroundings.locate(path) is Zone.PRIVATE
        if created.is_scratch or (is_private and name.startswith(TEMPORARY)):
            yield from self._describe_temporary(path, created)
        elif surroundings.is_cache(path) or (is_private and "/." in name):
            return
        elif not (_has_file(path) or self._record.state.is_stopped):  # a repetition on this host would find it
            if os.path.isdir(path):
                yield Kind.DIRECTORY, name
        elif surroundings.view is None and surroundings.in_place is None:
            yield Kind.WRITTEN, name
        elif not is_private:  # a view finds the others
            directory = os.path.dirname(path)
            yield Kind.HOST_PATH, f"{identify_file(directory)} {directory}"
            yield Kind.HOST_OUTPUT, f"{identify_file(directory)} {directory}"

    def _describe_temporary(self, path: str, created: _Created) -> Iterator[tuple[Kind, str]]:
        if not self._surroundings.is_sandbox:  # the caller knows a sandbox's directory for those
            yield Kind.SCRATCH, f"{identify_file(path)} {path}"
        if self._surroundings.in_place is not None:  # the caller may have the same directory
            return
        # The program may find it by its prefix, or through another file.
        name = self._surroundings.shorten(path)
        if name.startswith(TEMPORARY) and not created.is_library and _has_file(path):
            yield Kind.LEFTOVER, name

    def _iter_missed(self) -> Iterator[Finding]:
        counts: collections.Counter[str] = collections.Counter()
        for missed, call in self._missed.items():
            path = missed.rstrip("/")
            top = self._find_created(path)
            if top is not None and not os.path.lexists(top):  # it was a scratch file
                continue
            if self._surroundings.is_sandbox and self._surroundings.locate(path) is Zone.HOST and os.path.lexists(path):
                continue  # it has since appeared in a granted directory
            name = self._surroundings.shorten(path)
            if name.endswith(MEMBERS):
                if not self._surroundings.is_hidden(path):
                    yield Finding(Kind.PATTERN, glob.escape(name.removesuffix(MEMBERS)) + MEMBERS, call)
                continue
            if self._surroundings.is_hidden(path):
                yield Finding(Kind.CACHE, name, call)
            if path != missed:
                yield Finding(Kind.DESTINATION, name, call)
            pattern = os.path.join(glob.escape(os.path.dirname(name)), f"*{os.path.splitext(name)[1]}")
            counts[pattern] += 1
            if counts[pattern] <= _MAX_SIMILAR:
                yield Finding(Kind.PATH, name, call)
            elif counts[pattern] == _MAX_SIMILAR + 1:
                yield Finding(Kind.PATTERN, pattern, call)


def _find_top(path: str, tops: Collection[str]) -> str | None:
    """Return the one of many paths that is, or contains, another."""
    while tops and path:
        if path in tops:
            return path
        path = path.rpartition("/")[0]
    return None


def _will_change(event: Event) -> bool:
    """Return whether an operation that writes will find what it needs. Its outcome is not observed."""
    if os.path.lexists(event.path):
        return event.operation not in _EXCLUSIVE
    return event.creates and os.path.isdir(os.path.dirname(event.path))


def _has_file(top: str) -> bool:
    return os.path.isfile(top) or any(names for _, _, names in os.walk(top))
