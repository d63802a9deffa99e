"""The validation of an option's value against its declaration."""

from __future__ import annotations

import contextlib
import math
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Literal

from swarm.client.jobs.limits import check_limit
from swarm.client.jobs.option_types import Kind, Option
from swarm.errors import ConfigurationError, MalformedInput, SwarmError
from swarm.system.text import shell

#: Where the values come from. It decides how errors name options, and only the command line may name files.
Interface = Literal["command line", "python", "form"]


class InvalidOption(ConfigurationError, MalformedInput):
    """An option is unknown or has an invalid value. ``option`` is its name."""

    def __init__(self, option: str, message: str, *, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.option = option


def spell_option(option: Option, interface: Interface) -> str:
    """Return an option's name as the user wrote it."""
    return {"command line": option.flag, "python": option.name, "form": option.key}[interface]


def is_set(option: Option, value: Any) -> bool:
    """Return whether a value sets an option. None and empty collections do not."""
    return value is not None and not (value in ((), [], {}) and option.kind is not Kind.TEXT)


def parse_option(option: Option, value: Any, interface: Interface) -> tuple[Any, Any]:
    """Return a value in its normal form and in its parsed form, or raise ``InvalidOption``."""
    with attribute_errors(option, interface):
        normalized = normalize_value(option, value, spell_option(option, interface))
        return normalized, _parse(option, normalized, interface)


@contextlib.contextmanager
def attribute_errors(option: Option, interface: Interface) -> Iterator[None]:
    """Attribute errors to an option, and add its example if they have no hint."""
    try:
        yield
    except SwarmError as exc:
        example = option.example and f"example: {spell_option(option, interface)} {shell.quote(option.example)}"
        raise InvalidOption(option.name, str(exc), hint=exc.hint or example) from exc


def _parse(option: Option, value: Any, interface: Interface) -> Any:
    label = spell_option(option, interface)
    if option.kind is Kind.OBJECT and isinstance(value, str):
        is_file = option.is_path and interface == "command line" and not value.lstrip().startswith("{")
        label += f" {value}" if is_file else ""
        value = _parse_object(_read_file(value, label) if is_file else value, label)
    _check_range(option, value, label)
    try:
        return option.parse(value) if option.parse else value
    except ValueError as exc:
        raise ConfigurationError(f"{label} {exc}") from exc
    except SwarmError as exc:
        raise ConfigurationError(f"{label}: {exc}", hint=exc.hint) from exc


def normalize_value(option: Option, value: Any, label: str) -> Any:
    """Check a value's type, and convert its alternative forms, such as one string for a list.

    Raises:
        ConfigurationError: The type is wrong. The message calls the option ``label``, and omits the value.
    """
    match option.kind, value:
        case (Kind.TEXT, str()) | (Kind.FLAG | Kind.SWITCH, bool()) | (Kind.OBJECT, str()):
            return value
        case Kind.OBJECT, Mapping():
            return dict(value)
        case Kind.INTEGER, _ if type(value) is int:
            return value
        case Kind.NUMBER, _ if type(value) in (int, float) and math.isfinite(value):
            return value
        case Kind.LIST | Kind.PAIRS, str():
            return normalize_value(option, [value], label)
        case Kind.LIST, Mapping() if option.separator and _are_strings(value.values()):
            return tuple(f"{name}{option.separator}{text}" for name, text in value.items())
        case Kind.LIST, list() | tuple() | set() | frozenset() if _are_strings(value):
            return tuple(value)
        case Kind.PAIRS, Mapping() if _are_strings(value.values()):
            return dict(value)
        case Kind.PAIRS, list() | tuple() if _are_strings(value):
            return dict(split_pairs(label, value, example=option.example or "NAME=VALUE"))
    raise ConfigurationError(f"{label} must be {option.kind.value}")


def split_pairs(option: str, pairs: Iterable[str], *, example: str) -> Iterator[tuple[str, str]]:
    """Parse ``NAME=VALUE`` options, rejecting duplicate names."""
    seen = set()
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not (name and equals and value):
            raise ConfigurationError(f"{option} {pair}: expected NAME=VALUE", hint=f"example: {option} {example}")
        if name in seen:
            raise ConfigurationError(f"{option}: {name} is given twice")
        seen.add(name)
        yield name, value


def _are_strings(values: Iterable[object]) -> bool:
    return all(isinstance(value, str) for value in values)


def _check_range(option: Option, value: Any, label: str) -> None:
    choices = option.list_choices()
    for entry in value if option.kind is Kind.LIST else [value]:
        if choices and entry not in choices:
            raise ConfigurationError(f"{label} must be one of {', '.join(choices)}, not {entry!r}")
    if option.bounds:
        low, high = option.bounds
        if value < low or (high is not None and value > high):
            raise ConfigurationError(f"{label} must be " + (f"from {low} to {high}" if high else f"at least {low}"))
    if option.limit:
        from swarm import wire  # most programs of swarm python start without it

        request_type, field = option.limit.split(".")
        check_limit(label, value, getattr(wire, request_type), field)


def _read_file(name: str, label: str) -> bytes:
    try:
        return sys.stdin.buffer.read() if name == "-" else Path(name).read_bytes()
    except OSError as exc:
        raise ConfigurationError(f"{label}: {exc.strerror}") from exc


def _parse_object(text: str | bytes, label: str) -> dict[str, Any]:
    import orjson  # programs import this module, and may lack it

    try:
        value = orjson.loads(text)
    except orjson.JSONDecodeError as exc:
        raise ConfigurationError(f"{label} is not valid JSON: {exc}") from exc
    if not isinstance(value, dict):
        raise ConfigurationError(f"{label} must be a JSON object")
    return value
