"""Forms for previewing and starting a crawl, and for editing its rules."""

from __future__ import annotations

import asyncio
import hashlib
import secrets
from collections.abc import Mapping, Sequence
from typing import Any, Final

import attrs
import msgspec

from rendezvous.api.requester.submit import submit
from rendezvous.api.requester.tasks import change_rules as change
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.jobs import crawl_command, job_not_found
from rendezvous.dashboard.page import Page, PageRequest, Redirect, page_url
from rendezvous.dashboard.schedules import schedule_crawl
from rendezvous.ledger.reader import LedgerReader
from rendezvous.policy.pauses import check_paused, pauses_of
from rendezvous.policy.rate_limit import check_host
from rendezvous.preview import Preview
from swarm.crawling import normalize_start_urls, submission_of
from swarm.errors import MalformedInput
from swarm.model import Refusal, RefusalCode
from swarm.urls.canonical import host_of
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
    #: Checkbox: pause the crawl if a field's selector stops matching.
    pauses: str = ""
    #: Checkbox: spot-check results before accepting them.
    checks: str = ""
    #: A nonce that identifies this instance of the form.
    once: str = attrs.field(factory=lambda: secrets.token_urlsafe(12))

    @property
    def rows(self) -> list[tuple[str, str]]:
        """The fields, followed by at least one blank row."""
        blanks = max(INITIAL_FIELDS - len(self.fields), 1)
        return [*self.fields, *[("", "")] * blanks]

    def spec(self) -> dict[str, Any]:
        """Build the extraction spec.

        Raises:
            MalformedInput: A field or selector is invalid.
        """
        from swarm.extract.parse import check_selectors  # a slow import that most roots never need

        entries = [(name, selector) for name, selector in self.fields if name or selector]
        for name, selector in entries:
            if not (name and selector):
                raise MalformedInput(f"the field {name or selector!r} needs a name and a selector")
            if name.startswith("_"):
                raise MalformedInput(f"{name}: field names that start with _ are reserved")
        selectors = dict(entries)
        if len(selectors) < len(entries):
            raise MalformedInput("two fields have the same name")
        if self.each and not selectors:
            raise MalformedInput("a row selector requires at least one field")
        if selectors:
            check_selectors(selectors, each=self.each or None)
        return {**({"extract": selectors} if selectors else {}), **({"each": self.each} if self.each else {})}

    def submission(self) -> Submission:
        """Build the crawl submission.

        Raises:
            MalformedInput: A value is invalid.
        """
        if not self.url:
            raise MalformedInput("enter a start URL, such as https://example.com/")
        submission = submission_of(
            self.rules(normalize_start_urls(self.url.split())), self.spec(), name=self.name or None
        )
        return msgspec.structs.replace(
            submission,
            on_drop="pause" if self.pauses else None,
            acceptance="spot-check" if self.checks else None,
        )

    def rules(self, start: Sequence[str]) -> CrawlRules:
        """Build the crawl rules for these start URLs.

        Raises:
            MalformedInput: A value is invalid.
        """
        values = {
            "include": tuple(self.include.split()),
            "exclude": tuple(self.exclude.split()),
            **({"depth": self.depth} if self.depth else {}),
            **({"max_pages": self.max_pages} if self.max_pages else {}),
        }
        try:
            return msgspec.convert({"start": start, "scope": self.scope, **values}, CrawlRules, strict=False)
        except msgspec.ValidationError as exc:
            raise MalformedInput(str(exc)) from exc


def _parse_form(form: Mapping[str, str]) -> CrawlForm:
    values: dict[str, Any] = {name: form[name].strip() for name in attrs.fields_dict(CrawlForm) if name in form}
    pairs = [(form.get(f"name-{n}", "").strip(), form.get(f"selector-{n}", "").strip()) for n in range(MAX_FIELDS)]
    return CrawlForm(**{**values, "fields": [pair for pair in pairs if any(pair)]})


async def form(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show the crawl form, either blank or copied from the job in the ``like`` parameter."""
    if not request.query("like"):
        return _start_page(CrawlForm(url=request.query("url")))
    job_id = request.query("like")
    job, first = await server.ledger.read(
        lambda reader: (reader.job(job_id), reader.tasks(None, job_id, limit=1).items)
    )
    if job is None or job.crawl is None or not first:
        return job_not_found(job_id)
    rules, spec = job.crawl.rules, first[0].spec
    return _start_page(
        CrawlForm(
            url=" ".join(rules.start),
            fields=list(spec.get("extract", {}).items()),
            each=spec.get("each", ""),
            name=job.name or "",
            checks="on" if job.acceptance == "spot-check" else "",
            **_rules_to_form(rules),
        ),
        error="Headers and cookies were not copied. Use swarm crawl to set them." if REQUEST_DIGEST_KEY in spec else "",
    )


def _rules_to_form(rules: CrawlRules) -> dict[str, Any]:
    return {
        "scope": rules.scope,
        "include": "\n".join(rules.include),
        "exclude": "\n".join(rules.exclude),
        "depth": "" if rules.depth is None else str(rules.depth),
        "max_pages": str(rules.max_pages),
    }


async def start(server: ApiServer, request: PageRequest) -> Page | Redirect | Refusal:
    """Handle the crawl form: add a field, or preview, schedule or start the crawl."""
    crawl_form = _parse_form(request.form)
    if request.form.get("do") == "add":
        return _start_page(crawl_form)
    try:
        submission = await asyncio.to_thread(crawl_form.submission)
        if request.form.get("do") == "schedule":
            scheduled = await schedule_crawl(
                server, request, submission, cron=crawl_form.cron, timezone=crawl_form.timezone
            )
            return (
                _start_page(crawl_form, error=scheduled.message, status=400)
                if isinstance(scheduled, Refusal)
                else scheduled
            )
        if request.form.get("do") != "start":
            return await _preview_page(server, crawl_form, submission)
    except MalformedInput as exc:
        return _start_page(crawl_form, error=str(exc), status=400)
    body = encode(submission)
    # Submitting the same form twice starts one crawl, unless its values have changed.
    key = f"{crawl_form.once}-{hashlib.sha256(body).hexdigest()[:32]}"
    response = await submit(server, attrs.evolve(request.call(submission), raw=body), key=key)
    if isinstance(response, Refusal):
        return _start_page(crawl_form, error=response.message, status=400)
    return Redirect(page_url("jobs", response.job), " ".join(["Crawl started.", *response.warnings]))


async def _preview_page(server: ApiServer, crawl_form: CrawlForm, submission: Submission) -> Page:
    rules, spec = submission.crawl, submission.tasks[0].spec
    assert rules is not None  # noqa: S101 -- the form only submits crawls
    url = normalize_start_urls([crawl_form.sample])[0] if crawl_form.sample else rules.start[0]
    preview = await _check_host_available(server, host_of(url)) or await server.previews.make(
        url, fields=spec.get("extract", {}), each=spec.get("each")
    )
    if isinstance(preview, Refusal):
        return _start_page(crawl_form, error=preview.message, status=400)
    command = crawl_command(rules, spec, acceptance=submission.acceptance, on_drop=submission.on_drop)
    return _start_page(crawl_form, preview=preview, preview_url=url, command=command)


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
    return Page("start.html", {**context, "preview": preview, "columns": columns}, status=status)


# ── editing an existing crawl's rules ────────────────────────────────────────────────────────────────────────────


async def rules_form(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show the form for editing a crawl's rules."""
    job_id = request.path("id")
    job = await server.ledger.read(lambda reader: reader.job(job_id))
    if job is None or job.crawl is None:
        return job_not_found(job_id)
    return _rules_page(job, CrawlForm(**_rules_to_form(job.crawl.rules)))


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
    rules = msgspec.structs.replace(job.crawl.rules, **{name: getattr(rules, name) for name in _rules_to_form(rules)})
    response = await change(server, request.call(rules))
    if isinstance(response, Refusal):
        return _rules_page(job, crawl_form, error=response.message)
    return Redirect(page_url("jobs", job_id), f"Rules saved; {response.changed} more pages to fetch.")


def _rules_page(job: JobView, crawl_form: CrawlForm, *, error: str = "") -> Page:
    context = {"job": job, "form": crawl_form, "scopes": SCOPES, "error": error}
    return Page("rules.html", context, status=400 if error else 200)
