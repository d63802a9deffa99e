"""The ``swarm each`` command. ``each_run`` has its slow imports."""

from __future__ import annotations

import os
import re
from typing import Any, Final

import click

from swarm.cli.flags import add_flags
from swarm.client.jobs.common_options import ACCEPTANCE, BUDGET, LABEL, NAME, REWARD, SETTLE, TRUSTED_ONLY
from swarm.client.jobs.job_options import JobOptions
from swarm.client.jobs.validation import is_set, parse_option
from swarm.errors import ConfigurationError
from swarm.system.process.command_line import Command

_QUOTING_HINT: Final = "quote the whole command: swarm each 'gzip -k {}' *.txt --files ."
_SEPARATOR: Final = re.compile(r"::::\+?|:::\+")
_JOB_OPTIONS: Final = (
    NAME._replace(help="Job name.  [default: the program]"),
    LABEL,
    TRUSTED_ONLY._replace(help="Use only workers that the operator trusts."),
    ACCEPTANCE,
    REWARD._replace(help="Reward per command that succeeds, such as 20gwei."),
    BUDGET,
    SETTLE,
)


class _EachCommand(Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse a command line in which a pattern such as ``*`` may have matched a file that looks like an option."""
        end = args.index("--") if "--" in args else len(args)
        words = [f"./{word}" if word.startswith("-") and os.path.lexists(word) else word for word in args[:end]]
        try:
            return super().parse_args(ctx, words + args[end:])
        except click.NoSuchOption as exc:
            if exc.possibilities:
                raise
            raise ConfigurationError(f"swarm each has no option {exc.option_name}", hint=_QUOTING_HINT) from None


@click.command(
    cls=_EachCommand,
    short_help="Run a shell command for each input.",
    tables={
        "Placeholders": {
            "{}": "The input, such as scans/p1.png",
            "{.}": "Without its extension: scans/p1",
            "{/}": "Its name: p1.png",
            "{//}": "Its directory: scans",
            "{/.}": "Its name without the extension: p1",
            "{#}": "Its number, from 1",
        }
    },
    examples=[
        ("recognise the text of scans", "swarm each 'tesseract {} text/{/.}' scans/*.png --files text"),
        ("give each command its index", "swarm each 'samtools idxstats {}' *.bam --read '{}.bai'"),
        ("read the inputs from a pipe", "find logs -type f -print0 | swarm each -0 'gzip -k {}' --files logs"),
        ("run a script of your own", "seq 100 | swarm each './simulate.sh {}' --read model.dat"),
        ("pay, and collect the outputs later", "swarm each 'gzip -k {}' *.csv --files . --reward 20gwei --detach"),
    ],
)
@click.argument("command")
@click.argument("inputs", nargs=-1, metavar="[INPUT]...")
@click.option("--files", multiple=True, metavar="DIR", help="Save what commands write in this directory. Repeatable.")
@click.option(
    "--read", multiple=True, metavar="PATH", help="Give commands this path or pattern, such as '{}.bai'. Repeatable."
)
@click.option("--env", multiple=True, metavar="NAME", help="Send this environment variable, even a secret. Repeatable.")
@click.option("-0", "--null", is_flag=True, help="Split standard input at null bytes, as find -print0 writes them.")
@click.option("--dry-run", is_flag=True, help="List the commands and what would be sent. Nothing runs.")
@click.option("--detach", is_flag=True, help="Print the job's ID and exit. Later, run: swarm results JOB --into .")
@click.option("--force", is_flag=True, help="Also run the commands that have succeeded before.")
@click.option("--overwrite", is_flag=True, help="Let commands replace or delete your files in --files.")
@click.option("--accept-gaps", is_flag=True, help="Accept commands that miss files, and drop stray outputs.")
@click.option("--local", is_flag=True, help="Use only this machine, even with a login.")
@click.option("-j", "--jobs", type=click.IntRange(1), metavar="N", help="Run at most this many commands at once.")
@click.option("--timeout", metavar="DURATION", help="Kill an attempt after this time, such as 2h.  [default: 7d]")
@click.option("--attempts", type=int, metavar="N", help="Try a command that fails this many times.")
@click.option("--cores", type=int, metavar="N", help="The cores that each command reserves.  [default: 1]")
@click.option("--memory", metavar="SIZE", help="The memory that each command reserves, such as 8GB.")
@click.option("--gpus", type=int, metavar="N", help="The NVIDIA GPUs that each command has to itself.")
@click.option(
    "--checkpoint",
    is_flag=True,
    help="Resume an interrupted command with its files, if it has saved a state in $SWARM_CHECKPOINT.",
)
@click.option(
    "--away", metavar="DURATION", help="With --checkpoint, wait this long for an absent worker.  [default: 1h]"
)
@add_flags(_JOB_OPTIONS)
def each(**options: Any) -> int:
    """Run a shell command for each INPUT, or each line of standard input.

    COMMAND is one argument for bash, so quote it. Without a login and without --files, it runs in this directory, and
    changes your files. Otherwise, it gets only its input, the files that it names and the paths of --read, and fails if
    it looks for another file of yours.

    Standard output is printed in the order of the inputs. If a command fails, the others continue, and the exit code is
    4. Repeat the same line to complete the run.
    """
    from swarm.cli.jobs.each_run import run_each

    if separator := next(filter(_SEPARATOR.fullmatch, options["inputs"]), None):
        hint = "it takes one list of inputs, after the command or on standard input"
        raise ConfigurationError(f"swarm each has no separator {separator}", hint=hint)
    if options["inputs"][:1] == (":::",):
        raise ConfigurationError("swarm each needs no :::", hint="list the inputs directly after the command")
    if ":::" in options["inputs"] or (options["command"].isalnum() and "{}" in options["inputs"]):
        raise ConfigurationError("the command must be one argument, followed by the inputs", hint=_QUOTING_HINT)
    given = [option for option in _JOB_OPTIONS if is_set(option, options[option.name])]
    parsed = {option.name: parse_option(option, options[option.name], "command line")[1] for option in given}
    job_options = JobOptions.from_parsed(parsed, "command line")
    job_options.check_payment()
    return run_each(options, job_options)
