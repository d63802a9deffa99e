"""The pickles in which the globals that calls use are sent.

They travel in *layers*, which each process loads once and in order. A call that uses further globals adds a layer.
Workers get the main module only through these. They import the program's other modules, and then replace their globals.
"""

from __future__ import annotations

import ast
import collections
import contextlib
import functools
import importlib.util
import pickle
import pkgutil
import sys
import typing
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from pathlib import Path
from types import CodeType
from typing import Final, NamedTuple, cast

from swarm.apps.functions.privacy.variables import list_words
from swarm.apps.functions.source import is_main_guard, list_assigned
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.definitions import Reduced, is_named_type
from swarm.apps.programs.encoding.pickling import (
    MAIN,
    Pickler,
    find_main_name,
    pickle_alone,
)
from swarm.apps.programs.forks import SENDING_LIMITS, Fork, ForkFailed
from swarm.apps.programs.guest import layers
from swarm.apps.programs.pickles.inherited import StepPickler
from swarm.apps.programs.pickles.search import is_data, list_attributes, list_bound, list_imports
from swarm.apps.programs.pickles.snapshot import INITIALIZER, Global, Snapshot, list_class_ids, list_referents
from swarm.apps.programs.pickles.state import CONSTANT_TYPES, State, Step
from swarm.apps.programs.reasons import NeedsThisMachine

_SCRIPT: Final = "the top level of the script"


class Layer(NamedTuple):
    """Pickled steps, the names of the values in them, and the names of those that cannot be pickled.

    Attributes:
        changeable: Those of the latter that the program can have changed, unlike a ``type`` alias.
    """

    data: bytes
    sent: list[str]
    imported: list[str]
    changeable: Sequence[str] = ()


class LayerPickler:
    """The pickler of one state's layers.

    Attributes:
        redefined: The globals that cannot be pickled, and would get second copies of classes that processes have.
    """

    def __init__(self, state: State) -> None:
        self.state: Final = state
        self.redefined: Final[list[str]] = []
        self._search: Final = state.search
        self._main: Final = state.snapshot.namespaces[MAIN]
        #: The keeper's branch for all layers.
        self._layer_branch: Fork | None = None
        #: The steps that ``_script_pickler`` has not seen yet. See ``_pickle_script``.
        self._skipped: Final[collections.deque[object]] = collections.deque(maxlen=0 if state.is_late else None)
        #: The globals that a branch has pickled, by the IDs of their values.
        self._sent: Final[dict[int, Global]] = {}
        self._is_initializer_due = False
        #: The globals of the main module that a process gets by running its statements.
        self._unpicklable: Final[dict[str, object]] = {}
        #: The names that those statements bind.
        self._defined: Final[set[str]] = set()
        self._script_pickler: Final = Pickler(self._unpicklable)
        self._pickler: StepPickler | None = None

    def release(self) -> None:
        """Let go of the program's objects, so that they are finalised when it expects. Nothing can be pickled later."""
        self._layer_branch = None
        self._skipped.clear()
        self._search.release()
        self._unpicklable.clear()
        self._script_pickler.clear_memo()
        self._pickler = None

    def pickle_step(self, function: Callable[..., object], *args: object) -> bytes:
        """Return a part of the next layer that calls a function."""
        self._skipped.append((function, args))
        return self._pickle_here([(function, args)])

    def inherit_initializer(self) -> bytes:
        """Add the initializer to the next layer, and return the part that calls it from there.

        In a fork, its arguments can share objects with the globals. Separate pickles would make two copies of those.
        """
        self._is_initializer_due = True
        pair = Reduced(getattr, (Reduced(importlib.import_module, (INITIALIZER.module,)), INITIALIZER.name))
        function = Reduced(eval, ("partial(pair[0], *pair[1])", {"partial": functools.partial, "pair": pair}))
        return Pickler({}).dumps((function, None))

    def take_layer(self) -> Layer | None:
        """Return the globals that the calls so far use, and that no earlier layer has.

        Raises:
            NeedsThisMachine: One of them is shared between processes, or cannot be made again.
        """
        values: dict[Global, object] = {}
        failures: dict[Global, object] = {}
        submodules: list[str] = []
        for key, value in self._search.take_pending(submodules):
            (values if self.state.try_pickling(key, value) else failures)[key] = value
        self.state.end_search(failures)
        if not self._search.names.isdisjoint(("SharedMemory", "ShareableList")):  # it may be opened by its name
            raise NeedsThisMachine(reasons.SHARED_MEMORY)
        steps = list(map(self._pickle_import, submodules))
        steps += self._pickle_failures(failures)
        self._find_redefined(failures, values)
        attributes = dict(self._adopt_classes(values))
        # Loading a value may run its class's methods, which need the globals that were found after it.
        data = [key for key, value in values.items() if is_data(value)]
        ordered = (*(key for key, value in values.items() if not is_data(value)), *reversed(data))
        pickles = self._pickle_values({key: values[key] for key in ordered} | attributes, b"".join(steps))
        sent = [str(key) for key in data if not key.name.endswith("__") and not _is_from_typing(key, values[key])]
        changeable = [str(key) for key, value in failures.items() if not is_named_type(value)]
        return Layer(pickles, sorted(sent), sorted(map(str, failures)), sorted(changeable)) if pickles else None

    def _pickle_import(self, submodule: str) -> bytes:
        if submodule in sys.modules:
            return self.pickle_step(layers.import_submodule, submodule)
        return self.pickle_step(exec, f"lazy import {submodule}", {})

    def _pickle_values(self, values: Mapping[Global, object], prefix: bytes) -> bytes:
        """Return a prefix, and the steps that assign some globals and the new options."""
        steps = {key: (layers.set_global, (*key, value)) for key, value in values.items()}
        options = list(self.state.take_options())
        self._skipped.extend([*steps.values(), *options])
        if self._is_initializer_due:
            self._is_initializer_due = False
            values = {**values, INITIALIZER: self.state.snapshot.initializer}
            steps[INITIALIZER] = layers.set_global, (*INITIALIZER, self.state.snapshot.initializer)
        if not self.state.uses_keeper:
            return self._pickle_here([*steps.values(), *options], prefix)
        self._layer_branch = self._layer_branch or self.state.snapshot.keep().branch()
        try:
            kept = [key for key in values if key not in self.state.unforkable and self.state.snapshot.is_kept(key)]
            self._sent.update((id(values[key]), key) for key in kept if type(values[key]) not in CONSTANT_TYPES)
            suffix = self._pickle_apart([*(step for key, step in steps.items() if key not in kept), *options])
            request = (kept, list(self._unpicklable), list_class_ids(), prefix, suffix)
            return cast(bytes, self._layer_branch.call(SENDING_LIMITS, Snapshot.dump, *request))
        except ForkFailed:
            raise NeedsThisMachine(reasons.FAILED_PICKLING) from None

    def _pickle_here(self, steps: Sequence[Step], prefix: bytes = b"") -> bytes:
        if self.state.uses_keeper:
            return prefix + self._pickle_apart(steps)
        self._pickler = self._pickler or self.state.snapshot.create_pickler(self._unpicklable)
        return self._pickler.dumps_all(steps, prefix)

    def _pickle_apart(self, steps: Sequence[Step]) -> bytes:
        """Pickle steps without the memo of the layers, which a branch has. They refer to its globals by name."""
        if not steps:
            return b""
        calls = [Reduced(function, tuple(map(self._replace_sent, args))) for function, args in steps]
        return pickle_alone(pickle.loads, (Pickler(self._main).dumps(calls),))

    def _replace_sent(self, value: object) -> object:
        key = self._sent.get(id(value))
        return value if key is None else Reduced(pkgutil.resolve_name, (":".join(key),))

    def _pickle_failures(self, failures: Mapping[Global, object]) -> Iterator[bytes]:
        """Yield the steps with which a process makes its own values of globals that cannot be pickled."""
        in_main = {key.name: value for key, value in failures.items() if key.module == MAIN}
        if in_main:
            yield self._pickle_script(in_main)
        for key, value in failures.items():
            yield self.pickle_step(layers.check_global, *key, type(value).__qualname__)

    def _pickle_script(self, values: Mapping[str, object]) -> bytes:
        """Return the step that runs the script. In journals, its fingerprint depends on the memo of earlier steps."""
        step = layers.run_script, (self._compile_script(set(values)),)
        with contextlib.suppress(Exception):  # the program has changed a value, so its calls are not reused
            self._script_pickler.dumps_all(self._skipped)
        self._skipped.clear()
        self._unpicklable.update(values)
        data = self._script_pickler.dumps(step)
        self.state.check(data, _SCRIPT)
        self.state.add_fingerprint("the start of the script", data)
        return self._pickle_here([step])

    def _find_redefined(self, failures: Mapping[Global, object], new: Container[Global]) -> None:
        earlier = {
            id(value) for key, value in self._search.values.items() if key not in new and self._is_defined(key, value)
        }
        for key, value in failures.items():
            if earlier and key.module == MAIN and not earlier.isdisjoint(map(id, list_referents(value))):
                self.redefined.append(key.name)

    def _is_defined(self, key: Global, value: object) -> bool:
        """Return whether running the script defines a class again."""
        if key.module != MAIN or key.name not in self._defined or not issubclass(type(value), type):
            return False
        return find_main_name(value, self._main) == key.name

    def _adopt_classes(self, values: Mapping[Global, object]) -> Iterator[tuple[Global, object]]:
        """Send by name the classes that running the script has defined, and yield their attributes.

        A global that cannot be pickled may refer to such a class, so a copy would be a second one.
        """
        for key, value in values.items():
            if self._is_defined(key, value):
                self._unpicklable[key.name] = value
                for name, member in list_attributes(value):
                    if name:
                        yield Global(MAIN, f"{key.name}.{name}"), member

    def _compile_script(self, names: set[str]) -> CodeType:
        """Compile the statements of the main module that had run, outside of its guard, and that set some globals."""
        file = str(self._main.get("__file__"))
        statements: list[ast.stmt] = []
        with contextlib.suppress(OSError, SyntaxError):
            statements = ast.parse(Path(file).read_bytes()).body
        guarded = list_assigned(filter(is_main_guard, statements))
        statements = [one for one in statements if (one.end_lineno or 0) < self.state.line and not is_main_guard(one)]
        code = compile(ast.Module(statements, []), file, "exec", dont_inherit=True)
        stored = list_bound(code)
        if missing := names - (stored - guarded):
            raise NeedsThisMachine(reasons.UNPICKLABLE_GLOBAL.about(min(missing)))
        self._defined.update(stored - guarded)
        self._search.modules.update(list_imports(code, self._main))
        self._search.names.update(code.co_names)
        source = ast.unparse(ast.Module(statements, []))
        self.state.check(source.encode(errors="replace"), _SCRIPT)
        self._search.words.update(list_words(source))
        return code


def _is_from_typing(key: Global, value: object) -> bool:
    return key.name in vars(typing) and vars(typing)[key.name] is value
