"""Help formatting and error reporting, shared by all command-line programs.

Keep this module's imports fast.
"""

from __future__ import annotations

import errno
import os
import re
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from swarm.errors import ConfigurationError, SwarmError
from swarm.system.text.terminal import fit

if TYPE_CHECKING:
    from swarm.system.process.settings import Declared

Decorated = TypeVar("Decorated", bound=Callable[..., Any])
#: Section title → the names of its commands or parameters, in display order.
HelpSections = Mapping[str, Sequence[str]]

EXIT_USAGE: Final = 2
#: The output could not be written.
EXIT_OUTPUT: Final = 1
#: 128 + SIGINT, by shell convention.
EXIT_INTERRUPTED: Final = 130

#: Errors caused by a full or broken device.
DISK_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO})

#: The key in a context's ``meta`` of the command's arguments, in their order.
ARGUMENTS_KEY: Final = "swarm.arguments"
SHORT_HELP_EXAMPLES: Final = 3
EXAMPLE_COLUMNS: Final = 80
#: A shell word with its quotes, or an option with its value.
_ARGUMENT: Final = re.compile(r"""(?:-[\w-]+ (?!-))?(?:'[^']*'|"[^"]*"|\S)+""")


class Command(click.Command):
    """A command whose help has option sections and examples.

    Args:
        examples: Pairs of a description and a command line.
        option_sections: The sections to group options into. Unlisted options follow under "Options".
        tables: Extra sections such as exit codes, as title → term → description.
        alternatives: What to do instead, for each flag that users expect but the command lacks.
        common_options: The space-separated flags that ``-h`` lists. Without them, it is the same as ``--help``.
    """

    def __init__(
        self,
        *args: Any,
        examples: Sequence[tuple[str, str]] = (),
        option_sections: HelpSections | None = None,
        tables: Mapping[str, Mapping[Any, str]] | None = None,
        alternatives: Mapping[str, str] | None = None,
        common_options: str = "",
        **kwargs: Any,
    ) -> None:
        super().__init__(*args, **kwargs)
        self.common_options = common_options
        self.alternatives = alternatives or {}
        self.examples = examples
        self.option_sections = option_sections or {}
        self.tables = tables or {}

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse a command line in which a bare on/off option means "on".

        A single word after such an option is always its value, so that a mistyped "off" is an error.
        """
        options = [param for param in self.params if isinstance(param, click.Option) and not param.is_flag]
        is_switch = {flag: option.metavar == "on|off" for option in options for flag in option.opts}
        args, index = list(args), 0
        while index < len(args) and args[index] != "--":
            value = args[index + 1] if index + 1 < len(args) else "--"
            if is_switch.get(args[index]) and value and not value.strip().isalnum():
                args.insert(index + 1, "on")
            index += 2 if args[index] in is_switch else 1
        ctx.meta[ARGUMENTS_KEY] = tuple(args)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as exc:
            if hint := self.alternatives.get(exc.option_name):
                raise ConfigurationError(f"{ctx.command_path} has no option {exc.option_name}", hint=hint) from None
            raise

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if not self.common_options or "-h" not in ctx.meta.get(ARGUMENTS_KEY, ()):
            super().format_help(ctx, formatter)
            return
        self.format_usage(ctx, formatter)
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text((self.help or "").partition("\n\n")[0])
        _write_examples(formatter, self.examples[:SHORT_HELP_EXAMPLES])
        rows = {flag: row for param in self.params if (row := param.get_help_record(ctx)) for flag in param.opts}
        with formatter.section("Common options"):
            formatter.write_dl([rows[flag] for flag in self.common_options.split()])
        formatter.write_paragraph()
        formatter.write_text(f"Run '{ctx.command_path} --help' for details and all options.")

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        options = [param for param in self.get_params(ctx) if isinstance(param, click.Option)]
        rows = {option.name: row for option in options if (row := option.get_help_record(ctx)) is not None}
        _write_sections(formatter, rows, self.option_sections, default_title="Options")

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, table in self.tables.items():
            with formatter.section(title):
                formatter.write_dl([(str(term), description) for term, description in table.items()])
        _write_examples(formatter, self.examples)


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


def _write_examples(formatter: click.HelpFormatter, examples: Sequence[tuple[str, str]]) -> None:
    if examples:
        with formatter.section("Examples"):
            indent = " " * formatter.current_indent
            for description, command_line in examples:
                formatter.write(f"{indent}# {description}\n{_wrap_command(command_line, indent)}\n")


def _wrap_command(command_line: str, indent: str) -> str:
    """Break a long command between arguments, with shell line continuations."""
    if len(indent + command_line) <= EXAMPLE_COLUMNS:
        return indent + command_line
    program, *arguments = _ARGUMENT.findall(command_line)
    lines = [indent + program]
    for argument in arguments:
        if len(f"{lines[-1]} {argument} \\") <= EXAMPLE_COLUMNS:
            lines[-1] += f" {argument}"
        else:
            lines.append(f"{indent}    {argument}")
    return " \\\n".join(lines)


def _write_sections(
    formatter: click.HelpFormatter, rows: Mapping[str, tuple[str, str]], sections: HelpSections, *, default_title: str
) -> None:
    """Write help rows by section, omitting empty sections so that commands can share one section table."""
    remaining = dict(rows)
    for title, names in (*sections.items(), (default_title, tuple(rows))):
        if section_rows := [remaining.pop(name) for name in names if name in remaining]:
            with formatter.section(title):
                formatter.write_dl(section_rows)


def warn_about_comments(section: type, prefix: str) -> None:
    """Print a warning for each of a section's variables that seems to end in a comment."""
    from swarm.system.process.settings import list_comment_warnings

    for warning in list_comment_warnings(section, os.environ, prefix=prefix):
        click.echo(f"warning: {warning}", err=True)


def setting_option(setting: Declared) -> Callable[[Decorated], Decorated]:
    """Create the click option for a setting, with its default and environment variable in the help."""
    default = f"default: {setting.shown_default}; " if setting.shown_default else ""
    return click.option(
        f"--{setting.option}",
        setting.field,
        metavar=setting.metavar or "|".join(setting.choices) or setting.option.rpartition("-")[2].upper(),
        multiple=setting.many,
        hidden=setting.hidden,
        help=f"{setting.help[:1].upper()}{setting.help[1:].removesuffix('.')}.  [{default}{setting.variable}]",
    )


def run(
    command: click.Command,
    arguments: Sequence[str] | None = None,
    *,
    program: str,
    explain: Callable[[SwarmError], tuple[str | None, int]],
    obj: object = None,
    on_error: Callable[[str, str | None], object] = lambda message, hint: None,
) -> int:
    """Run a command and return its exit code. Errors are printed as a message and a hint, without a traceback.

    Args:
        command: The command to run.
        arguments: Defaults to the process's arguments.
        program: The program name for help and error messages.
        explain: Returns the hint and the exit code for an error.
        obj: A value for the commands, as in ``click.Context.obj``.
        on_error: Called with the message and the hint of an error that has been printed.
    """

    def report(message: str, hint: str | None = None) -> None:
        print_error(message, hint)
        on_error(message, hint)

    try:
        code = command.main(
            args=None if arguments is None else list(arguments), prog_name=program, standalone_mode=False, obj=obj
        )
        sys.stdout.flush()
    except click.Abort:
        return EXIT_INTERRUPTED
    except click.exceptions.NoArgsIsHelpError as exc:
        click.echo(exc.format_message(), err=True)
        return EXIT_USAGE
    except click.ClickException as exc:
        context = getattr(exc, "ctx", None)
        report(
            _format_usage_error(exc, context),
            f"see {context.command_path if context else program} --help for examples",
        )
        return EXIT_USAGE
    except BrokenPipeError:
        # The reader closed the pipe, as ``| head`` does.
        _drop_stdout()
        return EXIT_OUTPUT
    except OSError as exc:
        if exc.filename is not None:
            report(f"{exc.filename}: {exc.strerror}")
            return EXIT_USAGE
        if exc.errno not in DISK_ERRNOS:
            raise
        report(f"cannot write the output: {exc.strerror}")
        _drop_stdout()
        return EXIT_OUTPUT
    except SwarmError as exc:
        hint, code = explain(exc)
        report(str(exc), hint)
        return code
    return code if isinstance(code, int) else 0


def print_error(message: str, hint: str | None = None) -> None:
    """Print an error and an optional hint to stderr."""
    label = "error: "
    lines = [label + message, *(" " * len(label) + line for line in (hint or "").splitlines())]
    click.echo(fit("\n".join(lines), sys.stderr, indent=len(label)), err=True)


def _drop_stdout() -> None:
    """Redirect stdout to the null device, so that Python's final flush does not fail again."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _format_usage_error(error: click.ClickException, context: click.Context | None) -> str:
    if isinstance(error, click.NoSuchOption) and context is not None:
        return _format_unknown_option(context, error.option_name)
    sentence = error.format_message().rstrip(".")
    return sentence[:1].lower() + sentence[1:]


def _format_unknown_option(context: click.Context, flag: str) -> str:
    """Suggest a similar option, or the right position if the option belongs to a parent command."""
    from swarm.system.process.settings import nearest

    message = f"{context.command_path} has no option {flag}"
    ancestor = context.parent
    while ancestor is not None:
        if flag in _visible_options(ancestor):
            subcommand = context.command_path.removeprefix(f"{ancestor.command_path} ")
            return f"{message}: it goes before {subcommand}, as in {ancestor.command_path} {flag} … {subcommand}"
        ancestor = ancestor.parent
    suggestion = nearest(flag, _visible_options(context))
    return message + (f"; did you mean {suggestion}?" if suggestion else "")


def _visible_options(context: click.Context) -> list[str]:
    """Return the long options that a command's help lists."""
    options = [
        param for param in context.command.get_params(context) if isinstance(param, click.Option) and not param.hidden
    ]
    return [text for param in options for text in param.opts if text.startswith("--")]
