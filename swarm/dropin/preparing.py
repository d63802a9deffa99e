"""The pickling of a pool's calls.

A *prepared* call has its own pickle and key, so that a worker can run it, and a later run can reuse its result. That
costs some microseconds, so calls that are hardly longer are pickled together instead, as in a standard pool.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import inspect
import itertools
import pickle
import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from cachetools import LRUCache

from swarm.dropin import reasons
from swarm.dropin.calls import Call, Context, Receiver, Series
from swarm.dropin.encoding.pickling import is_definition, reduce_for_loky
from swarm.dropin.files.tracking import LOCK, Tracker
from swarm.dropin.guest.own import Chunk, Invocation
from swarm.dropin.keys.fingerprints import Basis, list_dependencies
from swarm.dropin.keys.inheritance import Inheritance
from swarm.dropin.lanes.own import OwnLane
from swarm.dropin.names import name_function, unwrap_partial
from swarm.dropin.notices import NOTICES, add_caveat
from swarm.dropin.pickles.copies import Copies
from swarm.dropin.pickles.effects import changes_when_used
from swarm.dropin.pickles.globals import Globals
from swarm.dropin.pickles.parts import MIN_PART_BYTES, CallPickler, Part, Parts, are_plain
from swarm.dropin.pickles.reducers import reduce_argument
from swarm.dropin.pickles.shared_arguments import MAX_MEMBERS, Change, describe_shape, find_change, list_shared
from swarm.dropin.placement import Placement
from swarm.dropin.pool import PoolSettings
from swarm.dropin.reasons import NeedsThisMachine
from swarm.errors import ConfigurationError, SwarmError
from swarm.formatting.secrets import is_secret_variable
from swarm.privacy.variables import list_variables

if TYPE_CHECKING:
    from swarm.dropin.sending.sender import Sender

__all__: list[str] = []

#: While the pickles of unfinished calls take more memory than this, large arguments are uploaded or moved to a file.
MAX_HELD_BYTES: Final = 128_000_000
_MAX_CONTEXTS: Final = 16
#: The modules of random number generators, as pickles have them.
_GENERATORS: Final = (b"\x8c\x06random", b"numpy.random")
#: The packages whose objects calls take as plain input.
_DATA_PACKAGES: Final = frozenset({"argparse", "builtins", "datetime", "numpy", "pandas", "pathlib", "scipy", "types"})
#: Only this much of a shared argument is examined.
_MAX_DEPTH: Final = 2
#: This many calls of a map's first chunk show what its calls share.
SAMPLE_CALLS: Final = 50
_MAX_SHAPES: Final = 64


class Piece(NamedTuple):
    """Consecutive calls of a chunk.

    Attributes:
        chunk: The calls.
        number: Their chunk's number.
        first_index: The index of the first for ``receiver``.
    """

    chunk: Chunk
    number: int
    receiver: Receiver
    first_index: int
    series: Series


class UnsendableCall(Exception):
    """One call cannot be sent, but later ones can. The argument says why."""


class Preparer:
    """The maker of one pool's calls. One thread at a time may use it.

    Attributes:
        program: The globals that new calls see.
        chunks: Yields the numbers of chunks.
    """

    def __init__(self, pool: PoolSettings, own: OwnLane, program: Globals) -> None:
        self.chunks: Final = itertools.count()
        self._pool: Final = pool
        self._own: Final = own
        self._is_metered: Final = bool(pool.options.job.reward_wei) or pool.options.job.is_spot_checked
        self._is_loky: Final = pool.processes.is_loky
        self._parts: Final = Parts()
        self._copies: Final = Copies()
        self._tracker: Tracker | None = None
        #: A sampler makes thousands of short maps, so their source is searched once for each shape of a call.
        self._changes: Final[LRUCache[object, Change | None]] = LRUCache(_MAX_SHAPES)
        self.begin(program)

    def begin(self, program: Globals) -> None:
        self.program = program
        self._inheritance = Inheritance(self._pool, program)
        self._contexts: dict[tuple[object, ...], Context] = {}
        self._fingerprint = b""
        self._measure: tuple[int, ...] = ()

    def is_divisible(self, chunk: Chunk, series: Series) -> bool:
        """Return whether a chunk's calls may run in different processes.

        A standard pool gives them one copy of their function and arguments, so a call can leave state for the next.
        """
        is_timed = chunk.function is None and not series.has_chunksize  # joblib's batches differ in each run
        if series.is_divisible is None and len(chunk.items) > 1 and series.has_chunks and not is_timed:
            self._examine(chunk, series)
        if series.has_chunksize or self._pool.processes.max_calls_per_child is not None:  # workers count tasks
            return False
        return series.is_divisible is not False

    def search(self, chunk: Chunk) -> tuple[list[object], Change | None]:
        """Return the arguments that the first calls of a chunk share, and a change to those or to their function."""
        shared = []
        with contextlib.suppress(Exception):  # the program's objects may raise anything
            shared = list_shared(chunk.items[:SAMPLE_CALLS])
            return shared, None if _has_iterators(chunk) else self._find_change(chunk, shared)
        return shared, None

    def prepare(self, piece: Piece, sender: Sender | None, held_bytes: int) -> tuple[list[Call], dict[int, Exception]]:
        """Return a piece's calls, and the errors of those that cannot be pickled. Without a sender, they start here.

        Raises:
            NeedsThisMachine: The calls have something that only the standard pickler can pass.
            UnsendableCall: One of them has a secret.
            ConfigurationError: No call of this pool can be sent.
        """
        series = piece.series
        started_at = time.thread_time()
        pickler = self._get_pickler(piece.chunk, series)
        is_fixed = not self.is_divisible(piece.chunk, series)
        is_alone = self._is_metered and not series.has_chunksize
        sent = None if sender is None else sender.remote_state
        shared = _select_shared(piece.chunk, series)
        is_staying = sender is None and not self._pool.placement.starts_here
        is_staying |= series.change is not None and series.change.is_returned and self._pool.placement.falls_back
        calls = []
        failures = {}
        for offset in range(len(piece.chunk.items)):
            try:
                invocation = piece.chunk.get_invocation(offset)
                with self.program.lock:
                    parts, data = pickler.dumps(*invocation, shared)
            except NeedsThisMachine:
                raise
            except Exception as exc:  # noqa: BLE001 -- a __reduce__ method may raise anything
                failures[piece.first_index + offset] = _wrap_as_loky(exc) if self._is_loky else exc
                continue
            is_full = held_bytes > MAX_HELD_BYTES
            if sender is None:
                context, size_bytes = self._keep(invocation, parts, series, is_full=is_full)
            else:
                context, size_bytes = self._send(sender, invocation, parts, data, series, is_full=is_full)
            held_bytes += len(data) + size_bytes
            call = Call(
                context,
                tuple(parts[1:]),
                data,
                _summarize(invocation) if sender is None else sender.summarize(invocation),
                piece.receiver,
                piece.first_index + offset,
                piece.number if series.has_chunks else next(self.chunks),
                is_fixed,
                is_alone,
                len(data) + size_bytes,
                series.key,
                is_staying=is_staying,
                original=invocation if self._own.uses_loky else None,
                copied=pickler.copied,
                change=series.change,
                offset=offset,
            )
            calls.append(call)
            self._inheritance.identify(call, invocation, sent)
        if series.count:  # the first call also pays for the search for globals
            series.costs_s.append((time.thread_time() - started_at) / len(piece.chunk.items))
        return calls, failures

    def pickle_together(self, piece: Piece) -> Call:
        """Return one call for all of a piece. The errors of the standard pickler pass through."""
        chunk = piece.chunk
        data = b"" if self._own.uses_loky else self._own.pickle_chunk(chunk)
        name = name_function(chunk.get_function())
        self._inheritance.note_unprepared(name)
        if (context := self._contexts.get((name,))) is None:
            context = self._contexts[name,] = Context(name, None, self.program)
        return Call(
            context,
            (),
            data,
            None,
            piece.receiver,
            piece.first_index,
            piece.number,
            is_fixed=True,
            is_alone=True,
            size_bytes=len(data),
            map_key=piece.series.key,
            count=len(chunk.items),
            is_staying=True,
            original=chunk if self._own.uses_loky else None,
        )

    def _get_pickler(self, chunk: Chunk, series: Series) -> CallPickler:
        if series.pickler is None:
            reducer = reduce_argument if chunk.scope is None and not self._is_loky else reduce_for_loky
            series.pickler = CallPickler(self.program.state, self._parts, chunk.scope, reducer)
        return series.pickler

    def _examine(self, chunk: Chunk, series: Series) -> None:
        """Find out from a map's first chunk whether its calls can leave state for each other."""
        shared, series.change = self.search(chunk)
        series.has_objects = self._pool.placement.starts_here and not all(map(_is_data, shared))
        if series.change is not None or series.has_objects:
            series.is_divisible = False
        elif self._pool.placement.starts_here and not series.has_chunksize:
            series.is_divisible = not _has_iterators(chunk) and self._is_stateless(chunk, series)
        else:
            series.is_divisible = True
        if series.change is not None and series.change.is_returned:
            self._report_returned(name_function(chunk.get_function()), series.change.name)

    def _find_change(self, chunk: Chunk, shared: list[object]) -> Change | None:
        function, args, kwargs = chunk.get_invocation(0)
        if not shared and is_definition(function):
            return None
        shape = describe_shape([function, *args, kwargs]), describe_shape(shared)
        if shape not in self._changes:
            self._changes[shape] = find_change(function, args, kwargs, [function, *shared])
        return self._changes[shape]

    def _report_returned(self, function: str, name: str) -> None:
        """Explain calls whose results are one object in a standard pool. A worker copies each result at once."""
        obstacle = reasons.RETURNED_ARGUMENT.about(name)
        if self._pool.placement.falls_back:
            NOTICES.add(obstacle.explain(f"{function}()"))
        elif self._pool.placement is not Placement.HERE:
            add_caveat(f"{function}() changes and returns {name}, which the calls of a chunk share.", obstacle.remedy)

    def _is_stateless(self, chunk: Chunk, series: Series) -> bool:
        function = unwrap_partial(chunk.function)
        if not (is_definition(function) or inspect.ismethoddescriptor(function) or type(function).__name__ == "ufunc"):
            return False
        if not all(map(_is_data, _list_bound(chunk.function))):
            return False
        try:
            with self.program.lock:
                parts, data = self._get_pickler(chunk, series).dumps(*chunk.get_invocation(0))
        except Exception:  # noqa: BLE001 -- the standard pickler gets the whole chunk
            return False
        return not any(name in pickled for pickled in (data, *map(Part.read, parts)) for name in _GENERATORS)

    def _send(
        self,
        sender: Sender,
        invocation: Invocation,
        parts: Sequence[Part],
        data: bytes,
        series: Series,
        *,
        is_full: bool,
    ) -> tuple[Context, int]:
        """Send what a call needs. Return its context, and the memory that its large parts take."""
        name = name_function(invocation[0])
        try:
            sender.check_call(name, parts, data, invocation)
        except ConfigurationError as exc:
            raise UnsendableCall(exc) from None
        shipment = sender.ship(name, series.key, invocation)
        sender.share(parts, is_full=is_full)
        size_bytes = sum(part.inline_bytes for part in parts if part.inline_bytes >= MIN_PART_BYTES)
        key = (parts[0], shipment)
        if key not in self._contexts:
            fingerprint = shipment.fingerprint + parts[0].fingerprint
            self._remember(key, Context(name, parts[0], self.program, fingerprint, shipment))
        return self._contexts[key], size_bytes

    def _keep(
        self, invocation: Invocation, parts: Sequence[Part], series: Series, *, is_full: bool
    ) -> tuple[Context, int]:
        """Record what a call of the own lane depends on. Return its context, and the memory that its new parts take."""
        if self._measure != self.program.state.measure():
            self._define(name_function(invocation[0]))
        if self._pool.layout.shared:
            self._tracker = self._tracker or Tracker(self._pool.layout)
            with LOCK:
                self._pool.recorder.observe_files(self._tracker, self._tracker.find_changes(series.key, invocation))
        size_bytes = 0
        for part in parts:
            if part.size_bytes >= MIN_PART_BYTES and not part.is_held:
                part.is_held = True
                if is_full and self._copies.add(part):
                    part.data = None
                else:
                    size_bytes += part.size_bytes
        key = (parts[0],)
        if key not in self._contexts:
            fingerprint = self._fingerprint + parts[0].fingerprint
            self._remember(key, Context(name_function(invocation[0]), parts[0], self.program, fingerprint))
        return self._contexts[key], size_bytes

    def _remember(self, key: tuple[object, ...], context: Context) -> None:
        if len(self._contexts) > _MAX_CONTEXTS:  # each holds a function's pickle
            self._contexts.clear()
        self._contexts[key] = context

    def _define(self, name: str) -> None:
        program = self.program
        state = program.state
        options = self._pool.options
        with program.lock:
            program.digest()
            self._own.list_layers(program)  # a name that was bound after the fork is sent as it is now
            self._measure = state.measure()
        variables = list_variables(options.variables, program.environment)
        basis = Basis(
            choice=("the own lane", options.trusts_results, options.job.trusted_only),
            variables={
                name: value
                for name, value in variables.items()
                if name in options.variables or not is_secret_variable(name, value)
            },
            is_fork=self._pool.processes.is_fork,
        )
        dependencies = list_dependencies(state, self._pool, program.settings, basis)
        self._fingerprint = self._pool.recorder.define(name, dependencies, state.generators)
        self._contexts.clear()


def _has_iterators(chunk: Chunk) -> bool:
    """Return whether the arguments of a call can be read only once."""
    return chunk.is_starred and changes_when_used(chunk.items[0])


def _select_shared(chunk: Chunk, series: Series) -> list[object]:
    """Return the arguments of which a chunk's calls need one copy. No call can tell if the others are copied."""
    if series.change is not None:
        return list_shared(chunk.items)
    return [one for one in list_shared(chunk.items) if not _is_data(one)] if series.has_objects else []


def _list_bound(function: object) -> Iterator[object]:
    while isinstance(function, functools.partial):
        yield from (*function.args, *function.keywords.values())
        function = function.func


def _list_members(value: object) -> list[object]:
    if type(value) is dict:
        return list(itertools.islice(value.values(), MAX_MEMBERS))
    return list(value[:MAX_MEMBERS]) if isinstance(value, tuple | list) else []


def _is_data(value: object, depth: int = 0) -> bool:
    """Return whether a value only holds data. The methods of other objects may change them, as a counter's do."""
    if members := _list_members(value):
        return depth == _MAX_DEPTH or all(_is_data(member, depth + 1) for member in members)
    package = type(value).__module__.partition(".")[0]
    is_record = dataclasses.is_dataclass(value) or isinstance(value, enum.Enum)
    return is_record or is_definition(value) or (package in _DATA_PACKAGES and not hasattr(type(value), "__next__"))


def _wrap_as_loky(error: Exception) -> Exception:
    if isinstance(error, SwarmError | pickle.PicklingError):
        return error
    wrapper = pickle.PicklingError(f"Could not pickle the task to send it to the workers: {error}")
    wrapper.__cause__ = error
    return wrapper


def _summarize(invocation: Invocation) -> str | None:
    """Return the text of a call's arguments, or None if they are plain. Few calls are ever shown, so it is cheap."""
    return None if are_plain(invocation[1], invocation[2]) else "…"
