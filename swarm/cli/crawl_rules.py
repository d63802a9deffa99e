"""What a crawl follows: the options that ``crawl`` and ``change`` share, and ``swarm change``."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

import click

from swarm.cli.base import Command, connect, job_argument, latest_job, named_job
from swarm.cli.options.limits import check_limit
from swarm.errors import ConfigurationError

__all__ = ["DEFAULTS", "change", "rules_options"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

SCOPES: Final = ("page", "prefix", "host", "domain")
GUARDS: Final = ("traps", "file-types", "parameters", "duplicates", "actions", "logout")
#: Given to ``crawl`` where nothing else is said.
DEFAULTS: Final = {"scope": "host", "max_pages": 100_000, "follow_nofollow": False}


def rules_options(defaults: Mapping[str, Any]) -> Callable[[Decorated], Decorated]:
    """Add the options that set the fields of ``CrawlRules``."""

    def add(command: Decorated) -> Decorated:
        for option in reversed(_options(defaults)):
            command = option(command)
        return command

    return add


def check_globs(_: click.Context, option: click.Parameter, globs: tuple[str, ...]) -> tuple[str, ...]:
    """Warn about globs that no path or URL can match."""
    for glob in globs:
        start = glob.partition("*")[0]
        if not start.startswith(("/", "http")) and not "http".startswith(start):
            meant = f"paths begin with /, as in '/{glob}'; '*{glob}' is for any beginning"
            click.echo(f"warning: {option.opts[0]} {glob} matches nothing: {meant}", err=True)
    return globs


def check_rule_limits(rules: Mapping[str, Any]) -> None:
    """Raise ``ConfigurationError`` if a rule option exceeds the API's limits."""
    from swarm.wire import CrawlRules

    check_limit("--include", rules.get("include"), CrawlRules, "include")
    check_limit("--exclude", rules.get("exclude"), CrawlRules, "exclude")
    check_limit("--max-pages", rules.get("max_pages"), CrawlRules, "max_pages")
    check_limit("--disable-guard", rules.get("disabled_guards"), CrawlRules, "disabled_guards")
    check_limit("--since", rules.get("since"), CrawlRules, "since", hint="use 'last' or a job ID")


def _options(defaults: Mapping[str, Any]) -> tuple[Callable[[Any], Any], ...]:
    return (
        click.option(
            "--scope",
            type=click.Choice(SCOPES),
            default=defaults.get("scope"),
            show_default=bool(defaults),
            help="How far links are followed: not at all, below URL's path, in its host, in the hosts below it too.",
        ),
        click.option(
            "--include",
            multiple=True,
            metavar="GLOB",
            callback=check_globs,
            help="Follow only links whose path or URL matches, such as '/docs/*'.",
        ),
        click.option(
            "--exclude",
            multiple=True,
            metavar="GLOB",
            callback=check_globs,
            help="Skip links whose path or URL matches.",
        ),
        click.option("--depth", type=click.IntRange(0, 1_000), metavar="N", help="Follow links N times from URL on."),
        click.option(
            "--max-pages",
            type=click.IntRange(1),
            default=defaults.get("max_pages"),
            show_default=bool(defaults),
            metavar="N",
            help="Fetch at most N pages.",
        ),
        click.option(
            "--follow-nofollow",
            is_flag=True,
            default=defaults.get("follow_nofollow"),
            help="Also follow links marked nofollow. robots.txt still applies.",
        ),
        click.option(
            "--disable-guard",
            "disabled_guards",
            type=click.Choice(GUARDS),
            multiple=True,
            help="Turn off a guard: follow endless-looking patterns (traps), fetch images and downloads (file-types), "
            "fetch URLs with session and tracking parameters (parameters), keep identical pages (duplicates), or "
            "follow delete and logout links with your credentials (actions, logout).",
        ),
    )


@click.command(
    cls=Command,
    short_help="Change what a crawl follows.",
    examples=[
        ("let in what was beyond the limit", "swarm change --max-pages 500000"),
        ("leave out a part from now on", "swarm change JOB --exclude '/reviews/*'"),
    ],
)
@job_argument
@rules_options({})
def change(job: str | None, **given: Any) -> None:
    """Change what JOB, a crawl (the latest job unless named), follows; also while it runs.

    What isn't given stays. Pages that were left out till now, and are in by the new rules, are fetched. What was queued
    before stays queued.
    """
    import msgspec

    from swarm.cli.output import number_of

    changes = {name: value for name, value in given.items() if value not in (None, ())}
    if not changes:
        raise ConfigurationError("nothing to change is given", hint="such as --max-pages 500000")
    check_rule_limits(changes)
    with connect() as client:
        job = latest_job(client, job)
        with named_job(client, job):
            crawl = client.job(job).crawl
        if crawl is None:
            raise ConfigurationError(f"{job} isn't a crawl", hint="swarm ls lists your jobs")
        answer = client.change_rules(job, msgspec.structs.replace(crawl.rules, **changes))
    click.echo(f"{number_of(answer.get('changed', 0), 'page')} more to fetch; swarm watch {job} shows how it goes")
