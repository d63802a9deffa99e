"""The pickling of a pool's calls.

A *prepared* call has its own pickle and key, so that a worker can run it, and a later run can reuse its result. That
costs some microseconds, so calls that are hardly longer are pickled together instead, as in a standard pool.
"""

from __future__ import annotations

import itertools
import pickle
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from swarm.apps.functions.privacy.variables import list_variables
from swarm.apps.programs.calls import Call, Context, Receiver, Series, SharedChunk, add_cause
from swarm.apps.programs.files.arguments import count_paths
from swarm.apps.programs.files.tracking import LOCK, Tracker
from swarm.apps.programs.guest.own import Chunk, Invocation
from swarm.apps.programs.imitation.inheritance import Inheritance
from swarm.apps.programs.keys.fingerprints import list_dependencies
from swarm.apps.programs.lanes.own import OwnLane
from swarm.apps.programs.names import name_function
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.parts import MIN_PART_BYTES, CallPickler, Copies, Part, Parts, are_plain
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.errors import ConfigurationError, SwarmError
from swarm.system.text.secrets import is_secret_variable

if TYPE_CHECKING:
    from swarm.apps.programs.sending.sender import Sender

#: While the pickles of unfinished calls take more memory than this, large arguments are uploaded or moved to a file.
MAX_HELD_BYTES: Final = 128_000_000
_MAX_CONTEXTS: Final = 16


class Piece(NamedTuple):
    """Consecutive calls of a chunk.

    Attributes:
        chunk: The whole chunk.
        offsets: The indexes of the calls in that.
        number: Its number.
        first_index: The index of its first call for ``receiver``.
    """

    chunk: Chunk
    offsets: range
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
        self.begin(program)

    def begin(self, program: Globals) -> None:
        self.program = program
        self._inheritance = Inheritance(self._pool, program)
        self._contexts: dict[tuple[object, ...], Context] = {}
        self._fingerprint = b""
        self._measure: tuple[int, ...] = ()

    def is_fixed(self, series: Series) -> bool:
        """Return whether each chunk must be one task. With ``maxtasksperchild``, processes count those."""
        return series.has_chunksize or self._pool.processes.max_calls_per_child is not None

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
        calls = []
        failures = {}
        for offset in piece.offsets:
            is_full = held_bytes > MAX_HELD_BYTES
            try:
                with self.program.lock:
                    self._begin_call(piece, offset, pickler, is_full=is_full)
                    invocation = piece.chunk.get_invocation(offset)
                    parts, data = pickler.dumps(*invocation)
            except NeedsThisMachine:
                raise
            except Exception as exc:  # noqa: BLE001 -- a __reduce__ method may raise anything
                error = _wrap_as_loky(exc) if self._is_loky else exc
                if series.has_chunks:  # they fail together, as in a standard pool
                    return [], {piece.first_index + one: error for one in piece.offsets}
                failures[piece.first_index + offset] = error
                continue
            if sender is None:
                context, size_bytes = self._keep(invocation, parts, series, is_full=is_full)
            else:
                context, size_bytes = self._send(sender, invocation, parts, data, series, is_full=is_full)
            if self._pool.options.places:
                count_paths(invocation)
            held_bytes += len(data) + size_bytes
            call = Call(
                context,
                tuple(parts[1:]),
                data,
                _summarize(invocation) if sender is None else sender.summarize(invocation),
                piece.receiver,
                piece.first_index + offset,
                piece.number if series.has_chunks else next(self.chunks),
                self.is_fixed(series),
                self._is_alone(series),
                len(data) + size_bytes,
                series.key,
                is_staying=self._must_run_here(sender),
                copied=pickler.copied,
                shared=series.shared,
                offset=offset,
            )
            if self._own.uses_loky:
                call.original = invocation
                call.reductions = pickler.reductions
            calls.append(call)
            self._inheritance.identify(call, invocation, None if sender is None else sender.remote_state)
        if series.count:  # the first call also pays for the search for globals
            series.costs_s.append((time.thread_time() - started_at) / len(piece.offsets))
        return calls, failures

    def pickle_together(self, piece: Piece) -> Call:
        """Return one call for all of a piece. The errors of the standard pickler pass through."""
        series = piece.series
        chunk = piece.chunk.cut(piece.offsets.start, piece.offsets.stop)
        reductions = None if series.pickler is None else series.pickler.reductions
        data = b"" if self._own.uses_loky or series.shared else self._own.pickle_chunk(chunk, reductions)
        if series.pickler is not None and not series.has_chunks:
            series.pickler.end_chunk()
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
            piece.first_index + piece.offsets.start,
            piece.number,
            is_fixed=True,
            is_alone=True,
            size_bytes=len(data),
            map_key=series.key,
            count=len(chunk.items),
            is_staying=True,
            original=chunk if self._own.uses_loky else None,
            shared=series.shared,
            offset=piece.offsets.start,
            reductions=reductions if self._own.uses_loky else None,
        )

    def _is_alone(self, series: Series) -> bool:
        """Return whether each call is a task, because rewards and spot checks are for tasks."""
        if series.has_chunksize:
            return False
        if series.shared is not None:
            return False  # after a change, its task must be able to finish the chunk
        return self._is_metered

    def _must_run_here(self, sender: Sender | None) -> bool:
        if self._pool.placement.starts_here:
            return False  # workers may be offered the call later
        return sender is None  # workers could not take it

    def _get_pickler(self, chunk: Chunk, series: Series) -> CallPickler:
        if series.pickler is None:
            is_joblib = self._is_loky or chunk.scope is not None
            series.pickler = CallPickler(self.program.state.search, self._parts, chunk.scope, is_joblib=is_joblib)
        return series.pickler

    def _begin_call(self, piece: Piece, offset: int, pickler: CallPickler, *, is_full: bool) -> None:
        """Before the first call of a chunk, find the objects that its calls share."""
        chunk = piece.chunk
        series = piece.series
        if not series.has_chunks:
            if offset > piece.offsets.start:
                pickler.end_chunk()
            return
        if offset or len(chunk.items) == 1 or series.shared is not None:
            return
        if chunk.function is None and not series.has_chunksize:
            return  # joblib's batches differ in each run, so no program can rely on them
        if shared := pickler.share(chunk.get_function(), chunk.items):
            parts, data = shared
            items = Part(b"", data, len(data))
            self._hold([items], is_full=is_full)
            form = None if chunk.function is None else chunk.is_starred
            series.shared = SharedChunk(
                series, parts, items, len(chunk.items), form, pickler.has_own_hooks, self._is_metered
            )
            if self._own.uses_loky:
                series.shared.originals = list(map(chunk.get_invocation, range(len(chunk.items))))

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
        sender.share(parts, is_full=is_full, is_shared=series.shared is not None)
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
        if self._measure != self.program.state.search.measure():
            self._define(name_function(invocation[0]))
        if self._pool.layout.shared:
            self._tracker = self._tracker or Tracker(self._pool.layout)
            with LOCK:
                self._pool.recorder.observe_files(self._tracker, self._tracker.find_changes(series.key, invocation))
        key = (parts[0],)
        if key not in self._contexts:
            fingerprint = self._fingerprint + parts[0].fingerprint
            self._remember(key, Context(name_function(invocation[0]), parts[0], self.program, fingerprint))
        return self._contexts[key], self._hold(parts, is_full=is_full)

    def _hold(self, parts: Sequence[Part], *, is_full: bool) -> int:
        """Keep some parts for the own lane, and return the memory that the new ones take."""
        size_bytes = 0
        for part in parts:
            if part.size_bytes >= MIN_PART_BYTES and not part.is_held:
                part.is_held = True
                if is_full and self._copies.add(part):
                    part.data = None
                else:
                    size_bytes += part.size_bytes
        return size_bytes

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
            self._measure = state.search.measure()
        variables = list_variables(options.variables, program.environment)
        dependencies = list_dependencies(
            state,
            self._pool,
            program.settings,
            choice=("the own lane", options.trusts_results, options.job.trusted_only),
            variables={
                name: value
                for name, value in variables.items()
                if name in options.variables or not is_secret_variable(name, value)
            },
            is_fork=self._pool.processes.is_fork,
        )
        self._fingerprint = self._pool.recorder.define(name, dependencies, state.search.generators)
        self._contexts.clear()


def _wrap_as_loky(error: Exception) -> Exception:
    if isinstance(error, SwarmError | pickle.PicklingError):
        return error
    return add_cause(pickle.PicklingError(f"Could not pickle the task to send it to the workers: {error}"), error)


def _summarize(invocation: Invocation) -> str | None:
    """Return the text of a call's arguments, or None if they are plain. Few calls are ever shown, so it is cheap."""
    return None if are_plain(invocation[1], invocation[2]) else "…"
