"""Declarative settings.

A section is an ``attrs.frozen`` class whose fields are declared with ``setting``. Each declaration provides the
command-line option, environment variable, help text, documentation and parser. An entry point calls ``load`` once and
passes the section, or values from it, to the code that needs them.

This module does not read ``os.environ`` or depend on a CLI library. Its only file system access is to check for an
existing data directory.
"""

from __future__ import annotations

import contextlib
import difflib
import math
import os
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

import attrs

from swarm.errors import ConfigurationError

ENVIRONMENT_PREFIX: Final = "SWARM_"

#: Environment variables of the client and the development tools, which belong to no section.
OTHER_VARIABLES: Final = frozenset(
    {
        "SWARM_CACHE",
        "SWARM_CHECKPOINT",
        "SWARM_IPFS",
        "SWARM_IPFS_TOKEN",
        "SWARM_JOURNAL_MB",
        "SWARM_KEY",
        "SWARM_KUBO",
        "SWARM_NODEJS",
        "SWARM_ON",
        "SWARM_PLAIN_HTTP",
        "SWARM_PROFILE",
        "SWARM_REUSE_UNVERIFIED",
        "SWARM_SEAWEEDFS",
        "SWARM_URL",
        "SWARM_VENV",
        "SWARM_WITH_LOCAL",
    }
)

#: Kubernetes gives each pod these for every Service, such as one named ``swarm-root``. This matches ``NAME=VALUE``.
_KUBERNETES_VARIABLE: Final = re.compile(
    r"\w+_(SERVICE_HOST=|SERVICE_PORT\w*=|PORT=(tcp|udp|sctp)://|PORT_\d+_(TCP|UDP|SCTP)\w*=)"
)
#: A smaller limit without a unit was probably meant in megabytes or gigabytes.
_MIN_BARE_LIMIT_BYTES: Final = 1_000_000

_METADATA: Final = "swarm_setting"
_BYTE_UNITS: Final = {
    "": 1,
    "b": 1,
    "k": 1000,
    "kb": 1000,
    "m": 1000**2,
    "mb": 1000**2,
    "g": 1000**3,
    "gb": 1000**3,
    "t": 1000**4,
    "tb": 1000**4,
    "ki": 1024,
    "kib": 1024,
    "mi": 1024**2,
    "mib": 1024**2,
    "gi": 1024**3,
    "gib": 1024**3,
    "ti": 1024**4,
    "tib": 1024**4,
}
_TIME_UNITS: Final = {"": 1.0, "ms": 0.001, "s": 1.0, "m": 60.0, "min": 60.0, "h": 3600.0, "d": 86_400.0}

S = TypeVar("S")
_Parser = TypeVar("_Parser", bound=Callable[..., Any])


@attrs.frozen(kw_only=True)
class Declared:
    """The declaration of one setting.

    Args:
        field: The attribute name in the section.
        option: The command-line option, without leading dashes.
        variable: The environment variable.
        default: The default value.
        unit: The unit of a bare number, for display.
        help: The help text.
        parse: Converts a string to a value. On failure, it raises ``ValueError`` with a noun phrase that describes
            valid input.
        many: Whether the option can be repeated. In the environment, values are separated by commas.
        secret: Whether the value must never be displayed.
        hidden: Whether to omit the option from ``--help``.
        choices: The valid values, if there is a fixed set.
        in_data_home: Whether the default directory moves from ``~/.local/share`` to ``XDG_DATA_HOME`` if that is set.
        metavar: The name of the value in ``--help``. The default is that of the parser, such as ``SIZE``.
    """

    field: str
    option: str
    variable: str
    default: Any
    unit: str | None
    help: str
    parse: Callable[[str], Any]
    many: bool
    secret: bool
    hidden: bool
    choices: tuple[str, ...]
    in_data_home: bool
    metavar: str | None = None

    @property
    def shown_default(self) -> str:
        """The default formatted for help, such as ``30d``, or an empty string if there is none."""
        match self.default:
            case None:
                return self.unit or ""
            case ():
                return ""
            case bool(is_on):
                return "on" if is_on else "off"
            case int(size) if self.unit == "bytes":
                return f"{size / 1000**3:g}GB" if size >= 1000**3 else f"{size / 1024**2:g}MiB"
            case float(time_s) if self.unit == "seconds":
                unit = next(unit for unit in ("d", "h", "m", "s") if not time_s % _TIME_UNITS[unit])
                return f"{time_s / _TIME_UNITS[unit]:g}{unit}"
            case int(number) | float(number):
                return f"{number:g} {self.unit or ''}".strip()
            case other:
                return str(other)

    def read(self, given: str | Sequence[str], *, source: str) -> Any:
        """Parse a value. ``source`` is the option or variable to name in errors.

        Raises:
            ConfigurationError: The value is invalid.
        """
        texts = [given] if isinstance(given, str) else list(given)
        if self.many:
            return tuple(self._parse_one(text, source) for text in texts)
        (single,) = texts
        return self._parse_one(single, source)

    def _parse_one(self, text: str, source: str) -> Any:
        try:
            return self.parse(text)
        except ValueError as exc:
            display = "the value" if self.secret else repr(text)
            raise ConfigurationError(f"{source}: {display} is not {exc}", hint=self.help) from exc


def setting(
    help: str,  # noqa: A002 -- the conventional name, as in argparse and click
    *,
    default: Any = attrs.NOTHING,
    parse: Callable[[str], Any],
    option: str | None = None,
    unit: str | None = None,
    many: bool = False,
    secret: bool = False,
    hidden: bool = False,
    in_data_home: bool = False,
    metavar: str | None = None,
) -> Any:
    """Declare a field of a section.

    Args:
        help: The help text, in lower case and without a full stop. It is also used as an error hint.
        default: The default value. Omit it for a required setting.
        parse: Converts a string to a value; see ``Declared``.
        option: The option name, if it differs from the field name.
        unit: The unit of a bare number.
        many: Whether the option can be repeated. If so, the value is a tuple.
        secret: Whether to omit the value from ``repr``, logs and errors.
        hidden: Whether to omit the option from ``--help``.
        in_data_home: See ``Declared``.
        metavar: See ``Declared``.
    """
    if many and default is attrs.NOTHING:
        default = ()
    metadata = {"help": help, "parse": parse, "option": option, "unit": unit, "many": many}
    metadata |= {"secret": secret, "hidden": hidden, "in_data_home": in_data_home, "metavar": metavar}
    return attrs.field(default=default, repr=not secret, metadata={_METADATA: metadata})


def declared(section: type, *, prefix: str = ENVIRONMENT_PREFIX) -> tuple[Declared, ...]:
    """Return a section's settings in declaration order."""
    return tuple(_declare(field, prefix) for field in attrs.fields(section) if _METADATA in field.metadata)


def _declare(field: attrs.Attribute[Any], prefix: str) -> Declared:
    arguments = dict(field.metadata[_METADATA])
    option = arguments.pop("option") or field.name.replace("_", "-")
    arguments["metavar"] = arguments["metavar"] or getattr(arguments["parse"], "metavar", None)
    return Declared(
        field=field.name,
        option=option,
        variable=prefix + option.replace("-", "_").upper(),
        default=field.default,
        choices=getattr(arguments["parse"], "choices", ()),
        **arguments,
    )


def load(
    section: type[S],
    given: Mapping[str, Any],
    environment: Mapping[str, str],
    *,
    prefix: str = ENVIRONMENT_PREFIX,
    other_prefixes: Sequence[str] = (),
) -> S:
    """Build a section. Command-line values override the environment, which overrides the defaults.

    Args:
        section: The ``attrs`` class.
        given: Command-line values by field name. None and () mean unset. Values other than strings are treated as
            already parsed.
        environment: The environment. Unknown variables that start with ``prefix`` are errors.
        prefix: The prefix of this program's variables.
        other_prefixes: Other programs' prefixes to ignore.

    Raises:
        ConfigurationError: A value is invalid or missing, or a name is unknown.
    """
    settings = declared(section, prefix=prefix)
    fields = {declaration.field for declaration in settings}
    for name in given:
        if name not in fields:
            raise _unknown_name_error("setting", name, fields)
    variables = {declaration.variable for declaration in settings} | OTHER_VARIABLES
    for name in environment:
        if name.startswith(prefix) and name not in variables and not name.startswith(tuple(other_prefixes)):
            _reject_variable(name, environment[name], variables)
    values: dict[str, Any] = {}
    for declaration in settings:
        argument = given.get(declaration.field)
        env_value = environment.get(declaration.variable)
        if argument is not None and argument != ():
            values[declaration.field] = (
                declaration.read(argument, source=f"--{declaration.option}") if _is_text(argument) else argument
            )
        elif env_value is not None:
            values[declaration.field] = declaration.read(
                split_values(env_value) if declaration.many else env_value, source=declaration.variable
            )
        elif declaration.default is attrs.NOTHING:
            raise ConfigurationError(
                f"--{declaration.option} is required", hint=f"{declaration.help}; or set {declaration.variable}"
            )
        elif declaration.in_data_home:
            values[declaration.field] = _in_data_home(declaration.default, environment)
    return section(**values)


def _reject_variable(name: str, value: str, known: Collection[str]) -> None:
    """Raise an error for an unknown variable, unless Kubernetes has set it."""
    if not _KUBERNETES_VARIABLE.match(f"{name}={value}"):
        raise _unknown_name_error("environment variable", name, known)


def list_comment_warnings(
    section: type, environment: Mapping[str, str], *, prefix: str = ENVIRONMENT_PREFIX
) -> list[str]:
    """Return a warning for each variable that seems to end in a comment. systemd and Docker keep those in a value."""
    return [
        f"{declaration.variable} is used as written, with the comment after it"
        for declaration in declared(section, prefix=prefix)
        if re.search(r"\s#(\s|[^\W\d])", environment.get(declaration.variable, ""))
    ]


def split_values(variable: str) -> list[str]:
    """Return the values of a repeatable option in an environment variable."""
    return [part.strip() for part in variable.split(",") if part.strip()]


def _in_data_home(default: Path, environment: Mapping[str, str]) -> Path:
    """Return the directory under ``XDG_DATA_HOME``, unless data already exists only at the default location."""
    base = Path(environment.get("XDG_DATA_HOME") or "")
    if not base.is_absolute():  # the XDG specification says to ignore relative paths
        return default
    xdg_path = base.joinpath(*default.parts[-2:])
    return default if os.path.exists(default.expanduser()) and not os.path.exists(xdg_path) else xdg_path


def _is_text(value: Any) -> bool:
    return isinstance(value, str) or (isinstance(value, (tuple, list)) and all(isinstance(part, str) for part in value))


def _unknown_name_error(kind: str, name: str, known: Collection[str]) -> ConfigurationError:
    suggestion = nearest(name, known)
    hint = f"did you mean {suggestion}?" if suggestion else f"valid names: {', '.join(sorted(known))}"
    return ConfigurationError(f"unknown {kind} {name}", hint=hint)


def nearest(name: str, known: Collection[str]) -> str | None:
    """Return the known name most similar to ``name``, or None if none is close."""
    return next(iter(difflib.get_close_matches(name, sorted(known), n=1, cutoff=0.6)), None)


# ── parsers ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _with_metavar(metavar: str) -> Callable[[_Parser], _Parser]:
    """Name a parser's kind of value for ``--help``."""

    def decorate(parse: _Parser) -> _Parser:
        parse.metavar = metavar  # type: ignore[attr-defined]
        return parse

    return decorate


def text(given: str) -> str:
    """Parse a non-empty string."""
    if not given.strip():
        raise ValueError("a non-empty string")
    return given.strip()


@_with_metavar("FILE")
def directory(given: str) -> Path:
    """Parse a path, expanding ``~``."""
    return Path(text(given)).expanduser()


def switch(given: str) -> bool:
    """Parse a boolean: on/off, yes/no, true/false or 1/0."""
    word = given.strip().lower()
    if word in {"on", "yes", "true", "1"}:
        return True
    if word in {"off", "no", "false", "0"}:
        return False
    raise ValueError("on or off")


switch.choices = ("on", "off")  # type: ignore[attr-defined]


def count(minimum: int, maximum: int) -> Callable[[str], int]:
    """Return a parser for integers in an inclusive range."""

    @_with_metavar("N")
    def parse(raw: str) -> int:
        with contextlib.suppress(ValueError):
            if minimum <= (value := int(raw)) <= maximum:
                return value
        raise ValueError(f"a whole number from {minimum} to {maximum}")

    return parse


def number(minimum: float, maximum: float = math.inf) -> Callable[[str], float]:
    """Return a parser for numbers in an inclusive range."""

    @_with_metavar("N")
    def parse(raw: str) -> float:
        with contextlib.suppress(ValueError):
            if minimum <= (value := float(raw)) <= maximum:
                return value
        raise ValueError(f"a number from {minimum:g} to {maximum:g}")

    return parse


def choice(*choices: str) -> Callable[[str], str]:
    """Return a case-insensitive parser for a fixed set of values."""

    def parse(raw: str) -> str:
        word = raw.strip().lower()
        if word not in choices:
            suggestion = nearest(word, choices)
            raise ValueError(f"one of {', '.join(choices)}" + (f" (did you mean {suggestion}?)" if suggestion else ""))
        return word

    parse.choices = choices  # type: ignore[attr-defined]
    return parse


@_with_metavar("TIME")
def duration_s(given: str) -> float:
    """Parse a duration into seconds. The optional unit is ms, s, m, h or d."""
    return _parse_with_unit(given, _TIME_UNITS, "a duration such as 8, 90s, 5m or 2h")


@_with_metavar("SIZE")
def bytes_size(given: str) -> int:
    """Parse a size such as 4096, 500MB or 10GiB into bytes."""
    return int(_parse_with_unit(given, _BYTE_UNITS, "a size such as 500MB or 10GiB"))


@_with_metavar("SIZE")
def limit_bytes(given: str) -> int:
    """Parse a limit on memory, disk space or traffic. A small number needs a unit."""
    size_bytes = bytes_size(given)
    if not given.strip()[-1].isalpha() and 0 < float(given) < _MIN_BARE_LIMIT_BYTES:
        raise ValueError(f"a size with a unit, such as {given.strip()}MB or {given.strip()}GB")
    return size_bytes


@_with_metavar("AMOUNT")
def amount_wei(given: str) -> int:
    """Parse an amount of ether with a unit."""
    from swarm.eth.amounts import parse_wei

    try:
        return parse_wei(given)
    except ConfigurationError:
        raise ValueError("an amount with a unit, such as 0.001eth or 20gwei") from None


def _parse_with_unit(raw: str, units: Mapping[str, float], expected: str) -> float:
    match = re.fullmatch(r"\s*([0-9]+(?:\.[0-9]+)?)\s*([A-Za-z]*)\s*", raw)
    if match is None or match[2].lower() not in units:
        raise ValueError(expected)
    return float(match[1]) * units[match[2].lower()]
