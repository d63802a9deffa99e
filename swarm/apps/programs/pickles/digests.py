"""The digests of the arguments and globals, by which a later run recognises a call."""

from __future__ import annotations

import functools
import hashlib
import pickle
import re
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from blake3 import blake3

from swarm.apps.programs.encoding.pickling import (
    VOLATILE_PATTERN,
    DescribingPickler,
    DigestingPickler,
    has_volatile,
    remove_volatile,
)
from swarm.apps.programs.pickles.bulk import BulkPickler

_MAX_DIGESTED_BYTES: Final = 10**9
_ADDRESS: Final = re.compile(r"(?<=\w:)[0-9]{6,20}")

_hash: Final = SimpleNamespace(create=blake3)


class Digest(NamedTuple):
    """The digest of a pickle, and that pickle's size."""

    value: bytes
    size_bytes: int


class Describer(BulkPickler, DescribingPickler):
    """A pickler for the fingerprint of one global.

    A class's attributes may contain the addresses of classes, as a Pydantic schema does. Those differ in each run.
    """

    def dump(self, value: object) -> None:
        if issubclass(type(value), type):  # examining every string of other values would be slow
            self.persistent_id = functools.partial(_remove_addresses, set())
        super().dump(value)


def _remove_addresses(addresses: set[str], value: object) -> str | None:
    """Return a string without the addresses of the classes that precede it, or None if the value has none."""
    if issubclass(type(value), type):
        addresses.add(str(id(value)))
    if type(value) is not str or ":" not in value:
        return None
    text = _ADDRESS.sub(lambda match: "" if match[0] in addresses else match[0], value)
    return None if text == value else text


class _Digester(Describer, DigestingPickler):
    """The pickler of a global, which may have millions of objects."""

    @property
    def dispatch_table(self) -> dict[type, Any]:
        return dict(DigestingPickler.dispatch_table)  # cloudpickle's ChainMap would run Python code for each object


def select_hash(*, uses_blake3: bool) -> None:
    """Choose the hash function that the program's journal has. SHA-256 can take ten times as long."""
    _hash.create = blake3 if uses_blake3 else hashlib.sha256


def digest_exact(data: bytes) -> bytes:
    return bytes(_hash.create(data).digest())


def digest_stable(data: bytes) -> bytes:
    """Return the digest of ``remove_volatile(data)``, without copying a pickle that may be large."""
    digest = _hash.create()
    view = memoryview(data)
    start = 0
    for match in VOLATILE_PATTERN.finditer(data) if has_volatile(data) else ():
        digest.update(view[start : match.start()])
        start = match.end()
    digest.update(view[start:])
    return bytes(digest.digest())


def digest_inherited(value: object, known: Mapping[str, object], inspect: Callable[[Any], None]) -> Digest | None:
    """Return a value's digest without keeping its pickle, or None if the value is too large or has no pickle."""
    digest = _hash.create()
    size_bytes = 0

    def write(data: Any) -> None:
        nonlocal size_bytes
        piece = remove_volatile(data) if type(data) is bytes else pickle.PickleBuffer(data).raw()
        size_bytes += len(piece)
        if size_bytes > _MAX_DIGESTED_BYTES:
            raise OverflowError
        digest.update(piece)

    try:
        _Digester(known, inspect, SimpleNamespace(write=write)).dump(value)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 -- a __reduce__ method may raise anything
        return None
    return Digest(digest.digest(), size_bytes)
