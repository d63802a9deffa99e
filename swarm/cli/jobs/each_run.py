"""The steps and the messages of ``swarm each`` and ``swarm results --into``."""

from __future__ import annotations

import codecs
import os
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec
from rich import progress
from rich.console import Console

from swarm.apps.crawler.reports.decisions import ExitCode
from swarm.apps.each import jobs
from swarm.apps.each.journal import Ended, Journal
from swarm.apps.each.planning import Plan
from swarm.apps.each.running import Command, run_command
from swarm.apps.each.saving import OutputRefused, save_outcome
from swarm.apps.each.templates import Template
from swarm.apps.functions.definitions import Definition, get_definition, task
from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.programs.files.installed import list_notices, measure_packages
from swarm.cli.base import is_logged_in, print_notice, print_warning
from swarm.cli.output import show_live
from swarm.cli.progress import progress_shown
from swarm.client.jobs.job_options import JobOptions
from swarm.errors import ConfigurationError
from swarm.eth.amounts import show_wei
from swarm.model import Status
from swarm.system.files.outfile import clean_up_on_signals
from swarm.system.process.retention import measure_tree
from swarm.system.process.settings import duration_s
from swarm.system.text.counts import format_list, number_of
from swarm.system.text.ids import shorten_id
from swarm.system.text.shell import quote
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line, escape_text, fit, is_terminal, unwrap
from swarm.wire import MAX_CALL_RUN_S

if TYPE_CHECKING:
    from swarm.client.client import Client

_READ_BYTES: Final = 65_536
#: Linux's limit on one argument or variable.
_MAX_INPUT_BYTES: Final = 131_000
_PROGRAM_REMEDY: Final = """\
  Install the program on the workers, activate a conda environment that has it,
  or put it in this directory and write ./NAME."""


def run_each(options: Mapping[str, Any], job_options: JobOptions) -> int:
    """Run ``swarm each`` with the values of its parameters, and return the exit code."""
    definition = _define_calls(options, job_options)
    plan = _build_plan(options, job_options)
    with closing(Journal(Path())) as journal, clean_up_on_signals():
        _add_commands(plan, journal, options)
        total, skipped, _ = journal.count()
        if skipped:
            print_notice(f"Unchanged since the last run: {skipped:,} of {total:,}. To repeat those, add --force.")
        if options["dry_run"]:
            _print_plan(plan, journal)
            return ExitCode.OK
        printer = _Printer(journal)
        if total > skipped:
            _check_job(journal, job_options, total - skipped, is_forced=options["force"])
            with jobs.open_job(plan, definition, job_options, options["jobs"]) as job:
                if options["detach"]:
                    return _detach(job, journal, total - skipped)
                printer.job = None if plan.is_local else shorten_id(job.id)
                with _explain_interruption(), _show_progress(total, skipped) as advance:
                    for command, outcome in job.run(journal.list_waiting()):
                        printer.save(command, outcome, overwrites=options["overwrite"])
                        printer.print_ended()
                        advance()
        return ExitCode.OK if options["detach"] else printer.finish("If you repeat this command, only those run again.")


def save_job(client: Client, job: str, directory: Path, *, overwrites: bool) -> int:
    """Wait for a job of ``swarm each``, save its outputs in a directory, and return the exit code."""
    with closing(Journal(directory)) as journal:
        for task_id, command in jobs.list_commands(client, job):
            journal.add(command, is_done=journal.has_finished(command, task_id), task=task_id)
        total, skipped, _ = journal.count()
        printer = _Printer(journal)
        with _show_progress(total, skipped) if client.job(job).done else _show_waiting(client, job) as advance:
            for result in client.as_completed(job, raw=True):  # a task that is retried appears again
                if (waiting := journal.find_waiting(result.task)) is not None:
                    printer.save(waiting, jobs.read_result(client, waiting, result), overwrites=overwrites)
                    advance()
        for waiting in journal.list_waiting():
            journal.record_end(waiting, "the job has ended without its result", b"")
        journal.forget_detached(job)
        view = client.job(job)
        remedy = "To run those again, repeat swarm each."
        if view.counts.get(Status.FAILED):
            remedy += f"\nIf nothing needs to change, run: swarm retry {shorten_id(job)}"
        code = printer.finish(remedy)
        total, _, failed = journal.count()
        if total > failed:
            print_notice(f"Saved the outputs of {number_of(total - failed, 'command', grouped=True)}.")
        if view.is_open or view.is_interrupted:
            print_warning("the job may lack some inputs, because swarm each was interrupted")
            return ExitCode.INCOMPLETE
        return code


def _define_calls(options: Mapping[str, Any], job_options: JobOptions) -> Definition:
    if options["away"] and not options["checkpoint"]:
        raise ConfigurationError("--away requires --checkpoint")
    try:
        timeout_s = duration_s(options["timeout"]) if options["timeout"] else MAX_CALL_RUN_S
    except ValueError as exc:
        raise ConfigurationError(f"--timeout must be {exc}") from None
    settings = {name: options[name] for name in ("attempts", "cores", "memory", "gpus", "checkpoint", "away")}
    try:
        decorate = task(timeout=timeout_s, version="1", deterministic=job_options.is_spot_checked, **settings)
    except ConfigurationError as exc:  # it starts with the option's name, and its hint is for Python
        raise ConfigurationError(f"--{exc}") from None
    definition = get_definition(decorate(run_command))
    assert definition is not None  # noqa: S101 -- it has just been decorated
    return definition


def _build_plan(options: Mapping[str, Any], job_options: JobOptions) -> Plan:
    is_local = options["local"] or not is_logged_in()
    if is_local and (options["detach"] or job_options.needs_workers):
        hint = "omit --local" if options["local"] else "log in with: swarm login URL"
        raise ConfigurationError("--detach, --reward, --label and spot checks need a shared swarm", hint=hint)
    plan = Plan(
        Template(options["command"]),
        read=options["read"],
        files=options["files"],
        variables=options["env"],
        is_local=is_local,
        accepts_gaps=options["accept_gaps"],
        is_compared=job_options.is_spot_checked,
    )
    _check_programs(plan)
    return plan


def _check_programs(plan: Plan) -> None:
    for name in plan.template.programs[:1]:  # other words may not be programs
        if "/" in name and os.path.isfile(name) and not os.access(name, os.X_OK):
            raise ConfigurationError(f"{name} is not executable", hint=f"run: chmod +x {quote(name)}")
    for name in (name for name, path in plan.programs.items() if path is None):
        if plan.is_local or ("/" in name and not os.path.isabs(name)):
            hint = f"install it, or activate its conda environment; for a file here, write ./{os.path.basename(name)}"
            raise ConfigurationError(f"{name}: no such program", hint=hint)
        print_warning(f"this machine has no program {name}, so the workers must have their own")


def _add_commands(plan: Plan, journal: Journal, options: Mapping[str, Any]) -> None:
    for number, argument in enumerate(options["inputs"] or _read_inputs(is_null=options["null"]), 1):
        command = plan.build_command(argument, number, journal.has_argument)
        is_done = not options["force"] and journal.has_finished(command)
        if not is_done:
            plan.check_command(command, lambda path: options["overwrite"] or journal.find_writer(path) is not None)
        if options["detach"] and len(msgspec.msgpack.encode(command)) > jobs.MAX_DETACHED_BYTES:
            hint = "put the command in a script, and pass data in files"
            raise ConfigurationError(f"command {number} is too long for --detach", hint=hint)
        journal.add(command, is_done=is_done)


def _read_inputs(*, is_null: bool) -> Iterator[str]:
    if is_terminal(sys.stdin):
        raise ConfigurationError("there are no inputs", hint="list them after the command, or pipe them in")
    separator = b"\0" if is_null else b"\n"
    rest = b""
    while data := sys.stdin.buffer.read(_READ_BYTES):
        if not is_null and b"\0" in data:
            raise ConfigurationError("standard input has null bytes", hint="if they separate the inputs, add -0")
        *lines, rest = (rest + data).split(separator)
        if any(len(line) > _MAX_INPUT_BYTES for line in (*lines[:1], rest)):
            raise ConfigurationError(f"an input is longer than {_MAX_INPUT_BYTES:,} bytes")
        yield from map(os.fsdecode, lines)
    if rest:
        yield os.fsdecode(rest)


def _check_job(journal: Journal, options: JobOptions, count: int, *, is_forced: bool) -> None:
    if not is_forced and (job := journal.find_detached()):
        hint = f"save its outputs first: swarm results {shorten_id(job)} --into .\nor add --force to run them again"
        raise ConfigurationError(f"job {shorten_id(job)} already has some of these commands", hint=hint)
    if options.budget_wei is not None and count * options.reward_wei > options.budget_wei:
        raise ConfigurationError(
            f"the rewards of {number_of(count, 'command', grouped=True)} are {show_wei(count * options.reward_wei)}, "
            f"but the budget is {show_wei(options.budget_wei)}",
            hint="nothing was submitted; raise --budget, or lower --reward",
        )


def _detach(job: jobs.Job, journal: Journal, count: int) -> int:
    def track(commands: Iterable[Command]) -> Iterator[Command]:
        with _show_progress(count, 0, "Submitting") as advance:
            for command in commands:
                yield command
                advance()

    job.detach(track(journal.list_waiting()))
    journal.record_detached(job.id)
    click.echo(shorten_id(job.id))
    print_notice(f"To save the outputs, run: swarm results {shorten_id(job.id)} --into .")
    return ExitCode.OK


def _print_plan(plan: Plan, journal: Journal) -> None:
    count = size_bytes = 0
    for command in journal.list_waiting():
        click.echo(plan.template.show(plan.template.list_values(os.fsdecode(command.argument), command.number)))
        own = {os.fsdecode(source.path) for source in command.sources}.difference(plan.common)
        count += len(own)
        size_bytes += sum(measure_tree(os.path.realpath(path)) for path in own)
    if plan.is_local:
        print_notice("These would run on this machine, so nothing would be sent.")
        return
    lines = [f"{number_of(count, 'input file', grouped=True)} ({format_bytes(size_bytes)}), each with its own command"]
    lines += [f"{quote(path)} ({format_bytes(measure_tree(os.path.realpath(path)))})" for path in plan.common]
    lines += [f"the variable {name}" for name in plan.variables]
    lines += [
        f"{line} ({format_bytes(measure_packages(plan.installed.packages))})" for line in plan.installed.describe()
    ]
    click.echo(format_list("This would be sent:", lines, len(lines)), err=True)
    for notice in list_notices(plan.installed):
        click.echo(notice, err=True)
    if own_programs := [name for name, path in plan.programs.items() if not plan.installed.covers(path or name)]:
        print_notice(f"Workers must have their own: {', '.join(own_programs)}")


@contextmanager
def _explain_interruption() -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        print_notice("Cancelling the unfinished commands. To run them, repeat this command.")
        raise


@contextmanager
def _show_waiting(client: Client, job: str) -> Iterator[Callable[[], None]]:
    """Like ``_show_progress``, but show the root's counts, and why an unfinished job is waiting."""
    with progress_shown(client, job):
        yield lambda: None


@contextmanager
def _show_progress(total: int, completed: int, title: str = "Commands") -> Iterator[Callable[[], None]]:
    """Show a bar if standard error is a terminal, and yield a function that advances it."""
    if not is_terminal(sys.stderr):
        yield lambda: None
        return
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


class _Printer:
    """The receiver of a run's results, which prints them in the order of the inputs.

    Attributes:
        job: The job from which results that were not saved can be read again, if the user does not know it.
    """

    def __init__(self, journal: Journal) -> None:
        self.job: str | None = None
        self._journal: Final = journal
        self._printed = 0
        self._missing: Final[set[str]] = set()
        self._refused = 0

    def save(self, command: Command, outcome: object, *, overwrites: bool) -> None:
        """Record a command's outcome, which is its result or a finished future."""
        task_id = ""
        if isinstance(outcome, CallFuture):
            if failure := jobs.describe_failure(outcome):
                cause, errors = failure
                self._journal.record_end(command, escape_line(cause), errors.encode(errors="replace"))
                return
            task_id = outcome.id
            outcome = outcome.result()
        try:
            save_outcome(self._journal, command, task_id, outcome, overwrites=overwrites)
        except OutputRefused as exc:
            self._refused += 1
            self._journal.record_end(command, escape_line(str(exc)), b"")

    def print_ended(self) -> None:
        while (ended := self._journal.find_next(self._printed)) is not None:
            self._printed = ended.number
            errors = (ended.errors or b"").decode(errors="replace")
            if ended.failure is not None:
                self._print_failure(ended, errors)
                continue
            self._print_output(ended.slot)
            if errors:
                _print_error(errors.removesuffix("\n"))

    def finish(self, remedy: str) -> int:
        """Print the rest and a summary, and return the exit code."""
        self.print_ended()
        total, _, failed = self._journal.count()
        if not failed:
            return ExitCode.OK
        print_notice(f"{failed:,} of {number_of(total, 'command', grouped=True)} failed.")
        if failed > self._refused:
            print_notice(remedy)
        if self._refused and self.job is not None:
            print_notice(f"To get the outputs that were not saved: swarm results {self.job} --into DIR")
        return ExitCode.INCOMPLETE

    def _print_output(self, slot: str) -> None:
        with self._journal.open_output(slot) as output:
            if is_terminal(sys.stdout):  # a worker must not control the terminal
                for text in codecs.iterdecode(iter(lambda: output.read(_READ_BYTES), b""), "utf-8", "replace"):
                    sys.stdout.write(escape_text(text))
            else:
                shutil.copyfileobj(output, sys.stdout.buffer)
                sys.stdout.buffer.flush()

    def _print_failure(self, ended: Ended, errors: str) -> None:
        if ended.failure != jobs.MISSING_PROGRAM:
            _print_error(fit(f"failed: {quote(os.fsdecode(ended.argument))}: {ended.failure}", sys.stderr))
            for line in errors.splitlines():
                _print_error(f"  {escape_line(line.expandtabs())}")
        elif errors not in self._missing:
            self._missing.add(errors)
            _print_error(f"failed: {escape_line(errors)}\n{_PROGRAM_REMEDY}")


def _print_error(text: str) -> None:
    sys.stderr.write(f"{escape_text(text)}\n")  # click.echo would write past the progress bar
