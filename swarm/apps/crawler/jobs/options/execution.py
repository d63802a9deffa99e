"""The options that decide where, when and at what price a job runs."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from swarm.client.jobs import common_options
from swarm.client.jobs.option_types import ALL, CRAWL, SUBMIT, Kind, Option, Part


def _parse_deadline(text: str) -> float:
    from swarm.wire.tasks import MAX_EXPIRY_S

    return _parse_duration(text, limit_s=MAX_EXPIRY_S, unit="d")


def _parse_timeout(text: str) -> float:
    from swarm.wire.tasks import MAX_RUN_S

    return _parse_duration(text, limit_s=MAX_RUN_S, unit="h")


def _parse_duration(text: str, *, limit_s: float, unit: str) -> float:
    """Parse a positive duration. An error gives the limit in ``unit``."""
    from swarm.system.process.settings import duration_s

    try:
        value_s = duration_s(text)
    except ValueError as exc:
        raise ValueError(f"must be {exc}, not {text!r}") from exc
    if value_s > limit_s:
        raise ValueError(f"can be at most {limit_s / duration_s(f'1{unit}'):g}{unit}")
    if value_s <= 0:
        raise ValueError("must be greater than 0")
    return value_s


_task_option = partial(Option, part=Part.JOB, commands=SUBMIT)

JOB: Final = (
    common_options.NAME,
    Option(
        "since",
        Kind.TEXT,
        Part.RULES,
        "Compare with the last crawl of URL, or with JOB. The _change column is new, changed, unchanged or gone.",
        metavar="last|JOB",
        commands=CRAWL,
        limit="CrawlRules.since",
        example="last",
    ),
    Option(
        "max-time",
        Kind.TEXT,
        Part.JOB,
        "Time limit for the crawl, such as 30m or 12h. At most 30d.",
        metavar="TIME",
        commands=CRAWL,
        default="7d",
        parse=_parse_deadline,
    ),
    Option(
        "strict",
        Kind.FLAG,
        Part.COMMAND,
        "Treat broken links as gaps, and exit with code 4.",
        commands=CRAWL,
    ),
    common_options.LABEL,
    common_options.TRUSTED_ONLY,
    common_options.TRUST_ALL_WORKERS,
    Option(
        "on-drop",
        Kind.TEXT,
        Part.JOB,
        "What to do when a selector stops matching: warn, also pause the job, or repair the selector and the rows.  "
        "[default: warn]",
        choices=("warn", "pause", "repair"),
    ),
    common_options.ACCEPTANCE,
    Option(
        "detach", Kind.FLAG, Part.COMMAND, "Print the job ID and exit without watching.", short="-d", commands=SUBMIT
    ),
    Option(
        "wait",
        Kind.FLAG,
        Part.COMMAND,
        "Wait for the job even without a terminal. Exit with code 4 if a task failed, or 6 if a selector broke.",
        commands=SUBMIT,
    ),
)
TASKS: Final = (
    _task_option(
        "kind",
        Kind.TEXT,
        help="Task kind: fetch, scrape, noop or a plugin's.  [default: scrape with --extract, otherwise fetch]",
        metavar="KIND",
        limit="NewTask.kind",
        example="scrape",
    ),
    _task_option(
        "spec",
        Kind.OBJECT,
        help="Parameters for the task kind, as a JSON object.",
        metavar="JSON",
        example='{"sleep_s": 1}',
    ),
    _task_option(
        "timeout",
        Kind.TEXT,
        help="Time limit for each attempt of a task, such as 30s or 10m. At most 1h.  "
        "[default: 5m, or 15m with --render]",
        metavar="TIME",
        parse=_parse_timeout,
        example="30s",
    ),
    _task_option(
        "attempts",
        Kind.INTEGER,
        help="Maximum number of attempts for each task, from 1 to 20.  [default: 3]",
        metavar="N",
        limit="NewTask.max_attempts",
    ),
    _task_option(
        "priority",
        Kind.INTEGER,
        help="Task priority, from 0 to 9. Higher values run first.",
        metavar="N",
        default=5,
        limit="NewTask.priority",
    ),
    _task_option(
        "tier",
        Kind.TEXT,
        help="Capacity tier: interactive or bulk.",
        default="bulk",
        limit="NewTask.tier",
        example="interactive",
    ),
    _task_option(
        "region",
        Kind.TEXT,
        help="Run only on workers that were started with this --region.",
        metavar="REGION",
        limit="Requires.region",
        example="eu",
    ),
    _task_option(
        "profile",
        Kind.TEXT,
        help="Run only on the worker that has --label profile:NAME.",
        metavar="NAME",
        limit="Requires.profile",
        example="shop-account",
    ),
    _task_option(
        "meta",
        Kind.PAIRS,
        help="Attach metadata that is returned with each result.",
        metavar="KEY=VALUE",
        example="batch=2026-11",
    ),
)
PAYMENTS: Final = (common_options.REWARD, common_options.BUDGET, common_options.SETTLE)
LOCAL_CRAWLS: Final = (
    Option(
        "rate",
        Kind.NUMBER,
        Part.LOCAL,
        "Maximum requests per second per site, or 0 for no limit.  [default: 1]",
        metavar="N",
        dest="rate_per_s",
        commands=ALL,
        bounds=(0, None),
    ),
    Option(
        "allow-private",
        Kind.SWITCH,
        Part.LOCAL,
        "Allow requests to localhost and private networks.",
        metavar="on|off",
        commands=ALL,
    ),
    Option(
        "allow-unresolved",
        Kind.SWITCH,
        Part.LOCAL,
        "Send host names that do not resolve locally to HTTPS_PROXY, which may reach private addresses.",
        metavar="on|off",
        commands=ALL,
    ),
    Option(
        "contact",
        Kind.TEXT,
        Part.LOCAL,
        "Contact details for site owners, sent in the User-Agent header.",
        metavar="URL|MAIL",
        commands=ALL,
    ),
    Option(
        "site-ca-file",
        Kind.TEXT,
        Part.LOCAL,
        "Also trust the CAs in this PEM file for sites.",
        metavar="FILE",
        commands=ALL,
        parse=Path,
        is_path=True,
    ),
    Option("share", Kind.FLAG, Part.LOCAL, "Let other machines join as workers, and print the command to run."),
    Option(
        "concurrency",
        Kind.INTEGER,
        Part.LOCAL,
        "Maximum requests in flight across all sites.  [default: 256]",
        metavar="N",
        bounds=(1, 256),
    ),
    Option(
        "host-concurrency",
        Kind.INTEGER,
        Part.LOCAL,
        "Maximum requests in flight per site, lowered while the site slows down.  [default: 16]",
        metavar="N",
        bounds=(1, 256),
    ),
)
