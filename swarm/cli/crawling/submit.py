"""The ``swarm submit`` command."""

from __future__ import annotations

import hashlib
import os
import sys
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarm.cli.base import EXIT_INTERRUPTED, Command, as_json, is_logged_in, print_warning
from swarm.cli.help import OPTION_SECTIONS
from swarm.cli.local import open_swarm
from swarm.cli.options.extraction import split_pairs as split_pairs  # noqa: PLC0414 -- a released name
from swarm.cli.options.extraction import task_spec as task_spec  # noqa: PLC0414 -- a released name
from swarm.cli.options.job import job_options
from swarm.cli.options.output import target_of
from swarm.cli.options.payment import check_account, check_budget
from swarm.cli.options.payment import check_paid as check_paid  # noqa: PLC0414 -- a released name
from swarm.cli.options.requests import RequestArguments
from swarm.cli.options.sources import STDIN, InputOptions, Urls, is_file, open_urls
from swarm.crawler.jobs.options import Part
from swarm.crawler.outputs.target import TABLE, has_markdown_field
from swarm.errors import ConfigurationError, SwarmError
from swarm.formatting.terminal import unwrap

if TYPE_CHECKING:
    from swarm.crawler.jobs.definition import JobDefinition

MIN_TASKS_FOR_PROGRESS: Final = 2_000


@click.command(
    cls=Command,
    option_sections=OPTION_SECTIONS,
    short_help="Fetch or scrape a list of URLs.",
    examples=[
        ("fetch and store pages", "swarm submit urls.txt"),
        ("extract one row per page", "swarm submit urls.txt --extract title=h1::text --extract price=.price::text"),
        ("extract an HTML table", "swarm submit https://example.com/list --each 'tr:has(td)' -e name='td text:'"),
        ("read a CSV file and keep its other columns", "swarm submit shop.csv --url-column Link -e price=.price::text"),
        ("read URLs from stdin", "generate-urls | swarm submit - --extract title=title::text --name nightly"),
        ("pay workers, within a budget", "swarm submit urls.txt --reward 0.001eth --budget 1eth"),
        ("pay many small rewards with less gas", "swarm submit urls.txt --reward 20gwei --settle channel"),
        ("set a request header", "swarm submit urls.txt -H 'Accept-Language: de' -e title=h1::text"),
        ("post a form", "swarm submit https://example.com/search --body 'q=tea' -e hit=.hit::text"),
        ("wait for the job and export its rows", "swarm submit urls.txt -e title=h1::text -o titles.csv"),
        ("submit now and export later", "job=$(swarm submit urls.txt --detach) && swarm results $job -o out.jsonl"),
    ],
)
@click.argument("urls", nargs=-1, required=True, metavar="FILE|URL|-...")
@job_options("submit")
@as_json
def submit(definition: JobDefinition, *, as_json: bool) -> int:
    """Submit a job with one task per URL, from files, stdin (-) or arguments.

    A file has one URL per line, with # starting a comment, or is a table (CSV, TSV, .xlsx, JSON or JSON Lines).

    Prints the job ID. On a terminal, or with --wait, then shows progress until the job finishes. Ctrl-C does not cancel
    the job. -o implies --wait, and rerunning the command after an interruption resumes the same job.

    If you are not logged in to a swarm, the job runs locally. If you are logged in, the operator controls the settings
    under "Local crawls".
    """
    from swarm.cli.jobs.watch import watch_job
    from swarm.cli.options.submission_recorder import active_recorder
    from swarm.cli.results.export import write_job
    from swarm.crawler.jobs.resume import ResumeFile
    from swarm.crawler.outputs.columns import COLUMNS_KEY, with_columns
    from swarm.crawler.outputs.rows import URL_FIELDS
    from swarm.storage.outfile import clean_up_on_signals
    from swarm.wire import MAX_META_BYTES, NewTask, encode

    sources, name, detach, wait = definition.urls, definition["name"], definition["detach"], definition["wait"]
    output, output_format, table, no_ids = (definition[key] for key in ("output", "output_format", "table", "no_ids"))
    recorder = active_recorder()
    if recorder is not None:
        recorder.refuse(detach=detach, wait=wait, json=as_json)
    if output is None and (output_format or no_ids or table != TABLE):
        raise ConfigurationError("--format, --table and --no-ids require --output", hint="example: -o rows.csv")
    if output is not None and (detach or as_json):
        raise ConfigurationError(
            "--output cannot be used with --detach or --json", hint="export later with: swarm results"
        )
    target = target_of(output, output_format, table, no_ids=no_ids, markdown=has_markdown_field(definition["extract"]))
    if detach and wait:
        raise ConfigurationError("--detach and --wait cannot be used together", hint="choose one")
    if detach and not is_logged_in():
        raise ConfigurationError(
            "--detach requires a running root, but you are not logged in",
            hint="start one with 'swarm-root run', or log in with 'swarm login URL'",
        )
    template, metadata, local_settings = _build_template(definition), definition["meta"], definition.select(Part.LOCAL)
    input_options = InputOptions.of(
        definition,
        reserved_names=definition.spec.get("extract", ()) if template["kind"] == "scrape" else URL_FIELDS,
        max_columns_bytes=MAX_META_BYTES - len(encode({**metadata, COLUMNS_KEY: []})),
    )
    with open_urls(sources, input_options) as urls, ExitStack() as stack:
        total = len(urls)
        check_budget(definition, total)
        request = RequestArguments(**definition.select(Part.REQUEST)).for_urls(lambda: (url for url, _ in urls.texts()))
        client = stack.enter_context(open_swarm(local_settings, render=bool(definition["render"])))
        tasks = (NewTask(urls=(url,), **{**template, "meta": with_columns(metadata, rows)}) for url, rows in urls)
        arguments = {key: definition[key] for key in ("on_drop", "acceptance", "settle")}
        arguments |= {"request": request, "budget_wei": definition["budget"]}
        arguments |= {"trusted_only": bool(definition["trusted_only"])}
        if recorder is not None:
            recorder.submit(tasks, name=name or recorder.name, **arguments)
            return 0
        name = name or next((Path(source).name for source in sources if is_file(source)), None)
        described = repr(template).replace(", trusted=False)", ")")  # as in earlier releases, whose jobs must resume
        choices = [described, str(definition["budget"]), *filter(None, [definition["settle"]])]
        choices += ["trusted-only"] if definition["trusted_only"] else []
        choices += [] if request is None else [encode(request).decode()]
        token = Token.of(name, chain(_url_fingerprints(urls), choices), os.environ)
        resume_file = ResumeFile.of((token.path.name, output), os.environ, legacy_parts=(token.legacy_name, output))

        def export(job: str) -> int:
            resume_file.save(job)
            write = partial(write_job, client, job, target, output_format, no_ids=no_ids)
            with clean_up_on_signals():
                code = watch_job(client, job, strict=True, export=write)
            if code != EXIT_INTERRUPTED and client.job(job).done:
                resume_file.delete()
            return code

        if target is not None and (unfinished := resume_file.job(client, warn=print_warning)):
            token.delete()
            click.echo(unfinished, err=target.is_stream)
            click.echo("resuming the job", err=True)
            return export(unfinished)
        if definition["reward"] and not token.is_resumed:
            try:
                check_account(definition, client.account(), total)
            except SwarmError:
                token.delete()
                raise
        progress = _Progress(total)
        name = (name or _default_name(sources, urls) or "")[:64] or None
        receipt = client.submit(tasks, name=name, token=token.value, **arguments, on_progress=progress)
        progress.end()
        token.delete()
        repeated = urls.listed - total
        for warning in receipt.warnings:
            print_warning(warning)
        if as_json:
            from swarm.cli.output import print_json

            counts = {"created": receipt.created, "duplicates": receipt.duplicates + repeated}
            print_json({"job": receipt.job, **counts, "warnings": receipt.warnings})
        else:
            click.echo(receipt.job, err=target is not None and target.is_stream)
            _report_duplicates(total, listed=urls.listed, known=receipt.duplicates)
        if target is not None:
            return export(receipt.job)
        if is_logged_in() and not wait and (as_json or detach or not sys.stderr.isatty()):
            return 0
        return watch_job(client, receipt.job, local_settings, strict=wait)


def _build_template(job: JobDefinition) -> dict[str, Any]:
    """Return the fields that all tasks share. Their order is part of the resume token."""
    from swarm.crawler.jobs.crawls import RENDER_MAX_RUN_S, list_worker_labels
    from swarm.model import PURPOSE_KINDS
    from swarm.wire import MAX_META_BYTES, Requires, encode

    kind = job["kind"] or ("scrape" if job["extract"] else "fetch")
    if job["purpose"] and kind not in PURPOSE_KINDS:
        raise ConfigurationError(f"--purpose cannot be used with --kind {kind}", hint="use --kind fetch or scrape")
    if job["kind"] is not None or job["spec"] is not None:
        _check_spec(kind, job.spec)
    if len(encode(job["meta"])) > MAX_META_BYTES:
        raise ConfigurationError(f"--meta can be at most {MAX_META_BYTES} bytes in total")
    # The keys of --spec belong to the task kind, even if they have the names of options.
    labels = list_worker_labels(job.spec if job["extract"] else job.select(Part.SPEC))
    return {
        "kind": kind,
        "spec": job.spec,
        "meta": job["meta"],
        "priority": job["priority"],
        "tier": job["tier"],
        "requires": Requires(labels=(*job["label"], *labels)),
        **({"reward_wei": str(job["reward"])} if job["reward"] else {}),
        **({"max_run_s": RENDER_MAX_RUN_S} if job["render"] else {}),
    }


def _default_name(sources: tuple[str, ...], urls: Urls) -> str | None:
    """Return the first URL's host if all URLs were passed as arguments."""
    from swarm.urls.canonical import host_of

    if any(is_file(source) or source == STDIN for source in sources):
        return None
    return next((host_of(url) for url, _ in urls.texts()), None)


def _report_duplicates(total: int, *, listed: int, known: int) -> None:
    if listed > total:
        from swarm.cli.output import number_of

        click.echo(f"{number_of(total, 'task')} for {listed} URLs: {number_of(listed - total, 'duplicate')}", err=True)
    if known:
        click.echo(f"{known} of {total} tasks were already in the job", err=True)


def _url_fingerprints(urls: Urls) -> Iterator[str]:
    """Yield the strings that identify a URL list in the resume token."""
    for url, rows in urls.texts():
        yield f"{url} {rows}" if rows else url


def _check_spec(kind: str, spec: Mapping[str, Any]) -> None:
    """Reject an invalid spec early, because it would fail every task of the job."""
    from swarm.executors.base import TaskFailed
    from swarm.executors.registry import check_spec

    try:
        check_spec(kind, spec)
    except TaskFailed as exc:
        if "unknown field" in exc.detail and not (kind == "fetch" and "extract" in spec):
            # Newer workers may support the field.
            click.echo(f"warning: this version does not recognise part of the {kind} spec: {exc.detail}", err=True)
            return
        hint = "nothing was submitted; check --kind and its parameters in --spec"
        if kind == "scrape" and "extract" not in spec:
            hint = "nothing was submitted; add a field, such as --extract title=h1::text"
        elif "extract" in spec:
            hint = "nothing was submitted; use --kind scrape to extract fields, because fetch only stores pages"
        raise ConfigurationError(f"invalid spec for kind {kind}: {exc.detail}", hint=hint) from exc


class Token:
    """An idempotency token, saved until a submission completes so that rerunning the command resumes it."""

    def __init__(self, path: Path, legacy_name: str | None = None) -> None:
        self.path = path
        #: The file's name in earlier releases, which depended on ``SWARM_URL``.
        self.legacy_name = legacy_name or path.name
        with suppress(FileNotFoundError):
            path.with_name(self.legacy_name).replace(path)
        self.is_resumed = path.exists()
        try:
            self.value = path.read_text()
            click.echo("resuming the interrupted submission", err=True)
        except FileNotFoundError:
            self.value = uuid.uuid4().hex
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self.value)

    @classmethod
    def of(cls, name: str | None, parts: Iterable[str], environment: Mapping[str, str]) -> Token:
        """Load or create the token of the submission that ``parts`` identifies, whatever the root's URL."""
        digests = [hashlib.sha256(f"{url}\n{name}\n".encode()) for url in (None, environment.get("SWARM_URL"))]
        for part in parts:
            for digest in digests:
                digest.update(part.encode() + b"\n")
        file_name, legacy_name = (digest.hexdigest()[:32] for digest in digests)
        base = Path(environment.get("XDG_STATE_HOME") or "~/.local/state").expanduser()
        return cls(base / "swarm" / "submissions" / file_name, legacy_name)

    def delete(self) -> None:
        """Delete the token, so that rerunning the command creates a new job."""
        self.path.unlink(missing_ok=True)


class _Progress:
    """A progress counter for large submissions."""

    def __init__(self, total: int) -> None:
        self.total = total
        self.is_visible = total >= MIN_TASKS_FOR_PROGRESS and sys.stderr.isatty()

    def __call__(self, submitted: int) -> None:
        if self.is_visible:
            click.echo(f"\rsubmitted {submitted} of {self.total}", nl=False, file=unwrap(sys.stderr))

    def end(self) -> None:
        if self.is_visible:
            click.echo(err=True)
