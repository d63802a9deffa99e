"""Second opinions on pages and failures that a worker may have caused. ``ledger.policy.blame`` has the evidence.

A completed task is final: its rows are streamed and its reward is paid at once. An unusual page is therefore judged
before it is accepted. Its worker keeps it while other pages may still explain it, and otherwise the task moves to
another worker. A failure is not final, so it can be recorded first and retried once it is refuted.

Each outcome is stored with its task, where the next one is compared with it. Every request still needs a grant, so the
site's rate does not rise.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from functools import cached_property
from itertools import islice
from typing import Any, Final

import orjson
from msgspec.structs import replace

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import UNFOLLOWED, DoneItem, FailedItem
from rendezvous.ledger.models.rows import Loss, TaskRow, WorkerRow
from rendezvous.ledger.policy.blame import MAX_ENTRIES, Case, JobEvidence, Layout, SiteEvidence, compute_quarantine_s
from rendezvous.ledger.policy.quarantine import start_quarantine
from rendezvous.ledger.policy.retry import MAX_HANDOVERS, PASSED_OVER_S
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.request_options import request_of
from rendezvous.ledger.state.rules import QUARANTINE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import HAS_NO_PAGE, release_task, restore_rank
from rendezvous.ledger.tasks.other_workers import iter_other_workers
from rendezvous.ledger.tasks.quarantine import POLICY
from rendezvous.ledger.tasks.replay import replay_task
from swarm.content.manifest import Look, is_look_key
from swarm.model import (
    CRAWL_KIND,
    NETWORK_REASONS,
    PURPOSE_KINDS,
    Actor,
    Reason,
    Refusal,
    RefusalCode,
    Status,
    Transition,
    is_retryable,
)
from swarm.stored_text import describe_excluded_worker, describe_unverified_pages
from swarm.wire.workers import SITE_FAILS, Stall, to_line

#: An unusual page waits this long for a sibling, which allows for three turns at the default rate.
SIBLING_WAIT_S: Final = 3.5
#: It waits this long for the second opinion on an equal page, and never until the last seconds of its lease.
OPINION_WAIT_S: Final = 10.0
LEASE_MARGIN_S: Final = 3.0
#: Workers with the same fault can agree, but rarely this many in a row.
MAX_OPINIONS: Final = 3
#: With this many other workers, a retry rarely returns to the same one, and is kept from it only after it has. Each set
#: of avoided workers needs a queue that every claim reads, so a list of dead hosts would otherwise slow the root down.
LARGE_SWARM: Final = 8
#: The number of sites that a worker's owner is told about.
MAX_LISTED_SITES: Final = 3

#: These failures happen before a request is sent. A connection can also break or time out after that.
_UNSENT_REASONS: Final = frozenset({Reason.DNS, Reason.TLS})
#: These failures are not the site's response, so even a plugin's task can be repeated.
_UNREACHED_REASONS: Final = NETWORK_REASONS | {Reason.TLS}
#: These are the wishes of the site, the requester or the worker's owner, which no other worker may overrule.
_BINDING_REASONS: Final = frozenset(
    {Reason.BLOCKED, Reason.ROBOTS, Reason.OPTED_OUT, Reason.BAD_SPEC, Reason.ADDRESS_REFUSED, Reason.WORKER_DECLINED}
)
_OWNER_HINT: Final = "check this machine for a web filter, a sign-in portal, a proxy or a low limit, and read its log"

_BODY: Final = Sql("SELECT body FROM task_bodies WHERE seq = :seq")
_OPEN_TASKS: Final = Sql("""
    SELECT (SELECT coalesce(sum(ready_count), 0) FROM lanes WHERE host = :host),
        (SELECT count(*) FROM tasks JOIN lanes ON lanes.n = tasks.lane WHERE status = 'active' AND lanes.host = :host)
""")
#: Selects a crawl whose other tasks, if any, have all failed.
_HAS_ONE_PAGE: Final = Sql("""
    SELECT 1 FROM crawls WHERE job = :job AND NOT EXISTS (
        SELECT 1 FROM tasks WHERE tasks.job = crawls.job AND seq <> :seq AND status <> 'failed')
""")


def review_page(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem, *, name: str) -> DoneItem | Refusal:
    """Return a result if it may be accepted, possibly with a note for the requester."""
    site = _get_site(tx, row)
    look = item.look
    if look is None:
        is_evidence = not site.job.has_looks
    else:
        is_evidence = True
        is_regular = site.add_look(worker.n, look, fence=row.fence, now=tx.now)
        if item.same_as == UNFOLLOWED or not (is_regular or item.agreed or item.alone):
            return _Review(tx, site, worker.n, row, name).judge_page(item, look)
    site.held.pop(row.fence, None)
    if is_evidence:
        site.add_page(worker.n, granted_at=row.granted_at or tx.now, now=tx.now)
    if row.lost is None and not site.postponed:
        return item
    review = _Review(tx, site, worker.n, row, name)
    item = review.overrule(item)
    review.reopen_postponed()
    return item


def review_failure(tx: Transaction, worker: WorkerRow, row: TaskRow, item: FailedItem, *, name: str) -> bool:
    """Record a failure. Return True if the page has moved to another worker."""
    if item.retry_after_s is not None or (item.reason in _BINDING_REASONS and not _is_ban(item)):
        return False
    if row.requirements.kind not in PURPOSE_KINDS and item.reason not in _UNREACHED_REASONS:
        return False
    may_repeat = _may_repeat(tx, row, item.reason)
    if not may_repeat and item.reason not in _UNREACHED_REASONS:
        return False
    return _Review(tx, _get_site(tx, row), worker.n, row, name).judge_failure(item, may_repeat=may_repeat)


def _is_ban(item: FailedItem) -> bool:
    """Return whether a block is a plain HTTP 403, which keeps the retry flag of ``forbidden``. A challenge has none."""
    return item.reason == Reason.BLOCKED and item.retryable is False


def _may_repeat(tx: Transaction, row: TaskRow, reason: str) -> bool:
    """Return False if the site may have acted on a failed request."""
    if reason in _UNSENT_REASONS:
        return True
    request = request_of(tx, row.job, _read_spec(tx, row))
    return request is None or request.method == "GET"


def _read_spec(tx: Transaction, row: TaskRow) -> dict[str, Any]:
    ((body,),) = tx.db.rows(_BODY, seq=row.seq)
    spec: dict[str, Any] = orjson.loads(body).get("spec", {})
    return spec


def awaits_opinion(tx: Transaction, row: TaskRow, look: Look) -> bool:
    """Return whether a start page redirects to another site, and another worker should confirm that."""
    if not look.is_redirect or row.worker is None:
        return False
    site = _get_site(tx, row)
    review = _Review(tx, site, row.worker, row, "")
    if any(opinion.outcome == look.outcome for opinion in review.opinions):
        return False
    return len(review.opinions) < MAX_OPINIONS and bool(
        review.untried and (review.opinions or site.job.can_afford_doubt)
    )


def list_own_exclusions(tx: Transaction, worker: int) -> tuple[Stall, ...]:
    """Describe the sites that a worker is blamed on, to its owner."""
    blamed = (
        Stall(
            code=SITE_FAILS,
            message=to_line(f"this worker gets no pages of {tx.hosts.host(host).host}: {record.quarantined_why}"),
            hint=_OWNER_HINT,
        )
        for host, record in tx.rule_cache.records(worker).items()
        if record.quarantined_by == POLICY and record.is_quarantined(tx.now)
    )
    return tuple(islice(blamed, MAX_LISTED_SITES))


def _get_site(tx: Transaction, row: TaskRow) -> SiteEvidence:
    job = tx.fleet.job_evidence.get(row.job)
    if job is None:
        job = tx.fleet.job_evidence[row.job] = JobEvidence()
    site = tx.fleet.site_evidence.get((row.job, row.host))
    if site is None:
        site = tx.fleet.site_evidence[row.job, row.host] = SiteEvidence(job)
    return site


class _Review:
    """The judgement of one report."""

    def __init__(self, tx: Transaction, site: SiteEvidence, worker: int, row: TaskRow, name: str) -> None:
        self._tx = tx
        self._site = site
        self._job = site.job
        self._worker = worker
        self._row = row
        self._name = name
        self._is_served = worker in site.served
        self._tried = {opinion.worker for opinion in row.failures()}
        #: The other workers' outcomes for this task.
        self.opinions = [opinion for opinion in row.failures() if opinion.worker != worker]

    @cached_property
    def _others(self) -> set[int]:
        """The other workers that could fetch the page."""
        row = self._row
        if not _is_movable(row) or row.status is not Status.ACTIVE:
            return set()
        return _sample_available(self._tx, row, self._worker)

    @property
    def untried(self) -> set[int]:
        """Those of them that have not fetched it yet."""
        return self._others - self._tried if len(self._tried) < MAX_HANDOVERS else set()

    def judge_failure(self, item: FailedItem, *, may_repeat: bool) -> bool:
        """See ``review_failure``."""
        site, row = self._site, self._row
        outcome = Reason.FORBIDDEN if _is_ban(item) else item.reason
        is_transient = is_retryable(outcome, item.retryable)
        case = site.open_case(self._worker, outcome, name=self._name, is_transient=is_transient)
        self._add_outcome(case)
        site.add_failure(case)
        was_sample = self._close_samples()
        is_confirmed = self._is_served and self._confirm(case)
        if not self._others:
            return False
        may_move = may_repeat and not is_confirmed and self._worker not in self._tried
        if may_move and (self._retry_ban() if _is_ban(item) else self._needs_opinion(case, was_sample=was_sample)):
            self._move(case, reason=item.reason, detail=f"{item.detail} (worker {self._name})".lstrip())
            return True
        site.postpone(case)
        row.add_loss(Loss(self._worker, self._tx.now, is_failure=True, outcome=case.outcome))
        if is_transient and (self._worker in self._tried or len(self._others) < LARGE_SWARM):
            _pass_over(self._tx, row, self._worker, self._others)
        return False

    def _retry_ban(self) -> bool:
        """Use the attempt that would follow a ban's cool-off now, if the site serves another worker."""
        row = self._row
        if not (self._site.served and self.untried) or row.attempts + 1 >= row.max_attempts:
            return False
        row.attempts += 1
        return True

    def _needs_opinion(self, case: Case, *, was_sample: bool) -> bool:
        site = self._site
        if not self._is_served and any(is_look_key(opinion.outcome) for opinion in self.opinions):
            return True  # the page that the other worker got may be right
        if not self.untried:
            return False
        if site.served:
            is_credible = self._is_served or (case.outcome in site.confirmed and case.run == 1)
            is_unsettled = was_sample and not is_credible and len(self.opinions) < MAX_OPINIONS
            return is_unsettled or site.is_doubtful(case, now=self._tx.now)
        return self._is_too_final(case)

    def _is_too_final(self, case: Case) -> bool:
        """Return whether a failure needs a second opinion, although there is nothing to compare it with."""
        row, reason = self._row, case.outcome
        if case.is_transient:
            is_last = row.attempts + 1 >= row.max_attempts
            return is_last and not self._site.pages and reason in NETWORK_REASONS and len(self._others) < LARGE_SWARM
        if self.opinions:
            return False
        # A worker's clock can break TLS, and a crawl ends with its first page.
        return reason == Reason.TLS or (not self._job.doubts and bool(self._tx.db.rows(HAS_NO_PAGE, job=row.job)))

    def judge_page(self, item: DoneItem, look: Look) -> DoneItem | Refusal:
        """Accept, hold or move an unusual page."""
        site, fence = self._site, self._row.fence
        layout = site.layouts.get(look.outcome) or Layout(look, fence, self._tx.now)
        case = site.open_case(self._worker, look.outcome, name=self._name)
        case.look_key = case.look_key or look.key
        if fence not in site.held:
            self._add_outcome(case)
        is_refuted = layout.is_refuted or look.key in self._job.refuted
        if item.same_as == UNFOLLOWED and self._row.status is Status.ACTIVE:
            outcome: DoneItem | Refusal = self._move_page(case)
        elif not is_refuted and site.is_unrivalled(layout, self._worker, self._others):
            outcome = self._accept_unrivalled(item, layout, case)
        elif self.opinions or is_refuted:
            accepted = self._compare_page(item, layout, case, is_refuted=is_refuted)
            outcome = accepted or self._dispute_page(item, layout, case, is_refuted=is_refuted)
        elif self._is_borne_out(look):
            outcome = self._accept_unverified(item, case)
        else:
            outcome = self._doubt_page(item, layout, case)
        if isinstance(outcome, Refusal) and outcome.code is RefusalCode.RESULT_HELD:
            site.held.setdefault(fence, self._tx.now)
        else:
            site.held.pop(fence, None)
        return outcome

    def _accept_unrivalled(self, item: DoneItem, layout: Layout, case: Case) -> DoneItem | Refusal:
        """Accept a page that no other worker can confirm. Workers without an outcome get some time to have one."""
        site, now = self._site, self._tx.now
        is_early = now - layout.since < SIBLING_WAIT_S and not self._others <= site.latest.keys()
        if is_early and (refusal := self._hold(case, is_repeat=False)):
            return refusal
        site.add_page(self._worker, granted_at=self._row.granted_at or now, now=now)
        self._is_served = True
        return self._accept_unverified(item, case)

    def _is_borne_out(self, look: Look) -> bool:
        """Return whether this is a crawl's start page, and its links have led to pages of another kind."""
        layouts = self._site.layouts
        if not look.has_links or look.is_redirect or next(iter(layouts)) != look.outcome:
            return False
        if layouts[look.outcome].fence != self._row.fence or _read_spec(self._tx, self._row).get("depth"):
            return False
        return self._site.has_other_layouts

    def _compare_page(self, item: DoneItem, layout: Layout, case: Case, *, is_refuted: bool) -> DoneItem | None:
        """Accept a page that agrees with an earlier fetch, or whose worker has the better record."""
        job = self._job
        is_served = self._worker in self._site.served
        agreeing = sum(opinion.outcome == case.outcome for opinion in self.opinions)
        is_last_word = not (self._site.served and self.untried) or agreeing + 1 >= MAX_OPINIONS
        if (is_served or (is_last_word and not is_refuted)) and self._confirm(case):
            job.refuted.discard(case.look_key)
            layout.is_refuted = False
            job.proven.add(self._worker)
            return self.overrule(item, unless=case.outcome)
        if is_served and not is_refuted and all(self._outweighs(opinion, layout) for opinion in self.opinions):
            return self.overrule(item)
        return None

    def _outweighs(self, opinion: Loss, layout: Layout) -> bool:
        """Return whether a served worker's page settles a task without a third worker."""
        if opinion.worker in self._job.proven:
            return False
        rival = self._site.layouts.get(opinion.outcome)
        return rival is None or not rival.is_varied or rival.is_refuted or rival.rank < layout.rank

    def _dispute_page(self, item: DoneItem, layout: Layout, case: Case, *, is_refuted: bool) -> DoneItem | Refusal:
        """Judge a page that the earlier fetches do not support."""
        is_disputed = is_refuted or any(is_look_key(opinion.outcome) for opinion in self.opinions)
        if not is_refuted and self._others and (refusal := self._hold(case, is_repeat=layout.is_constant)):
            return refusal
        if self.untried:
            if not is_disputed:
                return self._doubt_page(item, layout, case)
            if is_refuted or len(self.opinions) < MAX_OPINIONS:
                return self._move_page(case)
        elif self._worker not in self._tried and self._has_better_worker(is_refuted=is_refuted):
            return self._move_page(case)
        if is_disputed:
            return replace(item, note=describe_unverified_pages(self._name, 1))
        return self._accept_unverified(item, case)

    def _has_better_worker(self, *, is_refuted: bool) -> bool:
        proven = self._job.proven
        return (is_refuted or self._worker not in proven) and not proven.isdisjoint(self._others)

    def _doubt_page(self, item: DoneItem, layout: Layout, case: Case) -> DoneItem | Refusal:
        """Judge the first version of a page."""
        site = self._site
        if not self.untried:
            return self._accept_unverified(item, case)
        if self._others <= site.list_workers(case.outcome) and len(self._others) < LARGE_SWARM:
            site.confirmed.add(case.outcome)
        if case.outcome in site.confirmed:
            is_doubtful = site.is_doubtful(case, now=self._tx.now)
        elif self._is_dead_end(layout.look):
            return self._hold(case, is_repeat=False) or self._move_page(case)
        elif site.may_doubt_page(case):
            is_repeat = site.is_repeat(case)
            if refusal := self._hold(case, is_repeat=is_repeat and not layout.is_varied):
                return refusal
            has_siblings = site.has_other_layouts or bool(site.held.keys() - {self._row.fence})
            is_doubtful = is_repeat or has_siblings or layout.look.is_redirect or layout.look.lacks_fields
        else:
            is_doubtful = False
        return self._move_page(case) if is_doubtful else self._accept_unverified(item, case)

    def _is_dead_end(self, look: Look) -> bool:
        """Return whether this is a crawl's start page, and it has no links or none that leads to a page."""
        tx, row = self._tx, self._row
        if self._site.has_other_layouts:
            return False
        if row.requirements.kind == CRAWL_KIND and not look.has_links and not _read_spec(tx, row).get("depth"):
            return True
        tx.write()
        return bool(tx.db.rows(_HAS_ONE_PAGE, job=row.job, seq=row.seq))

    def _accept_unverified(self, item: DoneItem, case: Case) -> DoneItem:
        key = (self._worker, case.look_key)
        self._job.unverified[key] = self._job.unverified.get(key, 0) + 1
        if self._is_served:
            item = self.overrule(item)
        self._close_samples()
        self.reopen_postponed()
        return item

    def _hold(self, case: Case, *, is_repeat: bool) -> Refusal | None:
        """Ask the worker to report its page again, unless no more evidence is to be expected."""
        tx, site, row = self._tx, self._site, self._row
        waited_s = tx.now - site.held.get(row.fence, tx.now)
        has_crawl_delay = tx.hosts.host(row.host).bucket.unfinished is not None  # the page would hold up its siblings
        if has_crawl_delay or (row.lease_until or 0.0) < tx.now + LEASE_MARGIN_S:
            return None
        if site.awaits_opinion(case.outcome, other_than=row.seq, now=tx.now):
            limit_s = OPINION_WAIT_S
        elif is_repeat and site.served:
            return None
        else:
            tx.write()
            ((ready, active),) = tx.db.rows(_OPEN_TASKS, host=row.host)
            limit_s = SIBLING_WAIT_S if ready or active > len(site.held.keys() | {row.fence}) else 0.0
        if waited_s >= limit_s:
            return None
        message = "the page waits to be compared with other workers' pages; report it again"
        return Refusal(RefusalCode.RESULT_HELD, message, min(max(waited_s / 2, 0.05), 1.0))

    def overrule(self, item: DoneItem, *, unless: str = "") -> DoneItem:
        """Refute the task's earlier outcomes in favour of this result."""
        notes: list[str] = []
        for opinion in self.opinions:
            case = self._site.find_case(opinion.worker, opinion.outcome)
            if case is not None and case.outcome != unless and self._row.seq in case.tasks:
                notes += self._refute(case)
        self._close_samples()
        return replace(item, note="; ".join(notes)) if notes else item

    def _refute(self, case: Case) -> Iterator[str]:
        """Move a case's other pages, and blame its worker if that is due. Yield the notes for the requester."""
        site, job = self._site, self._job
        site.refute(case, self._row.seq)
        layout = site.layouts.get(case.outcome)
        if layout is None:
            self._retry(case, case.tasks)
        elif layout.is_regular:  # other workers have got it since, so the site varies
            return
        elif case.outcome not in site.confirmed or case.refutations > 1:
            layout.is_refuted = True
            if len(job.refuted) < MAX_ENTRIES and not layout.is_varied:
                job.refuted.add(case.look_key)
            site.served.discard(case.worker)
            if accepted := job.unverified.pop((case.worker, case.look_key), 0):
                yield describe_unverified_pages(case.name, accepted)
        if site.is_to_blame(case) and (why := _quarantine(self._tx, case, self._row)):
            yield describe_excluded_worker(case.name, why)

    def reopen_postponed(self) -> None:
        """Get second opinions on the failures that did not stand out until now."""
        site = self._site
        cases = site.postponed
        site.postponed = []
        for case in cases:
            tasks = case.tasks - {self._row.seq}
            if not tasks or not case.run:
                continue
            if site.is_doubtful(case, now=self._tx.now):
                if self._retry(case, [max(tasks)]):
                    site.request_opinion(case, max(tasks), now=self._tx.now)
            else:
                site.postpone(case)

    def _retry(self, case: Case, tasks: Iterable[int]) -> bool:
        """Give a case's failed tasks to other workers at once. Return whether there were any."""
        tx = self._tx
        has_moved = False
        for row in tx.tasks(sorted(tasks)):
            reason = Reason.FORBIDDEN if row.reason == Reason.BLOCKED else row.reason
            if (row.worker, reason) != (case.worker, case.outcome):
                continue
            if _is_movable(row) and _may_repeat(tx, row, case.outcome) and _reopen(tx, row):
                row.add_loss(Loss(case.worker, tx.now, is_failure=True, outcome=case.outcome))
                restore_rank(tx, row)
                _pass_over(tx, row, case.worker)
                has_moved = True
        return has_moved

    def _add_outcome(self, case: Case) -> None:
        row, now = self._row, self._tx.now
        self._site.add_outcome(case, row.seq, granted_at=row.granted_at or now, now=now)

    def _confirm(self, case: Case) -> bool:
        """Confirm the earlier outcomes that equal this one. Return whether there are any."""
        workers = [opinion.worker for opinion in self.opinions if opinion.outcome == case.outcome]
        if not workers:
            return False
        self._close_samples()
        for worker in (*workers, self._worker):
            if (agreeing := self._site.find_case(worker, case.outcome)) is not None:
                self._site.confirm(agreeing, self._row.seq)
        return True

    def _close_samples(self) -> bool:
        """Record that this report is the second opinion that a case was waiting for. Return whether there is one."""
        cases = (self._site.find_case(opinion.worker, opinion.outcome) for opinion in self.opinions)
        waiting = [case for case in cases if case is not None and case.sample == self._row.seq]
        for case in waiting:
            case.sample = None
        return bool(waiting)

    def _move_page(self, case: Case) -> Refusal:
        self._move(case, detail=f"another worker checks the unusual page that worker {self._name} got")
        return Refusal(RefusalCode.RESULT_DOUBTED, "the page is unlike the site's others, so another worker fetches it")

    def _move(self, case: Case, *, detail: str, reason: str | None = None) -> None:
        tx, row = self._tx, self._row
        self._site.request_opinion(case, row.seq, now=tx.now)
        row.add_loss(Loss(self._worker, tx.now, is_failure=True, outcome=case.outcome))
        _pass_over(tx, row, self._worker, self._others)
        if row.attempts:
            restore_rank(tx, row)
        release_task(tx, row, Actor.ASSIGNEE, reason=reason, detail=detail)


def _reopen(tx: Transaction, row: TaskRow) -> bool:
    """Make a task that has failed pending, if possible. The transition is not written yet, so it may still change."""
    if row.status is Status.WAITING:
        row.wake_at = None
        tx.transition(row, Transition.WAKE, Status.PENDING, Actor.LEDGER)
        return True
    return row.status is Status.FAILED and replay_task(tx, row, Actor.LEDGER) is None


def _is_movable(row: TaskRow) -> bool:
    """Return False if a task must not be repeated, is bound to its worker, or was paid before a restore."""
    return row.max_attempts > 1 and not (row.requirements.has_context or row.requirements.prepaid)


def _pass_over(tx: Transaction, row: TaskRow, worker: int, others: Set[int] = frozenset()) -> None:
    passed_over = row.requirements.passed_over
    if others <= passed_over:  # all of them have tried it too, so they take turns
        passed_over -= others
    row.passed_until = tx.now + PASSED_OVER_S
    tx.hosts.place(row, passed_over=passed_over | {worker})


def _sample_available(tx: Transaction, row: TaskRow, worker: int) -> set[int]:
    """Return enough of the other workers that could run a page for the rules to decide as they would with all of them.

    Listing all of them would hold up the ledger's writer in a large swarm.
    """
    tried = {opinion.worker for opinion in row.failures()}
    barred = (row.requirements.passed_over - tried) | row.requirements.declined_by | {worker}
    size = LARGE_SWARM + len(tried | row.requirements.passed_over)
    return {
        other.n
        for other in tx.workers([*islice(iter_other_workers(tx, row.requirements, row.host, tried=barred), size)])
    }


def _quarantine(tx: Transaction, case: Case, row: TaskRow) -> str | None:
    """Exclude a case's worker from the site, and return the reason. Return None if it is excluded already."""
    record = tx.rule_cache.record(case.worker, row.host)
    if record.is_quarantined(tx.now):
        return None
    outcome = "the same page" if is_look_key(case.outcome) else f"the error {case.outcome}"
    finding = f"got {outcome} for URLs that other workers could fetch"
    why = to_line(f"{case.name} {finding}")
    record = start_quarantine(record, for_s=compute_quarantine_s(record.quarantines), by=POLICY, why=why, now=tx.now)
    tx.rule_cache.save_record(case.worker, row.host, record)
    tx.next(QUARANTINE)
    ref = tx.worker_by_number(case.worker).ref
    log_action(
        tx, who=POLICY, action="quarantined", subject=f"{ref.address}:{ref.instance} on {row.host_name}", why=why
    )
    return f"it {finding}"
