"""``swarm submit``: read URLs, make one task of each, submit them as one job, and watch it on a terminal.

A submission that was cut off goes on when the same command is given again: its token is kept until it is through.
"""

from __future__ import annotations

import hashlib
import os
import sys
import uuid
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.base import Command, acceptance_option, as_json, is_logged_in
from swarm.cli.fields import on_drop_option
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import local_options, open_swarm
from swarm.cli.options.extraction import extraction_options, split_pairs, task_spec
from swarm.cli.options.limits import check_limit
from swarm.cli.options.requests import check_one_site, request_options
from swarm.cli.options.sources import (
    STDIN,
    Reading,
    Urls,
    columns_option,
    encoding_option,
    is_file,
    open_urls,
    sheet_option,
    url_column_option,
)
from swarm.errors import ConfigurationError, DoorRefused, SwarmError

if TYPE_CHECKING:
    from swarm.wire import AcceptedBy, AccountView, OnDrop, RequestOptions

SHOWN_PROGRESS_FROM: Final = 2_000


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Submit one task a URL, as one job.",
    examples=[
        ("the pages as they are", "swarm submit urls.txt"),
        ("one record a page", "swarm submit urls.txt --extract title=h1::text --extract price=.price::text"),
        ("one record a row", "swarm submit https://example.com/list --each 'tr:has(td)' -e name='td text:'"),
        ("a table: its other columns come back", "swarm submit shop.csv --url-column Link -e price=.price::text"),
        ("from another program", "generate-urls | swarm submit - --extract title=title::text --name nightly"),
        ("paid, and never more than this", "swarm submit urls.txt --reward 0.001eth --budget 1eth"),
        ("many small rewards", "swarm submit urls.txt --reward 20gwei --settle channel"),
        ("a site in another language", "swarm submit urls.txt -H 'Accept-Language: de' -e title=h1::text"),
        ("a search", "swarm submit https://example.com/search --body 'q=tea' -e hit=.hit::text"),
        ("in a script, to its end", "swarm submit urls.txt --wait && swarm results -o out.jsonl"),
        ("in a script, for later", "job=$(swarm submit urls.txt --detach) && swarm results $job -o out.jsonl"),
    ],
)
@click.argument("sources", nargs=-1, required=True, metavar="FILE|URL|-...")
@extraction_options
@request_options(has_body=True)
@click.option(
    "--kind", metavar="KIND", help="fetch, scrape, noop or a plugin's. [default: scrape with --extract, else fetch]"
)
@click.option("--spec", metavar="JSON", help="What a plugin's kind wants to know.")
@click.option("--name", metavar="TEXT", help="What the job is called in lists. [default: the file's name, or the host]")
@click.option("--priority", type=click.IntRange(0, 9), default=5, show_default=True, help="9 goes first.")
@click.option("--tier", default="bulk", show_default=True, help="The share of the capacity: interactive or bulk.")
@click.option("--label", multiple=True, metavar="LABEL", help="Only workers that carry this label.")
@click.option("--meta", multiple=True, metavar="KEY=VALUE", help="Returned with each result.")
@url_column_option
@columns_option
@sheet_option
@encoding_option
@click.option("--reward", metavar="AMOUNT", help="What each task pays the worker: 0.001eth, 20gwei, 5000wei.")
@click.option("--budget", metavar="AMOUNT", help="The most that the job's rewards may come to.")
@click.option(
    "--settle",
    type=click.Choice(["task", "channel"]),
    help="How rewards are paid: each task by itself, or by vouchers, for a fraction of the gas.  [default: task]",
)
@click.option("--detach", "-d", is_flag=True, help="Don't watch; print the job's id and leave.")
@click.option(
    "--wait",
    is_flag=True,
    help="Wait for the end in a script, too; exit code 4 where a task failed, 6 where a field dropped.",
)
@on_drop_option
@acceptance_option
@local_options
@as_json
def submit(
    *,
    sources: tuple[str, ...],
    extract: tuple[str, ...],
    each: str | None,
    require: tuple[str, ...],
    schema: dict[str, Any] | None,
    request: RequestOptions | None,
    kind: str | None,
    spec: str | None,
    name: str | None,
    priority: int,
    tier: str,
    label: tuple[str, ...],
    meta: tuple[str, ...],
    url_column: str | None,
    columns: str | None,
    sheet: str | None,
    encoding: str | None,
    reward: str | None,
    budget: str | None,
    settle: str | None,
    detach: bool,
    wait: bool,
    on_drop: OnDrop | None,
    acceptance: AcceptedBy | None,
    own: Mapping[str, Any],
    as_json: bool,
) -> int:
    """Submit one task for each URL in files, on stdin (`-`), or given as such.

    A file has one URL per line, with # before comments, or is a table (CSV, TSV, .xlsx, JSON or JSON Lines).

    Prints the job's id. On a terminal, or with --wait, it then watches until the job is done; Ctrl-C stops watching,
    never the job.

    Where you aren't logged in to a swarm, one runs here until the job is done. --rate, --allow-private, --contact and
    --share are for that one; in others the operator decides.
    """
    from swarm.cli.results import URL_FIELDS
    from swarm.cli.submission_recorder import active_recorder
    from swarm.extract.fields import labels_of
    from swarm.model import Settle
    from swarm.outputs.columns import COLUMNS_KEY, with_columns
    from swarm.wire import MAX_META_BYTES, NewTask, Requires, encode

    recorder = active_recorder()
    if recorder is not None:
        recorder.refuse(detach=detach, wait=wait, json=as_json)
    if detach and wait:
        raise ConfigurationError("--detach leaves at once, and --wait stays", hint="choose one")
    if detach and not is_logged_in():
        raise ConfigurationError(
            "--detach needs a swarm that runs on without this command",
            hint="swarm-root run starts one, or: swarm login URL",
        )
    check_limit("--kind", kind or None, NewTask, "kind", hint="use fetch, scrape, noop or a plugin's kind")
    check_limit("--tier", tier, NewTask, "tier", hint="example: --tier interactive")
    check_limit("--label", label, Requires, "labels")
    told = task_spec(extract, each, require, spec, schema)
    wanted = kind or ("scrape" if extract else "fetch")
    if kind is not None or spec is not None:
        _check_spec(wanted, told)
    given = dict(split_pairs("--meta", meta, example="batch=2026-11"))
    if len(encode(given)) > MAX_META_BYTES:
        raise ConfigurationError(f"--meta can be at most {MAX_META_BYTES} bytes in total")
    shape: dict[str, Any] = {
        "kind": wanted,
        "spec": told,
        "meta": given,
        "priority": priority,
        "tier": tier,
        "requires": Requires(labels=(*label, *(labels_of(told) if extract else ()))),
    }
    reading = Reading(
        url_column=url_column,
        columns=columns,
        sheet=sheet,
        encoding=encoding,
        taken=told.get("extract", ()) if wanted == "scrape" else URL_FIELDS,
        room_bytes=MAX_META_BYTES - len(encode({**given, COLUMNS_KEY: []})),
    )
    with open_urls(sources, reading) as urls, open_swarm(own) as client:
        total = len(urls)
        reward_wei, budget_wei = _money(reward, budget, tasks=total)
        if reward_wei:
            shape["reward_wei"] = str(reward_wei)
        check_one_site(request, (url for url, _ in urls.texts()))
        tasks = (NewTask(urls=(url,), **{**shape, "meta": with_columns(given, rows)}) for url, rows in urls)
        of_job: dict[str, Any] = {
            "budget_wei": budget_wei,
            "settle": Settle(settle) if settle else None,
            "request": request,
            "on_drop": on_drop,
            "acceptance": acceptance,
        }
        if recorder is not None:
            recorder.submit(tasks, name=name or recorder.name, **of_job)
            return 0
        name = name or next((Path(source).name for source in sources if is_file(source)), None)
        choices = [repr(shape), str(budget_wei), *([settle] if settle else [])]
        choices += [] if request is None else [encode(request).decode()]
        token = Token.of(name, chain(_parts(urls), choices), os.environ)
        if reward_wei and not token.goes_on:
            try:
                account = client.account()
                check_paid(account)
                _check_allowance(account, reward_wei * total)
            except SwarmError:
                token.forget()
                raise
        progress = _Progress(total)
        name = (name or _host(sources, urls) or "")[:64] or None
        receipt = client.submit(tasks, name=name, token=token.value, **of_job, on_progress=progress)
        progress.end()
        token.forget()
        repeated = urls.listed - total
        for warning in receipt.warnings:
            click.echo(f"warning: {warning}", err=True)
        if as_json:
            from swarm.cli.output import print_json

            counts = {"created": receipt.created, "duplicates": receipt.duplicates + repeated}
            print_json({"job": receipt.job, **counts, "warnings": receipt.warnings})
        else:
            click.echo(receipt.job)
            _say_duplicates(total, listed=urls.listed, known=receipt.duplicates)
        if is_logged_in() and not wait and (as_json or detach or not sys.stderr.isatty()):
            return 0
        from swarm.cli.watch import watch_job

        return watch_job(client, receipt.job, own, all_matter=wait)


def _host(sources: tuple[str, ...], urls: Urls) -> str | None:
    """The site of the first URL, where a job is of nothing but such as were typed."""
    from swarm.urls.canonical import host_of

    if any(is_file(source) or source == STDIN for source in sources):
        return None
    return next((host_of(url) for url, _ in urls.texts()), None)


def _say_duplicates(total: int, *, listed: int, known: int) -> None:
    if listed > total:
        from swarm.cli.output import number_of

        click.echo(f"{number_of(total, 'task')} for {listed} URLs: {number_of(listed - total, 'duplicate')}", err=True)
    if known:
        click.echo(f"{known} of {total} the job has already", err=True)


# ── what is asked for ─────────────────────────────────────────────────────────────────────────────────────────────


def _parts(urls: Urls) -> Iterator[str]:
    """What tells one list from another."""
    for url, rows in urls.texts():
        yield f"{url} {rows}" if rows else url


def _check_spec(kind: str, spec: Mapping[str, Any]) -> None:
    """What the kind's executor would refuse would fail every task of the job."""
    from swarm.executors.base import TaskFailed
    from swarm.executors.registry import check_spec

    try:
        check_spec(kind, spec)
    except TaskFailed as fault:
        if "unknown field" in fault.detail and not (kind == "fetch" and "extract" in spec):
            # newer workers may know it
            click.echo(f"warning: the kind {kind} of this version doesn't know all of that: {fault.detail}", err=True)
            return
        hint = "nothing was submitted; --spec says what the kind wants to know, --kind which kind it is"
        if kind == "scrape" and "extract" not in spec:
            hint = "nothing was submitted; say what to take, such as --extract title=h1::text"
        elif "extract" in spec:
            hint = "nothing was submitted; --kind scrape extracts, fetch takes pages as they are"
        raise ConfigurationError(f"the kind {kind}: {fault.detail}", hint=hint) from fault


# ── money ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def _money(reward: str | None, budget: str | None, *, tasks: int) -> tuple[int, int | None]:
    """The reward of a task and the job's budget, wei; refused before the door is asked where they don't fit."""
    from swarm.eth.amounts import parse_wei, show_wei

    reward_wei = parse_wei(reward) if reward else 0
    budget_wei = parse_wei(budget) if budget else None
    if budget_wei is not None and tasks * reward_wei > budget_wei:
        raise ConfigurationError(
            f"budget_exceeded: {tasks} tasks at {reward} come to {show_wei(tasks * reward_wei)}, above {budget}",
            hint="nothing was submitted; raise --budget, or lower --reward",
        )
    return reward_wei, budget_wei


def check_paid(account: AccountView) -> None:
    """Refuse rewards in a swarm that has no chain.

    Raises:
        DoorRefused: with the code that the door would give.
    """
    if account.ethereum is None:
        raise DoorRefused(
            "unpaid_swarm",
            "this swarm has no contract, so nobody can be paid: submit without --reward",
        )


def _check_allowance(account: AccountView, total_wei: int) -> None:
    """Refuse rewards that the door would refuse, before the first of many submissions is made."""
    from swarm.eth.amounts import show_wei

    if account.allowance_wei is not None:
        left_wei = max(0, int(account.allowance_wei) - int(account.spent_wei or 0))
        if total_wei > left_wei:
            raise DoorRefused(
                "allowance_exceeded",
                f"these rewards come to {show_wei(total_wei)}, and your allowance has {show_wei(left_wei)} left: "
                "submit fewer tasks, lower --reward, or ask the operator for more",
                status=402,
            )


# ── a submission that is cut off ──────────────────────────────────────────────────────────────────────────────────


class Token:
    """What makes the same command go on where it was cut off: kept in a file until the submission is through."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.goes_on = path.exists()
        try:
            self.value = path.read_text()
            click.echo("going on with the submission that was cut off", err=True)
        except FileNotFoundError:
            self.value = uuid.uuid4().hex
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self.value)

    @classmethod
    def of(cls, name: str | None, parts: Iterable[str], environment: Mapping[str, str]) -> Token:
        """The token of the submission that consists of these parts."""
        digest = hashlib.sha256(f"{environment.get('SWARM_URL')}\n{name}\n".encode())
        for part in parts:
            digest.update(part.encode() + b"\n")
        base = Path(environment.get("XDG_STATE_HOME") or "~/.local/state").expanduser()
        return cls(base / "swarm" / "submissions" / digest.hexdigest()[:32])

    def forget(self) -> None:
        """The submission is through: the same command is a new one from now on."""
        self.path.unlink(missing_ok=True)


class _Progress:
    """Says how far a long submission is."""

    def __init__(self, total: int) -> None:
        self.total = total
        self.shown = total >= SHOWN_PROGRESS_FROM and sys.stderr.isatty()

    def __call__(self, submitted: int) -> None:
        if self.shown:
            click.echo(f"\rsubmitted {submitted} of {self.total}", nl=False, err=True)

    def end(self) -> None:
        if self.shown:
            click.echo(err=True)
