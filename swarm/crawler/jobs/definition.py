"""A job's URLs and validated options."""

from __future__ import annotations

import contextlib
import math
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Literal

import orjson

from swarm import wire
from swarm.crawler.extract.parse import check_selectors
from swarm.crawler.jobs.limits import check_limit
from swarm.crawler.jobs.options import OPTIONS, Kind, Option, Part, find_option, options_of
from swarm.errors import ConfigurationError, MalformedInput, SwarmError
from swarm.formatting import shell

__all__ = [
    "InvalidOption",
    "JobDefinition",
    "format_arguments",
    "format_value",
    "normalize_value",
    "resolve_option",
    "split_pairs",
]

#: Where the values come from. It decides how errors name options, and only the command line may name files.
Interface = Literal["command line", "python", "form"]

#: The pseudo-element at the end of a CSS selector.
_PSEUDO_ELEMENT: Final = re.compile(r"::(?:text|attr\([^()]*\))(?=\s*(?:,|$))")
_UNSET: Final[Mapping[Kind, Any]] = {Kind.FLAG: False, Kind.SWITCH: False, Kind.LIST: ()}


class InvalidOption(ConfigurationError, MalformedInput):
    """An option is unknown or has an invalid value. ``option`` is its name."""

    def __init__(self, option: str, message: str, *, hint: str | None = None) -> None:
        super().__init__(message, hint=hint)
        self.option = option


class JobDefinition:
    """A job's URLs and options. ``job[name]`` is an option's parsed value, or its default.

    Args:
        command: ``crawl``, ``submit`` or ``try``.
        urls: The URLs as given. Except in a crawl, they may be the names of URL lists.
        values: The options by key or name. None means that an option is not set.
        interface: The origin of the values.

    Attributes:
        values: The options that are set, by name, before they are parsed.
        spec: The spec of the job's tasks.

    Raises:
        InvalidOption: An option is unknown or invalid.
    """

    def __init__(
        self, command: str, urls: Iterable[str], values: Mapping[str, Any], *, interface: Interface = "command line"
    ) -> None:
        self.command = command
        self.urls = tuple(urls)
        self._interface = interface
        self.values: dict[str, Any] = {}
        self._parsed: dict[str, Any] = {}
        for key, value in values.items():
            option = resolve_option(key, command)
            if value is not None and not (value in ((), [], {}) and option.kind is not Kind.TEXT):
                with self._errors_of(option):
                    self.values[option.name] = normalize_value(option, value, self.spell(option))
                    self._parsed[option.name] = self._parse(option, self.values[option.name])
        self.spec = self._build_spec()

    def __getitem__(self, name: str) -> Any:
        option = OPTIONS[name]
        if name in self._parsed:
            return self._parsed[name]
        if option.default is None:
            return {} if option.kind is Kind.PAIRS else _UNSET.get(option.kind)
        return option.parse(option.default) if option.parse else option.default

    def select(self, part: Part) -> dict[str, Any]:
        """Return the parsed values of the options of one part that are set."""
        return {name: self._parsed[name] for name in OPTIONS if name in self._parsed and OPTIONS[name].part is part}

    def spell(self, option: Option) -> str:
        """Return an option's name as the user wrote it."""
        return {"command line": option.flag, "python": option.name, "form": option.key}[self._interface]

    @contextlib.contextmanager
    def _errors_of(self, option: Option) -> Iterator[None]:
        """Attribute errors to an option, and add its example if they have no hint."""
        try:
            yield
        except SwarmError as exc:
            example = option.example and f"example: {self.spell(option)} {shell.quote(option.example)}"
            raise InvalidOption(option.name, str(exc), hint=exc.hint or example) from exc

    def _parse(self, option: Option, value: Any) -> Any:
        label = self.spell(option)
        if option.kind is Kind.OBJECT and isinstance(value, str):
            is_file = option.is_path and self._interface == "command line" and not value.lstrip().startswith("{")
            label += f" {value}" if is_file else ""
            value = _parse_object(_read_file(value, label) if is_file else value, label)
        _check_range(option, value, label)
        try:
            return option.parse(value) if option.parse else value
        except ValueError as exc:
            raise ConfigurationError(f"{label} {exc}") from exc
        except SwarmError as exc:
            raise ConfigurationError(f"{label}: {exc}", hint=exc.hint) from exc

    def _build_spec(self) -> dict[str, Any]:
        page_fields = [name for name, is_set in self.values.items() if OPTIONS[name].part is Part.FIELD and is_set]
        with self._errors_of(OPTIONS["extract"]):
            if repeated := [name for name in page_fields if name in self["extract"]]:
                raise ConfigurationError(f"{self.spell(OPTIONS['extract'])}: {repeated[0]} is given twice")
        if page_fields:
            self._parsed["extract"] = self["extract"] | {name: f"{name}:" for name in page_fields}
        if self["auto"]:
            self._expand_auto()
        for name, value in self._parsed.items():
            required = OPTIONS[name].requires
            if value and required and not self[required] and not (required == "extract" and self["example"]):
                other = OPTIONS[required]
                hint = other.example and f"example: {self.spell(other)} {shell.quote(other.example)}"
                raise InvalidOption(name, f"{self.spell(OPTIONS[name])} requires {self.spell(other)}", hint=hint)
        if self["extract"]:
            self._check_fields(self["extract"], self["each"])
        values = {name: value for name, value in self.select(Part.SPEC).items() if value}
        return (self["spec"] or {}) | {name: list(one) if type(one) is tuple else one for name, one in values.items()}

    def _expand_auto(self) -> None:
        from swarm.crawler.jobs.auto import expand_auto

        auto = f"{self.spell(OPTIONS['auto'])} {self['auto']}"
        for name in ("example", "each") if self["auto"] != "table" else ("example",):
            if self[name]:
                raise InvalidOption(name, f"{self.spell(OPTIONS[name])} cannot be used with {auto}")
        used = [
            name
            for name in (*self["require"], *self["unique"], *self["download"])
            if name not in self["detail_extract"]
        ]
        self._parsed |= expand_auto(self["auto"], self["extract"], self["each"], used)

    def _check_fields(self, fields: Mapping[str, str], each: str | None) -> None:
        """Reject invalid fields early, because they would fail every task of the job."""
        extract, row, require = (self.spell(OPTIONS[name]) for name in ("extract", "each", "require"))
        # swarm.crawl() has always accepted names such as _id.
        reserved = [name for name, text in fields.items() if name.startswith("_") and text != f"auto:{name}"]
        if reserved and self._interface != "python":
            raise InvalidOption(
                "extract",
                f"{extract} {reserved[0]}: names that start with _ are reserved for columns such as _url and _reason",
                hint=f"example: {extract} {reserved[0].lstrip('_') or 'title'}={fields[reserved[0]]}",
            )
        if each and (pseudo := _PSEUDO_ELEMENT.search(each)):
            raise InvalidOption(
                "each",
                f"{row} {each}: the selector must match elements, not {pseudo.group()}",
                hint=f"to get each element's text, use: --each {_PSEUDO_ELEMENT.sub('', each).strip() or '*'!r} -e "
                "text='normalize-space(.)'",
            )
        try:
            check_selectors(fields, each=each or None)
        except MalformedInput as exc:
            hint = (
                "use CSS such as title=h1::text, or XPath that starts with // or ./; filters follow the selector, "
                "as in 'title=h1 text:'"
            )
            raise InvalidOption("extract", f"{extract}: {exc}", hint=hint) from exc
        if unknown := [name for name in self["require"] if name not in fields and name not in self["example"]]:
            message = f"{require} {unknown[0]} is not an extracted field"
            raise InvalidOption("require", message, hint=f"available fields: {', '.join(fields)}")


def resolve_option(key: str, command: str, *, other_keys: Iterable[str] = ()) -> Option:
    """Return a command's option by its key or name.

    Raises:
        InvalidOption: There is none. The message suggests the most similar option or member of ``other_keys``.
    """
    from swarm.process.settings import nearest

    option = find_option(key)
    if option is not None and command in option.commands:
        return option
    if option is not None:
        raise InvalidOption(key, f"{key} applies to {option.commands[0]}, not to {command}")
    similar = nearest(key.lower(), [*(option.key for option in options_of(command)), *other_keys])
    raise InvalidOption(
        key,
        f"unknown option {key}" + (f"; did you mean {similar}?" if similar else ""),
        hint=None if similar else f"list the options with: swarm {command} --help",
    )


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
        request_type, field = option.limit.split(".")
        check_limit(label, value, getattr(wire, request_type), field)


def _read_file(name: str, label: str) -> bytes:
    try:
        return sys.stdin.buffer.read() if name == "-" else Path(name).read_bytes()
    except OSError as exc:
        raise ConfigurationError(f"{label}: {exc.strerror}") from exc


def _parse_object(text: str | bytes, label: str) -> dict[str, Any]:
    try:
        value = orjson.loads(text)
    except orjson.JSONDecodeError as exc:
        raise ConfigurationError(f"{label} is not valid JSON: {exc}") from exc
    if not isinstance(value, dict):
        raise ConfigurationError(f"{label} must be a JSON object")
    return value


def format_arguments(values: Mapping[str, Any]) -> Iterator[str]:
    """Yield the command-line arguments for options by name, including any secrets."""
    for name, value in values.items():
        option = OPTIONS[name]
        flag = option.short or option.flag
        if option.kind is Kind.SWITCH and value:
            yield flag
        elif option.kind is not Kind.FLAG:
            yield from (word for text in format_value(option, value) for word in (flag, text))
        elif value:
            yield flag


def format_value(option: Option, value: Any) -> Iterable[str]:
    """Return the command-line value of each repetition of an option's flag."""
    match option.kind:
        case Kind.LIST:
            return tuple(value)
        case Kind.PAIRS:
            return [f"{name}={text}" for name, text in value.items()]
        case Kind.SWITCH:
            return ["on" if value else "off"]
        case Kind.OBJECT if not isinstance(value, str):
            return [orjson.dumps(value).decode()]
    return [str(value)]
