"""The crawl state that a batch of pages shares.

Pages are processed in order, and each sees the changes of those before it. Only the reads and writes are combined.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec
import orjson

from rendezvous.apps.crawler.ledger.frontier.deduplication import NameStore
from rendezvous.apps.crawler.ledger.frontier.guards import Trail
from rendezvous.apps.crawler.ledger.frontier.quotas import QuotaStore
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import PreparedTask, Submit
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import submit
from swarm.apps.crawler.links.scope import Scope
from swarm.model import Refusal
from swarm.wire import CrawlRules

_CRAWLS: Final = Sql("""
    SELECT job, jobs.id, owner, rules, reached, pages, left_out
    FROM json_each(:jobs) AS j JOIN crawls ON job = j.value JOIN jobs ON jobs.n = job
""")
_UPDATE_CRAWL: Final = Sql(
    "UPDATE crawls SET reached = :reached, pages = :pages, left_out = :left_out WHERE job = :job"
)
_PUT_TRAIL: Final = Sql("""
    INSERT INTO crawl_trails (digest, trail) VALUES (:digest, :trail)
    ON CONFLICT (digest) DO UPDATE SET trail = excluded.trail
""")


@lru_cache(maxsize=256)
def load_rules(rules: str, reached: str) -> tuple[CrawlRules, Scope]:
    """Parse the stored rules and start redirects of a crawl."""
    parsed = msgspec.json.decode(rules, type=CrawlRules)
    return parsed, Scope(parsed, orjson.loads(reached))


class CrawlState:
    """One crawl's rules, counters, quotas and unsaved tasks."""

    def __init__(self, tx: Transaction, columns: Sequence[Any]) -> None:
        self._tx = tx
        self._job, self._job_id, self._owner, self._rules, self._reached, self.pages, skips = columns
        self._stored = (self._reached, self.pages, skips)
        self._new_tasks: list[PreparedTask] = []
        self.skips: Counter[str] = Counter(orjson.loads(skips))
        self.rules, self.scope = load_rules(self._rules, self._reached)
        self.quotas = QuotaStore(tx, self._job)

    def add_start(self, url: str) -> None:
        """Treat the redirect target of a start URL as a start URL."""
        reached = orjson.loads(self._reached)
        if url not in (*self.rules.start, *reached):
            self._reached = orjson.dumps([*reached, url]).decode()
            self.rules, self.scope = load_rules(self._rules, self._reached)

    def add_tasks(self, tasks: Sequence[PreparedTask]) -> int:
        """Add as many tasks as the job can pay for, and return their number. Unpaid ones are inserted by ``save``."""
        if not any(task.reward_wei for task in tasks):
            self._new_tasks += tasks
        elif not self._submit(*tasks):
            return next((index for index, task in enumerate(tasks) if not self._submit(task)), len(tasks))
        return len(tasks)

    def _submit(self, *tasks: PreparedTask) -> bool:
        owner, job = self._owner, self._job_id
        op = Submit(owner=owner, job=job, job_named=True, name=None, tasks=tasks, is_follow_up=True)
        return not isinstance(submit(self._tx, [op])[0], Refusal)

    def save(self) -> None:
        """Write the new tasks, the quotas and the counters."""
        if self._new_tasks:
            self._submit(*self._new_tasks)
        self.quotas.save()
        skips = orjson.dumps({str(reason): count for reason, count in self.skips.items() if count > 0}).decode()
        if (self._reached, self.pages, skips) != self._stored:
            self._tx.db.write_rows(_UPDATE_CRAWL, [(self._reached, self.pages, skips, self._job)])


class Batch:
    """The state of the crawls among some jobs. Call ``save`` once, after the last page.

    Args:
        tx: the current transaction.
        jobs: the job numbers.
        digests: digests to load in the same round trip.
    """

    def __init__(self, tx: Transaction, jobs: Iterable[int], digests: Iterable[str] = ()) -> None:
        fetch_crawls = tx.db.send_query(_CRAWLS, jobs=sorted(set(jobs)))
        self.tx = tx
        self.names = NameStore(tx)
        self.names.load(digests)
        self.crawls = {columns[0]: CrawlState(tx, columns) for columns in fetch_crawls()}
        #: The unsaved trails of queued and skipped links, by digest.
        self.trails: dict[str, Trail] = {}

    def save_links(self) -> None:
        """Write the names and trails, so that later queries see them."""
        self.names.save()
        rows = [(digest, msgspec.json.encode(trail).decode()) for digest, trail in self.trails.items()]
        self.tx.db.write_rows(_PUT_TRAIL, rows)
        self.trails.clear()

    def save(self) -> None:
        """Write all changes."""
        for crawl in self.crawls.values():
            crawl.save()
        self.save_links()
