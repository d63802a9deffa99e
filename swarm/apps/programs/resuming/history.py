"""The history of the shared files, over all runs of a journal. Its callers hold the files' lock.

A call is valid if the files on which it depends are as they were at its submission. An interrupted run has left later
versions, so a file also counts as unchanged in two cases: only earlier runs have changed it since, or reused calls are
restoring it. A file that calls have read, and that the program has then replaced, has changed.

Those two cases assume that all runs have done the same. Once some calls have seen other files, a version that the
call's own run has not left is *doubtful*, and counts as changed if the call has read it.
"""

from __future__ import annotations

import bisect
import collections
import contextlib
import itertools
import math
import operator
import os
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs
import msgspec

from swarm.apps.functions.privacy.listing import DIRECTORY, Stamp
from swarm.apps.programs.files.writing import Conflict
from swarm.apps.programs.resuming.contents import Contents
from swarm.apps.programs.resuming.journal import Journal
from swarm.apps.programs.resuming.records import (
    ABSENT,
    MAX_DIGESTED_BYTES,
    NOT_A_FILE,
    OUTSIDE,
    PROGRAM,
    RUN_SHIFT,
    Changed,
    Delivered,
    Event,
    Identity,
    Sent,
    get_run,
    identify,
    is_call,
    is_own_task,
)
from swarm.content.file_uses import COMMAND_KEY, INCOMPLETE_KEYS, Use, list_covering_keys
from swarm.content.layout import find_root
from swarm.ipfs.file_archive import Action, Entry, Stored, digest_pieces, read_file

#: The most that the own lane is assumed to append while a worker's append is being recorded.
_NEARBY_BYTES: Final = 65_536
_POSITION: Final = operator.attrgetter("position")
#: The import system tests these files without opening them, so every call depends on them, through the following key.
_MODULE_SUFFIXES: Final = (b".py", b".pyc", b".so")
_ANY_CALL: Final = -1


class Exemptions(NamedTuple):
    """The changed files that do not count.

    Attributes:
        is_local: The task ran on the program's own files, so the following may give other answers.
        is_local_output: See ``LocalTasks.covers``. It also gets whether the file existed at the call's position.
        is_ignored: No call depends on the file.
        has_local_author: Some local call is known to have written it.
    """

    is_local: bool
    is_local_output: Callable[[bytes, bool], bool]
    is_ignored: Callable[[bytes], bool]
    has_local_author: Callable[[bytes], bool]


class _Changes:
    """Some changed paths, by the keys of the uses that they affect."""

    def __init__(self) -> None:
        self._keys: Final[dict[bytes, list[int]]] = {}
        self._paths: Final[dict[int, set[bytes]]] = collections.defaultdict(set)

    def update(self, path: bytes, uses: Collection[Use]) -> None:
        for key in self._keys.pop(path, ()):
            self._paths[key].discard(path)
        if not uses:
            return
        self._keys[path] = [key for use in uses for key in list_covering_keys(use, path)]
        if Use.READ in uses and path.endswith(_MODULE_SUFFIXES):
            self._keys[path].append(_ANY_CALL)
        for key in self._keys[path]:
            self._paths[key].add(path)

    def find(self, keys: Iterable[int]) -> bytes | None:
        if not self._keys:
            return None
        found = filter(None, map(self._paths.get, itertools.chain(keys, [_ANY_CALL])))
        return next(itertools.chain.from_iterable(found), None)


@attrs.define
class _Comparison:
    """The files that differ from those at a position, and those that must be compared again.

    Attributes:
        differing: The files that count for a call whose uses are unknown.
        touched: Those that have other times, but the same content.
    """

    position: int
    unchecked: set[bytes]
    differing: set[bytes] = attrs.field(factory=set)
    certain: _Changes = attrs.field(factory=_Changes)
    doubtful: _Changes = attrs.field(factory=_Changes)
    touched: _Changes = attrs.field(factory=_Changes)


class History:
    """The events of a journal, and of this run.

    Attributes:
        position: That of the next event.
        contents: The digests of the files that calls have read.
        edited: The files whose content differs from what the previous run left, apart from those that calls return.
        unconfirmed: The files for which it is uncertain whether a killed run has made a worker's append.
    """

    def __init__(self, journal: Journal, run: int, started_ns: int, *, is_resumed: bool = False) -> None:
        self.position = run << RUN_SHIFT
        self.contents: Final = Contents(journal, is_resumed=is_resumed)
        self.edited: Final[set[bytes]] = set()
        self.unconfirmed: Final[set[bytes]] = set()
        self._has_own_tasks: Final = any(isinstance(one, Sent) and is_own_task(one.task) for one in journal.records)
        self._start: Final = self.position
        self._journal: Final = journal
        self._started_ns: Final = started_ns
        self._by_path: Final[dict[bytes, list[Event]]] = collections.defaultdict(list)
        #: The author of each append that a file still has, by its offset.
        self._appends: Final[dict[bytes, dict[int, int]]] = collections.defaultdict(dict)
        self._earlier: Final = [event for one in journal.records if isinstance(one, Changed) for event in one.events]
        self._earlier.sort(key=_POSITION)
        self._by_author: Final[dict[int, list[Event]]] = collections.defaultdict(list)
        for event in self._earlier:
            self._index(event)
            self._by_author[event.author].append(event)
        #: The first position at which a call read each file, by the run and the checksum of the path.
        self._first_reads: Final[dict[tuple[int, int], int]] = {}
        for record in sorted((one for one in journal.records if isinstance(one, Delivered)), key=_POSITION):
            for checksum in record.read_files:
                self._first_reads.setdefault((get_run(record.position), checksum), record.position)
        #: The changes that did not count because no call was known to have read the file, with the same keys.
        self._unread: Final[dict[tuple[int, int], Event]] = {}
        #: Those of them whose files have turned out to be inputs, by the run.
        self._replaced_inputs: Final[dict[int, list[Event]]] = collections.defaultdict(list)
        #: The offsets of the appends that this run has made or found.
        self._claimed: Final[dict[bytes, set[int]]] = collections.defaultdict(set)
        #: The valid calls of earlier runs that have been submitted again, and the last of them to write each path.
        self._repeated: Final[set[int]] = set()
        self._restored: Final[dict[bytes, int]] = {}
        #: The paths that the program has opened for writing, and those of them that have not been examined since.
        self._own: Final[set[bytes]] = set()
        self.opened: Final[set[bytes]] = set()
        self._comparisons: Final[dict[tuple[int, bool], _Comparison]] = {}
        #: A call has stayed valid although some files have changed, so its neighbours may have had other effects.
        self._has_diverged = False
        self._complete_interrupted()

    def note_write(self, name: str) -> None:
        path = os.fsencode(name)
        if path not in self.opened:
            self._own.add(path)
            self.opened.add(path)
            self._save([self._create(path, PROGRAM, None)])

    def list_paths(self, roots: Sequence[str]) -> Iterator[str]:
        return (path for path in map(os.fsdecode, self._by_path) if find_root(path, roots))

    def observe(self, names: Iterable[str], stamps: Mapping[str, Stamp]) -> None:
        """Record the changes to some paths, given a listing."""
        events = []
        for name in {*names, *map(os.fsdecode, self.opened)}:
            path = os.fsencode(name)
            identity = _identify_stamp(stamps.get(name))
            known = self._by_path[path][-1].identity if path in self._by_path else ABSENT
            if known is None or not known.has_stamp(identity):
                if identity.changed_ns >= self._started_ns:
                    identity = identify(path, 0)
                events.append(self._create(path, PROGRAM if path in self._own else OUTSIDE, identity))
            self._recheck(path)
        self.opened.clear()
        self._save(events)

    def has_author(self, path: bytes) -> bool:
        """Return whether the program or a worker's call writes a file. This does not need the lock."""
        events = self._by_path.get(path)
        return path in self._own or bool(events and is_call(events[-1].author))

    def close(self) -> None:
        """Record the last versions of the program's own files."""
        events = []
        for path in self._own:
            identity = identify(path, math.inf)
            last = self._by_path[path][-1]
            if last.author == PROGRAM and not (last.identity and last.identity.has_stamp(identity)):
                events.append(self._create(path, PROGRAM, identity))
        self._save(events)

    @contextlib.contextmanager
    def record_changes(
        self, call: int, changes: Sequence[Stored], digests: Mapping[str, bytes] = {}
    ) -> Iterator[list[Stored]]:
        """Record a call's changes around their application, and yield all but the appends that are already there.

        The files that the application adds to ``digests`` are not read again.
        """
        needed = [change for change in changes if not self._claim_append(call, change)]
        events = []
        for entry in (change.entry for change in needed):
            offset = None
            if entry.action is Action.APPEND:
                offset = max(0, identify(entry.raw_path, math.inf).size_bytes)
                self._claimed[entry.raw_path].add(offset)
            events.append(self._create(entry.raw_path, call, None, offset))
        self._save(events)
        saved = None
        try:
            yield needed
        except Conflict as exc:  # someone else has saved a file meanwhile, and a resumed run must notice that
            saved = exc.args[0]
            raise
        finally:
            events = []
            for entry in (change.entry for change in changes):
                identity = _identify_written(entry, digests.get(entry.path))
                events.append(self._create(entry.raw_path, OUTSIDE if entry.path == saved else call, identity))
            self._save(events)

    def confirm_append(self, call: int, name: str) -> None:
        """Record an append at once, because a resumed run may repeat one that is not confirmed."""
        path = os.fsencode(name)
        self._save([self._create(path, call, identify(path, math.inf))])

    def list_repeated_appends(self) -> list[bytes]:
        """Return the files that this run has appended to, and that also have appends which are not its calls'."""
        paths = []
        for path, appends in self._appends.items():
            # Calls on this machine append directly, so only the file's time shows that.
            if appends.keys() - self._claimed[path] and identify(path, math.inf).changed_ns >= self._started_ns:
                paths.append(path)
        return paths

    def has_applied(self, call: int) -> bool:
        return call in self._by_author

    def is_as_written(self, call: int, name: str) -> bool:
        """Return whether a path still has the version that a call of an earlier run has given it."""
        path = os.fsencode(name)
        events = [one for one in self._by_author.get(call, ()) if one.path == path]
        events += self._by_path.get(path, [])[-1:]  # reusing the call writes its files again
        versions = [one.identity for one in events if one.author == call and one.identity]
        return bool(versions) and versions[-1].has_stamp(identify(path, math.inf))

    def check_appends(self, call: int) -> None:
        """Forget a call's appends to files that have been cut since. Without shared paths, no tracker notices that."""
        for event in self._by_author.get(call, ()):
            if event.offset is not None and (appends := self._appends[event.path]):
                identity = identify(event.path, math.inf)
                if identity.size_bytes <= next(reversed(appends)):
                    self._save([self._create(event.path, OUTSIDE, identity)])

    def set_repeated(self, call: int, *, is_repeated: bool) -> None:
        """Say whether a call will have the same effects as in an earlier run, or those that it would have had."""
        if is_repeated:
            self._repeated.add(call)
        else:
            self._repeated.discard(call)
        for event in self._by_author.get(call, ()):
            self._restored[event.path] = call
            if not is_repeated:
                self._recheck(event.path)

    def find_change(self, position: int, keys: Collection[int] | None, exemptions: Exemptions) -> bytes | None:
        """Return a path that has changed since a position of an earlier run, if a call depends on one.

        ``keys`` are those of the call's uses. Without them, it may depend on any file.
        """
        comparison = self._compare(position, exemptions)
        if keys is None or not INCOMPLETE_KEYS.isdisjoint(keys):
            edited = (path for path in self.edited if path in comparison.differing)  # the others may be their effects
            return next(itertools.chain(edited, comparison.differing), None)
        path = comparison.certain.find(keys)
        if path is None and COMMAND_KEY in keys:  # a command may have used the times of whatever it has read
            path = comparison.touched.find(keys)
        if path is None and (comparison.differing or self._has_diverged):
            path = comparison.doubtful.find(keys)
            self._has_diverged |= path is None
        return path

    def list_restored(self) -> set[bytes]:
        """Return the edited files that valid calls write again."""
        return {path for path in self.edited if self._restored.get(path) in self._repeated}

    def list_replaced_inputs(self, position: int, read_files: Iterable[int]) -> list[bytes]:
        """Return the changed paths that ``find_change`` has missed, because the journal lacks a result's reads."""
        run = get_run(position)
        for checksum in read_files:
            event = self._unread.get((run, checksum))
            if event is not None and position <= event.position:
                self._replaced_inputs[run].append(self._unread.pop((run, checksum)))
        return [event.path for event in self._replaced_inputs[run] if position <= event.position]

    def _compare(self, position: int, exemptions: Exemptions) -> _Comparison:
        key = (get_run(position), exemptions.is_local)
        if key not in self._comparisons:
            self._comparisons[key] = _Comparison(position, set(self._by_path))
        comparison = self._comparisons[key]
        ends = sorted(bisect.bisect_left(self._earlier, one, key=_POSITION) for one in (position, comparison.position))
        comparison.unchecked.update(event.path for event in self._earlier[ends[0] : ends[1]])
        comparison.position = position
        while comparison.unchecked:
            self._compare_path(comparison.unchecked.pop(), comparison, exemptions)
        return comparison

    def _compare_path(self, path: bytes, comparison: _Comparison, exemptions: Exemptions) -> None:
        events = self._by_path.get(path, [])
        differs = not self._is_unchanged(path, events, comparison.position, may_be_read=True)
        certain, doubtful = self._list_affected(path, events, comparison.position)
        if exemptions.is_local and self._has_unknown_author(events, comparison.position):
            # Compiled code may have written it, so its absence or its old content does not mean that nothing is lost.
            differs |= not exemptions.has_local_author(path)
        if differs:
            certain.add(Use.STATUS)
        if (certain or doubtful) and exemptions.is_ignored(path):
            differs = False
            certain = doubtful = set()
        elif certain and exemptions.is_local_output(path, self._has_existed(path, comparison.position)):
            differs = False
            certain = set()
        if differs:
            comparison.differing.add(path)
        else:
            comparison.differing.discard(path)
        comparison.certain.update(path, certain)
        comparison.doubtful.update(path, doubtful)
        is_touched = certain == {Use.STATUS} and not is_call(events[-1].author)
        comparison.touched.update(path, [Use.READ] if is_touched else [])
        if Use.WRITTEN in certain and self._is_edited(events):
            self.edited.add(path)

    def _has_unknown_author(self, events: Sequence[Event], position: int) -> bool:
        """Return whether a run has left another version of a file than it had at a position, by an unknown write."""
        count = bisect.bisect_left(events, position, key=_POSITION)
        end = bisect.bisect_left(events, (get_run(position) + 1) << RUN_SHIFT, key=_POSITION)
        if count == end:
            return False
        last = events[end - 1]
        seen = events[count - 1].identity if count else ABSENT
        return last.author == OUTSIDE and not self.contents.are_equal(last.path, seen, last.identity)

    def _has_existed(self, path: bytes, position: int) -> bool:
        events = self._by_path.get(path, [])
        count = bisect.bisect_left(events, position, key=_POSITION)
        return count > 0 and events[count - 1].identity != ABSENT

    def _is_edited(self, events: Sequence[Event]) -> bool:
        last = events[-1]
        count = bisect.bisect_left(events, self._start, key=_POSITION)
        if is_call(last.author) or last.identity == NOT_A_FILE:
            return False
        return not self.contents.are_equal(last.path, events[count - 1].identity if count else ABSENT, last.identity)

    def _list_affected(self, path: bytes, events: Sequence[Event], position: int) -> tuple[set[Use], set[Use]]:
        """Return the uses for which a path's content has changed since a position, and those for which it may have."""
        if not events or events[-1].position < position:
            return set(), set()
        events = self._drop_touches(events)
        count = bisect.bisect_left(events, position, key=_POSITION)
        seen = events[count - 1].identity if count else ABSENT
        present = events[-1].identity
        if self.contents.are_equal(path, seen, present):
            return set(), set()
        uses = {Use.READ, Use.STATUS}
        if seen is None or present is None or min(seen.size_bytes, present.size_bytes) < 0:
            uses.add(Use.LISTED)
        doubtful = set() if self._is_as_left(events, count, get_run(position)) else uses
        if not self._is_unchanged(path, events, position):
            return {*uses, Use.WRITTEN}, doubtful
        if path not in self._restored and any(event.author == PROGRAM for event in events[count:]):
            return set(uses), doubtful
        return set(), doubtful

    def _is_as_left(self, events: Sequence[Event], count: int, run: int) -> bool:
        """Return whether a path differs from its version after some events only by what their run did afterwards."""
        if count and events[count - 1].run == run and is_call(events[count - 1].author):
            return False  # that call would have restored its version, so it no longer writes the same
        end = bisect.bisect_left(events, (run + 1) << RUN_SHIFT, key=_POSITION)
        return end > 0 and self.contents.are_equal(events[0].path, events[end - 1].identity, events[-1].identity)

    def _drop_touches(self, events: Sequence[Event]) -> list[Event]:
        """Return a path's events without those in which someone has only changed its times."""
        kept = [events[0]]
        for event in events[1:]:
            if event.author != OUTSIDE or not self.contents.are_equal(event.path, kept[-1].identity, event.identity):
                kept.append(event)
        return kept

    def _is_unchanged(self, path: bytes, events: Sequence[Event], position: int, *, may_be_read: bool = False) -> bool:
        count = bisect.bisect_left(events, position, key=_POSITION)
        if count == len(events):
            return True
        if path in self._restored:
            return self._is_restored(events[:count], position, self._restored[path])
        seen = events[count - 1].identity if count else ABSENT

        def is_same(event: Event) -> bool:
            return bool(seen and event.identity and seen.matches(event.identity))

        if is_same(events[-1]):
            return True
        if events[-1].position >= self._start or any(
            one.author == OUTSIDE and not is_same(one) for one in events[count:]
        ):
            return False
        is_replaced = any(one.author == PROGRAM for one in events[count:])
        changes_listing = ABSENT in (seen, events[-1].identity)
        if is_replaced and self._was_read(get_run(position), events[count], changes_listing=changes_listing):
            return False
        return not (may_be_read and events[-1].author == PROGRAM and seen not in (ABSENT, NOT_A_FILE))

    def _was_read(self, run: int, change: Event, *, changes_listing: bool) -> bool:
        """Return whether a run's calls are known to have read a file before its change, and remember it if not."""
        names = [change.path]
        if changes_listing:
            names.append(os.path.dirname(change.path) + b"/")
        keys = [(run, zlib.crc32(name)) for name in names]
        if any(self._first_reads.get(key, math.inf) <= change.position for key in keys):
            return True
        for key in keys:
            self._unread[key] = max(change, self._unread.get(key, change), key=_POSITION)
        return False

    def _is_restored(self, before: Sequence[Event], position: int, writer: int) -> bool:
        """Return whether the calls that had last changed a file before a position are all being repeated."""
        run = get_run(position)
        authors = [event.author for event in reversed(before) if event.run == run]
        calls = set(itertools.takewhile(is_call, authors))  # since anything else last wrote the file
        return self._repeated.issuperset({*calls, writer}) and (writer in calls or writer not in authors)

    def _claim_append(self, call: int, change: Stored) -> bool:
        """Return whether a change is an append that its file still has from an earlier run."""
        entry = change.entry
        if entry.is_appended and self.has_applied(call):  # writing it again would drop the appends of later calls
            with contextlib.suppress(OSError):  # the file is shorter
                return digest_pieces(read_file(entry.path, 0, entry.size_bytes)) == digest_pieces(change.read())
        if entry.action is not Action.APPEND:
            return False
        events = [event for event in self._by_author.get(call, ()) if event.path == entry.raw_path]
        for event in events:
            if event.offset is None or self._appends[entry.raw_path].get(event.offset) != call:
                continue
            is_confirmed = events[-1].identity is not None and events[-1].position > event.position
            with contextlib.suppress(OSError):  # the file is shorter
                if self._has_append(change, event.offset, is_confirmed=is_confirmed):
                    self._claimed[entry.raw_path].add(event.offset)
                    return True
        return False

    def _has_append(self, change: Stored, offset: int, *, is_confirmed: bool) -> bool:
        """Return whether a file has an append that was about to go to an offset.

        The own lane appends at any time, so it may have got there first. If the run was killed before it could confirm
        the append, equal bytes may be those of another call. It is then repeated, and the file is named.
        """
        entry = change.entry
        if not self._has_own_tasks or entry.size_bytes > _NEARBY_BYTES:
            is_found = digest_pieces(read_file(entry.path, offset, entry.size_bytes)) == digest_pieces(change.read())
        else:
            with open(entry.path, "rb") as file:
                file.seek(offset)
                is_found = b"".join(change.read()) in file.read(entry.size_bytes + _NEARBY_BYTES)
        if is_found and self._has_own_tasks and not is_confirmed:
            self.unconfirmed.add(entry.raw_path)
            return False
        return is_found

    def _complete_interrupted(self) -> None:
        """Record the versions that the previous run was writing when it was killed."""
        completed = []
        for path, events in self._by_path.items():
            if events[-1].identity is None:
                identity = identify(path, math.inf)
                is_new = len(events) == 1 and events[0].author == PROGRAM
                is_own = is_new or identity.changed_ns < self._journal.ended_ns
                if is_own and identity.changed_ns < self._started_ns:
                    completed.append(Event(events[-1].position, path, events[-1].author, identity))
        self._save(completed)

    def _create(self, path: bytes, author: int, identity: Identity | None, offset: int | None = None) -> Event:
        if author in self._repeated:
            self._restored[path] = author
        else:
            self._restored.pop(path, None)
        self.position += 1
        return Event(self.position - 1, path, author, identity, offset)

    def _save(self, events: list[Event]) -> None:
        if events:
            self._journal.add(Changed(events))
        for event in events:
            self._index(event)

    def _index(self, event: Event) -> None:
        if event.path not in self._by_path:
            self.contents.add_path(event.path)
        self._by_path[event.path].append(event)
        if event.offset is not None:
            self._appends[event.path][event.offset] = event.author
        appends = self._appends.get(event.path)
        while appends and event.identity is not None and next(reversed(appends)) >= event.identity.size_bytes:
            appends.popitem()

    def _recheck(self, path: bytes) -> None:
        for comparison in self._comparisons.values():
            comparison.unchecked.add(path)


def _identify_stamp(stamp: Stamp | None) -> Identity:
    if stamp is None:
        return ABSENT
    if stamp is DIRECTORY:
        return NOT_A_FILE
    return Identity(stamp.size_bytes, stamp.modified_ns, stamp.changed_ns, mode=stamp.mode, inode=stamp.inode)


def _identify_written(entry: Entry, digest: bytes | None) -> Identity:
    identity = identify(entry.raw_path, math.inf)
    if entry.action is Action.APPEND:
        return identity
    if digest is not None and identity.size_bytes == entry.size_bytes <= MAX_DIGESTED_BYTES:
        return msgspec.structs.replace(identity, digest=digest)
    return identify(entry.raw_path, 0)
