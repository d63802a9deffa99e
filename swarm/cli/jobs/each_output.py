"""What ``swarm each`` prints while its commands run."""

from __future__ import annotations

import codecs
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from swarm.apps.crawler.reports.decisions import ExitCode
from swarm.apps.each.formats import MISSING_PROGRAM
from swarm.apps.each.journal import Ended, Journal
from swarm.cli.base import print_notice
from swarm.system.text.counts import number_of
from swarm.system.text.shell import quote
from swarm.system.text.terminal import escape_line, escape_text, is_terminal, unwrap

#: The cause of a failure that is only counted.
NOT_RUN: Final = "it has not run"
REPEAT_REMEDY: Final = "If you repeat this command, only those run again."
_READ_BYTES: Final = 65_536
_MAX_SHOWN_CHARS: Final = 200
_PROGRAM_REMEDY: Final = """\
  Install the program on the workers, activate a conda environment that has it,
  or put it in this directory and write ./NAME."""


class Printer:
    """The printer of a run's commands, in the order of the inputs."""

    def __init__(self, journal: Journal) -> None:
        self._journal: Final = journal
        self._printed = 0
        self._missing: Final[set[str]] = set()
        self._is_terminal: Final = is_terminal(sys.stdout)

    def print_ended(self) -> None:
        while (ended := self._journal.find_next(self._printed)) is not None:
            self._printed = ended.number
            self._print_output(ended)
            if ended.failure is not None:
                self.print_failure(ended)
            elif ended.errors != b"":
                self._print_errors(ended)

    def finish(self, *remedies: str) -> int:
        """Print the rest and a summary, and return the exit code."""
        self.print_ended()
        total, _, failed = self._journal.count()
        if not failed:
            self._journal.forget_volatile()
            return ExitCode.OK
        print_notice(f"{failed:,} of {number_of(total, 'command', grouped=True)} failed.")
        for remedy in remedies:
            print_notice(remedy)
        return ExitCode.INCOMPLETE

    def _print_output(self, ended: Ended) -> None:
        with self._journal.open_output(ended) as output:
            if self._is_terminal:  # a worker must not control the terminal
                for text in codecs.iterdecode(iter(lambda: output.read(_READ_BYTES), b""), "utf-8", "replace"):
                    sys.stdout.write(escape_text(text))
            else:
                shutil.copyfileobj(output, sys.stdout.buffer)
                sys.stdout.buffer.flush()

    def _print_errors(self, ended: Ended) -> None:
        if is_terminal(sys.stderr):
            for line in self._read_errors(ended):
                _print_error(line)
            return
        with self._journal.open_errors(ended) as errors:
            sys.stderr.flush()
            shutil.copyfileobj(errors, sys.stderr.buffer)
            sys.stderr.buffer.flush()

    def print_failure(self, ended: Ended) -> None:
        if ended.failure == NOT_RUN:
            return
        if ended.failure != MISSING_PROGRAM:
            _print_error(f"failed: {quote(os.fsdecode(ended.argument))[:_MAX_SHOWN_CHARS]}: {ended.failure}")
            for line in self._read_errors(ended):
                for part in line.splitlines() or [line]:  # a progress bar ends its lines with carriage returns
                    _print_error(f"  {escape_line(part.expandtabs())}")
        elif (errors := "\n".join(self._read_errors(ended))) not in self._missing:
            self._missing.add(errors)
            _print_error(f"failed: {escape_line(errors)}\n{_PROGRAM_REMEDY}")

    def _read_errors(self, ended: Ended) -> Iterator[str]:
        """Yield the lines of a command's error output. A very long one comes in parts."""
        with self._journal.open_errors(ended) as errors:
            while line := errors.readline(_READ_BYTES):
                yield line.decode(errors="replace").removesuffix("\n")


@contextmanager
def explain_interruption() -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        print_notice("Cancelling the unfinished commands. To run them, repeat this command.")
        raise


@contextmanager
def show_progress(total: int, completed: int, title: str = "Commands") -> Iterator[Callable[[], None]]:
    """Show a bar if standard error is a terminal, and yield a function that advances it."""
    if not is_terminal(sys.stderr):
        yield lambda: None
        return
    from rich import progress  # it is slow to import
    from rich.console import Console

    from swarm.cli.output import show_live

    bar = progress.Progress(
        title,
        progress.BarColumn(),
        progress.MofNCompleteColumn(),
        progress.TimeRemainingColumn(),
        console=Console(file=unwrap(sys.stderr), soft_wrap=True, markup=False, emoji=False, highlight=False),
        redirect_stdout=is_terminal(sys.stdout),
        transient=True,
        refresh_per_second=4,
    )
    row = bar.add_task(title, total=total, completed=completed)
    with show_live(bar):
        yield lambda: bar.advance(row)


def _print_error(text: str) -> None:
    sys.stderr.write(f"{escape_text(text)}\n")  # click.echo would write past the progress bar
