"""Remedies as data, so that each interface can name options and commands as its users know them."""

from __future__ import annotations

import json
from collections.abc import Callable

from swarm.system.text import shell
from swarm.wire import Response


class RemedyStep(Response, frozen=True):
    """The arguments of a ``swarm`` command, or job options with their values. Without values, the user chooses."""

    command: tuple[str, ...] = ()
    options: dict[str, list[str]] = {}  # noqa: RUF012 -- msgspec copies it


#: A sentence of text and steps.
Remedy = tuple[str | RemedyStep, ...]


def build_remedy(template: str, **values: object) -> Remedy:
    """Fill in a template that has its steps in backticks, as in ``use `--click {selector}` or `swarm try```."""
    parts: list[str | RemedyStep] = []
    for index, text in enumerate(template.split("`")):
        if index % 2:
            parts.append(_parse_step(text.split(), values))
        elif text:
            parts.append(text.format_map(values))
    return tuple(parts)


def _parse_step(words: list[str], values: dict[str, object]) -> RemedyStep:
    if words[0] == "swarm":
        return RemedyStep(command=tuple(word.format_map(values) for word in words[1:]))
    options: dict[str, list[str]] = {}
    for word in words:
        if word.startswith("--"):
            option_values = options.setdefault(word.removeprefix("--"), [])
        else:
            option_values.append(word.format_map(values))
    return RemedyStep(options=options)


def format_flags(step: RemedyStep) -> str:
    """Word a step for the command line."""
    words = ["swarm", *step.command] if step.command else []
    for name, values in step.options.items():
        words += [word for value in values if value != "on" for word in (f"--{name}", value)] or [f"--{name}"]
    return shell.join(words)


def format_options(step: RemedyStep) -> str:
    """Format a step's options as a dictionary."""
    return "{" + ", ".join(f'"{name}": {_format_value(values)}' for name, values in step.options.items()) + "}"


def _format_value(values: list[str]) -> str:
    if values == ["on"]:
        return "True"
    if len(values) == 1 and values[0].isdecimal():
        return values[0]
    return json.dumps(values[0] if len(values) == 1 else values, ensure_ascii=False)


def format_remedy(remedy: Remedy, format_step: Callable[[RemedyStep], str] = format_flags) -> str:
    """Return a remedy as text, by default for the command line."""
    return "".join(part if isinstance(part, str) else format_step(part) for part in remedy)
