"""The link-following options of ``swarm crawl``, and the ``swarm change`` command."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

import click

from swarm.cli.base import Command, connect, expect_job, job_argument, latest_job
from swarm.cli.options.limits import check_limit
from swarm.errors import ConfigurationError

__all__ = ["DEFAULTS", "change", "rules_options"]

Decorated = TypeVar("Decorated", bound=Callable[..., Any])

SCOPES: Final = ("page", "prefix", "host", "domain")
GUARDS: Final = ("traps", "file-types", "parameters", "duplicates", "actions", "logout")
#: The defaults of ``swarm crawl``. ``swarm change`` has none.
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
            hint = f"paths start with /; use '/{glob}', or '*{glob}' to match any prefix"
            click.echo(f"warning: {option.opts[0]} {glob} matches nothing: {hint}", err=True)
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
            help="Which links to follow: none (page), those under URL's path (prefix), on its host (host), or "
            "also on its subdomains (domain).",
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
        click.option("--depth", type=click.IntRange(0, 1_000), metavar="N", help="Follow links at most N levels deep."),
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
    short_help="Change which links a crawl follows.",
    examples=[
        ("raise the page limit", "swarm change --max-pages 500000"),
        ("skip a section from now on", "swarm change JOB --exclude '/reviews/*'"),
    ],
)
@job_argument
@rules_options({})
def change(job: str | None, **options: Any) -> None:
    """Change which links a crawl follows, even while it runs. JOB defaults to the latest job.

    Omitted options keep their values. Skipped pages that the new rules allow are fetched. Pages that are already queued
    stay queued.
    """
    import msgspec

    from swarm.cli.output import number_of

    changes = {name: value for name, value in options.items() if value not in (None, ())}
    if not changes:
        raise ConfigurationError("no changes specified", hint="example: --max-pages 500000")
    check_rule_limits(changes)
    with connect() as client:
        job = latest_job(client, job)
        with expect_job(client, job):
            crawl = client.job(job).crawl
        if crawl is None:
            raise ConfigurationError(f"{job} is not a crawl", hint="list your jobs with: swarm ls")
        response = client.change_rules(job, msgspec.structs.replace(crawl.rules, **changes))
    click.echo(
        f"{number_of(response.get('changed', 0), 'more page')} to fetch; follow progress with: swarm watch {job}"
    )
