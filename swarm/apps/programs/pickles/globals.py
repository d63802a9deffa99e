"""The program's globals for one pool, and the layers with those that the own lane's processes lack.

The standard pools send only the names of the main module's functions and classes. The drop-ins also accept a name that
is bound after a fork or in the main block, and a script that new interpreters cannot import because it has no guard.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import ModuleType
from typing import Any, Final, NamedTuple

from swarm.apps.functions.library_options import read_functions
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.loggers import describe_logging
from swarm.apps.programs.encoding.pickling import MAIN, Pickler
from swarm.apps.programs.encoding.settings import read_settings
from swarm.apps.programs.forks import DIGEST_LIMITS
from swarm.apps.programs.guest.layers import add_global
from swarm.apps.programs.loading import load
from swarm.apps.programs.pickles.layers import LayerPickler
from swarm.apps.programs.pickles.snapshot import Global
from swarm.apps.programs.pickles.state import State
from swarm.apps.programs.reasons import NeedsThisMachine, Obstacle
from swarm.errors import ConfigurationError

_numbers: Final = itertools.count(1)


class Script(NamedTuple):
    """The main module's source.

    Attributes:
        guards: The lines of the guarded blocks.
        names: The globals that are bound outside of those.
        changes: The names that each function or class may change, and under "", those that the guarded blocks may.
            An attribute counts by itself too, because it may belong to another module.
    """

    source: bytes = b""
    guards: Sequence[range] = ()
    names: frozenset[str] = frozenset()
    changes: Mapping[str, frozenset[str]] = {}

    def is_guarded(self, line: int) -> bool:
        """Return whether an import skips a line. That is 0 once the main module has ended."""
        return any(line in guard or not line for guard in self.guards)


class Globals:
    """The program's globals and settings, as they are when this is created.

    Args:
        has_options: See ``State``.
        copies_definitions: See ``State``.
        initializer: The pool's initializer and its arguments, if it has one.

    Attributes:
        number: It is higher than that of all earlier ones.
        state: Its search pickles the calls.
        lock: Guards that.
        environment: The program's variables.
        settings: Its other settings. Some belong to the thread that creates the pool.
        logging: Its loggers' levels and handlers.
        handlers: Its handlers of signals.
        option_functions: The options of libraries that are functions.
        script: The main module, if the own lane's processes import it again.
    """

    def __init__(
        self, *, has_options: bool, initializer: tuple[object, object] | None = None, copies_definitions: bool = False
    ) -> None:
        self.number: Final = next(_numbers)
        self.state: Final = State(has_options=has_options, copies_definitions=copies_definitions)
        self.lock: Final = threading.RLock()
        self.environment: Final = dict(os.environ)
        self.settings: Final = read_settings({})
        self.logging: Final = describe_logging()
        self.handlers: Final = {one: found for one in signal.Signals if callable(found := signal.getsignal(one))}
        self.option_functions: Final = read_functions() if has_options else {}
        self.script: Script | None = None
        self.is_released = False
        self._snapshot: Final = self.state.snapshot
        self._snapshot.initializer = initializer
        self._layers: Final[list[bytes]] = []
        self._measure: tuple[int, ...] = ()
        self._added: Final[set[str]] = set()
        self._pickler: Pickler | None = None
        self._whole: LayerPickler | None = None

    def release(self) -> None:
        """Let go of the program's objects, so that they are finalised when it expects."""
        with self.lock:
            self.is_released = True
            self.state.search.release()
            self.handlers.clear()
            self.option_functions.clear()
            self._pickler = None
            self._whole = None
            self._snapshot.release()

    def keep(self, *, is_inherited: bool, is_reforked: bool) -> None:
        """Preserve the present values. Call this when the own lane's processes are created. See ``Snapshot``."""
        self._snapshot.is_inherited = is_inherited
        self._snapshot.is_reforked = is_reforked
        self._snapshot.keep()

    def digest(self) -> None:
        """Give the state the fingerprints of the initializer and of the new globals, as the own lane has them."""
        self.state.digest_globals()
        if self.script is not None and self._find_diverging(self.state.search.values):
            self.state.add_fingerprint("the script", self.script.source)

    def find_change(self, sent: State) -> Obstacle | None:
        """Describe a global that another state has with another value than some of the own lane's processes."""
        if name := self._find_diverging(self.state.search.values | sent.search.values):
            return reasons.DIVERGING_GLOBAL.about(name)
        if self._snapshot.is_reforked:
            with self.lock:
                self.state.digest_globals()
        return reasons.CHANGED_GLOBAL.about(self.state.changed[0]) if self.state.changed else None

    def run_as_inherited(self, function: Callable[[], Any], *, is_harmless: bool = False) -> Any:
        """Call a function in a branch of the keeper, or without one, in this process. It may raise ``ForkFailed``.

        A harmless function runs no code of the program or of a library, and so needs no branch.
        """
        with self.lock:
            if self._snapshot.keeper is None or self.is_released:
                return function()
            if is_harmless:
                return self._snapshot.keeper.call(None, _call, function)
            return self._snapshot.keeper.branch().call(DIGEST_LIMITS, _call, function)

    def list_missing(self, inherited: frozenset[str]) -> Sequence[bytes]:
        """Return the layers for processes that have some names of the main module."""
        with self.lock:
            if self._measure != self.state.search.measure():
                self.state.digest_globals()
                self._measure = self.state.search.measure()
                if layer := b"".join(self._pickle_missing(inherited)):
                    self._layers.append(layer)
            return tuple(self._layers)

    def list_all(self, initializer: Callable[..., object] | None, initargs: Sequence[Any]) -> Sequence[bytes]:
        """Return the layers for processes without the main module. The first ends by calling the initializer."""
        with self.lock:
            if self._whole is None:
                load("swarm.apps.programs.guest.runner")  # the steps are named after that module
                self._whole = LayerPickler(State(origin=self.state))
                self._whole.state.search.pickle_part((initializer, initargs))
            if self._measure != self.state.search.measure():
                self._whole.state.search.follow(self.state.search)
                try:
                    layer = self._whole.take_layer()
                except NeedsThisMachine as exc:
                    hint = 'create the pool under: if __name__ == "__main__":'
                    raise ConfigurationError(f"new processes cannot get {exc}", hint=hint) from None
                self._measure = self.state.search.measure()
                self._layers.append(b"" if layer is None else layer.data)
                if len(self._layers) == 1 and initializer is not None:
                    self._layers.append(self._whole.pickle_step(initializer, *initargs))
            return tuple(self._layers)

    def _find_diverging(self, values: Mapping[Global, object]) -> str | None:
        """Return a global that calls use, and that the script may change in code which only the program runs."""
        if self.script is None:
            return None
        values = dict(values)  # another thread may be adding to it
        changed: set[str] = set()
        for owner, names in self.script.changes.items():
            if Global(MAIN, owner) not in values:
                changed |= names
        for key, value in values.items():
            is_imported = key.module != MAIN or key.name in self.script.names
            if is_imported and key.name.rpartition(".")[2] in changed and type(value) is not ModuleType:
                return str(key)
        return None

    def _pickle_missing(self, inherited: frozenset[str]) -> Iterable[bytes]:
        for key, value in self.state.search.values.items():
            is_missing = key.module == MAIN and key.name not in inherited and not key.name.startswith("__")
            if not is_missing or key.name in self._added or key in self.state.search.stored:
                continue
            self._added.add(key.name)
            known = {name: one for name, one in vars(sys.modules[MAIN]).items() if name in inherited}
            self._pickler = self._pickler or Pickler(known)
            with contextlib.suppress(Exception):  # the call then gets a NameError, as in a standard pool
                Pickler(known).dumps(value)  # after a failure, the shared pickler would refer to what was never sent
                yield self._pickler.dumps((add_global, (key.name, value)))


def _call(_snapshot: object, function: Callable[[], Any]) -> Any:
    return function()
