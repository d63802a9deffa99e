"""The search for the globals, modules and names that calls use, on the caller."""

from __future__ import annotations

import ast
import collections
import contextlib
import dis
import enum
import functools
import importlib.util
import io
import re
import sys
import typing
from collections.abc import Container, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from multiprocessing.pool import Pool
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, Protocol

from swarm.apps.functions.privacy.source import describe_function
from swarm.apps.functions.privacy.variables import list_words
from swarm.apps.programs import reasons
from swarm.apps.programs.encoding.annotations import evaluate_annotations, find_annotate
from swarm.apps.programs.encoding.definitions import is_dispatcher, is_named_type
from swarm.apps.programs.encoding.lazy_imports import list_lazy_submodules, list_packages, read_lazy_import
from swarm.apps.programs.encoding.pickling import (
    MAIN,
    find_main_name,
    is_definition,
)
from swarm.apps.programs.imitation.class_setups import find_class_setup
from swarm.apps.programs.pickles.own_modules import is_own, is_own_file
from swarm.apps.programs.pickles.references import Pickled
from swarm.apps.programs.pickles.restrictions import check_portable
from swarm.apps.programs.pickles.snapshot import Global, Snapshot
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.content.recent_types import LAZY_IMPORTS

GENERATOR_TYPES: Final = frozenset({"Generator", "Random", "RandomState"})
_GLOBAL_OPERATIONS: Final = frozenset(
    {"LOAD_GLOBAL", "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"}
)
#: With these, code can reach any global of its own module, or of another.
_OWN_LOOKUPS: Final = frozenset({"globals", "eval", "exec"})
#: A variable in a query of pandas.
_QUERY_VARIABLE: Final = re.compile(r"(?<!\w)@(\w+)")
_PROCESS_STARTERS: Final = frozenset({"subprocess", "Popen", "check_call", "check_output", "popen", "system"})
#: The first word of a string, in its ``repr``.
_FIRST_WORD: Final = re.compile(r"""['"]([\w./+-]+)[ '"]""")
_ATTRIBUTE_LOOKUPS: Final = frozenset({"getattr", "vars", "__dict__"})
#: With these, code can evaluate the annotations that are strings.
_ANNOTATION_READERS: Final = frozenset({"get_type_hints", "get_annotations", "TypeAdapter", "model_rebuild"})


class SecretGuard(Protocol):
    """The check for secrets. See ``swarm.apps.programs.job.settings``."""

    def check(self, data: bytes, subject: str) -> None:
        """Raise an exception if some data must not be sent."""


class Search:
    """The part of a snapshot that the pickles so far can reach.

    Args:
        guard: Checks the source of the main module's functions.
        copies_definitions: Calls have copies of the main module's functions and classes, as they are at that time.

    Attributes:
        modules: The modules that a process needs for the pickles so far.
        own_modules: Those of them that belong to the program.
        lazy_imports: The targets of the unresolved lazy imports that the code uses.
        names: The names that occur in the program's code among them.
        words: Its words, in capitals, including those in strings.
        programs: The first words of the strings in its functions that start processes. Some may name programs.
        generators: The globals that generate random numbers.
        values: The globals that have been found.
        stored: Those that the code assigns to.
        called: The functions of the calls, in order. A class stands for its instances.
        class_setups: The attributes that the classes of the pickled objects would lack on workers.
    """

    def __init__(
        self, snapshot: Snapshot, guard: SecretGuard | None = None, *, copies_definitions: bool = False
    ) -> None:
        self.modules: Final[set[str]] = set()
        self.own_modules: Final = {MAIN}
        self.lazy_imports: Final[set[str]] = set()
        self.names: Final[set[str]] = set()
        self.words: Final[set[str]] = set()
        self.programs: Final[set[str]] = set()
        self.generators: Final[set[str]] = set()
        self.values: Final[dict[Global, object]] = {}
        self.stored: Final[set[Global]] = set()
        self.called: Final[dict[object, object]] = {}
        self.class_setups: Final[set[str]] = set()
        self._guard: Final = guard
        self._copies_definitions: Final = copies_definitions
        self._namespaces: Final = snapshot.namespaces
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

    def pickle_part(
        self, value: object, earlier: Sequence[Pickled] = (), reduce_argument: Any = None, *, unshared: object = None
    ) -> Pickled:
        """Pickle a function or arguments, and note the globals that they use."""
        known = {} if self._copies_definitions else self._namespaces[MAIN]
        return Pickled(value, earlier, known, self.inspect, reduce_argument, unshared=unshared)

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

    def list_loaded(self) -> set[str]:
        """Return the program's loaded modules, apart from the main one."""
        return self._namespaces.keys() - {MAIN}

    def find_global(self, value: object) -> Global | None:
        """Return a global that is bound to a container, or to an instance of one of the program's classes."""
        if issubclass(type(value), dict | list | set | SimpleNamespace) or is_own(type(value).__module__):
            for module, namespace in self._namespaces.items():
                for name, one in namespace.items():
                    if one is value and not name.startswith("__"):
                        return Global(module, name)
        return None

    def has_new_definitions(self, names: Container[str]) -> bool:
        """Return whether a definition of the main module is newer than the snapshot, or is not among some names."""
        for name, value in list(vars(sys.modules[MAIN]).items()):
            is_new = name not in names or self._namespaces[MAIN].get(name) is not value
            if is_new and is_definition(value) and getattr(value, "__module__", None) == MAIN:
                return True
        return False

    def follow(self, origin: Search) -> None:
        """Note what an earlier search has found, as if this one had made its pickles."""
        for value in origin._found[self._followed :]:
            self.inspect(value)
            self._followed += 1
        for module in origin.modules - self.modules:
            self.add_module(module)
        self.class_setups.update(origin.class_setups)

    def measure(self) -> tuple[int, ...]:
        """Return a value that changes whenever a pickle needs something new."""
        names = (self.modules, self.names, self.words, self._referenced, self.class_setups)
        return len(self._visited), *map(len, names)

    def release(self) -> None:
        """Let go of the program's objects, so that they are finalised when it expects."""
        for objects in (self.values, self.called, self._found, self._pending, self._scanned):
            objects.clear()

    def take_pending(self, submodules: list[str]) -> Iterator[tuple[Global, object]]:
        """Yield the new globals, including those that are found meanwhile, and add new submodules to a list."""
        while self._pending or not self._is_complete:
            if self._pending:
                yield self._pending.popleft()
            else:
                submodules += self._follow_attributes()

    def inspect(self, value: Any) -> None:
        check_portable(value)
        is_module = issubclass(type(value), ModuleType)
        if not (is_module or is_definition(value) or is_named_type(value)):
            self.add_module(type(value).__module__)
            if setup := find_class_setup(value):
                self.class_setups.add(setup)
            return
        earlier = self.measure(), len(self._scanned)
        if is_module:
            self._refer_to(value.__name__)
        else:
            self.add_module(getattr(value, "__module__", None))
            if name := find_main_name(value, self._namespaces[MAIN]):
                self.add_global(MAIN, name.partition(".")[0])
            if is_definition(value):
                self._scan(value)
        if (self.measure(), len(self._scanned)) != earlier:
            self._found.append(value)

    def add_module(self, name: object) -> None:
        if isinstance(name, str) and name != MAIN and name not in self.modules:
            self.modules.add(name)
            if is_own(name):
                self.own_modules.add(name)

    def _refer_to(self, module: str) -> None:
        self.add_module(module)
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
            if type(value) in LAZY_IMPORTS:
                self._add_lazy_import(read_lazy_import(value).target)
            self._pending.append((key, value))

    def _add_lazy_import(self, target: str) -> None:
        """Note what a lazy import may use, as for an import statement in a function."""
        self.lazy_imports.add(target)
        for name in list_packages(target):
            self._refer_to(name)
            if is_own_file(name):
                self.own_modules.add(name)
        self.names.update(target.split(".")[1:])
        self._is_complete = False

    def _scan(self, value: Any) -> None:
        """Find the globals that a function or class of the program uses."""
        is_copied = type(value) is FunctionType and value.__module__ == MAIN and not is_dispatcher(value)
        identity = value.__code__ if is_copied else value
        if id(identity) in self._scanned:
            return
        self._scanned[id(identity)] = identity
        if type(value) is FunctionType and is_own(module := value.__globals__.get("__name__", "")):
            self._scan_code(value.__code__, module)
            if module == MAIN and self._guard is not None:  # reading the source is slow
                self._guard.check(describe_function(value), f"the global {value.__qualname__.partition('.')[0]}")
        module = getattr(value, "__module__", None)
        if module == MAIN:
            self._quoted.update(_list_quoted(value))
            if getattr(value, "__pydantic_complete__", None) is False:
                self.names.add("model_rebuild")  # pydantic calls it on first use
            self._is_complete = False
            if isinstance(value, type):
                _check_class_hooks(value)
        if module != MAIN and isinstance(module, str) and is_own(module):  # it is pickled by name
            self._scan_members(value, module)

    def _scan_members(self, owner: Any, module: str) -> None:
        self.add_module(module)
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
        for name in list_imports(code, namespace):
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
            if not is_data(value) or type(value).__module__ == "typing" or typing.get_origin(value):
                self.add_global(MAIN, name)

    def _add_subclasses(self) -> None:
        for kind in self.list_classes():
            subclasses: list[type] = type.__subclasses__(kind) if is_own(kind.__module__) else []
            for subclass in subclasses:
                self.add_module(subclass.__module__)
                self.add_global(subclass.__module__, subclass.__name__)

    def _follow_attributes(self) -> Iterator[str]:
        """Add the attributes of own modules that the code names, and yield new submodules, such as ``scipy.stats``."""
        self._is_complete = True
        if "__subclasses__" in self.names:
            self._add_subclasses()
        if not _ANNOTATION_READERS.isdisjoint(self.names):
            self._add_quoted()
        yield from self._follow_lazy_submodules()
        for module in sorted(self._referenced & sys.modules.keys()):
            for name in sorted(self.names & vars(sys.modules[module]).keys()):
                submodule = f"{module}.{name}"
                if is_own(module):
                    self.add_global(module, name)
                elif submodule in sys.modules and submodule not in self._submodules:
                    self._submodules.add(submodule)
                    self._refer_to(submodule)
                    yield submodule

    def _follow_lazy_submodules(self) -> Iterator[str]:
        for submodule in list_lazy_submodules():
            parent, _, name = submodule.rpartition(".")
            if parent in self._referenced and name in self.names and submodule not in self._submodules:
                self._submodules.add(submodule)
                self._add_lazy_import(submodule)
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
    with contextlib.suppress(AttributeError):  # the program may have assigned anything
        values = evaluate_annotations(definition)
        pending += find_annotate(definition).__code__.co_consts if values is None else values.values()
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


def is_data(value: object) -> bool:
    return not (is_definition(value) or is_named_type(value) or issubclass(type(value), (ModuleType, *LAZY_IMPORTS)))


def _list_members(owner: Any) -> Iterator[tuple[str, object]]:
    """Yield what a class or function holds. A member has a name if the program can have changed it."""
    if isinstance(owner, type):
        yield from (("", base) for base in owner.__bases__)
    for cell in getattr(owner, "__closure__", None) or ():
        with contextlib.suppress(ValueError):  # it is empty
            yield "", cell.cell_contents
    if type(owner) is FunctionType and not hasattr(owner, "__wrapped__"):
        yield from ((name, getattr(owner, name)) for name in ("__defaults__", "__kwdefaults__") if getattr(owner, name))
    yield from list_attributes(owner)


def list_attributes(owner: Any) -> Iterator[tuple[str, object]]:
    for name, member in list(getattr(owner, "__dict__", {}).items()):
        if type(member) is FunctionType and member.__globals__ is vars(sys.modules[MAIN]):  # a replaced method
            yield name, member
        elif hasattr(type(member), "__get__"):
            yield from (("", getattr(member, part, member)) for part in ("__func__", "fget", "fset", "func"))
        elif not name.startswith(("__", "_abc_", "_field", "_clear_cache")) and not isinstance(owner, enum.EnumType):
            yield name, member


def list_imports(code: CodeType, namespace: Mapping[str, Any]) -> Iterator[str]:
    """Yield the modules that the import statements of some code may name."""
    steps = [step for step in _list_steps(code) if step.opname != "EXTENDED_ARG"]
    for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opname == "IMPORT_NAME":
            with contextlib.suppress(ImportError):
                name = importlib.util.resolve_name("." * level.argval + step.argval, namespace.get("__package__"))
                yield from (name, *(f"{name}.{member}" for member in members.argval or ()))
