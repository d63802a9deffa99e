"""Waits and quarantine for a worker that a host has blocked or rate-limited.

Records are kept per (worker, host): the worker still serves other sites, and its reports slow no other worker unless
they are confirmed. A report with ``Retry-After`` is a rate limit and only causes a wait. Any other report is a strike,
and consecutive strikes on different pages lead to quarantine. Requests that were in flight together count once.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from rendezvous.policy.egress import differs
from rendezvous.policy.retry import COOL_OFF_S, RETRY_AFTER_CAP_S
from swarm.model import Refusal, RefusalCode

#: So many reports within the window put a worker in quarantine …
QUARANTINE_AFTER: Final = 3
WINDOW_S: Final = 1_800.0
#: … for so long, twice as long each further time, a day at most.
QUARANTINE_S: Final = 1_800.0
LONGEST_QUARANTINE_S: Final = 86_400.0
#: A worker that so many sites turn away at once has a trouble of its own.
TROUBLED_HOSTS: Final = 100
#: Work from a quarantine is handled with care for so long at most: a fleet of newcomers must not be stuck for good.
CAREFUL_S: Final = 3_600.0
#: ``Retry-After: 0`` must not cause a tight loop.
MIN_WAIT_S: Final = 1.0


@attrs.frozen(kw_only=True)
class Record:
    """What is held against one worker on one host.

    Args:
        held_until: it asks nothing of the host before this ledger time, since it was turned away; None: it may.
        held_why: a sentence for the operator.
        prefix: the network that it reported from.
        reports: when it was turned away within the window, ledger seconds.
        careful: it was turned away with work in hand that came from another's quarantine.
        quarantined_until: ledger time, seconds; None where it isn't quarantined.
        quarantined_by: the operator; None where the count did it.
        quarantined_why: a sentence for the operator.
        quarantines: how many there were in all.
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
        """Whether a report of its keeps it off the host."""
        return self.held_until is not None and self.held_until > now

    def is_quarantined(self, now: float) -> bool:
        """Whether it is in quarantine on the host."""
        return self.quarantined_until is not None and self.quarantined_until > now

    def is_clean(self, now: float) -> bool:
        """Whether nothing was reported within the window, and it isn't in quarantine."""
        return not self.is_quarantined(now) and not any(now - at < WINDOW_S for at in self.reports)


#: Of a worker and a host without any trouble.
CLEAN: Final = Record()


def holding(records: Mapping[int, Record], host: int, *, everywhere: int | None, now: float) -> Record:
    """What is held against a worker on a host: a quarantine that holds everywhere comes before its record there.

    Args:
        records: by host (their numbers).
        host: which one.
        everywhere: the number that stands for all hosts; None where nobody was ever kept off all of them.
        now: ledger time, seconds.
    """
    overall = CLEAN if everywhere is None else records.get(everywhere, CLEAN)
    return overall if overall.is_quarantined(now) else records.get(host, CLEAN)


def reported(
    record: Record,
    *,
    why: str,
    retry_after_s: float | None,
    prefix: str | None,
    granted_at: float,
    careful: bool,
    now: float,
    is_retry: bool = False,
) -> Record:
    """Update a record with a report that the host blocked or rate-limited the worker.

    Args:
        record: the current record.
        why: an explanation for the user.
        retry_after_s: the wait that the site requested. While the site keeps refusing, the worker waits at least as
            long as that has lasted, which doubles the wait each time.
        prefix: the worker's network.
        granted_at: when the task was granted. A request in flight at the previous strike is not another strike.
        careful: the task came from another worker's quarantine.
        now: ledger time, seconds.
        is_retry: the task was blocked before, so it is no new evidence about the site.
    """
    strikes = tuple(at for at in record.reports if now - at < WINDOW_S)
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
        careful=record.careful or careful,
    )


def has_recovered(record: Record, *, granted_at: float) -> bool:
    """Check whether a successful task clears the strikes: it must have been granted after the first of them."""
    return bool(record.reports) and granted_at > record.reports[0]


def is_due(record: Record, *, now: float) -> bool:
    """Whether the reports are enough for a quarantine."""
    return not record.is_quarantined(now) and len(record.reports) >= QUARANTINE_AFTER


def quarantine_s(quarantines: int) -> float:
    """How long a quarantine lasts that the count brings, after so many before it, seconds."""
    return float(min(QUARANTINE_S * 2.0 ** min(quarantines, 10), LONGEST_QUARANTINE_S))


def agreed_until(mine: Record, others: Iterable[Record], *, now: float) -> float | None:
    """Until when a host rests for all: workers of different networks were turned away, and the first is back then.

    None where nobody of another network agrees; ``others`` are the other records of the host.
    """
    agreeing = [
        other.held_until
        for other in others
        if other.held_until is not None and other.held_until > now and differs(other.prefix, mine.prefix)
    ]
    if not agreeing or mine.held_until is None:
        return None
    return min(mine.held_until, max(agreeing))


def share_left(workers: int) -> float:
    """What is left of a host's pace when one of so many workers on it is quarantined: none of the others gets faster.

    Only where another network agrees that the host turns workers away: a worker that lies slows nobody but itself.
    """
    return (workers - 1) / workers if workers > 1 else 1.0


def check_record(record: Record, host: str, *, now: float) -> Refusal | None:
    """Refuse a worker that is in quarantine on this host, or that was turned away there a moment ago."""
    if record.is_quarantined(now):
        left_s = (record.quarantined_until or now) - now
        by = f" by {record.quarantined_by}" if record.quarantined_by else ""
        return Refusal(
            RefusalCode.QUARANTINED,
            f"this worker is in quarantine on {host}{by} for {left_s:.0f} s more: {record.quarantined_why}",
            retry_after_s=left_s,
            details={"host": host, "who": record.quarantined_by, "why": record.quarantined_why},
        )
    if record.is_held(now):
        left_s = (record.held_until or now) - now
        return Refusal(
            RefusalCode.COOLING_OFF,
            f"requests to {host} resume in {left_s:.0f} s ({record.held_why})",
            retry_after_s=left_s,
            details={"host": host},
        )
    return None


def check_troubled(hosts: int) -> Refusal | None:
    """Refuse a worker that very many sites turn away at once: so many hosts hold or quarantine it now."""
    if hosts < TROUBLED_HOSTS:
        return None
    return Refusal(
        RefusalCode.QUARANTINED,
        f"{hosts} sites turn this worker away at once: it gets nothing before some of that has passed",
        retry_after_s=COOL_OFF_S,
        details={"hosts": hosts},
    )


def check_careful(record: Record, *, proven: bool, cleaner: bool, now: float) -> Refusal | None:
    """Refuse work that was taken from a quarantined worker to a brand-new one, and to one with trouble of its own.

    Args:
        record: of the worker on the host.
        proven: whether some of its work was ever accepted.
        cleaner: whether another live worker that may have the task has a clean record there.
        now: ledger time, seconds.
    """
    if not proven:
        return Refusal(
            RefusalCode.NEWCOMER,
            "the task was taken from a worker in quarantine, and none of this worker's work has been accepted yet",
        )
    if cleaner and not record.is_clean(now):
        return Refusal(
            RefusalCode.PASSED_OVER,
            "the task was taken from a worker in quarantine: those with a clean record on its host are asked first",
        )
    return None


def quarantined(record: Record, *, for_s: float, by: str | None, why: str, now: float) -> Record:
    """The record with a quarantine that begins now, by an operator or by the count (None); its reports are spent."""
    return attrs.evolve(
        record,
        reports=(),
        careful=False,
        quarantined_until=now + for_s,
        quarantined_by=by,
        quarantined_why=why,
        quarantines=record.quarantines + 1,
    )


def lifted(record: Record) -> Record:
    """The record without its quarantine and waits; that there was one stays."""
    return attrs.evolve(
        record, held_until=None, held_why=None, quarantined_until=None, quarantined_by=None, quarantined_why=None
    )
