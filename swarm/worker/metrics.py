"""The worker's counters, and its optional Prometheus endpoint, enabled by ``--metrics-bind``.

prometheus_client is imported only if needed. It serves the counters from its own threads.
"""

from __future__ import annotations

import platform
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

import attrs
import structlog

import swarm
from swarm.content.manifest import Manifest
from swarm.errors import ConfigurationError
from swarm.model import Via
from swarm.protocol.poll import Stats
from swarm.system.net.bind import Bind

log = structlog.get_logger()

#: The metric name, type and help text for each field of ``Stats``.
METRICS: Final = {
    "requests_sent": ("swarm_worker_requests_total", "counter", "Requests sent to sites."),
    "requests_failed": ("swarm_worker_requests_failed_total", "counter", "Requests that failed."),
    "bytes_downloaded": ("swarm_worker_downloaded_bytes_total", "counter", "Bytes of pages and inputs fetched."),
    "items": ("swarm_worker_rows_total", "counter", "Rows extracted."),
    "tasks_done": ("swarm_worker_tasks_done_total", "counter", "Tasks that succeeded."),
    "tasks_failed": ("swarm_worker_tasks_failed_total", "counter", "Attempts that failed."),
    "peers": ("swarm_worker_peers", "gauge", "Connected libp2p peers."),
    "blocks_bytes": ("swarm_worker_results_bytes", "gauge", "Disk space used by results."),
}


#: The metric name and help text for each field of ``GossipStats``.
GOSSIP_METRICS: Final = {
    "announcements": ("swarm_worker_announcements_total", "Task announcements received by gossip."),
    "missed": ("swarm_worker_announcements_missed_total", "Gaps of one or more missed announcements."),
    "refused": (
        "swarm_worker_announcements_refused_total",
        "Gossip messages rejected as replayed or not signed by a root.",
    ),
}


#: The sites that a worker is said to be working on are those of this many pages.
MAX_RECENT_URLS: Final = 32


class Counters:
    """The worker's statistics since it started."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._started_at = clock()
        self.requests_sent = 0
        self.requests_failed = 0
        self.items = 0
        self.bytes_downloaded = 0
        #: The bytes of inputs that were served to other workers.
        self.bytes_shared = 0
        self.tasks_done = 0
        self.tasks_failed = 0
        self.announcements = 0
        self.pages = 0
        #: The URLs of the latest pages, oldest first.
        self.recent_urls: deque[str] = deque(maxlen=MAX_RECENT_URLS)
        #: Keyed by ``Grant.via``.
        self.grants = Counter[str]()

    def add_downloaded(self, size_bytes: int) -> None:
        self.bytes_downloaded += size_bytes

    def add_result(self, manifest: Manifest) -> None:
        self.items += sum(outcome.record_count or 0 for outcome in manifest.outcomes)
        urls = [outcome.url for outcome in manifest.outcomes if outcome.reason is None]
        self.pages += len(urls)
        self.recent_urls.extend(filter(None, urls))

    def stats(self, *, peers: int, blocks_bytes: int) -> Stats:
        """Return a snapshot to send with a poll."""
        return Stats(
            uptime_s=self._clock() - self._started_at,
            requests_sent=self.requests_sent,
            requests_failed=self.requests_failed,
            items=self.items,
            bytes_downloaded=self.bytes_downloaded,
            tasks_done=self.tasks_done,
            tasks_failed=self.tasks_failed,
            peers=peers,
            blocks_bytes=blocks_bytes,
        )


@attrs.frozen(kw_only=True)
class GossipStats:
    """Counts of announcements, and of grants by how they were obtained."""

    grants: Mapping[str, int] = attrs.field(factory=dict)
    announcements: int = 0
    missed: int = 0
    refused: int = 0


@contextmanager
def serve_metrics(
    bind: Bind, stats: Callable[[], Stats], gossip_stats: Callable[[], GossipStats] = GossipStats
) -> Iterator[str]:
    """Serve ``/metrics`` for the duration of the context, and yield its URL.

    Args:
        bind: the listen address. Port 0 picks a free port.
        stats: returns the worker's counters. Called from other threads.
        gossip_stats: returns the gossip counters. Called from other threads.

    Raises:
        ConfigurationError: the address cannot be bound.
    """
    from prometheus_client import CollectorRegistry, ProcessCollector, start_http_server
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
    from prometheus_client.registry import Collector

    class WorkerCollector(Collector):
        def collect(self) -> Iterator[Metric]:
            build = GaugeMetricFamily("swarm_worker_build_info", "Worker version.", labels=["version", "python"])
            build.add_metric([swarm.__version__, platform.python_version()], 1.0)
            yield build
            snapshot = stats()
            for field, (name, kind, text) in METRICS.items():
                family = CounterMetricFamily if kind == "counter" else GaugeMetricFamily
                yield family(name, text, value=getattr(snapshot, field))
            gossip = gossip_stats()
            for field, (name, text) in GOSSIP_METRICS.items():
                yield CounterMetricFamily(name, text, value=getattr(gossip, field))
            grants = CounterMetricFamily("swarm_worker_grants_total", "Tasks granted to this worker.", labels=["via"])
            for via in Via:
                grants.add_metric([via], gossip.grants.get(via, 0))
            yield grants

    registry = CollectorRegistry()
    registry.register(WorkerCollector())
    ProcessCollector(registry=registry)
    try:
        server, thread = start_http_server(bind.port, bind.host, registry)
    except OSError as exc:
        raise ConfigurationError(
            f"cannot serve metrics on {bind}: {exc.strerror or exc}",
            hint="stop the process that uses this port, or choose another --metrics-bind",
        ) from exc
    url = f"{Bind(host=bind.host, port=server.server_port).url(tls=False)}/metrics"
    log.info("metrics_served", url=url)
    try:
        yield url
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
