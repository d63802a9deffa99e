"""The implementation of ``swarm submit``."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from swarm.apps.crawler.jobs import resume_keys
from swarm.apps.crawler.jobs.crawls import build_submission, build_template
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.resume import ResumeFile, compute_key
from swarm.apps.crawler.outputs.columns import COLUMNS_KEY
from swarm.apps.crawler.outputs.rows import URL_FIELDS
from swarm.apps.crawler.outputs.target import TABLE, Target
from swarm.apps.crawler.reports.decisions import ExitCode
from swarm.cli.base import is_logged_in, print_warning
from swarm.cli.jobs.watch import watch_job
from swarm.cli.local import open_swarm
from swarm.cli.options.output import read_job_target
from swarm.cli.options.payment import check_account, check_budget
from swarm.cli.options.requests import RequestArguments
from swarm.cli.options.sources import STDIN, InputOptions, Urls, is_file, open_urls
from swarm.cli.output import print_json
from swarm.cli.results.export import write_job
from swarm.client.client import Receipt
from swarm.client.jobs.locks import state_directory
from swarm.client.jobs.option_types import Part
from swarm.client.jobs.runner import Run, open_run
from swarm.errors import ConfigurationError
from swarm.stored_text import names_unknown_field
from swarm.system.files.outfile import clean_up_on_signals
from swarm.system.net.urls import host_of
from swarm.system.process.command_line import EXIT_INTERRUPTED
from swarm.system.text.counts import number_of
from swarm.system.text.terminal import unwrap
from swarm.wire import MAX_META_BYTES, RequestOptions, Submission, encode

MIN_TASKS_FOR_PROGRESS: Final = 2_000


def run_list(definition: JobDefinition, *, as_json: bool) -> int:
    """Submit or resume a list of URLs, wait for it if the options say so, and return the exit code."""
    _check_options(definition, as_json=as_json)
    target = read_job_target(definition)
    local_settings = definition.select(Part.LOCAL)
    with open_list(definition) as (urls, request):
        name = definition.options.name or next(
            (Path(source).name for source in definition.urls if is_file(source)), None
        )
        key = compute_key(definition, request, name, urls=urls)
        token_file = state_directory(os.environ) / "submissions" / key
        former = resume_keys.adopt_list(definition, request, urls, name, token_file)
        resume = ResumeFile.of_key((key, definition.output), former) if target else None

        def build() -> Submission:
            default_name = name or _find_host(definition, urls)
            if token_file.exists():
                click.echo("resuming the interrupted submission", err=True)
                default_name = name or resume_keys.find_list_name(client, urls, default_name)
                submission = build_submission(definition, request, default_name=default_name, urls=urls)
                return resume_keys.restore_labels(submission, definition, token_file)
            if definition.options.reward_wei:
                check_account(definition, client.account(), len(urls))
            return build_submission(definition, request, default_name=default_name, urls=urls)

        options: dict[str, Any] = {"target": target, "token_file": token_file}
        options["on_progress"] = partial(_show_progress, len(urls))
        options["allows_any_worker"] = definition.options.allows_any_worker
        with (
            open_swarm(local_settings, render=bool(definition.render)) as client,
            open_run(client, build, resume=resume, detach=True, warn=print_warning, **options) as run,
        ):
            if run.receipt is not None and as_json:
                _print_receipt(run.receipt, urls)
            else:
                _print_job(run, urls, to_stderr=target is not None and target.is_stream)
            if target is not None:
                return _export(run, definition, target)
            if _should_wait(definition, as_json=as_json):
                return watch_job(client, run.job, local_settings)
            return 0


@contextmanager
def open_list(job: JobDefinition) -> Iterator[tuple[Urls, RequestOptions | None]]:
    """Validate a job, and yield its URLs and its request options."""
    kind = build_template(job)["kind"]
    if job.kind is not None or job.given_spec is not None:
        _check_spec(kind, job.spec)
    options = InputOptions.of(
        job,
        reserved_names=job.spec.get("extract", ()) if kind == "scrape" else URL_FIELDS,
        max_columns_bytes=MAX_META_BYTES - len(encode({**job.meta, COLUMNS_KEY: []})),
    )
    with open_urls(job.urls, options) as urls:
        check_budget(job, len(urls))
        yield urls, RequestArguments(**job.select(Part.REQUEST)).for_urls(lambda: (url for url, _ in urls.texts()))


def _check_options(job: JobDefinition, *, as_json: bool) -> None:
    if job.output is None and (job.output_format or job.no_ids or job.table != TABLE):
        raise ConfigurationError("--format, --table and --no-ids require --output", hint="example: -o rows.csv")
    if job.output is not None and (job.detach or as_json):
        raise ConfigurationError(
            "--output cannot be used with --detach or --json", hint="export later with: swarm results"
        )
    if job.detach and job.wait:
        raise ConfigurationError("--detach and --wait cannot be used together", hint="choose one")
    if job.detach and not is_logged_in():
        raise ConfigurationError(
            "--detach requires a running root, but you are not logged in",
            hint="start one with 'swarm-root run', or log in with 'swarm login URL'",
        )


def _check_spec(kind: str, spec: Mapping[str, Any]) -> None:
    """Reject an invalid spec early, because it would fail every task of the job."""
    from swarm.executors.base import TaskFailed
    from swarm.executors.noop import Noop

    try:
        if kind == "noop":
            Noop.read(spec)
        else:
            from swarm.apps.crawler.executors.table import EXECUTORS

            if kind in EXECUTORS:  # the specs of plugins are not checked
                EXECUTORS[kind].read(spec)
    except TaskFailed as exc:
        if names_unknown_field(exc.detail) and not (kind == "fetch" and "extract" in spec):
            # Newer workers may support the field.
            click.echo(f"warning: this version does not recognise part of the {kind} spec: {exc.detail}", err=True)
            return
        hint = "nothing was submitted; check --kind and its parameters in --spec"
        if kind == "scrape" and "extract" not in spec:
            hint = "nothing was submitted; add a field, such as --extract title=h1::text"
        elif "extract" in spec:
            hint = "nothing was submitted; use --kind scrape to extract fields, because fetch only stores pages"
        raise ConfigurationError(f"invalid spec for kind {kind}: {exc.detail}", hint=hint) from exc


def _find_host(job: JobDefinition, urls: Urls) -> str | None:
    """Return the first URL's host if all URLs were passed as arguments."""
    if STDIN in job.urls:
        return None
    return next((host_of(url) for url, _ in urls.texts()), None)


def _show_progress(total: int, submitted: int) -> None:
    if total >= MIN_TASKS_FOR_PROGRESS and sys.stderr.isatty():
        click.echo(f"\rsubmitted {submitted} of {total}", nl=submitted == total, file=unwrap(sys.stderr))


def _print_receipt(receipt: Receipt, urls: Urls) -> None:
    duplicates = receipt.duplicates + urls.listed - len(urls)
    print_json({"job": receipt.job, "created": receipt.created, "duplicates": duplicates, "warnings": receipt.warnings})


def _print_job(run: Run, urls: Urls, *, to_stderr: bool) -> None:
    click.echo(run.job, err=to_stderr)
    if run.receipt is None:
        click.echo("resuming the job", err=True)
        return
    total = len(urls)
    if repeated := urls.listed - total:
        click.echo(f"{number_of(total, 'task')} for {urls.listed} URLs: {number_of(repeated, 'duplicate')}", err=True)
    if run.receipt.duplicates:
        click.echo(f"{run.receipt.duplicates} of {total} tasks were already in the job", err=True)


def _should_wait(job: JobDefinition, *, as_json: bool) -> bool:
    if job.wait or not is_logged_in():
        return True
    return sys.stderr.isatty() and not (as_json or job.detach)


def _export(run: Run, job: JobDefinition, target: Target) -> int:
    write = partial(write_job, run.client, run.job, target, job.output_format, no_ids=job.no_ids)
    with clean_up_on_signals():
        code = watch_job(run.client, run.job, export=write)
    run.is_finished = code not in (EXIT_INTERRUPTED, ExitCode.UNAVAILABLE) and run.client.job(run.job).done
    return code
