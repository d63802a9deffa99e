"""How all our programs take their command line: examples in the help; a line of what went wrong, one of what to do.

This module knows no command, and imports nothing slow.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarm.errors import SwarmError

if TYPE_CHECKING:
    from swarm.settings import Declared

__all__ = ["EXIT_USAGE", "Command", "complain", "run", "setting_option"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])
#: Section title → the names of its commands or parameters, in display order.
HelpSections = Mapping[str, Sequence[str]]

EXIT_USAGE: Final = 2
#: The output couldn't be written.
EXIT_OUTPUT: Final = 1
#: 128 + SIGINT, as shells have it.
EXIT_INTERRUPTED: Final = 130

#: What a write ends with where there is no room, or the device is broken.
FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})


class Command(click.Command):
    """A command whose help has option sections and examples.

    Args:
        examples: Pairs of a description and a command line.
        option_sections: The sections to group options into. Unlisted options follow under "Options".
        tables: Extra sections such as exit codes, as title → term → description.
    """

    def __init__(
        self,
        *args: Any,
        examples: Sequence[tuple[str, str]] = (),
        option_sections: HelpSections | None = None,
        tables: Mapping[str, Mapping[Any, str]] | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples
        self.option_sections = option_sections or {}
        self.tables = tables or {}

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        options = [param for param in self.get_params(ctx) if isinstance(param, click.Option)]
        rows = {option.name: row for option in options if (row := option.get_help_record(ctx)) is not None}
        _write_sections(formatter, rows, self.option_sections, default_title="Options")

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, table in self.tables.items():
            with formatter.section(title):
                formatter.write_dl([(str(term), description) for term, description in table.items()])
        if self.examples:
            with formatter.section("Examples"):
                indent = " " * formatter.current_indent
                for description, command_line in self.examples:
                    formatter.write(f"{indent}# {description}\n{indent}{command_line}\n")


class SectionedGroup(click.Group):
    """A group whose help lists its commands in sections. Unlisted commands follow under "Commands"."""

    command_sections: HelpSections

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        names = self.list_commands(ctx)
        name_width = max(map(len, names), default=0)
        rows = {
            name: (name.ljust(name_width), command.get_short_help_str(formatter.width - name_width - 4))
            for name in names
            if (command := self.get_command(ctx, name)) is not None and not command.hidden
        }
        _write_sections(formatter, rows, self.command_sections, default_title="Commands")


def _write_sections(
    formatter: click.HelpFormatter, rows: Mapping[str, tuple[str, str]], sections: HelpSections, *, default_title: str
) -> None:
    """Write help rows by section, omitting empty sections so that commands can share one section table."""
    remaining = dict(rows)
    for title, names in (*sections.items(), (default_title, tuple(rows))):
        if section_rows := [remaining.pop(name) for name in names if name in remaining]:
            with formatter.section(title):
                formatter.write_dl(section_rows)


def setting_option(one: Declared) -> Callable[[Decorated], Decorated]:
    """The option of a setting; its help says the default and the variable."""
    default = f"default: {one.shown_default}; " if one.shown_default else ""
    return click.option(
        f"--{one.option}",
        one.field,
        metavar="|".join(one.choices) if one.choices else one.option.rpartition("-")[2].upper(),
        multiple=one.many,
        hidden=one.hidden,
        help=f"{one.help}  [{default}{one.variable}]",
    )


def run(
    command: click.Command,
    arguments: Sequence[str] | None = None,
    *,
    program: str,
    explain: Callable[[SwarmError], tuple[str | None, int]],
) -> int:
    """Run a command line; print what went wrong as one line of what and one of what to do.

    Args:
        command: what is run.
        arguments: those of the process, unless given.
        program: what it is called.
        explain: what to do about a fault, and the exit code that tells of it.

    Returns:
        The exit code.
    """
    try:
        code = command.main(
            args=None if arguments is None else list(arguments), prog_name=program, standalone_mode=False
        )
        sys.stdout.flush()
    except click.Abort:
        return EXIT_INTERRUPTED
    except click.exceptions.NoArgsIsHelpError as fault:
        click.echo(fault.format_message(), err=True)
        return EXIT_USAGE
    except click.ClickException as fault:
        context = getattr(fault, "ctx", None)
        complain(_told(fault, context), f"{context.command_path if context else program} --help shows examples")
        return EXIT_USAGE
    except BrokenPipeError:
        # Whoever read us has gone (``| head``); nothing more can be said there, at exit neither.
        _drop_stdout()
        return EXIT_OUTPUT
    except OSError as fault:
        if fault.filename is not None:
            complain(f"{fault.filename}: {fault.strerror}")
            return EXIT_USAGE
        if fault.errno not in FULL:
            raise
        complain(f"the output can't be written: {fault.strerror}")
        _drop_stdout()
        return EXIT_OUTPUT
    except SwarmError as fault:
        hint, code = explain(fault)
        complain(str(fault), hint)
        return code
    return code if isinstance(code, int) else 0


def complain(what: str, hint: str | None = None) -> None:
    """Say on stderr what went wrong, and below it what to do."""
    click.echo(f"error: {what}", err=True)
    for line in (hint or "").splitlines():
        click.echo(f"       {line}", err=True)


def _drop_stdout() -> None:
    """Let what is still to be written go nowhere: Python writes it at exit, and would complain then."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _told(fault: click.ClickException, context: click.Context | None) -> str:
    """What is wrong with a command line, as a clause."""
    if isinstance(fault, click.NoSuchOption) and context is not None:
        return _no_option(context, fault.option_name)
    sentence = fault.format_message().rstrip(".")
    return sentence[:1].lower() + sentence[1:]


def _no_option(context: click.Context, wanted: str) -> str:
    """Name the nearest option that the failing command has, or the command before it that has the very one."""
    from swarm.settings import nearest

    said = f"{context.command_path} has no option {wanted}"
    before = context.parent
    while before is not None:
        if wanted in _options_of(before):
            words = context.command_path.removeprefix(f"{before.command_path} ")
            return f"{said}: it goes before {words}, as in {before.command_path} {wanted} … {words}"
        before = before.parent
    close = nearest(wanted, _options_of(context))
    return said + (f"; did you mean {close}?" if close else "")


def _options_of(context: click.Context) -> list[str]:
    """The long options of a command that its help shows."""
    shown = [one for one in context.command.get_params(context) if isinstance(one, click.Option) and not one.hidden]
    return [text for one in shown for text in one.opts if text.startswith("--")]
