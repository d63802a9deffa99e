"""``--metrics-bind``: what a worker counts, for a Prometheus that watches its machine; off unless it is asked for.

The library and its server are imported only then. They answer in threads of their own and read numbers that the worker
keeps anyway.
"""

from __future__ import annotations

import platform
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

import attrs
import structlog

import swarm
from swarm.errors import ConfigurationError
from swarm.model import Via
from swarm.net.bind import Bind
from swarm.protocol.poll import Stats

__all__ = ["METRICS", "Heard", "serve_metrics"]

log = structlog.get_logger()

#: By the field of ``Stats`` that each is made of: its name, type, and what it says.
METRICS: Final = {
    "requests_sent": ("swarm_worker_requests_total", "counter", "Requests to sites."),
    "requests_failed": ("swarm_worker_requests_failed_total", "counter", "Those without an answer."),
    "bytes_downloaded": ("swarm_worker_downloaded_bytes_total", "counter", "Bytes of pages."),
    "items": ("swarm_worker_rows_total", "counter", "Rows that were made of them."),
    "tasks_done": ("swarm_worker_tasks_done_total", "counter", "Tasks that succeeded."),
    "tasks_failed": ("swarm_worker_tasks_failed_total", "counter", "Attempts that failed."),
    "peers": ("swarm_worker_peers", "gauge", "Connected libp2p peers."),
    "blocks_bytes": ("swarm_worker_results_bytes", "gauge", "What results take on the disk."),
}


#: By the field of ``Heard`` that each is made of.
HEARD_METRICS: Final = {
    "announcements": ("swarm_worker_announcements_total", "Announcements of tasks that were heard by gossip."),
    "missed": ("swarm_worker_announcements_missed_total", "Gaps in them: one or more that never came."),
    "refused": (
        "swarm_worker_announcements_refused_total",
        "Gossip that no root signed, or a repetition.",
    ),
}


@attrs.frozen(kw_only=True)
class Heard:
    """What was heard of tasks, and by which way they came."""

    grants: Mapping[str, int] = attrs.field(factory=dict)
    announcements: int = 0
    missed: int = 0
    refused: int = 0


@contextmanager
def serve_metrics(bind: Bind, stats: Callable[[], Stats], heard: Callable[[], Heard] = Heard) -> Iterator[str]:
    """Serve ``/metrics`` until the context is left.

    Args:
        bind: where; port 0 is a free one.
        stats: what was counted by now; called from other threads, as ``heard`` is.
        heard: what was heard of tasks by now.

    Returns:
        The URL.

    Raises:
        ConfigurationError: it can't listen there.
    """
    from prometheus_client import CollectorRegistry, ProcessCollector, start_http_server
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
    from prometheus_client.registry import Collector

    class Counted(Collector):
        def collect(self) -> Iterator[Metric]:
            build = GaugeMetricFamily("swarm_worker_build_info", "The release.", labels=["version", "python"])
            build.add_metric([swarm.__version__, platform.python_version()], 1.0)
            yield build
            now = stats()
            for field, (name, kind, text) in METRICS.items():
                make = CounterMetricFamily if kind == "counter" else GaugeMetricFamily
                yield make(name, text, value=getattr(now, field))
            told = heard()
            for field, (name, text) in HEARD_METRICS.items():
                yield CounterMetricFamily(name, text, value=getattr(told, field))
            grants = CounterMetricFamily("swarm_worker_grants_total", "Tasks that were given to it.", labels=["via"])
            for via in Via:
                grants.add_metric([via], told.grants.get(via, 0))
            yield grants

    registry = CollectorRegistry()
    registry.register(Counted())
    ProcessCollector(registry=registry)
    try:
        server, thread = start_http_server(bind.port, bind.host, registry)
    except OSError as fault:
        raise ConfigurationError(
            f"metrics can't be served on {bind}: {fault.strerror or fault}",
            hint="stop what listens there, or give another --metrics-bind",
        ) from fault
    url = f"{Bind(host=bind.host, port=server.server_port).url(tls=False)}/metrics"
    log.info("metrics_served", url=url)
    try:
        yield url
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
