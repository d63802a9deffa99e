"""The choice of a call of the own lane that workers run too, only so that the results can be compared."""

from __future__ import annotations

import collections
import contextlib
import itertools
import multiprocessing.process
import operator
import os
import stat
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import BrokenExecutor, CancelledError, Future
from pathlib import Path
from typing import Final, NamedTuple

import attrs
import msgspec

from swarm.content.file_archive import Stored
from swarm.dropin.calls import Call
from swarm.dropin.checking.differences import Comparison, Difference, Run
from swarm.dropin.checking.outlines import MAX_TEXT_BYTES, Container, Outline, outline_data, outline_value
from swarm.dropin.counts import POOLS
from swarm.dropin.job.shipment import Shipment
from swarm.dropin.lanes.base import Finish, Group, Outcome
from swarm.dropin.notices import NOTICES
from swarm.dropin.receiving.routes import Outcomes, SentPickledRoute
from swarm.dropin.sending.sender import Sender
from swarm.errors import SwarmError
from swarm.formatting.paths import show_path
from swarm.formatting.terminal import escape_line

__all__: list[str] = []

#: A random result with few possible values differs by chance in up to one of eight calls, so this many must differ.
_RANDOM_CALLS: Final = 4
#: A function whose samples keep failing on workers is not tried for ever.
_MAX_SAMPLES: Final = _RANDOM_CALLS + 2
_MAX_FILES: Final = 20
#: The clock for files lags behind the precise one.
_FILE_CLOCK_NS: Final = 20_000_000
_SHOWN_CHARS: Final = 60


@attrs.define
class _Evidence:
    """What the samples of one function have shown, in all of the program's pools.

    Attributes:
        differing: The number of samples in a row with a difference.
        paths: The parts in which all of those have differed.
    """

    samples: int = 0
    is_running: bool = False
    is_decided: bool = False
    differing: int = 0
    paths: set[str] | None = None


_evidence: Final[collections.defaultdict[str, _Evidence]] = collections.defaultdict(_Evidence)


@attrs.define(eq=False)
class _OwnCall:
    """The first call of a group of the own lane.

    Attributes:
        result: Set only for a sample.
    """

    call: Call
    started_ns: int = attrs.field(factory=time.time_ns)
    ended_ns: int = 0
    result: Future[Run] | None = None
    process_ids: set[int] = attrs.field(factory=set)


class _Basis(NamedTuple):
    """A shipment, the call for which it was made, and its time. Its files are right for calls up to ``last_chunk``."""

    shipment: Shipment
    call: Call
    made_ns: int
    last_chunk: float


class _Copy(NamedTuple):
    value: Outline
    files: dict[str, Outline]
    took_s: float


class _Inconclusive(Exception):
    """A sample has no result on one of the lanes."""


class Sampler:
    """The checker of one job's workers. Each sample has a thread, for which nothing waits."""

    def __init__(self, sender: Sender) -> None:
        self._sender: Final = sender
        self._lock: Final = threading.Lock()
        self._latest: _OwnCall | None = None
        self._basis: _Basis | None = None

    def watch(self, group: Group, finish: Finish) -> Finish:
        """Note a group that the own lane is starting, and return the function that must get its outcome."""
        call = group.calls[0]
        if not call.is_prepared or call.is_staying or _evidence[group.name].is_decided:
            return finish
        own = self._latest = _OwnCall(call)

        def record_and_finish(outcome: Outcome | BaseException) -> None:
            with self._lock:
                own.ended_ns = time.time_ns()
                if self._latest is own:  # its arguments may be large
                    self._latest = None
            if own.result is not None:
                _record(own, outcome, is_alone=len(group.calls) == 1)
            finish(outcome)

        return record_and_finish

    def consider(self, call: Call, shipment: Shipment, last_chunk: float) -> None:
        """Start a sample if one is due. Call this in the sender's thread, after a call has gone to the workers."""
        name = call.context.name
        evidence = _evidence[name]
        if evidence.is_decided:
            return
        POOLS.unchecked.add(name)
        if evidence.is_running or evidence.samples >= _MAX_SAMPLES or not self._sender.are_workers_isolated:
            return
        with self._lock:
            own = self._latest
            basis = self._choose_basis(own, _Basis(shipment, call, time.time_ns(), last_chunk))
            if own is None or own.ended_ns or basis is None:
                return
            own.result = Future()
            own.process_ids.update(_list_process_ids())
            self._basis = None
        evidence.samples += 1
        with contextlib.suppress(SwarmError, RuntimeError):  # the call has a secret, or Python is exiting
            parts = list(filter(None, (own.call.context.function, *own.call.parts)))
            self._sender.check_call(name, parts, own.call.data)
            self._sender.share(parts)
            first = self._send([own.call], basis.shipment)
            evidence.is_running = True
            threading.Thread(
                target=self._check, args=(own, basis.shipment, first), name="pool_check", daemon=True
            ).start()

    def _choose_basis(self, own: _OwnCall | None, new: _Basis) -> _Basis | None:
        """Return a shipment for an own call. It must not have the call's outputs, because many calls skip those."""
        if own is None or not _is_alike(own.call, new.call):
            return None
        if new.shipment.route.layout.shared:  # type: ignore[attr-defined]
            old = self._basis
            if old is None or not _is_alike(own.call, old.call) or own.call.chunk > old.last_chunk:
                old = self._basis = new
            return old if old.made_ns < own.started_ns else None
        return new

    def _check(self, own: _OwnCall, shipment: Shipment, first: Callable[[], Outcomes]) -> None:
        name = own.call.context.name
        with contextlib.suppress(Exception):  # the pool may have closed, and the summary names an unchecked function
            self._decide(name, *self._compare(own, shipment, first))
        _evidence[name].is_running = False

    def _decide(self, name: str, differences: list[Difference], is_random: bool) -> None:
        evidence = _evidence[name]
        differences = [one for one in differences if evidence.paths is None or one.path in evidence.paths]
        evidence.paths = {one.path for one in differences}
        evidence.differing += 1
        if differences and is_random and evidence.differing < _RANDOM_CALLS:
            return
        evidence.is_decided = True
        POOLS.unchecked.discard(name)
        if differences:
            POOLS.differing.add(name)
            NOTICES.add(_describe(name, differences[0]))

    def _compare(
        self, own: _OwnCall, shipment: Shipment, first: Callable[[], Outcomes]
    ) -> tuple[list[Difference], bool]:
        """Return the confirmed differences, and whether the call draws numbers that it has not seeded."""
        copies = [_read_copy(first(), 0)]
        if not _compare_runs(own, copies, is_random=False).differences:
            return [], False
        # What differs between two runs in one process depends on earlier calls, as it does on the own lane.
        outcomes = self._send([own.call, own.call], _in_new_process(shipment), reports_randomness=True)()
        copies += (_read_copy(outcomes, 0), _read_copy(outcomes, 1))
        state = own.call.context.globals.state
        has_generator = bool(state.generators) or "Random" in state.names  # the worker does not observe those
        comparison = _compare_runs(own, copies, is_random=has_generator or outcomes.peek(2)[1] is not False)
        return comparison.differences, comparison.is_random

    def _send(self, calls: list[Call], shipment: Shipment, **options: object) -> Callable[[], Outcomes]:
        # A pickle could act on this machine, as the own call's result may do.
        route = attrs.evolve(shipment.route, may_pickle=False)  # type: ignore[call-arg]
        return self._sender.lane.run_sample(calls, self._sender.isolate(attrs.evolve(shipment, route=route)), options)


def _is_alike(first: Call, second: Call) -> bool:
    is_same_function = first.context.name == second.context.name and first.context.globals is second.context.globals
    return is_same_function and first.map_key is second.map_key


def _list_process_ids() -> list[int]:
    children = list(multiprocessing.process._children)  # type: ignore[attr-defined]  # active_children() would reap
    return [os.getpid(), os.getppid(), *(child.ident for child in children if not child._closed)]


def _record(own: _OwnCall, outcome: Outcome | BaseException, *, is_alone: bool) -> None:
    """Keep the outline of a sample's result, before the program gets that."""
    assert own.result is not None  # noqa: S101
    try:
        own.process_ids.update(_list_process_ids())
        if isinstance(outcome, Outcome):
            own.result.set_result(Run(outline_value(outcome.finished[0]()[1]), (outcome.took_s or 0) / outcome.count))
        elif is_alone and not isinstance(outcome, BrokenExecutor | CancelledError):
            own.result.set_result(Run(Container({}, f"it raises {type(outcome).__name__}", is_record=True), 0.0))
        else:
            raise _Inconclusive
    except Exception as exc:  # noqa: BLE001 -- the program's classes may raise anything
        own.result.set_exception(exc)


def _in_new_process(shipment: Shipment) -> Shipment:
    route = shipment.route
    assert isinstance(route, SentPickledRoute) and route.bundle and route.code  # noqa: S101, PT018
    code = msgspec.structs.replace(route.code, bundle=route.bundle.add_version())
    return attrs.evolve(shipment, route=attrs.evolve(route, code=code, bundle=None))


def _read_copy(outcomes: Outcomes, index: int) -> _Copy:
    """Read a worker's run. An exception there needs no check, because the own lane then repeats the call."""
    is_success, value = outcomes.peek(index)
    if not is_success:
        raise _Inconclusive
    files = {change.entry.path: _outline_file(change) for change in outcomes.list_files(index)[:_MAX_FILES]}
    return _Copy(outline_value(value), files, outcomes.took_s or 0.0)


def _outline_file(change: Stored) -> Outline:
    return outline_data(next(change.read(), b"")[:MAX_TEXT_BYTES], change.entry.size_bytes)


def _compare_runs(own: _OwnCall, copies: list[_Copy], *, is_random: bool) -> Comparison:
    assert own.result is not None  # noqa: S101
    here = own.result.result()
    files = _read_own_files(own, (path for path in copies[0].files if all(path in one.files for one in copies)))

    def combine(value: Outline, outlines: dict[str, Outline]) -> Container:
        members = {"the result": value} | {show_path(Path(path)): outlines[path] for path in files}
        return Container(members, "", is_record=True)

    runs = [Run(combine(one.value, one.files), one.took_s) for one in copies]
    own_run = Run(combine(here.outline, files), here.took_s)
    return Comparison(own_run, runs, own.process_ids, is_random=is_random)


def _read_own_files(own: _OwnCall, paths: Iterable[str]) -> dict[str, Outline]:
    """Return the outlines of the files that were last changed while a call ran."""
    outlines = {}
    for path in paths:
        with contextlib.suppress(OSError):
            status = os.lstat(path)
            if stat.S_ISREG(status.st_mode) and own.started_ns - _FILE_CLOCK_NS < status.st_ctime_ns <= own.ended_ns:
                with open(path, "rb") as file:
                    outline = outline_data(file.read(MAX_TEXT_BYTES), status.st_size)
                if os.lstat(path).st_ctime_ns == status.st_ctime_ns:
                    outlines[path] = outline
    return outlines


def _describe(function: str, difference: Difference) -> str:
    here, there = _shorten(difference.here, difference.there)
    lines = (
        f"{function}() gives different results on workers. In one call,",
        escape_line(f"{difference.path}{difference.element}"[:200]) + " is",
        f"  here:        {escape_line(here)}",
        f"  on a worker: {escape_line(there)}",
        "Further calls run here, but the results of earlier ones may be wrong.",
        "To keep all calls on this machine, use: swarm python --local",
    )
    return "\n".join(lines)


def _shorten(here: str, there: str) -> list[str]:
    """Return the part of both texts at which they begin to differ."""
    start = 0
    if max(len(here), len(there)) > _SHOWN_CHARS:
        equal = itertools.takewhile(bool, map(operator.eq, here, there))
        start = max(0, sum(equal) - _SHOWN_CHARS // 2)
    end = start + _SHOWN_CHARS
    return ["…" * (start > 0) + text[start:end] + "…" * (len(text) > end) for text in (here, there)]
