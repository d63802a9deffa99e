"""The JSON encoding of a function's arguments and results.

JSON values stand for themselves. Any other value is an object with a single key that starts with ``$``::

    {"$bytes": "aGk="}                  bytes, in base64
    {"$int": "18446744073709551616"}    an integer beyond 64 bits, in hexadecimal if it is very long
    {"$file": {"cid": …, "size_bytes": …, "name": …}}
    {"$dict": {"$int": 1}}              a dictionary that would be mistaken for one of these

Decoding runs no code from the sender. A value that would not arrive unchanged is rejected.
"""

from __future__ import annotations

import math
import operator
import os
import re
import reprlib
import sys
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Collection, Iterable, Iterator, MappingView
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
from msgspec import Meta

from swarm.content.scalars import MAX_VALUE_BYTES as MAX_VALUE_BYTES  # noqa: PLC0414
from swarm.content.scalars import SCALAR_TYPES
from swarm.errors import MalformedInput, UnsupportedValue
from swarm.system.text.sizes import format_bytes
from swarm.wire import CidText, Count

if TYPE_CHECKING:
    from swarm.content.manifest import ContentRef

#: With a ``$dict`` at every level, this stays within orjson's limit of 254.
MAX_DEPTH: Final = 100
#: Python may refuse to convert an integer of more than 640 decimal digits.
_MAX_DECIMAL_BITS: Final = 2_000
#: A shorter container is converted faster one item at a time.
_MIN_BULK_ITEMS: Final = 8
#: A list whose integers have at most 53 bits, and so are certain to stand for themselves.
_SMALL_SCALARS: Final = list[Annotated[int, Meta(gt=-(2**53), lt=2**53)] | float | str | bool | None]
_SIZE_HINT: Final = "split the work into smaller calls, pass an input with pool.put(path), or return swarm.File(path)"
_TAGS: Final = frozenset({"$bytes", "$int", "$file", "$dict"})
_SUPPORTED: Final = "use None, bool, int, float, str, bytes, list, tuple or dict"
_BASE_TYPES: Final = (dict, list, tuple, set, frozenset, str, bytes, int, float)
#: The NumPy types whose values Python's own types hold exactly.
_PLAIN_DTYPES: Final = "?bhilqBHILQefdSU"
_HINTS: Final = {
    "bytearray": "convert it with bytes()",
    "array.array": "convert it with .tolist()",
    "numpy.ma.MaskedArray": "send its .data and .mask, and rebuild it with numpy.ma.array(data, mask=mask)",
    **dict.fromkeys(["numpy.matrix", "numpy.memmap", "numpy.rec.recarray"], "convert it with numpy.asarray()"),
    **dict.fromkeys(
        ["mappingproxy", "collections.Counter", "collections.OrderedDict", "collections.defaultdict"],
        "convert it with dict()",
    ),
}

#: Every call repeats the checksums of a directory's hidden files, so this replaces more than ``_MAX_HIDDEN`` of them.
ANY_HIDDEN: Final = -1
#: The same for the directories that lack such files.
ANY_DIRECTORY: Final = -2
_MAX_HIDDEN: Final = 200

FileName = Annotated[str, Meta(max_length=255, pattern=r"\A(?!\.\.?\Z)[^/\x00]+\Z")]


class InputFile(msgspec.Struct, frozen=True, omit_defaults=True):
    """A file or directory that was uploaded with ``Pool.put``. A function receives a read-only ``pathlib.Path``."""

    cid: CidText
    size_bytes: Count
    #: The file's name, without directories.
    name: FileName
    is_directory: bool = False
    #: The ``hash_hidden`` of the paths within it that were not sent. A call that looks for such a path has a gap.
    #: So has one that gives a subprocess a directory whose path is among them. ``.`` is the input itself.
    hidden: Annotated[tuple[int, ...], Meta(max_length=2 * _MAX_HIDDEN)] = ()

    @classmethod
    def for_path(
        cls, ref: ContentRef, path: Path, hidden: Collection[str] = (), incomplete: Collection[str] = ()
    ) -> InputFile:
        """Return the handle of an uploaded file or directory."""
        checksums = _hash_all(hidden, ANY_HIDDEN) + _hash_all(incomplete, ANY_DIRECTORY)
        return cls(ref.cid, ref.size_bytes, name_file(path), path.is_dir(), checksums)


def _hash_all(paths: Collection[str], wildcard: int) -> tuple[int, ...]:
    return tuple(map(hash_hidden, paths)) if len(paths) <= _MAX_HIDDEN else (wildcard,)


def hash_hidden(relative_path: str) -> int:
    return zlib.crc32(os.fsencode(relative_path))


def name_file(path: Path) -> str:
    """Return the name under which a file is sent. Each byte that is not valid UTF-8 becomes an underscore."""
    name = os.fsencode(os.path.basename(os.path.abspath(path))).decode(errors="surrogateescape")
    return re.sub("[\ud800-\udfff]", "_", name) or "_"


def to_json(value: object, name: str, files: list[InputFile] | None = None) -> Any:
    """Convert a value of any size to its JSON form.

    Args:
        value: The value.
        name: What to call the value in an error, such as ``the result``.
        files: Collects the input files in the value. Without it, they are rejected.

    Raises:
        UnsupportedValue: The value, or a part of it, would not arrive unchanged.
    """
    try:
        return JsonConverter(files, max_bytes=sys.maxsize).convert(value)
    except Rejection as rejection:
        raise rejection.to_error(name) from None


def from_json(document: Any, locate: Callable[[InputFile], object] | None = None) -> Any:
    """Convert a parsed JSON document back to a value.

    Args:
        document: The document, which may be untrusted.
        locate: Returns what an input file is replaced with. Without it, input files are rejected.

    Raises:
        MalformedInput: The document is not a valid encoding.
    """
    try:
        return _restore(document, locate)
    except (msgspec.DecodeError, ValueError, TypeError, AttributeError, RecursionError) as exc:
        raise MalformedInput(f"invalid encoded value: {exc}") from exc


class Rejection(Exception):
    """An unsupported value. ``steps``, such as ``[0]`` and ``.name``, lead from it up to the outermost value."""

    def __init__(self, problem: str, hint: str) -> None:
        self.problem = problem
        self.hint = hint
        self.steps: list[str] = []

    def add_key(self, key: object) -> None:
        is_printable = type(key) is not int or key.bit_length() <= _MAX_DECIMAL_BITS
        self.steps.append(f"[{reprlib.repr(key) if is_printable else '...'}]")

    def to_error(self, name: str) -> UnsupportedValue:
        path = "".join(reversed(self.steps[-5:]))
        return UnsupportedValue(f"{name}{path} {self.problem}", hint=self.hint)


class TooLarge(Rejection):
    """A value that exceeds the size limit, together with those before it."""

    def __init__(self) -> None:
        super().__init__(f"exceeds the limit of {format_bytes(MAX_VALUE_BYTES)}", _SIZE_HINT)

    def to_error(self, name: str) -> UnsupportedValue:
        return UnsupportedValue(f"{name} {self.problem}", hint=self.hint)


class TooDeep(Rejection):
    """A value with too many levels of containers."""

    def __init__(self) -> None:
        super().__init__(f"is nested more than {MAX_DEPTH} levels deep", "check whether it contains itself")


class JsonConverter:
    """A converter of values to their JSON form. It raises ``TooLarge`` once they are certain to exceed ``max_bytes``.

    Args:
        files: Collects the input files. Without it, they are rejected.
        max_bytes: The limit on all the values together.
        keeps_tuples: Reject tuples instead of changing them to lists.
    """

    def __init__(self, files: list[InputFile] | None, *, max_bytes: int, keeps_tuples: bool = False) -> None:
        self._files = files
        self._free_bytes = max_bytes
        self._keeps_tuples = keeps_tuples

    def convert(self, value: Any, depth: int = MAX_DEPTH) -> Any:
        kind = type(value)  # an instance of a subclass would arrive as one of its base class
        if value is None or kind is bool:
            return value
        if kind is str:
            self._count(len(value))
            return _check_text(value)
        if kind is int:
            self._count(value.bit_length() // 4)
            return convert_integer(value)
        if kind is float:
            if not math.isfinite(value):
                raise Rejection(f"is {value}, which is not a JSON number", "send it as a string")
            return value
        if kind is bytes:
            self._count(len(value) * 4 // 3)
            return convert_bytes(value)
        if kind is InputFile and self._files is not None and not value.is_directory:
            self._files.append(value)
            return {"$file": msgspec.to_builtins(value)}
        if kind in (list, tuple, dict):
            return self._convert_container(value, depth)
        raise Rejection(f"has the unsupported type {name_type(kind)}", _suggest_conversion(value))

    def _convert_container(self, value: Any, depth: int) -> object:
        if depth == 0:
            raise TooDeep
        self._count(2 * len(value))  # each item has at least one character and a separator
        if type(value) is dict:
            return escape_dict(self._convert_dict(value, depth))
        if type(value) is tuple:
            if self._keeps_tuples:
                raise Rejection("is a tuple, which would arrive as a list", "convert it with list()")
            value = list(value)
        if self._count_if_plain(value):
            return value
        items = []
        try:
            for item in value:
                items.append(self.convert(item, depth - 1))
        except Rejection as rejection:
            rejection.add_key(len(items))
            raise
        return items

    def _convert_dict(self, value: dict[Any, Any], depth: int) -> dict[str, Any]:
        may_be_plain = len(value) >= _MIN_BULK_ITEMS and set(map(type, value)) == {str}
        if may_be_plain and self._count_if_plain([*value, *value.values()]):
            return value
        items = {}
        for key, item in value.items():
            _check_key(key)
            self._count(len(key))
            try:
                items[key] = self.convert(item, depth - 1)
            except Rejection as rejection:
                rejection.add_key(key)
                raise
        return items

    def _count_if_plain(self, items: list[Any]) -> bool:
        """Count the items and return True if all of them stand for themselves. This runs no Python code per item."""
        if len(items) < _MIN_BULK_ITEMS:
            return False
        kinds = set(map(type, items))
        if not kinds <= SCALAR_TYPES:
            return False
        if str in kinds and count_characters(items) > self._free_bytes:
            raise TooLarge
        try:
            if int in kinds:
                msgspec.convert(items, _SMALL_SCALARS)
            data = msgspec.json.encode(items)
        except (msgspec.ValidationError, UnicodeEncodeError):  # a large integer or a lone surrogate
            return False
        may_hide_nan = float in kinds and b"null" in data
        if may_hide_nan and not all(map(math.isfinite, filter(float.__instancecheck__, items))):
            return False
        self._count(len(data) - 2 * len(items))
        return True

    def _count(self, size_bytes: int) -> None:
        self._free_bytes -= size_bytes
        if self._free_bytes < 0:
            raise TooLarge


def count_characters(scalars: Iterable[object]) -> int:
    """Return the total length of the strings among some scalars."""
    return sum(map(operator.length_hint, scalars))


def convert_integer(value: int) -> object:
    if value.bit_length() < 64:
        return value
    return {"$int": str(value) if value.bit_length() <= _MAX_DECIMAL_BITS else hex(value)}


def convert_bytes(value: bytes | memoryview) -> object:
    return {"$bytes": b64encode(value).decode()}


def escape_dict(items: dict[str, Any]) -> object:
    return {"$dict": items} if _find_tag(items) else items


def _check_key(key: object) -> None:
    if type(key) is not str:
        problem = f"has a key of the unsupported type {name_type(type(key))}"
        raise Rejection(problem, "use strings as keys, or a list of pairs")
    _check_text(key)


def _check_text(text: str) -> str:
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError:
            raise Rejection("has a lone surrogate, which is not valid Unicode", "use bytes instead") from None
    return text


def name_type(kind: type) -> str:
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def _suggest_conversion(value: object) -> str:
    if isinstance(value, PurePath):
        return "send the file's content as bytes, or upload an argument with pool.put(path)"
    if type(value).__module__ == "numpy" and hasattr(value, "dtype") and value.dtype.char in _PLAIN_DTYPES:
        return "convert it with .tolist()"
    return suggest_lossless_conversion(value) or _SUPPORTED


def suggest_lossless_conversion(value: Any) -> str | None:
    """Return a hint for an unsupported container or array. It names a conversion only if that keeps all the data.

    Generic conversions do not: ``numpy.asarray`` drops masks, labels and units, and ``list`` drops a mapping's values.
    """
    kind = type(value)
    if kind is memoryview and (value.format, value.ndim) == ("B", 1):
        return "convert it with bytes()"
    if name_type(kind) in _HINTS:
        return _HINTS[name_type(kind)]
    if isinstance(value, Iterator | MappingView):
        return "convert it with list()"
    if hasattr(kind, "__array__"):
        return "send it as bytes in its library's own format, or send its values with their mask, labels or units"
    for base in _BASE_TYPES:
        if kind is not base and isinstance(value, base):
            return f"send its content as a plain {base.__name__}, and any other state separately"
    return None


def _find_tag(document: dict[str, Any]) -> str | None:
    if len(document) != 1:
        return None
    (key,) = document
    return key if key in _TAGS else None


def _restore(document: Any, locate: Callable[[InputFile], object] | None) -> Any:
    if type(document) is list:
        if len(document) >= _MIN_BULK_ITEMS and set(map(type, document)) <= SCALAR_TYPES:
            return document
        return [_restore(item, locate) for item in document]
    if type(document) is not dict:
        return document
    tag = _find_tag(document)
    if tag == "$bytes":
        return b64decode(document[tag], validate=True)
    if tag == "$int":
        return int(document[tag], 0)
    if tag == "$file":
        if locate is None:
            raise ValueError("a file is not allowed here")
        return locate(msgspec.convert(document[tag], InputFile))
    items = document if tag is None else document[tag]
    return {key: _restore(item, locate) for key, item in items.items()}
