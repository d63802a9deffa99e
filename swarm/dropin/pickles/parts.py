"""The pickles of a call. Its function and each large argument are separate *parts*, which calls can share."""

from __future__ import annotations

import hashlib
import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import attrs
from cachetools import LRUCache

from swarm.content.scalars import SCALAR_TYPES
from swarm.dropin.encoding.pickling import Pickled, Reducer, digest_stable, has_volatile, is_definition
from swarm.dropin.pickles.state import State
from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    from swarm.content.call_values import InputFile

__all__: list[str] = []

#: A smaller value costs less to repeat than to upload.
MIN_PART_BYTES: Final = 8192
#: A larger part is uploaded even if only one call has it.
MAX_INLINE_PART_BYTES: Final = 1024 * 1024
_MAX_KNOWN_BYTES: Final = 32_000_000
#: Programs often pack a call's arguments into a tuple or a dictionary of up to this length.
_MAX_PACKED: Final = 16
#: A task lists each of its uploaded parts, and its size is limited.
MAX_PARTS: Final = 64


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
        digest = hashlib.sha256(data).digest()
        if (part := self._known.get(digest)) is None:
            fingerprint = digest_stable(data) if has_volatile(data) else digest
            part = self._known[digest] = Part(fingerprint, data, len(data))
        elif MIN_PART_BYTES <= len(data) <= _MAX_KNOWN_BYTES:
            self._recent[sample] = data, part
        return part


class _Link(NamedTuple):
    value: object
    pickled: Pickled
    part: Part


class CallPickler:
    """A pickler of consecutive calls. It assumes that their objects are unchanged until ``forget`` is called.

    Args:
        scope: Returns the context manager within which each call runs.

    Attributes:
        copied: The indexes of the last call's large arguments that are copies of those of the call before it.
    """

    def __init__(self, state: State, parts: Parts, scope: object, reduce_argument: Reducer) -> None:
        self.copied: tuple[int, ...] = ()
        self._state: Final = state
        self._parts: Final = parts
        self._scope: Final = scope
        self._reduce_argument: Final = reduce_argument
        #: The parts of the previous call. Each may refer to objects in those before it.
        self._chain: Final[list[_Link]] = []

    def dumps(
        self, function: object, args: Sequence[Any], kwargs: Mapping[str, Any], shared: Sequence[object] = ()
    ) -> tuple[list[Part], bytes]:
        """Return a call's parts, of which the first is its function, and the pickle of its arguments.

        ``shared`` becomes a part at any size, so that the calls of a chunk get one copy of its objects.
        """
        chain = self._chain
        earlier = chain[1:]
        if not chain or chain[0].value is not function:
            self._state.add_called(function)
            self._link(0, function, self._pickle((function, self._scope), 0))
        count = 1
        if shared:
            self._link_shared(shared)
            count += 1
        if are_plain(args, kwargs):
            data = pickle.dumps((args, kwargs), pickle.HIGHEST_PROTOCOL)
        else:
            for value in _list_candidates((*args, *kwargs.values()), depth=2):
                if count < len(chain) and chain[count].value is value:
                    count += 1
                elif count < MAX_PARTS and len((pickled := self._pickle(value, count)).data) >= MIN_PART_BYTES:
                    self._link(count, value, pickled)
                    count += 1
            arguments = (args, kwargs)
            while len(data := (pickled := self._pickle(arguments, count)).data) > MAX_INLINE_PART_BYTES:
                self._link(count, arguments, pickled)
                count += 1
        self.copied = _list_copied(earlier, chain[1:count]) if earlier else ()
        return [link.part for link in chain[:count]], data

    def forget(self) -> None:
        """Forget the last call, except a function that is only a name."""
        is_name = self._chain and is_definition(self._chain[0].value) and len(self._chain[0].pickled.references) == 1
        del self._chain[1 if is_name else 0 :]

    def _pickle(self, value: object, count: int) -> Pickled:
        return self._state.pickle_part(value, [link.pickled for link in self._chain[:count]], self._reduce_argument)

    def _link_shared(self, shared: Sequence[object]) -> None:
        """Make some objects the part after the function. If the last chunk had the same ones, its pickles are kept."""
        last = self._chain[1].value if len(self._chain) > 1 else None
        if last is shared:
            return
        if type(last) is list and list(map(id, last)) == list(map(id, shared)):
            self._chain[1] = self._chain[1]._replace(value=shared)
        else:
            self._link(1, shared, self._pickle(shared, 1))

    def _link(self, position: int, value: object, pickled: Pickled) -> None:
        self._chain[position:] = [_Link(value, pickled, self._parts.find(pickled.data))]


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
