"""The steps of ``swarm each`` for commands that get their own directories, and those of ``swarm results --into``."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from swarm.apps.crawler.reports.decisions import ExitCode
from swarm.apps.each import jobs
from swarm.apps.each.collecting import Collector
from swarm.apps.each.formats import Command, Outcome
from swarm.apps.each.gaps import Judge, describe_gaps, encode_names
from swarm.apps.each.journal import Journal
from swarm.apps.each.planning import Options, Plan
from swarm.apps.each.running import run_command
from swarm.apps.each.saving import Conflict, Gaps, OutputRefused, save_outcome
from swarm.apps.each.templates import Template
from swarm.apps.functions.definitions import get_definition
from swarm.apps.functions.guest import can_supervise
from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.functions.pool.routes import MAX_PAID_GAPS
from swarm.apps.programs.files.installed import list_notices, measure_packages
from swarm.cli.base import connect, print_notice, print_warning
from swarm.cli.jobs.each_output import (
    NOT_RUN,
    REPEAT_REMEDY,
    Printer,
    explain_interruption,
    show_progress,
)
from swarm.cli.progress import progress_shown
from swarm.client.jobs.job_options import JobOptions
from swarm.errors import ApiError, ConfigurationError
from swarm.eth.amounts import show_wei
from swarm.model import TERMINAL, RefusalCode, Status
from swarm.system.platform.resources import count_gpus
from swarm.system.process.retention import measure_tree
from swarm.system.text.counts import format_list, number_of
from swarm.system.text.ids import shorten_id
from swarm.system.text.shell import quote
from swarm.system.text.sizes import format_bytes
from swarm.system.text.terminal import escape_line

if TYPE_CHECKING:
    from swarm.client.client import Client

_GAP_REMEDY: Final = "If those gaps cannot change the results, add --accept-gaps."
_MAX_LISTED: Final = 20


class _Receiver:
    """The recorder of a run's results.

    Attributes:
        gaps: The number of commands that have succeeded on their workers, but have had a gap.
        conflicts: The number of those whose outputs were in the way of the user's files.
    """

    def __init__(self, journal: Journal, plan: Plan | None, *, overwrites: bool) -> None:
        self.gaps = 0
        self.conflicts = 0
        self._journal: Final = journal
        self._plan: Final = plan
        self._overwrites: Final = overwrites

    def receive(self, judge: Judge, command: Command, outcome: object, *, may_repeat: bool = False) -> None:
        """Record a command's outcome, which is its result or a finished future.

        With ``may_repeat``, a command stays waiting if another attempt could help.
        """
        task = ""
        if isinstance(outcome, CallFuture):
            if (failure := jobs.describe_failure(outcome)) is not None:
                cause, failed = failure
                self._journal.forget_submitted(command)
                if not may_repeat:
                    self._record_failure(command, cause, failed, describe_gaps(judge.list_gaps(command, failed.trace)))
                return
            task = outcome.id
            outcome = outcome.result()
        try:
            self._save(judge, command, task, outcome)
        except Conflict as exc:
            self.conflicts += 1
            self._journal.record_end(command, escape_line(str(exc)), b"")
        except Gaps as exc:
            if not (may_repeat and (all(gap.is_workers for gap in exc.args) or self._has_new_sources(command))):
                self.gaps += 1
                self._journal.record_end(
                    command, "its result may be wrong, so it was not saved", _join(describe_gaps(exc.args))
                )
        except OutputRefused as exc:
            self._journal.forget_submitted(command)
            if not may_repeat:
                self._journal.record_end(command, escape_line(str(exc)), b"")

    def _has_new_sources(self, command: Command) -> bool:
        """Return whether an earlier job's command would now get further files, as after a new ``--read``."""
        current = command if self._plan is None else self._plan.add_sources(command)
        paths = {source.path for source in command.sources}
        return current.selected != command.selected or not paths.issuperset(one.path for one in current.sources)

    def _record_failure(self, command: Command, cause: str, failed: Outcome, gaps: list[str]) -> None:
        output = failed.output if isinstance(failed.output, bytes) else b""
        errors = [failed.errors.rstrip(), _join(gaps)]
        if gaps:  # its output may be wrong, so it only helps to explain the failure
            errors.insert(0, output.rstrip())
            output = b""
        self._journal.record_end(command, escape_line(cause), b"\n".join(filter(None, errors)), output)

    def _save(self, judge: Judge, command: Command, task: str, value: object) -> None:
        has_changed = save_outcome(self._journal, judge, command, task, value, overwrites=self._overwrites)
        if has_changed and self._plan is not None:  # a repeated run must not take that for the user's change
            version = self._plan.compute_version(os.fsdecode(command.argument), command.number)
            self._journal.record_version(command, version)


class Run:
    """A run of ``swarm each`` on workers, or with ``--files`` on this machine."""

    def __init__(
        self,
        template: Template,
        journal: Journal,
        decorate: Callable[[Any], Any],
        options: Mapping[str, Any],
        job_options: JobOptions,
        *,
        is_local: bool,
    ) -> None:
        definition = get_definition(decorate(run_command))
        assert definition is not None  # noqa: S101 -- it has just been decorated
        self._definition: Final = definition
        self._journal: Final = journal
        self._options: Final = options
        self._job_options: Final = job_options
        if is_local and not (options["accept_gaps"] or can_supervise()):
            hint = "omit --files, so that they run in place; or add --accept-gaps"
            raise ConfigurationError("this machine cannot observe which files commands miss", hint=hint)
        if is_local and definition.resources is not None and not options["gpus"] and count_gpus():
            print_notice("With --cores or --memory, commands see no GPU. To give each one, add --gpus 1.")
        plan_options = Options(
            read=options["read"],
            files=options["files"],
            variables=options["env"],
            cores=options["cores"] or 1,
            is_local=is_local,
            accepts_gaps=options["accept_gaps"],
            is_compared=job_options.is_spot_checked,
        )
        self._plan: Final = Plan(template, plan_options, journal)
        _check_programs(self._plan)
        self._judge: Final = Judge(journal)
        self._printer: Final = Printer(journal)
        self._receiver: Final = _Receiver(journal, self._plan, overwrites=options["overwrite"])

    def run(self, inputs: Iterable[str]) -> int:
        self._add_commands(inputs)
        if self._options["dry_run"]:
            _print_plan(self._plan, self._list_allowed())
            return self._print_refused()
        self._journal.forget_volatile(only_waiting=True)
        if not (self._plan.options.is_local or self._options["force"]):
            for earlier in self._journal.list_submitted():
                self._collect(earlier)
        remedies = [REPEAT_REMEDY]
        if next(self._list_allowed(), None) is not None:
            total, done, _ = self._journal.count()
            _check_budget(self._job_options, total - done)
            _print_named(self._plan)
            with jobs.open_job(self._plan, self._definition, self._job_options, self._options["jobs"]) as job:
                if not self._plan.options.is_local:
                    self._journal.record_submitted(job.id)
                if self._options["detach"]:
                    self._detach(job, total - done)
                    return self._print_refused()
                remedies[:0] = self._follow(job, total, done)
        if self._receiver.gaps:
            remedies.append(_GAP_REMEDY)
        return self._printer.finish(*remedies)

    def _add_commands(self, inputs: Iterable[str]) -> None:
        """Add all commands to the journal first, because the judge must know which files are this run's outputs."""
        for number, argument in enumerate(inputs, 1):
            self._journal.add(self._plan.build_command(argument, number), is_done=False)
        judge = Judge(self._journal)
        for command in self._journal.list_waiting():
            trace = None if self._options["force"] else self._journal.find_finished(command)
            written = self._journal.list_files(command)
            # The user may since have created a file that the command looked for.
            if trace is not None and all(gap.path in written for gap in judge.list_gaps(command, trace, written)):
                self._journal.record_end(command, None, b"")
            else:
                self._journal.replace(self._plan.add_sources(command))
        total, done, _ = self._journal.count()
        if done:
            print_notice(f"Unchanged since the last run: {done:,} of {total:,}. To repeat those, add --force.")

    def _list_allowed(self) -> Iterator[Command]:
        """Yield the waiting commands that may be sent, and fail the others. The first ones can run meanwhile."""
        for command in self._journal.list_waiting():
            try:
                self._plan.check(command)
            except ConfigurationError as exc:
                cause, _, rest = str(exc).partition("\n")
                self._journal.forget_submitted(command)
                self._journal.record_end(command, escape_line(cause), _join([rest, exc.hint or ""]))
            else:
                yield command

    def _collect(self, job: str) -> None:
        """Take the results that an interrupted or a detached run's job has, or will have."""
        if self._journal.is_followed(job):
            hint = "wait until it has ended, or add --force to run them again"
            raise ConfigurationError("another swarm each is running some of these commands", hint=hint)
        with connect() as client:
            try:
                view = client.job(job)
            except ApiError as exc:
                if exc.code == RefusalCode.NOT_FOUND:  # it has been deleted, or is on another swarm
                    return
                raise
            is_running = any(view.counts.get(one) for one in set(Status) - TERMINAL)
            if self._options["detach"] and is_running:
                hint = f"save its outputs first: swarm results {shorten_id(job)} --into .\nor add --force"
                raise ConfigurationError(f"job {shorten_id(job)} already has some of these commands", hint=hint)
            print_notice(f"Collecting earlier results from job {shorten_id(job)}.")
            collector = Collector(client, job, self._journal, is_repeated=True)
            judge = Judge(self._journal, collector.read_names)
            with progress_shown(client, job) if is_running else nullcontext():
                for stored, outcome in collector.collect():
                    command = msgspec.structs.replace(stored, accepts_gaps=self._plan.options.accepts_gaps)
                    self._receiver.receive(judge, command, outcome, may_repeat=True)

    def _follow(self, job: jobs.Job, total: int, done: int) -> list[str]:
        """Run the waiting commands, and return the remedies for their failures."""
        remedies = []
        limit = self._receiver.gaps + self._receiver.conflicts + MAX_PAID_GAPS
        with (
            explain_interruption(),
            show_progress(total, done) as advance,
            closing(job.run(self._list_allowed())) as outcomes,
        ):
            for command, outcome in outcomes:
                self._receiver.receive(self._judge, command, outcome)
                self._printer.print_ended()
                advance()
                if self._job_options.reward_wei and self._receiver.gaps + self._receiver.conflicts >= limit:
                    break
        count = total - self._journal.count()[1]
        for command in self._journal.list_waiting():
            self._journal.record_end(command, NOT_RUN, b"")
        if count:
            remedies.append(f"{count:,} of them were not run, to avoid paying for more results that cannot be saved.")
        if self._receiver.conflicts and not self._plan.options.is_local:
            remedies.append(f"To save the outputs elsewhere, run: swarm results {shorten_id(job.id)} --into DIR")
        return remedies

    def _detach(self, job: jobs.Job, count: int) -> None:
        def track(commands: Iterable[Command]) -> Iterator[Command]:
            with show_progress(count, 0, "Submitting") as advance:
                for command in commands:
                    yield command
                    advance()

        named = map(os.path.expanduser, self._plan.template.arguments)
        job.detach(track(self._list_allowed()), encode_names(map(os.path.relpath, filter(os.path.exists, named))))
        click.echo(shorten_id(job.id))
        option = " --overwrite" if self._options["overwrite"] else ""
        print_notice(f"To save the outputs, run: swarm results {shorten_id(job.id)} --into .{option}")

    def _print_refused(self) -> int:
        """Print the failures of a run that prints no outputs, and return its exit code."""
        for ended in self._journal.list_failed():
            self._printer.print_failure(ended)
        return ExitCode.INCOMPLETE if self._journal.count()[2] else ExitCode.OK


def save_job(client: Client, job: str, directory: Path, *, overwrites: bool) -> int:
    """Wait for a job of ``swarm each``, save its outputs in a directory, and return the exit code."""
    with closing(Journal(directory)) as journal:
        collector = Collector(client, job, journal, is_repeated=False)
        judge = Judge(journal, collector.read_names)
        receiver = _Receiver(journal, None, overwrites=overwrites)
        total, done, _ = journal.count()
        with show_progress(total, done) if client.job(job).done else _show_waiting(client, job) as advance:
            for command, outcome in collector.collect():
                receiver.receive(judge, command, outcome)
                advance()
        for waiting in journal.list_waiting():
            journal.record_end(waiting, "the job has ended without its result", b"")
        view = client.job(job)
        remedies = ["To run those again, repeat swarm each."]
        if receiver.gaps:
            remedies.append("The remedies are options of swarm each, which also takes --accept-gaps.")
        if view.counts.get(Status.FAILED):
            remedies.append(f"If nothing needs to change, run: swarm retry {shorten_id(job)}")
        if receiver.conflicts:
            remedies.append("--into can name another directory.")
        if receiver.conflicts and not overwrites:
            remedies.append("swarm results takes --overwrite too.")
        code = Printer(journal).finish(*remedies)
        total, _, failed = journal.count()
        if total > failed:
            print_notice(f"Saved the outputs of {number_of(total - failed, 'command', grouped=True)}.")
        if view.is_open or view.is_interrupted:
            print_warning("the job may lack some inputs, because swarm each was interrupted")
            return ExitCode.INCOMPLETE
        return code


@contextmanager
def _show_waiting(client: Client, job: str) -> Iterator[Callable[[], None]]:
    """Like ``show_progress``, but show the root's counts, and why an unfinished job is waiting."""
    with progress_shown(client, job):
        yield lambda: None


def _join(lines: Iterable[str]) -> bytes:
    return "\n".join(filter(None, lines)).encode(errors="replace")


def _check_programs(plan: Plan) -> None:
    for name in plan.template.programs[:1]:  # other words may not be programs
        if "/" in name and os.path.isfile(name) and not os.access(name, os.X_OK):
            raise ConfigurationError(f"{name} is not executable", hint=f"run: chmod +x {quote(name)}")
    for name in (name for name, path in plan.programs.items() if path is None):
        if plan.options.is_local or ("/" in name and not os.path.isabs(name)):
            hint = f"install it, or activate its conda environment; for a file here, write ./{os.path.basename(name)}"
            raise ConfigurationError(f"{name}: no such program", hint=hint)
        print_warning(f"this machine has no program {name}, so the workers must have their own")


def _check_budget(options: JobOptions, count: int) -> None:
    if options.budget_wei is not None and count * options.reward_wei > options.budget_wei:
        raise ConfigurationError(
            f"the rewards of {number_of(count, 'command', grouped=True)} are {show_wei(count * options.reward_wei)}, "
            f"but the budget is {show_wei(options.budget_wei)}",
            hint="nothing was submitted; raise --budget, or lower --reward",
        )


def _print_named(plan: Plan) -> None:
    lines = [*map(quote, sorted(plan.selector.named)), *(f"the variable {name}" for name in plan.settings)]
    if lines and not plan.options.is_local:
        click.echo(format_list("Also sending what the command names:", lines, _MAX_LISTED), err=True)


def _print_plan(plan: Plan, commands: Iterable[Command]) -> None:
    count = size_bytes = 0
    shared: set[str] = set()
    for command in commands:
        click.echo(plan.template.show(plan.template.list_values(os.fsdecode(command.argument), command.number)))
        own = [os.fsdecode(source.path) for source in command.sources if not source.is_shared]
        shared.update(os.fsdecode(source.path) for source in command.sources if source.is_shared)
        count += len(own)
        size_bytes += sum(measure_tree(os.path.realpath(path)) for path in own)
    if plan.options.is_local:
        print_notice("These would run on this machine, so nothing would be sent.")
    else:
        _print_sent(plan, f"{number_of(count, 'path', grouped=True)} ({format_bytes(size_bytes)})", shared)


def _print_sent(plan: Plan, inputs: str, shared: set[str]) -> None:
    lines = [f"the commands' own files: {inputs}"]
    lines += [
        f"{quote(path)} ({format_bytes(measure_tree(os.path.realpath(path)))})"
        for path in sorted(shared - plan.selector.named)
    ]
    lines += [f"the variable {name}" for name in plan.variables if name not in plan.settings]
    lines += [
        f"{line} ({format_bytes(measure_packages(plan.installed.packages))})" for line in plan.installed.describe()
    ]
    click.echo(format_list("This would be sent:", lines, len(lines)), err=True)
    _print_named(plan)
    for notice in list_notices(plan.installed):
        click.echo(notice, err=True)
    if own_programs := [name for name, path in plan.programs.items() if not plan.installed.covers(path or name)]:
        print_notice(f"Workers must have their own: {', '.join(own_programs)}")
