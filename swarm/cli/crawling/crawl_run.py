"""The implementation of ``swarm crawl``."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from swarm.apps.crawler.jobs import resume_keys
from swarm.apps.crawler.jobs.crawls import build_new_crawl, build_rules, build_submission
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.resume import ResumeFile, compute_key
from swarm.apps.crawler.outputs.target import describe_bare_name, has_markdown_field
from swarm.cli.base import EXIT_FIELD_DROPPED, is_logged_in, print_warning
from swarm.cli.crawling.crawl_output import write_crawl
from swarm.cli.crawling.examples import apply_auto, apply_examples
from swarm.cli.local import keeps_running, open_swarm
from swarm.cli.options.output import read_job_target
from swarm.cli.options.payment import check_account, check_budget
from swarm.cli.options.requests import RequestArguments
from swarm.cli.options.sources import is_file
from swarm.cli.payments.costs import print_cost
from swarm.cli.results.fields import announce_held_rows
from swarm.client.jobs.option_types import Part
from swarm.client.jobs.runner import open_run
from swarm.errors import ConfigurationError, JobPaused
from swarm.system.process.command_line import EXIT_INTERRUPTED, print_error
from swarm.system.text import shell
from swarm.system.text.counts import number_of
from swarm.wire import RequestOptions, Submission


def run_crawl(definition: JobDefinition) -> int:
    """Run or resume a crawl, write its rows, and return the exit code."""
    target = read_job_target(definition)
    if has_markdown_field(definition.extract) and (warning := describe_bare_name(target, definition.output_format)):
        print_warning(warning)
    request = check_crawl(definition)
    rules = build_rules(definition)
    resume = ResumeFile.of_key(compute_key(definition, request), resume_keys.find_crawl(definition, request))

    def build() -> Submission:
        nonlocal definition
        definition = apply_examples(definition, rules.start, request)  # a resumed job keeps its selectors
        apply_auto(definition, request)
        if definition.options.reward_wei:
            check_account(definition, client.account(), len(rules.start), max_pages=rules.max_pages)
        return build_new_crawl(definition, request)

    with (
        open_swarm(select_local_settings(definition), render=bool(definition.render)) as client,
        open_run(
            client,
            build,
            resume=resume,
            target=target,
            warn=print_warning,
            allows_any_worker=definition.options.allows_any_worker,
        ) as run,
    ):
        if run.receipt is None:
            click.echo("resuming the crawl", err=True)
        if definition.on_drop == "repair":
            announce_held_rows()
        try:
            code = write_crawl(run, definition, target)
        except KeyboardInterrupt:
            pages = number_of(client.job(run.job).counts.get("completed", 0), "page")
            is_running = keeps_running(client, run.job)
            state, action = ("the crawl is still running", "reattach") if is_running else ("paused", "resume")
            click.echo(f"\n{state} after {pages}; rerun this command to {action}", err=True)
            return EXIT_INTERRUPTED
        except JobPaused as exc:
            print_error(str(exc), f"{exc.hint}\nthen rerun this command to resume")
            return EXIT_FIELD_DROPPED
        if definition.options.reward_wei:
            print_cost(client, run.job)
        if run.receipt is None and run.is_finished and client.job(run.job).counts.get("cancelled"):
            click.echo("the resumed crawl has cancelled tasks; rerun this command to start a new crawl", err=True)
        return code


def check_crawl(job: JobDefinition) -> RequestOptions | None:
    """Validate a crawl before anything is fetched, and return its request options."""
    if files := [url for url in job.urls if is_file(url) and Path(url).is_file()]:
        raise ConfigurationError(
            f"{files[0]} is a file, but a crawl starts from URLs",
            hint=f"to fetch the URLs in it, run: swarm submit {shell.quote(files[0])}",
        )
    rules = build_rules(job)
    request = RequestArguments(**job.select(Part.REQUEST)).for_urls(lambda: rules.start)
    if job.example:
        from swarm.apps.crawler.by_example.job import draft_job

        job = draft_job(job)
    build_submission(job, request)
    check_budget(job, len(rules.start))
    return request


def select_local_settings(job: JobDefinition) -> dict[str, Any]:
    """Return the settings for the local swarm. When logged in, some apply only to sampling the site."""
    settings = job.select(Part.LOCAL)
    if (job.example or (job.auto and job.command == "crawl")) and is_logged_in():
        from swarm.apps.crawler.by_example.site import FETCH_SETTINGS

        return {name: value for name, value in settings.items() if name not in FETCH_SETTINGS}
    return settings
