"""``swarm crawl``: follow a site's links, and make a table of its pages. Whoever has no swarm gets one for it."""

from __future__ import annotations

import contextlib
import os
import shlex
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.bad_runs import report_kept_output
from swarm.cli.base import (
    EXIT_FIELD_DROPPED,
    EXIT_INTERRUPTED,
    EXIT_REFUSED,
    EXIT_TASKS_FAILED,
    Command,
    acceptance_option,
    complain,
    is_logged_in,
)
from swarm.cli.crawl_rules import DEFAULTS, check_globs, check_rule_limits, rules_options
from swarm.cli.fields import on_drop_option, print_warnings
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import local_options, open_swarm
from swarm.cli.options.extraction import extraction_options, task_spec
from swarm.cli.options.limits import check_limit, field_constraints
from swarm.cli.options.output import output_options, target_of
from swarm.cli.options.requests import check_one_site, request_options
from swarm.cli.options.sources import is_file
from swarm.cli.results import write_rows
from swarm.errors import BadRun, ConfigurationError, JobPaused, MalformedInput

if TYPE_CHECKING:
    from swarm.cli.crawl_summary import Tally
    from swarm.wire import AcceptedBy, CrawlRules, OnDrop, RequestOptions

MAX_TIME: Final = "7d"


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Follow a site's links; make a table of its pages.",
    examples=[
        (
            "a table of a shop",
            "swarm crawl https://shop.example/ -e title=h1::text -e 'price=.price number:' -o shop.csv",
        ),
        (
            "a record a row of its lists",
            "swarm crawl https://shop.example/ --each .product -e name=h2::text",
        ),
        ("its text, as Markdown", "swarm crawl https://docs.example/ --markdown -o docs.jsonl"),
        ("a part of a site", "swarm crawl https://docs.example/guide/ --scope prefix -e title=h1::text"),
        ("some of its pages", "swarm crawl https://shop.example/ --exclude '*/reviews/*' -e title=h1::text"),
        ("rows from product pages only", "swarm crawl https://shop.example/ --extract-from '/p/*' -e title=h1::text"),
        ("an archive of a site", "swarm crawl https://shop.example/ -o shop.wacz"),
        ("what has changed since", "swarm crawl https://shop.example/ -e title=h1::text --since last"),
        ("on several machines", "swarm crawl https://shop.example/ -e title=h1::text --rate 5 --share"),
    ],
)
@click.argument("urls", nargs=-1, required=True, metavar="URL...")
@extraction_options
@click.option(
    "--extract-from",
    multiple=True,
    metavar="GLOB",
    callback=check_globs,
    help="Take rows only from matching paths or URLs, such as '/products/*'. Other pages are still crawled for links.",
)
@request_options(has_body=False)
@rules_options(DEFAULTS)
@click.option(
    "--since",
    metavar="last|JOB",
    help="Compare with the last crawl from URL, or with another: rows say in _change what is new, changed or gone.",
)
@click.option("--max-time", default=MAX_TIME, show_default=True, metavar="TIME", help="Such as 30m or 12h.")
@click.option("--name", metavar="TEXT", help="What the job is called in lists.  [default: the host]")
@click.option("--strict", is_flag=True, help="Exit with code 4 if a page failed or a link was skipped on a guess.")
@on_drop_option
@acceptance_option
@output_options
@local_options
def crawl(
    *,
    urls: tuple[str, ...],
    extract: tuple[str, ...],
    each: str | None,
    require: tuple[str, ...],
    schema: dict[str, Any] | None,
    request: RequestOptions | None,
    max_time: str,
    name: str | None,
    on_drop: OnDrop | None,
    acceptance: AcceptedBy | None,
    output: str | None,
    shape: str | None,
    table: str,
    no_ids: bool,
    extract_from: tuple[str, ...] = (),
    strict: bool = False,
    own: Mapping[str, Any],
    **rules: Any,
) -> int:
    """Fetch all pages that URL leads to, and print what the selectors find.

    Follows links, sitemaps and feeds, and obeys robots.txt. A page on which no selector finds anything gives no row.
    Ctrl-C pauses; the same command goes on.

    Where you aren't logged in to a swarm, one runs here for as long as the command does. --rate, --allow-private,
    --contact and --share are for that one; in others the operator decides.
    """
    from swarm.cli.crawl_summary import Tally, check_strict, print_summary
    from swarm.cli.output import number_of
    from swarm.cli.submission_recorder import active_recorder
    from swarm.cli.watch import progress_shown, show_progress
    from swarm.crawling import begin
    from swarm.outputs import save
    from swarm.outputs.outfile import tidy_when_told_to_end
    from swarm.resume import Begun, rules_key
    from swarm.wire import encode

    spec = task_spec(extract, each, require, None, schema) | (
        {"extract_from": list(extract_from)} if extract_from else {}
    )
    told, max_time_s = _rules(urls, rules), _seconds(max_time)
    recorder = active_recorder()
    if recorder is not None:
        recorder.refuse(output=output, format=shape, no_ids=no_ids, strict=strict)
    target = target_of(output, shape, table, no_ids=no_ids)
    check_one_site(request, told.start)
    begun = Begun.of((rules_key(told), repr(spec), *([] if request is None else [encode(request)])), os.environ)
    of_job: dict[str, Any] = {"request": request, "on_drop": on_drop, "acceptance": acceptance}
    with open_swarm(own) as client:
        if recorder is not None:
            begin(
                recorder,
                told,
                spec,
                name=name or recorder.name,
                max_time_s=max_time_s,
                **of_job,
            )
            return 0
        job = begun.job(client)
        if job is None:
            job = begin(client, told, spec, name=name, max_time_s=max_time_s, **of_job)
            begun.keep(job)
        else:
            click.echo("going on where it was paused", err=True)
        started, tally = time.monotonic(), Tally(no_ids=no_ids)
        was_there = target is not None and target.is_there
        rejection, chosen = None, "no-ids" * no_ids
        try:
            to_terminal = target is None and sys.stdout.isatty()
            if to_terminal and shape not in (None, "jsonl"):
                show_progress(client, job)  # the rows come together, once all are known
            # Rows that come to a terminal one by one are progress enough.
            with contextlib.nullcontext() if to_terminal else progress_shown(client, job), tidy_when_told_to_end():
                if target is None:
                    written = write_rows(tally.rows(client.results(job, follow=True)), shape or "jsonl", None)
                else:
                    written = save(client, job, target, rows=tally.rows_in, chosen=chosen, each=tally.note)
        except KeyboardInterrupt:
            done = client.job(job).counts.get("completed", 0)
            state, again = ("the crawl goes on", "shows it again") if is_logged_in() else ("paused", "goes on")
            click.echo(f"\n{state}, after {number_of(done, 'page')}; the same command {again}", err=True)
            return EXIT_INTERRUPTED
        except JobPaused as paused:
            complain(str(paused), f"{paused.hint}\nthen the same command goes on")
            return EXIT_FIELD_DROPPED
        except BadRun as exc:
            rejection, written = exc, 0
        begun.forget()
        where = " written" if rejection else f" in {target.name}" if target else ""
        pages = f"{number_of(tally.pages, 'page')} in {time.monotonic() - started:.0f} s"
        click.echo(f"{number_of(written, target.holds if target else 'row')}{where}, of {pages}", err=True)
        warnings = client.warnings(job)
        is_bad = any(warning.is_bad_run for warning in warnings)
        if not is_bad:
            _print_changes(tally, written=written)
        view = client.job(job)
        print_summary(client, view, tally, has_fields=bool(extract))
        if target and was_there and tally.failed and not (tally.pages or tally.discarded):
            click.echo(f"{target.name} stays as it was", err=True)
        has_nofollow = view.crawl is not None and "nofollow" in view.crawl.left_out  # the likelier cause
        if extract and not written and tally.pages and not (tally.broken or is_bad or has_nofollow):
            limit = f" on pages that match --extract-from {shlex.join(extract_from)}" if extract_from else ""
            click.echo(
                f"no selector found anything{limit}; swarm try {told.start[0]} -e {shlex.quote(extract[0])} helps",
                err=True,
            )
        print_warnings(warnings)
        if rejection and target:
            report_kept_output(rejection, job, target, shape=shape, chosen=chosen)
    if tally.problems or (tally.failed and not tally.pages):
        return EXIT_REFUSED
    if warnings or rejection:
        return EXIT_FIELD_DROPPED
    return EXIT_TASKS_FAILED if strict and not check_strict(view, tally) else 0


def _print_changes(tally: Tally, *, written: int) -> None:
    from swarm.cli.output import number_of

    # After a resume the counts are incomplete, because rows that were already written are not read again.
    if written and tally.changes.total() == written:
        click.echo(", ".join(f"{count} {change}" for change, count in tally.changes.most_common()), err=True)
    if tally.assumed:
        pages = number_of(tally.assumed, "page")
        click.echo(
            f"{pages} not fetched: unchanged according to the sitemap's lastmod; omit --since to fetch every page",
            err=True,
        )


def _rules(urls: Iterable[str], rules: Mapping[str, Any]) -> CrawlRules:
    from swarm.crawling import starts_of
    from swarm.wire import CrawlRules

    if lists := [url for url in urls if is_file(url) and Path(url).is_file()]:
        raise ConfigurationError(
            f"{lists[0]} is a file, and a crawl begins at URLs",
            hint=f"swarm submit {lists[0]} fetches the pages that it lists",
        )
    try:
        start = starts_of(urls)
    except MalformedInput as exc:
        raise ConfigurationError(str(exc), hint="example: https://example.com/") from exc
    check_limit("URL", start, CrawlRules, "start")
    check_rule_limits(rules)
    return CrawlRules(start=start, **rules)


def _seconds(max_time: str) -> float:
    from swarm.settings import duration_s
    from swarm.wire import NewTask

    try:
        max_time_s = duration_s(max_time)
    except ValueError as exc:
        raise ConfigurationError(f"--max-time must be {exc}, not {max_time!r}") from exc
    limit_s = field_constraints(NewTask, "expires_in_s").le
    if max_time_s > limit_s:
        raise ConfigurationError(f"--max-time can be at most {limit_s / duration_s('1d'):g}d")
    if max_time_s <= 0:
        raise ConfigurationError("--max-time must be greater than 0")
    return max_time_s
