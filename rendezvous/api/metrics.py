"""Declarations of the root's metrics, and its in-process counters.

Counters are updated on every poll, so they are plain dictionary entries, which cost at most half as much as
``prometheus_client``'s locked counters. ``exposition`` converts them and reads the gauges at scrape time. To bound
cardinality, no label value is chosen by a worker, site or requester.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from rendezvous.ledger.histogram import COMMIT_BOUNDS_S, Histogram
from rendezvous.ledger.readers.hosts import MAX_COUNT
from rendezvous.ledger.readers.jobs import JOBS_SEARCHED
from swarm.model import Reason, Status, Transition, Via

#: The label for any undeclared value.
OTHER: Final = "other"
#: Clients can send any method name, so all others are counted as ``OTHER``.
METHODS: Final = frozenset({"DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT"})
_REASONS: Final = (*(reason.value for reason in Reason), OTHER)
_KNOWN_REASONS: Final = frozenset(_REASONS)
#: Few buckets, because they are repeated for each route.
_REQUEST_BOUNDS_S: Final = (0.005, 0.025, 0.1, 0.5, 2.5, 10.0)
#: An idle worker starts within milliseconds, but tasks for a rate-limited host can wait for hours.
_START_BOUNDS_S: Final = (0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0, 300.0, 3600.0, 86_400.0)


@attrs.frozen
class Metric:
    """A metric declaration.

    Args:
        kind: ``counter``, ``gauge`` or ``histogram``.
        help: the help text.
        labels: each label with the values to export from startup. The tuple is empty if the values come from routes,
            settings or alert codes.
        bounds: upper bounds of the histogram buckets, in seconds.
    """

    kind: str
    help: str
    labels: Mapping[str, tuple[str, ...]] = attrs.field(factory=dict)
    bounds: tuple[float, ...] = ()


METRICS: Final[Mapping[str, Metric]] = {
    # Counted since this root started
    "swarm_http_requests_total": Metric(
        "counter", "HTTP requests, by method, route and status.", {"method": (), "route": (), "status": ()}
    ),
    "swarm_http_request_duration_seconds": Metric(
        "histogram", "Time from request headers to response headers, by route.", {"route": ()}, _REQUEST_BOUNDS_S
    ),
    "swarm_turns_total": Metric(
        "counter", "Worker polls, by transport (session, http, call).", {"way": ("session", "http", "call")}
    ),
    "swarm_turn_duration_seconds": Metric(
        "histogram", "Time to handle a worker poll, including result verification.", {}, COMMIT_BOUNDS_S
    ),
    "swarm_turns_repeated_total": Metric("counter", "Retried polls that were served from the response cache."),
    "swarm_uploaded_blocks_total": Metric(
        "counter",
        "Blocks received from workers, by protocol: ipfs (the IPFS HTTP API) or bundle (the root's own).",
        {"via": ("ipfs", "bundle")},
    ),
    "swarm_spot_checks_total": Metric(
        "counter",
        "Spot checks, by verdict: right (passed), refuted (failed) or unclear (inconclusive).",
        {"found": ("right", "refuted", "unclear")},
    ),
    "swarm_grants_total": Metric(
        "counter",
        "Tasks granted to workers, by mechanism (offer, want, assign).",
        {"via": tuple(via.value for via in Via)},
    ),
    "swarm_asks_total": Metric("counter", "Offered tasks that workers tried to claim."),
    "swarm_nudges_total": Metric("counter", "Wake-ups sent over worker sessions."),
    "swarm_ledger_events_total": Metric(
        "counter",
        "Task events written to the ledger, by transition.",
        {"move": tuple(move.value for move in Transition)},
    ),
    "swarm_task_start_delay_seconds": Metric(
        "histogram",
        "Time from submission to first grant for tasks that were ready immediately, by tier.",
        {"tier": ()},
        _START_BOUNDS_S,
    ),
    "swarm_attempts_failed_total": Metric(
        "counter", "Failed task attempts, including those that are retried, by reason.", {"reason": _REASONS}
    ),
    "swarm_dead_letters_total": Metric("counter", "Tasks that failed permanently, by reason.", {"reason": _REASONS}),
    "swarm_announcements_total": Metric("counter", "Gossip messages sent."),
    "swarm_intake_total": Metric(
        "counter",
        "Messages read from --intake, by outcome (created, duplicate, dead).",
        {"outcome": ("created", "duplicate", "dead")},
    ),
    # Read at scrape time
    "swarm_ledger_up": Metric("gauge", "1 if the ledger is readable. If 0, gauges read from it are omitted."),
    "swarm_ledger_commit_duration_seconds": Metric(
        "histogram", "Time to commit a batch of ledger operations.", {}, COMMIT_BOUNDS_S
    ),
    "swarm_ledger_queue_operations": Metric("gauge", "Operations queued for the ledger's writer."),
    "swarm_tasks": Metric(
        "gauge", "Tasks in the ledger, by status.", {"status": tuple(status.value for status in Status)}
    ),
    "swarm_failed_tasks": Metric(
        "gauge",
        f"Current dead letters, by reason. Capped at {MAX_COUNT:,} per reason.",
        {"reason": _REASONS},
    ),
    "swarm_jobs_running": Metric("gauge", f"Jobs with unfinished tasks, among the latest {JOBS_SEARCHED:,} jobs."),
    "swarm_oldest_ready_task_age_seconds": Metric(
        "gauge", "Time that the oldest ready task has been waiting, or 0 if none is ready."
    ),
    "swarm_workers": Metric(
        "gauge", "Known workers, by state (ready, busy, offline).", {"state": ("ready", "busy", "offline")}
    ),
    "swarm_slots": Metric("gauge", "Task slots across all live workers."),
    "swarm_free_slots": Metric("gauge", "Slots of live workers that have no task."),
    "swarm_gossip_workers": Metric("gauge", "Workers that receive gossip. Others are woken over their sessions."),
    "swarm_sessions": Metric("gauge", "Open worker sessions."),
    "swarm_event_streams": Metric("gauge", "Open event streams."),
    "swarm_alerts": Metric("gauge", "Active alerts, by code.", {"code": ()}),
    "swarm_store_size_bytes": Metric(
        "gauge", "Block store capacity: --max-disk, the disk size or, with --ipfs, Kubo's limit."
    ),
    "swarm_store_free_bytes": Metric("gauge", "Free space in the block store."),
    "swarm_chain_head_block": Metric("gauge", "Number of the latest block seen. Paid swarms only."),
    "swarm_chain_head_timestamp_seconds": Metric("gauge", "Unix timestamp of the latest block seen."),
    "swarm_chain_final_block": Metric("gauge", "Number of the latest block that is considered final."),
    "swarm_chain_wallet_ether": Metric("gauge", "Balance of the payer's wallet, available for gas."),
    "swarm_chain_escrow_ether": Metric("gauge", "The payer's balance in the escrow contract, available for rewards."),
}

Labels = tuple[tuple[str, str], ...]
#: Sample values, keyed by metric name and then by label values.
Values = dict[str, dict[tuple[str, ...], float]]


class Metrics:
    """This process's counters and histograms, named as in ``METRICS``. Not thread-safe."""

    def __init__(self) -> None:
        self.counts: Final[Values] = {
            name: defaultdict(float) for name, metric in METRICS.items() if metric.kind == "counter"
        }
        self._histograms: dict[tuple[str, str], Histogram] = {}

    def count(self, name: str, by: float = 1, **labels: str) -> None:
        """Increment a counter. Labels must be passed in their declared order."""
        self.counts[name][tuple(labels.values())] += by

    def observe(self, name: str, value: float, label: str = "") -> None:
        """Record a value in a histogram. Histograms have at most one label."""
        histogram = self._histograms.get((name, label))
        if histogram is None:
            histogram = self._histograms[name, label] = Histogram(METRICS[name].bounds)
        histogram.observe(value)

    def samples(self) -> Iterable[tuple[str, Labels, float]]:
        """Yield the name, labels and value of each counter that has been incremented."""
        for name, counts in self.counts.items():
            for values, count in counts.items():
                yield name, tuple(zip(METRICS[name].labels, values, strict=True)), count

    def histograms(self) -> Iterable[tuple[str, str, Histogram]]:
        """Return the name, label and histogram of each series that has observations."""
        return ((name, label, histogram) for (name, label), histogram in self._histograms.items())


def known_reason(reason: str | None) -> str:
    """Return the label for a failure reason. Custom reasons from executors become ``OTHER``."""
    return reason if reason is not None and reason in _KNOWN_REASONS else OTHER
