"""The ``swarm runspider`` command."""

from __future__ import annotations

import os
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.base import EXIT_INTERRUPTED, EXIT_REFUSED, Command, print_warning
from swarm.cli.flags import add_flags
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import local_options, open_swarm
from swarm.cli.options.payment import check_paid
from swarm.crawler.jobs.limits import check_limit
from swarm.errors import ConfigurationError, SwarmError
from swarm.model import Reason, Settle

if TYPE_CHECKING:
    from swarm.client import Client
    from swarm.crawler.jobs.resume import ResumeFile
    from swarm.crawler.spiders.bridge import Bridge, Start, Totals
    from swarm.crawler.spiders.state import RunState

#: The options that are passed on to Scrapy, by parameter name.
_SCRAPY_FLAGS: Final = {"argument": "-a", "setting": "-s", "append": "-o", "overwrite": "-O", "loglevel": "-L"}
_MAX_NAME_CHARS: Final = 64


@click.command(
    cls=Command,
    option_sections={"Scrapy": tuple(_SCRAPY_FLAGS), **OPTION_SECTIONS},
    short_help="Run a Scrapy spider, with the swarm as its downloader.",
    examples=[
        ("run a spider file", "swarm runspider quotes.py -O quotes.jsonl"),
        ("run a spider of the project in this directory", "swarm runspider quotes -a tag=humor -O quotes.csv"),
        ("use another environment's Scrapy", "swarm runspider quotes --python ~/envs/quotes/bin/python"),
        ("pass other options to Scrapy", "swarm runspider quotes -- --logfile quotes.log"),
    ],
)
@click.argument("spider")
@click.argument("scrapy_options", nargs=-1, metavar="[-- SCRAPY_OPTION...]")
@click.option("-a", "argument", multiple=True, metavar="NAME=VALUE", help="Set a spider argument.")
@click.option("-s", "--set", "setting", multiple=True, metavar="NAME=VALUE", help="Override a Scrapy setting.")
@click.option("-o", "--output", "append", multiple=True, metavar="FILE", help="Append the items to FILE.")
@click.option("-O", "--overwrite-output", "overwrite", multiple=True, metavar="FILE", help="Write the items to FILE.")
@click.option("-L", "--loglevel", multiple=True, metavar="LEVEL", help="Scrapy's log level, such as INFO.")
@click.option("--python", metavar="PATH", help="The interpreter that has Scrapy.  [default: detected]")
@click.option("--restart", is_flag=True, help="Fetch every page again instead of resuming an interrupted run.")
@click.option("--name", metavar="TEXT", help="Job name.  [default: the spider's name]")
@click.option("--strict", is_flag=True, help="Exit with code 4 if a request got no response.")
@add_flags(["label", "trusted_only", "reward", "budget", "settle"])
@local_options
def runspider(
    *,
    spider: str,
    scrapy_options: tuple[str, ...],
    python: str | None,
    restart: bool,
    name: str | None,
    strict: bool,
    label: tuple[str, ...],
    reward: str | None,
    budget: str | None,
    settle: str | None,
    local_settings: Mapping[str, Any],
    trusted_only: bool = False,
    **scrapy_values: tuple[str, ...],
) -> int:
    """Run a Scrapy spider, with the swarm as its downloader. SPIDER is a .py file, or the name of a project's spider.

    The spider runs unchanged on this machine, in the project's own Python. Workers send its requests, with the swarm's
    rate limit and User-Agent, and obey robots.txt.

    If the spider is interrupted or killed, rerun the command. It starts over, but is served the stored responses, so
    no page is fetched twice.
    """
    from swarm.crawler.jobs.resume import ResumeFile
    from swarm.crawler.reports.decisions import exit_code
    from swarm.crawler.reports.failures import report_requests
    from swarm.crawler.spiders.bridge import Bridge, read_messages
    from swarm.crawler.spiders.process import find_python, start_spider
    from swarm.eth.amounts import parse_wei
    from swarm.wire import Requires
    from swarm.wire.tasks import NewJob

    check_limit("--label", label, Requires, "labels")
    check_limit("--name", name, NewJob, "name")
    if not reward and (budget or settle):
        raise ConfigurationError("--budget and --settle require --reward", hint="example: --reward 20gwei")
    task_fields = {"requires": Requires(labels=label), "reward_wei": str(parse_wei(reward) if reward else 0)}
    job_fields: dict[str, Any] = {
        "budget_wei": parse_wei(budget) if budget else None,
        "settle": Settle(settle) if settle else None,
    }
    job_fields["trusted_only"] = trusted_only
    arguments = _build_arguments(spider, scrapy_values, scrapy_options)
    python = find_python(python, os.environ)
    # The log level does not affect the crawl, so it may change between runs.
    identity = _build_arguments(spider, {**scrapy_values, "loglevel": ()}, scrapy_options)
    key = ["runspider", os.getcwd(), identity, label, budget, settle, *filter(None, [trusted_only])]
    resume_file = ResumeFile.of(key, os.environ)
    with open_swarm(local_settings) as client, start_spider(python, arguments) as (process, connection):
        if reward:
            _check_account(client, parse_wei(reward), budget_wei=job_fields["budget_wei"], settle=settle)
        messages = read_messages(connection)
        start, _ = next(messages, (None, b""))
        if start is None:  # Scrapy has printed the error
            return process.wait() or EXIT_REFUSED
        for note in start.notes:
            click.echo(f"note: {note}", err=True)
        state, is_resumed = _open_run(client, resume_file, start, restart=restart, name=name, job_fields=job_fields)
        job = state.job
        bridge = Bridge(client, job, connection, task_fields=task_fields, warn=print_warning)
        stored = bridge.load()
        click.echo(f"resuming job {job} with {stored:,} stored responses" if is_resumed else f"job {job}", err=True)
        bridge.start(messages, salt=state.salt)
        is_interrupted = _wait_for_spider(bridge)
        code, totals = process.wait(), bridge.count()
        _print_totals(totals, stored=stored)
        if is_interrupted or bridge.finish_reason in (None, "shutdown") or code < 0:
            click.echo("the spider did not finish; rerun this command to resume", err=True)
            return EXIT_INTERRUPTED if is_interrupted else EXIT_REFUSED
        if not client.close_job(job).done:
            client.cancel_job(job)  # requests of an earlier run that this one did not repeat
        resume_file.delete()
        report = report_requests(client.job(job), totals.responses, totals.failures, totals.examples)
    return code or exit_code(report, "runspider", strict=strict)


def _build_arguments(spider: str, values: Mapping[str, Sequence[str]], others: Sequence[str]) -> list[str]:
    """Build Scrapy's command line."""
    from swarm.crawler.spiders.process import find_project

    is_file = spider.endswith((".py", ".pyw"))
    if is_file and not Path(spider).is_file():
        raise ConfigurationError(f"{spider} does not exist")
    if not (is_file or "SCRAPY_SETTINGS_MODULE" in os.environ or find_project()):
        raise ConfigurationError(
            f"{spider} is not a .py file, and this directory is not in a Scrapy project",
            hint="pass the spider's file, or change to the directory that contains scrapy.cfg",
        )
    options = [part for name, flag in _SCRAPY_FLAGS.items() for value in values[name] for part in (flag, value)]
    return ["runspider" if is_file else "crawl", spider, *options, *others]


def _check_account(client: Client, reward_wei: int, *, budget_wei: int | None, settle: str | None) -> None:
    from swarm.cli.options.gas_costs import warn_of_crawl_gas

    account = client.account()
    check_paid(account)
    warn_of_crawl_gas(account, reward_wei=reward_wei, budget_wei=budget_wei, settle=settle)


def _open_run(
    client: Client,
    resume_file: ResumeFile,
    start: Start,
    *,
    restart: bool,
    name: str | None,
    job_fields: Mapping[str, Any],
) -> tuple[RunState, bool]:
    """Return the state of an interrupted run or of a new one, and whether it is resumed."""
    from swarm.crawler.spiders.state import RunState

    saved_job = resume_file.job(client, warn=print_warning, read=RunState.read_job)
    # The spider starts over even if its job is missing, so the feeds are restored in that case too.
    if (state := RunState.load(next(iter(resume_file.missing), resume_file.path))) is not None:
        for feed, backup in state.restore_feeds():
            click.echo(f"note: moved the interrupted run's items from {feed.name} to {backup.name}", err=True)
        if saved_job and state.is_resumable(client):
            if not restart:
                return state, True
            client.cancel_job(state.job)
    job = client.open_job(name or start.spider[:_MAX_NAME_CHARS], **job_fields)
    client.job(job)  # the local swarm pauses the jobs that it has queried when the command ends
    return RunState.create(resume_file.assign(job), job, start.feeds), False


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
        signal.signal(signal.SIGTERM, previous_handler)
    return False


def _print_totals(totals: Totals, *, stored: int) -> None:
    from swarm.cli.output import failure_text, number_of

    replayed = f", {totals.replayed} of them replayed" if stored or totals.replayed else ""
    click.echo(f"{number_of(totals.responses, 'response')}{replayed}", err=True)
    for reason, count in totals.failures.most_common():
        outcome = "skipped" if reason == Reason.ROBOTS else "failed"
        click.echo(
            f"{number_of(count, 'request')} {outcome}: {failure_text(reason, *totals.examples[reason])}", err=True
        )
