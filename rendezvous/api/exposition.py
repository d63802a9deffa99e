"""Prometheus output for the API server's counters and the state of the ledger, fleet, store and chain.

This module is imported on the first scrape. It reads only counters and indexed rows from the ledger, at most once per
second. If the ledger is down, the remaining metrics are still reported.
"""

from __future__ import annotations

import asyncio
import platform
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import product
from typing import Final

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from rendezvous.api.metrics import METRICS, Metric, Metrics, Values, known_reason
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.histogram import Histogram
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.waits import read_capacity
from swarm import __version__
from swarm.errors import SwarmError

WEI: Final = 10**18
#: The ledger is reported as down after this long. Prometheus's own timeout is ten seconds.
READ_TIMEOUT_S: Final = 3.0


async def expose(server: ApiServer, accept: str) -> tuple[str, bytes]:
    """Render all metrics.

    Args:
        server: the API server.
        accept: the ``Accept`` header, which selects OpenMetrics or the default Prometheus text format.

    Returns:
        The content type and the body.
    """
    gauges = await server.shared_gauges.get(None, partial(_read_gauges, server))
    registry = CollectorRegistry()
    registry.register(
        _SnapshotCollector(server.metrics, {**gauges, **_memory_gauges(server)}, commits=server.ledger.commit_times)
    )
    ProcessCollector(registry=registry)
    GCCollector(registry=registry)
    encode, content_type = choose_encoder(accept)
    return content_type, encode(registry)


async def _read_gauges(server: ApiServer) -> Values:
    """Read the gauges of the ledger and the store."""
    gauges: Values = {"swarm_ledger_up": {(): 1.0}}
    try:
        async with asyncio.timeout(READ_TIMEOUT_S):
            gauges |= await server.ledger.read(partial(_read_ledger, now=server.wall()))
            slots = server.fleet.count_slots(await server.ledger.read(lambda reader: reader.active_by_worker()))
            gauges["swarm_free_slots"] = {(): float(slots.free)}
    except (SwarmError, TimeoutError):
        gauges["swarm_ledger_up"] = {(): 0.0}
    if (capacity := await read_capacity(server.store)) is not None:
        gauges["swarm_store_size_bytes"] = {(): float(capacity.size_bytes)}
        gauges["swarm_store_free_bytes"] = {(): float(capacity.free_bytes)}
    return gauges


def _read_ledger(reader: LedgerReader, *, now: float) -> Values:
    since = reader.oldest_ready_since()
    failed = Counter[str]()
    for group in reader.dead_letters():
        failed[known_reason(group.reason)] += group.tasks
    return {
        "swarm_failed_tasks": {(reason,): float(tasks) for reason, tasks in failed.items()},
        "swarm_jobs_running": {(): float(reader.running())},
        "swarm_tasks": {(status.value,): float(tasks) for status, tasks in reader.counts().items()},
        "swarm_oldest_ready_task_age_seconds": {(): 0.0 if since is None else max(0.0, now - since)},
    }


def _memory_gauges(server: ApiServer) -> Values:
    """Return the gauges that need no I/O."""
    live = list(server.fleet.live())
    gauges: Values = {
        "swarm_ledger_queue_operations": {(): float(server.ledger.waiting)},
        "swarm_workers": {
            (state,): float(workers)
            for state, workers in Counter(server.fleet.state(worker) for worker in server.fleet.all()).items()
        },
        "swarm_slots": {(): float(sum(worker.slots for worker in live))},
        "swarm_gossip_workers": {(): float(sum(worker.gossip for worker in live))},
        "swarm_sessions": {(): float(len(server.sessions))},
        "swarm_event_streams": {(): float(server.stream.readers)},
        "swarm_alerts": {
            (code,): float(alerts) for code, alerts in Counter(alert.code for alert in server.alerts.active).items()
        },
    }
    if (chain := server.chain_seen()) is not None:
        gauges |= {
            "swarm_chain_head_block": {(): float(chain.head)},
            "swarm_chain_head_timestamp_seconds": {(): float(chain.timestamp)},
            "swarm_chain_final_block": {(): float(max(0, chain.final))},
            "swarm_chain_wallet_ether": {(): chain.wallet_wei / WEI},
            "swarm_chain_escrow_ether": {(): chain.escrow_wei / WEI},
        }
    return gauges


class _SnapshotCollector(Collector):
    """A snapshot of every metric in ``METRICS``.

    Args:
        metrics: the API server's counters and histograms.
        gauges: the current gauge values.
        commits: the ledger's commit durations.
    """

    def __init__(self, metrics: Metrics, gauges: Values, *, commits: Histogram) -> None:
        self._values: Final = {**metrics.counts, **gauges}
        self._histograms: Final = [("swarm_ledger_commit_duration_seconds", "", commits), *metrics.histograms()]

    def collect(self) -> Iterator[Family]:
        """Yield each metric. Declared series start at 0, since ``rate()`` would otherwise miss the first increment."""
        build = GaugeMetricFamily("swarm_build_info", "Version of this root.", labels=["version", "python"])
        build.add_metric([__version__, platform.python_version()], 1.0)
        yield build
        for name, metric in METRICS.items():
            if metric.kind == "histogram":
                yield self._histogram(name, metric)
                continue
            family_type = CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily
            family = family_type(name, metric.help, labels=list(metric.labels))
            if (values := self._values.get(name)) is not None:
                for labels in sorted({*product(*metric.labels.values()), *values}):
                    family.add_metric(labels, values.get(labels, 0.0))
            yield family

    def _histogram(self, name: str, metric: Metric) -> Family:
        family = HistogramMetricFamily(name, metric.help, labels=list(metric.labels))
        for histogram_name, label, histogram in self._histograms:
            if histogram_name == name:
                family.add_metric([label] if metric.labels else [], histogram.buckets(), histogram.total)
        return family
