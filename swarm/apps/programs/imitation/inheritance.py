"""What a call finds in its process: the program's settings, and the globals that the pool's earlier calls have set.

Journals of 0.4.0 lack both, so they are not part of a call's key. Each attempt has their digests instead.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
from typing import Final

import attrs

from swarm.apps.programs.calls import Call
from swarm.apps.programs.guest.own import Invocation
from swarm.apps.programs.imitation.effects import Effects
from swarm.apps.programs.imitation.settings import DIGEST_BYTES, find_difference, record_settings
from swarm.apps.programs.names import unwrap_partial
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.snapshot import Global
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.recorder import digest_value, note_generator
from swarm.apps.programs.resuming.records import Prepares, Settings
from swarm.apps.programs.resuming.runs import Attempt
from swarm.errors import SwarmError


@attrs.define(eq=False, slots=False)
class _Function:
    """A function of a pool's calls.

    Attributes:
        history: The digest of its calls so far.
        is_reused: Some of those may not have run.
        is_followed: Another function has had a call since.
    """

    name: str
    callee: object
    history: bytes = b""
    is_reused: bool = False
    is_followed: bool = False

    @functools.cached_property
    def effects(self) -> Effects:
        """Reading the source takes time, so only a pool with several functions, or a resumed one, asks for these."""
        return _find_effects(self.callee)

    @property
    def written(self) -> set[Global]:
        return self.effects.assigned | self.effects.changed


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
        self._settings = Settings(b"", {}, b"")
        self._measure: tuple[int, bool] | None = None
        #: The difference from the settings of earlier runs, by their digest.
        self._differences: Final[dict[bytes, str | None]] = {}

    def identify(self, call: Call, invocation: Invocation, sent: State | None) -> None:
        """Give a call its key, and those of its attempts that had the same state.

        ``sent`` is the state of other machines, if the call is for them. Its key then has the settings of libraries.
        """
        with self._program.lock:
            function = self._find_function(call.context.name, invocation[0])
            self._update_settings(sent)
            call.state = self._settings.digest + self._digest_setters(function)
        self._pool.recorder.identify(call, functools.partial(self._find_objection, call, function))
        function.history = hashlib.sha256(function.history + call.key + call.state[DIGEST_BYTES:]).digest()
        function.is_reused |= bool(call.attempts)

    def note_unprepared(self, name: str) -> None:
        """Note calls whose arguments are not known."""
        for function in self._functions.values():
            if function.name == name:
                function.history = os.urandom(DIGEST_BYTES)

    def _find_function(self, name: str, callee: object) -> _Function:
        key = self._program.state.search.add_called(callee)
        if key not in self._functions:
            function = self._functions[key] = _Function(name, self._program.state.search.called[key])
            if self._pool.recorder.is_resumed and not self._is_serial:
                initializer = _find_effects(unwrap_partial(self._pool.processes.initializer))
                if initializer.has_seed and not function.effects.has_seed:
                    note_generator("the initializer's generator")
        return self._functions[key]

    def _update_settings(self, sent: State | None) -> None:
        state = self._program.state if sent is None else sent
        has_libraries = not self._is_loky and sent is None
        if self._measure != (len(state.search.modules), has_libraries):
            self._settings = record_settings(self._program, state, self._runs, has_libraries=has_libraries)
            self._measure = len(state.search.modules), has_libraries
            self._differences.clear()

    def _digest_setters(self, function: _Function) -> bytes:
        """Return the digest of the earlier calls of other functions that change globals. Later runs repeat those."""
        if self._is_loky or self._is_serial:
            return b""
        histories = []
        for setter in self._functions.values():
            if setter is function or not setter.written:
                continue
            if not setter.is_followed:
                setter.is_followed = True
                self._runs.journal.add(Prepares(setter.name, str(min(setter.written))))
            histories.append(setter.history)
            if setter.is_reused and (names := setter.written & (function.effects.read - function.written)):
                raise SwarmError(
                    f"{function.name}() reads {min(names)}, but the reused calls of {setter.name}() have not set it",
                    hint="run the same command again, and it will repeat those calls",
                )
        return digest_value(histories)[:DIGEST_BYTES] if histories else b""

    def _find_objection(self, call: Call, function: _Function, attempt: Attempt) -> str | None:
        if self._is_serial:
            return "their pool has one process, in which calls can build on each other"
        unread = set() if self._is_loky else function.effects.assigned - function.effects.read
        if name := self._runs.preparing.get(call.context.name) or min(map(str, unread), default=None):
            return f"they set {name} for later calls"
        if attempt.state in (b"", call.state):
            return None
        if attempt.state[DIGEST_BYTES:] != call.state[DIGEST_BYTES:]:
            return "the earlier calls that set globals have changed"
        digest = attempt.state[:DIGEST_BYTES]
        if digest not in self._runs.settings:
            return "the previous run ended before it had recorded the settings of libraries"
        if digest not in self._differences:
            self._differences[digest] = find_difference(self._runs.settings[digest], self._settings, self._program)
        return self._differences[digest] and f"{self._differences[digest]} has changed"


def _find_effects(function: object) -> Effects:
    with contextlib.suppress(Exception):  # the program's objects may raise anything
        return Effects(function)
    return Effects(None)
