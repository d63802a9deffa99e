"""The comparison of one call's value and files on the own lane with those of its copies on workers."""

from __future__ import annotations

import contextlib
import multiprocessing.process
import os
import stat
import time
from collections.abc import Callable, Iterable
from concurrent.futures import BrokenExecutor, CancelledError, Future
from pathlib import Path
from typing import Final, NamedTuple

import attrs
import msgspec

from swarm.apps.programs.calls import Call
from swarm.apps.programs.checking.differences import Comparison, Difference, Run
from swarm.apps.programs.checking.outlines import MAX_TEXT_BYTES, Container, Outline, outline_data, outline_value
from swarm.apps.programs.files.versions import may_be_newer
from swarm.apps.programs.job.shipment import Shipment
from swarm.apps.programs.lanes.base import Group, Outcome
from swarm.apps.programs.receiving.gaps import is_unreturnable
from swarm.apps.programs.receiving.routes import Outcomes, SentPickledRoute
from swarm.apps.programs.sending.sender import Sender
from swarm.content.file_uses import Use
from swarm.content.layout import find_root
from swarm.content.offered_files import Node
from swarm.errors import UnsupportedValue
from swarm.ipfs.file_archive import Action
from swarm.system.process.open_files import list_open_files
from swarm.system.text.paths import show_path

_MAX_FILES: Final = 20
#: The clock for files lags behind the precise one.
_FILE_CLOCK_NS: Final = 20_000_000
_OUTPUT: Final = "an output file"
_MISSING: Final = "not written"


class _Copy(NamedTuple):
    """A worker's run, with the outlines of its first whole files, and the paths of all that it has written."""

    value: Outline
    files: dict[str, Outline]
    paths: set[str]
    took_s: float
    fetched: list[tuple[str, Use, Node]] | None


class _Inconclusive(Exception):
    """A sample has no result on one of the lanes."""


class Sample:
    """The first call of a running group of the own lane.

    Attributes:
        differences: The parts in which all copies so far differ from it.
        is_random: They may do so by chance.
        may_be_shared: Its value may show the changes of later calls in its chunk, which its copies lack.
    """

    def __init__(self, sender: Sender, shipment: Shipment, group: Group, started_ns: int) -> None:
        assert isinstance(shipment.route, SentPickledRoute)  # noqa: S101 -- only other machines help the own lane
        self.differences: list[Difference] = []
        self.is_random = False
        self.may_be_shared = False
        self._sender: Final = sender
        self._shipment: Final = shipment
        # A pickle could act on this machine, as the own call's result may do.
        self._route: Final = attrs.evolve(shipment.route, may_pickle=False)
        self._call: Final = group.calls[0]
        self._group_size: Final = len(group.calls)
        self._started_ns: Final = started_ns - _FILE_CLOCK_NS
        self._ended_ns = 0
        self._process_ids: Final = set(_list_process_ids())
        self._here: Final[Future[Run]] = Future()
        self._written: Final[set[str]] = set()
        #: The own lane's other written files, such as a log. They do not count on a worker either.
        self._ignored: Final[set[str]] = set()
        self._copies: Final[list[_Copy]] = []

    def send(self) -> None:
        """Start the first copy. Call this in the sender's thread."""
        call = self._call
        parts = list(filter(None, (call.context.function, *call.parts)))
        self._sender.check_call(call.context.name, parts, call.data)
        self._sender.share(parts)
        self._wait_for_first = self._start([call], self._route)

    def record(self, outcome: Outcome | BaseException) -> None:
        """Keep the outline of the own lane's result, before the program gets that."""
        self._ended_ns = time.time_ns()
        try:
            self._process_ids.update(_list_process_ids())
            if isinstance(outcome, Outcome):
                paths = set(map(os.fsdecode, outcome.written))
                self._written.update(filter(self._is_output, paths))
                self._ignored.update(paths - self._written)
                here = Run(outline_value(outcome.finished[0]()[1]), (outcome.took_s or 0) / outcome.count)
            elif self._group_size == 1 and not isinstance(outcome, BrokenExecutor | CancelledError):
                here = Run(Container({}, f"it raises {type(outcome).__name__}", is_record=True), 0.0)
            else:
                raise _Inconclusive
            self._here.set_result(here)
        except Exception:  # noqa: BLE001 -- the program's classes may raise anything
            self._here.set_exception(_Inconclusive())

    def is_equal(self) -> bool:
        """Wait for both lanes, and compare their runs."""
        outcomes = self._wait_for_first()
        self.may_be_shared = self._call.shared is not None and not outcomes.is_unchanged and outcomes.has_objects(1)
        self._copies.append(_read_copy(outcomes, 0))
        self._compare(is_random=False)
        return not self.differences

    def repeat(self) -> None:
        """Run two more copies in a new process. What differs between them depends on chance or on earlier calls."""
        route = self._route
        assert route.bundle and route.code  # noqa: S101, PT018
        code = msgspec.structs.replace(route.code, bundle=route.bundle.add_version())
        route = attrs.evolve(route, code=code, bundle=None)
        second = attrs.evolve(self._call, chunk=self._call.chunk + 1)  # it must not see the first one's arguments
        outcomes = self._start([self._call, second], route, reports_randomness=True)()
        self._copies.extend((_read_copy(outcomes, 0), _read_copy(outcomes, 1)))
        state = self._call.context.globals.state
        has_generator = (
            bool(state.search.generators) or "Random" in state.search.names
        )  # the worker does not observe those
        self._compare(is_random=has_generator or outcomes.peek(2)[1] is not False)

    def _start(self, calls: list[Call], route: SentPickledRoute, **options: object) -> Callable[[], Outcomes]:
        if route.result_keys:
            options["may_sign"] = False
        shipment = self._sender.isolate(attrs.evolve(self._shipment, route=route))
        return self._sender.lane.run_sample(calls, shipment, options)

    def _compare(self, *, is_random: bool) -> None:
        here = self._here.result()
        copies = self._copies
        files = self._read_own_files(path for path in copies[0].files if all(path in one.files for one in copies))

        def combine(value: Outline, outlines: dict[str, Outline]) -> Container:
            members = {"the result": value} | {show_path(path): outlines[path] for path in files}
            return Container(members, "", is_record=True)

        runs = [Run(combine(one.value, one.files), one.took_s) for one in copies]
        own_run = Run(combine(here.outline, files), here.took_s)
        comparison = Comparison(own_run, runs, self._process_ids, is_random=is_random)
        self.differences = comparison.differences
        self.is_random = comparison.is_random
        if not self.differences and (missing := self._find_missing_output()):
            self.differences.append(missing)
            self.is_random |= self._group_size > 1  # the group's other calls may have written all of its files
        if self.differences and any(map(self._has_other_inputs, copies)):
            raise _Inconclusive

    def _has_other_inputs(self, copy: _Copy) -> bool:
        """Return whether an added host may have fetched the own call's effects, and so may have skipped its work."""
        return copy.fetched is None or any(may_be_newer(*one, self._started_ns) for one in copy.fetched)

    def _find_missing_output(self) -> Difference | None:
        """Find a file that only one side has written. Names may be random, so the numbers of files decide."""
        paths = [copy.paths - self._ignored for copy in self._copies]
        if max(map(len, paths)) < len(self._written) // self._group_size:
            path = min(self._written - paths[0])
            return Difference(_OUTPUT, show_path(path), _MISSING)
        if len(paths[0]) > len(self._written):
            for path in sorted(set.intersection(*paths) - self._written):
                if self._is_unwritten(path):
                    return Difference(_OUTPUT, _MISSING, show_path(path))
        return None

    def _is_unwritten(self, path: str) -> bool:
        """Return whether the own call cannot have written a file, even unobserved, and before the program moved it."""
        existing = next(filter(os.path.lexists, (path, *map(str, Path(path).parents))))
        return existing != path and (bool(self._written) or os.lstat(existing).st_ctime_ns < self._started_ns)

    def _is_output(self, path: str) -> bool:
        """Return whether a worker should return a file too. Caches and the program's own logs do not count."""
        root = find_root(path, (*self._route.layout.shared, *self._route.layout.offered, os.getcwd()))
        if root is None or "/." in path.removeprefix(root) or self._route.layout.is_cache(path):
            return False
        status = self._stat_if_written(path)
        return status is not None and status[1:3] not in list_open_files()

    def _stat_if_written(self, path: str) -> os.stat_result | None:
        """Return the status of a file that was last changed while the own call ran."""
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            if stat.S_ISREG(status.st_mode) and self._started_ns < status.st_ctime_ns <= self._ended_ns:
                return status
        return None

    def _read_own_files(self, paths: Iterable[str]) -> dict[str, Outline]:
        outlines = {}
        for path in filter(self._stat_if_written, paths):
            with contextlib.suppress(OSError), open(path, "rb") as file:
                start = file.read(MAX_TEXT_BYTES)
                if status := self._stat_if_written(path):  # it may have changed while it was read
                    outlines[path] = outline_data(start, status.st_size)
        return outlines


def _list_process_ids() -> list[int]:
    children = list(multiprocessing.process._children)  # type: ignore[attr-defined]  # active_children() would reap
    return [os.getpid(), os.getppid(), *(child.ident for child in children if not child._closed)]


def _read_copy(outcomes: Outcomes, index: int) -> _Copy:
    """Read a worker's run. An exception there needs no check, because the own lane then repeats the call."""
    is_success, value = outcomes.peek(index)
    if not is_success:
        raise UnsupportedValue(str(value)) if is_unreturnable(value) else _Inconclusive
    changes = outcomes.list_files(index)
    whole = [change for change in changes if change.entry.action is Action.FILE and not change.entry.is_appended]
    files = {
        change.entry.path: outline_data(change.read_start(MAX_TEXT_BYTES), change.entry.size_bytes)
        for change in whole[:_MAX_FILES]
    }
    paths = {change.entry.path for change in changes}
    return _Copy(outline_value(value), files, paths, outcomes.took_s or 0.0, outcomes.list_fetched(index))
