"""The search for the parts of a result on which a worker's runs agree, but in which they differ from this machine's."""

from __future__ import annotations

import itertools
import math
import operator
import re
import socket
import time
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

from swarm.apps.programs.checking.outlines import Array, Binary, Container, Outline
from swarm.system.text.terminal import escape_line

#: Processors and libraries round differently, and an iteration magnifies that.
_ROUNDING: Final = 1e-4
#: A number below this may be what rounding has left of 0.
_ZERO: Final = 1e-10
#: Runs on workers agree if they are this close. Two timings are not.
_AGREEMENT: Final = 1e-9
_SIZE_SHARE: Final = 0.1
_MIN_SIZE_BYTES: Final = 100
_MAX_EXAMINED_ELEMENTS: Final = 100
_SHOWN_CHARS: Final = 60
_DAY_S: Final = 86_400
_NUMBER: Final = re.compile(r"(-?\d+(?:\.\d+)?(?:[eE][-+]?\d{1,3})?)")
_TIME_OF_DAY: Final = re.compile(r"(?<!\d)\d\d?:\d\d(:\d\d(\.\d+)?)?(?!\d)")
#: A path that ends with the name of a measurement of the machine, or that leads into several.
_MEASUREMENT: Final = re.compile(
    r"(?i)(?<![a-z])((run|wall|cpu)?time|elapsed|duration|seconds|secs?|(?<=_)m?s|took|memory|pid)\W*$|timing"
)
#: A number with this many decimals may have been rounded the other way for printing.
_ROUNDED_DECIMALS: Final = 3


class Run(NamedTuple):
    """The outline of a call's result, and the time that the call took."""

    outline: Outline
    took_s: float


class Difference(NamedTuple):
    """The labels that lead to a part, its text on both sides, and the index of an array's element."""

    path: str
    here: str
    there: str
    element: str = ""

    def show(self) -> list[str]:
        """Return the part's name, and the piece of each text at which they begin to differ."""
        start = 0
        if max(len(self.here), len(self.there)) > _SHOWN_CHARS:
            equal = itertools.takewhile(bool, map(operator.eq, self.here, self.there))
            start = max(0, sum(equal) - _SHOWN_CHARS // 2)
        end = start + _SHOWN_CHARS
        pieces = ["…" * (start > 0) + text[start:end] + "…" * (len(text) > end) for text in (self.here, self.there)]
        return [escape_line(text) for text in (f"{self.path}{self.element}"[:200], *pieces)]


class Comparison:
    """A comparison of one run on this machine with some on workers.

    Args:
        process_ids: Those of the program and its processes.
        is_random: The call is known to draw numbers that it has not seeded.

    Attributes:
        is_random: Also true if a part other than a time varies. Some of many random values agree by chance, so if a
            list or a large dictionary then varies anywhere, all of it is ignored.
    """

    def __init__(self, here: Run, there: Sequence[Run], process_ids: Collection[int], *, is_random: bool) -> None:
        self.is_random = is_random
        self._here: Final = here
        self._there: Final = there
        self._process_ids: Final = process_ids
        host = re.escape(socket.gethostname().partition(".")[0])
        self._hosts: Final = re.compile(rf"(?i)(?<![a-z0-9])({host}|sandbox)(?![a-z0-9])(\.[\w-]+)*")
        self.differences: Final = list(filter(None, self._walk("", here.outline, [run.outline for run in there])))

    def _walk(self, path: str, here: Outline, there: Sequence[Any]) -> Iterator[Difference | None]:
        """Yield the differences, and None for each part that varies between the workers' runs."""
        if _MEASUREMENT.search(path):
            return
        if isinstance(here, Container) and all(_has_same_labels(here, other) for other in there):
            found: list[Difference | None] = []
            for label, member in here.members.items():
                found += self._walk(path + label, member, [other.members[label] for other in there])
            yield from [None] if None in found and self.is_random and not here.is_record else found
        elif all(_agree(there[0], other) for other in there[1:]):
            yield from itertools.islice(self._compare(path, here, there[0]), 1)
        else:
            self.is_random |= not all(map(self._may_be_time, there))
            yield None

    def _may_be_time(self, value: Outline) -> bool:
        return isinstance(value, float) and (0 < value < max(run.took_s for run in self._there) or _is_timestamp(value))

    def _compare(self, path: str, here: Outline, there: Outline) -> Iterator[Difference]:
        if isinstance(here, Array) and isinstance(there, Array) and here.shape == there.shape:
            yield from self._compare_arrays(path, here, there)
        elif not self._is_explained(_summarize(here), _summarize(there)):
            yield Difference(path, _show(here), _show(there))

    def _compare_arrays(self, path: str, here: Array, there: Array) -> Iterator[Difference]:
        count = min(here.elements.size, there.elements.size)
        own, other = here.elements[:count], there.elements[:count]
        positions = _find_distant(own, other, _ROUNDING)
        for position in positions[:_MAX_EXAMINED_ELEMENTS].tolist():
            values = (own[position].item(), other[position].item())
            if not self._is_explained(*values):
                yield Difference(path, str(values[0]), str(values[1]), f".flat[{position}]")

    def _is_explained(self, here: Any, there: Any) -> bool:
        """Return whether two values differ only in rounding, or in where and when they were computed."""
        if isinstance(here, Binary) and isinstance(there, Binary):
            return math.isclose(here.size_bytes, there.size_bytes, rel_tol=_SIZE_SHARE, abs_tol=_MIN_SIZE_BYTES)
        if isinstance(here, str) and isinstance(there, str):
            return here == there or self._is_text_explained(here, there)
        if type(here) in (int, float) and type(there) in (int, float):
            return self._is_number_explained(repr(here), repr(there))
        return bool(here == there)

    def _is_text_explained(self, here: str, there: str) -> bool:
        own, other = (_NUMBER.split(self._hosts.sub("", _TIME_OF_DAY.sub("", text))) for text in (here, there))
        # Numbers have the odd indexes.
        return own[::2] == other[::2] and all(map(self._is_number_explained, own[1::2], other[1::2]))

    def _is_number_explained(self, here: str, there: str) -> bool:
        if here == there:
            return True
        own, other = float(here), float(there)
        are_integers = here.lstrip("-").isdigit() and there.lstrip("-").isdigit()
        if not are_integers and math.isclose(own, other, rel_tol=_ROUNDING, abs_tol=_ZERO):
            return True
        decimals = len(here.partition(".")[2])
        if decimals >= _ROUNDED_DECIMALS and abs(own - other) < 1.5 * 10**-decimals:
            return True
        if abs(own) in self._process_ids or _is_timestamp(own):
            return True
        # A worker's time may include its imports.
        own_s = self._here.took_s
        return _is_duration(here, own_s / 2, own_s) and _is_duration(there, own_s / 4, self._there[0].took_s)


def _has_same_labels(here: Container, there: Outline) -> bool:
    return isinstance(there, Container) and (here.summary, here.members.keys()) == (there.summary, there.members.keys())


def _agree(first: Any, second: Any) -> bool:
    if type(first) is not type(second):
        return False
    if isinstance(first, Container):
        pairs = ((member, second.members[label]) for label, member in first.members.items())
        return _has_same_labels(first, second) and all(itertools.starmap(_agree, pairs))
    if isinstance(first, Array):
        is_comparable = (first.shape, first.elements.size) == (second.shape, second.elements.size)
        return is_comparable and not _find_distant(first.elements, second.elements, _AGREEMENT).size
    if isinstance(first, float):
        return math.isclose(first, second, rel_tol=_AGREEMENT) or (math.isnan(first) and math.isnan(second))
    if isinstance(first, str):
        return _TIME_OF_DAY.sub("", first) == _TIME_OF_DAY.sub("", second)
    return bool(first == second)


def _find_distant(first: Any, second: Any, tolerance: float) -> Any:
    """Return the positions at which two arrays differ. Rounding errors are relative to their largest element."""
    import numpy  # the program has imported it

    if first.dtype.kind in "biu" and second.dtype.kind in "biu":
        return numpy.flatnonzero(first != second)
    with numpy.errstate(all="ignore"):
        largest = numpy.abs(first[numpy.isfinite(first)].astype(complex)).max(initial=0)
        floor = largest * max(tolerance**2, 10 * numpy.finfo(numpy.result_type(first, 1.0)).eps)
        return numpy.flatnonzero(~numpy.isclose(first, second, rtol=tolerance, atol=floor, equal_nan=True))


def _is_timestamp(number: float) -> bool:
    return any(abs(number / unit - time.time()) < _DAY_S for unit in (1, 1e3, 1e6, 1e9))


def _is_duration(number: str, min_s: float, max_s: float) -> bool:
    """Return whether a number may be a time within some limits, rounded, in seconds or milliseconds."""
    decimals = len(number.partition(".")[2])
    if number in ("0", "1") or decimals > _ROUNDED_DECIMALS:  # these are more often counts, and exact times vary
        return False
    margin = 0.5 * 10**-decimals
    return any(min_s * unit - margin <= float(number) <= max_s * unit + margin for unit in (1, 1000))


def _summarize(outline: Outline) -> object:
    if isinstance(outline, Array):
        return f"an array of shape {outline.shape}"
    return outline.summary if isinstance(outline, Container) else outline


def _show(outline: Outline) -> str:
    if isinstance(outline, Binary):
        return f"{outline.size_bytes:,} bytes"
    return repr(outline) if isinstance(outline, str) else str(_summarize(outline))
