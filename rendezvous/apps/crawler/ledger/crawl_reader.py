"""Queries about crawls: their rules, their skipped links, and the outcome of a URL."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import attrs
import msgspec
import orjson

from rendezvous.apps.crawler.ledger.repairs import RepairReader
from rendezvous.ledger.models.views import unpack
from rendezvous.ledger.readers.repaired_results import find_repaired_results
from rendezvous.ledger.tasks.submit import dedupe_digest
from swarm.model import DUPLICATE, GONE, OUT_OF_SCOPE, Cid, JobId, Reason, Status, TaskId
from swarm.stored_text import read_original_task
from swarm.system.net.urls import canonical
from swarm.wire import LAST, RUN_WARNINGS, AddressView, CrawlRules

#: The number of recent crawls that are searched for a URL.
CRAWLS_SEARCHED: Final = 100
#: The number of recent crawls that are searched for a baseline.
CRAWLS_COMPARED: Final = 1_000


@attrs.frozen(kw_only=True)
class PreviousPageRow:
    """A page's result in a previous crawl.

    Args:
        result: the CID of its manifest.
        spec: its task's spec.
        original: the task that had the page's rows, if the page was a duplicate.
    """

    result: Cid
    spec: Mapping[str, Any]
    original: TaskId | None = None


class CrawlReader(RepairReader):
    """The queries about crawls."""

    def crawl_settings(self, job: JobId) -> dict[str, Any]:
        """Return the fields of a crawl's submission that its ``JobView`` lacks."""
        sql = """
            SELECT on_drop, budget_wei FROM jobs
            LEFT JOIN job_fields ON job_fields.job = jobs.n LEFT JOIN budgets ON budgets.job = jobs.n
            WHERE jobs.id = :job
        """
        row = self._database.row(sql, job=job)
        return {} if row is None else {"on_drop": row.on_drop, "budget_wei": row.budget_wei}

    def describe_short_paginations(self, job: int, examples: Mapping[str, str]) -> dict[str, str]:
        """Describe how far each pagination got that ended early. ``examples`` has a skipped URL for each reason."""
        from rendezvous.apps.crawler.ledger.frontier.guards import Trail
        from swarm.apps.crawler.links.endings import describe_progress
        from swarm.apps.crawler.links.skips import PAGINATION_ENDS

        sql = """
            SELECT trail FROM crawl_names LEFT JOIN crawl_trails ON crawl_trails.digest = crawl_names.digest
            WHERE job = :job AND reason = :reason AND url = :url
        """
        return {
            reason: describe_progress(progress)
            for reason in PAGINATION_ENDS.keys() & examples.keys()
            for row in self._database.rows(sql, job=job, reason=reason, url=examples[reason])
            if row.trail and (progress := msgspec.json.decode(row.trail, type=Trail).progress) and progress.is_short
        }

    def crawl_before(self, rules: CrawlRules, *, owner: str, before: int = 2**62) -> JobId | None:
        """Return the owner's crawl that ``rules.since`` names, if there is one.

        ``LAST`` is the latest good run with the same start URLs that completed a page and was not cancelled, among the
        jobs numbered below ``before``.
        """
        if rules.since != LAST:
            sql = "SELECT jobs.id FROM jobs JOIN crawls ON crawls.job = jobs.n WHERE id = :job AND owner = :owner"
            baseline = self._database.row(sql, job=rules.since, owner=owner)
            return None if baseline is None else baseline.id
        sql = """
            SELECT jobs.id, rules FROM jobs JOIN crawls ON crawls.job = jobs.n
            WHERE owner = :owner AND n < :before AND asked_to IS NULL
                AND NOT EXISTS (
                    SELECT 1 FROM field_warnings
                    WHERE job = n AND ended IS NULL AND field IN (SELECT value FROM json_each(:bad)))
                AND EXISTS (SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND status = 'completed')
                AND NOT EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND status NOT IN ('completed', 'failed'))
            ORDER BY n DESC LIMIT :limit
        """
        for row in self._database.rows(sql, owner=owner, before=before, bad=list(RUN_WARNINGS), limit=CRAWLS_COMPARED):
            previous = msgspec.json.decode(row.rules, type=CrawlRules)
            if set(previous.start) == set(rules.start) and previous.has_steps == rules.has_steps:
                return str(row.id)
        return None

    def pages_before(self, job: JobId, urls: Iterable[str]) -> dict[str, PreviousPageRow]:
        """Return a crawl's stored results for these URLs, including archived ones, as they are after repairs."""
        from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of
        from rendezvous.apps.crawler.policy.repairs import apply_repairs

        row = self._database.row("SELECT owner FROM jobs WHERE id = :job", job=job)
        if row is None:
            return {}
        digests = {dedupe_digest(row.owner, key_of(job, url)): url for url in urls}
        sql = """
            SELECT digest, result, reason, detail, body FROM dedupes
            JOIN tasks ON tasks.seq = dedupes.seq JOIN task_bodies ON task_bodies.seq = dedupes.seq
            WHERE digest IN (SELECT value FROM json_each(:digests)) AND status = 'completed'
        """
        by_digest = {row.digest: row for row in self._database.rows(sql, digests=list(digests))}
        # "reason IS NULL" would let PostgreSQL scan the partial index of all names.
        sql = """
            SELECT digest, record FROM crawl_names JOIN archive ON archive.seq = crawl_names.seq
            WHERE digest IN (SELECT value FROM json_each(:digests)) AND coalesce(reason, '') = ''
                AND status = 'completed'
        """
        others = [digest for digest in digests if digest not in by_digest]
        by_digest |= {row.digest: unpack(row.record)[0] for row in self._database.rows(sql, digests=others)}
        repairs = [repair for repair in self.list_repairs(job) if repair.job == job]
        repaired = find_repaired_results(self._database, (row.result for row in by_digest.values()))
        return {
            digests[digest]: PreviousPageRow(
                result=repaired.get(row.result, row.result),
                spec=apply_repairs(orjson.loads(row.body).get("spec", {}), repairs),
                original=read_original_task(row.detail or "") if row.reason == DUPLICATE else None,
            )
            for digest, row in by_digest.items()
            if row.reason not in (GONE, Reason.OPTED_OUT)
        }

    def read_bodies(self, tasks: Iterable[TaskId]) -> dict[TaskId, Mapping[str, Any]]:
        """Return the URLs and specs of tasks, including archived ones."""
        sql = """
            SELECT tasks.id, body, NULL AS record FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE tasks.id IN (SELECT value FROM json_each(:ids))
            UNION ALL
            SELECT id, NULL, record FROM archive WHERE id IN (SELECT value FROM json_each(:ids))
        """
        rows = self._database.rows(sql, ids=list(tasks))
        return {row.id: orjson.loads(row.body or unpack(row.record)[0].body) for row in rows}

    def find_holders(self, job: JobId, names: Iterable[str]) -> dict[str, TaskId]:
        """Return the completed task of a crawl that registered each of these page names, if one did."""
        from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of

        owner = self._database.row("SELECT owner FROM jobs WHERE id = :job", job=job)
        if owner is None:
            return {}
        digests = {dedupe_digest(owner.owner, key_of(job, name)): name for name in names}
        sql = """
            SELECT digest, coalesce(tasks.id, archive.id) AS id FROM crawl_names
            LEFT JOIN tasks ON tasks.seq = crawl_names.seq LEFT JOIN archive ON archive.seq = crawl_names.seq
            WHERE digest IN (SELECT value FROM json_each(:digests))
                AND coalesce(tasks.status, archive.status) = 'completed'
        """
        return {digests[row.digest]: row.id for row in self._database.rows(sql, digests=list(digests))}

    def explain_url(self, url: str, owner: str | None, job: JobId | None = None) -> AddressView | None:
        """Explain what happened to a URL in the latest crawl whose scope covers it; None if there is no crawl.

        Raises:
            MalformedInput: it isn't a URL.
        """
        from swarm.apps.crawler.links.skips import Skip

        url = canonical(url, keep_route=True)
        sql = """
            SELECT jobs.n, jobs.id, jobs.owner, rules, reached FROM crawls JOIN jobs ON jobs.n = crawls.job
            WHERE (jobs.owner = :owner OR :owner IS NULL) AND (jobs.id = :job OR :job IS NULL)
            ORDER BY jobs.n DESC LIMIT :limit
        """
        crawls = self._database.rows(sql, owner=owner, job=job, limit=CRAWLS_SEARCHED)
        out_of_scope = None
        for crawl in crawls:
            view = self._find(crawl, url) or self._explain_unseen(crawl, url)
            if view.reason != Skip.SCOPE:
                return view
            out_of_scope = out_of_scope or view
        return out_of_scope

    def _explain_unseen(self, crawl: Any, url: str) -> AddressView:
        from rendezvous.apps.crawler.ledger.frontier.batch import load_rules
        from swarm.apps.crawler.links.scope import clean_url
        from swarm.apps.crawler.links.skips import explain

        if (stripped := clean_url(url)) != url and (view := self._find(crawl, stripped)):
            return msgspec.structs.replace(view, message=f"the crawl knows it as {stripped}: {view.message}")
        rules, scope = load_rules(crawl.rules, crawl.reached)
        reason = scope.refuses(url)
        message = "no page that was fetched links to it" + (f"; also {explain(reason, rules)[0]}" if reason else "")
        return AddressView(url=url, job=crawl.id, reason=reason, message=message)

    def _find(self, crawl: Any, url: str) -> AddressView | None:
        """Return the recorded outcome of a URL, with any problem that its links had."""
        from swarm.apps.crawler.links.skips import DEFAULT_SITEMAP, DESCRIPTIONS, Skip

        view = self._find_task(crawl, url) or self._find_link(crawl, url)
        problem = self._name(crawl, f"problem {url}")
        if problem is not None and view is None and problem.reason == DEFAULT_SITEMAP:
            message = "it was checked for a sitemap together with the start page"
            return AddressView(url=url, job=crawl.id, task=problem.id, message=message)
        if problem is not None and view is None and problem.reason == Skip.ROUTE:
            message = f"not followed: {DESCRIPTIONS[Skip.ROUTE]}; to follow it, use --render auto"
            return AddressView(url=url, job=crawl.id, task=problem.id, reason=problem.reason, message=message)
        if problem is not None and view is not None and problem.reason in DESCRIPTIONS:
            return msgspec.structs.replace(view, message=f"{view.message}, but {DESCRIPTIONS[problem.reason]}")
        return view

    def _find_task(self, crawl: Any, url: str) -> AddressView | None:
        from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of

        sql = """
            SELECT tasks.id, status, reason, detail FROM dedupes JOIN tasks ON tasks.seq = dedupes.seq
            WHERE digest = :digest
        """
        task = self._database.row(sql, digest=dedupe_digest(crawl.owner, key_of(crawl.id, url)))
        return None if task is None else _task_outcome(crawl.id, url, task)

    def _find_link(self, crawl: Any, url: str) -> AddressView | None:
        """Find a URL that has no live task: a skipped link, a redirect target or an archived page."""
        from rendezvous.apps.crawler.ledger.frontier.batch import load_rules
        from swarm.apps.crawler.links.scope import clean_url
        from swarm.apps.crawler.links.skips import Skip, explain

        name = self._name(crawl, url)
        if name is None:
            return None
        if name.reason is None and name.record is not None:
            return _task_outcome(crawl.id, url, unpack(name.record)[0])
        rules, _ = load_rules(crawl.rules, crawl.reached)
        source = orjson.loads(name.body)["urls"][0] if name.body else None
        if name.reason is None:
            message = "it was fetched" + (f": {source} redirects to it" if source else "")
        elif name.task_reason == OUT_OF_SCOPE:
            message = f"it was fetched through a redirect from {source}, and dropped: {explain(name.reason, rules)[0]}"
        else:
            description, override = explain(name.reason, rules)
            message = f"not followed: {description}" + (f", {clean_url(url)}" if name.reason == Skip.REWRITTEN else "")
            message += (f"; found via {source}" if source else "") + (
                f"; to follow it, use {override}" if override else ""
            )
        return AddressView(url=url, job=crawl.id, task=name.id, reason=name.reason, message=message)

    def _name(self, crawl: Any, name: str) -> Any:
        from rendezvous.apps.crawler.ledger.frontier.deduplication import key_of

        sql = """
            SELECT crawl_names.reason, tasks.id, tasks.reason AS task_reason, body, record FROM crawl_names
            LEFT JOIN tasks ON tasks.seq = crawl_names.seq LEFT JOIN task_bodies ON task_bodies.seq = crawl_names.seq
            LEFT JOIN archive ON archive.seq = crawl_names.seq
            WHERE digest = :digest
        """
        return self._database.row(sql, digest=dedupe_digest(crawl.owner, key_of(crawl.id, name)))


def _task_outcome(job: JobId, url: str, task: Any) -> AddressView:
    cause = ": ".join(part for part in (task.reason, task.detail) if part)
    messages = {Status.COMPLETED: "it was fetched", Status.FAILED: "it failed"}
    message = messages.get(task.status, f"it is {task.status}") + (f", {cause}" if cause else "")
    if task.reason == GONE:
        message = "it was in a previous crawl but no longer exists"
    elif task.reason == Reason.OPTED_OUT:
        message = f"it was skipped, because it opts out of --purpose: {task.detail}"
    return AddressView(url=url, job=job, task=task.id, status=task.status, reason=task.reason, message=message)
