"""Tests for the worker's Prometheus endpoint."""

from __future__ import annotations

import urllib.request

import pytest
from prometheus_client.parser import text_string_to_metric_families as families

from swarm.errors import ConfigurationError
from swarm.protocol.poll import Stats
from swarm.system.net.bind import Bind
from swarm.worker.metrics import METRICS, GossipStats, serve_metrics


def test_gossip_and_grant_metrics() -> None:
    gossip = GossipStats(grants={"offer": 3, "future_method": 1}, announcements=9, missed=2, refused=1)
    with (
        serve_metrics(Bind(host="127.0.0.1", port=0), Stats, lambda: gossip) as url,
        urllib.request.urlopen(url) as response,  # noqa: S310 -- a local URL
    ):
        metrics = response.read().decode().splitlines()
    assert 'swarm_worker_grants_total{via="offer"} 3.0' in metrics
    assert 'swarm_worker_grants_total{via="want"} 0.0' in metrics
    assert "swarm_worker_announcements_total 9.0" in metrics
    assert "swarm_worker_announcements_missed_total 2.0" in metrics
    assert "swarm_worker_announcements_refused_total 1.0" in metrics


def test_worker_counters_and_port_conflict() -> None:
    stats = Stats(requests_sent=7, tasks_done=5, blocks_bytes=1_000)
    with serve_metrics(Bind(host="127.0.0.1", port=0), lambda: stats) as url:
        with urllib.request.urlopen(url) as response:  # noqa: S310 -- a local URL
            metrics = {
                sample.name: sample.value for family in families(response.read().decode()) for sample in family.samples
            }
        assert {name: metrics[name] for name, _, _ in METRICS.values()} == {
            "swarm_worker_requests_total": 7,
            "swarm_worker_requests_failed_total": 0,
            "swarm_worker_downloaded_bytes_total": 0,
            "swarm_worker_rows_total": 0,
            "swarm_worker_tasks_done_total": 5,
            "swarm_worker_tasks_failed_total": 0,
            "swarm_worker_peers": 0,
            "swarm_worker_results_bytes": 1_000,
        }
        port = int(url.split(":")[2].split("/")[0])
        in_use = Bind(host="127.0.0.1", port=port)
        with (
            pytest.raises(ConfigurationError, match=f"cannot serve metrics on 127.0.0.1:{port}"),
            serve_metrics(in_use, Stats),
        ):
            pass
