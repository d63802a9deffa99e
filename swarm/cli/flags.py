"""Command-line flags, generated from the declarations in ``swarm.apps.crawler.jobs.options``."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

import click

from swarm.apps.crawler.jobs.options import OPTIONS
from swarm.client.jobs.option_types import Kind, Option
from swarm.system.process.command_line import Decorated

_TYPES: Final = {Kind.INTEGER: click.INT, Kind.NUMBER: click.FLOAT, Kind.SWITCH: click.BOOL}


def add_flags(options: Iterable[Option | str], *, has_defaults: bool = True) -> Callable[[Decorated], Decorated]:
    """Add the flags of some options, or option names, to a command. Without defaults, an omitted flag is None or ()."""
    declared = [OPTIONS[option] if isinstance(option, str) else option for option in options]

    def decorate(command: Decorated) -> Decorated:
        for option in reversed(declared):
            command = _build_flag(option, has_default=has_defaults)(command)
        return command

    return decorate


def _build_flag(option: Option, *, has_default: bool) -> Callable[[Decorated], Decorated]:
    settings: dict[str, Any] = {"help": option.help, "metavar": option.metavar}
    if option.kind is Kind.FLAG:
        settings |= {"is_flag": True, "default": False if has_default else None}
    elif choices := option.list_choices():
        settings["type"] = click.Choice(choices)
    elif option.bounds:
        settings["type"] = (click.IntRange if option.kind is Kind.INTEGER else click.FloatRange)(*option.bounds)
    else:
        settings["type"] = _TYPES.get(option.kind, click.STRING)
    if has_default and option.default is not None:
        settings |= {"default": option.default, "show_default": True}
    flags = filter(None, (option.flag, option.short))
    return click.option(*flags, option.name, multiple=option.kind in (Kind.LIST, Kind.PAIRS), **settings)
