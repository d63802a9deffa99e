"""The rule for the files that a process has used during its earlier calls.

It may have cached them, so they count for all later calls. The exception is a call's *own input*, such as ``17.csv``
for the argument 17, which counts only for later calls that may name it too. A shared file could match an argument by
chance, as ``model_1.bin`` does, so two calls of the function must have filled the same pattern in different ways.

Any one argument could still match by chance, as the seed 1 does in ``v1/iris.csv``. A later call therefore needs to
repeat only one of them. Whenever it is unclear which inputs a call has used, they count for all calls from then on.
"""

from __future__ import annotations

import collections
import contextlib
import enum
import functools
import itertools
import os
import re
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping
from pathlib import PurePath
from types import (
    BuiltinFunctionType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    NoneType,
    SimpleNamespace,
)
from typing import Any, Final, Generic, NamedTuple, TypeVar

from swarm.content.recent_types import FROZEN_DICTS

_WORD: Final = re.compile(r"[^\W\d_]+|\d+")
#: It replaces the words of a path that come from the arguments.
_GAP: Final = "\0"
_ADJACENT_GAPS: Final = re.compile(r"\0(?:[\W_]*\0)+")
_MAX_VALUES: Final = 200
_MAX_TEXT_CHARS: Final = 4096
_MAX_INTEGER_BITS: Final = 256
#: Only a class that is written in C has this flag.
_IMMUTABLE: Final = 1 << 8
_COLLECTIONS: Final = (list, tuple, set, frozenset, range)
#: Beyond these numbers, files count for all later calls. The last two apply to each pattern.
_MAX_UNCONFIRMED: Final = 200
_MAX_PATTERNS: Final = 200
_MAX_OWN: Final = 100_000
_MAX_NAMED: Final = 100

_Item = TypeVar("_Item", bound=Hashable)
_Words = frozenset[str]


class Arguments(NamedTuple):
    """What a call's arguments say.

    Attributes:
        function: The name of its function.
        texts: Their strings, paths and numbers.
        is_partial: There are more, or some cannot be inspected, so they may name any file.
    """

    function: str
    texts: list[str]
    is_partial: bool


class _OpaqueValue(Exception):
    """A value is too large to search, or keeps its content where only its own methods can reach it."""


def read_arguments(function: Any, /, *arguments: Any) -> Arguments:
    """Search a call's arguments and whatever is bound to its function, with their members and attributes."""
    values = list(arguments)
    while type(function) in (functools.partial, MethodType):
        function, *bound = _list_members(function)
        values += bound
    if type(function) is not FunctionType or _is_local(function):
        values.append(function)
    texts = []
    is_partial = False
    for value in itertools.islice(values, _MAX_VALUES):
        try:
            if (text := _format_value(value)) is None:
                values += itertools.islice(_list_members(value), max(0, _MAX_VALUES + 1 - len(values)))
            else:
                texts.append(text)
        except _OpaqueValue:
            is_partial = True
    name = (function if type(function) is FunctionType else type(function)).__qualname__
    return Arguments(name, texts, is_partial or len(values) > _MAX_VALUES)


def _format_value(value: Any) -> str | None:
    """Return the text of a value that could be part of a path. This runs none of the program's own methods."""
    kind = type(value)
    if issubclass(kind, str) or kind is bytes:
        text = str.__str__(value) if issubclass(kind, str) else value
        if len(text) > _MAX_TEXT_CHARS:
            raise _OpaqueValue
        return os.fsdecode(text)
    if kind is int and value.bit_length() > _MAX_INTEGER_BITS:
        raise _OpaqueValue
    is_scalar = kind.__module__ == "numpy" and kind.__name__.startswith(("bool", "int", "uint", "float"))
    is_standard = kind.__module__ in ("datetime", "decimal", "uuid") or issubclass(kind, PurePath)
    return str(value) if kind in (bool, float, int, NoneType) or is_scalar or is_standard else None


def _list_members(value: Any) -> Iterable[Any]:
    kind = type(value)
    if kind is functools.partial:
        return value.func, value.args, value.keywords
    if kind is MethodType:
        return value.__func__, value.__self__
    if kind is BuiltinFunctionType:
        return value.__name__, value.__self__
    if kind is FunctionType and _is_local(value):
        return _iter_captured(value)
    if issubclass(kind, type | ModuleType | FunctionType):
        return [getattr(value, "__name__", None)]
    if issubclass(kind, enum.Enum):
        return value._name_, value._value_
    return itertools.chain(_list_items(value), _iter_attributes(value))


def _is_local(function: FunctionType) -> bool:
    """Return whether a function may be one of many with the same name, each with its own values."""
    return "<" in function.__code__.co_qualname


def _iter_captured(function: FunctionType) -> Iterator[Any]:
    yield from filter(None, (function.__defaults__, function.__kwdefaults__))
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):  # it is empty
            yield cell.cell_contents


def _list_items(value: Any) -> Iterable[Any]:
    kind: Any = type(value)
    for base in _COLLECTIONS:
        if issubclass(kind, base):
            return base.__iter__(value)
    if issubclass(kind, dict):
        return itertools.chain.from_iterable(dict.items(value))
    if kind in FROZEN_DICTS:
        return itertools.chain.from_iterable(value.items())
    is_compiled = kind.__new__ is not object.__new__ or any(base.__flags__ & _IMMUTABLE for base in kind.__mro__[:-1])
    if kind is SimpleNamespace or not is_compiled:  # it has nothing but attributes
        return ()
    raise _OpaqueValue


def _iter_attributes(value: Any) -> Iterator[Any]:
    kind = type(value)
    if kind.__dictoffset__:
        with contextlib.suppress(AttributeError):
            yield from list(object.__getattribute__(value, "__dict__").values())
    for members in map(vars, kind.__mro__):
        for member in members.values() if "__slots__" in members else ():
            if type(member) is MemberDescriptorType:
                with contextlib.suppress(AttributeError):  # it has not been set
                    yield member.__get__(value)


class _Pattern(NamedTuple):
    """A path with gaps, and the name of the function whose calls fill them."""

    function: str
    path: str


class _Filling(NamedTuple):
    """The words of a path that a call's arguments have: all of them, and those of each argument."""

    words: _Words
    parts: frozenset[_Words]


class _Family(Generic[_Item]):
    """The own inputs that have one pattern."""

    def __init__(self) -> None:
        #: The words that all inputs have had, such as those of their directory. These do not single out any.
        self._constant: _Words | None = None
        self._words: Final[dict[_Item, _Words]] = {}
        self._by_word: Final[dict[str, set[_Item]]] = collections.defaultdict(set)
        self._by_part: Final[dict[_Words, set[_Item]]] = {}
        #: Each part is listed under one of its words.
        self._parts: Final[dict[str, list[_Words]]] = collections.defaultdict(list)
        #: The inputs that have only constant words, as ``data/5.h5`` has among its neighbours. Any of those names them.
        self._plain: Final[set[_Item]] = set()

    def __len__(self) -> int:
        return len(self._words)

    def add(self, item: _Item, filling: _Filling) -> None:
        constant = filling.words if self._constant is None else self._constant & filling.words
        if constant != self._constant:
            self._plain.clear()
        self._constant = constant
        if filling.words == constant:
            self._plain.add(item)
        self._words[item] = filling.words | self._words.get(item, frozenset())
        for word in filling.words:
            self._by_word[word].add(item)
        for part in filling.parts:
            if part not in self._by_part:
                self._parts[min(part, key=lambda word: len(self._parts[word]))].append(part)
            self._by_part.setdefault(part, set()).add(item)

    def find_named(self, values: Collection[_Words], words: _Words) -> set[_Item]:
        """Return the inputs that a call may name, given the words of each of its arguments and those of all.

        Either it has all that one earlier argument has contributed to a path, or one of its arguments is part of that.
        """
        constant = self._constant or frozenset()
        named = set(self._plain) if constant & words else set()
        for part in itertools.chain.from_iterable(self._parts.get(word, ()) for word in words):
            if part <= words and not part <= constant:
                named |= self._by_part[part]
        for value in values:
            known = {word for word in value if word in self._by_word}  # the call may drop others, such as a suffix
            if not known <= constant:
                candidates = min((self._by_word[word] for word in known), key=len)
                named.update(item for item in candidates if known <= self._words[item])
        return named

    def take_all(self) -> list[_Item]:
        items = list(self._words)
        for index in (self._words, self._by_word, self._by_part, self._parts, self._plain):
            index.clear()
        return items


class Inputs(Generic[_Item]):
    """The uses of files by one process's calls, apart from those that count for all later ones."""

    def __init__(self) -> None:
        #: The items of the patterns that have only been filled in the way of their first call.
        self._unconfirmed: Final[dict[_Pattern, dict[_Item, _Filling]]] = {}
        self._families: Final[dict[_Pattern, _Family[_Item]]] = {}

    def add_call(self, arguments: Arguments, paths: Mapping[_Item, str]) -> tuple[set[_Item], set[_Item]]:
        """Return the items that count for a call, and separately those that count for all calls from now on.

        Args:
            arguments: Those of the call.
            paths: The path of each item that the call has used. It should be relative to the working directory.
        """
        if arguments.is_partial:
            return set(), self._take_all().union(paths)
        values = set(map(_split, arguments.texts)) if paths or self._families else set()
        words = frozenset().union(*values)
        found: dict[_Pattern, dict[_Item, _Filling]] = collections.defaultdict(dict)
        own = {}
        for item, path in paths.items():
            pattern, filled = _find_pattern(path, words)
            if filled:
                parts = frozenset(filter(None, map(filled.intersection, values)))
                found[_Pattern(arguments.function, pattern)][item] = _Filling(filled, parts)
                own[item] = path
        lasting = paths.keys() - own.keys()
        for key, items in found.items():
            self._add_pattern(key, items)
        while sum(map(len, self._unconfirmed.values())) > _MAX_UNCONFIRMED:
            lasting.update(self._unconfirmed.pop(next(iter(self._unconfirmed))))
        counting = set(paths).union(*self._unconfirmed.values())
        for key, family in self._families.items():
            named = family.find_named(values, words)
            counting |= named
            # A call that seems to do without such an input may have derived its name, as in shard_{number % 4}.
            is_missing = not named and key.function == arguments.function and not _has_similar(own.values(), key)
            if is_missing or len(named - own.keys()) > _MAX_NAMED or len(family) > _MAX_OWN:
                lasting.update(family.take_all())
        return counting - lasting, lasting

    def _add_pattern(self, pattern: _Pattern, items: dict[_Item, _Filling]) -> None:
        if pattern not in self._families:
            first = self._unconfirmed.setdefault(pattern, items)
            is_repeated = {one.words for one in items.values()} <= {one.words for one in first.values()}
            if is_repeated or len(self._families) >= _MAX_PATTERNS:
                first.update(items)
                return
            self._families[pattern] = _Family()
            self._add_pattern(pattern, self._unconfirmed.pop(pattern))
        for item, filling in items.items():
            self._families[pattern].add(item, filling)

    def _take_all(self) -> set[_Item]:
        items = set().union(*self._unconfirmed.values(), *(family.take_all() for family in self._families.values()))
        self._unconfirmed.clear()
        return items


def _has_similar(paths: Iterable[str], pattern: _Pattern) -> bool:
    """Return whether a path begins like a pattern. Its own pattern may have further gaps by chance, as in ``5.h5``."""
    start = pattern.path.partition(_GAP)[0]
    return any(path.startswith(start) for path in paths)


def _split(text: str) -> _Words:
    return frozenset(map(_normalize, _WORD.findall(text)))


def _normalize(word: str) -> str:
    return word.lstrip("0") or "0"


def _find_pattern(path: str, words: _Words) -> tuple[str, _Words]:
    """Return a path with gaps for some words, and those words. Whatever is below the last gap is left out."""
    filling = set()

    def replace(match: re.Match[str]) -> str:
        if (word := _normalize(match[0])) not in words:
            return match[0]
        filling.add(word)
        return _GAP

    start, _, end = _ADJACENT_GAPS.sub(_GAP, _WORD.sub(replace, path)).rpartition(_GAP)
    return start + _GAP + "".join(end.partition("/")[:2]), frozenset(filling)
