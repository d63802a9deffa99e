"""The rule against workers whose pages a filter or a fault replaces.

The only evidence is another worker's fetch of the same URL. A filter reaches only the workers behind it, so a kind of
page that every worker has had is the site's. Other pages are held if they may be notices, and the workers that have not
had their kind check them. Workers that fail less often try a sample of the failed URLs. Once a kind is refuted,
its URLs go to other workers.

A transaction may be repeated, so recording a report twice must do no harm.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Set
from itertools import combinations
from typing import Final

from cachetools import LRUCache

from rendezvous.apps.crawler.policy.kinds import (
    FAILURE,
    PAGE,
    VARIETY_MARGIN,
    Fetch,
    Kind,
    agree,
    is_same_kind,
    outweighs,
)
from swarm.content.manifest import Look
from swarm.model import Reason, is_retryable

#: Checks may add this share to a job's requests, and a reserve that grows with the swarm.
CHECK_SHARE: Final = 0.025
RESERVE_PER_WORKER: Final = 4
MAX_RESERVE: Final = 20
#: A page with fewer distinct words may be a notice.
SHORT_WORDS: Final = 50
#: A worker that fails or disputes this many pages of a kind is not asked again until the kind has grown.
MAX_CHECKS: Final = 3
CHECK_TIMEOUT_S: Final = 60.0
#: A worker's first pages may all differ, although they are notices that name a category.
MIN_FETCHES: Final = 8
#: This many pages at the start of a job wait for half as many further results, and are checked if the job ends first.
FIRST_PAGES: Final = 50
#: Failures use the reserve only among a job's last tasks, when the workers' rates are best known. In a job of this
#: size, every failure is checked once.
LAST_TASKS: Final = 50
MAX_SAMPLES: Final = 20
#: The limits on the held and the accepted tasks of one kind.
MAX_HELD: Final = 1_000
MAX_HELD_S: Final = 300.0
MAX_ACCEPTED: Final = 10_000


class Comparison:
    """The evidence of one job. Tasks and workers are numbers.

    Attributes:
        workers: a sample of the workers that can fetch the job's pages.
        trusted: those of them that the operator trusts.
        finishing: the workers that are stopping, and can only deliver the pages that they have.
        size: the number of the job's tasks.
        unfinished: the number of those that are unfinished.
        held: the kinds that have held tasks.
        failures: the kinds of failures, by reason.
        repairs: the refuted reasons whose failed tasks must be tried again, each with the last task that has been.
    """

    def __init__(self) -> None:
        self.workers: Set[int] = frozenset()
        self.trusted: Set[int] = frozenset()
        self.finishing: Set[int] = frozenset()
        self.size = 0
        self.unfinished = 0
        self.held: dict[Kind, None] = {}
        self.repairs: dict[str, int] = {}
        self.failures: defaultdict[str, Kind] = defaultdict(lambda: Kind(Look()))
        #: By task, two versions of its page that nothing has decided between.
        self._disputes: dict[int, tuple[Fetch, Fetch]] = {}
        self._kinds: LRUCache[tuple[int, str, bool], Kind] = LRUCache(256)
        self._recent: LRUCache[Kind, None] = LRUCache(4)
        self._recorded: LRUCache[tuple[int, int, Kind], None] = LRUCache(2 * MAX_HELD)
        #: The tasks that have been held, and are not held again.
        self._released: LRUCache[int, None] = LRUCache(2 * MAX_HELD)
        #: The numbers of fetches and of pages, by worker.
        self._fetches: Counter[int] = Counter()
        self._pages: Counter[int] = Counter()
        self._total = 0
        self._checks = 0
        #: The kind whose check is under way, and the task and time of that check.
        self._checked: Kind | None = None
        self._check = (0, 0.0)
        #: The pages whose kinds have several URLs.
        self._usual_pages = 0
        #: A shorter page is checked whatever the budget. Each one that is confirmed at least halves this limit.
        self._short_words: float = SHORT_WORDS

    def record(self, task: int, worker: int, outcome: Look | str, *, at: float) -> Fetch:
        """Record a page, or the reason of a failure. The task is no longer held."""
        if isinstance(outcome, str):
            fetch = Fetch(task, worker, at, self.failures[outcome], Look(), outcome)
        else:
            fetch = Fetch(task, worker, at, self._find_kind(outcome), outcome, "")
        kind = fetch.kind
        kind.tasks.pop(task, None)
        if task == self._check[0]:
            self._checked = None
        if len(kind.samples) < MAX_SAMPLES:
            kind.samples[task] = fetch.look
        if (task, worker, kind) not in self._recorded:
            self._recorded[task, worker, kind] = None
            self._total += 1
            self._fetches[worker] += 1
            kind.counts[worker] += 1
            kind.workers.add(worker)
            if not fetch.reason:
                self._pages[worker] += 1
                self._usual_pages += len(kind.samples) > 2
        return fetch

    def _find_kind(self, look: Look) -> Kind:
        key = (look.words_digest, look.redirect, bool(look.fields))
        similar = (kind for kind in (*self.held, *self._recent) if is_same_kind(kind.look, look))
        kind = self._kinds[key] = self._kinds.get(key) or next(similar, None) or Kind(look, since=self._total)
        self._recent[kind] = None
        return kind

    @property
    def _panel(self) -> Set[int]:
        """The workers that must all have had a kind of page."""
        return self.trusted or self.workers

    def _is_common(self, kind: Kind) -> bool:
        return self._panel <= kind.workers

    def _can_afford_check(self, *, with_reserve: bool) -> bool:
        urls = self._total - self._checks
        reserve = min(RESERVE_PER_WORKER * len(self.workers), MAX_RESERVE, urls) if with_reserve else 0
        return self._checks + 1 <= CHECK_SHARE * urls + reserve

    def measure_rate(self, kind: Kind, worker: int) -> float:
        """Estimate the share of a worker's fetches that are of a kind."""
        return (kind.counts[worker] + 1) / (self._fetches[worker] + 2)

    def route(self, task: int, fetches: list[Fetch], reporter: int | None = None) -> tuple[int, bool]:
        """Return the worker that should report a task next, and whether the task is held until further notice."""
        doubtful = self._compare(task, fetches)
        online = {reporter, *self.workers, *self.finishing}
        present = [fetch for fetch in fetches if reporter is None or fetch.worker in online]
        # The first of the best pages earns the reward. Among failures, the latest stands.
        best = max(present, key=lambda fetch: (fetch.rank, bool(fetch.reason) and fetch.worker == reporter))
        if doubtful is not None:
            doubtful.tasks[task] = fetches
            self.held[doubtful] = None
            return best.worker, True
        if best.rank == FAILURE and best.worker == reporter:
            return self._choose_failure_check(best, fetches) or best.worker, False
        return self.choose_repairer(best, fetches) or best.worker, False

    def _choose_failure_check(self, failure: Fetch, fetches: list[Fetch]) -> int | None:
        """Choose a worker that has a failure less often, if it should try the task.

        Each worker that has never had the failure tries a few times. After that, if one worker gets 404 for half
        of its URLs and another for a tenth, the second tries some of the first's.
        """
        kind = failure.kind
        untried = self.workers - {fetch.worker for fetch in fetches}
        able = [worker for worker in untried if self._pages[worker] or not self._fetches[worker]]
        checker = min(able, key=lambda worker: (worker in kind.workers, self.measure_rate(kind, worker)), default=None)
        if checker is None:
            return None
        is_new = checker not in kind.workers and kind.checks[checker] < MAX_CHECKS
        if is_new and 2 * self._checks <= self._total + 1:  # a single URL does not go round a large swarm
            return self._count_check(kind, checker)
        is_uneven = self.measure_rate(kind, failure.worker) > self.measure_rate(kind, checker)
        if self._is_worth_checking(is_first=len(fetches) == 1, is_uneven=is_uneven):
            return self._count_check(kind, checker)
        return None

    def _is_worth_checking(self, *, is_first: bool, is_uneven: bool) -> bool:
        if is_first and self.size <= LAST_TASKS:
            return True
        if self.unfinished <= LAST_TASKS:
            return (is_first or is_uneven) and self._can_afford_check(with_reserve=True)
        return is_first and is_uneven and self._can_afford_check(with_reserve=False)

    def _count_check(self, kind: Kind, worker: int) -> int:
        kind.checks[worker] += 1
        self._checks += 1
        return worker

    def _compare(self, task: int, fetches: list[Fetch]) -> Kind | None:
        """Record which fetches of a task agree. Return the kind under which the task should be held, if any."""
        pages = [fetch for fetch in fetches if fetch.rank == PAGE]
        for first, second in combinations(pages, 2):
            if first.kind is second.kind or agree(first.look, second.look):
                first.kind.workers.add(second.worker)
                second.kind.workers.add(first.worker)
            else:
                self._disputes.setdefault(task, (first, second))
        doubtful = next((page for page in pages if self._is_doubtful(page.kind)), None)
        if doubtful is None or task in self._released:
            if task in self._disputes:
                self._decide(task, is_final=True)
            return None
        for other in fetches:
            if other.rank == FAILURE and self._may_be_dead(doubtful, other):
                self._disputes.setdefault(task, (doubtful, other))
        return doubtful.kind

    def _may_be_dead(self, page: Fetch, failure: Fetch) -> bool:
        """Return whether a page may be a notice for a dead link.

        A failure counts if its worker usually gets pages. Against "Access denied", a 404 counts if its worker has got
        more than the start page.
        """
        if 2 * page.look.size < SHORT_WORDS and failure.reason == Reason.HTTP_4XX and self._pages[failure.worker] > 1:
            return True
        return self.measure_rate(failure.kind, failure.worker) < 0.5

    def choose_repairer(self, best: Fetch, fetches: list[Fetch]) -> int | None:
        """Choose the worker that should try a task, if its best fetch is of a refuted kind."""
        kind, tried = best.kind, {fetch.worker for fetch in fetches}
        is_confirmed = len(tried) > 1 and not tried.isdisjoint(kind.witnesses - kind.losers)
        is_dead_link = best.reason and is_confirmed and self.workers <= kind.workers
        if is_dead_link or not kind.is_refuted:
            return None
        untried = self.workers - tried - kind.losers
        return min(untried, key=lambda worker: (worker not in kind.witnesses, kind.counts[worker]), default=None)

    def _is_doubtful(self, kind: Kind) -> bool:
        """Return whether to hold a kind of page. A job's first pages wait, in case they turn out to be repeated."""
        if kind.is_refuted or kind.is_undecided or kind.look.is_certain or self._is_common(kind):
            return False
        is_new = kind.since < FIRST_PAGES and self._total < kind.since + FIRST_PAGES // 2
        is_new = is_new and not kind.checks and kind.workers.isdisjoint(self.trusted | self.finishing)
        return self._is_suspect(kind) or (is_new and self._can_afford_check(with_reserve=True))

    def _is_suspect(self, kind: Kind) -> bool:
        """Return whether a kind of page may be a notice, so that every worker should confirm it."""
        if kind.look.size < self._short_words or self._list_disputes(kind):
            return True
        signs = (
            2 * kind.look.size < SHORT_WORDS,  # a notice among an API's short responses
            VARIETY_MARGIN * kind.variety < 1,  # the same words for two URLs
            2 * self._usual_pages > self._total,  # a portal among a shop's products
            kind.look.redirect,
        )
        return any(signs) and self._can_afford_check(with_reserve=True)

    def _list_disputes(self, kind: Kind) -> list[int]:
        return [task for task, (first, second) in self._disputes.items() if kind in (first.kind, second.kind)]

    def _decide(self, task: int, *, is_final: bool) -> None:
        """Close a dispute if it is void, or if the evidence or a trusted worker speaks for only one side."""
        first, second = self._disputes[task]
        if second.reason:
            is_closed = self._is_common(first.kind) or (is_final and self._outweighs_failure(first, second))
        else:
            is_closed = second.rank != PAGE or (first.rank == PAGE and self._weigh(first, second, is_final=is_final))
        if is_closed or first.rank != PAGE:
            del self._disputes[task]

    def _outweighs_failure(self, page: Fetch, failure: Fetch) -> bool:
        """Return False if a page may be a notice for a dead link: it is repeated, or very short and unconfirmed."""
        is_unconfirmed = page.look.size < self._short_words / 2 and len(page.kind.workers) == 1
        return page.kind.variety == 1 and (is_retryable(failure.reason) or not is_unconfirmed)

    def _weigh(self, first: Fetch, second: Fetch, *, is_final: bool) -> bool:
        """Refute one of two pages if possible, and return whether that was done."""
        common = [fetch.kind for fetch in (first, second) if self._is_common(fetch.kind) and len(self._panel) > 1]
        wins = [
            (page, other)
            for page, other in ((first, second), (second, first))
            if outweighs(page, other, common=common) or self.trusted & {page.worker, other.worker} == {page.worker}
        ]
        if len(wins) != 1:
            return False
        page, other = wins[0]
        if is_final or max(len(page.kind.samples), self._fetches[page.worker]) >= MIN_FETCHES:
            self._refute(page, other)
        return other.rank != PAGE

    def _refute(self, page: Fetch, other: Fetch) -> None:
        if other.reason and other.worker not in other.kind.losers:
            self.repairs[other.reason] = 0
        other.kind.refutation = (other, page)
        other.kind.witnesses.add(page.worker)
        other.kind.losers.add(other.worker)

    def accept(self, task: int, fetches: list[Fetch], page: Fetch) -> tuple[Fetch, Fetch] | None:
        """Record that a page is final. Return the dispute about it, or about its kind, if one is open."""
        kind, is_common = page.kind, self._is_common(page.kind)
        if kind.checks and is_common:
            self._short_words = min(self._short_words, kind.look.size / 2)
        for other in fetches:
            if other.rank != PAGE and page.rank == PAGE and task not in self._disputes:
                self._refute(page, other)
        if len(kind.accepted) < MAX_ACCEPTED:
            kind.accepted.add(task)
        disputed = [task] if task in self._disputes or is_common else self._list_disputes(kind)
        return self._disputes.get(disputed[0]) if disputed else None

    def plan(self, *, now: float, is_idle: bool) -> Iterator[tuple[int, int]]:
        """Yield the held tasks that should move, with their next workers. An idle job has no other work."""
        for task in list(self._disputes):
            self._decide(task, is_final=False)
        check = self._start_check(now=now, is_idle=is_idle)
        if check is not None:
            yield check
        for kind in list(self.held):
            first = next(iter(kind.tasks.values()), None)
            is_overdue = len(kind.tasks) >= MAX_HELD or (first is not None and now - first[0].at > MAX_HELD_S)
            is_disputed = bool(self._list_disputes(kind))
            kind.is_undecided |= is_overdue and is_disputed
            is_pending = is_disputed or kind is self._checked or any(self._iter_checks(kind))
            if is_overdue or not (is_pending and self._is_doubtful(kind)) or (is_idle and check is None):
                yield from self._release(kind)

    def _release(self, kind: Kind) -> Iterator[tuple[int, int]]:
        for task in self._list_disputes(kind):
            self._decide(task, is_final=True)
        del self.held[kind]
        tasks, kind.tasks = kind.tasks, {}
        for task, fetches in tasks.items():
            if not kind.is_refuted:
                self._released[task] = None
            worker, is_held = self.route(task, fetches)
            if not is_held:
                yield task, worker

    def _iter_checks(self, kind: Kind) -> Iterator[tuple[int, int]]:
        missing = sorted(self._panel - kind.workers, key=kind.checks.__getitem__)
        for worker in missing:
            if kind.checks[worker] >= MAX_CHECKS + len(kind.tasks) // 10:
                break
            for task, fetches in kind.tasks.items():
                if all(fetch.worker != worker for fetch in fetches):
                    yield task, worker

    def _start_check(self, *, now: float, is_idle: bool) -> tuple[int, int] | None:
        """Check the shortest kind of page, once every worker has had time to get it by itself. One runs at a time."""
        if self._checked is not None and now < self._check[1] + CHECK_TIMEOUT_S:
            return None
        self._checked = None
        for kind in sorted(self.held, key=lambda kind: kind.look.size):
            is_due = is_idle or (self._total - kind.since > 2 * len(self.workers) and self._is_suspect(kind))
            if is_due and self._is_doubtful(kind) and (check := next(self._iter_checks(kind), None)):
                task, worker = check
                del kind.tasks[task]
                self._checked = kind
                self._check = (task, now)
                return task, self._count_check(kind, worker)
        return None
