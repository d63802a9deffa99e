"""Forms for previewing and starting a crawl, and for editing its rules."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import secrets
from collections.abc import Mapping, Sequence
from typing import Any, Final

import attrs
import msgspec

from rendezvous.api.requester.submit import submit
from rendezvous.api.resources import ApiServer
from rendezvous.apps.crawler.api.crawls import change_rules as change
from rendezvous.apps.crawler.preview import Preview
from rendezvous.apps.crawler.services import CrawlerServices
from rendezvous.dashboard.page import Page, PageRequest, Redirect, page_url
from rendezvous.dashboard.schedules import schedule_crawl
from rendezvous.dashboard.submissions import read_submission
from rendezvous.errors import job_not_found
from rendezvous.ledger.policy.pauses import check_paused, pauses_of
from rendezvous.ledger.policy.rate_limit import check_host
from rendezvous.ledger.reader import LedgerReader
from swarm.apps.crawler.jobs.crawls import (
    build_new_crawl,
    build_rules,
    format_command,
    normalize_start_urls,
    read_values,
)
from swarm.apps.crawler.jobs.definition import JobDefinition, format_value
from swarm.apps.crawler.jobs.options import options_of
from swarm.client.jobs.option_types import Kind, Option, Part
from swarm.errors import MalformedInput
from swarm.model import Refusal, RefusalCode
from swarm.system.net.urls import host_of
from swarm.wire import REQUEST_DIGEST_KEY, CrawlRules, JobView, Submission, encode

#: The initial and maximum number of field rows in the form.
INITIAL_FIELDS: Final = 3
MAX_FIELDS: Final = 50
#: Crawl scope → label.
SCOPES: Final = {
    "host": "the whole site",
    "prefix": "pages under the start URL's path",
    "domain": "the site and its subdomains",
    "page": "no other pages",
}
#: The value of ``auto`` → label.
_PAGE_TYPES: Final = {
    "": "only the fields below",
    "product": "products: name, price, SKU, availability and more",
    "article": "articles: title, author, date and text",
    "list": "the items of each page's main list",
    "table": "the rows of tables",
}
#: The value of the ``pauses`` input → label.
_DROP_ACTIONS: Final = {"": "warn", "on": "pause the crawl", "repair": "repair the selector and the rows"}

_NOT_RENDERED: Final = "The preview does not run JavaScript. To test rendering, use swarm try --render always."
_REQUEST_NOT_COPIED: Final = (
    "Request options, such as headers, cookies and the login, were not copied. Use swarm crawl to set them."
)
#: The rules that can be edited while a crawl runs.
_EDITABLE_RULES: Final = ("scope", "include", "exclude", "depth", "max_pages")
#: The options that have no input of their own in ``start.html``. Their inputs are generated.
MORE_OPTIONS: Final = [
    option
    for option in options_of("crawl", Part.SPEC, Part.RULES, Part.JOB)
    if option.name not in (*_EDITABLE_RULES, "extract", "each", "name", "on_drop", "acceptance")
]


@attrs.frozen(kw_only=True)
class CrawlForm:
    """The values of the crawl form. Attribute names match the HTML input names."""

    url: str = ""
    fields: Sequence[tuple[str, str]] = ()
    each: str = ""
    scope: str = "host"
    include: str = ""
    exclude: str = ""
    depth: str = ""
    max_pages: str = ""
    name: str = ""
    sample: str = ""
    cron: str = ""
    timezone: str = ""
    #: Set if the form was opened to create a schedule.
    schedule: str = ""
    #: What to do if a field's selector stops matching: a key of ``_DROP_ACTIONS``.
    pauses: str = ""
    #: Checkbox: spot-check results before accepting them.
    checks: str = ""
    #: A nonce that identifies this instance of the form.
    once: str = attrs.field(factory=lambda: secrets.token_urlsafe(12))
    #: The text of the inputs for ``MORE_OPTIONS``, by option name.
    more: Mapping[str, str] = attrs.field(factory=dict)
    auto: str = ""
    #: ``NAME=VALUE`` lines, from which the preview learns fields.
    example: str = ""

    @classmethod
    def of(cls, values: Mapping[str, Any], **inputs: Any) -> CrawlForm:
        """Fill in the form with a job's options, and with other ``inputs``."""
        texts = {
            option.name: "\n".join(format_value(option, values[option.name]))
            for option in options_of("crawl")
            if option.name in values
        }
        return cls(
            fields=list(values.get("extract", {}).items()),
            pauses=values.get("on_drop", "").replace("pause", "on"),
            checks="on" * ("acceptance" in values),
            more={option.name: texts[option.name] for option in MORE_OPTIONS if option.name in texts},
            **{name: texts[name] for name in (*_EDITABLE_RULES, "each", "auto") if name in texts},
            **inputs,
        )

    @property
    def rows(self) -> list[tuple[str, str]]:
        """The fields, followed by at least one blank row."""
        blanks = max(INITIAL_FIELDS - len(self.fields), 1)
        return [*self.fields, *[("", "")] * blanks]

    def job(self) -> JobDefinition:
        """Return the job that the form defines. This and the following methods raise ``MalformedInput``."""
        fields = [(name, selector) for name, selector in self.fields if name or selector]
        if incomplete := [name or selector for name, selector in fields if not (name and selector)]:
            raise MalformedInput(f"the field {incomplete[0]!r} needs a name and a selector")
        if len(dict(fields)) < len(fields):
            raise MalformedInput("two fields have the same name")
        texts = {name: getattr(self, name) for name in (*_EDITABLE_RULES, "each", "name", "auto", "example")}
        texts |= self.more
        values = {
            "extract": dict(fields),
            **{one.name: _parse_input(one, text) for one in options_of("crawl") if (text := texts.get(one.name))},
            "on_drop": "repair" if self.pauses == "repair" else "pause" if self.pauses else None,
            "acceptance": "spot-check" if self.checks else None,
        }
        return JobDefinition("crawl", self.url.split(), values, interface="form")

    def spec(self) -> dict[str, Any]:
        """Build the extraction spec."""
        return self.job().spec

    def submission(self) -> Submission:
        """Build the crawl submission."""
        return build_new_crawl(self.job())

    def preview_url(self) -> str:
        """Return the page to preview, and to learn from."""
        return normalize_start_urls([self.sample])[0] if self.sample else build_rules(self.job()).start[0]

    def rules(self, start: Sequence[str]) -> CrawlRules:
        """Build the crawl rules for these start URLs."""
        return build_rules(attrs.evolve(self, url=" ".join(start)).job())


def _parse_input(option: Option, text: str) -> Any:
    """Convert an input's text to the option's type. Invalid text is left for the job definition to reject."""
    match option.kind:
        case Kind.FLAG | Kind.SWITCH:
            return True
        case Kind.LIST | Kind.PAIRS:
            return text.split() if option.metavar == "GLOB" else list(filter(None, map(str.strip, text.splitlines())))
        case Kind.INTEGER | Kind.NUMBER:
            with contextlib.suppress(ValueError):
                return int(text) if option.kind is Kind.INTEGER else float(text)
    return text


def _parse_form(form: Mapping[str, str]) -> CrawlForm:
    values: dict[str, Any] = {name: form[name].strip() for name in attrs.fields_dict(CrawlForm) if name in form}
    pairs = [(form.get(f"name-{n}", "").strip(), form.get(f"selector-{n}", "").strip()) for n in range(MAX_FIELDS)]
    more = {option.name: form.get(option.key, "").strip() for option in MORE_OPTIONS}
    return CrawlForm(**{**values, "fields": [pair for pair in pairs if any(pair)], "more": more})


async def form(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show the crawl form, either blank or copied from the job in the ``like`` parameter."""
    if not request.query("like"):
        return _start_page(CrawlForm(url=request.query("url"), schedule=request.query("schedule")))
    job_id = request.query("like")
    submission = await server.ledger.read(lambda reader: read_submission(reader, job_id))
    if submission is None or submission.crawl is None:
        return job_not_found(job_id)
    values = read_values(submission)
    if len(values.get("extract", ())) > MAX_FIELDS:
        return Refusal(RefusalCode.BAD_REQUEST, f"the form holds only {MAX_FIELDS} fields; use the job's command line")
    has_secrets = REQUEST_DIGEST_KEY in submission.tasks[0].spec
    return _start_page(
        CrawlForm.of(values, url=" ".join(submission.crawl.start), name=submission.name or ""),
        error=_REQUEST_NOT_COPIED if has_secrets else "",
    )


async def start(server: ApiServer, request: PageRequest) -> Page | Redirect | Refusal:
    """Handle the crawl form: add a field, or preview, schedule or start the crawl."""
    crawl_form = _parse_form(request.form)
    if request.form.get("do") == "add":
        return _start_page(crawl_form)
    preview = None
    try:
        if crawl_form.example:
            crawl_form, preview = await _learn_fields(server, crawl_form)
        submission = await asyncio.to_thread(crawl_form.submission)
        if request.form.get("do") == "schedule":
            scheduled = await schedule_crawl(
                server, request, submission, cron=crawl_form.cron, timezone=crawl_form.timezone
            )
            if isinstance(scheduled, Refusal):
                return _start_page(crawl_form, error=scheduled.message, status=400)
            return scheduled
        if request.form.get("do") != "start":
            return await _preview_page(server, crawl_form, submission, preview)
    except MalformedInput as exc:
        return _start_page(crawl_form, error=str(exc), status=400)
    body = encode(submission)
    # Submitting the same form twice starts one crawl, unless its values have changed.
    key = f"{crawl_form.once}-{hashlib.sha256(body).hexdigest()[:32]}"
    response = await submit(server, attrs.evolve(request.call(submission), raw=body), key=key)
    if isinstance(response, Refusal):
        return _start_page(crawl_form, error=response.message, status=400)
    doubts = [f"{remark}." for remark in (preview.remarks if preview else ()) if remark.startswith("warning: ")]
    return Redirect(page_url("jobs", response.job), " ".join(["Crawl started.", *response.warnings, *doubts]))


async def _learn_fields(server: ApiServer, crawl_form: CrawlForm) -> tuple[CrawlForm, Preview]:
    """Return the form with selectors instead of examples, and their preview, or raise ``MalformedInput``."""
    job = await asyncio.to_thread(crawl_form.job)
    preview = await _make_preview(server, crawl_form.preview_url(), job.spec, job.example)
    if not preview.learned_fields:
        error = " ".join(preview.remarks[:1]).removeprefix("error: ")
        raise MalformedInput(f"{error}. {_NOT_RENDERED}" if job.render else error)
    fields = [*preview.learned_fields.items(), *crawl_form.fields]
    return attrs.evolve(crawl_form, fields=fields, each=preview.learned_each, example=""), preview


async def _make_preview(
    server: ApiServer, url: str, spec: Mapping[str, Any], examples: Mapping[str, str] | None = None
) -> Preview:
    previews = server.apps.get(CrawlerServices).previews
    preview = await _check_host_available(server, host_of(url)) or await previews.make(
        url, fields=spec.get("extract", {}), each=spec.get("each"), examples=examples, require=spec.get("require", ())
    )
    if isinstance(preview, Refusal):
        raise MalformedInput(preview.message)
    return preview


async def _preview_page(
    server: ApiServer, crawl_form: CrawlForm, submission: Submission, preview: Preview | None
) -> Page:
    url, spec = crawl_form.preview_url(), submission.tasks[0].spec
    preview = preview or await _make_preview(server, url, spec)
    if spec.get("render"):
        preview = attrs.evolve(preview, remarks=(_NOT_RENDERED, *preview.remarks))
    return _start_page(crawl_form, preview=preview, preview_url=url, command=format_command(submission))


async def _check_host_available(server: ApiServer, host: str) -> Refusal | None:
    """Reject a preview if the host is paused or has blocked the swarm."""

    def check(reader: LedgerReader) -> Refusal | None:
        site = reader.site(host)
        refusal = None if site is None else check_host(host, site.bucket, now=server.wall())
        is_blocked = refusal is not None and refusal.code in (RefusalCode.PAUSED, RefusalCode.HOST_HELD)
        return check_paused(pauses_of(reader.pauses()), host=host) or (refusal if is_blocked else None)

    return await server.ledger.read(check)


def _start_page(
    crawl_form: CrawlForm,
    *,
    error: str = "",
    preview: Preview | None = None,
    preview_url: str = "",
    command: str = "",
    status: int = 200,
) -> Page:
    columns = [] if preview is None else list(dict.fromkeys(name for row in preview.rows for name in row))
    context = {"form": crawl_form, "scopes": SCOPES, "error": error, "preview_url": preview_url, "command": command}
    choices = {"more_options": MORE_OPTIONS, "page_types": _PAGE_TYPES, "drop_actions": _DROP_ACTIONS}
    return Page("start.html", {**context, **choices, "preview": preview, "columns": columns}, status=status)


# ── editing an existing crawl's rules ────────────────────────────────────────────────────────────────────────────


async def rules_form(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show the form for editing a crawl's rules."""
    job_id = request.path("id")
    job = await server.ledger.read(lambda reader: reader.job(job_id))
    if job is None or job.crawl is None:
        return job_not_found(job_id)
    values = {name: value for name in _EDITABLE_RULES if (value := getattr(job.crawl.rules, name)) is not None}
    return _rules_page(job, CrawlForm.of(values))


async def change_rules(server: ApiServer, request: PageRequest) -> Page | Redirect | Refusal:
    """Save a crawl's edited rules."""
    job_id = request.path("id")
    job = await server.ledger.read(lambda reader: reader.job(job_id))
    if job is None or job.crawl is None:
        return job_not_found(job_id)
    crawl_form = _parse_form(request.form)
    try:
        rules = crawl_form.rules(job.crawl.rules.start)
    except MalformedInput as exc:
        return _rules_page(job, crawl_form, error=str(exc))
    # Keep the rules that the form has no inputs for.
    rules = msgspec.structs.replace(job.crawl.rules, **{name: getattr(rules, name) for name in _EDITABLE_RULES})
    response = await change(server, request.call(rules))
    if isinstance(response, Refusal):
        return _rules_page(job, crawl_form, error=response.message)
    return Redirect(page_url("jobs", job_id), f"Rules saved; {response.changed} more pages to fetch.")


def _rules_page(job: JobView, crawl_form: CrawlForm, *, error: str = "") -> Page:
    context = {"job": job, "form": crawl_form, "scopes": SCOPES, "error": error}
    return Page("rules.html", context, status=400 if error else 200)
