"""The conversions of the standard library's types to simpler parts, and back."""

from __future__ import annotations

import datetime as dt
import functools
import itertools
import zoneinfo
from argparse import Namespace
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Sequence
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import NoneType, SimpleNamespace
from typing import Any, Final, NamedTuple
from uuid import UUID

from swarm.content.call_values import Rejection, name_type
from swarm.content.recent_types import FROZEN_DICTS, INTERPOLATIONS, TEMPLATES

#: Division takes quadratic time. At this size, it takes about a second.
MAX_OPERAND_BITS: Final = 2**20
_FACTORIES: Final = {
    kind.__name__: kind
    for kind in (bool, bytes, complex, dict, float, frozenset, int, list, set, str, tuple, Counter, OrderedDict, deque)
}
ZONE: Final = (NoneType, dt.timezone, zoneinfo.ZoneInfo)


class Conversion(NamedTuple):
    """The way in which instances of one exact type are sent."""

    #: The name in records, which must never change.
    tag: str
    kind: type
    #: The types of the parts, which are checked before ``build`` is called. A last ``memoryview`` is the node's buffer.
    signature: tuple[type | tuple[type, ...], ...]
    split: Callable[[Any], Sequence[Any]]
    build: Callable[..., Any]


def check_operands(*numbers: int) -> tuple[int, ...]:
    """Reject integers that would take too long to divide."""
    if any(number.bit_length() > MAX_OPERAND_BITS for number in numbers):
        raise Rejection(f"has an integer of more than {MAX_OPERAND_BITS:,} bits", "send its integers separately")
    return numbers


def check_zone(zone: dt.tzinfo | None) -> dt.tzinfo | None:
    if type(zone) not in ZONE:
        problem = f"has a time zone of the unsupported type {name_type(type(zone))}"
        raise Rejection(problem, "use zoneinfo.ZoneInfo or datetime.timezone")
    return zone


def check_zone_key(key: str | None) -> str:
    """Reject an unknown key, for which ``ZoneInfo`` would try to import a package."""
    if key is None or key not in _list_zone_keys():
        raise Rejection(f"has the unknown time zone {key!r:.60}", "use a zone of the IANA database")
    return key


@functools.cache
def _list_zone_keys() -> set[str]:
    return zoneinfo.available_timezones()


def _split_clock(value: dt.datetime | dt.time) -> tuple[object, ...]:
    return value.isoformat(), check_zone(value.tzinfo), value.fold


def _build_clock(kind: type[dt.datetime | dt.time], text: str, zone: dt.tzinfo | None, fold: int) -> object:
    return kind.fromisoformat(text).replace(tzinfo=zone, fold=fold)


def _split_timezone(zone: dt.timezone) -> tuple[object, ...]:
    offset = zone.utcoffset(None)
    has_name = zone.tzname(None) != dt.timezone(offset).tzname(None)
    return offset, zone.tzname(None) if has_name else None


def _build_timezone(offset: dt.timedelta, name: str | None) -> dt.timezone:
    return dt.timezone(offset) if name is None else dt.timezone(offset, name)


def _split_defaultdict(value: defaultdict[Any, Any]) -> tuple[object, ...]:
    factory = value.default_factory
    if factory is None:
        return dict(value), None
    if factory not in _FACTORIES.values():
        raise Rejection("is a defaultdict whose factory is not a built-in type", "convert it with dict()")
    return dict(value), factory.__name__


def _build_defaultdict(items: dict[Any, Any], factory: str | None) -> object:
    return defaultdict(None if factory is None else _FACTORIES[factory], items)


def check_attributes(attributes: dict[str, Any]) -> dict[str, Any]:
    """Reject the attribute from which NumPy would take a memory address that the sender has chosen."""
    if "__array_interface__" in attributes:
        raise ValueError("an object has the attribute __array_interface__")
    return attributes


def _build_namespace(kind: type, attributes: dict[str, Any]) -> object:
    namespace = kind()
    vars(namespace).update(check_attributes(attributes))
    return namespace


def build_template(parts: Sequence[object]) -> object:
    """Build a template string. Its class would join adjacent strings, which takes quadratic time."""
    if any(isinstance(one, str) and isinstance(other, str) for one, other in itertools.pairwise(parts)):
        raise ValueError("a template has adjacent strings")
    (kind,) = TEMPLATES
    return kind(*parts)


def split_interpolation(field: Any) -> tuple[object, ...]:
    return field.value, field.expression, field.conversion, field.format_spec


def _convert_as_text(tag: str, kind: type, parse: Callable[[str], object] | None = None) -> Conversion:
    return Conversion(tag, kind, (str,), lambda value: [str(value)], parse or kind)


def _convert_namespace(tag: str, kind: type) -> Conversion:
    return Conversion(tag, kind, (dict,), lambda value: [vars(value)], functools.partial(_build_namespace, kind))


CONVERSIONS: Final = (
    Conversion("bytes", bytes, (memoryview,), lambda value: [memoryview(value)], bytes),
    Conversion("bytearray", bytearray, (memoryview,), lambda value: [memoryview(value)], bytearray),
    # These two are used only for the integers and strings that MessagePack cannot hold.
    Conversion(
        "int",
        int,
        (memoryview,),
        lambda value: [memoryview(value.to_bytes(value.bit_length() // 8 + 1, signed=True))],
        lambda data: int.from_bytes(data, signed=True),
    ),
    Conversion(
        "str",
        str,
        (memoryview,),
        lambda value: [memoryview(value.encode(errors="surrogatepass"))],
        lambda data: str(data, errors="surrogatepass"),
    ),
    Conversion("complex", complex, (float, float), lambda value: [value.real, value.imag], complex),
    _convert_as_text("decimal", Decimal),
    _convert_as_text("uuid", UUID),
    _convert_as_text("path", type(Path()), Path),
    _convert_as_text("posix_path", PurePosixPath),
    _convert_as_text("windows_path", PureWindowsPath),
    _convert_as_text("date", dt.date, dt.date.fromisoformat),
    Conversion("time", dt.time, (str, ZONE, int), _split_clock, functools.partial(_build_clock, dt.time)),
    Conversion("datetime", dt.datetime, (str, ZONE, int), _split_clock, functools.partial(_build_clock, dt.datetime)),
    Conversion(
        "timedelta",
        dt.timedelta,
        (int, int, int),
        lambda value: [value.days, value.seconds, value.microseconds],
        dt.timedelta,
    ),
    Conversion("timezone", dt.timezone, (dt.timedelta, (str, NoneType)), _split_timezone, _build_timezone),
    Conversion(
        "zone",
        zoneinfo.ZoneInfo,
        (str,),
        lambda zone: [check_zone_key(zone.key)],
        lambda key: zoneinfo.ZoneInfo(check_zone_key(key)),
    ),
    Conversion(
        "fraction",
        Fraction,
        (int, int),
        lambda value: check_operands(int(value.numerator), int(value.denominator)),
        lambda *parts: Fraction(*check_operands(*parts)),
    ),
    Conversion(
        "range",
        range,
        (int, int, int),
        lambda value: check_operands(value.start, value.stop, value.step),
        lambda *parts: range(*check_operands(*parts)),
    ),
    Conversion("slice", slice, (object, object, object), lambda value: [value.start, value.stop, value.step], slice),
    Conversion("deque", deque, (list, (int, NoneType)), lambda value: [list(value), value.maxlen], deque),
    Conversion("counter", Counter, (dict,), lambda value: [dict(value)], Counter),
    Conversion("defaultdict", defaultdict, (dict, (str, NoneType)), _split_defaultdict, _build_defaultdict),
    _convert_namespace("namespace", SimpleNamespace),
    _convert_namespace("argparse_namespace", Namespace),
    *(Conversion("frozendict", kind, (dict,), lambda value: [dict(value)], kind) for kind in FROZEN_DICTS),
    *(Conversion("template", kind, (list,), lambda value: [list(value)], build_template) for kind in TEMPLATES),
    *(
        Conversion("interpolation", kind, (object, str, (str, NoneType), str), split_interpolation, kind)
        for kind in INTERPOLATIONS
    ),
)
