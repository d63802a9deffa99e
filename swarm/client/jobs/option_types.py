"""The types that describe a job option."""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple


class Kind(enum.Enum):
    """The type of an option. The values describe it in error messages."""

    TEXT = "a string"
    INTEGER = "an integer"
    NUMBER = "a number"
    FLAG = "true or false"
    #: A flag that also accepts "on" or "off" on the command line.
    SWITCH = "true (on) or false (off)"
    #: A flag that can be repeated.
    LIST = "a list of strings"
    #: A repeated ``NAME=VALUE`` flag, or a mapping.
    PAIRS = "a table of strings"
    #: JSON text, or a mapping.
    OBJECT = "a JSON object"


class Part(enum.Enum):
    """The destination of an option's value."""

    #: The key of the same name in each task's spec.
    SPEC = enum.auto()
    #: A whole-page field of the same name, such as ``links=links:``.
    FIELD = enum.auto()
    #: Fields that are derived from the value before the job is submitted.
    DERIVED = enum.auto()
    #: The field of the same name in ``CrawlRules``.
    RULES = enum.auto()
    #: Another field of the submission or its tasks.
    JOB = enum.auto()
    #: ``RequestOptions``, which the root keeps secret.
    REQUEST = enum.auto()
    #: The field of the same name in ``LocalSettings``.
    LOCAL = enum.auto()
    #: The command itself, for example to read its input or write its output.
    COMMAND = enum.auto()


class Affects(enum.Enum):
    """What a ``SPEC`` option changes. The root uses this to compare runs and to recheck pages."""

    #: The rows of a page. An incremental crawl reuses rows only if these options are unchanged.
    ROWS = enum.auto()
    #: Which pages yield rows. It is treated like ``ROWS``, except that a recheck omits it.
    PAGES = enum.auto()
    #: How the browser loads a page.
    RENDERING = enum.auto()
    #: The further requests that a page leads to (``swarm.content.steps``).
    STEPS = enum.auto()
    #: Only the job's output.
    OUTPUT = enum.auto()


CRAWL: Final = ("crawl",)
SUBMIT: Final = ("submit",)
ALL: Final = ("crawl", "submit", "try")


class Option(NamedTuple):
    """A job option.

    Attributes:
        key: The flag without its dashes, and the key in a job file.
        kind: The type of the value.
        part: The destination of the value.
        help: The help text.
        metavar: The placeholder for the value in the help.
        short: A one-letter flag, such as ``-e``.
        dest: The name in code, if it is not ``key`` with underscores.
        commands: The commands that accept the option.
        default: The value if the option is omitted.
        choices: The valid values, or a function that returns them.
        bounds: The minimum and maximum of a number that has no ``limit``.
        limit: The field in ``swarm.wire`` whose constraints apply, such as ``CrawlRules.depth``.
        parse: Validates and converts the value. It raises ``SwarmError``, or ``ValueError("must be …")``.
        example: A valid value, for error messages.
        requires: The name of an option that must be set too.
        separator: Divides the name from the value in each entry of a ``LIST``.
        is_path: The value may be a file name. In a job file, it is relative to that file.
        is_secret: The values of the entries are never written to a job file.
        is_literal: The value of this ``REQUEST`` option never names a file, even with a leading ``@``.
        affects: What this ``SPEC`` option changes.
    """

    key: str
    kind: Kind
    part: Part
    help: str
    metavar: str | None = None
    short: str | None = None
    dest: str | None = None
    commands: tuple[str, ...] = ("crawl", "submit")
    default: Any = None
    choices: Sequence[str] | Callable[[], Sequence[str]] = ()
    bounds: tuple[int, int | None] | None = None
    limit: str | None = None
    parse: Callable[[Any], Any] | None = None
    example: str | None = None
    requires: str | None = None
    separator: str | None = None
    is_path: bool = False
    is_secret: bool = False
    is_literal: bool = False
    affects: Affects = Affects.ROWS

    @property
    def name(self) -> str:
        """The option's name in code."""
        return self.dest or self.key.replace("-", "_")

    @property
    def flag(self) -> str:
        """The long flag."""
        return f"--{self.key}"

    def list_choices(self) -> Sequence[str]:
        """Return the valid values, or nothing if any value is valid."""
        return self.choices() if callable(self.choices) else self.choices
