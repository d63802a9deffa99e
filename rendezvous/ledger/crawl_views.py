"""Crawls as their owners see them: their rules, what they left out, and what became of an address."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.crawl import LeftOut, key_of
from rendezvous.ledger.reading import Reader, json_keys
from rendezvous.ledger.submit import dedupe_digest
from rendezvous.ledger.views import unpack
from swarm.content.scope import Scope, folded
from swarm.model import GONE, Cid, JobId, Status
from swarm.wire import LAST, RUN_WARNINGS, AddressView, CrawlRules, CrawlView

__all__ = ["CrawlReader", "PageBefore"]

#: How many of one's crawls an address is looked for in, the latest first.
CRAWLS_ASKED: Final = 100
#: How many of one's crawls are looked through for the last one of a site.
CRAWLS_COMPARED: Final = 1_000
SAID: Final = {
    "scope": "it is outside the crawl's scope",
    "excluded": "--include or --exclude leaves it out",
    "no_page": "its name is that of a picture, an archive or the like, which no selector reads",
    LeftOut.DEPTH: "it is more links away from the start than --depth allows",
    LeftOut.TRAP: "pages with addresses like this one said nothing new any more",
    LeftOut.MAX_PAGES: "the crawl had as many pages as --max-pages allows",
    LeftOut.BUDGET: "the job's budget or your allowance was used up",
}


@attrs.frozen(kw_only=True)
class PageBefore:
    """What an earlier crawl has of a page.

    Args:
        result: its manifest.
        spec: what was asked of it.
        begun_at: when the crawl began, ledger seconds.
    """

    result: Cid
    spec: Mapping[str, Any]
    begun_at: float


class CrawlReader(Reader):
    """Crawls, and what became of addresses."""

    def _crawls_of(self, jobs: Iterable[int]) -> dict[int, CrawlView]:
        """Those of these jobs (their numbers) that are crawls."""
        sql = """
            SELECT job, rules, left_out, asked_to FROM crawls
            WHERE job IN (SELECT CAST(key AS BIGINT) FROM json_each(:jobs))
        """
        return {
            row.job: CrawlView(
                rules=msgspec.json.decode(row.rules, type=CrawlRules),
                left_out=orjson.loads(row.left_out),
                looks_back=row.asked_to is not None,
            )
            for row in self._database.rows(sql, jobs=json_keys(jobs))
        }

    def crawl_before(self, rules: CrawlRules, *, owner: str, before: int = 2**62) -> JobId | None:
        """Return the owner's crawl that ``rules.since`` names, if there is one.

        ``LAST`` is the latest good run with the same start URLs that completed a page and was not cancelled, among the
        jobs numbered below ``before``.
        """
        if rules.since != LAST:
            sql = "SELECT jobs.id FROM jobs JOIN crawls ON crawls.job = jobs.n WHERE id = :job AND owner = :owner"
            named = self._database.row(sql, job=rules.since, owner=owner)
            return None if named is None else named.id
        sql = """
            SELECT jobs.id, rules FROM jobs JOIN crawls ON crawls.job = jobs.n
            WHERE owner = :owner AND n < :before AND asked_to IS NULL
                AND NOT EXISTS (
                    SELECT 1 FROM field_warnings
                    WHERE job = n AND ended IS NULL AND field IN (SELECT key FROM json_each(:bad)))
                AND EXISTS (SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND status = 'completed')
                AND NOT EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND status NOT IN ('completed', 'failed'))
            ORDER BY n DESC LIMIT :most
        """
        for row in self._database.rows(
            sql, owner=owner, before=before, bad=json_keys(RUN_WARNINGS), most=CRAWLS_COMPARED
        ):
            if set(msgspec.json.decode(row.rules, type=CrawlRules).start) == set(rules.start):
                return str(row.id)
        return None

    def pages_before(self, job: JobId, urls: Iterable[str]) -> dict[str, PageBefore]:
        """What a crawl (its job) has of these addresses, archived or not."""
        row = self._database.row("SELECT owner, created_at FROM jobs WHERE id = :job", job=job)
        if row is None:
            return {}
        begun_at = row.created_at
        digests = {dedupe_digest(row.owner, key_of(job, url)): url for url in urls}
        sql = """
            SELECT digest, result, reason, body FROM dedupes
            JOIN tasks ON tasks.seq = dedupes.seq JOIN task_bodies ON task_bodies.seq = dedupes.seq
            WHERE digest IN (SELECT key FROM json_each(:digests)) AND status = 'completed'
        """
        found = {row.digest: row for row in self._database.rows(sql, digests=json_keys(digests))}
        sql = """
            SELECT digest, record FROM crawl_names JOIN archive ON archive.seq = crawl_names.seq
            WHERE digest IN (SELECT key FROM json_each(:digests)) AND reason IS NULL AND status = 'completed'
        """
        others = json_keys(digest for digest in digests if digest not in found)
        found |= {row.digest: unpack(row.record)[0] for row in self._database.rows(sql, digests=others)}
        return {
            digests[digest]: PageBefore(
                result=row.result, spec=orjson.loads(row.body).get("spec", {}), begun_at=begun_at
            )
            for digest, row in found.items()
            if row.reason != GONE
        }

    def address(self, url: str, owner: str | None, job: JobId | None = None) -> AddressView | None:
        """What became of an address in the latest crawl that could have met it; None where there is no crawl.

        Raises:
            MalformedInput: it isn't a URL.
        """
        url = folded(url)
        sql = """
            SELECT jobs.n, jobs.id, jobs.owner, rules, reached FROM crawls JOIN jobs ON jobs.n = crawls.job
            WHERE (jobs.owner = :owner OR :owner IS NULL) AND (jobs.id = :job OR :job IS NULL)
            ORDER BY jobs.n DESC LIMIT :most
        """
        crawls = self._database.rows(sql, owner=owner, job=job, most=CRAWLS_ASKED)
        for crawl in crawls:
            found = self._met(crawl, url)
            if found is not None:
                return found
        if not crawls:
            return None
        latest = crawls[0]
        reason = Scope(msgspec.json.decode(latest.rules, type=CrawlRules), orjson.loads(latest.reached)).refuses(url)
        why = "no page that was fetched links to it" if reason is None else SAID[reason]
        return AddressView(url=url, job=latest.id, reason=reason, message=f"it wasn't met: {why}")

    def _met(self, crawl: Any, url: str) -> AddressView | None:
        """What a crawl did with an address that it met."""
        digest = dedupe_digest(crawl.owner, key_of(crawl.id, url))
        sql = """
            SELECT tasks.id, status, reason, detail FROM dedupes JOIN tasks ON tasks.seq = dedupes.seq
            WHERE digest = :digest
        """
        task = self._database.row(sql, digest=digest)
        if task is not None:
            cause = ": ".join(part for part in (task.reason, task.detail) if part)
            ended = {Status.COMPLETED: "it was fetched", Status.FAILED: "it failed"}
            message = ended.get(task.status, f"it is {task.status}") + (f", {cause}" if cause else "")
            if task.reason == GONE:
                message = "it isn't there any more: an earlier crawl had it"
            return AddressView(
                url=url, job=crawl.id, task=task.id, status=task.status, reason=task.reason, message=message
            )
        sql = """
            SELECT crawl_names.reason, tasks.id, body FROM crawl_names
            LEFT JOIN tasks ON tasks.seq = crawl_names.seq LEFT JOIN task_bodies ON task_bodies.seq = crawl_names.seq
            WHERE digest = :digest
        """
        name = self._database.row(sql, digest=digest)
        if name is None:
            return None
        if name.reason:
            message = f"not followed: {SAID.get(name.reason, name.reason)}"
        else:
            message = "it was fetched" + (f": {orjson.loads(name.body)['urls'][0]} leads there" if name.body else "")
        return AddressView(url=url, job=crawl.id, task=name.id, reason=name.reason, message=message)
