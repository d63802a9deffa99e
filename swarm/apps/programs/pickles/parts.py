"""The pickles of a call. Its function and each large argument are separate *parts*, which calls can share."""

from __future__ import annotations

import contextlib
import functools
import itertools
import mmap
import operator
import pickle
import sys
import tempfile
import weakref
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from types import BuiltinMethodType, FunctionType, MethodType, SimpleNamespace
from typing import IO, TYPE_CHECKING, Any, Final, NamedTuple

import attrs
from cachetools import LRUCache

from swarm.apps.programs.encoding.definitions import Reduced
from swarm.apps.programs.encoding.pickling import MAIN, has_volatile, is_definition
from swarm.apps.programs.guest.shared_objects import is_mutable
from swarm.apps.programs.pickles.bulk import BulkPickler
from swarm.apps.programs.pickles.digests import digest_exact, digest_stable
from swarm.apps.programs.pickles.own_modules import is_own
from swarm.apps.programs.pickles.reducers import Reductions
from swarm.apps.programs.pickles.references import Pickled
from swarm.apps.programs.pickles.restrictions import check_portable
from swarm.apps.programs.pickles.search import Search
from swarm.content.recent_types import FROZEN_DICTS
from swarm.content.scalars import SCALAR_TYPES
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.content.call_values import InputFile

#: A smaller value costs less to repeat than to upload.
MIN_PART_BYTES: Final = 8192
#: A larger part is uploaded even if only one call has it.
MAX_INLINE_PART_BYTES: Final = 1024 * 1024
_MAX_KNOWN_BYTES: Final = 32_000_000
#: Programs often pack a call's arguments into a tuple or a dictionary of up to this length.
_MAX_PACKED: Final = 16
#: A task lists each of its uploaded parts, and its size is limited.
MAX_PARTS: Final = 64
#: A file is freed when none of its parts exists any more, so a new one begins at this size.
_MAX_FILE_BYTES: Final = 64_000_000


@attrs.define(eq=False)
class Part:
    """A pickle.

    Attributes:
        fingerprint: A digest that is the same in every run.
        data: None once it has left memory.
        copy: Reads it from a temporary file.
        upload: Its upload, which the program cannot download.
        is_checked: It has been searched for secrets.
        is_used: It has been sent within a task.
        is_held: It has been counted among the memory of the own lane's calls.
    """

    fingerprint: bytes
    data: bytes | None
    size_bytes: int
    copy: Callable[[], bytes] | None = None
    upload: InputFile | None = None
    is_checked: bool = False
    is_used: bool = False
    is_held: bool = False

    @property
    def source(self) -> bytes | InputFile:
        """What a task has of it."""
        return self.upload or self.read()

    @property
    def inline_bytes(self) -> int:
        return 0 if self.upload else self.size_bytes

    def read(self) -> bytes:
        if (data := self.data) is not None:
            return data
        if self.copy is None:
            raise ConfigurationError(
                "the call cannot run on this machine, because TMPDIR had no space for a copy of its arguments"
            )
        return self.copy()


class Parts:
    """A job's recent parts, by content."""

    def __init__(self) -> None:
        self._known: Final[LRUCache[bytes, Part]] = LRUCache(_MAX_KNOWN_BYTES, _weigh)
        #: Comparing a pickle with an earlier one is much faster than hashing it.
        self._recent: Final[LRUCache[bytes, tuple[bytes, Part]]] = LRUCache(_MAX_KNOWN_BYTES, lambda one: len(one[0]))

    def find(self, data: bytes) -> Part:
        """Return the part that has a pickle."""
        sample = data[:: len(data) // 61 + 1]
        if (recent := self._recent.get(sample)) is not None and recent[0] == data:
            return recent[1]
        digest = digest_exact(data)
        if (part := self._known.get(digest)) is None:
            fingerprint = digest_stable(data) if has_volatile(data) else digest
            part = self._known[digest] = Part(fingerprint, data, len(data))
        elif MIN_PART_BYTES <= len(data) <= _MAX_KNOWN_BYTES:
            self._recent[sample] = data, part
        return part


class _Link(NamedTuple):
    """A value and its part.

    Attributes:
        has_own_hooks: Pickling or loading it runs the program's own code.
        is_stable: The program cannot tell whether it is pickled again for the next chunk.
    """

    value: object
    pickled: Pickled
    part: Part
    has_own_hooks: bool
    is_stable: bool


class CallPickler:
    """A pickler of consecutive calls. It assumes that their objects are unchanged until ``forget`` is called.

    Args:
        scope: Returns the context manager within which each call runs.

    Attributes:
        copied: The indexes of the last call's large arguments that are copies of those of the call before it.
        reductions: Those of the present chunk.
    """

    def __init__(self, search: Search, parts: Parts, scope: object, *, is_joblib: bool) -> None:
        self.copied: tuple[int, ...] = ()
        self.reductions = Reductions(is_joblib=is_joblib)
        self._search: Final = search
        self._parts: Final = parts
        self._scope: Final = scope
        self._is_joblib: Final = is_joblib
        #: The parts of the previous call. Each may refer to objects in those before it.
        self._chain: list[_Link] = []
        self._previous_parts: list[Part] = []
        #: The values of the parts that follow the function in each call of the chunk.
        self._shared: list[object] = []

    @property
    def has_own_hooks(self) -> bool:
        """Whether the program's own code pickles the chunk's shared objects. It may leave out some of their state."""
        return any(link.has_own_hooks for link in self._chain[: 1 + len(self._shared)])

    def share(self, function: object, items: Sequence[object]) -> tuple[list[Part], bytes] | None:
        """Give a chunk's calls one copy of each mutable object that several of them reach.

        Returns:
            The first parts of each call, which have those objects, and the pickle of all items. It is None if the calls
            share nothing that can change.
        """
        self._link_shared(function)
        bound = self._chain[0].pickled.references
        table = _reduce_table(items)
        small = []
        for value in _SharingFinder(self.reductions, bound, self._chain[1:]).find(items[:2] if table else items):
            if len(self._shared) < MAX_PARTS // 2 and self._link(1 + len(self._shared), value, MIN_PART_BYTES):
                self._shared.append(value)
            else:
                small.append(value)
        if small:
            self._shared.append(small)
        if not (self._shared or (len(bound) > 1 and holds_state(function))):
            return None
        count = self._link_shared(function)
        if are_scalars(items):
            data = pickle.dumps((items,), pickle.HIGHEST_PROTOCOL)
        else:
            data = self._pickle((table or items,), count).data
        return [link.part for link in self._chain[:count]], data

    def dumps(self, function: object, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[list[Part], bytes]:
        """Return a call's parts, of which the first is its function, and the pickle of its arguments."""
        earlier = self._chain[1:]
        count = self._link_shared(function)
        if are_plain(args, kwargs):
            data = pickle.dumps((args, kwargs), pickle.HIGHEST_PROTOCOL)
        else:
            for value in _list_candidates((*args, *kwargs.values()), depth=2):
                if count < MAX_PARTS and self._link(count, value, MIN_PART_BYTES):
                    count += 1
            arguments = (args, {**kwargs})  # no part can have this copy
            while len(data := self._pickle(arguments, count, unshared=arguments[1]).data) > MAX_INLINE_PART_BYTES:
                self._link(count, arguments)
                count += 1
        self.copied = _list_copied(earlier, self._chain[1:count]) if earlier else ()
        return [link.part for link in self._chain[:count]], data

    def end_chunk(self) -> None:
        """Let the hooks of the objects run again, as they do for each chunk of a standard pool."""
        self._shared = []
        if self.reductions.kinds:
            self.reductions = Reductions(is_joblib=self._is_joblib)
            self._previous_parts = [link.part for link in self._chain]
            self._chain = list(itertools.takewhile(lambda link: link.is_stable, self._chain))

    def forget(self) -> None:
        """Forget the last call, except a function that is only a name."""
        is_name = self._chain and is_definition(self._chain[0].value) and len(self._chain[0].pickled.references) == 1
        del self._chain[1 if is_name else 0 :]

    def _pickle(self, value: object, count: int, *, unshared: object = None) -> Pickled:
        earlier = [link.pickled for link in self._chain[:count]]
        return self._search.pickle_part(value, earlier, self.reductions.reduce, unshared=unshared)

    def _link_shared(self, function: object) -> int:
        """Begin the chain with a function and the chunk's shared objects, and return the number of their parts."""
        self._link(0, function)
        for position, value in enumerate(self._shared, 1):
            self._link(position, value)
        return 1 + len(self._shared)

    def _link(self, position: int, value: object, min_bytes: int = 0) -> bool:
        """Put a value into the chain, or return False if it is too small."""
        if position < len(self._chain) and self._chain[position].value is value:
            return True
        if not position:
            self._search.add_called(value)
        modules = self.reductions.modules
        modules.clear()
        pickled = self._pickle(value if position else (value, self._scope), position)
        if len(pickled.data) < min_bytes:
            return False
        part = self._parts.find(pickled.data)
        has_own_hooks = any(map(is_own, modules))
        # Pickling a large table for each chunk would leave many workers idle.
        is_constant = part.size_bytes > MAX_INLINE_PART_BYTES and part in self._previous_parts and not has_own_hooks
        self._chain[position:] = [_Link(value, pickled, part, has_own_hooks, is_constant or not modules)]
        return True


class _SharingFinder(BulkPickler):
    """A pickler that finds the objects which several items reach. It runs their hooks in the standard pool's order.

    Args:
        bound: The IDs of the objects that the function's part has.
        kept: Large values of the last chunk. They count as shared if they occur at all, and are not searched again.
    """

    def __init__(self, reductions: Reductions, bound: Container[int], kept: Iterable[_Link]) -> None:
        super().__init__(vars(sys.modules[MAIN]), check_portable, SimpleNamespace(write=id))
        self.reduce_argument = reductions.reduce
        self._bound: Final = bound
        self._index = 0
        #: The index of the first item that reaches each object, by its ID. The memo keeps the objects alive.
        self._owners: Final = {id(link.value): -1 for link in kept}
        self._repeated: Final[dict[int, object]] = {}

    def find(self, items: Sequence[object]) -> list[object]:
        for self._index, item in enumerate(() if are_scalars(items) else items):
            self.dump(item)
        return [
            self._repeated[key] for key in self._owners if key in self._repeated and holds_state(self._repeated[key])
        ]

    def persistent_id(self, value: object) -> bool | None:
        if type(value) in SCALAR_TYPES:
            return None
        key = id(value)
        if key in self._bound:
            return True
        if self._owners.setdefault(key, self._index) == self._index:
            return None
        self._repeated[key] = value
        return True


def holds_state(value: Any) -> bool:
    """Return whether an object, or something within it, can change."""
    kind = type(value)
    if kind is functools.partial:
        return holds_state((value.func, *value.args, *value.keywords.values()))
    if kind in (MethodType, BuiltinMethodType):
        return holds_state(value.__self__)
    if kind is FunctionType:
        return bool(value.__closure__) or holds_state((value.__defaults__, *(value.__kwdefaults__ or {}).values()))
    if issubclass(kind, FROZEN_DICTS):
        return is_mutable(value) or any(map(holds_state, value.items()))
    return is_mutable(value) or (issubclass(kind, (tuple, frozenset)) and any(map(holds_state, value)))


def are_scalars(items: Sequence[Any]) -> bool:
    """Return whether all items are scalars, or all are tuples of those."""
    kinds = set(map(type, items))
    return SCALAR_TYPES.issuperset(map(type, itertools.chain.from_iterable(items)) if kinds == {tuple} else kinds)


def _reduce_table(items: Sequence[Any]) -> Reduced | None:
    """Return an object that arrives as a list of some tuples, if they differ only in scalars.

    Any two of those show what all of them share. Looking up each member would take longer than short calls do.
    """
    if set(map(type, items)) != {tuple} or len(set(map(len, items))) > 1 or are_scalars(items):
        return None
    columns = []
    for index, first in enumerate(items[0]):
        column = [item[index] for item in items]
        if all(value is first for value in column):
            columns.append(Reduced(operator.mul, ([first], len(items))))
        elif are_scalars(column):
            columns.append(Reduced(pickle.loads, (pickle.dumps(column, pickle.HIGHEST_PROTOCOL),)))
        else:
            return None
    return Reduced(list, (Reduced(zip, tuple(columns)),))


def _list_copied(earlier: Sequence[_Link], later: Sequence[_Link]) -> tuple[int, ...]:
    pairs = enumerate(zip(earlier, later, strict=False))
    return tuple(index for index, (old, new) in pairs if old.part is new.part and old.value is not new.value)


def are_plain(args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    """Return whether a call has only small scalars as arguments."""
    return not kwargs and all(map(_is_small_scalar, args))


def _is_small_scalar(value: Any) -> bool:
    return len(value) < MIN_PART_BYTES if type(value) is str else type(value) in SCALAR_TYPES


def _list_candidates(values: Iterable[Any], depth: int) -> Iterator[object]:
    for value in values:
        if depth and type(value) in (tuple, list, dict) and len(value) <= _MAX_PACKED:
            yield from _list_candidates(value.values() if type(value) is dict else value, depth - 1)
        elif not _is_small_scalar(value):
            yield value


def _weigh(part: Part) -> int:
    return MIN_PART_BYTES + (0 if part.size_bytes > MAX_INLINE_PART_BYTES else part.size_bytes)


class Copies:
    """One thread's writer of temporary files, for the pickles of unfinished calls that would take too much memory."""

    def __init__(self) -> None:
        self._file: _TemporaryFile | None = None

    def add(self, part: Part) -> bool:
        """Give a part a copy, and return False if the disk is full."""
        if part.copy is not None or part.data is None:
            return part.copy is not None
        try:
            if self._file is None or self._file.stream.tell() > _MAX_FILE_BYTES:
                self._file = _TemporaryFile()
            offset = self._file.stream.tell()
            self._file.stream.write(part.data)
            self._file.stream.flush()
        except OSError:
            self._file = None
            return False
        part.copy = functools.partial(self._file.read, offset, part.size_bytes)
        return True


class _TemporaryFile:
    """A file without a name, which is closed when nothing refers to it."""

    def __init__(self) -> None:
        self.stream: Final = tempfile.TemporaryFile()  # noqa: SIM115
        weakref.finalize(self, discard, self.stream)

    def read(self, offset: int, size_bytes: int) -> bytes:
        with mmap.mmap(self.stream.fileno(), 0, access=mmap.ACCESS_READ) as mapped:  # another thread may be writing
            return mapped[offset : offset + size_bytes]


def discard(stream: IO[bytes]) -> None:
    """Close a temporary file. That fails if the disk is full."""
    with contextlib.suppress(OSError):
        stream.close()
