"""The choice of the own lane's calls that workers run too, only so that the results can be compared.

Every pool that shares its calls loads this module, so the comparison itself is in ``samples``.
"""

from __future__ import annotations

import collections
import threading
import time
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import TYPE_CHECKING, Final, NamedTuple

import attrs

from swarm.apps.programs import reasons
from swarm.apps.programs.calls import Call
from swarm.apps.programs.counts import POOLS
from swarm.apps.programs.lanes.base import Finish, Group, Outcome
from swarm.apps.programs.loading import load
from swarm.apps.programs.pool import PoolSettings
from swarm.errors import SwarmError, UnsupportedValue

if TYPE_CHECKING:
    from swarm.apps.programs.job.shipment import Shipment
    from swarm.apps.programs.sending.samples import Sample
    from swarm.apps.programs.sending.sender import Sender

#: A random result with few possible values differs by chance in up to one of eight calls, so this many must differ.
_RANDOM_CALLS: Final = 4
#: A comparison counts as impossible once this many samples have had no result on one of the lanes.
_MAX_FAILURES: Final = 4


@attrs.define
class _Evidence:
    """What the samples of one function have shown, in all of the program's pools.

    Attributes:
        calls: The number of its calls that either lane has got.
        needs_earlier_files: A sample has differed, but its worker may have seen the own call's outputs.
        differing: The number of samples in a row with a difference.
        paths: The parts in which all of those have differed.
    """

    calls: int = 0
    failures: int = 0
    is_running: bool = False
    is_decided: bool = False
    needs_earlier_files: bool = False
    differing: int = 0
    paths: set[str] | None = None


_evidence: Final[collections.defaultdict[str, _Evidence]] = collections.defaultdict(_Evidence)


class _Basis(NamedTuple):
    """A shipment, the call for which it was made, and its time. Its files are right for calls up to ``last_chunk``."""

    shipment: Shipment
    call: Call
    made_ns: int
    last_chunk: float


class Sampler:
    """The checker of one pool's workers. It calls ``wake`` when a sample may be due, and when one has ended."""

    def __init__(self, pool: PoolSettings, wake: Callable[[], None]) -> None:
        self._pool: Final = pool
        self._wake: Final = wake
        self._lock: Final = threading.Lock()
        #: The own lane's running groups that are not samples yet, each with the time of its start.
        self._candidates: Final[dict[Group, int]] = {}
        self._samples: Final[dict[Group, Sample]] = {}
        self._bases: Final[dict[str, _Basis]] = {}

    def is_pending(self, function: str) -> bool:
        """Return whether a function's comparison has neither ended nor proved impossible."""
        return not _evidence[function].is_decided and _evidence[function].failures < _MAX_FAILURES

    def is_only_call(self, group: Group) -> bool:
        return _evidence[group.name].calls == 1

    def watch(self, group: Group, finish: Finish) -> Finish:
        """Note a group that the own lane is starting, and return the function that must get its outcome."""
        if not group.calls[0].is_prepared or not self.is_pending(group.name):
            return finish
        if group.calls[0].repeated:  # a worker would start with other objects
            return finish
        _evidence[group.name].calls += len(group.calls)
        self._candidates[group] = time.time_ns()
        if group.name in self._bases:
            self._wake()

        def record_and_finish(outcome: Outcome | BaseException) -> None:
            with self._lock:
                self._candidates.pop(group, None)
                sample = self._samples.pop(group, None)
            if sample is not None:
                sample.record(outcome)
            finish(outcome)

        return record_and_finish

    def note_offer(self, group: Group, shipment: Shipment, last_chunk: float) -> None:
        """Note a group for workers. With shared files, the oldest shipment that fits has the fewest outputs."""
        if not self.is_pending(group.name):
            return
        POOLS.unchecked.add(group.name)
        _evidence[group.name].calls += len(group.calls)
        if not (self._pool.layout.writable and self._find_basis(group.calls[0])):
            self._bases[group.name] = _Basis(shipment, group.calls[0], time.time_ns(), last_chunk)

    def start_samples(self, sender: Sender) -> None:
        """Start the samples that are due. Call this in the sender's thread."""
        for group, started_ns in reversed(self._candidates.copy().items()):
            evidence = _evidence[group.name]
            basis = self._find_basis(group.calls[0])
            if basis is None or evidence.is_running or not sender.swarm.census.are_isolated:
                continue
            # Many calls skip their work if they find their outputs, so such a sample can only prove equality.
            may_see_outputs = bool(self._pool.layout.writable) and started_ns < basis.made_ns
            if may_see_outputs and evidence.needs_earlier_files:
                continue
            sample: Sample = load("swarm.apps.programs.sending.samples").Sample(
                sender, basis.shipment, group, started_ns
            )
            with self._lock:
                if self._candidates.pop(group, None) is None:  # it has finished meanwhile
                    continue
                self._samples[group] = sample
            try:
                sample.send()
                evidence.is_running = True
                threading.Thread(
                    target=self._check, args=(group.name, sample, may_see_outputs), name="pool_check", daemon=True
                ).start()
            except (SwarmError, RuntimeError):  # the call has a secret, or Python is exiting
                evidence.failures += 1

    def _find_basis(self, call: Call) -> _Basis | None:
        name = call.context.name
        basis = self._bases.get(name)
        if basis is None or not self.is_pending(name) or not self._pool.router.admits_function(name):
            return None
        is_alike = call.context.globals is basis.call.context.globals and call.map_key is basis.call.map_key
        return basis if is_alike and call.chunk <= basis.last_chunk else None

    def _check(self, function: str, sample: Sample, may_see_outputs: bool) -> None:
        evidence = _evidence[function]
        try:
            if sample.is_equal():
                self._decide(function, sample)
            elif may_see_outputs:
                evidence.needs_earlier_files = True
            else:
                sample.repeat()
                self._decide(function, sample)
        except UnsupportedValue:  # the function's results are only ever pickled
            evidence.failures = _MAX_FAILURES
        except (CancelledError, RuntimeError):  # the pool has closed, and a later one can try again
            pass
        except Exception:  # noqa: BLE001 -- the program's classes may raise anything
            evidence.failures += 1
        evidence.is_running = False
        self._wake()

    def _decide(self, function: str, sample: Sample) -> None:
        evidence = _evidence[function]
        differences = [one for one in sample.differences if evidence.paths is None or one.path in evidence.paths]
        evidence.paths = {one.path for one in differences}
        evidence.differing += 1
        if differences and sample.is_random and evidence.differing < _RANDOM_CALLS:
            return
        if differences:
            POOLS.differing.add(function)
            obstacle = reasons.DIFFERENT_RESULT.about(*differences[0].show())
            self._pool.router.keep_call(function, reasons.RETURNED_ARGUMENT if sample.may_be_shared else obstacle)
        evidence.is_decided = True  # this releases the held outcomes, so it follows the verdict
        POOLS.unchecked.discard(function)
        self._bases.pop(function, None)  # its arguments may be large
