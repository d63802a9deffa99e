"""What the door counts of itself, and every metric that it has, each declared once.

Counting is what turns pay for, so it is an addition in a dictionary. ``exposition`` makes of it what Prometheus reads,
and asks ledger, fleet, store and chain only then. No label has a value that workers, sites or requesters choose: its
values are declared here, or are those of the route table.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from rendezvous.histogram import COMMIT_BOUNDS_S, Histogram
from rendezvous.ledger.readers.hosts import COUNTED
from rendezvous.ledger.readers.jobs import JOBS_LOOKED_AT
from swarm.model import Move, Reason, Status, Via

#: Stands for all values of a label that aren't declared.
OTHER: Final = "other"
#: Others are told apart no further: anybody may send any word.
METHODS: Final = frozenset({"DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"})
_REASONS: Final = (*(reason.value for reason in Reason), OTHER)
_KNOWN_REASONS: Final = frozenset(_REASONS)
#: Seconds; fewer, since each route has them.
_REQUEST_S: Final = (0.005, 0.025, 0.1, 0.5, 2.5, 10.0)
#: Seconds: a worker that waits is woken within milliseconds, a paced host's tasks wait for hours.
_START_S: Final = (0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0, 3600.0, 86_400.0)


@attrs.frozen
class Metric:
    """One metric.

    Args:
        kind: ``counter``, ``gauge`` or ``histogram``.
        help: what it says.
        labels: each with all its values, which are there from the start; none where the route table, the operator's
            settings or the alerts' codes have them.
        bounds: of a histogram's buckets, seconds.
    """

    kind: str
    help: str
    labels: Mapping[str, tuple[str, ...]] = attrs.field(factory=dict)
    bounds: tuple[float, ...] = ()


METRICS: Final[Mapping[str, Metric]] = {
    # ── counted here, since this root's start ───────────────────────────────────────────────────────────────────
    "swarm_http_requests_total": Metric(
        "counter", "Requests answered, by route and status.", {"method": (), "route": (), "status": ()}
    ),
    "swarm_http_request_duration_seconds": Metric(
        "histogram", "From a request's head to that of its answer, by route.", {"route": ()}, _REQUEST_S
    ),
    "swarm_turns_total": Metric(
        "counter", "Turns taken by workers, by way (session, http, call).", {"way": ("session", "http", "call")}
    ),
    "swarm_turn_duration_seconds": Metric(
        "histogram", "How long a worker's turn took, its results' check included.", {}, COMMIT_BOUNDS_S
    ),
    "swarm_turns_repeated_total": Metric("counter", "Turns answered from memory since they were repeated."),
    "swarm_spot_checks_total": Metric(
        "counter",
        "Results looked at before they count: right, refuted, or unclear.",
        {"found": ("right", "refuted", "unclear")},
    ),
    "swarm_grants_total": Metric(
        "counter",
        "Grants given, by how they came about (offer, want, assign).",
        {"via": tuple(via.value for via in Via)},
    ),
    "swarm_asks_total": Metric("counter", "Offers that workers asked for."),
    "swarm_nudges_total": Metric("counter", "Nudges sent over sessions."),
    "swarm_ledger_events_total": Metric(
        "counter",
        "Rows of the history written since start, by move.",
        {"move": tuple(move.value for move in Move)},
    ),
    "swarm_task_start_delay_seconds": Metric(
        "histogram",
        "From the submission of a task that was ready at once to its first grant, by tier.",
        {"tier": ()},
        _START_S,
    ),
    "swarm_attempts_failed_total": Metric(
        "counter", "Attempts at tasks that failed, also of those that are tried again, by reason.", {"reason": _REASONS}
    ),
    "swarm_dead_letters_total": Metric("counter", "Tasks that failed for good, by reason.", {"reason": _REASONS}),
    "swarm_announcements_total": Metric("counter", "Gossip messages sent."),
    "swarm_intake_total": Metric(
        "counter",
        "Messages of --intake, by outcome (created, duplicate, dead).",
        {"outcome": ("created", "duplicate", "dead")},
    ),
    # ── read when asked ─────────────────────────────────────────────────────────────────────────────────────────
    "swarm_ledger_up": Metric("gauge", "Whether the ledger can be read; while it can't, what is read of it is absent."),
    "swarm_ledger_commit_duration_seconds": Metric(
        "histogram", "How long a group of operations took to be durable.", {}, COMMIT_BOUNDS_S
    ),
    "swarm_ledger_queue_operations": Metric("gauge", "Operations that wait for the ledger's writer."),
    "swarm_tasks": Metric("gauge", "Tasks in the ledger, by status.", {"status": tuple(one.value for one in Status)}),
    "swarm_failed_tasks": Metric(
        "gauge",
        f"Dead letters that are there, by reason; {COUNTED:,} of each at most are counted.",
        {"reason": _REASONS},
    ),
    "swarm_jobs_running": Metric(
        "gauge", f"Jobs with tasks that haven't ended; looked for among the latest {JOBS_LOOKED_AT:,}."
    ),
    "swarm_oldest_ready_task_age_seconds": Metric(
        "gauge", "For how long the oldest ready task has waited; 0 where none is ready."
    ),
    "swarm_workers": Metric(
        "gauge", "Known workers, by state (ready, busy, offline).", {"state": ("ready", "busy", "offline")}
    ),
    "swarm_slots": Metric("gauge", "How many tasks the workers that are there run at a time."),
    "swarm_free_slots": Metric("gauge", "How many of them are free."),
    "swarm_gossip_workers": Metric("gauge", "Workers that hear gossip; the others are nudged over their sessions."),
    "swarm_sessions": Metric("gauge", "Open sessions of workers."),
    "swarm_event_streams": Metric("gauge", "Open event streams."),
    "swarm_alerts": Metric("gauge", "What the operator should know now, by code.", {"code": ()}),
    "swarm_store_size_bytes": Metric("gauge", "What blocks may take: --max-disk, or the disk; with --ipfs Kubo's."),
    "swarm_store_free_bytes": Metric("gauge", "What is left of it."),
    "swarm_chain_head_block": Metric("gauge", "The newest block that this root saw, where it pays."),
    "swarm_chain_head_timestamp_seconds": Metric("gauge", "Its time, Unix seconds."),
    "swarm_chain_final_block": Metric("gauge", "The newest block that counts as final."),
    "swarm_chain_wallet_ether": Metric("gauge", "What the paying key has for gas."),
    "swarm_chain_escrow_ether": Metric("gauge", "What it has in the contract, for rewards."),
}

Labels = tuple[tuple[str, str], ...]
#: How much, by metric and the values of its labels.
Values = dict[str, dict[tuple[str, ...], float]]


class Metrics:
    """Counters and histograms of this process. Names are those of ``METRICS``. For one thread."""

    def __init__(self) -> None:
        #: All counters.
        self.counts: Final[Values] = {name: defaultdict(float) for name, of in METRICS.items() if of.kind == "counter"}
        self._histograms: dict[tuple[str, str], Histogram] = {}

    def count(self, name: str, by: float = 1, **labels: str) -> None:
        """Add to a counter; labels are given in the order in which they are declared."""
        self.counts[name][tuple(labels.values())] += by

    def observe(self, name: str, value: float, label: str = "") -> None:
        """Count a value of a histogram, which has one label at most."""
        histogram = self._histograms.get((name, label))
        if histogram is None:
            histogram = self._histograms[name, label] = Histogram(METRICS[name].bounds)
        histogram.observe(value)

    def samples(self) -> Iterable[tuple[str, Labels, float]]:
        """All counters that were ever counted: name, labels with their values, count."""
        for name, counts in self.counts.items():
            for values, count in counts.items():
                yield name, tuple(zip(METRICS[name].labels, values, strict=True)), count

    def histograms(self) -> Iterable[tuple[str, str, Histogram]]:
        """All histograms that have a value: name, label, values."""
        return ((name, label, histogram) for (name, label), histogram in self._histograms.items())


def known_reason(reason: str | None) -> str:
    """A failure's reason as a label: executors may have words of their own."""
    return reason if reason is not None and reason in _KNOWN_REASONS else OTHER
