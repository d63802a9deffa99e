"""The conversion of a drop-in's results to values that ``Codec`` supports, and back.

A plain value is sent as it is. Any other becomes ``{"$pickle": BYTES}`` or ``{"$objects": STEPS}``. A step is
``[ACTION, MARKS, *ITEMS]``, and produces one value. ``MARKS`` has a character for each item: ``@`` if the item is the
index of an earlier step, and ``=`` if it is a value. To allow cycles, one step creates an object, and
another fills it.
"""

from __future__ import annotations

import copy
import enum
import functools
import reprlib
import sys
import time
from argparse import Namespace
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Generator, Iterable, Sequence
from itertools import chain
from types import SimpleNamespace
from typing import Any, Final

from swarm.apps.functions.exceptions import create_exception, find_class, list_arguments
from swarm.apps.programs.encoding import result_classes as classes
from swarm.apps.programs.encoding.lazy_imports import resolve_lazy_imports
from swarm.apps.programs.encoding.result_conversions import Conversion, find_conversion
from swarm.content.call_values import MAX_DEPTH, MAX_VALUE_BYTES, Rejection, TooLarge, name_type
from swarm.content.dropin_format import ERROR, OBJECTS, PICKLE
from swarm.content.ordered_sets import OrderedCopy
from swarm.content.recent_types import FROZEN_DICTS, INTERPOLATIONS, TEMPLATES
from swarm.content.scalars import SCALAR_TYPES
from swarm.content.serialization import instances, registry
from swarm.content.serialization.decoder import translate_errors
from swarm.content.serialization.encoder import Encoder
from swarm.content.serialization.files import File
from swarm.content.serialization.layout import RESULT_TAG
from swarm.content.signed_pickles import is_signed_pickle, sign_pickle
from swarm.errors import MalformedInput, UnsupportedValue

_ATOMS: Final = SCALAR_TYPES | {bytes, complex}
_BUILT_IN_CONTAINERS: Final = frozenset({list, tuple, set, frozenset, dict, *FROZEN_DICTS})
_CONTAINERS: Final = _BUILT_IN_CONTAINERS.union(
    (OrderedDict, Counter, defaultdict, deque, SimpleNamespace, Namespace), TEMPLATES, INTERPOLATIONS
)
#: ``Codec`` counts some containers as two levels, and the wrapper adds its own.
_MAX_PLAIN_DEPTH: Final = MAX_DEPTH // 3
#: More than pickle allows.
_MAX_OBJECT_DEPTH: Final = 50_000
#: Hashing a tuple recurses without a limit, and visits a shared item each time that it occurs.
_MAX_TUPLE_DEPTH: Final = 1000
_MAX_TUPLE_BYTES: Final = 10 * MAX_VALUE_BYTES
#: A conversion may copy its parts, and many conversions may share one part.
_MAX_CONVERTED_BYTES: Final = 10 * MAX_VALUE_BYTES
#: Keys that are chosen to collide take quadratic time to insert. Ordinary keys need far less processor time than this.
_HASHING_BASE_S: Final = 5.0
_HASHING_S_PER_KEY: Final = 2e-4

#: Yields each part of a value with its position, receives the index of the part's step, and returns that of its own.
_Walk = Generator[tuple[Any, Callable[[], str]], int, int]


def pack_result(
    value: object, own_modules: Collection[str], *, may_pickle: bool, dumps: Callable[[object], bytes], key: str = ""
) -> object:
    """Convert a result on the worker. With a key, it may be a signed pickle.

    Raises:
        UnsupportedValue: The result needs pickle, which is not allowed. The errors of ``dumps`` pass through.
    """
    if type(value) in _ATOMS or (not _is_envelope(value) and _is_plain(value)):
        return value
    if may_pickle:
        return {PICKLE: dumps(value)}
    if key:
        return {PICKLE: sign_pickle(dumps(value), key)}
    try:
        return {OBJECTS: _Packer(own_modules).pack(value)}
    except Rejection as rejection:
        error = rejection.to_error("the result")
        raise UnsupportedValue(f"{error}; {rejection.hint}") from None  # a program may print only the message


def unpack_result(
    packed: Any,
    own_modules: Collection[str],
    *,
    may_pickle: bool,
    loads: Callable[[bytes], object],
    keys: Collection[str] = (),
    lazy_imports: Collection[str] = (),
) -> object:
    """Rebuild a result on the caller. A pickle needs ``may_pickle``, or a signature with one of the keys.

    The targets of the lazy imports that calls use count as imported, and are loaded if the result needs them.

    Raises:
        MalformedInput: The result is invalid, or has a class that is not allowed or not imported.
    """
    if not _is_envelope(packed):
        return packed
    with translate_errors():
        if OBJECTS in packed:
            return _Unpacker(own_modules, lazy_imports).unpack(packed[OBJECTS])
        if not may_pickle and not is_signed_pickle(packed[PICKLE], keys):
            raise MalformedInput("the worker sent a pickled result, which this job does not accept")
        return loads(packed[PICKLE])


def find_pickle(packed: Any) -> bytes | None:
    if _is_envelope(packed) and type(data := packed.get(PICKLE)) is bytes:
        return data
    return None


def _is_envelope(value: object) -> bool:
    return type(value) is dict and len(value) == 1 and (PICKLE in value or OBJECTS in value or ERROR in value)


def _is_atom(kind: type) -> bool:
    """Return whether all values of a type are immutable and supported."""
    if kind.__module__ == "numpy" and classes.NUMERIC_CLASSES.fullmatch(kind.__name__):
        return registry.find_by_type(kind) is not None
    return kind in _ATOMS


def _is_array(value: object) -> bool:
    return name_type(type(value)) == "numpy.ndarray"


def _list_children(value: Any) -> Iterable[Any]:
    kind = type(value)
    if kind not in _CONTAINERS and not issubclass(kind, OrderedCopy):
        return value.flat if _is_array(value) and value.dtype.kind == "O" else ()
    if issubclass(kind, (dict, *FROZEN_DICTS)):
        return chain(value, value.values())
    if kind in INTERPOLATIONS:
        return [value.value]
    return vars(value).values() if kind in (SimpleNamespace, Namespace) else value  # type: ignore[no-any-return]


def _is_flat(value: object) -> bool:
    return all(map(_is_atom, set(map(type, _list_children(value)))))


def _is_plain(value: object) -> bool:
    """Return whether ``Codec`` alone would deliver a value unchanged."""
    level = [value]
    seen: set[int] = set()
    for _ in range(_MAX_PLAIN_DEPTH):
        kinds = {kind for kind in set(map(type, level)) if not _is_atom(kind)}
        if not kinds:
            return True
        parents = []
        for item in level:
            if type(item) not in kinds:
                continue
            if id(item) not in seen:
                seen.add(id(item))
                parents.append(item)
            elif type(item).__hash__ is None or not _is_flat(item):  # copies of a mutable value would diverge
                return False
        if not _are_supported([item for item in parents if type(item) not in _BUILT_IN_CONTAINERS]):
            return False
        level = list(chain.from_iterable(map(_list_children, parents)))
    return False


def _are_supported(values: list[Any]) -> bool:
    for value in values:
        if (_is_array(value) and value.flags.fnc) or (type(value) in (OrderedDict, Counter) and vars(value)):
            return False
    try:
        _check_encoding(values)
    except Rejection:
        return False
    return True


def _check_encoding(values: list[Any]) -> None:
    """Raise ``Rejection`` if ``Codec`` would. Numeric arrays, which may be large, need no trial."""
    doubtful = [one for one in values if not (_is_array(one) and _is_atom(one.dtype.type) and not one.dtype.metadata)]
    if doubtful:
        Encoder({}, keeps_tuples=True, is_result=True, sorts_sets=False).encode(RESULT_TAG, doubtful, lambda *_: None)


def _split_contents(value: Any, base: Any) -> tuple[Sequence[Any], list[Any]]:
    """Return the values that an instance is created from, and the items that it is filled with."""
    if base is BaseException:
        return list_arguments(value), []
    if base in (str, bytes, int, float):
        return base.__getnewargs__(value), []
    if base in (tuple, frozenset):
        return list(base.__iter__(value)), []
    if base in FROZEN_DICTS:
        return list(chain.from_iterable(base.items(value))), []
    if issubclass(base, dict):
        arguments: list[Any] = [defaultdict(value.default_factory)] if base is defaultdict else []
        return arguments, list(chain.from_iterable(base.items(value)))
    if base in (list, set, deque):
        return [value.maxlen] if base is deque else [], list(base.__iter__(value))
    return [], []


class _Packer:
    def __init__(self, own_modules: Collection[str]) -> None:
        self._own_modules = own_modules
        self._steps: list[list[Any]] = []
        #: The step of each value, by ID. Keeping the value prevents the reuse of its ID.
        self._known: dict[int, tuple[int, object]] = {}
        self._classes: dict[type, int] = {}
        self._converting: set[int] = set()
        self._plain_sets: dict[int, tuple[object, object]] = {}

    def pack(self, value: object) -> list[list[Any]]:
        """Return the steps of a value, the last of which produces it."""
        stack: list[tuple[_Walk, Callable[[], str]]] = [(self._walk_step("value", [value]), str)]
        index: Any = None
        while stack:
            try:
                part, locate = stack[-1][0].send(index)
            except StopIteration as stop:
                index = stop.value
                stack.pop()
                continue
            except Rejection as rejection:
                rejection.steps += filter(None, (locate() for _, locate in reversed(stack)))
                if not isinstance(rejection, TooLarge):
                    rejection.hint = classes.TRUST_HINT
                raise
            if len(stack) > _MAX_OBJECT_DEPTH:
                raise Rejection(f"is nested more than {_MAX_OBJECT_DEPTH:,} levels deep", "return a flatter value")
            stack.append((self._walk(part), locate))
            index = None
        return self._steps

    def _add(self, action: str, marks: str, *items: object) -> int:
        self._steps.append([action, marks, *items])
        return len(self._steps) - 1

    def _walk_step(self, action: str, parts: Sequence[Any], locate: Callable[[int], str] = lambda _: "") -> _Walk:
        items = list(parts)
        marks = ["="] * len(items)
        for position, part in enumerate(parts):
            if not _is_atom(type(part)):
                items[position] = yield part, functools.partial(locate, position)
                marks[position] = "@"
        return self._add(action, "".join(marks), *items)

    def _walk(self, value: Any) -> _Walk:
        if issubclass(type(value), OrderedCopy):  # each reference must lead to the same plain set
            if id(value) not in self._plain_sets:
                self._plain_sets[id(value)] = copy.copy(value), value
            value, _ = self._plain_sets[id(value)]
        if id(value) not in self._known:
            index = yield from self._walk_new(value)
            self._known.setdefault(id(value), (index, value))
        return self._known[id(value)][0]

    def _walk_new(self, value: Any) -> _Walk:
        kind: type = type(value)
        if _is_array(value):
            return (yield from self._walk_array(value))
        if kind in _BUILT_IN_CONTAINERS and _is_flat(value):
            return self._add("value", "=", value)
        conversion = find_conversion(kind)
        if _is_leaf(value):
            try:
                _check_encoding([value])
            except Rejection as rejection:
                if isinstance(rejection, TooLarge) or conversion is None:
                    raise
            else:
                return self._add("value", "=", value)
        if kind is type and classes.NUMERIC_CLASSES.fullmatch(name_type(value)):
            return self._add("type", "==", value.__module__, value.__qualname__)
        if "numpy" in sys.modules and isinstance(value, sys.modules["numpy"].dtype):
            array = sys.modules["numpy"].empty(0, value)
            if array.dtype == value:
                return (yield from self._walk_step("dtype", [array]))
        if conversion is not None:
            return (yield from self._walk_converted(value, conversion))
        if isinstance(value, enum.Enum):
            return self._add("member", "==", self._add_class(kind), instances.get_member_key(value))
        return (yield from self._walk_instance(value))

    def _walk_converted(self, value: Any, conversion: Conversion) -> _Walk:
        kind = type(value)
        if conversion.is_for_subclasses:
            self._add_class(kind)
        if id(value) in self._converting:
            raise classes.reject_class(kind, "it contains itself")
        self._converting.add(id(value))
        try:
            parts = [kind.__module__, kind.__qualname__, *conversion.split(value)]
        except Rejection:
            raise
        except Exception as exc:  # noqa: BLE001 -- another version of the library may raise anything
            raise classes.reject_class(kind, f"{exc!s:.200}") from None
        return (yield from self._walk_step(conversion.action, parts))

    def _walk_array(self, array: Any) -> _Walk:
        if array.flags.fnc:  # the order in memory affects rounding
            return (yield from self._walk_step("transpose", [array.T], lambda _: ".T"))
        if not _is_flat(array):
            parts = [sys.modules["numpy"].empty(array.shape, object), *array.flat]
            return (yield from self._walk_step("array", parts, lambda position: f".flat[{position - 1}]"))
        _check_encoding([array])
        return self._add("value", "=", array)

    def _walk_instance(self, value: Any) -> _Walk:
        kind = self._add_class(type(value))
        arguments, items = _split_contents(value, classes.find_base(type(value)))

        def locate_argument(position: int) -> str:
            if isinstance(value, BaseException):
                return f".args[{position - 1}]"
            return f"[{position - 1}]" if isinstance(value, tuple) else ""

        index = yield from self._walk_step("create", [kind, *arguments], locate_argument)
        if id(value) in self._known:  # a cycle through its arguments has created it already
            return index
        self._known[id(value)] = (index, value)
        parts = [*items, *chain.from_iterable(classes.read_state(value).items())]

        def locate_part(position: int) -> str:
            if position >= len(items):
                return f".{parts[position - 1]}"
            if isinstance(value, dict):
                return f"[{reprlib.repr(parts[position - 1])}]" if position % 2 else ".keys()"
            return f"[{position}]"

        if parts:
            yield from self._walk_step("fill", [index, len(items), *parts], lambda position: locate_part(position - 2))
        return index

    def _add_class(self, kind: type) -> int:
        if kind not in self._classes:
            classes.check_class(kind, self._own_modules)
            if find_class(sys.modules.get(kind.__module__), kind.__qualname__) is not kind:
                raise classes.reject_class(kind, "its module does not have it under that name")
            self._classes[kind] = self._add("class", "==", kind.__module__, kind.__qualname__)
        return self._classes[kind]


def _is_leaf(value: object) -> bool:
    """Return whether a value is left to ``Codec`` as a whole. An empty ``defaultdict`` carries a factory."""
    kind = type(value)
    if kind in _CONTAINERS:
        return kind is defaultdict and not value
    return isinstance(value, File) or registry.find_by_type(kind) is not None


def _find_imported_class(module: str, name: str) -> type:
    kind = find_class(sys.modules.get(module), name)
    if kind is None or (kind.__module__, kind.__qualname__) != (module, name):
        raise MalformedInput(
            f"the result has the class {module + '.' + name!r:.200}, which this program has not imported",
            hint=f"import it before the call, {classes.TRUST_HINT}",
        )
    return kind


class _Unpacker:
    """A reader of untrusted steps. Use it within ``translate_errors``."""

    def __init__(self, own_modules: Collection[str], lazy_imports: Collection[str]) -> None:
        self._own_modules = own_modules
        self._lazy_imports = lazy_imports
        self._values: dict[int, Any] = {}
        #: Classes are callable, so they are kept apart from the values.
        self._classes: dict[int, type] = {}
        self._unfilled: dict[int, Any] = {}
        #: The depth and the expanded size of each tuple and ``frozendict``, by ID.
        self._tuples: dict[int, tuple[int, int]] = {}
        self._hashing_left_s = _HASHING_BASE_S
        self._converted_bytes = 0

    def unpack(self, steps: object) -> object:
        if type(steps) is not list or set(map(type, steps)) != {list}:
            raise ValueError("expected a list of steps")
        for index, (action, marks, *items) in enumerate(steps):
            if type(action) is not str or type(marks) is not str:
                raise ValueError("a step is invalid")
            parts = [self._values[item] if mark == "@" else item for mark, item in zip(marks, items, strict=True)]
            self._load_module(action, parts)
            self._values[index] = self._run(index, action, parts)
        return self._values[len(steps) - 1]

    def _load_module(self, action: str, parts: list[Any]) -> None:
        match action, parts:
            case "convert", [str("builtins"), str("sentinel"), str(module), _]:
                resolve_lazy_imports(self._lazy_imports, module)
            case "class" | "type" | "convert" | "sparse", [str(module), *_]:
                resolve_lazy_imports(self._lazy_imports, module)

    def _run(self, index: int, action: str, parts: list[Any]) -> object:
        match action, parts:
            case "value", [value]:
                return value
            case "class", [str(module), str(name)]:
                self._classes[index] = _find_imported_class(module, name)
                classes.check_class(self._classes[index], self._own_modules)
                return None
            case "member", [int(kind), str() | int() as key] if issubclass(self._classes[kind], enum.Enum):
                return instances.build_instance(self._classes[kind], key)
            case "create", [int(kind), *arguments] if not issubclass(self._classes[kind], enum.Enum):
                self._unfilled[index] = self._create(self._classes[kind], arguments)
                return self._unfilled[index]
            case "fill", [int(target), int(count), *items]:
                self._fill(self._unfilled.pop(target), items[:count], items[count:])
                return None
            case "convert" | "sparse", [str(module), str(name), *rest]:
                return self._convert(_find_imported_class(module, name), rest)
        return _build_numeric(action, parts)

    def _convert(self, kind: type, parts: list[Any]) -> object:
        conversion = find_conversion(kind)
        if conversion is None:
            raise classes.reject_class(kind)
        if conversion.is_for_subclasses:
            classes.check_class(kind, self._own_modules)
        self._converted_bytes += sum(map(_weigh, parts))
        if self._converted_bytes > _MAX_CONVERTED_BYTES:
            raise ValueError("its parts are shared too often")
        value = conversion.build(kind, *parts)
        if type(value) is not kind:
            raise ValueError("an object has the parts of another class")
        return value

    def _create(self, kind: type, arguments: list[Any]) -> object:
        base = classes.find_base(kind)
        if base is BaseException:
            return create_exception(kind, tuple(arguments))
        if base is tuple:
            instance: Any = base.__new__(kind, arguments)
            self._measure(instance)
            return instance
        if base is frozenset:
            members: set[object] = set()
            self._insert(set.add, members, arguments)
            return base.__new__(kind, members)
        if base in FROZEN_DICTS:
            entries: dict[object, object] = {}
            self._insert(dict.__setitem__, entries, arguments[::2], arguments[1::2])
            instance = base.__new__(kind, entries)
            self._measure(instance)
            return instance
        types = list(map(type, arguments))
        if base in (str, bytes, int, float) and types == [base]:
            return base.__new__(kind, *arguments)
        instance = base.__new__(kind)
        if base is defaultdict and types == [base]:
            base.__init__(instance, arguments[0].default_factory)
        elif base is deque:
            base.__init__(instance, (), *arguments)
        elif arguments:
            raise ValueError("an object has invalid arguments")
        return instance

    def _fill(self, instance: object, items: list[Any], attributes: list[Any]) -> None:
        base = classes.find_base(type(instance))
        if issubclass(base, dict):
            self._insert(base.__setitem__, instance, items[::2], items[1::2])
        elif base is set:
            self._insert(set.add, instance, items)
        elif items:
            base.extend(instance, items)
        if not set(map(type, attributes[::2])) <= {str}:
            raise ValueError("an attribute has an invalid name")
        classes.write_state(instance, dict(zip(attributes[::2], attributes[1::2], strict=True)))

    def _insert(self, insert: Callable[..., None], collection: object, *columns: list[Any]) -> None:
        deadline = time.thread_time() + self._hashing_left_s
        for entry in zip(*columns, strict=True):
            insert(collection, *entry)
            deadline += _HASHING_S_PER_KEY
            self._hashing_left_s = deadline - time.thread_time()
            if self._hashing_left_s < 0:
                raise ValueError("its keys take too long to hash")

    def _measure(self, value: object) -> tuple[int, int]:
        if not isinstance(value, (tuple, *FROZEN_DICTS)):
            return 0, 8 + (int.bit_length(value) // 8 if isinstance(value, int) else 0)
        if id(value) not in self._tuples:
            items, _ = _split_contents(value, classes.find_base(type(value)))
            depths, sizes = zip((0, 8), *map(self._measure, items), strict=True)
            if max(depths) >= _MAX_TUPLE_DEPTH or sum(sizes) > _MAX_TUPLE_BYTES:
                raise ValueError("a tuple is too deep or too large")
            self._tuples[id(value)] = (max(depths) + 1, sum(sizes))
        return self._tuples[id(value)]


def _weigh(part: Any) -> int:
    """Return the size of a value without its items. No code of a class that the worker has chosen may run."""
    if type(part) in _ATOMS or type(part) in _BUILT_IN_CONTAINERS:
        return 0 if part is None else sys.getsizeof(part)
    return int(part.nbytes) if registry.find_by_type(type(part)) and hasattr(type(part), "nbytes") else 0


def _build_numeric(action: str, parts: list[Any]) -> object:
    match action, parts:
        case "type", [str(module), str(name)]:
            kind = _find_imported_class(module, name)
            if classes.NUMERIC_CLASSES.fullmatch(name_type(kind)):
                return kind
        case "dtype", [array] if _is_array(array):
            return array.dtype
        case "transpose", [array] if _is_array(array):
            return array.T
        case "array", [array, *items] if _is_array(array):
            return sys.modules["numpy"].fromiter(items, object, len(items)).reshape(array.shape)
    raise ValueError("a step is invalid")
