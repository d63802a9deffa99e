"""Preparation of fetched pages before the write lock is taken.

Most links lead to URLs that the crawl has already queued or fetched. Such a URL is never queued again, so it can be
dropped without the lock. The few remaining links are looked up again inside the transaction.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec
import orjson

from rendezvous.apps.crawler.ledger.frontier import guards
from rendezvous.apps.crawler.ledger.frontier.deduplication import Digests, Identity
from rendezvous.apps.crawler.ledger.frontier.guards import Trail
from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.models.ops import Follow
from swarm.apps.crawler.links.scope import clean_url, strip_visitor_parameters
from swarm.errors import MalformedInput
from swarm.model import TaskId
from swarm.system.net.urls import canonical

_ORIGINS: Final = Sql("""
    SELECT tasks.id, job, jobs.id, owner, body, trail FROM json_each(:ids) AS j JOIN tasks ON tasks.id = j.value
    JOIN jobs ON jobs.n = job JOIN task_bodies ON task_bodies.seq = tasks.seq LEFT JOIN crawl_trails ON digest = dedupe
""")
_NOT_QUEUED: Final = Sql("""
    SELECT j.value FROM json_each(:digests) AS j WHERE coalesce(
        (SELECT seq FROM dedupes WHERE digest = j.value),
        (SELECT seq FROM crawl_names WHERE digest = j.value AND reason IS NULL)) IS NULL
""")


class Origin(msgspec.Struct, frozen=True):
    """The immutable data of a task whose page has links."""

    job: int
    digests: Digests
    body: Mapping[str, Any]
    trail: Trail


class Candidate(msgspec.Struct, frozen=True):
    """A valid link that may be new."""

    url: str
    #: The URL without session and tracking parameters.
    stripped: str
    #: Its file type quota, unless it is a media link.
    type_quota: str


class Page:
    """A worker's report of a page, and the values that follow from it without the crawl's mutable state.

    Attributes:
        links: the candidates, by digest.
        content_names: the names of the page's text, outline and rows.
        expected_digests: the digests that a visit is likely to look up. Any other costs a query.
        expected_quotas: the quotas that must be loaded before a visit.
    """

    def __init__(self, report: Follow, origin: Origin, links: Mapping[str, Candidate]) -> None:
        self.report = report
        self.origin = origin
        self.links = links
        url: str = origin.body["urls"][0]
        self.final_url = read_final_url(report, url)
        self.is_redirected = self.final_url != strip_visitor_parameters(url)
        self.identity = self._identify()
        self.content_names = (
            f"news {report.text}",
            f"outline {report.fingerprint.outline or report.text}",
            *(f"rows {digest}" for digest in report.fingerprint.rows or [report.rows] if digest),
        )
        self.expected_digests = {*links, *self.identity.lookups, *self.identity.names}
        self.expected_digests.update(origin.digests[name] for name in self._iter_other_names())
        self.expected_quotas = {
            *origin.trail.quotas,
            *origin.trail.sponsors,
            *(link.type_quota for link in links.values()),
        }

    def _identify(self) -> Identity:
        """Compute the digests that identify the page."""
        report, digests = self.report, self.origin.digests
        names = [digests[name] for name in report.names]
        if not names or not (content := _get_content(report)):
            return Identity(lookups=names, names=names, aliases=[])
        url = report.names[0]
        targets = _list_targets(report, self.final_url)
        own_page = digests[f"page {content} {url}"]
        return Identity(
            lookups=[*names, *(digests[name] for name in name_equivalents(report, self.final_url))],
            names=[*names, own_page, *(digests[f"copy {content} {target}"] for target in targets)],
            aliases=[own_page],
        )

    def _iter_other_names(self) -> Iterator[str]:
        yield from self.content_names
        yield from (f"problem {url}" for url in self.report.problems)
        yield from map(strip_visitor_parameters, self.report.originals)
        yield from guards.name_parameters(self.final_url, (link.url for link in self.links.values()))


def read_final_url(report: Follow, requested: str) -> str:
    """Return a page's URL after redirects, without session and tracking parameters."""
    try:
        return clean_url(report.names[0] if report.names else requested)
    except MalformedInput:  # worker input is untrusted
        return requested


def name_equivalents(report: Follow, final_url: str) -> list[str]:
    """Return the names under which a crawl has the same page at another URL.

    A page is merged with the one at its canonical or stripped URL if their contents match. The same holds for two
    pages that name one canonical URL, if the worker found that specific enough.
    """
    content = _get_content(report)
    declared = report.fingerprint.canonical
    if not (report.names and content):
        return []
    url = report.names[0]
    names = [f"copy {content} {url}", *(f"page {content} {target}" for target in _list_targets(report, final_url))]
    if report.fingerprint.shares_canonical and declared and declared != url:
        names.append(f"copy {content} {declared}")
    return names


def _get_content(report: Follow) -> str:
    return report.fingerprint.content or report.fingerprint.outline


def _list_targets(report: Follow, final_url: str) -> set[str]:
    url = report.names[0]
    return {report.fingerprint.canonical or url, final_url} - {url}


def read_origins(db: Writer, tasks: Sequence[TaskId]) -> dict[TaskId, Origin]:
    """Read the origins of these tasks, omitting unknown IDs. Tasks of one job share their digests."""
    digests_of = functools.cache(Digests)
    return {
        task: Origin(job, digests_of(owner, job_id), orjson.loads(body), msgspec.json.decode(trail or "{}", type=Trail))
        for task, job, job_id, owner, body, trail in (db.rows(_ORIGINS, ids=list(tasks)) if tasks else ())
    }


def prepare_pages(db: Writer, reports: Sequence[Follow]) -> list[Page | None]:
    """Return the page of each report, or None if its task is unknown or has no URL.

    A link that several pages share is hashed and looked up once, and validated only if it may be new.
    """
    known = read_origins(db, [report.task for report in reports])
    origins = {task: origin for task, origin in known.items() if origin.body["urls"]}
    linked = {
        origin.digests[url] for report in reports if (origin := origins.get(report.task)) for url in _list_urls(report)
    }
    candidates = {digest for (digest,) in db.rows(_NOT_QUEUED, digests=list(linked))} if linked else set()

    @functools.cache
    def check_link(url: str) -> Candidate | None:
        if not is_canonical(url):
            return None
        return Candidate(url, strip_visitor_parameters(url), guards.type_quota(url, is_media=False))

    def prepare(report: Follow, origin: Origin) -> Page:
        links: dict[str, Candidate] = {}
        for url in _list_urls(report):
            if (digest := origin.digests[url]) in candidates and (link := check_link(url)):
                links.setdefault(digest, link)
        return Page(report, origin, links)

    return [prepare(report, origins[report.task]) if report.task in origins else None for report in reports]


def _list_urls(report: Follow) -> tuple[str, ...]:
    return (*report.sitemaps, *report.links, *report.nofollow, *report.originals)


def is_canonical(url: str) -> bool:
    """Check whether a URL is valid and in canonical form."""
    try:
        return canonical(url, keep_route=True) == url
    except MalformedInput:
        return False
