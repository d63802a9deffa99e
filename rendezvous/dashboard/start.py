"""The form that starts a crawl: where it begins, what to take, how far to go; with a preview of the rows."""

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
from rendezvous.api.resources import Door
from rendezvous.dashboard.jobs import crawl_command, no_job
from rendezvous.dashboard.page import Page, PageRequest, Redirect, address
from rendezvous.dashboard.schedules import schedule_crawl
from rendezvous.ledger.reader import LedgerReader
from rendezvous.policy.pauses import check_paused, pauses_of
from rendezvous.policy.rate_limit import check_host
from rendezvous.preview import Preview
from swarm.crawling import starts_of, submission_of
from swarm.errors import MalformedInput
from swarm.model import Refusal, RefusalCode
from swarm.urls.canonical import host_of
from swarm.wire import REQUEST, CrawlRules, JobView, Submission, encode

#: Fields that the form has at first, and at most.
FIELDS: Final = 3
MOST_FIELDS: Final = 50
#: How far links are followed, in the words of the form.
SCOPES: Final = {
    "host": "the whole site",
    "prefix": "what is below its path",
    "domain": "the site and those below its name",
    "page": "this page alone",
}


@attrs.frozen(kw_only=True)
class Filled:
    """What stands in the form."""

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
    #: Whether the crawl is paused once a field gives nothing any more.
    pauses: str = ""
    #: Whether some results are looked at before they count.
    checks: str = ""
    #: Tells this form from others.
    once: str = attrs.field(factory=lambda: secrets.token_urlsafe(12))

    @property
    def rows(self) -> list[tuple[str, str]]:
        """The fields with some empty ones behind them."""
        room = max(FIELDS - len(self.fields), 1)
        return [*self.fields, *[("", "")] * room]

    def spec(self) -> dict[str, Any]:
        """What is to be taken from pages.

        Raises:
            MalformedInput: it makes no sense.
        """
        from swarm.extract.parse import check_selectors  # half a second, which most roots never need

        taken = [(name, selector) for name, selector in self.fields if name or selector]
        for name, selector in taken:
            if not (name and selector):
                raise MalformedInput(f"the field {name or selector!r} needs a name and a selector")
            if name.startswith("_"):
                raise MalformedInput(f"{name}: names that begin with _ are the results' own")
        selectors = dict(taken)
        if len(selectors) < len(taken):
            raise MalformedInput("two fields have the same name")
        if self.each and not selectors:
            raise MalformedInput("one row for each needs fields")
        if selectors:
            check_selectors(selectors, each=self.each or None)
        return {**({"extract": selectors} if selectors else {}), **({"each": self.each} if self.each else {})}

    def submission(self) -> Submission:
        """The crawl.

        Raises:
            MalformedInput: a word of it isn't right.
        """
        if not self.url:
            raise MalformedInput("say where the crawl begins, such as https://example.com/")
        submission = submission_of(self.rules(starts_of(self.url.split())), self.spec(), name=self.name or None)
        return msgspec.structs.replace(
            submission,
            on_drop="pause" if self.pauses else None,
            acceptance="spot-check" if self.checks else None,
        )

    def rules(self, start: Sequence[str]) -> CrawlRules:
        """How far it goes, from these pages.

        Raises:
            MalformedInput: a word of it isn't right.
        """
        given = {
            "include": tuple(self.include.split()),
            "exclude": tuple(self.exclude.split()),
            **({"depth": self.depth} if self.depth else {}),
            **({"max_pages": self.max_pages} if self.max_pages else {}),
        }
        try:
            return msgspec.convert({"start": start, "scope": self.scope, **given}, CrawlRules, strict=False)
        except msgspec.ValidationError as fault:
            raise MalformedInput(str(fault)) from fault


def _filled(form: Mapping[str, str]) -> Filled:
    """What was sent."""
    given: dict[str, Any] = {name: form[name].strip() for name in attrs.fields_dict(Filled) if name in form}
    pairs = [(form.get(f"name-{n}", "").strip(), form.get(f"selector-{n}", "").strip()) for n in range(MOST_FIELDS)]
    return Filled(**{**given, "fields": [pair for pair in pairs if any(pair)]})


async def form(door: Door, request: PageRequest) -> Page | Refusal:
    """The form: empty, or as another crawl was."""
    if not request.query("like"):
        return _page(Filled(url=request.query("url")))
    id_ = request.query("like")
    job, first = await door.ledger.read(lambda reader: (reader.job(id_), reader.tasks(None, id_, limit=1).items))
    if job is None or job.crawl is None or not first:
        return no_job(id_)
    rules, spec = job.crawl.rules, first[0].spec
    return _page(
        Filled(
            url=" ".join(rules.start),
            fields=list(spec.get("extract", {}).items()),
            each=spec.get("each", ""),
            name=job.name or "",
            checks="on" if job.acceptance == "spot-check" else "",
            **_words_of(rules),
        ),
        fault="Its own headers and cookies aren't copied: swarm crawl takes them." if REQUEST in spec else "",
    )


def _words_of(rules: CrawlRules) -> dict[str, Any]:
    return {
        "scope": rules.scope,
        "include": "\n".join(rules.include),
        "exclude": "\n".join(rules.exclude),
        "depth": "" if rules.depth is None else str(rules.depth),
        "max_pages": str(rules.max_pages),
    }


async def start(door: Door, request: PageRequest) -> Page | Redirect | Refusal:
    """Take the form: show what the selectors find, or start the crawl."""
    filled = _filled(request.form)
    if request.form.get("do") == "add":
        return _page(filled)
    try:
        submission = await asyncio.to_thread(filled.submission)
        if request.form.get("do") == "schedule":
            kept = await schedule_crawl(door, request, submission, cron=filled.cron, timezone=filled.timezone)
            return _page(filled, fault=kept.message, status=400) if isinstance(kept, Refusal) else kept
        if request.form.get("do") != "start":
            return await _previewed(door, filled, submission)
    except MalformedInput as fault:
        return _page(filled, fault=str(fault), status=400)
    body = encode(submission)
    # A second click on the same form begins no second crawl; other words in it begin another one.
    key = f"{filled.once}-{hashlib.sha256(body).hexdigest()[:32]}"
    answer = await submit(door, attrs.evolve(request.call(submission), raw=body), key=key)
    if isinstance(answer, Refusal):
        return _page(filled, fault=answer.message, status=400)
    return Redirect(address("jobs", answer.job), " ".join(["The crawl has begun.", *answer.warnings]))


async def _previewed(door: Door, filled: Filled, submission: Submission) -> Page:
    rules, spec = submission.crawl, submission.tasks[0].spec
    assert rules is not None  # noqa: S101 -- it is a crawl's
    url = starts_of([filled.sample])[0] if filled.sample else rules.start[0]
    found = await _left_alone(door, host_of(url)) or await door.previews.make(
        url, fields=spec.get("extract", {}), each=spec.get("each")
    )
    if isinstance(found, Refusal):
        return _page(filled, fault=found.message, status=400)
    command = crawl_command(rules, spec, acceptance=submission.acceptance, on_drop=submission.on_drop)
    return _page(filled, preview=found, of=url, command=command)


async def _left_alone(door: Door, host: str) -> Refusal | None:
    """Why a site is asked for nothing now, not for a preview either: it is paused, or said stop."""

    def look(reader: LedgerReader) -> Refusal | None:
        site = reader.site(host)
        held = None if site is None else check_host(host, site.bucket, now=door.wall())
        stops = held is not None and held.code in (RefusalCode.PAUSED, RefusalCode.HOST_HELD)
        return check_paused(pauses_of(reader.pauses()), host=host) or (held if stops else None)

    return await door.ledger.read(look)


def _page(
    filled: Filled,
    *,
    fault: str = "",
    preview: Preview | None = None,
    of: str = "",
    command: str = "",
    status: int = 200,
) -> Page:
    columns = [] if preview is None else list(dict.fromkeys(name for row in preview.rows for name in row))
    shown = {"form": filled, "scopes": SCOPES, "fault": fault, "of": of, "command": command}
    return Page("start.html", {**shown, "preview": preview, "columns": columns}, status=status)


# ── the rules of a crawl that is there ────────────────────────────────────────────────────────────────────────────


async def ask_rules(door: Door, request: PageRequest) -> Page | Refusal:
    """The form with what a crawl follows."""
    id_ = request.path("id")
    job = await door.ledger.read(lambda reader: reader.job(id_))
    if job is None or job.crawl is None:
        return no_job(id_)
    return _rules_page(job, Filled(**_words_of(job.crawl.rules)))


async def change_rules(door: Door, request: PageRequest) -> Page | Redirect | Refusal:
    """Change it."""
    id_ = request.path("id")
    job = await door.ledger.read(lambda reader: reader.job(id_))
    if job is None or job.crawl is None:
        return no_job(id_)
    filled = _filled(request.form)
    try:
        rules = filled.rules(job.crawl.rules.start)
    except MalformedInput as fault:
        return _rules_page(job, filled, fault=str(fault))
    answer = await change(door, request.call(rules))
    if isinstance(answer, Refusal):
        return _rules_page(job, filled, fault=answer.message)
    return Redirect(address("jobs", id_), f"Changed; {answer.changed} more pages to fetch.")


def _rules_page(job: JobView, filled: Filled, *, fault: str = "") -> Page:
    shown = {"job": job, "form": filled, "scopes": SCOPES, "fault": fault}
    return Page("rules.html", shown, status=400 if fault else 200)
