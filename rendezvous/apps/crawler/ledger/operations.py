"""Crawl operations: queueing a page's links, changing the rules, and revisiting the pages of a previous crawl.

A page's links are queued before its task completes. A crawl is therefore complete once all its tasks have finished, and
a page that is retried after a crash finds its links already queued.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import msgspec
import orjson

from rendezvous.apps.crawler.ledger.frontier.batch import Batch, load_rules
from rendezvous.apps.crawler.ledger.frontier.guards import Trail
from rendezvous.apps.crawler.ledger.frontier.pages import Page, read_origins
from rendezvous.apps.crawler.ledger.frontier.queue import BATCH_SIZE, Frontier, Link
from rendezvous.apps.crawler.ledger.frontier.visit import Visit
from rendezvous.apps.crawler.ledger.second_fetches import is_movable
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import UNFOLLOWED, ChangeRules
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.models.views import unpack
from rendezvous.ledger.state.request_options import request_of
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import jobs_by_id
from swarm.apps.crawler.links.skips import PROBLEMS
from swarm.model import CRAWL_KIND, Refusal, RefusalCode, Status, TaskId
from swarm.wire import RECHECK_KEY, REQUEST_DIGEST_KEY

#: The task kind whose links are followed. The kind ``crawl`` is reserved for user-defined functions.
KIND: Final = CRAWL_KIND
#: The lifetime of tasks that are queued because the rules changed.
WEEK_S: Final = 604_800.0
#: A database server stores the names of this many pages while the next ones are processed. No round trip is added.
PAGES_PER_WRITE: Final = 16

BODY: Final = Sql("SELECT body FROM task_bodies WHERE seq = :seq")
RULES: Final = Sql("SELECT rules, reached FROM crawls WHERE job = :job")
SET_RULES: Final = Sql("UPDATE crawls SET rules = :rules WHERE job = :job")
#: Skipped links with the tasks that found them.
SKIPPED: Final = Sql("""
    SELECT crawl_names.digest, crawl_names.seq, url, crawl_names.reason, trail FROM crawl_names
    JOIN tasks ON tasks.seq = crawl_names.seq LEFT JOIN crawl_trails ON crawl_trails.digest = crawl_names.digest
    WHERE crawl_names.job = :job AND crawl_names.reason IS NOT NULL AND crawl_names.digest > :after
    ORDER BY crawl_names.digest LIMIT :limit
""")
#: A crawl that is revisiting the previous crawl's pages, or has no other work left. ``asked_to`` is its cursor.
NEXT_CRAWL_TO_REVISIT: Final = Sql("""
    SELECT job, asked_to, EXISTS (
            SELECT 1 FROM job_counts WHERE job_counts.job = crawls.job AND tasks > 0 AND status = 'cancelled')
    FROM crawls WHERE asked_to IS NOT NULL AND (asked_to > 0 OR NOT EXISTS (
        SELECT 1 FROM job_counts
        WHERE job_counts.job = crawls.job AND tasks > 0 AND status NOT IN ('completed', 'failed', 'cancelled')))
    ORDER BY job LIMIT 1
""")
#: Selects the given tasks that a skipped link is waiting for.
AWAITED: Final = Sql("""
    SELECT tasks.seq, dedupe FROM json_each(:ids) AS j JOIN tasks ON tasks.id = j.value
    JOIN task_bodies ON task_bodies.seq = tasks.seq
    WHERE EXISTS (SELECT 1 FROM crawl_names WHERE crawl_names.job = tasks.job AND quota = dedupe)
""")
FIRST_TASK: Final = Sql("SELECT seq FROM tasks WHERE job = :job ORDER BY seq LIMIT 1")
#: The pages of a previous crawl, without duplicates.
PREVIOUS_PAGES: Final = Sql("""
    SELECT tasks.seq, body, NULL FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
    WHERE job = :job AND tasks.seq > :after AND status = 'completed' AND reason IS NULL
    UNION ALL
    SELECT seq, NULL, record FROM archive WHERE job = :job AND seq > :after AND status = 'completed'
    ORDER BY 1 LIMIT :limit
""")
SET_REVISIT_CURSOR: Final = Sql("UPDATE crawls SET asked_to = :asked_to WHERE job = :job")


def visit_pages(tx: Transaction, pages: Sequence[Page | None]) -> list[TaskId | None]:
    """Add the links of several pages to their frontiers, with the same results as if each were added alone."""
    known = [page for page in pages if page]
    if not known:
        return [None] * len(pages)
    fetch_tasks = tx.prefetch_tasks(page.report.task for page in known)
    digests = (digest for page in known for digest in page.expected_digests)
    batch = Batch(tx, (page.origin.job for page in known), digests)
    tasks = fetch_tasks()
    batch.names.load_tasks(batch.names.look_up(digest for page in known for digest in page.identity.lookups))
    for job, crawl in batch.crawls.items():
        crawl.quotas.load(key for page in known if page.origin.job == job for key in page.expected_quotas)
    originals = []
    for count, page in enumerate(pages, 1):
        originals.append(_visit(batch, page, tasks.get(page.report.task)) if page else None)
        if tx.db.has_server and count % PAGES_PER_WRITE == 0:
            batch.save_links()
    batch.save()
    return originals


def _visit(batch: Batch, page: Page, task: TaskRow | None) -> TaskId | None:
    report = page.report
    if task is None or task.status is not Status.ACTIVE or task.fence != report.fence or task.holder != report.worker:
        return None
    rechecked: TaskId | None = page.origin.body.get("meta", {}).get(RECHECK_KEY)
    if task.job not in batch.crawls or rechecked is not None:
        return rechecked
    is_start = not page.origin.body.get("spec", {}).get("depth")
    is_new = all(fetch.worker != task.worker for fetch in task.failures())
    if is_start and report.look is not None and report.look.redirect and is_new and is_movable(task):
        return UNFOLLOWED  # a portal would become part of the crawl's scope
    return Visit(Frontier(batch, task, page.origin), page).process()


@contextmanager
def _open_frontiers(tx: Transaction, tasks: Sequence[TaskRow]) -> Iterator[list[Frontier]]:
    """Open a frontier for each task that belongs to a crawl, and save the changes on exit."""
    batch = Batch(tx, (task.job for task in tasks))
    origins = read_origins(tx.db, [task.id for task in tasks])
    yield [Frontier(batch, task, origins[task.id]) for task in tasks if task.job in batch.crawls]
    batch.save()


def release_waiting_links(tx: Transaction) -> None:
    """Reconsider the links that were waiting for a page that completed or failed in this transaction."""
    finished = [
        event.task for event in tx.events if event.kind == KIND and event.to in (Status.COMPLETED, Status.FAILED)
    ]
    awaited = dict(tx.db.rows(AWAITED, ids=finished)) if finished else {}
    if not awaited:
        return
    with _open_frontiers(tx, tx.tasks(list(awaited))) as frontiers:
        for frontier in frontiers:
            while frontier.release(awaited[frontier.task.seq]) == BATCH_SIZE:
                pass


def revisit_previous_pages(tx: Transaction) -> bool:
    """Queue a batch of the previous crawl's pages that this crawl did not reach, once its other tasks have finished.

    Returns:
        True if more work may be due.
    """
    rows = tx.db.rows(NEXT_CRAWL_TO_REVISIT)
    if not rows:
        return False
    job, cursor, is_cancelled = rows[0]
    batch: Sequence[Any] = ()
    with _open_frontiers(tx, tx.select(FIRST_TASK, job=job)) as frontiers:
        for frontier in frontiers:  # none if the job has been archived
            if is_cancelled or frontier.expires_at <= tx.now:
                break
            for previous in jobs_by_id(tx, [str(frontier.crawl.rules.since)]).values():
                batch = tx.db.rows(PREVIOUS_PAGES, job=previous.n, after=cursor, limit=BATCH_SIZE)
            _revisit(frontier, _iter_page_urls(batch))
    tx.db.write(SET_REVISIT_CURSOR, [{"asked_to": None if len(batch) < BATCH_SIZE else batch[-1][0], "job": job}])
    return True


def _revisit(frontier: Frontier, urls: Iterable[str]) -> None:
    unseen = {frontier.digests[url]: url for url in urls}
    for seen in frontier.names.look_up(unseen):
        unseen.pop(seen.digest, None)
    frontier.admit([Link(url=url, digest=digest, trail=Trail(depth=1)) for digest, url in unseen.items()])


def _iter_page_urls(batch: Iterable[Sequence[Any]]) -> Iterator[str]:
    """Yield the page URLs of ``PREVIOUS_PAGES`` rows."""
    for _, body, record in batch:
        archived = None if record is None else unpack(record)[0]
        if archived is not None and archived.reason is not None:
            continue
        task_body = orjson.loads(body if archived is None else archived.body)
        if task_body["urls"] and not task_body.get("spec", {}).get("is_sitemap"):
            yield task_body["urls"][0]


def change_rules(tx: Transaction, op: ChangeRules) -> tuple[int, str | None] | Refusal:
    """Replace a crawl's rules, and apply them to a batch of its skipped links."""
    job = jobs_by_id(tx, [op.job]).get(op.job)
    rows = tx.db.rows(RULES, job=job.n) if job is not None and op.owner in (None, job.owner) else ()
    if job is None or not rows:
        return Refusal(RefusalCode.NOT_FOUND, f"crawl {op.job[:40]} not found")
    for first in tx.select(FIRST_TASK, job=job.n):
        spec = orjson.loads(tx.db.rows(BODY, seq=first.seq)[0][0]).get("spec", {})
        if REQUEST_DIGEST_KEY in spec and request_of(tx, job.n, spec) is None:
            return Refusal(
                RefusalCode.WRONG_STATUS,
                "a finished or imported crawl no longer has its headers and cookies; crawl again with the new rules, "
                f"and add --since {op.job} to compare",
            )
    rules = msgspec.structs.replace(op.rules, since=load_rules(*rows[0])[0].since)
    tx.db.write(SET_RULES, [{"rules": msgspec.json.encode(rules).decode(), "job": job.n}])
    skipped: dict[int, list[tuple[str, str, str, str | None]]] = {}
    last = None
    for last, seq, url, reason, trail in tx.db.rows(SKIPPED, job=job.n, after=op.after, limit=BATCH_SIZE):
        if reason not in PROBLEMS:
            skipped.setdefault(seq, []).append((last, url, reason, trail))
    with _open_frontiers(tx, tx.tasks(list(skipped))) as frontiers:
        return sum(_reconsider(frontier, skipped[frontier.task.seq]) for frontier in frontiers), last


def _reconsider(frontier: Frontier, skipped: Iterable[tuple[str, str, str, str | None]]) -> int:
    """Apply the current rules to links that one page found; return the number queued."""
    default = Trail(depth=frontier.spec.get("depth", 0) + 1)  # format 2 stored no trails
    frontier.expires_at = frontier.tx.now + WEEK_S
    return frontier.admit(
        [
            Link(
                url=url,
                digest=digest,
                skipped=reason,
                trail=msgspec.json.decode(trail, type=Trail) if trail else default,
            )
            for digest, url, reason, trail in skipped
        ]
    )
