"""The rule against workers whose pages a filter or a fault replaces.

The only evidence is another worker's fetch of the same URL. A filter reaches only the workers behind it, so a kind of
page that every worker has had is the site's. Other pages are held if they may be notices, and the workers that have not
had their kind check them. A failure is not final, so it is recorded first and checked later. Once a kind is refuted,
its URLs go to other workers.

A transaction may be repeated, so recording a report twice must do no harm.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Set
from itertools import combinations, islice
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
MAX_SAMPLES: Final = 20
#: The limits on holding the pages of one kind, and on remembering the tasks of one.
MAX_HELD: Final = 1_000
MAX_HELD_S: Final = 300.0
MAX_TASKS: Final = 10_000


class Comparison:
    """The evidence of one job. Tasks and workers are numbers.

    Attributes:
        workers: a sample of the workers that can fetch the job's pages.
        trusted: those of them that the operator trusts.
        held: the kinds that have held tasks.
        failures: the kinds of failures, by reason.
    """

    def __init__(self) -> None:
        self.workers: Set[int] = frozenset()
        self.trusted: Set[int] = frozenset()
        self.held: dict[Kind, None] = {}
        self.failures: defaultdict[str, Kind] = defaultdict(lambda: Kind(Look()))
        #: By task, two versions of its page that nothing has decided between.
        self._disputes: dict[int, tuple[Fetch, Fetch]] = {}
        self._kinds: LRUCache[tuple[int, str, bool], Kind] = LRUCache(256)
        self._recent: LRUCache[Kind, None] = LRUCache(8)
        self._recorded: LRUCache[tuple[int, int, float], None] = LRUCache(2 * MAX_HELD)
        self._released: LRUCache[int, None] = LRUCache(2 * MAX_HELD)
        self._filtered: set[int] = set()
        self._to_repair: dict[int, Kind] = {}
        self._fetches: Counter[int] = Counter()
        self._pages: Counter[int] = Counter()
        self._total = 0
        self._checks = 0
        #: The kind whose check is under way, and the task and time of that check.
        self._checked: Kind | None = None
        self._check = (0, 0.0)
        self._usual_pages = 0
        #: A shorter page is checked whatever the budget. Each one that is confirmed at least halves this limit.
        self._short_words: float = SHORT_WORDS

    def record(self, task: int, worker: int, outcome: Look | str, *, at: float) -> Fetch:
        """Record a page, or the reason of a failure. The task is no longer held."""
        if isinstance(outcome, str):
            fetch = Fetch(worker, at, self.failures[outcome], Look(), outcome)
        else:
            fetch = Fetch(worker, at, self._find_kind(outcome), outcome, "")
        kind = fetch.kind
        kind.tasks.pop(task, None)
        if task == self._check[0]:
            self._checked = None
        if len(kind.samples) < MAX_SAMPLES:
            kind.samples[task] = fetch.look
        if (task, worker, at) not in self._recorded:
            self._recorded[task, worker, at] = None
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
        return self.trusted or self.workers - self._filtered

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
        present = [fetch for fetch in fetches if reporter in (None, fetch.worker) or fetch.worker in self.workers]
        # The first of the best pages earns the reward. Among failures, the latest stands.
        best = max(present, key=lambda fetch: (fetch.rank, bool(fetch.reason) and fetch.worker == reporter))
        if doubtful is not None:
            doubtful.tasks[task] = fetches
            self.held[doubtful] = None
            return best.worker, True
        return self._choose_repairer(best, fetches) or best.worker, False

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
        for other in fetches:  # if a worker that usually gets pages has failed, this may be a notice for a dead link
            if other.rank == FAILURE and self.measure_rate(other.kind, other.worker) < 0.5:
                self._disputes.setdefault(task, (doubtful, other))
        return doubtful.kind

    def _choose_repairer(self, best: Fetch, fetches: list[Fetch]) -> int | None:
        """Choose the worker that should try a task, if its best fetch is of a refuted kind."""
        kind, tried = best.kind, {fetch.worker for fetch in fetches}
        is_confirmed = len(tried) > 1 and not tried.isdisjoint(kind.witnesses - kind.losers)
        is_dead_link = best.reason and is_confirmed and self.workers <= kind.workers
        if is_dead_link or not kind.losers:
            return None
        untried = self.workers - tried - kind.losers
        return min(untried, key=lambda worker: (worker not in kind.witnesses, kind.counts[worker]), default=None)

    def _is_doubtful(self, kind: Kind) -> bool:
        """Return whether a kind of page is worth holding and checking."""
        if kind.losers or kind.is_overdue or kind.look.is_certain or self._is_common(kind):
            return False
        if kind.look.size < self._short_words or self._list_disputes(kind):
            return True
        is_repeated = len(kind.samples) > 2 and VARIETY_MARGIN * kind.variety < 1
        is_unusual = 2 * self._usual_pages > self._total  # such as a portal among a shop's products
        is_only_page = len(kind.workers) <= len(kind.samples) and any(
            self._fetches[w] == n for w, n in kind.counts.items()
        )
        is_short = 2 * kind.look.size < SHORT_WORDS
        is_suspect = is_short or is_repeated or is_unusual or is_only_page or bool(kind.look.redirect)
        return is_suspect and self._can_afford_check(with_reserve=True)

    def _list_disputes(self, kind: Kind) -> list[int]:
        return [task for task, (first, second) in self._disputes.items() if kind in (first.kind, second.kind)]

    def _decide(self, task: int, *, is_final: bool) -> None:
        """Close a dispute if it is void, or if the evidence or a trusted worker speaks for only one side."""
        first, second = self._disputes[task]
        if second.reason:
            is_closed = self._is_common(first.kind) or (is_final and first.kind.variety == 1)
        else:
            is_closed = second.rank != PAGE or (first.rank == PAGE and self._weigh(first, second, is_final=is_final))
        if is_closed or first.rank != PAGE:
            del self._disputes[task]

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
        if not other.reason:
            self._filtered.add(other.worker)
        elif other.worker not in other.kind.losers:
            self._to_repair.update(dict.fromkeys(other.kind.tasks, other.kind))
        other.kind.witnesses.add(page.worker)
        other.kind.losers.add(other.worker)

    def fail(self, task: int, fetches: list[Fetch], failure: Fetch) -> None:
        """Remember a task that has failed, for checks and repairs."""
        tasks = failure.kind.tasks
        tasks[task] = fetches
        if len(tasks) > MAX_TASKS:
            del tasks[next(iter(tasks))]

    def accept(self, task: int, fetches: list[Fetch], page: Fetch) -> tuple[Fetch, Fetch] | None:
        """Record that a page is final. Return the dispute about it, or about its kind, if one is open."""
        kind, is_common = page.kind, self._is_common(page.kind)
        if kind.checks and is_common:
            self._short_words = min(self._short_words, kind.look.size / 2)
        for other in fetches:
            if other.rank != PAGE and page.rank == PAGE and task not in self._disputes:
                self._refute(page, other)
        if len(kind.accepted) < MAX_TASKS:
            kind.accepted.add(task)
        disputed = [task] if task in self._disputes or is_common else self._list_disputes(kind)
        return self._disputes.get(disputed[0]) if disputed else None

    def plan_pages(self, *, now: float, is_idle: bool) -> Iterator[tuple[int, int]]:
        """Yield the held tasks that should move, with their next workers. An idle job has no other work."""
        for task in list(self._disputes):
            self._decide(task, is_final=False)
        check = self._start_check(now=now, is_idle=is_idle)
        if check is not None:
            yield check
        for kind in list(self.held):
            first = next(iter(kind.tasks.values()), None)
            kind.is_overdue |= len(kind.tasks) >= MAX_HELD or (first is not None and now - first[0].at > MAX_HELD_S)
            is_pending = kind is self._checked or self._list_disputes(kind) or any(self._iter_checks(kind))
            if not (is_pending and self._is_doubtful(kind)) or (is_idle and check is None):
                yield from self._release(kind)

    def _release(self, kind: Kind) -> Iterator[tuple[int, int]]:
        for task in self._list_disputes(kind):
            self._decide(task, is_final=True)
        del self.held[kind]
        tasks, kind.tasks = kind.tasks, {}
        for task, fetches in tasks.items():
            if not kind.losers:
                self._released[task] = None
            worker, is_held = self.route(task, fetches)
            if not is_held:
                yield task, worker

    def _iter_checks(self, kind: Kind) -> Iterator[tuple[int, int]]:
        limit = MAX_CHECKS + len(kind.tasks) // 10
        for worker in sorted(self._panel - kind.workers, key=kind.checks.__getitem__):
            for task, fetches in kind.tasks.items() if kind.checks[worker] < limit else ():
                if all(fetch.worker != worker for fetch in fetches):
                    yield task, worker

    def _start_check(self, *, now: float, is_idle: bool) -> tuple[int, int] | None:
        """Check the shortest kind of page, once every worker has had time to get it by itself. One runs at a time."""
        if self._checked is not None and now < self._check[1] + CHECK_TIMEOUT_S:
            return None
        self._checked = None
        for kind in sorted(self.held, key=lambda kind: kind.look.size):
            is_due = is_idle or self._total - kind.since > 2 * len(self.workers)
            if is_due and self._is_doubtful(kind) and (check := next(self._iter_checks(kind), None)):
                task, worker = check
                del kind.tasks[task]
                kind.checks[worker] += 1
                self._checks += 1
                self._checked = kind
                self._check = (task, now)
                return check
        return None

    def plan_failures(self, *, is_idle: bool) -> Iterator[tuple[int, int]]:
        """Yield the failed tasks that another worker should try: those of refuted kinds, and then a check."""
        for _ in range(min(len(self._to_repair), MAX_HELD)):
            task, kind = self._to_repair.popitem()
            fetches = kind.tasks.get(task, [])
            failure = next((fetch for fetch in fetches if fetch.kind is kind), None)
            if failure is not None and (worker := self._choose_repairer(failure, fetches)) is not None:
                del kind.tasks[task]
                yield task, worker
        checks = [check for kind in self.failures.values() for check in self._iter_failure_checks(kind, is_idle)]
        if checks:
            _, task, worker, kind = max(checks, key=lambda check: check[:3])
            del kind.tasks[task]
            kind.checks[worker] += 1
            self._checks += 1
            yield task, worker

    def _iter_failure_checks(self, kind: Kind, is_idle: bool) -> Iterator[tuple[float, int, int, Kind]]:
        """Yield possible checks, each with how many times more often the workers that have tried the task fail.

        If one worker gets 404 for half of its URLs and another for a tenth, the second should fetch one of the first's.
        A failure that some workers never have is checked a few times even beyond the budget.
        """
        checkers = {worker for worker in self.workers if self._pages[worker] or (is_idle and not self._fetches[worker])}
        is_exclusive = not checkers <= kind.workers and kind.checks.total() < min(len(kind.tasks) // 4, len(checkers))
        if kind.losers or not (is_exclusive or self._can_afford_check(with_reserve=is_idle)):
            return
        for task in islice(reversed(kind.tasks), 100):
            tried = {fetch.worker for fetch in kind.tasks[task]}
            rate = min(self.measure_rate(kind, worker) for worker in tried)
            yield from ((rate / self.measure_rate(kind, worker), task, worker, kind) for worker in checkers - tried)
