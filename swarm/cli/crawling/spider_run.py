"""The implementation of ``swarm runspider``."""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import click

from swarm.apps.crawler.jobs import resume_keys
from swarm.apps.crawler.jobs.crawls import build_new_crawl, build_submission
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.jobs.resume import ResumeFile, compute_key
from swarm.apps.crawler.reports.decisions import crawl_exit_code
from swarm.apps.crawler.spiders.bridge import Bridge, Finish, Totals, read_messages
from swarm.apps.crawler.spiders.process import find_project, find_python, start_spider
from swarm.apps.crawler.spiders.report import report_spider
from swarm.apps.crawler.spiders.state import RunState
from swarm.cli.base import EXIT_REFUSED, print_warning
from swarm.cli.local import open_swarm
from swarm.cli.options.payment import check_paid, warn_of_costs
from swarm.cli.results.verdicts import print_report
from swarm.client.client import Client
from swarm.client.jobs.limits import check_limit
from swarm.client.jobs.locks import hold_lock
from swarm.client.jobs.option_types import Part
from swarm.client.jobs.runner import Run, Warn, open_run
from swarm.errors import ConfigurationError, SwarmError
from swarm.eth.job_costs import PaidJob
from swarm.model import JobId
from swarm.system.process.command_line import EXIT_INTERRUPTED
from swarm.system.text.counts import number_of
from swarm.wire import Requires
from swarm.wire.tasks import NewJob

#: Scrapy's reasons for closing a spider that has work left, other than the spider's own limits.
_UNFINISHED: Final = ("shutdown", "memusage_exceeded")


@attrs.define
class _SpiderResume:
    """A resume file that holds a spider's state, which ``job`` loads or ``save`` creates."""

    file: ResumeFile
    feeds: Sequence[str]
    restart: bool
    salt: str = ""

    @property
    def key(self) -> str:
        return self.file.key

    def job(self, client: Client, *, warn: Warn) -> JobId | None:
        saved_job = self.file.job(client, warn=warn, read=RunState.read_job)
        # The spider starts over even if its job is missing, so the feeds are restored in that case too.
        if (state := RunState.load(next(iter(self.file.missing), self.file.path))) is None:
            return None
        for feed, backup in state.restore_feeds():
            click.echo(f"note: moved the interrupted run's items from {feed.name} to {backup.name}", err=True)
        if not (saved_job and client.job(saved_job).is_open):  # it was deleted or cancelled
            return None
        if self.restart:
            client.cancel_job(state.job)
            return None
        self.salt = state.salt
        return state.job

    def save(self, job: JobId) -> None:
        self.salt = RunState.create(self.file.assign(job), job, self.feeds).salt

    def delete(self) -> None:
        self.file.delete()


def run_spider(
    job: JobDefinition,
    spider: str,
    options: Sequence[tuple[str, str]],
    others: Sequence[str],
    *,
    python: str | None,
    restart: bool,
    strict: bool,
) -> int:
    """Run or resume a spider, and return the exit code. ``options`` and ``others`` are passed to Scrapy."""
    check_limit("--name", job.options.name, NewJob, "name")
    build_submission(job)
    arguments = _build_arguments(spider, options, others)
    python = find_python(python, os.environ)
    # The log level does not affect the crawl, so it may change between runs.
    identity = _build_arguments(spider, [option for option in options if option[0] != "-L"], others)
    file = ResumeFile.of_key(compute_key(job, None, os.getcwd(), identity), resume_keys.find_spider(job, identity))
    with (
        hold_lock(file.key),  # on any swarm, an identical spider writes to the same feeds
        open_swarm(job.select(Part.LOCAL)) as client,
        start_spider(python, arguments) as (process, connection),
    ):
        if job.options.reward_wei:
            check_paid(account := client.account())
            paid_job = PaidJob.growing(
                "page", reward_wei=job.options.reward_wei, budget_wei=job.options.budget_wei, settle=job.options.settle
            )
            warn_of_costs(paid_job, account)
        messages = read_messages(connection)
        start, _ = next(messages, (None, b""))
        if start is None:  # Scrapy has printed the error
            return process.wait() or EXIT_REFUSED
        for note in start.notes:
            click.echo(f"note: {note}", err=True)
        resume = _SpiderResume(file, start.feeds, restart)
        build = partial(build_new_crawl, job, default_name=start.spider)
        with open_run(
            client, build, resume=resume, warn=print_warning, allows_any_worker=job.options.allows_any_worker
        ) as run:
            task_fields = {"requires": Requires(labels=job.options.labels), "reward_wei": str(job.options.reward_wei)}
            bridge = Bridge(
                client,
                run.job,
                connection,
                task_fields=task_fields,
                trust_all_workers=job.options.trust_all_workers,
                warn=print_warning,
            )
            stored = bridge.load()
            resuming = f"resuming job {run.job} with {stored:,} stored responses"
            click.echo(f"job {run.job}" if run.receipt else resuming, err=True)
            bridge.start(messages, salt=resume.salt)
            is_interrupted = _wait_for_spider(bridge)
            code = process.wait()
            _print_totals(totals := bridge.count(), stored=stored)
            finish = bridge.finish
            if is_interrupted or finish is None or finish.reason in _UNFINISHED or code < 0:
                click.echo("the spider did not finish; rerun this command to resume", err=True)
                return EXIT_INTERRUPTED if is_interrupted else EXIT_REFUSED
            outcome = _finish(run, totals, finish, strict=strict)
            return code or outcome


def _finish(run: Run, totals: Totals, finish: Finish, *, strict: bool) -> int:
    if not run.client.close_job(run.job).done:
        run.client.cancel_job(run.job)  # requests of an earlier run that this one did not repeat
    run.is_finished = True
    report = report_spider(run.client.job(run.job), totals, finish)
    print_report(report, is_quiet=True)
    return crawl_exit_code(report, strict=strict)


def _build_arguments(spider: str, options: Sequence[tuple[str, str]], others: Sequence[str]) -> list[str]:
    """Build Scrapy's command line."""
    is_file = spider.endswith((".py", ".pyw"))
    if is_file and not Path(spider).is_file():
        raise ConfigurationError(f"{spider} does not exist")
    if not (is_file or "SCRAPY_SETTINGS_MODULE" in os.environ or find_project()):
        raise ConfigurationError(
            f"{spider} is not a .py file, and this directory is not in a Scrapy project",
            hint="pass the spider's file, or change to the directory that contains scrapy.cfg",
        )
    return ["runspider" if is_file else "crawl", spider, *(word for option in options for word in option), *others]


def _wait_for_spider(bridge: Bridge) -> bool:
    """Wait for the spider to exit, and return whether it was interrupted. A second Ctrl-C kills it."""
    previous_handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        bridge.wait()
    except KeyboardInterrupt:
        bridge.interrupt()
        bridge.wait()
        return True
    except SwarmError as exc:
        exc.hint = exc.hint or "the spider was stopped; rerun this command to continue"
        raise
    finally:
        bridge.stop()
        signal.signal(signal.SIGTERM, previous_handler)
    return False


def _print_totals(totals: Totals, *, stored: int) -> None:
    replayed = f", {totals.replayed} of them replayed" if stored or totals.replayed else ""
    click.echo(f"{number_of(totals.responses, 'response')}{replayed}", err=True)
