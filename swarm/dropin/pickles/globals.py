"""The program's globals for one pool, and the layers with those that the own lane's processes lack.

The standard pools send only the names of the main module's functions and classes. The drop-ins also accept a name that
is bound after a fork or in the main block, and a script that new interpreters cannot import because it has no guard.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import pkgutil
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any, Final

from swarm.content.scalars import SCALAR_TYPES
from swarm.dropin import reasons
from swarm.dropin.encoding.library_options import read_functions
from swarm.dropin.encoding.loggers import describe_logging
from swarm.dropin.encoding.pickling import MAIN, Pickler
from swarm.dropin.encoding.settings import read_settings
from swarm.dropin.guest.layers import add_global
from swarm.dropin.loading import load
from swarm.dropin.pickles.keeper import Keeper
from swarm.dropin.pickles.script import Script
from swarm.dropin.pickles.state import Global, State, describe_global
from swarm.dropin.reasons import NeedsThisMachine, Obstacle
from swarm.errors import ConfigurationError

__all__: list[str] = []

_INITIALIZER: Final = "the initializer"
#: A global of these types can change only by being bound again, which a state does not see.
_CONSTANT_TYPES: Final = SCALAR_TYPES | {bytes, BuiltinFunctionType, FunctionType, ModuleType}
_DIGEST_BYTES: Final = 32
_numbers: Final = itertools.count(1)


class Globals:
    """The program's globals and settings, as they are when this is created.

    Args:
        has_options: See ``State``.
        copies_definitions: See ``State``.
        initializer: The pool's initializer and its arguments, if it has one.

    Attributes:
        number: It is higher than that of all earlier ones.
        state: Pickles the calls.
        lock: Guards that.
        environment: The program's variables.
        settings: Its other settings. Some belong to the thread that creates the pool.
        logging: Its loggers' levels and handlers.
        handlers: Its handlers of signals.
        option_functions: The options of libraries that are functions.
        digest_s: The time that the digests have taken, which is a measure of the globals' size.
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
        self.digest_s = 0.0
        self.is_released = False
        self._initializer = initializer
        self._keeper: Keeper | None = None
        #: The digests of the globals as the own lane has them. That of the initializer has no key.
        self._inherited: Final[dict[Global | None, bytes | None]] = {}
        self._layers: Final[list[bytes]] = []
        self._measure: tuple[int, ...] = ()
        self._added: Final[set[str]] = set()
        self._pickler: Pickler | None = None
        self._whole: State | None = None

    def release(self) -> None:
        """Let go of the program's objects, so that they are finalised when it expects."""
        with self.lock:
            self.is_released = True
            self.state.release()
            self.handlers.clear()
            self.option_functions.clear()
            self._pickler = None
            self._whole = None
            self._initializer = None
            if self._keeper is not None:
                self._keeper.close()

    def keep(self) -> None:
        """Preserve the present values for comparisons. Call this when the own lane's processes are forked."""
        self._keeper = Keeper(self._answer)

    def digest(self) -> None:
        """Give the state the fingerprints of the initializer and of the new globals, as the own lane has them."""
        started_at = time.thread_time()
        state = self.state
        asked: dict[Global | None, str] = {}

        def ask(key: Global, value: object) -> None:
            if self._keeper is not None and not _is_constant(key, value):
                self._keeper.ask(key)  # it works while this process does
                asked[key] = describe_global(key, value)

        if self._initializer is not None and _INITIALIZER not in state.fingerprints:
            if self._keeper is not None:
                self._keeper.ask(None)
                asked[None] = _INITIALIZER
            self._inherited[None] = state.digest_value(_INITIALIZER, self._initializer)
        state.digest_globals(ask)
        self.digest_s += time.thread_time() - started_at
        for key, description in asked.items():
            if self._keeper is not None and (digest := self._keeper.read_answer()):
                self._inherited[key] = digest
                state.fingerprints[description] += digest
        if self.script is not None and self._find_diverging(state.values):
            state.add_fingerprint("the script", self.script.source)

    def find_change(self, sent: State, keys: Iterable[Global | None]) -> Obstacle | None:
        """Describe a global that another state has with another value than the own lane. None is the initializer."""
        if name := self._find_diverging(self.state.values | sent.values):
            return reasons.DIVERGING_GLOBAL.about(name)
        for key in keys:
            value = self._initializer if key is None else sent.values[key]
            digest = None if value is None else self._find_inherited(key, value)
            fingerprint = None if key is None else sent.fingerprints.get(describe_global(key, value))
            if digest not in (None, fingerprint) and digest != sent.digest_again(key, value):
                if key is None:
                    return reasons.CHANGED_INITARGS
                return reasons.CHANGED_GLOBAL.about(key)
        return None

    def run_as_inherited(self, function: Callable[[], bytes]) -> bytes:
        """Call a function in a process that has the state of the own lane's forks, or without those, in this one."""
        with self.lock:
            if self._keeper is None:
                return function()
            self._keeper.ask(function)
            return self._keeper.read_answer() or b""

    def list_missing(self, inherited: frozenset[str]) -> Sequence[bytes]:
        """Return the layers for processes that have some names of the main module."""
        with self.lock:
            if self._measure != self.state.measure():
                self.state.digest_globals()
                self._measure = self.state.measure()
                if layer := b"".join(self._pickle_missing(inherited)):
                    self._layers.append(layer)
            return tuple(self._layers)

    def list_all(self, initializer: Callable[..., object] | None, initargs: Sequence[Any]) -> Sequence[bytes]:
        """Return the layers for processes without the main module. The first ends by calling the initializer."""
        with self.lock:
            if self._whole is None:
                load("swarm.dropin.guest.runner")  # the steps are named after that module
                self._whole = State(origin=self.state)
                self._whole.pickle_part((initializer, initargs))
            if self._measure != self.state.measure():
                self._whole.follow()
                try:
                    layer = self._whole.take_layer()
                except NeedsThisMachine as exc:
                    hint = 'create the pool under: if __name__ == "__main__":'
                    raise ConfigurationError(f"new processes cannot get {exc}", hint=hint) from None
                self._measure = self.state.measure()
                self._layers.append(b"" if layer is None else layer.data)
                if len(self._layers) == 1 and initializer is not None:
                    self._layers.append(self._whole.pickle_step(initializer, *initargs))
            return tuple(self._layers)

    def _find_inherited(self, key: Global | None, value: object) -> bytes | None:
        """Return the digest of a global as the own lane has it, if that is known."""
        with self.lock:
            if digest := self._inherited.get(key) or (key and self.state.digests.get(key)):
                return digest
            # The digest of a function would include its cache, which is never sent.
            if self._keeper is None or (key and (_is_constant(key, value) or hasattr(type(value), "cache_info"))):
                return None
            self._keeper.ask(key)
            digest = self._keeper.read_answer()
        # Some libraries hang in a fork. The own lane could not run their calls either.
        return digest if digest and len(digest) == _DIGEST_BYTES else None

    def _answer(self, key: Global | Callable[[], bytes] | None) -> bytes | None:
        if callable(key):
            return key()
        if key is None:
            return self.state.digest_again(None, self._initializer)
        try:
            value = pkgutil.resolve_name(f"{key.module}:{key.name}") if key.module in sys.modules else None
        except AttributeError:  # it was bound later
            return None
        return value if value is None else self.state.digest_again(key, value)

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
        for key, value in self.state.values.items():
            is_missing = key.module == MAIN and key.name not in inherited and not key.name.startswith("__")
            if not is_missing or key.name in self._added or key in self.state.stored:
                continue
            self._added.add(key.name)
            known = {name: one for name, one in vars(sys.modules[MAIN]).items() if name in inherited}
            self._pickler = self._pickler or Pickler(known)
            with contextlib.suppress(Exception):  # the call then gets a NameError, as in a standard pool
                Pickler(known).dumps(value)  # after a failure, the shared pickler would refer to what was never sent
                yield self._pickler.dumps((add_global, (key.name, value)))


def _is_constant(key: Global, value: object) -> bool:
    return type(value) in _CONSTANT_TYPES and "." not in key.name
