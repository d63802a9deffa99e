"""The rule for the files that a process has used during its earlier calls.

It may have cached them, so they count for all later calls. The exception is a call's *own input*, such as ``17.csv``
for the argument 17, which counts only for later calls that name it too. A shared file could match an argument by
chance, as ``model_1.bin`` does, so two calls of the function must have filled the same pattern in different ways.
"""

from __future__ import annotations

import collections
import functools
import itertools
import os
import re
from collections.abc import Hashable, Iterable, Mapping
from pathlib import PurePath
from types import FunctionType, ModuleType
from typing import Any, Final, Generic, NamedTuple, TypeVar

__all__: list[str] = []

_WORD: Final = re.compile(r"[^\W\d_]+|\d+")
#: It replaces the words of a path that come from the arguments.
_GAP: Final = "\0"
_ADJACENT_GAPS: Final = re.compile(r"\0(?:[\W_]*\0)+")
_MAX_VALUES: Final = 200
_MAX_TEXT_CHARS: Final = 4096
_MAX_INTEGER_BITS: Final = 256
#: Beyond these numbers, further files count for all later calls.
_MAX_UNCONFIRMED: Final = 200
_MAX_OWN: Final = 100_000

_Item = TypeVar("_Item", bound=Hashable)
#: A function's name, and a path with gaps.
_Pattern = tuple[str, str]
_Words = frozenset[str]


class Arguments(NamedTuple):
    """What a call's arguments say.

    Attributes:
        function: The name of its function.
        texts: Their strings, paths and numbers.
        is_partial: There are more, so they may name any file.
    """

    function: str
    texts: list[str]
    is_partial: bool


def read_arguments(function: Any, /, *arguments: Any) -> Arguments:
    """Search a call's arguments, their containers and their attributes."""
    values = list(arguments)
    while type(function) is functools.partial:
        values += (*function.args, *function.keywords.values())
        function = function.func
    texts = []
    for value in itertools.islice(values, _MAX_VALUES):
        if (text := _format_value(value)) is None:
            values += itertools.islice(_list_members(value), max(0, _MAX_VALUES + 1 - len(values)))
        elif len(text) <= _MAX_TEXT_CHARS:
            texts.append(text)
    name = (function if type(function) is FunctionType else type(function)).__qualname__
    return Arguments(name, texts, is_partial=len(values) > _MAX_VALUES)


def _format_value(value: Any) -> str | None:
    """Return the text of a value that could be part of a path. This runs none of the program's own methods."""
    kind = type(value)
    if issubclass(kind, str):
        return str.__str__(value)
    if kind is bytes:
        return os.fsdecode(value) if len(value) <= _MAX_TEXT_CHARS else ""
    if kind is int:
        return str(value) if value.bit_length() <= _MAX_INTEGER_BITS else ""
    is_scalar = kind.__module__ == "numpy" and kind.__name__.startswith(("int", "uint", "float"))
    is_standard = kind.__module__ in ("datetime", "uuid") or issubclass(kind, PurePath)
    return str(value) if kind is float or is_scalar or is_standard else None


def _list_members(value: Any) -> Iterable[Any]:
    kind = type(value)
    for base in (list, tuple, set, frozenset):
        if issubclass(kind, base):
            return base.__iter__(value)
    if issubclass(kind, dict):
        return dict.values(value)
    if issubclass(kind, type | ModuleType) or not kind.__dictoffset__:
        return ()
    try:
        return list(object.__getattribute__(value, "__dict__").values())
    except AttributeError:
        return ()


class Inputs(Generic[_Item]):
    """The uses of files by one process's calls, apart from those that count for all later ones."""

    def __init__(self) -> None:
        #: The words with which the first call has filled each pattern that is not confirmed, by the items.
        self._unconfirmed: Final[dict[_Pattern, dict[_Item, _Words]]] = {}
        self._confirmed: Final[set[_Pattern]] = set()
        #: The own inputs by their words, and those by one of their words.
        self._own: Final[dict[_Words, set[_Item]]] = {}
        self._by_word: Final[dict[str, list[_Words]]] = collections.defaultdict(list)

    def add_call(self, arguments: Arguments, paths: Mapping[_Item, str]) -> tuple[set[_Item], set[_Item]]:
        """Return the items that count for a call, and separately those that count for all calls from now on.

        Args:
            arguments: Those of the call.
            paths: The path of each item that the call has used. It should be relative to the working directory.
        """
        words: _Words = frozenset()
        if paths or self._own:
            words = frozenset(map(_normalize, _WORD.findall(" ".join(arguments.texts))))
        lasting = set()
        found: dict[_Pattern, dict[_Item, _Words]] = collections.defaultdict(dict)
        for item, path in paths.items():
            pattern, filling = _find_pattern(path, words)
            if filling and len(self._own) < _MAX_OWN:
                found[arguments.function, pattern][item] = filling
            else:
                lasting.add(item)
        for key, items in found.items():
            self._add_pattern(key, items)
        while sum(map(len, self._unconfirmed.values())) > _MAX_UNCONFIRMED:
            lasting.update(self._unconfirmed.pop(next(iter(self._unconfirmed))))
        counting = set(paths).union(*self._unconfirmed.values(), *self._list_named(words, arguments.is_partial))
        return counting - lasting, lasting

    def _add_pattern(self, pattern: _Pattern, items: dict[_Item, _Words]) -> None:
        if pattern not in self._confirmed:
            first = self._unconfirmed.setdefault(pattern, items)
            if set(items.values()) <= set(first.values()):
                first.update(items)
                return
            self._confirmed.add(pattern)
            items = self._unconfirmed.pop(pattern) | items
        for item, filling in items.items():
            if filling not in self._own:
                rarest = min(filling, key=lambda word: len(self._by_word[word]))
                self._by_word[rarest].append(filling)
            self._own.setdefault(filling, set()).add(item)

    def _list_named(self, words: _Words, is_partial: bool) -> Iterable[set[_Item]]:
        if is_partial:
            return self._own.values()
        return [self._own[filling] for word in words for filling in self._by_word.get(word, ()) if filling <= words]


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
