"""What Prometheus reads, made by its own library: what the door counted, and what ledger, fleet, store and chain say.

Imported at the first request for it. Of the ledger only kept numbers are read, or a row by an index, and once a second
however many ask. Where it can't be read the rest is told all the same.
"""

from __future__ import annotations

import asyncio
import platform
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import product
from typing import TYPE_CHECKING, Final

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from rendezvous.api.metrics import METRICS, Metric, Metrics, Values, known_reason
from rendezvous.histogram import Histogram
from swarm import __version__
from swarm.errors import SwarmError

if TYPE_CHECKING:
    from rendezvous.api.resources import Door
    from rendezvous.ledger.reader import LedgerReader

WEI: Final = 10**18
#: A ledger that doesn't answer in this time counts as down, seconds: Prometheus itself gives up after ten.
READ_WITHIN_S: Final = 3.0


async def expose(door: Door, accept: str) -> tuple[str, bytes]:
    """All metrics now.

    Args:
        door: whose.
        accept: the request's header: OpenMetrics is told to whoever asks for it, else Prometheus' text.

    Returns:
        The content type, and the text.
    """
    read = await door.shared_gauges.get(None, partial(_read, door))
    registry = CollectorRegistry()
    registry.register(_Told(door.metrics, {**read, **_looked_up(door)}, commits=door.ledger.commit_times))
    ProcessCollector(registry=registry)
    GCCollector(registry=registry)
    encode, content_type = choose_encoder(accept)
    return content_type, encode(registry)


async def _read(door: Door) -> Values:
    """What ledger and store say."""
    found: Values = {"swarm_ledger_up": {(): 1.0}}
    try:
        async with asyncio.timeout(READ_WITHIN_S):
            found |= await door.ledger.read(partial(_read_ledger, now=door.wall()))
    except (SwarmError, TimeoutError):
        found["swarm_ledger_up"] = {(): 0.0}
    if (room := await door.store.room()) is not None:
        found["swarm_store_size_bytes"] = {(): float(room.size_bytes)}
        found["swarm_store_free_bytes"] = {(): float(room.free_bytes)}
    return found


def _read_ledger(reader: LedgerReader, *, now: float) -> Values:
    since = reader.oldest_ready_since()
    failed = Counter[str]()
    for one in reader.dead_letters():
        failed[known_reason(one.reason)] += one.tasks
    return {
        "swarm_failed_tasks": {(reason,): float(tasks) for reason, tasks in failed.items()},
        "swarm_jobs_running": {(): float(reader.running())},
        "swarm_tasks": {(status.value,): float(tasks) for status, tasks in reader.counts().items()},
        "swarm_oldest_ready_task_age_seconds": {(): 0.0 if since is None else max(0.0, now - since)},
    }


def _looked_up(door: Door) -> Values:
    """What is in memory."""
    live = list(door.fleet.live())
    found: Values = {
        "swarm_ledger_queue_operations": {(): float(door.ledger.waiting)},
        "swarm_workers": {
            (state,): float(workers)
            for state, workers in Counter(door.fleet.state(worker) for worker in door.fleet.all()).items()
        },
        "swarm_slots": {(): float(sum(worker.slots for worker in live))},
        "swarm_gossip_workers": {(): float(sum(worker.gossip for worker in live))},
        "swarm_free_slots": {(): float(sum(worker.free_slots for worker in live))},
        "swarm_sessions": {(): float(len(door.sessions))},
        "swarm_event_streams": {(): float(door.stream.readers)},
        "swarm_alerts": {
            (code,): float(alerts) for code, alerts in Counter(alert.code for alert in door.alerts.active).items()
        },
    }
    if (seen := door.chain_seen()) is not None:
        found |= {
            "swarm_chain_head_block": {(): float(seen.head)},
            "swarm_chain_head_timestamp_seconds": {(): float(seen.timestamp)},
            "swarm_chain_final_block": {(): float(max(0, seen.final))},
            "swarm_chain_wallet_ether": {(): seen.wallet_wei / WEI},
            "swarm_chain_escrow_ether": {(): seen.escrow_wei / WEI},
        }
    return found


class _Told(Collector):
    """All of ``METRICS`` at one moment.

    Args:
        metrics: what was counted.
        gauges: what was read.
        commits: how long the ledger's groups took.
    """

    def __init__(self, metrics: Metrics, gauges: Values, *, commits: Histogram) -> None:
        self._values: Final = {**metrics.counts, **gauges}
        self._histograms: Final = [("swarm_ledger_commit_duration_seconds", "", commits), *metrics.histograms()]

    def collect(self) -> Iterator[Family]:
        """Each metric, with what is declared and never happened as 0: a counter that begins at 1 has no rate."""
        build = GaugeMetricFamily("swarm_build_info", "The release of this root.", labels=["version", "python"])
        build.add_metric([__version__, platform.python_version()], 1.0)
        yield build
        for name, metric in METRICS.items():
            if metric.kind == "histogram":
                yield self._histogram(name, metric)
                continue
            make = CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily
            family = make(name, metric.help, labels=list(metric.labels))
            if (values := self._values.get(name)) is not None:
                for labels in sorted({*product(*metric.labels.values()), *values}):
                    family.add_metric(labels, values.get(labels, 0.0))
            yield family

    def _histogram(self, name: str, metric: Metric) -> Family:
        family = HistogramMetricFamily(name, metric.help, labels=list(metric.labels))
        for of, label, histogram in self._histograms:
            if of == name:
                family.add_metric([label] if metric.labels else [], histogram.buckets(), histogram.total)
        return family
