"""The options of ``swarm python``, and a parser of its ordinary command lines.

The command's own time is added to every program's, and importing click takes longer than many programs do. click
therefore gets only what this parser declines, such as help and mistakes. Keep this module's imports fast.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from swarm.apps.programs.launcher.launch import launch_program
from swarm.errors import SwarmError


class Option(NamedTuple):
    """An option. Without a metavar or choices, it is a flag."""

    name: str
    help: str
    metavar: str | None = None
    is_repeatable: bool = False
    choices: tuple[str, ...] = ()

    @property
    def is_flag(self) -> bool:
        return self.metavar is None and not self.choices


OPTIONS: Final = {
    "--on": Option(
        "on",
        "Also use these hosts, through ssh, or the machine on which a command can start sh. Prefix N* for several "
        "workers. Repeatable; the default is SWARM_ON.",
        "HOSTS|COMMAND",
        is_repeatable=True,
    ),
    "--local": Option("local", "Use only this machine, even with --on or a login."),
    "--with-local": Option(
        "with_local", "Run calls on this machine too, starting at once. Workers help when that saves time."
    ),
    "--no-local": Option("no_local", "Do not move a call to this machine if workers cannot serve it."),
    "--accept-gaps": Option(
        "accept_gaps", "Use a worker's result even if the call has missed a file, a variable or the network."
    ),
    "--read": Option("read", "Let calls only read this directory or file. Repeatable.", "PATH", is_repeatable=True),
    "--files": Option(
        "files", "Let calls read and write this directory or file. Repeatable.", "PATH", is_repeatable=True
    ),
    "--grant": Option(
        "grant",
        "With --on, let calls in a sandbox read a host's directory, or use its network or GPU. Repeatable.",
        "DIR|network|gpu",
        is_repeatable=True,
    ),
    "--resume": Option("resume", "Reuse the previous run's results, where code and data are unchanged."),
    "--dry-run": Option("dry_run", "List the code and files that would be sent. The program does not run."),
    "--env": Option("env", "Send this environment variable, even a secret. Repeatable.", "NAME", is_repeatable=True),
    "--trust-results": Option("trust_results", "Unpickle any result, and use only workers that the operator trusts."),
    "--name": Option("name", "The name of the jobs. The default is the program's.", "TEXT"),
    "--label": Option("labels", "Use only workers that have this label. Repeatable.", "TEXT", is_repeatable=True),
    "--trusted-only": Option("trusted_only", "Use only workers that the operator trusts."),
    "--acceptance": Option(
        "acceptance",
        "With spot-check, repeat a sample of the tasks on other workers. The calls must be deterministic.",
        choices=("trust", "spot-check"),
    ),
    "--reward": Option("reward", "The reward per task, such as 20gwei. A chunk of calls is one task.", "AMOUNT"),
    "--budget": Option("budget", "The maximum total of the rewards, over all of the program's pools.", "AMOUNT"),
    "--settle": Option("settle", "Pay for each task on chain, or with vouchers.", choices=("task", "channel")),
}
#: The flags that say where calls run. They exclude each other.
PLACES: Final = ("local", "with_local", "no_local")


def start_program(arguments: Sequence[str], values: Mapping[str, Any]) -> NoReturn:
    """Replace this process with the program, given the value of each option."""
    options = dict(values)
    is_local = options.pop("local")
    is_dry_run = options.pop("dry_run")
    options["with_local"] = options["with_local"] or None
    if options.pop("no_local"):
        options["with_local"] = False
    launch_program(arguments, options, is_local=is_local, is_dry_run=is_dry_run)


def start_without_click(words: Sequence[str]) -> None:
    """Start the program of an ordinary command line. Return if click must parse it, or report its error."""
    if parsed := parse_ordinary(words):
        with contextlib.suppress(SwarmError, OSError):
            start_program(*parsed)


def parse_ordinary(words: Sequence[str]) -> tuple[list[str], dict[str, Any]] | None:
    """Return Python's arguments and the value of each option, or None if the command line needs more checks."""
    values: dict[str, Any] = {option.name: _get_default(option) for option in OPTIONS.values()}
    arguments = list(words)
    while arguments and (option := OPTIONS.get(arguments[0])):
        del arguments[0]
        if option.is_flag:
            values[option.name] = True
        elif option.is_repeatable and arguments:
            values[option.name] += (arguments.pop(0),)
        else:
            return None
    if not arguments or sum(values[name] for name in PLACES) > 1:
        return None
    has_lists = bool(values["files"] or values["read"] or values["on"])
    return (arguments, values) if _starts_program(arguments[0], has_lists=has_lists) else None


def _starts_program(word: str, *, has_lists: bool) -> bool:
    if word.startswith("-"):
        return word in ("-c", "-m")
    return word.endswith(".py") or not has_lists  # in --read a b or --on a b, the second value is not a script


def _get_default(option: Option) -> object:
    if option.is_repeatable:
        return ()
    return False if option.is_flag else None
