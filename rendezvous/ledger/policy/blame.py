"""The evidence for whether an outcome belongs to the site or to the worker.

A filter's page can imitate any feature of a site's pages, but it reaches only the workers behind that filter. A layout
is therefore *regular* once two workers have got it, with different contents. Any other page, and any failure, is
*unusual*, and belongs to the *case* of its worker and outcome.

If chance does not explain a case, another worker fetches one of its pages. A different result *refutes* the outcome.
The case's other pages then move too, and a worker that keeps getting the outcome is blamed.

Workers and tasks are identified by number, and times are ledger times.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Set
from itertools import chain
from typing import Any, Final

import attrs
from cachetools import LRUCache

from rendezvous.ledger.policy.quarantine import MAX_QUARANTINE_S
from swarm.content.manifest import Look
from swarm.system.net.backoff import backoff_delay

#: A job may spend one request, and this share of its others, on doubts that turn out to be unfounded.
DOUBT_SHARE: Final = 0.02
#: A run of equal outcomes is doubted below this probability, doubted at any cost below the next, and then blamed.
UNLIKELY: Final = 0.02
IMPLAUSIBLE: Final = 0.001
CONCLUSIVE: Final = 0.0001
#: The shortest run that is blamed. It is longer for a worker that has had pages, which may be blocked only in part.
MIN_RUN: Final = 3
MIN_RUN_IF_PROVEN: Final = 5
#: One refuted outcome may be a page that has changed.
MIN_REFUTATIONS: Final = 2
#: A second opinion that has not arrived after this long may have gone to another root.
OPINION_TIMEOUT_S: Final = 30.0
#: Shorter than the quarantine after a block, because another try does not burden the site.
FIRST_QUARANTINE_S: Final = 300.0
#: The limit on each collection of evidence.
MAX_ENTRIES: Final = 1_000
MAX_CASES: Final = 32


@attrs.define(eq=False)
class Layout:
    """The pages of one layout on one site."""

    #: The look of the first page, the fence of its grant, and the time of its report.
    look: Look
    fence: int
    since: float
    workers: set[int] = attrs.field(factory=set)
    has_several_pages: bool = False
    is_varied: bool = False
    is_regular: bool = False
    #: Another worker has got a different layout for one of its URLs.
    is_refuted: bool = False

    @property
    def is_constant(self) -> bool:
        return self.has_several_pages and not self.is_varied

    @property
    def rank(self) -> tuple[bool, ...]:
        """The order in which layouts are believed if workers disagree."""
        return self.is_regular, not self.look.is_redirect, not self.look.lacks_fields, not self.is_constant


@attrs.define(eq=False)
class Case:
    """One worker's unusual outcomes of one kind on one site.

    Args:
        worker: the worker.
        outcome: a failure's reason, or ``Look.outcome``.
        name: the worker's name.
        is_transient: the outcome comes and goes on many sites, so it is forgotten once the worker gets a page.
    """

    worker: int
    outcome: str
    name: str
    is_transient: bool
    #: The tasks that no other worker has confirmed or refuted.
    tasks: set[int] = attrs.field(factory=set)
    #: The number of outcomes in all, and before the worker's latest regular page.
    total: int = 0
    earlier: int = 0
    #: The number of outcomes since that page. Those of concurrent requests, or during an outage, count as one.
    run: int = 0
    extended_at: float = -math.inf
    refutations: int = 0
    #: The key of the first page's look, which identifies a notice on other sites too.
    look_key: str = ""
    #: The task that is waiting for a second opinion, and since when.
    sample: int | None = None
    sampled_at: float = -math.inf

    def awaits_opinion(self, now: float) -> bool:
        return self.sample is not None and now - self.sampled_at < OPINION_TIMEOUT_S


@attrs.define(eq=False)
class JobEvidence:
    """The evidence that holds across the sites of a job, because a list of URLs may have one page on each."""

    outcomes: int = 0
    #: The number of second opinions that have refuted nothing so far.
    doubts: int = 0
    #: The workers that have had a regular or a confirmed page.
    proven: set[int] = attrs.field(factory=set)
    #: Some result has had a look, so those without one are no longer evidence.
    has_looks: bool = False
    #: The looks of refuted pages.
    refuted: set[str] = attrs.field(factory=set)
    #: The number of unusual pages that were accepted without a second opinion, by worker and look.
    unverified: LRUCache[tuple[int, str], int] = attrs.field(factory=lambda: LRUCache(MAX_ENTRIES))

    @property
    def can_afford_doubt(self) -> bool:
        return self.doubts <= DOUBT_SHARE * self.outcomes - 1 or not self.doubts


@attrs.define(eq=False)
class SiteEvidence:
    """The outcomes of one job on one site."""

    job: JobEvidence
    pages: int = 0
    #: The times at which the first regular page was requested, and the latest one reported.
    up_since: float = math.inf
    last_page_at: float = -math.inf
    #: The workers that have had a regular page since their last failure, refuted page or run of equal pages.
    served: set[int] = attrs.field(factory=set)
    #: The outcomes that two workers have had for the same URL.
    confirmed: set[str] = attrs.field(factory=set)
    #: The time since which each result has been waiting for evidence, by fence.
    held: dict[int, float] = attrs.field(factory=dict)
    #: The cases whose failures may still get a second opinion, once more pages make them stand out.
    postponed: list[Case] = attrs.field(factory=list)
    #: By outcome.
    layouts: dict[str, Layout] = attrs.field(factory=dict)
    #: The layout of each worker's latest page, or None if the worker keeps failing.
    latest: dict[int, Layout | None] = attrs.field(factory=dict)
    _cases: dict[int, dict[str, Case]] = attrs.field(factory=dict)
    _agreements: Counter[str] = attrs.field(factory=Counter)

    @property
    def has_other_layouts(self) -> bool:
        """Whether the site has had a regular page or a second layout, to compare an unusual page with."""
        return self.pages > 0 or len(self.layouts) > 1

    def add_look(self, worker: int, look: Look, *, fence: int, now: float) -> bool:
        """Record a page's look, and return whether the page is regular."""
        if not self.job.has_looks:
            self.job.has_looks = True
            self.job.proven.clear()
            self.served.clear()
        if not look.content:
            return True
        if look.outcome not in self.layouts:
            _make_room(self.layouts)
            self.layouts[look.outcome] = Layout(look, fence, now)
        layout = self.latest[worker] = self.layouts[look.outcome]
        if look.key in self.job.refuted:
            return False
        if not layout.is_regular:
            layout.workers.add(worker)
            layout.has_several_pages |= fence != layout.fence
            layout.is_varied |= look.content != layout.look.content
            layout.is_regular = layout.is_varied and len(layout.workers) > 1 and self._is_credible(layout, look)
        return layout.is_regular

    def _is_credible(self, layout: Layout, look: Look) -> bool:
        """Return whether the workers that share a layout are unlikely to share a filter."""
        if look.outcome in self.confirmed or not layout.workers.isdisjoint(self.served):
            return True
        if layout.is_refuted or look.is_redirect:
            return False
        return not any(other and other.rank > layout.rank for other in self.latest.values())

    def is_unrivalled(self, layout: Layout, worker: int, others: Set[int]) -> bool:
        """Return whether a layout varies as a site's pages do, and the other workers have had worse outcomes."""
        if not layout.is_varied or layout.is_refuted or (layout.look.is_redirect and others):
            return False
        rivals = (self.latest.get(other) for other in chain(others, self.served) if other != worker)
        return all(rival is None or rival.rank < layout.rank for rival in rivals)

    def add_failure(self, case: Case) -> None:
        """Record that a worker is no longer served. One failure may be a dead link, so it says nothing more."""
        if case.total > 1 and case.worker not in self.served:
            self.latest[case.worker] = None
        self.served.discard(case.worker)

    def postpone(self, case: Case) -> None:
        """Keep a case for another look, unless its failures are retried anyway or are common on the site."""
        is_usual = case.is_transient or case.outcome in self.confirmed or len(self.postponed) >= MAX_CASES
        if not (self.served and is_usual) and case not in self.postponed:
            self.postponed.append(case)

    def add_page(self, worker: int, *, granted_at: float, now: float) -> None:
        """Record a regular page, which ends the worker's runs."""
        self.pages += 1
        self.up_since = min(self.up_since, granted_at)
        self.last_page_at = now
        self.served.add(worker)
        self.job.outcomes += 1
        self.job.proven.add(worker)
        for case in self._cases.get(worker, {}).values():
            case.run = 0
            case.earlier = case.total
            if case.is_transient:
                case.tasks.clear()
                case.refutations = 0

    def open_case(self, worker: int, outcome: str, *, name: str, is_transient: bool = False) -> Case:
        """Return a case, which may be new."""
        cases = self._cases.setdefault(worker, {})
        if outcome not in cases:
            _make_room(cases, limit=MAX_CASES)
            cases[outcome] = Case(worker, outcome, name, is_transient)
        return cases[outcome]

    def find_case(self, worker: int, outcome: str) -> Case | None:
        return self._cases.get(worker, {}).get(outcome)

    def add_outcome(self, case: Case, task: int, *, granted_at: float, now: float) -> None:
        """Record an unusual outcome. It extends the run only if the site has served a page since the last one."""
        self.job.outcomes += 1
        case.total += 1
        if len(case.tasks) < MAX_ENTRIES:
            case.tasks.add(task)
        if not case.run or min(granted_at, self.last_page_at) > case.extended_at:
            case.run += 1
            case.extended_at = now
        if case.run > 1:
            self.served.discard(case.worker)

    def request_opinion(self, case: Case, task: int, *, now: float) -> None:
        """Record that another worker will fetch a task of the case."""
        if not case.refutations:
            self.job.doubts += 1
            case.sample = task
            case.sampled_at = now

    def confirm(self, case: Case, task: int) -> None:
        """Record that another worker has had the same outcome for a task."""
        self.confirmed.add(case.outcome)
        self._agreements[case.outcome] += 1
        case.tasks.discard(task)
        if case.refutations and case.run > 1:  # a broken worker is right about dead links too
            return
        case.refutations = 0
        if case.worker in self.job.proven:
            case.run = 0
            case.earlier = case.total

    def refute(self, case: Case, task: int) -> None:
        """Record that another worker has got the page of one of the case's tasks."""
        case.tasks.discard(task)
        case.refutations += 1
        if case.sample == task:
            self.job.doubts -= 1

    def list_workers(self, outcome: str) -> Set[int]:
        """Return the workers that have had an outcome."""
        return {worker for worker, cases in self._cases.items() if outcome in cases}

    def awaits_opinion(self, outcome: str, *, other_than: int, now: float) -> bool:
        """Return whether another task with an outcome is waiting for a second opinion."""
        cases = (self._cases[worker][outcome] for worker in self.list_workers(outcome))
        return any(case.awaits_opinion(now) and case.sample != other_than for case in cases)

    def is_repeat(self, case: Case) -> bool:
        """Return whether a worker has got a case's page before, on any site of the job."""
        return case.total > 1 or (case.worker, case.look_key) in self.job.unverified

    def may_doubt_page(self, case: Case) -> bool:
        """Return whether a page that nobody has confirmed is worth a request."""
        return self.is_repeat(case) or case.worker not in self.job.proven or self.job.can_afford_doubt

    def serves_others(self, worker: int) -> bool:
        return len(self.served) > (worker in self.served)

    def is_doubtful(self, case: Case, *, now: float) -> bool:
        """Return whether another worker should fetch the latest page of a case."""
        if not self.serves_others(case.worker):
            return False
        if case.refutations:
            return True
        if case.awaits_opinion(now) or not case.run:
            return False
        run = case.run
        if not case.is_transient:  # no outage explains it, so concurrent requests count too
            run = case.total - case.earlier
        min_run = MIN_RUN if case.outcome in self.confirmed else 2
        if run >= min_run and case.worker not in self.job.proven:
            return True
        others = self._count_elsewhere(case)
        chance = (others / (self.pages + others)) ** run
        if run >= MIN_RUN and chance < IMPLAUSIBLE:
            return True
        return chance < UNLIKELY and self.job.can_afford_doubt

    def is_to_blame(self, case: Case) -> bool:
        """Return whether a case's run is too long for a site that fails now and then."""
        layout = self.layouts.get(case.outcome)
        if layout and layout.is_varied and not (layout.look.is_redirect or layout.look.lacks_fields):
            return False  # it may be the site's version for the worker's region
        run = case.run
        is_proven = case.worker in self.job.proven
        if not is_proven and self.up_since <= case.extended_at:  # a short job has only concurrent requests
            run = max(run, case.refutations)
        if case.refutations < MIN_REFUTATIONS or run < (MIN_RUN_IF_PROVEN if is_proven else MIN_RUN):
            return False
        usual = self._count_elsewhere(case) + case.earlier + 1
        is_alone = usual == 1 and not is_proven  # it has had nothing else, and nobody else has had this
        return (usual / (self.pages + usual)) ** run < (UNLIKELY if is_alone and run > MIN_RUN else CONCLUSIVE)

    def _count_elsewhere(self, case: Case) -> int:
        """Count the case's outcome among the other workers, except those that may have the same fault."""
        cases = (self.find_case(worker, case.outcome) for worker in self._cases.keys() & self.job.proven)
        total = sum(
            other.total if other.run < MIN_RUN else other.earlier for other in cases if other and other is not case
        )
        return max(total, self._agreements[case.outcome])


def _make_room(entries: dict[str, Any], *, limit: int = MAX_ENTRIES) -> None:
    if len(entries) >= limit:
        del entries[next(iter(entries))]


def compute_quarantine_s(quarantines: int) -> float:
    """Return the length of a quarantine, given the number of the worker's previous ones on the site."""
    return backoff_delay(FIRST_QUARANTINE_S, MAX_QUARANTINE_S, retries=quarantines)
