"""The job of ``swarm schedule add`` and ``swarm schedule change``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from swarm.apps.crawler.jobs.crawls import build_new_crawl, build_rules, build_submission
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.cli.crawling.crawl_run import check_crawl, select_local_settings
from swarm.cli.crawling.examples import apply_auto, apply_examples
from swarm.cli.crawling.job_arguments import COMMANDS, read_command, read_job_file
from swarm.cli.crawling.submit_run import open_list
from swarm.cli.local import refuse_local_settings
from swarm.cli.options.job import is_job_file
from swarm.cli.options.output import NO_OUTPUT
from swarm.client.jobs.runner import list_job_options
from swarm.errors import ConfigurationError
from swarm.wire import Submission


@contextmanager
def open_scheduled_job(schedule: str, words: Sequence[str], output: dict[str, Any]) -> Iterator[Submission]:
    """Yield the submission of a ``crawl``, ``submit`` or ``run`` command line, and add its options to ``output``."""
    job = _read_job(schedule, words, output)
    output.update({name: job[name] for name, default in NO_OUTPUT.items() if job[name] != default})
    if (job.download or job.screenshot) and job.command == "crawl" and output.get("output"):
        raise ConfigurationError(
            "a schedule cannot write the files of --download or --screenshot to its output",
            hint=f"omit -o, and save each run with: swarm results {schedule} --follow -o FILE",
        )
    refuse_local_settings(select_local_settings(job), f"swarm {job.command}")
    if job.command == "crawl":
        request = check_crawl(job)
        rules = build_rules(job)
        apply_auto(job, request)
        yield build_new_crawl(apply_examples(job, rules.start, request), request, default_name=schedule)
    else:
        with open_list(job) as (urls, request):
            yield build_submission(job, request, default_name=schedule, urls=urls)


def list_schedule_options(submission: Submission) -> dict[str, Any]:
    """Return a job as keyword arguments of ``Client.add_schedule`` and ``Client.change_schedule``."""
    return {"tasks": submission.tasks, "job_name": submission.name, **list_job_options(submission)}


def refuse_options(schedule: str, options: Mapping[str, object]) -> None:
    """Raise ``ConfigurationError`` if any of these options, which need a waiting command, is set."""
    if unsupported := [option for option, value in options.items() if value]:
        raise ConfigurationError(
            f"--{unsupported[0].replace('_', '-')} cannot be used in a schedule, whose jobs run on the root",
            hint=f"omit it, and check the outcome of each run with: swarm schedule show {schedule}",
        )


def _read_job(schedule: str, words: Sequence[str], output: Mapping[str, Any]) -> JobDefinition:
    word, *arguments = words
    if word == "run" or is_job_file(word):
        job, flags = read_job_file(arguments if word == "run" else words, schedule_output=output)
    elif word in COMMANDS:
        job, flags = read_command(word, arguments)
    else:
        raise ConfigurationError(
            f"{word} cannot be scheduled",
            hint="use crawl URL … or submit FILE …, and quote the cron expression, as in '0 6 * * 1'",
        )
    waiting = {name: job[name] for name in ("strict", "detach", "wait")}
    refuse_options(schedule, {"save": flags["save"], **waiting, "json": flags.get("as_json")})
    return job
