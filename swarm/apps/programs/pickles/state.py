"""The search for the globals that calls use, on the caller.

They travel in *layers*, which each process loads once and in order. A call that uses further globals adds a layer.
Workers get the main module only through these. They import the program's other modules, and then replace their globals.
"""

from __future__ import annotations

import ast
import collections
import contextlib
import copy
import dis
import enum
import functools
import gc
import importlib.util
import io
import os
import pickle
import pkgutil
import re
import sys
import threading
import traceback
import typing
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from multiprocessing.pool import Pool
from pathlib import Path
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple, cast

from swarm.apps.functions.privacy.source import describe_function, describe_strings
from swarm.apps.functions.privacy.variables import list_words
from swarm.apps.functions.source import is_main_guard, list_assigned
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding import library_options
from swarm.apps.programs.encoding.definitions import Reduced, is_dispatcher, is_named_type
from swarm.apps.programs.encoding.pickling import (
    MAIN,
    Pickler,
    find_main_name,
    is_definition,
    is_harmless,
    pickle_alone,
)
from swarm.apps.programs.forks import DIGEST_LIMITS, SENDING_LIMITS, Fork, ForkFailed, Limits
from swarm.apps.programs.guest import layers
from swarm.apps.programs.imitation.class_setups import find_class_setup
from swarm.apps.programs.pickles.bulk import BulkPickler
from swarm.apps.programs.pickles.digests import Describer, digest_inherited, digest_stable
from swarm.apps.programs.pickles.inherited import StepPickler
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.pickles.references import Pickled
from swarm.apps.programs.pickles.restrictions import check_portable
from swarm.apps.programs.pickles.sharing import Sharing
from swarm.apps.programs.pickles.snapshot import INITIALIZER, Form, Global, Snapshot, list_class_ids, list_referents
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.content.scalars import SCALAR_TYPES
from swarm.errors import ConfigurationError

GENERATOR_TYPES: Final = frozenset({"Generator", "Random", "RandomState"})
_GLOBAL_OPERATIONS: Final = frozenset({"LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_NAME"})
#: With these, code can reach any global of its own module, or of another.
_OWN_LOOKUPS: Final = frozenset({"globals", "eval", "exec"})
#: A variable in a query of pandas.
_QUERY_VARIABLE: Final = re.compile(r"(?<!\w)@(\w+)")
_PROCESS_STARTERS: Final = frozenset({"subprocess", "Popen", "check_call", "check_output", "popen", "system"})
#: The first word of a string, in its ``repr``.
_FIRST_WORD: Final = re.compile(r"""['"]([\w./+-]+)[ '"]""")
_ATTRIBUTE_LOOKUPS: Final = frozenset({"getattr", "vars", "__dict__"})
#: Beyond this, the pickle of a class or a function has data rather than code.
_MAX_DEFINITION_BYTES: Final = 1_000_000
#: With these, code can evaluate the annotations that are strings.
_ANNOTATION_READERS: Final = frozenset({"get_type_hints", "get_annotations", "TypeAdapter", "model_rebuild"})
#: In journals, the fingerprint of any other inherited global has two digests: the present one and the forks'.
_CONSTANT_TYPES: Final = SCALAR_TYPES | {bytes, BuiltinFunctionType, FunctionType, ModuleType}
_SCRIPT: Final = "the top level of the script"

_Step = tuple[Callable[..., object], tuple[object, ...]]

#: The globals whose digest has ended a fork, with their values' IDs. Each pool would otherwise wait for that again.
_undigestible: Final[set[tuple[Global, int]]] = set()


class Layer(NamedTuple):
    """Pickled steps, the names of the values in them, and the names of those that cannot be pickled."""

    data: bytes
    sent: list[str]
    imported: list[str]


class State:
    """The globals of the program's own modules, as they are bound when this is created.

    Args:
        check: Gets each pickle with a description, and raises an exception if it must not be sent.
        has_options: Processes also get the options of libraries. Otherwise, they are loky's.
        origin: An earlier state, whose bindings this one gets instead of the present ones. See ``follow``.
        copies_definitions: Calls have copies of the main module's functions and classes, as they are at that time.
        uses_keeper: Layers come from the snapshot's keeper, if it has one.
        is_late: Its calls have started on the own lane, and have their keys from there.

    Attributes:
        modules: The modules that a process needs for the pickles so far.
        own_modules: Those of them that belong to the program.
        names: The names that occur in the program's code among them.
        words: Its words, in capitals, including those in strings.
        programs: The first words of the strings in its functions that start processes. Some may name programs.
        fingerprints: The digest of each value that they use, by its description.
        sharing: The objects that those values have in common.
        generators: The globals among those that generate random numbers.
        values: The globals that have been found.
        changed: Those that a new fork would have with another value than the first ones, if the pool makes any.
        stored: Those that the code assigns to.
        called: The functions of the calls, in order. A class stands for its instances.
        redefined: The globals that cannot be pickled, and would get second copies of classes that processes have.
        class_setups: The attributes that the classes of the pickled objects would lack on workers.
        pickling_s: The CPU time that pickling the globals has taken.
        size_bytes: The size of the pickles that have been digested.
        line: The line of the main module that was running.
    """

    def __init__(
        self,
        check: Callable[[bytes, str], None] | None = None,
        *,
        has_options: bool = True,
        origin: State | None = None,
        copies_definitions: bool = False,
        uses_keeper: bool = False,
        is_late: bool = False,
    ) -> None:
        self.snapshot: Final[Snapshot] = (
            Snapshot(is_main_pickled=not has_options) if origin is None else origin.snapshot
        )
        self.modules: Final[set[str]] = set()
        self.own_modules: Final = {MAIN}
        self.names: Final[set[str]] = set()
        self.words: Final[set[str]] = set()
        self.programs: Final[set[str]] = set()
        self.fingerprints: Final[dict[str, bytes]] = {}
        self.sharing: Final = Sharing(self.snapshot)
        self.generators: Final[set[str]] = set()
        self.values: Final[dict[Global, object]] = {}
        self.changed: Final[list[Global]] = []
        self.stored: Final[set[Global]] = set()
        self.called: Final[dict[object, object]] = {}
        self.redefined: Final[list[str]] = []
        self.class_setups: Final[set[str]] = set()
        self.pickling_s = 0.0
        self.size_bytes = 0
        self.line: Final[int] = _find_main_line() if origin is None else origin.line
        self._check: Final = check or (lambda _data, _subject: None)
        self._is_checked: Final = check is not None
        self._origin: Final = origin
        self._copies_definitions: Final = copies_definitions
        self._namespaces: Final = self.snapshot.namespaces
        self._uses_keeper: Final = uses_keeper and self.snapshot.keeper is not None
        self._is_late: Final = is_late
        self._unforkable: Final[set[Global]] = set()
        #: The globals that have no digest or no pickle.
        self._failed: Final[set[Global]] = set()
        #: The keeper's branches for the present search, and for all layers. A branch exits when it is dropped.
        self._search_branch: Fork | None = None
        self._layer_branch: Fork | None = None
        #: The steps that ``_script_pickler`` has not seen yet. See ``_pickle_script``.
        self._skipped: Final[collections.deque[object]] = collections.deque(maxlen=0 if is_late else None)
        #: The globals that a branch has pickled, by the IDs of their values.
        self._sent: Final[dict[int, Global]] = {}
        self._all_options: dict[str, Any]
        if origin is None:
            self._all_options = library_options.read_options() if has_options else {}
        else:
            self._all_options = origin._all_options
        self._options: Final = dict(self._all_options)
        #: The definitions and modules that have added something, and the number of the origin's that were followed.
        self._found: Final[list[object]] = []
        self._followed = 0
        self._visited: Final[set[Global]] = set()
        self._pending: Final[collections.deque[tuple[Global, object]]] = collections.deque()
        self._scanned: Final[dict[int, object]] = {}
        #: The modules whose attributes the code may read, and their submodules that it has been found to use.
        self._referenced: Final[set[str]] = set()
        self._submodules: Final[set[str]] = set()
        #: The names in the quoted annotations of the main module's definitions.
        self._quoted: Final[set[str]] = set()
        self._is_complete = True
        self._is_initializer_due = False
        #: The globals of the main module that a process gets by running its statements.
        self._unpicklable: Final[dict[str, object]] = {}
        #: The names that those statements bind.
        self._defined: Final[set[str]] = set()
        self._script_pickler: Final = Pickler(self._unpicklable)
        self._pickler: StepPickler | None = None

    def pickle_part(
        self, value: object, earlier: Sequence[Pickled] = (), reduce_argument: Any = None, *, unshared: object = None
    ) -> Pickled:
        """Pickle a function or arguments, and note the globals that they use."""
        known = {} if self._copies_definitions else self._namespaces[MAIN]
        return Pickled(value, earlier, known, self._inspect, reduce_argument, unshared=unshared)

    def add_called(self, function: Any) -> object:
        """Add a function to ``called``, and return its key."""
        while type(function) is functools.partial:
            function = function.func
        if type(function) is MethodType:
            function = function.__func__
        if not is_definition(function):
            function = type(function)
        key = function.__code__ if type(function) is FunctionType else id(function)
        self.called.setdefault(key, function)
        return key

    def list_scanned(self) -> list[FunctionType]:
        """Return the imported functions that calls can reach."""
        return [value for value in self._scanned.values() if type(value) is FunctionType]

    def list_classes(self) -> list[type]:
        """Return the classes that calls can reach."""
        return [value for value in self._scanned.values() if issubclass(type(value), type)]  # type: ignore[misc]

    def find_global(self, value: object) -> Global | None:
        """Return a global that is bound to a container, or to an instance of one of the program's classes."""
        if issubclass(type(value), dict | list | set | SimpleNamespace) or is_own(type(value).__module__):
            for module, namespace in self._namespaces.items():
                for name, one in namespace.items():
                    if one is value and not name.startswith("__"):
                        return Global(module, name)
        return None

    def follow(self) -> None:
        """Note what the origin's pickles use, as if this state had made them."""
        assert self._origin is not None  # noqa: S101
        for value in self._origin._found[self._followed :]:
            self._inspect(value)
            self._followed += 1
        for module in self._origin.modules - self.modules:
            self._add_module(module)
        self.class_setups.update(self._origin.class_setups)

    def list_main_names(self) -> set[str]:
        return set(self._namespaces[MAIN])

    def measure(self) -> tuple[int, ...]:
        """Return a value that changes whenever a pickle needs something new."""
        names = (self.modules, self.names, self.words, self._referenced, self.class_setups)
        return len(self._visited), *map(len, names)

    def release(self) -> None:
        """Let go of the program's objects, so that they are finalised when it expects. Nothing can be pickled later."""
        self._layer_branch = None
        self._skipped.clear()
        self.values.clear()
        self.called.clear()
        self._found.clear()
        self._pending.clear()
        self._scanned.clear()
        self._unpicklable.clear()
        self._script_pickler.clear_memo()
        self._pickler = None

    def pickle_step(self, function: Callable[..., object], *args: object) -> bytes:
        """Return a part of the next layer that calls a function."""
        self._skipped.append((function, args))
        return self._pickle_here([(function, args)])

    def pickle_initializer(self) -> bytes:
        """Return the part that calls the initializer. The errors of the pickler pass through."""
        data = self._read_for_workers(INITIALIZER, self.snapshot.initializer, _pickle_initializer)
        self._search_branch = None
        return data

    def inherit_initializer(self) -> bytes:
        """Add the initializer to the next layer, and return the part that calls it from there.

        In a fork, its arguments can share objects with the globals. Separate pickles would make two copies of those.
        """
        self._is_initializer_due = True
        pair = Reduced(getattr, (Reduced(importlib.import_module, (INITIALIZER.module,)), INITIALIZER.name))
        function = Reduced(eval, ("partial(pair[0], *pair[1])", {"partial": functools.partial, "pair": pair}))
        return Pickler({}).dumps((function, None))

    def preview(self, key: Global, value: object) -> bytes | None:
        """Return a global's pickle, if it has one, without adding what it uses."""
        state = State(origin=self, uses_keeper=True, is_late=self._is_late)
        try:
            return state._read_for_workers(key, value, _describe)
        except NeedsThisMachine:
            raise
        except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
            return None

    def take_layer(self) -> Layer | None:
        """Return the globals that the calls so far use, and that no earlier layer has.

        Raises:
            NeedsThisMachine: One of them is shared between processes, or cannot be made again.
        """
        values: dict[Global, object] = {}
        failures: dict[Global, object] = {}
        submodules: list[str] = []
        while self._pending or not self._is_complete:
            if self._pending:
                key, value = self._pending.popleft()
                (values if self._try_pickling(key, value) else failures)[key] = value
            else:
                submodules += self._follow_attributes()
        self._failed.update(failures)
        self._end_search()
        if not self.names.isdisjoint(("SharedMemory", "ShareableList")):  # it may be opened by its name
            raise NeedsThisMachine(reasons.SHARED_MEMORY)
        steps = [self.pickle_step(layers.import_submodule, name) for name in submodules]
        steps += self._pickle_failures(failures)
        self._find_redefined(failures, values)
        attributes = dict(self._adopt_classes(values))
        # Loading a value may run its class's methods, which need the globals that were found after it.
        data = [key for key, value in values.items() if _is_data(value)]
        ordered = (*(key for key, value in values.items() if not _is_data(value)), *reversed(data))
        pickles = self._pickle_values({key: values[key] for key in ordered} | attributes, b"".join(steps))
        sent = [str(key) for key in data if not key.name.endswith("__")]
        return Layer(pickles, sorted(sent), sorted(map(str, failures))) if pickles else None

    def digest_globals(self) -> None:
        """Update ``fingerprints`` for a fork, which needs no layers. A value without a digest gets a random one."""
        if self.snapshot.initializer is not None and INITIALIZER.name not in self.fingerprints:
            self.fingerprints[INITIALIZER.name] = self._digest(INITIALIZER, self.snapshot.initializer)
        while self._pending or not self._is_complete:
            if self._pending:
                key, value = self._pending.popleft()
                self.fingerprints[describe_global(key, value)] = self._digest(key, value)
            else:
                list(self._follow_attributes())
        self._end_search()
        list(self._take_options())

    def has_new_definitions(self, names: Container[str]) -> bool:
        """Return whether the main module has a function or class that is newer than this state, or lacks some names."""
        for name, value in list(vars(sys.modules[MAIN]).items()):
            is_new = name not in names or self._namespaces[MAIN].get(name) is not value
            if is_new and is_definition(value) and getattr(value, "__module__", None) == MAIN:
                return True
        return False

    def list_loaded(self) -> set[str]:
        """Return the program's loaded modules, apart from the main one."""
        return self._namespaces.keys() - {MAIN}

    def add_fingerprint(self, description: str, data: bytes) -> None:
        self.fingerprints[description] = digest_stable(data)

    def _digest(self, key: Global, value: object) -> bytes:
        snapshot = self.snapshot
        try:
            if (key, id(value)) not in _undigestible and (
                digest := self._read(key, value, digest_inherited, DIGEST_LIMITS)
            ):
                self.size_bytes += digest.size_bytes
                present = digest
                if snapshot.is_reforked:
                    present = snapshot.read_present(key, value, digest_inherited, DIGEST_LIMITS).result
                if present != digest:
                    self.changed.append(key)
                if snapshot.is_inherited and _may_change(key, value) and snapshot.is_kept(key):
                    return bytes(present.value + digest.value)
                return bytes(digest.value)
        except ForkFailed:
            if not is_harmless(value, snapshot.list_known(key), check_portable):  # otherwise, the keeper has ended
                _undigestible.add((key, id(value)))
            self._search_branch = None
        except Exception:  # noqa: BLE001, S110 -- the program's objects may raise anything
            pass
        self._failed.add(key)
        return os.urandom(16)

    def _read(self, key: Global, value: object, form: Form, limits: Limits) -> Any:
        """Pickle a global outside of this process, and note what it uses."""
        reading = self.snapshot.read(key, value, form, limits, self._get_search_branch)
        self.pickling_s += reading.took_s
        self.class_setups.update(reading.class_setups)
        for module, is_referenced in reading.modules.items():
            self._add_module(module)
            if is_referenced:
                self._inspect(ModuleType(module))
        for definition in self.snapshot.find_definitions(reading, value):
            self._inspect(definition)
        if isinstance(reading.result, Exception):
            raise copy.copy(reading.result)  # the original would form a cycle with this frame
        return reading.result

    def _end_search(self) -> None:
        gives_keys = self._origin is None or (self._is_checked and not self._is_late)
        if gives_keys:
            values = {INITIALIZER: self.snapshot.initializer, **self.values}
            self.sharing.update({key: values[key] for key in values.keys() - self._failed}, self._search_branch)
        self._search_branch = None

    def _get_search_branch(self) -> Fork:
        self._search_branch = self._search_branch or self.snapshot.keep().branch()
        return self._search_branch

    def _read_for_workers(self, key: Global, value: object, form: Form) -> bytes:
        if self._is_late and (key, id(value)) in _undigestible:
            raise NeedsThisMachine(reasons.FAILED_PICKLING)
        if self._uses_keeper:
            with contextlib.suppress(ForkFailed):
                return cast(bytes, self._read(key, value, form, SENDING_LIMITS))
            self._search_branch = None
            if self._is_late:
                raise NeedsThisMachine(reasons.FAILED_PICKLING)
            self._unforkable.add(key)  # some libraries hang in a fork, so the own lane could not run their calls
        return cast(bytes, form(value, self.snapshot.list_known(key), self._inspect))

    def _pickle_values(self, values: Mapping[Global, object], prefix: bytes) -> bytes:
        """Return a prefix, and the steps that assign some globals and the new options."""
        steps = {key: (layers.set_global, (*key, value)) for key, value in values.items()}
        options = list(self._take_options())
        self._skipped.extend([*steps.values(), *options])
        if self._is_initializer_due:
            self._is_initializer_due = False
            values = {**values, INITIALIZER: self.snapshot.initializer}
            steps[INITIALIZER] = layers.set_global, (*INITIALIZER, self.snapshot.initializer)
        if not self._uses_keeper:
            return self._pickle_here([*steps.values(), *options], prefix)
        self._layer_branch = self._layer_branch or self.snapshot.keep().branch()
        try:
            kept = [key for key in values if key not in self._unforkable and self.snapshot.is_kept(key)]
            self._sent.update((id(values[key]), key) for key in kept if type(values[key]) not in _CONSTANT_TYPES)
            suffix = self._pickle_apart([*(step for key, step in steps.items() if key not in kept), *options])
            request = (kept, list(self._unpicklable), list_class_ids(), prefix, suffix)
            return cast(bytes, self._layer_branch.call(SENDING_LIMITS, Snapshot.dump, *request))
        except ForkFailed:
            raise NeedsThisMachine(reasons.FAILED_PICKLING) from None

    def _pickle_here(self, steps: Sequence[_Step], prefix: bytes = b"") -> bytes:
        if self._uses_keeper:
            return prefix + self._pickle_apart(steps)
        self._pickler = self._pickler or self.snapshot.create_pickler(self._unpicklable)
        return self._pickler.dumps_all(steps, prefix)

    def _pickle_apart(self, steps: Sequence[_Step]) -> bytes:
        """Pickle steps without the memo of the layers, which a branch has. They refer to its globals by name."""
        if not steps:
            return b""
        calls = [Reduced(function, tuple(map(self._replace_sent, args))) for function, args in steps]
        return pickle_alone(pickle.loads, (Pickler(self._namespaces[MAIN]).dumps(calls),))

    def _replace_sent(self, value: object) -> object:
        key = self._sent.get(id(value))
        return value if key is None else Reduced(pkgutil.resolve_name, (":".join(key),))

    def _take_options(self) -> Iterator[tuple[Callable[..., None], tuple[object, ...]]]:
        """Yield a step for each library when calls first use it, so that it cannot undo an initializer's work."""
        for library in library_options.list_used(self._options, self.modules):
            self.add_fingerprint(f"an option of {library}", ascii(self._options[library]).encode())
            yield library_options.apply_options, (library, self._options.pop(library))

    def _try_pickling(self, key: Global, value: object) -> bool:
        """Pickle a global by itself, to check it and to find what it uses."""
        if any(base.__name__ == "CDLL" for base in type(value).__mro__):  # its pickle cannot be loaded
            return False
        try:
            data = self._read_for_workers(key, value, _describe)
        except NeedsThisMachine as exc:
            raise NeedsThisMachine(exc.obstacle._replace(cause=f"{exc} ({key})")) from None
        except ConfigurationError:  # it has a secret
            raise
        except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
            return False
        self._check(data, f"the global {key}")
        self._check(describe_strings({key.name: value}), f"the global {key}")
        if not _is_data(value):  # a class's fields and a function's defaults are not in any code object
            self.words.update(list_words(data[:_MAX_DEFINITION_BYTES].decode("ascii", "replace")))
        self.add_fingerprint(describe_global(key, value), data)
        return True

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
        self._check(data, _SCRIPT)
        self.add_fingerprint("the start of the script", data)
        return self._pickle_here([step])

    def _find_redefined(self, failures: Mapping[Global, object], new: Container[Global]) -> None:
        earlier = {id(value) for key, value in self.values.items() if key not in new and self._is_defined(key, value)}
        for key, value in failures.items():
            if earlier and key.module == MAIN and not earlier.isdisjoint(map(id, list_referents(value))):
                self.redefined.append(key.name)

    def _is_defined(self, key: Global, value: object) -> bool:
        """Return whether running the script defines a class again."""
        if key.module != MAIN or key.name not in self._defined or not issubclass(type(value), type):
            return False
        return find_main_name(value, self._namespaces[MAIN]) == key.name

    def _adopt_classes(self, values: Mapping[Global, object]) -> Iterator[tuple[Global, object]]:
        """Send by name the classes that running the script has defined, and yield their attributes.

        A global that cannot be pickled may refer to such a class, so a copy would be a second one.
        """
        for key, value in values.items():
            if self._is_defined(key, value):
                self._unpicklable[key.name] = value
                for name, member in _list_attributes(value):
                    if name:
                        yield Global(MAIN, f"{key.name}.{name}"), member

    def _compile_script(self, names: set[str]) -> CodeType:
        """Compile the statements of the main module that had run, outside of its guard, and that set some globals."""
        file = str(self._namespaces[MAIN].get("__file__"))
        statements: list[ast.stmt] = []
        with contextlib.suppress(OSError, SyntaxError):
            statements = ast.parse(Path(file).read_bytes()).body
        guarded = list_assigned(filter(is_main_guard, statements))
        statements = [one for one in statements if (one.end_lineno or 0) < self.line and not is_main_guard(one)]
        code = compile(ast.Module(statements, []), file, "exec", dont_inherit=True)
        stored = list_bound(code)
        if missing := names - (stored - guarded):
            raise NeedsThisMachine(reasons.UNPICKLABLE_GLOBAL.about(min(missing)))
        self._defined.update(stored - guarded)
        self.modules.update(_list_imports(code, self._namespaces[MAIN]))
        self.names.update(code.co_names)
        source = ast.unparse(ast.Module(statements, []))
        self._check(source.encode(errors="replace"), _SCRIPT)
        self.words.update(list_words(source))
        return code

    def _inspect(self, value: Any) -> None:
        check_portable(value)
        is_module = issubclass(type(value), ModuleType)
        if not (is_module or is_definition(value) or is_named_type(value)):
            self._add_module(type(value).__module__)
            if setup := find_class_setup(value):
                self.class_setups.add(setup)
            return
        earlier = self.measure(), len(self._scanned)
        if is_module:
            self._refer_to(value.__name__)
        else:
            self._add_module(getattr(value, "__module__", None))
            if name := find_main_name(value, self._namespaces[MAIN]):
                self.add_global(MAIN, name.partition(".")[0])
            if is_definition(value):
                self._scan(value)
        if (self.measure(), len(self._scanned)) != earlier:
            self._found.append(value)

    def _add_module(self, name: object) -> None:
        if isinstance(name, str) and name != MAIN and name not in self.modules:
            self.modules.add(name)
            if is_own(name):
                self.own_modules.add(name)

    def _refer_to(self, module: str) -> None:
        self._add_module(module)
        if module not in self._referenced:
            self._referenced.add(module)
            self._is_complete = False

    def add_global(self, module: str, name: str) -> None:
        if name.startswith("__") and (module != MAIN or name in ("__builtins__", "__loader__", "__spec__")):
            return
        namespace = self._namespaces.get(module, {})
        if name not in namespace:  # it was defined after the pool
            namespace = vars(sys.modules[module])
        if name in namespace:
            self._add_value(Global(module, name), namespace[name])

    def _add_value(self, key: Global, value: object) -> None:
        if key not in self._visited:
            self._visited.add(key)
            self.values[key] = value
            if type(value).__name__ in GENERATOR_TYPES:
                self.generators.add(str(key))
            self._pending.append((key, value))

    def _scan(self, value: Any) -> None:
        """Find the globals that a function or class of the program uses."""
        is_copied = type(value) is FunctionType and value.__module__ == MAIN and not is_dispatcher(value)
        identity = value.__code__ if is_copied else value
        if id(identity) in self._scanned:
            return
        self._scanned[id(identity)] = identity
        if type(value) is FunctionType and is_own(module := value.__globals__.get("__name__", "")):
            self._scan_code(value.__code__, module)
            if module == MAIN and self._is_checked:  # reading the source is slow
                self._check(describe_function(value), f"the global {value.__qualname__.partition('.')[0]}")
        module = getattr(value, "__module__", None)
        if module == MAIN:
            self._quoted.update(_list_quoted(value))
            self._is_complete = False
            if isinstance(value, type):
                _check_class_hooks(value)
        if module != MAIN and isinstance(module, str) and is_own(module):  # it is pickled by name
            self._scan_members(value, module)

    def _scan_members(self, owner: Any, module: str) -> None:
        self._add_module(module)
        for name, member in _list_members(owner):
            if is_definition(member) and not name:
                self._scan(member)
            elif name and "<" not in owner.__qualname__:
                self._add_value(Global(module, f"{owner.__qualname__}.{name}"), member)

    def _scan_code(self, code: CodeType, module: str) -> None:
        namespace = vars(sys.modules[module])
        names = _list_globals(code, namespace)
        for name in names:
            self.add_global(module, name)
        # What a process stores must not be overwritten by a later layer, if the program binds the same name.
        stored = {Global(module, one.argval) for one in _list_steps(code) if one.opname == "STORE_GLOBAL"}
        self.stored.update(stored)
        self._visited.update(stored)
        if not _ATTRIBUTE_LOOKUPS.isdisjoint(code.co_names):
            for other in map(namespace.get, names):
                if type(other) is ModuleType and is_own(other.__name__):
                    self.names.update(vars(other))
        for name in _list_imports(code, namespace):
            self._refer_to(name)
        self.names.update(code.co_names)
        self._is_complete = False
        texts = [*code.co_names]
        for constant in code.co_consts:
            if isinstance(constant, CodeType):
                self._scan_code(constant, module)
            elif isinstance(constant, str | bytes | tuple | frozenset):
                texts.append(repr(constant))
        self.words.update(list_words(" ".join(texts)))
        if not _PROCESS_STARTERS.isdisjoint(code.co_names):
            self.programs.update(_FIRST_WORD.findall(" ".join(texts)))

    def _add_quoted(self) -> None:
        """Add the types that quoted annotations name. A word in one may also be the name of data, such as a secret."""
        for name in sorted(self._quoted & self._namespaces[MAIN].keys()):
            value = self._namespaces[MAIN][name]
            if not _is_data(value) or type(value).__module__ == "typing" or typing.get_origin(value):
                self.add_global(MAIN, name)

    def _add_subclasses(self) -> None:
        for kind in self.list_classes():
            subclasses: list[type] = type.__subclasses__(kind) if is_own(kind.__module__) else []
            for subclass in subclasses:
                self._add_module(subclass.__module__)
                self.add_global(subclass.__module__, subclass.__name__)

    def _follow_attributes(self) -> Iterator[str]:
        """Add the attributes of own modules that the code names, and yield new submodules, such as ``scipy.stats``."""
        self._is_complete = True
        if "__subclasses__" in self.names:
            self._add_subclasses()
        if not _ANNOTATION_READERS.isdisjoint(self.names):
            self._add_quoted()
        for module in sorted(self._referenced & sys.modules.keys()):
            for name in sorted(self.names & vars(sys.modules[module]).keys()):
                submodule = f"{module}.{name}"
                if is_own(module):
                    self.add_global(module, name)
                elif submodule in sys.modules and submodule not in self._submodules:
                    self._submodules.add(submodule)
                    self._refer_to(submodule)
                    yield submodule


@functools.lru_cache(maxsize=1000)
def _list_steps(code: CodeType) -> list[dis.Instruction]:
    """Return the instructions of some code. Disassembling is slow, and a program may create many pools."""
    return list(dis.get_instructions(code))


def list_bound(code: CodeType) -> set[str]:
    """Return the globals that the code of a module binds."""
    return {step.argval for step in _list_steps(code) if step.opname in ("STORE_NAME", "STORE_GLOBAL")}


def _list_globals(code: CodeType, namespace: Mapping[str, Any]) -> list[str]:
    """Return the globals that some code may use."""
    names = [step.argval for step in _list_steps(code) if step.opname in _GLOBAL_OPERATIONS]
    if not _OWN_LOOKUPS.isdisjoint(names) or {"modules", "__name__"}.issubset(code.co_names):
        return [name for name, value in namespace.items() if _is_usable(value)]
    if not {"query", "eval"}.isdisjoint(code.co_names):
        names += _QUERY_VARIABLE.findall(" ".join(text for text in code.co_consts if isinstance(text, str)))
    return names


def _is_usable(value: Any) -> bool:
    """Return whether a fork could use a global. A script often has pools and closed files among them."""
    if issubclass(type(value), io.IOBase):
        return not value.closed
    return not issubclass(type(value), Executor | Pool)


def _check_class_hooks(kind: type) -> None:
    """Raise ``NeedsThisMachine`` if unpickling a class would run the program's code, before the class is complete."""
    hooks = [base.__init_subclass__ for base in kind.__mro__[1:]]
    for hook in (*hooks, type(kind).__new__, type(kind).__init__):
        if is_own(getattr(hook, "__module__", None) or ""):
            raise NeedsThisMachine(reasons.CLASS_HOOK)


def _list_quoted(definition: Any) -> Iterator[str]:
    """Yield the names in the strings of a definition's annotations."""
    pending: list[Any] = []
    with contextlib.suppress(Exception):  # they may be evaluated lazily
        if isinstance(definition, type):  # from Python 3.14, reading the attribute would change the class
            members = vars(definition)
            pending += (members.get("__annotations__") or members.get("__annotations_cache__") or {}).values()
        else:
            pending += definition.__annotations__.values()
    for annotation in pending:
        if type(annotation) is str:
            with contextlib.suppress(SyntaxError, ValueError):
                pending.append(ast.parse(annotation.strip(), mode="eval"))
        elif isinstance(annotation, ast.Name):
            yield annotation.id
        elif isinstance(annotation, ast.AST):
            pending += _list_type_nodes(annotation)
        elif typing.get_origin(annotation) is typing.Annotated:
            pending.append(annotation.__origin__)
        elif type(annotation) is typing.ForwardRef:
            pending.append(annotation.__forward_arg__)
        elif typing.get_origin(annotation) is not typing.Literal:
            pending += annotation if type(annotation) is list else typing.get_args(annotation)


def _list_type_nodes(node: ast.AST) -> list[object]:
    """Return the parts of an annotation that may name a type. The text of a literal or of metadata does not."""
    if isinstance(node, ast.Constant):
        return [node.value]
    if isinstance(node, ast.Subscript) and ast.unparse(node.value).endswith(("Literal", "Annotated")):
        first = node.slice.elts[:1] if isinstance(node.slice, ast.Tuple) else []
        types = first if ast.unparse(node.value).endswith("Annotated") else []
        return [*types, *(one for one in ast.walk(node) if isinstance(one, ast.Name))]
    return list(ast.iter_child_nodes(node))


def _describe(value: object, known: Mapping[str, object], inspect: Callable[[Any], None]) -> bytes:
    return Describer(known, inspect).dumps(value)


def _pickle_initializer(value: Any, known: Mapping[str, object], inspect: Callable[[Any], None]) -> bytes:
    function, args = value
    return BulkPickler(known, inspect).dumps((functools.partial(function, *args), None))


def _may_change(key: Global, value: object) -> bool:
    if "." in key.name:
        with contextlib.suppress(AttributeError):
            return pkgutil.resolve_name(":".join(key)) is not None
        return False
    return type(value) not in _CONSTANT_TYPES


def describe_global(key: Global, value: object) -> str:
    return f"the global {key}" if _is_data(value) else f"the code of {key}"


def _is_data(value: object) -> bool:
    return not (is_definition(value) or is_named_type(value) or issubclass(type(value), ModuleType))


def _list_members(owner: Any) -> Iterator[tuple[str, object]]:
    """Yield what a class or function holds. A member has a name if the program can have changed it."""
    if isinstance(owner, type):
        yield from (("", base) for base in owner.__bases__)
    for cell in getattr(owner, "__closure__", None) or ():
        with contextlib.suppress(ValueError):  # it is empty
            yield "", cell.cell_contents
    if type(owner) is FunctionType and not hasattr(owner, "__wrapped__"):
        yield from ((name, getattr(owner, name)) for name in ("__defaults__", "__kwdefaults__") if getattr(owner, name))
    yield from _list_attributes(owner)


def _list_attributes(owner: Any) -> Iterator[tuple[str, object]]:
    for name, member in list(getattr(owner, "__dict__", {}).items()):
        if type(member) is FunctionType and member.__globals__ is vars(sys.modules[MAIN]):  # a replaced method
            yield name, member
        elif hasattr(type(member), "__get__"):
            yield from (("", getattr(member, part, member)) for part in ("__func__", "fget", "fset", "func"))
        elif not name.startswith(("__", "_abc_", "_field", "_clear_cache")) and not isinstance(owner, enum.EnumType):
            yield name, member


def _list_imports(code: CodeType, namespace: Mapping[str, Any]) -> Iterator[str]:
    """Yield the modules that the import statements of some code may name."""
    steps = [step for step in _list_steps(code) if step.opname != "EXTENDED_ARG"]
    for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opname == "IMPORT_NAME":
            with contextlib.suppress(ImportError):
                name = importlib.util.resolve_name("." * level.argval + step.argval, namespace.get("__package__"))
                yield from (name, *(f"{name}.{member}" for member in members.argval or ()))


def _find_main_line() -> int:
    """Return the line of the main module that is running."""
    # A variable with this frame would form a cycle, which would keep the pool and its processes alive.
    collects_garbage = gc.isenabled()
    gc.disable()  # Python 3.11 can deadlock if it collects garbage during the next call
    stack = traceback.walk_stack(sys._current_frames().get(threading.main_thread().ident or 0))
    if collects_garbage:
        gc.enable()
    lines = [line for one, line in stack if one.f_globals is vars(sys.modules[MAIN])]
    return lines[-1] if lines else 0
