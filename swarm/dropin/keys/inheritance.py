"""What a call finds in its process: the program's settings, and the state that the pool's earlier calls have left.

Journals of 0.4.0 lack both, so they are not part of a call's key. Each attempt has their digests instead.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import hashlib
import itertools
import os
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Final, NamedTuple

import attrs

from swarm.content.scalars import SCALAR_TYPES
from swarm.dropin.calls import Call
from swarm.dropin.encoding.pickling import MAIN, is_definition
from swarm.dropin.guest.own import Invocation
from swarm.dropin.keys.fingerprints import list_imported, read_seeded_state
from swarm.dropin.keys.settings import DIGEST_BYTES, LIBRARIES, find_difference, record_settings
from swarm.dropin.loading import load
from swarm.dropin.names import unwrap_partial
from swarm.dropin.pickles.call_settings import Setting, list_settings
from swarm.dropin.pickles.effects import Effects, find_seeded
from swarm.dropin.pickles.globals import Globals
from swarm.dropin.pickles.library_sites import list_module_uses
from swarm.dropin.pickles.state import State
from swarm.dropin.pickles.uses import Action, get_namespace
from swarm.dropin.pool import PoolSettings
from swarm.dropin.recorder import describe_loss, describe_repetition, digest_value
from swarm.dropin.resuming.records import Prepares, Settings
from swarm.dropin.resuming.runs import STARTED_NS, Attempt

__all__: list[str] = []

#: Only this much of a call is searched for functions and classes.
_MAX_OBJECTS: Final = 200
_MAX_MEMBERS: Final = 50


class _Source(NamedTuple):
    """A global or a setting that one function leaves for another.

    Attributes:
        is_needed: The calls that set it must run in every run. Otherwise, they only set it for themselves.
        is_constant: It does not depend on their arguments, so it only matters that there has been such a call.
    """

    name: str
    is_needed: bool = True
    is_constant: bool = False


@attrs.define(eq=False)
class _Function:
    """A function of a pool's calls.

    Attributes:
        key: Its key in ``State.called``.
        objects: The functions in its first call, and the types of the other objects.
        history: The digest of its calls so far.
        is_reused: Some of those may not have run.
        sources: The functions that set what it reads.
        settings: Those that it leaves in its process, once another function could need them.
        libraries: The modules of the libraries that it uses, once another function has settings.
    """

    name: str
    key: object
    objects: list[object]
    history: bytes = b""
    is_reused: bool = False
    effects: Effects | None = None
    sources: dict[_Function, _Source] = attrs.field(factory=dict)
    settings: list[Setting] | None = None
    libraries: set[str] | None = None


class Inheritance:
    """The state for the calls that see one version of the program's globals."""

    def __init__(self, pool: PoolSettings, program: Globals) -> None:
        self._pool: Final = pool
        self._program: Final = program
        self._runs: Final = pool.recorder.runs
        #: joblib's calls get no settings of libraries, and new copies of the script's globals.
        self._is_loky: Final = pool.processes.is_loky
        self._is_serial: Final = pool.processes.max_workers == 1
        self._functions: Final[dict[object, _Function]] = {}
        #: Each function that has had a call after one of its sources, with that source.
        self._followers: Final[set[tuple[_Function, _Function]]] = set()
        self._settings = Settings(b"", {}, b"")
        self._measure: tuple[int, bool] | None = None
        #: The difference from the settings of earlier runs, by their digest.
        self._differences: Final[dict[bytes, str | None]] = {}

    def identify(self, call: Call, invocation: Invocation, sent: State | None) -> None:
        """Give a call its key, and those of its attempts that had the same state.

        ``sent`` is the state of other machines, if the call is for them. Its key then has the settings of libraries.
        """
        with self._program.lock:
            function = self._find_function(call.context.name, invocation)
            self._update_settings(sent)
        call.state = self._settings.digest + self._digest_sources(function)
        self._pool.recorder.identify(call, functools.partial(self._find_objection, call, function))
        function.history = hashlib.sha256(function.history + call.key + call.state[DIGEST_BYTES:]).digest()
        function.is_reused |= bool(call.attempts)

    def note_unprepared(self, name: str) -> None:
        """Note calls whose arguments are not known."""
        for function in self._functions.values():
            if function.name == name:
                function.history = os.urandom(DIGEST_BYTES)

    def _update_settings(self, sent: State | None) -> None:
        state = self._program.state if sent is None else sent
        has_libraries = not self._is_loky and sent is None
        if self._measure != (len(state.modules), has_libraries):
            self._settings = record_settings(self._program, state, self._runs, has_libraries=has_libraries)
            self._measure = len(state.modules), has_libraries
            self._differences.clear()

    def _digest_sources(self, function: _Function) -> bytes:
        """Return the digest of the earlier calls whose state a function's next call reads, if there are any."""
        histories = []
        for source, (name, is_needed, is_constant) in function.sources.items():
            if not (source.history or source is function):
                continue
            is_preparing = is_needed and source is not function
            if (function, source) not in self._followers:
                self._followers.add((function, source))
                self._pool.recorder.losses.add(
                    source.name, function.name, describe_loss(source.name, function.name, name)
                )
                if is_preparing:
                    self._runs.journal.add(Prepares(source.name, name))
            history = name if is_constant else source.history
            # A result that has lacked the state must not pass for one that had it.
            histories.append(os.urandom(DIGEST_BYTES) if is_preparing and source.is_reused else history)
        return digest_value(histories)[:DIGEST_BYTES] if histories else b""

    def _find_objection(self, call: Call, function: _Function, attempt: Attempt) -> str | None:
        if function.name in self._runs.preparing:
            return f"they set {self._runs.preparing[function.name]} for later calls"
        # In one process, each call builds on those before it. If repeating them would double appends, only warn.
        if function in function.sources and not self._runs.local_tasks.list_kept_appends(attempt.task, STARTED_NS):
            return f"they set {function.sources[function].name} for later calls"
        if attempt.state in (b"", call.state):
            return None
        if attempt.state[DIGEST_BYTES:] != call.state[DIGEST_BYTES:]:
            name = min((source.name for source in function.sources.values()), default="their globals")
            return f"the earlier calls that set {name} have changed"
        digest = attempt.state[:DIGEST_BYTES]
        if digest not in self._runs.settings:
            return "the previous run ended before it had recorded the settings of libraries"
        if digest not in self._differences:
            self._differences[digest] = find_difference(self._runs.settings[digest], self._settings, self._program)
        return self._differences[digest] and f"{self._differences[digest]} has changed"

    def _find_function(self, name: str, invocation: Invocation) -> _Function:
        callee, args, kwargs = invocation
        key = self._program.state.add_called(callee)
        if key not in self._functions:
            function = self._functions[key] = _Function(name, key, [])
            with contextlib.suppress(Exception):  # as below
                objects = () if self._is_loky else _list_objects([callee, *args, kwargs])
                function.objects += {one if is_definition(one) else type(one) for one in objects}
            # Reading the source takes time, and most pools have one function and no earlier results.
            is_needed = len(self._functions) > 1 or self._is_serial or self._pool.recorder.is_resumed
            if is_needed and not self._is_loky:
                with contextlib.suppress(Exception):  # the program's objects may raise anything
                    effects = {one: self._get_effects(one) for one in self._functions.values()}
                    self._find_sources(effects)
                    self._find_seeded_draws(effects)
                    self._find_settings(function)
        return self._functions[key]

    def _get_effects(self, function: _Function) -> Effects:
        if function.effects is None:
            function.effects = Effects(self._program.state.called[function.key], function.objects)
        return function.effects

    def _find_sources(self, effects: Mapping[_Function, Effects]) -> None:
        """Find the globals that calls leave for later ones."""
        for (reader, own), (writer, other) in itertools.product(effects.items(), repeat=2):
            # In several processes, a global that a function also writes can only be a cache.
            read = own.read | own.changed if self._is_serial else own.read - own.assigned - own.changed
            if names := read & (other.assigned | other.changed):
                reader.sources[writer] = _Source(str(min(names)))

    def _find_settings(self, new: _Function) -> None:
        """Find the settings that a new function and the others leave for each other."""
        others = [one for one in self._functions.values() if one is not new]
        for function in (new, *others) if others else ():
            if function.settings is None:
                effects = self._get_effects(function)
                function.settings = list(list_settings(self._program.state.called[function.key], effects))
        for other in others:
            for reader, writer in ((new, other), (other, new)):
                found = [one for one in writer.settings or () if self._is_affected(reader, one)]
                if found and writer not in reader.sources:
                    setting = min(found, key=lambda one: (not one.is_needed, str(one)))
                    is_constant = all(one.is_constant for one in found)
                    reader.sources[writer] = _Source(str(setting), setting.is_needed, is_constant)

    def _is_affected(self, function: _Function, setting: Setting) -> bool:
        """Return whether a function can reach a setting's library, and does not set the same itself."""
        if any(own.replaces(setting) for own in function.settings or ()):
            return False
        if function.libraries is None:
            function.libraries = self._get_effects(function).libraries.union(
                *(Effects(one).libraries for one in function.objects)
            )
        packages = {module.partition(".")[0].lstrip("_") for module in function.libraries}
        if setting.package in (*packages, "warnings"):
            return True
        if setting.package in sys.stdlib_module_names:
            return False
        distributions = [module.distribution for module in list_imported(function.libraries) if module.distribution]
        return bool(load(LIBRARIES).is_used(self._program.state, distributions, setting.target.module))

    def _find_seeded_draws(self, effects: Mapping[_Function, Effects]) -> None:
        """Find the functions that continue the numbers of a generator whose seed is set once."""
        processes = self._pool.processes
        function = unwrap_partial(processes.initializer)
        initializer = Effects(function)
        seeded = initializer.seeded.union(*(one.seeded for one in effects.values()))
        if processes.initargs and (module := find_seeded(function)):
            seeded.add(module)
        if not initializer.has_seed:
            seeded |= list_seeded(self._program, is_fork=processes.is_fork)
        draws = {
            one.name: seeded & {*own.draws, *map(str, own.read)} for one, own in effects.items() if not own.has_seed
        }
        for first, second in itertools.product(draws, repeat=2):
            for generator in draws[first] & draws[second]:
                self._pool.recorder.losses.add(first, second, describe_repetition(generator))


def _list_objects(values: list[object]) -> list[object]:
    """Return the first objects within some values."""
    for value in itertools.islice(values, _MAX_OBJECTS):
        if not is_definition(value) and type(value) is not ModuleType:
            values += [one for one in gc.get_referents(value)[-_MAX_MEMBERS:] if type(one) not in SCALAR_TYPES]
    return values[:_MAX_OBJECTS]


def list_seeded(program: Globals, *, is_fork: bool) -> set[str]:
    """Return the modules whose global generators the own processes would start with a seed."""
    script = program.script
    if script is None:  # a fork reseeds random, but not NumPy
        return {"numpy.random"} if is_fork and read_seeded_state() else set()
    seeded = set()
    for use in list_module_uses(MAIN):
        if use.action is Action.CALL and use.path[-1] == "seed" and not (use.function or script.is_guarded(use.line)):
            module, path = use.locate(get_namespace(MAIN))
            seeded.add(module if path == ("seed",) else "")
    return seeded
