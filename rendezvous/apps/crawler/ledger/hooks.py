"""The crawler's hooks in the ledger. They import the frontier on first use, so that other jobs start sooner."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from rendezvous.apps.crawler.ledger import cookies
from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql, Writer
from rendezvous.ledger.hooks import Handlers, Judge, LedgerHooks, one_by_one
from rendezvous.ledger.models.ops import ChangeRules, Follow
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.policy.families import PAGE, FamilyRules
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.other_workers import awaits_workers
from swarm.apps.crawler.outputs.columns import COLUMNS_KEY, columns_of
from swarm.model import CRAWL_KIND, JobId, TaskId
from swarm.wire import CrawlView, TaskBody

if TYPE_CHECKING:
    from rendezvous.apps.crawler.ledger.frontier.pages import Page
    from rendezvous.ledger.transfer.format import BulkRow

_INCREMENTAL_CRAWL: Final = Sql("SELECT job FROM crawls WHERE asked_to IS NOT NULL LIMIT 1")


class _PageFollower:
    def prepare(self, db: Writer, follows: Sequence[Follow]) -> list[Page | None]:
        from rendezvous.apps.crawler.ledger.frontier.pages import prepare_pages

        return prepare_pages(db, follows)

    def follow(self, tx: Transaction, pages: Sequence[Page | None]) -> list[TaskId | None]:
        from rendezvous.apps.crawler.ledger.operations import visit_pages

        return visit_pages(tx, pages)


class CrawlerHooks(LedgerHooks):
    """Judges pages and queues their links. Adds request options and cookies to grants."""

    link_follower = _PageFollower()

    def load_handlers(self) -> Handlers:
        from rendezvous.apps.crawler.ledger import field_stats, logins, operations, proxies, repairs, reviews, robots

        return {
            cookies.SaveCookies: one_by_one(cookies.save_cookies),
            logins.RequestSession: one_by_one(logins.request_session),
            logins.PaceLogin: one_by_one(logins.pace_login),
            logins.FinishLogin: one_by_one(logins.finish_login),
            robots.SaveRobots: one_by_one(robots.save_robots),
            proxies.HoldsProxy: one_by_one(proxies.holds_proxy),
            ChangeRules: one_by_one(operations.change_rules),
            field_stats.KeepFields: one_by_one(field_stats.save_fields),
            reviews.SaveReview: one_by_one(reviews.save_review),
            repairs.SaveRepairedResults: one_by_one(repairs.save_repaired_results),
            repairs.FinishRepair: one_by_one(repairs.finish_repair),
            field_stats.EndWarnings: one_by_one(field_stats.end_warnings),
        }

    def load_judge(self, family: FamilyRules) -> Judge | None:
        if family is not PAGE:
            return None
        from rendezvous.apps.crawler.ledger.judge import PageJudge

        return PageJudge()

    def prefetch_grants(self, tx: Transaction, grants: Iterable[tuple[TaskRow, str]]) -> None:
        cookies.prefetch_cookies(tx, grants)

    def extend_grant(self, tx: Transaction, row: TaskRow, task: TaskBody) -> TaskBody:
        if COLUMNS_KEY in task.meta:
            _, meta = columns_of(task.meta)
            task = replace(task, meta=meta)
        if task.urls and (tx.fleet.size > 1 or row.lost or awaits_workers(tx, row)):
            task = replace(task, is_compared=True)
        return cookies.attach_secrets(tx, row, task)

    def sweep(self, tx: Transaction) -> bool:
        if not tx.db.rows(_INCREMENTAL_CRAWL):
            return False
        from rendezvous.apps.crawler.ledger.operations import revisit_previous_pages

        return revisit_previous_pages(tx)

    def before_commit(self, tx: Transaction) -> None:
        if tx.fleet.job_states:
            from rendezvous.apps.crawler.ledger.second_fetches import move_tasks

            move_tasks(tx)
        if any(event.kind == CRAWL_KIND for event in tx.events):
            from rendezvous.apps.crawler.ledger.operations import release_waiting_links

            release_waiting_links(tx)

    def extend_crawl_view(self, reader: Reader, job: int, view: CrawlView) -> CrawlView:
        from rendezvous.apps.crawler.ledger.crawl_reader import CrawlReader

        return replace(view, details=CrawlReader(reader).describe_short_paginations(job, view.examples))

    def is_baseline(self, reader: Reader, job: JobId) -> bool:
        from rendezvous.apps.crawler.ledger.run_reader import RunReader

        return RunReader(reader).is_last_good_run(job)

    def transfer_row(self, row: BulkRow) -> BulkRow:
        from rendezvous.apps.crawler.ledger.transfer import transfer_row

        return transfer_row(row)
