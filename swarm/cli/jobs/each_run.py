"""The steps of ``swarm each`` in place. ``each_swarm`` has those for commands that get their own directories."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

import click

from swarm.apps.crawler.reports.decisions import ExitCode
from swarm.apps.each.in_place import Limits, Runner
from swarm.apps.each.journal import Journal
from swarm.apps.each.templates import Template
from swarm.apps.functions.definitions import Definition, get_definition, task
from swarm.cli.base import is_logged_in, print_notice
from swarm.cli.jobs.each_inputs import check_arguments, read_inputs
from swarm.cli.jobs.each_output import REPEAT_REMEDY, Printer, explain_interruption, show_progress
from swarm.client.jobs.job_options import JobOptions
from swarm.content.environment import GPU_VARIABLE
from swarm.errors import ConfigurationError
from swarm.system.files.outfile import clean_up_on_signals
from swarm.system.platform.resources import count_cores
from swarm.system.process.settings import duration_s
from swarm.wire import MAX_CALL_RUN_S


def run_each(options: Mapping[str, Any], job_options: JobOptions) -> int:
    """Run ``swarm each`` with the values of its parameters, and return the exit code."""
    is_local = options["local"] or not is_logged_in()
    if is_local and (options["detach"] or job_options.needs_workers):
        hint = "omit --local" if options["local"] else "log in with: swarm login URL"
        raise ConfigurationError("--detach, --reward, --label and spot checks need a shared swarm", hint=hint)
    decorate = _read_call_options(options, job_options)
    template = Template(options["command"])
    with closing(Journal(Path())) as journal, clean_up_on_signals():
        # An earlier command of an unfinished run may have removed its input, as gzip does.
        check_arguments([one for one in options["inputs"] if not _has_run(journal, template, one)])
        inputs = options["inputs"] or read_inputs(is_null=options["null"])
        if is_local and not options["files"]:
            definition = get_definition(decorate(_run_in_place))
            assert definition is not None  # noqa: S101 -- it has just been decorated
            return _run_in_place(template, inputs, journal, definition, options)
        from swarm.cli.jobs.each_swarm import Run  # it is slow to import

        return Run(template, journal, decorate, options, job_options, is_local=is_local).run(inputs)


def _has_run(journal: Journal, template: Template, argument: str) -> bool:
    return not os.path.lexists(argument) and journal.has_slot(template.name_slot(argument, 0, is_repeated=False))


def _read_call_options(options: Mapping[str, Any], job_options: JobOptions) -> Callable[[Any], Any]:
    if options["away"] and not options["checkpoint"]:
        raise ConfigurationError("--away requires --checkpoint")
    try:
        timeout_s = duration_s(options["timeout"]) if options["timeout"] else MAX_CALL_RUN_S
    except ValueError as exc:
        raise ConfigurationError(f"--timeout must be {exc}") from None
    settings = {name: options[name] for name in ("attempts", "cores", "memory", "gpus", "checkpoint", "away")}
    try:
        return task(timeout=timeout_s, version="1", deterministic=job_options.is_spot_checked, **settings)
    except ConfigurationError as exc:  # it starts with the option's name, and its hint is for Python
        raise ConfigurationError(f"--{exc}") from None


def _run_in_place(
    template: Template, inputs: Iterable[str], journal: Journal, definition: Definition, options: Mapping[str, Any]
) -> int:
    limits = Limits(
        slots=_divide_machine(definition, max(options["jobs"] or 0, count_cores()))[: options["jobs"]],
        timeout_s=definition.timeout_s,
        attempts=definition.attempts or 1,
        has_checkpoint=definition.checkpoint,
        resumes=not options["force"],
    )
    runner = Runner(template, journal, limits)
    for number, argument in enumerate(inputs, 1):
        command = runner.build_command(argument, number)
        journal.add(command, is_done=not options["force"] and journal.find_finished(command) is not None)
    total, skipped, _ = journal.count()
    if skipped and skipped == total:  # they have no failure left to complete
        journal.restart()
        skipped = 0
    if skipped:
        print_notice(f"Completing the last run, in which {skipped:,} of {total:,} succeeded. For all, add --force.")
    if options["dry_run"]:
        for command in journal.list_waiting():
            click.echo(template.show(template.list_values(os.fsdecode(command.argument), command.number)))
        print_notice("These would run in this directory, and could change its files.")
        return ExitCode.OK
    journal.forget_volatile(only_waiting=True)
    printer = Printer(journal)
    with (
        explain_interruption(),
        show_progress(total, skipped) as advance,
        closing(runner.run(journal.list_waiting())) as steps,
    ):
        for _ in steps:
            printer.print_ended()
            advance()
    return printer.finish(REPEAT_REMEDY)


def _divide_machine(definition: Definition, cores: int) -> list[dict[str, str]]:
    """Return the variables of each of the commands that can run at once."""
    resources = definition.resources
    if resources is None:
        return [{}] * cores
    from swarm.apps.functions.resources import describe_machine  # it is slow to import

    machine = describe_machine(cores, os.environ)
    slots: list[dict[str, str]] = []
    used = resources
    while used.fits_in(machine.capacity):
        variables = machine.build_variables(resources, machine.gpus[used.gpus - resources.gpus : used.gpus])
        if not resources.gpus:
            del variables[GPU_VARIABLE]
        slots.append(variables)
        used = used.add(resources)
    if not slots:
        raise ConfigurationError(
            "a command reserves more than this machine has", hint="lower --cores, --memory or --gpus"
        )
    return slots
