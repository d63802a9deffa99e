"""The decoder of binary records, which may be untrusted."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path, PurePath
from typing import Any, Final

import msgspec

from swarm.content.call_values import InputFile, Rejection
from swarm.content.recent_types import SENTINELS
from swarm.content.serialization import instances, registry
from swarm.content.serialization.files import ReceivedFile
from swarm.content.serialization.layout import read_record, split_pairs, split_record
from swarm.errors import MalformedInput
from swarm.system.process.extras import install_hint

#: Keys that are chosen to collide take quadratic time to insert. Ordinary keys need far less processor time than this.
_HASHING_BASE_S: Final = 1.0
_HASHING_S_PER_BYTE: Final = 2e-6
#: The clock is read after this many keys. Smaller collections are harmless.
_KEYS_PER_CHECK: Final = 128

OpenFile = Callable[[int], tuple[int, Callable[[], Iterator[bytes]]]]


@contextlib.contextmanager
def translate_errors() -> Iterator[None]:
    """Turn any failure to read a record into ``MalformedInput``."""
    try:
        yield
    except MalformedInput:
        raise
    except ImportError as exc:
        package = (exc.name or "").partition(".")[0]
        if package not in ("numpy", "pandas", "pyarrow", "pytz"):
            raise MalformedInput(f"the value needs a package that cannot be imported: {exc}") from exc
        message = f"the value needs {package}, which is not installed on the receiving machine"
        raise MalformedInput(message, hint=install_hint(package)) from exc
    except Rejection as rejection:
        raise MalformedInput(f"invalid encoded value: it {rejection.problem}") from None
    except Exception as exc:  # constructors, and the user's __hash__, may raise anything for invalid parts
        raise MalformedInput(f"invalid encoded value: {type(exc).__name__}: {exc!s:.300}") from exc


class Decoder:
    """A decoder of one record. Use it within ``translate_errors``."""

    def __init__(
        self,
        classes: Mapping[str, type],
        *,
        locate: Callable[[InputFile], Path] | None = None,
        open_file: OpenFile | None = None,
        check_path: Callable[[PurePath], None] | None = None,
    ) -> None:
        self._classes = classes
        self._locate = locate
        self._open_file = open_file
        self._check_path = check_path
        self._hashing_left_s = _HASHING_BASE_S

    def decode(self, record: bytes, last_tag: str) -> list[Any]:
        self._hashing_left_s += len(split_record(record)[0]) * _HASHING_S_PER_BYTE
        return read_record(record, last_tag, self._build)

    def _build(self, tag: str, items: list[Any], buffer: memoryview) -> object:
        match tag:
            case "list":
                return items
            case "dict":
                return self._fill({}, split_pairs(items), len(items) // 2)
            case "tuple":
                return tuple(items)
            case "ordered_dict":
                return self._fill(OrderedDict(), split_pairs(items), len(items) // 2)
            case "set":
                return self._fill(set(), items, len(items))
            case "frozenset":
                return frozenset(self._fill(set(), items, len(items)))
            case "instance":
                return self._build_instance(*items)
            case "input" if self._locate is not None:
                fields = dict(zip(InputFile.__struct_fields__, (*items[:4], items[4:]), strict=True))
                return self._locate(msgspec.convert(fields, InputFile))
            case "file" if self._open_file is not None:
                name, index = items
                if type(index) is not int or index < 0:
                    raise ValueError("a file has an invalid index")
                return ReceivedFile(name, *self._open_file(index))
        value = _build_converted(tag, items, buffer)
        if self._check_path is not None and isinstance(value, PurePath):
            self._check_path(value)
        return value

    def _fill(self, collection: Any, entries: Iterable[Any], count: int) -> Any:
        if count <= _KEYS_PER_CHECK:
            collection.update(entries)
            return collection
        remaining = iter(entries)
        deadline = time.thread_time() + self._hashing_left_s
        for _ in range(count // _KEYS_PER_CHECK + 1):
            collection.update(itertools.islice(remaining, _KEYS_PER_CHECK))
            self._hashing_left_s = deadline - time.thread_time()
            if self._hashing_left_s < 0:
                raise ValueError("too many keys have colliding hashes")
        return collection

    def _build_instance(self, key: str, fields: str, state: object) -> object:
        if type(key) is not str:
            raise ValueError("a class has an invalid name")
        if key not in self._classes:
            raise MalformedInput(
                f"the value has the class {key!r:.200}, which the function's annotations do not name",
                hint="annotate the function's parameter or return value with it",
            )
        kind = self._classes[key]
        if type(kind) in SENTINELS:
            return kind
        if fields != instances.describe_class(kind):
            raise MalformedInput(f"the class {key} has other fields on the sending side", hint="use the same code")
        return instances.build_instance(kind, state)


def _build_converted(tag: str, parts: list[Any], buffer: memoryview) -> object:
    conversion = registry.find_by_tag(tag)
    if conversion is None:
        raise ValueError(f"{tag!r:.60} is not allowed here")
    if conversion.signature[-1:] == (memoryview,):
        parts.append(buffer)
    if len(parts) != len(conversion.signature) or not all(map(isinstance, parts, conversion.signature)):
        raise ValueError(f"the parts of {tag} have the wrong types")
    return conversion.build(*parts)
