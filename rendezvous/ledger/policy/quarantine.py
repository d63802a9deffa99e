"""Cool-off periods and quarantine for a worker that a host has blocked or rate-limited.

Records are kept per (worker, host), so the worker can still serve other sites. A report with ``Retry-After`` is a rate
limit, which all workers obey. Any other report is a strike, which does not slow down other workers unless it is
confirmed. Consecutive strikes on different pages lead to quarantine. Concurrent requests count as one strike.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from rendezvous.ledger.policy.egress import are_different_networks
from rendezvous.ledger.policy.retry import COOL_OFF_S, RETRY_AFTER_CAP_S
from swarm.model import Refusal, RefusalCode
from swarm.system.net.backoff import backoff_delay

#: A worker is quarantined after this many strikes within the window.
MAX_STRIKES: Final = 3
WINDOW_S: Final = 1_800.0
#: The length of a first quarantine. It doubles with each further one, up to a day.
QUARANTINE_S: Final = 1_800.0
MAX_QUARANTINE_S: Final = 86_400.0
#: If this many hosts block a worker at once, the problem is probably the worker.
MAX_BLOCKING_HOSTS: Final = 100
#: Restrictions on tasks requeued from quarantine expire, so that a fleet of new workers is not stuck forever.
REQUEUE_RESTRICTION_S: Final = 3_600.0
#: ``Retry-After: 0`` must not cause a tight loop.
MIN_WAIT_S: Final = 1.0
#: The root cannot verify a report, so an untrusted worker's alone stops the other workers for at most this long.
MAX_UNCONFIRMED_WAIT_S: Final = 300.0
#: An idle worker polls this often. A shorter cool-off holds the host, so that its reopening wakes the worker.
_HEARTBEAT_S: Final = 10.0


@attrs.frozen(kw_only=True)
class HostRecord:
    """A worker's strikes and quarantines on one host. The attribute names match the ``records`` table.

    Args:
        held_until: the end of its cool-off, if any.
        held_why: the reason for the cool-off.
        prefix: the network that it reported from.
        reports: the times of its strikes within the window.
        careful: it was blocked on a task that was requeued from another worker's quarantine.
        quarantined_until: the end of its quarantine, if any.
        quarantined_by: the operator's name, or None for an automatic quarantine.
        quarantined_why: the reason for the quarantine.
        quarantines: the total number of quarantines.
    """

    held_until: float | None = None
    held_why: str | None = None
    prefix: str | None = None
    reports: tuple[float, ...] = ()
    careful: bool = False
    quarantined_until: float | None = None
    quarantined_by: str | None = None
    quarantined_why: str | None = None
    quarantines: int = 0

    def is_held(self, now: float) -> bool:
        """Return whether the worker is cooling off."""
        return self.held_until is not None and self.held_until > now

    def is_quarantined(self, now: float) -> bool:
        return self.quarantined_until is not None and self.quarantined_until > now

    def is_clean(self, now: float) -> bool:
        """Return whether the worker has no recent strikes and is not quarantined."""
        return not self.is_quarantined(now) and not any(now - strike < WINDOW_S for strike in self.reports)


#: The record of a worker that the host has never blocked.
CLEAN: Final = HostRecord()


def effective_record(records: Mapping[int, HostRecord], host: int, *, everywhere: int | None, now: float) -> HostRecord:
    """Return the record that applies to a worker on a host. A swarm-wide quarantine takes precedence.

    Args:
        records: the worker's records by host number.
        host: the host's number.
        everywhere: the number that stands for all hosts, or None if there has never been a swarm-wide quarantine.
        now: the ledger time in seconds.
    """
    overall = CLEAN if everywhere is None else records.get(everywhere, CLEAN)
    return overall if overall.is_quarantined(now) else records.get(host, CLEAN)


def record_block(
    record: HostRecord,
    *,
    why: str,
    retry_after_s: float | None,
    prefix: str | None,
    granted_at: float,
    from_quarantine: bool,
    now: float,
    is_retry: bool = False,
) -> HostRecord:
    """Update a record with a report that the host blocked or rate-limited the worker.

    Args:
        record: the current record.
        why: an explanation for the user.
        retry_after_s: the delay that the site requested. If the rate limiting persists, the worker waits for at least
            as long as it has lasted so far, which doubles the delay each time.
        prefix: the worker's network.
        granted_at: when the task was granted. A request in flight at the previous strike is not another strike.
        from_quarantine: the task came from another worker's quarantine.
        now: the ledger time in seconds.
        is_retry: the task was blocked before, so it is not new evidence about the site.
    """
    strikes = tuple(strike for strike in record.reports if now - strike < WINDOW_S)
    if retry_after_s is None:
        wait_s = COOL_OFF_S
        if not strikes or (granted_at > strikes[-1] and not is_retry):
            strikes = (*strikes, now)
    else:
        if not strikes or not record.is_held(now - COOL_OFF_S):
            strikes = (now,)
        wait_s = min(max(retry_after_s, MIN_WAIT_S, now - strikes[0]), RETRY_AFTER_CAP_S)
    return attrs.evolve(
        record,
        held_until=max(record.held_until or 0.0, now + wait_s),
        held_why=why,
        prefix=prefix,
        reports=strikes,
        careful=record.careful or from_quarantine,
    )


def has_recovered(record: HostRecord, *, granted_at: float) -> bool:
    """Check whether a successful task clears the strikes: it must have been granted after the first of them."""
    return bool(record.reports) and granted_at > record.reports[0]


def should_quarantine(record: HostRecord, *, now: float) -> bool:
    """Return whether a worker that is not yet quarantined has reached the strike limit."""
    return not record.is_quarantined(now) and len(record.reports) >= MAX_STRIKES


def quarantine_s(quarantines: int) -> float:
    """Return the length of an automatic quarantine, given the number of previous quarantines."""
    return backoff_delay(QUARANTINE_S, MAX_QUARANTINE_S, retries=quarantines)


def confirmed_until(record: HostRecord, others: Iterable[HostRecord], *, now: float) -> float | None:
    """Return the end of a host-wide hold, or None unless a worker in another network confirms the block.

    The hold ends as soon as either this worker or all the confirming workers have cooled off. ``others`` are the other
    workers' records for the host.
    """
    confirmations = [
        other.held_until
        for other in others
        if other.held_until is not None
        and other.held_until > now
        and are_different_networks(other.prefix, record.prefix)
    ]
    if not confirmations or record.held_until is None:
        return None
    return min(record.held_until, max(confirmations))


def shared_wait_s(record: HostRecord, *, retry_after_s: float, is_trusted: bool, now: float) -> float:
    """Return how long all workers wait: as the site asked, although the reporter's own wait may have doubled."""
    own_wait_s = (record.held_until or now) - now
    wait_s = own_wait_s if own_wait_s < _HEARTBEAT_S else max(retry_after_s, MIN_WAIT_S)
    return min(wait_s, RETRY_AFTER_CAP_S if is_trusted else MAX_UNCONFIRMED_WAIT_S)


def share_left(workers: int) -> float:
    """Return the fraction of a host's rate that remains after one of its workers is quarantined.

    This keeps the remaining workers from speeding up. It applies only if another network confirms the block, so that a
    lying worker slows down only itself.
    """
    return (workers - 1) / workers if workers > 1 else 1.0


def check_record(record: HostRecord, host: str, *, now: float) -> Refusal | None:
    """Reject a worker that is quarantined or cooling off on this host."""
    if record.is_quarantined(now):
        remaining_s = (record.quarantined_until or now) - now
        by = f" by {record.quarantined_by}" if record.quarantined_by else ""
        return Refusal(
            RefusalCode.QUARANTINED,
            f"this worker is quarantined on {host}{by} for another {remaining_s:.0f} s: {record.quarantined_why}",
            retry_after_s=remaining_s,
            details={"host": host, "who": record.quarantined_by, "why": record.quarantined_why},
        )
    if record.is_held(now):
        remaining_s = (record.held_until or now) - now
        return Refusal(
            RefusalCode.COOLING_OFF,
            f"requests to {host} resume in {remaining_s:.0f} s ({record.held_why})",
            retry_after_s=remaining_s,
            details={"host": host},
        )
    return None


def check_strikes(record: HostRecord, host: str, *, held: int, has_cleaner_worker: bool, now: float) -> Refusal | None:
    """Allow a worker with strikes only one task on the host at a time, until they expire or a result clears them.

    Every grant uses part of the host's rate limit, even if the request is blocked. A worker that received several tasks
    after each cool-off would waste the turns of the workers that the host does serve.

    Args:
        record: the worker's record on the host.
        host: the host's name.
        held: the number of tasks that the worker holds for the host.
        has_cleaner_worker: another eligible live worker has a clean record on the host.
        now: the ledger time in seconds.
    """
    if not (held and has_cleaner_worker) or record.is_clean(now):
        return None
    return Refusal(
        RefusalCode.PASSED_OVER,
        f"{host} recently refused this worker, which gets one task at a time there until it completes one",
    )


def check_widely_blocked(hosts: int) -> Refusal | None:
    """Reject a worker that is cooling off or quarantined on too many hosts at once."""
    if hosts < MAX_BLOCKING_HOSTS:
        return None
    return Refusal(
        RefusalCode.QUARANTINED,
        f"{hosts} sites are blocking this worker; it gets no tasks until some of the blocks expire",
        retry_after_s=COOL_OFF_S,
        details={"hosts": hosts},
    )


def check_requeued(record: HostRecord, *, proven: bool, has_cleaner_worker: bool, now: float) -> Refusal | None:
    """Keep a task that was requeued from quarantine away from new workers and from workers with strikes.

    Args:
        record: the worker's record on the host.
        proven: at least one of the worker's results has been accepted.
        has_cleaner_worker: another eligible live worker has a clean record on the host.
        now: the ledger time in seconds.
    """
    if not proven:
        return Refusal(
            RefusalCode.NEWCOMER,
            "the task was requeued from a quarantined worker, and this worker has no accepted results yet",
        )
    if has_cleaner_worker and not record.is_clean(now):
        return Refusal(
            RefusalCode.PASSED_OVER,
            "the task was requeued from a quarantined worker; workers with a clean record on its host are preferred",
        )
    return None


def start_quarantine(record: HostRecord, *, for_s: float, by: str | None, why: str, now: float) -> HostRecord:
    """Return the record with a new quarantine and no strikes. ``by`` is None for an automatic quarantine."""
    return attrs.evolve(
        record,
        reports=(),
        careful=False,
        quarantined_until=now + for_s,
        quarantined_by=by,
        quarantined_why=why,
        quarantines=record.quarantines + 1,
    )


def clear_quarantine(record: HostRecord) -> HostRecord:
    """Return the record without its quarantine and cool-off. The count of past quarantines is kept."""
    return attrs.evolve(
        record, held_until=None, held_why=None, quarantined_until=None, quarantined_by=None, quarantined_why=None
    )
