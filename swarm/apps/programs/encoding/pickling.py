"""The pickler of calls and globals, on top of cloudpickle.

cloudpickle gives each function a private copy of its globals. Here, the functions of a module share its namespace, so
a call sees what an initializer or an earlier call has stored there.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import gc
import importlib
import importlib.util
import io
import operator
import os
import pickle
import pkgutil
import random
import re
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, timedelta
from importlib.machinery import PathFinder
from pathlib import Path
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, Final, ForwardRef
from uuid import UUID

import swarm
from swarm.apps.programs.encoding import annotations as deferred
from swarm.apps.programs.encoding import definitions
from swarm.apps.programs.encoding.definitions import MAIN as MAIN  # noqa: PLC0414
from swarm.apps.programs.encoding.definitions import Reduced
from swarm.apps.programs.encoding.lazy_imports import reduce_lazy_import
from swarm.content.dropin_format import CLOUDPICKLE, FUNCTIONS, VOLATILE, pin
from swarm.content.recent_types import LAZY_IMPORTS

#: Returns what ``__reduce__`` would, or None to pickle a value as usual.
Reducer = Callable[[Any], Any]
_FUNCTION_ATTRIBUTES: Final = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__")
_HOOKS: Final = ("__reduce_ex__", "__reduce__", "__getnewargs_ex__", "__getnewargs__", "__getstate__", "__setstate__")
_CACHED_FUNCTION: Final = type(functools.cache(len))
#: Positions among the arguments of ``CodeType``.
_CONSTANTS_INDEX: Final = 7
_FILENAME_INDEX: Final = 10
_FIRST_LINE_INDEX: Final = 13
_VOLATILE_BYTES: Final = VOLATILE.encode()
VOLATILE_PATTERN: Final = re.compile(_VOLATILE_BYTES + rb"[0-9a-f]{32}")
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
#: Pickling this many objects of this size can exhaust neither the stack nor the memory.
_MAX_HARMLESS_OBJECTS: Final = 2000
_MAX_HARMLESS_BYTES: Final = 100_000
_MEMMAP_ATTRIBUTES: Final = ("filename", "offset", "mode")
#: A fork has its own copy of a thread's lock.
_LOCKS: Final[Mapping[type, Callable[[], object]]] = {
    type(threading.Lock()): threading.Lock,
    type(threading.RLock()): threading.RLock,
}


def _load_cloudpickle() -> Any:
    """Import our own copy under a private name, because the program may have another version."""
    found = PathFinder.find_spec("cloudpickle", [str(Path(swarm.__file__).parents[1]), *sys.path])
    spec = found and importlib.util.spec_from_file_location(CLOUDPICKLE, found.origin)
    if spec is None or spec.loader is None:
        raise ModuleNotFoundError("No module named 'cloudpickle'", name="cloudpickle")
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.cloudpickle.uuid = SimpleNamespace(uuid4=lambda: SimpleNamespace(hex=VOLATILE + os.urandom(16).hex()))
    return module


_cloudpickle: Final = _load_cloudpickle().cloudpickle
_Base: Any = _cloudpickle.Pickler
#: The random ID of each class that has been copied, and the function that gives a class one.
CLASS_IDS: Final = _cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS
track_class: Final = _cloudpickle._get_or_create_tracker_id


@pin
def _read_line(text: str) -> int:
    return int(text.removeprefix(VOLATILE))


def _reduce_callback_context(context: Any) -> tuple[object, ...]:
    """Reduce the context that scikit-learn gives to each fit of a search. Its ID and its time differ in every run."""
    state = vars(context).copy()
    for name in state.keys() & {"init_time", "root_uuid"}:
        state[name] = _mark_volatile(state[name])
    return object.__new__, (type(context),), state


@functools.lru_cache(maxsize=4096)
def _mark_volatile(value: object) -> object:
    if isinstance(value, UUID):
        return Reduced(UUID, (Reduced(str.removeprefix, (VOLATILE + value.hex, VOLATILE)),))
    if type(value) is not datetime or value.tzinfo is not UTC:
        return value
    microseconds = Reduced(_read_line, (f"{VOLATILE}{(value - _EPOCH) // timedelta.resolution:032}",))
    return Reduced(operator.add, (_EPOCH, Reduced(timedelta, (0, 0, microseconds))))


def remove_volatile(data: bytes) -> bytes:
    """Return the part of a pickle that is the same in every run."""
    return VOLATILE_PATTERN.sub(b"", data) if has_volatile(data) else data


def has_volatile(data: bytes) -> bool:
    return _VOLATILE_BYTES in data


class Pickler(_Base):  # type: ignore[misc]
    """A pickler whose pickles share their objects, if one unpickler loads them in order.

    Args:
        known: The globals of the main module that the receiver has. Their functions and classes are sent by name.
        inspect: Called with each object that is not a built-in scalar or container.
        file: Gets the pickles, which are then not returned.
    """

    reduce_argument: Reducer | None = None
    _restores_classes = True
    #: Also send type parameters, and the text of annotations. That would change the stored keys of other pickles.
    _is_exact = False

    def __init__(
        self, known: Mapping[str, object], inspect: Callable[[Any], None] | None = None, file: object = None
    ) -> None:
        self._buffer: Final = io.BytesIO()
        self._known: Final = known
        self._inspect: Final = inspect
        self._cells: Final[dict[int, list[CellType]]] = {}
        super().__init__(file or self._buffer, pickle.HIGHEST_PROTOCOL)

    def dumps(self, value: object) -> bytes:
        return self.dumps_all([value])

    def dumps_all(self, values: Iterable[object], prefix: bytes = b"", suffix: bytes = b"") -> bytes:
        """Return the pickles of some values, between other data. Joining them would need twice the memory."""
        self._buffer.write(prefix)
        for value in values:
            self.dump(value)
        self._buffer.write(suffix)
        data = self._buffer.getvalue()
        self._buffer.seek(0)
        self._buffer.truncate()
        return data

    def reducer_override(self, value: Any) -> Any:
        if type(value) is Reduced:
            return value.function, (*value.args,)
        if self._inspect is not None:
            self._inspect(value)
        kind = type(value)
        if name := find_main_name(value, self._known):
            return pkgutil.resolve_name, (f"{MAIN}:{name}",)
        if name := _name_singleton(value) or _name_import(value):
            return pkgutil.resolve_name, (name,)
        if reduced := self._reduce_definition(value) or self._reduce_deferred(value):
            return reduced
        if kind.__name__ == "CallbackContext" and kind.__module__.startswith("sklearn."):
            return _reduce_callback_context(value)
        if kind is threading.local:
            return kind, (), vars(value)
        if kind in _LOCKS:
            return _LOCKS[kind], ()
        if kind is MethodType and self._is_attribute(value):
            return getattr, (value.__self__, value.__name__)  # cloudpickle would copy a library's class method
        return self._reduce_with_cloudpickle(value)

    def reduce_literal(self, literal: frozenset[object]) -> object:
        """Return the substitute for a set in some code. A fingerprint must not depend on its order."""
        return Reduced(frozenset, (sorted(literal, key=repr),))

    def _reduce_definition(self, value: Any) -> tuple[object, ...] | None:
        """Reduce a function or a named type of the main module."""
        kind = type(value)
        if kind is FunctionType and value.__globals__ is vars(sys.modules[MAIN]):
            return _reduce_function(value, self._describe_types(value), self._cells)
        if kind is _CACHED_FUNCTION and value.__module__ == MAIN:
            return _make_cached, (value.__wrapped__, value.cache_parameters())
        if definitions.is_dispatcher(value) and value.__module__ == MAIN:
            return definitions.reduce_dispatcher(value)
        if definitions.is_named_type(value) and value.__module__ == MAIN:
            return definitions.reduce_named_type(value)
        return None

    def _reduce_deferred(self, value: Any) -> tuple[object, ...] | None:
        """Reduce an object that Python evaluates on first use."""
        if type(value) in LAZY_IMPORTS:
            return reduce_lazy_import(value)
        if deferred.is_bound_reference(value):
            return deferred.reduce_reference(value)
        if deferred.is_type_parameter(value) and (self._is_exact or not deferred.has_simple_copy(value)):
            return deferred.reduce_type_parameter(value)
        return None

    def _describe_types(self, function: FunctionType) -> dict[str, object]:
        """Return the attributes with a function's annotations and type parameters."""
        attributes = deferred.describe_annotations(function, keeps_text=self._is_exact)
        if parameters := getattr(function, "__type_params__", ()):
            if self._is_exact:
                attributes["__type_params__"] = parameters
            elif self._inspect is not None:  # this finds what an exact pickle will need
                Pickler(self._known, self._inspect).dumps(parameters)
        return attributes

    def _dynamic_function_reduce(self, function: FunctionType) -> tuple[Any, ...]:
        """Reduce a function that cloudpickle copies. It would evaluate the annotations, even if they fail."""
        reduced: tuple[Any, ...] = super()._dynamic_function_reduce(deferred.detach(function))
        _, slots = reduced[2]
        attributes = self._describe_types(function)
        if "__annotations__" not in attributes:
            del slots["__annotations__"]
        slots.update(attributes)
        return reduced

    def _is_attribute(self, method: MethodType) -> bool:
        """Return whether the receiver can get a method from its object. A class that is being copied is still empty."""
        owner = method.__self__
        if issubclass(type(owner), type) and owner.__module__ == MAIN and not find_main_name(owner, self._known):
            is_inherited = getattr(method.__func__, "__module__", MAIN) != MAIN
            if not is_inherited:
                return False
        return bool(getattr(owner, getattr(method, "__name__", ""), None) == method)

    def _reduce_with_cloudpickle(self, value: Any) -> Any:
        """Reduce a value, and keep the names that cloudpickle drops."""
        if type(value) is FunctionType and value.__name__ in FUNCTIONS.get(value.__module__, ()):
            return NotImplemented  # cloudpickle would copy a function that has moved, until its alias is imported
        if type(value) is CodeType:
            build, args = self.dispatch_table[CodeType](value)
            args = list(args)
            args[_FILENAME_INDEX] = value.co_filename.replace("/./", "/")  # as after "python ./script.py"
            args[_FIRST_LINE_INDEX] = Reduced(_read_line, (f"{VOLATILE}{value.co_firstlineno:032}",))
            constants = (self.reduce_literal(one) if type(one) is frozenset else one for one in value.co_consts)
            args[_CONSTANTS_INDEX] = tuple(constants)
            return build, tuple(args)
        reduced = (self.reduce_argument and self.reduce_argument(value)) or super().reducer_override(value)
        match reduced:
            case (_, arguments, (dict(attributes), _), *_) if issubclass(type(value), type):
                deferred.add_annotations(value, attributes, keeps_text=self._is_exact)
                if self._restores_classes:
                    definitions.add_repeated_attributes(value, attributes)
                attributes["__qualname__"] = value.__qualname__
                attributes.pop("__firstlineno__", None)
                attributes.pop("__slotnames__", None)  # copyreg adds it when it first pickles an instance
                if isinstance(value, enum.EnumType):
                    return definitions.complete_enum(value, reduced)
                if self._restores_classes:
                    definitions.add_slots(value, arguments)
        return reduced


class DescribingPickler(Pickler):
    """A pickler for fingerprints. It omits what only a class's copy needs, so that stored ones match."""

    _restores_classes = False


class DigestingPickler(DescribingPickler):
    """A pickler that describes what a fork inherits. Its pickles are never loaded."""

    def reducer_override(self, value: Any) -> Any:
        reduced = super().reducer_override(value)
        if is_filled_cache(value):
            return list, (), [one for one in gc.get_referents(value) if type(one) is dict]
        if type(value).__name__ == "memmap" and value.filename:  # pickling would read all of it into memory
            whole = value.base if type(value.base) is type(value) else value
            offset = value.offset + value.ctypes.data - whole.ctypes.data
            return list, (
                value.filename,
                os.stat(value.filename).st_ctime_ns,
                offset,
                value.shape,
                value.strides,
                value.dtype,
            )
        return reduced


class _CautiousPickler(DigestingPickler):
    """A pickler that raises ``OverflowError`` before it would do anything that ``is_harmless`` rules out."""

    _count = 0

    def persistent_id(self, value: Any) -> int | None:
        self._count += 1
        kind = type(value)
        if self._count > _MAX_HARMLESS_OBJECTS:
            raise OverflowError
        if kind is Reduced or issubclass(kind, type):
            return None
        if _is_numpy(value, "ndarray") and value.flags.forc and value.dtype.isbuiltin and not value.dtype.hasobject:
            return 0  # its memory is read in place
        if str(kind.__module__) not in sys.stdlib_module_names or sys.getsizeof(value) > _MAX_HARMLESS_BYTES:
            raise OverflowError
        return None


def is_harmless(value: object, known: Mapping[str, object], inspect: Callable[[Any], None]) -> bool:
    """Return whether a value is small, and its pickling runs only the code of the standard library."""
    try:
        _CautiousPickler(known, inspect, SimpleNamespace(write=id)).dump(value)
    except Exception as exc:  # noqa: BLE001 -- after any other error, a second attempt ends at the same point
        return not isinstance(exc, OverflowError)
    return True


def reduce_for_multiprocessing(value: Any) -> Any:
    """Reduce an array with the default protocol, which up to Python 3.13 makes it writable and native in byte order.

    With ours, an array keeps both properties, as a global does in a fork. Other arrays are left alone, because their
    pickles identify the calls of earlier runs.
    """
    if _is_numpy(value, "ndarray") and not (value.flags.writeable and value.dtype.isnative):
        return value.__reduce_ex__(pickle.DEFAULT_PROTOCOL)
    return None


def reduce_for_loky(value: Any) -> Any:
    """Keep a read-only ``memmap`` read-only, and keep the name of its file. loky would map that file again."""
    if not _is_numpy(value, "memmap") or value.flags.writeable:
        return None
    numpy = sys.modules["numpy"]
    state = SimpleNamespace(**{name: getattr(value, name) for name in _MEMMAP_ATTRIBUTES})
    copy_attributes = functools.partial(functools.update_wrapper, assigned=_MEMMAP_ATTRIBUTES, updated=())
    return numpy.ndarray.view, (numpy.asarray(value), type(value)), state, None, None, copy_attributes


def _is_numpy(value: object, name: str) -> bool:
    return (type(value).__module__, type(value).__name__) == ("numpy", name)


def dumps(value: object) -> bytes:
    """Pickle a value for a process that has the same main module."""
    return Pickler(vars(sys.modules[MAIN])).dumps(value)


def pickle_alone(function: Callable[..., object], args: tuple[object, ...]) -> bytes:
    """Return a step of a layer. It uses no memo, so it changes neither the other steps nor their fingerprints."""
    pickler = Pickler({})
    pickler.fast = True
    return pickler.dumps((function, args))


@functools.lru_cache(maxsize=1024)
def list_hooks(kind: Any) -> list[FunctionType]:
    """Return the methods that pickle or load the instances of a class, and that are written in Python."""
    hooks = [getattr(kind, name, None) for name in _HOOKS if not issubclass(kind, type)]
    return [hook for hook in hooks if type(hook) is FunctionType]


def is_filled_cache(value: Any) -> bool:
    """Return whether a value is a function for which ``functools`` has cached results."""
    return type(value) is _CACHED_FUNCTION and value.cache_info().currsize > 0


def is_definition(value: object) -> bool:
    """Return whether a value is a function or a class. ``isinstance`` would evaluate a lazy proxy."""
    return issubclass(type(value), (type, FunctionType, BuiltinFunctionType, _CACHED_FUNCTION))


def has_plain_namespace(kind: type) -> bool:
    """Return whether reading an object's ``__dict__`` runs no code. That of a lazy proxy is a property."""
    descriptors = (vars(base)["__dict__"] for base in kind.__mro__ if "__dict__" in vars(base))
    return bool(kind.__dictoffset__) and type(next(descriptors, None)) is GetSetDescriptorType


def find_main_name(value: Any, namespace: Mapping[str, object]) -> str | None:
    """Return the qualified name of a function, class or named type, if that leads to it from the main module."""
    is_named = definitions.is_named_type(value)
    if not (is_named or is_definition(value)) or getattr(value, "__module__", None) != MAIN:
        return None
    first, *others = (value.__name__ if is_named else value.__qualname__).split(".")
    found = namespace.get(first)
    for name in others:
        found = getattr(found, name, None)
    return ".".join((first, *others)) if found is value else None


def are_instances_alike(value: Any) -> bool:
    """Return whether ``Pickler`` treats all instances of a value's class alike. It names definitions and singletons."""
    kind = type(value)
    if callable(value) or issubclass(kind, ModuleType) or definitions.is_named_type(value):
        return False
    if kind is ForwardRef or deferred.is_type_parameter(value) or str(kind.__module__).startswith("mpmath."):
        return False
    return all(type(one) is not kind for one in _list_singletons().values())


def _list_singletons() -> dict[str, object]:
    return {
        "os:environ": os.environ,
        "sys:stdout": sys.stdout,
        "sys:stderr": sys.stderr,
        "random:_inst": random._inst,
        "numpy.random.mtrand:_rand": getattr(sys.modules.get("numpy.random.mtrand"), "_rand", None),
        # The annotate function of a TypedDict holds one of these bases, which are not stored under their names.
        "typing:_TypedDict": getattr(sys.modules["typing"], "_TypedDict", None),
        "typing_extensions:_TypedDict": getattr(sys.modules.get("typing_extensions"), "_TypedDict", None),
    }


def _name_singleton(value: Any) -> str | None:
    """Return the name of an object of which each process must use its own."""
    for name, singleton in _list_singletons().items():
        if value is singleton:
            return name
    if type(value) is type and value.__module__.startswith(
        "swarm.apps.programs."
    ):  # a pool in a call is a standard one
        base = value.__bases__[-1]
        return f"{base.__module__}:{base.__qualname__}"
    return None


def _name_import(value: Any) -> str | None:
    """Return the name of an imported object that cloudpickle would refuse or copy."""
    kind = type(value)
    if kind is not ModuleType and issubclass(kind, ModuleType):
        name = value.__name__
        return f"{name}:" if sys.modules.get(name) is value else None
    # The functions and classes of mpmath are bound to its global context, which has the precision.
    if str((value if is_definition(value) else kind).__module__).startswith("mpmath."):
        return next((f"mpmath:{name}" for name, one in vars(sys.modules["mpmath"]).items() if one is value), None)
    return None


def _reduce_function(
    function: FunctionType, types: Mapping[str, object], holders: dict[int, list[CellType]]
) -> tuple[object, ...]:
    """Reduce a function. Each cell is sent as an empty list from ``holders``, so that closures still share it."""
    attributes = {name: getattr(function, name) for name in _FUNCTION_ATTRIBUTES} | vars(function)
    attributes.update(types)
    cells = {}
    for index, cell in enumerate(function.__closure__ or ()):
        with contextlib.suppress(ValueError):  # it is empty
            cells[index] = cell.cell_contents
    closure = [holders.setdefault(id(cell), []) for cell in function.__closure__ or ()]
    if deferred.CLASS_SCOPE in function.__code__.co_freevars:  # a class's whole dictionary has no pickle
        index = function.__code__.co_freevars.index(deferred.CLASS_SCOPE)
        cells[index] = deferred.select_used(function, cells[index])
        closure[index] = []
    return _make_function, (function.__code__, closure), (attributes, cells), None, None, _fill_function


@pin
def _make_function(code: CodeType, closure: list[list[CellType]]) -> FunctionType:
    for holder in closure:
        if not holder:
            holder.append(CellType())
    return FunctionType(code, vars(sys.modules[MAIN]), closure=tuple(holder[0] for holder in closure))


@pin
def _fill_function(function: Any, state: tuple[Mapping[str, object], Mapping[int, object]]) -> None:
    attributes, cells = state
    for name, value in attributes.items():
        setattr(function, name, value)
    for index, value in cells.items():
        function.__closure__[index].cell_contents = value


@pin
def _make_cached(function: FunctionType, parameters: Mapping[str, Any]) -> object:
    return functools.lru_cache(**parameters)(function)
