"""The ``swarm crawl`` command."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

import click

from swarm.cli.base import (
    EXIT_FIELD_DROPPED,
    EXIT_INTERRUPTED,
    Command,
    is_logged_in,
    print_error,
    print_warning,
)
from swarm.cli.crawling.examples import apply_examples
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import open_swarm
from swarm.cli.options.job import job_options
from swarm.cli.options.output import target_of
from swarm.cli.options.payment import check_account, check_budget
from swarm.cli.options.requests import RequestArguments
from swarm.cli.options.sources import is_file
from swarm.cli.payments.costs import print_cost
from swarm.cli.results.fields import announce_held_rows
from swarm.crawler.jobs.options import Part
from swarm.errors import ConfigurationError, JobPaused
from swarm.formatting import shell

if TYPE_CHECKING:
    from swarm.crawler.jobs.definition import JobDefinition
    from swarm.crawler.jobs.resume import ResumeFile
    from swarm.wire import CrawlRules, RequestOptions


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Crawl a site and extract data from its pages.",
    alternatives={
        "--kind": "a crawl cannot run a custom kind; list the pages, then submit them:\n"
        "swarm crawl URL -o pages.csv\n"
        "swarm submit pages.csv --kind KIND -o rows.csv"
    },
    examples=[
        (
            "export titles and prices to CSV",
            "swarm crawl https://shop.example/ -e title=h1::text -e 'price=.price number:' -o shop.csv",
        ),
        (
            "extract one row per product in a listing",
            "swarm crawl https://shop.example/ --each .product -e name=h2::text",
        ),
        (
            "learn the selectors from values on the start page",
            "swarm crawl https://shop.example/p/green-tea --example 'name=Green tea' --example price=12.50",
        ),
        (
            "follow a Next link, and add a field from each product's page",
            "swarm crawl https://shop.example/ --each .product -e name=h2::text --next a.next --detail a "
            "--detail-extract sku=.sku::text",
        ),
        (
            "page through a JSON API",
            "swarm crawl https://api.example/items --each json:items -e name=json:name --next-param page=+1",
        ),
        ("save each page as a Markdown file", "swarm crawl https://docs.example/ --markdown -o docs/"),
        ("crawl one section", "swarm crawl https://docs.example/guide/ --scope prefix -e title=h1::text"),
        ("skip some pages", "swarm crawl https://shop.example/ --exclude '*/reviews/*' -e title=h1::text"),
        (
            "extract from product pages only",
            "swarm crawl https://shop.example/ --extract-from '/p/*' -e title=h1::text",
        ),
        ("archive a site", "swarm crawl https://shop.example/ -o shop.wacz"),
        ("compare with the last crawl", "swarm crawl https://shop.example/ -e title=h1::text --since last"),
        (
            "pay workers, and stop at a budget",
            "swarm crawl https://shop.example/ -e title=h1::text --reward 20gwei --budget 0.001eth --settle channel",
        ),
        ("crawl with several machines", "swarm crawl https://shop.example/ -e title=h1::text --rate 5 --share"),
    ],
)
@click.argument("urls", nargs=-1, required=True, metavar="URL...")
@job_options("crawl")
def crawl(definition: JobDefinition) -> int:
    """Crawl a site starting at URL, and print the extracted rows.

    Follows links, sitemaps and feeds, and obeys robots.txt. Pages where no selector matches produce no row.

    If you are not logged in to a swarm, the crawl runs locally. Press Ctrl-C to pause it, and rerun the command to
    resume. If you are logged in, the operator controls the settings under "Local crawls".
    """
    from swarm.cli.crawling.crawl_output import write_crawl
    from swarm.cli.options.submission_recorder import active_recorder
    from swarm.cli.output import number_of
    from swarm.crawler.jobs.crawls import build_rules, build_submission
    from swarm.crawler.outputs.target import describe_bare_name, has_markdown_field
    from swarm.crawling import submit_crawl

    _reject_files(definition.urls)
    crawl_rules, strict = build_rules(definition), definition["strict"]
    output_format, no_ids = definition["output_format"], definition["no_ids"]
    recorder = active_recorder()
    if recorder is not None:
        recorder.refuse(strict=strict)
        if (definition["download"] or definition["screenshot"]) and recorder.output_options.get("output"):
            raise ConfigurationError(
                "a schedule cannot write the files of --download or --screenshot to its output",
                hint=f"omit -o, and save each run with: swarm results {recorder.name} --follow -o FILE",
            )
    markdown = has_markdown_field(definition["extract"])
    target = target_of(definition["output"], output_format, definition["table"], no_ids=no_ids, markdown=markdown)
    if markdown and (warning := describe_bare_name(target, output_format)):
        print_warning(warning)
    request = RequestArguments(**definition.select(Part.REQUEST)).for_urls(lambda: crawl_rules.start)
    local_settings, draft = definition.select(Part.LOCAL), definition
    if definition["example"]:
        from swarm.crawler.by_example.job import draft_job
        from swarm.crawler.by_example.site import FETCH_SETTINGS

        draft = draft_job(definition)
        if is_logged_in():  # these settings then apply only to learning, which runs on this machine
            local_settings = {name: value for name, value in local_settings.items() if name not in FETCH_SETTINGS}
    submission = build_submission(draft, request, default_name=recorder.name if recorder else None)
    _check_payment(definition, crawl_rules)
    resume_file = _find_resume_file(definition, crawl_rules, request)
    with open_swarm(local_settings, render=bool(definition["render"])) as client:
        job = None if recorder else resume_file.job(client, warn=print_warning)
        if job is None and definition["example"]:  # a resumed job has its selectors, even if the page has changed
            definition = apply_examples(definition, crawl_rules.start, request)
            submission = build_submission(definition, request, default_name=submission.name)
        if recorder is not None:
            submit_crawl(recorder, submission)
            return 0
        if job is None:
            if definition["reward"]:
                check_account(definition, client.account(), len(crawl_rules.start), max_pages=crawl_rules.max_pages)
            job = submit_crawl(client, submission, warn=print_warning)
            resume_file.save(job)
        else:
            click.echo("resuming the crawl", err=True)
        if submission.on_drop == "repair":
            announce_held_rows()
        try:
            code = write_crawl(client, job, definition, target)
        except KeyboardInterrupt:
            done = client.job(job).counts.get("completed", 0)
            state, action = ("the crawl is still running", "reattach") if is_logged_in() else ("paused", "resume")
            click.echo(f"\n{state} after {number_of(done, 'page')}; rerun this command to {action}", err=True)
            return EXIT_INTERRUPTED
        except JobPaused as exc:
            print_error(str(exc), f"{exc.hint}\nthen rerun this command to resume")
            return EXIT_FIELD_DROPPED
        resume_file.delete()
        if definition["reward"]:
            print_cost(client, job)
    return code


def _check_payment(job: JobDefinition, rules: CrawlRules) -> None:
    from swarm.eth.amounts import show_wei

    check_budget(job, len(rules.start))
    if job["reward"] and job["budget"] is None:
        click.echo(
            f"warning: without --budget, this crawl may pay for {rules.max_pages:,} pages, which would cost "
            f"{show_wei(rules.max_pages * job['reward'])}",
            err=True,
        )


def _find_resume_file(job: JobDefinition, rules: CrawlRules, request: RequestOptions | None) -> ResumeFile:
    """Return the command's resume file. Unset options are not part of its key, which older releases share."""
    from swarm.crawler.jobs.resume import ResumeFile, rules_key
    from swarm.wire import encode

    key: list[object] = [rules_key(rules), repr(job.spec)]
    if request is not None:
        key.append(encode(request))
    if job["label"] or job["reward"]:
        key.append(encode((job["label"], str(job["reward"] or 0), str(job["budget"]), job["settle"])))
    if job["example"]:
        key.append(job["example"])
    if job["trusted_only"]:
        key.append("trusted-only")
    return ResumeFile.of(key, os.environ)


def _reject_files(urls: tuple[str, ...]) -> None:
    if files := [url for url in urls if is_file(url) and Path(url).is_file()]:
        raise ConfigurationError(
            f"{files[0]} is a file, but a crawl starts from URLs",
            hint=f"to fetch the URLs in it, run: swarm submit {shell.quote(files[0])}",
        )
