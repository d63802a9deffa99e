"""A pool's job, and the sending of the code, globals and files that its calls need."""

from __future__ import annotations

import contextlib
import functools
import sys
from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from swarm.apps.functions.definitions import define_plain
from swarm.apps.functions.pool.dispatcher import Dispatcher
from swarm.apps.functions.pool.swarms import open_session
from swarm.apps.functions.source import ARGUMENT_READERS
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.pickling import pickle_alone
from swarm.apps.programs.files.tracking import LOCK, Tracker
from swarm.apps.programs.files.uploads import MAX_COPIED_BYTES, upload_pickle
from swarm.apps.programs.guest import runner
from swarm.apps.programs.guest.own import Invocation
from swarm.apps.programs.imitation.workers import Imitation
from swarm.apps.programs.job.census import UnsuitableWorkers
from swarm.apps.programs.job.own_hosts import OwnHosts
from swarm.apps.programs.job.shipment import Shipment
from swarm.apps.programs.job.swarms import OtherMachines, ThisMachine
from swarm.apps.programs.keys.fingerprints import list_dependencies
from swarm.apps.programs.lanes.job import JobLane
from swarm.apps.programs.names import name_program
from swarm.apps.programs.pickles.digests import digest_stable
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.layers import Layer, LayerPickler
from swarm.apps.programs.pickles.parts import MAX_INLINE_PART_BYTES, MIN_PART_BYTES, Copies, Part, Parts, are_plain
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.apps.programs.sending import shared_files
from swarm.apps.programs.sending.earlier import EarlierResults
from swarm.content.call_text import summarize_arguments
from swarm.content.call_values import InputFile
from swarm.content.calls import ISOLATED_LABEL
from swarm.errors import ConfigurationError

#: Every call repeats its layers, so larger ones are uploaded once.
_MAX_INLINE_LAYER_BYTES: Final = 2048
_NUMBERS: Final = frozenset({bool, float, int})


class Sender:
    """The owner of a job. One thread at a time may use it.

    Args:
        pool: The pool.
        program: Its globals.

    Attributes:
        is_refused: The root does not let this user run calls on its workers.
    """

    def __init__(self, pool: PoolSettings, program: Globals) -> None:
        self.is_refused = False
        self.swarm: Final = _choose_swarm(pool)(pool, program.environment)
        self._pool: Final = pool
        #: The own lane has had the calls for a while, and has given them their keys.
        self._is_late: Final = pool.placement is Placement.BOTH
        self._tracker = Tracker(pool.layout) if pool.layout.shared else None
        self._definition: Final = attrs.evolve(
            define_plain(runner.run), is_deterministic=pool.options.job.is_spot_checked
        )
        self._parts: Final = Parts()
        self._copies: Final = Copies()
        self._shipments: Final[dict[str, Shipment]] = {}
        self._uploader: shared_files.FileUploader | None = None
        self._files = shared_files.Version()
        self.begin(program)
        self.dispatcher: Final = Dispatcher(
            self.swarm, functools.partial(open_session, self.swarm, self.swarm.job_options, (), name_program())
        )
        self.lane: Final = JobLane(self.swarm, self.dispatcher, pool)

    def begin(self, program: Globals) -> None:
        """Let later calls have other globals."""
        self.program = program
        self._settings = self.swarm.read_settings(program)
        self._state = State(self._settings, origin=program.state, uses_keeper=True, is_late=self._is_late)
        self._pickler = LayerPickler(self._state)
        self._layers: list[Part] = []
        self._unsent = [Layer(self._pickler.pickle_step(runner.begin, self._settings.values), [], [])]
        self._imitation: Imitation | None = None
        if isinstance(self.swarm, OtherMachines):
            self._imitation = Imitation(self._pool, self.swarm, program, self._pickler)
            self._unsent.append(Layer(self._imitation.pickle_start(), [], []))
        if isinstance(self.swarm, OwnHosts):
            self._unsent.append(Layer(self.swarm.pickle_variables(), [], []))
        self._fingerprint = b""
        self._measure: tuple[int, ...] = ()
        self._has_arguments = False
        self._is_interrupted = False
        self._initializer: Part | None = None

    @property
    def remote_state(self) -> State | None:
        """The state that other machines get. The local swarm has none."""
        return self._state if isinstance(self.swarm, OtherMachines) else None

    def release(self) -> None:
        self._pickler.release()
        self._imitation = None

    def count_processes(self) -> int:
        """Return the number of calls that can run at once. This waits until there is a worker."""
        try:
            return self.swarm.census.size or self.swarm.census.wait_for_processes(self.lane.get_run())
        except ConfigurationError as exc:
            self.is_refused = not isinstance(exc, UnsuitableWorkers)
            raise

    def check_initializer(self) -> None:
        """Raise ``NeedsThisMachine`` if the initializer does."""
        state = State(origin=self.program.state, uses_keeper=True)
        self._pickle_initializer(state)
        LayerPickler(state).take_layer()

    def check_call(self, name: str, parts: Sequence[Part], data: bytes, invocation: Invocation | None = None) -> None:
        """Raise ``ConfigurationError`` if a call's own pickles have a secret."""
        subject = f"a call of {name}()"
        for part in parts:
            if not part.is_checked:
                self._settings.check(part.read(), subject)
                part.is_checked = True
        # The search would slow down the shortest calls.
        if invocation is None or invocation[2] or not _NUMBERS.issuperset(map(type, invocation[1])):
            self._settings.check(data, subject)

    def ship(self, name: str, map_key: object, arguments: object = None) -> Shipment:
        """Send the code, globals and files for a call that has been pickled.

        Raises:
            NeedsThisMachine: This and all later calls must run on the own lane.
            ConfigurationError: Neither this nor any later call can be sent.
        """
        if self._measure != self.program.state.search.measure():
            self._shipments.clear()
            measure = self.program.state.search.measure()
            self._state.search.follow(self.program.state.search)
            self._send_state(name)  # the bundle's notices cover the shared files that it has
            self._fingerprint = self._define(name)
            self._measure = measure
        try:
            self._send_files(map_key, arguments)
        except ConfigurationError as exc:
            if not isinstance(self.swarm, OwnHosts):
                raise
            if not (self.swarm.census.is_in_place or self.swarm.keep_in_place(exc)):
                raise
            self._tracker = None  # calls that run in place need no list of the files
            self._files = shared_files.Version()
            self._shipments.clear()
        if name not in self._shipments:
            self._shipments[name] = self._create_shipment(name, tuple(sorted(self._state.search.own_modules)))
        return self._shipments[name]

    def share(self, parts: Iterable[Part], *, is_full: bool = False, is_shared: bool = False) -> None:
        """Upload those of a call's large parts that should not travel with it, or with ``is_full``, all of them.

        With any placement, the own lane may have to finish a chunk that ``is_shared``.
        """
        for part in parts:
            if part.inline_bytes >= MIN_PART_BYTES:
                max_inline_bytes = 0 if part.is_used or is_full else MAX_INLINE_PART_BYTES
                self._upload(part, max_inline_bytes, keeps_copy=is_shared or self._pool.placement.falls_back)
                part.is_used = True

    def summarize(self, invocation: Invocation) -> str | None:
        """Return the text of a call's arguments, or None if it can be made from their pickle."""
        _, args, kwargs = invocation
        return None if are_plain(args, kwargs) else summarize_arguments(args, kwargs)

    def isolate(self, shipment: Shipment) -> Shipment:
        """Return a shipment that only isolated workers can take, whichever others join later."""
        labels = (*shipment.route.labels, ISOLATED_LABEL)
        return attrs.evolve(shipment, route=attrs.evolve(shipment.route, labels=labels))

    def list_files_again(self) -> None:
        if self._tracker is not None:
            self._tracker.request_listing()

    def open_earlier(self) -> EarlierResults:
        return EarlierResults(self.swarm, self.lane, self._pool.recorder)

    def _send_files(self, map_key: object, arguments: object) -> None:
        if self._tracker is None:
            return
        if self._uploader is None and isinstance(self.swarm, OtherMachines):
            self._uploader = shared_files.FileUploader(self._tracker, self.lane.get_run(), self.swarm.list_sent_code)
        # The program's own writes wait for the lock, and must not wait for the root if it runs the calls itself.
        with contextlib.nullcontext() if self._is_late else LOCK:
            with LOCK:
                changed = self._tracker.find_changes(map_key, arguments)
            if not self._is_late:
                self._pool.recorder.observe_files(self._tracker, changed)
            version = shared_files.Version()
            if self._uploader is not None and not self.swarm.census.is_in_place:
                version = self._uploader.send(changed)
        if version != self._files:
            self._files = version
            self._shipments.clear()

    def _define(self, name: str) -> bytes:
        state = self._state
        if self._initializer is not None:
            state.add_fingerprint("the initializer", self._initializer.fingerprint)
        if self.swarm.is_fork:
            state.digest_globals()
        self.swarm.find_route(name, state, self.lane.get_run())  # this completes the bundle
        if self._is_late:
            return b""
        options = self.swarm.job_options
        dependencies = list_dependencies(
            state,
            self._pool,
            self._settings.values,
            choice=(type(self.swarm), self.swarm.may_pickle, options.labels, options.trusted_only, options.acceptance),
            variables=self._settings.list_variables(),
            is_fork=self.swarm.is_fork,
            code=self.swarm.list_sent_code(),
        )
        return self._pool.recorder.define(name, dependencies, state.search.generators)

    def _create_shipment(self, name: str, own_modules: tuple[str, ...] | None) -> Shipment:
        initializer = None
        if self._initializer is not None and own_modules is not None:
            initializer = (self._initializer, self._create_shipment(self._pool.initializer_name, None))
        return Shipment(
            umask=self._pool.umask,
            definition=self._definition,
            route=self.swarm.find_route(name, self._state, self.lane.get_run(), self._files.snapshot),
            fingerprint=self._fingerprint,
            witness=self.swarm.witness,
            state=self.program.number,
            layers=tuple(self._layers),
            updates=self._files.updates,
            own_modules=own_modules,
            initializer=initializer,
            max_calls_per_child=self._pool.processes.max_calls_per_child,
        )

    def _send_state(self, name: str) -> None:
        if self._pool.processes.initializer is None or self._initializer is not None or self.swarm.is_fork:
            self._send_layers(name)
            return
        part = self._build_initializer()
        self._send_layers(name)
        self._upload(part, MIN_PART_BYTES)
        self._initializer = part

    def _build_initializer(self) -> Part:
        data = self._pickle_initializer(self._state)
        self._settings.check(data, "the initializer")
        if not self._state.snapshot.is_inherited:
            return self._parts.find(data)
        reference = self._pickler.inherit_initializer()
        return Part(digest_stable(data), reference, len(reference))

    def _pickle_initializer(self, state: State) -> bytes:
        try:
            return state.pickle_initializer()
        except (NeedsThisMachine, ConfigurationError):
            raise
        except Exception as exc:  # a fork would not have to pickle it
            raise NeedsThisMachine(reasons.UNPICKLABLE_INITIALIZER.about(exc)) from exc

    def _send_layers(self, name: str) -> None:
        if self.swarm.is_fork:
            return
        if self._is_interrupted:
            raise ConfigurationError("the pool was interrupted while it read the globals; create a new one")
        self._is_interrupted = True
        position = len(self._unsent)
        self._unsent += filter(None, [self._pickler.take_layer()])
        if self._imitation is not None:
            self._imitation.check_calls()
        self._is_interrupted = False
        if not self._has_arguments and not ARGUMENT_READERS.isdisjoint(self._state.search.names):
            self._has_arguments = True
            step = pickle_alone(runner.set_global, ("sys", "argv", sys.argv))
            self._settings.check(step, "the command line")
            self._unsent.insert(position, Layer(step, ["sys.argv"], []))  # loading a value may read them
        self.count_processes()  # nothing is sent without both consents
        self.swarm.find_route(name, self._state, self.lane.get_run())  # nor are the globals of a withheld module
        if self._imitation is not None:
            self._is_interrupted = True
            self._unsent += self._imitation.take_layers()
            self._is_interrupted = False
            self.swarm.find_route(name, self._state, self.lane.get_run())
        if isinstance(self.swarm, OtherMachines) and (variables := self.swarm.release_variables(self._state)):
            self._unsent.insert(0, variables)  # modules read them on import
        for layer in self._unsent:
            self.swarm.announce(layer, self._state)
        self._upload_layers()

    def _upload_layers(self) -> None:
        """Upload the unsent layers as one part, or separately if joining them would copy a large one."""
        while self._unsent:
            count = len(self._unsent)
            if sum(len(layer.data) for layer in self._unsent) > MAX_COPIED_BYTES:
                count = 1
            part = self._parts.find(b"".join(layer.data for layer in self._unsent[:count]))
            self._upload(part, _MAX_INLINE_LAYER_BYTES)
            self._layers.append(part)
            del self._unsent[:count]

    def _upload(self, part: Part, max_inline_bytes: int, *, keeps_copy: bool = False) -> None:
        """Upload a part, and free its memory. With ``keeps_copy``, the own lane can still read it."""
        if part.inline_bytes <= max_inline_bytes:
            return
        run = self.lane.get_run()
        ref = upload_pickle(run.client, run.job, part.read())
        part.upload = InputFile(cid=ref.cid, size_bytes=ref.size_bytes, name="pickle")
        if not keeps_copy or (not self._is_late and self._copies.add(part)):
            part.data = None


def _choose_swarm(pool: PoolSettings) -> type[OtherMachines | ThisMachine]:
    if pool.placement is Placement.LOCAL_SWARM:
        return ThisMachine
    return OwnHosts if pool.options.places else OtherMachines
