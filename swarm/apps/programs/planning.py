"""The choice of the calls that are worth preparing, if they start on the own lane. See ``preparing``."""

from __future__ import annotations

import time
from types import SimpleNamespace
from typing import Any, Final

from swarm.apps.programs.calls import Series
from swarm.apps.programs.guest.own import Chunk, Invocation
from swarm.apps.programs.lanes.own import OwnLane
from swarm.apps.programs.names import name_function
from swarm.apps.programs.pickles.parts import are_scalars, holds_state
from swarm.apps.programs.preparing import MAX_HELD_BYTES, Preparer
from swarm.apps.programs.scheduler import Scheduler

#: The own lane gets this many prepared calls of a chunk at a time, so that the first show whether that is worthwhile.
_MAX_PIECE: Final = 200
#: A piece of short calls takes about this long, in case the later ones are longer.
_PIECE_S: Final = 0.05
#: Preparing and recording a call may take this share of its own time.
_MAX_SHARE: Final = 0.025
#: Beside its pickling, a prepared call takes about this long, and so does each of its groups.
_CALL_COST_S: Final = 20e-6
_GROUP_COST_S: Final = 150e-6
_COST_S_PER_BYTE: Final = 2e-9
#: Until the first call has finished, preparing one may take this long.
_MAX_FIRST_COST_S: Final = 0.05
#: Shorter calls are prepared for this long, and then for ``_MAX_SHARE`` of the elapsed time. They may turn out longer.
_MAX_ALLOWANCE_S: Final = 0.03

_allowance: Final = SimpleNamespace(left_s=_MAX_ALLOWANCE_S, added_at=time.monotonic())


class Planner:
    """The planner of one pool. With ``is_resumed``, it prepares every call, because each must be looked up."""

    def __init__(self, scheduler: Scheduler, own: OwnLane, preparer: Preparer, *, is_resumed: bool) -> None:
        self._scheduler: Final = scheduler
        self._own: Final = own
        self._preparer: Final = preparer
        self._is_resumed: Final = is_resumed

    def plan(self, chunk: Chunk, start: int, series: Series, *, can_prepare: bool) -> tuple[bool, int]:
        """Return whether to prepare a chunk's calls from ``start``, and how many to take.

        If the program cannot tell, this first waits for room, so that the timings are recent and memory is bounded.
        """
        name = name_function(chunk.get_function())
        while True:
            call_s = self._scheduler.estimate_call_s(name)
            is_full = self._scheduler.held_bytes > MAX_HELD_BYTES
            must_spill = is_full and not series.may_wait  # only prepared calls can leave memory
            is_prepared = can_prepare and (must_spill or self._is_worthwhile(chunk, start, series, call_s))
            must_wait = series.may_wait and (is_full or not is_prepared)
            if not must_wait or self._scheduler.wait_for_room():
                break
        if not can_prepare:
            return False, len(chunk.items)
        return is_prepared, self._choose_size(chunk, start, series, 0.0 if is_prepared else call_s)

    def _choose_size(self, chunk: Chunk, start: int, series: Series, unprepared_call_s: float) -> int:
        whole = len(chunk.items)
        if whole <= _MAX_PIECE or self._is_resumed or not series.has_chunks or self._preparer.is_fixed(series):
            return whole
        if not unprepared_call_s:
            return _MAX_PIECE
        if chunk.function is None:  # joblib has chosen its size from the timings
            return whole
        if series.shared is not None:
            return whole
        if not (start or _is_plain(chunk)):  # only preparing would show what its calls share
            return whole
        return max(_MAX_PIECE, min(series.count, int(_PIECE_S / unprepared_call_s)))

    def _is_worthwhile(self, chunk: Chunk, start: int, series: Series, call_s: float) -> bool:
        if self._is_resumed or self._own.has_appended:  # a repeated call would append again
            return True
        array_s = 0.0
        if self._own.uses_loky:  # it maps large arrays instead of pickling them
            array_s = _COST_S_PER_BYTE * _count_array_bytes(chunk.get_invocation(0))
        if not call_s:
            return array_s < _MAX_FIRST_COST_S
        cost_s = array_s
        if len(series.costs_s) == series.costs_s.maxlen:  # one measurement may include a garbage collection
            cost_s = max(cost_s, min(series.costs_s))
        count = len(chunk.items) if series.has_chunks else 1
        cost_s += _CALL_COST_S + _GROUP_COST_S / count
        pickled = _MAX_PIECE if start else len(chunk.items)  # the first piece searches all calls for shared objects
        if cost_s < _MAX_SHARE * call_s or _spend_allowance(cost_s * pickled):
            return True
        return not self._own.has_all_names(self._preparer.program)  # the standard pickles would name what it lacks


def _is_plain(chunk: Chunk) -> bool:
    return not holds_state(chunk.function) and are_scalars(chunk.items)


def _spend_allowance(cost_s: float) -> bool:
    now = time.monotonic()
    _allowance.left_s = min(_MAX_ALLOWANCE_S, _allowance.left_s + _MAX_SHARE * (now - _allowance.added_at))
    _allowance.added_at = now
    if _allowance.left_s < cost_s:
        return False
    _allowance.left_s -= cost_s
    return True


def _count_array_bytes(invocation: Invocation) -> int:
    values: list[Any] = [*invocation[1], *invocation[2].values()]
    return sum(getattr(value, "nbytes", 0) for value in values if type(value).__module__.startswith("numpy"))
