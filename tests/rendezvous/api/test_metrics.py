"""Tests for the Prometheus metrics."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as openmetrics
from prometheus_client.parser import text_string_to_metric_families as families

from harness.api import ApiHarness, Worker, running_api
from rendezvous.api.metrics import METRICS, Metrics
from rendezvous.api.metrics_server import serve_metrics
from rendezvous.ledger.models.base import WorkerRef
from swarm.errors import ConfigurationError, LedgerUnavailable

#: Released metrics and their labels. Users' dashboards depend on them.
RELEASED_METRICS = {
    "swarm_http_requests_total": {"method", "route", "status"},
    "swarm_turns_total": {"way"},
    "swarm_turns_repeated_total": set(),
    "swarm_grants_total": {"via"},
    "swarm_asks_total": set(),
    "swarm_nudges_total": set(),
    "swarm_ledger_events_total": {"move"},
    "swarm_announcements_total": set(),
    "swarm_intake_total": {"outcome"},
    "swarm_tasks": {"status"},
    "swarm_workers": {"state"},
    "swarm_sessions": set(),
    "swarm_event_streams": set(),
}

#: Methods that the HTTP parser accepts but no route supports.
ODD_METHODS = ("PROPFIND", "MKCOL", "LOCK", "SEARCH", "REPORT", "SUBSCRIBE", "PURGE", "LINK")

Series = dict[tuple[str, frozenset[tuple[str, str]]], float]


async def text_of(api: ApiHarness, **headers: str) -> str:
    reply = await api.operator.get("/metrics", **headers)
    assert reply.status == 200
    return str(reply.body.decode())


async def series_of(api: ApiHarness) -> Series:
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in families(await text_of(api))
        for sample in family.samples
    }


def value(series: Series, name: str, **labels: str) -> float:
    return series[name, frozenset(labels.items())]


async def fail_all(worker: Worker, reasons: Iterable[str]) -> None:
    """Claim and fail one task per reason."""
    waiting = list(reasons)
    failed: list[dict[str, Any]] = []
    while waiting or failed:
        response = await worker.poll(failed=failed, free=64, want=min(64, len(waiting)))
        failed = [
            {"task": grant["task"]["id"], "fence": grant["fence"], "reason": waiting.pop(), "retryable": False}
            for grant in response.get("grants", ())
        ]


async def test_metrics_reflect_activity(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 4)
        await fail_all(alice, ["tls", "tls", "of_a_plugin"])
        text = await text_of(api)
        assert 'swarm_tasks{status="pending"} 1' in text
        assert 'swarm_grants_total{via="want"} 3' in text
        assert 'swarm_workers{state="ready"} 1' in text
        series = await series_of(api)
        assert value(series, "swarm_dead_letters_total", reason="tls") == 2
        assert value(series, "swarm_dead_letters_total", reason="other") == 1
        assert value(series, "swarm_dead_letters_total", reason="dns") == 0
        assert value(series, "swarm_failed_tasks", reason="tls") == 2
        assert value(series, "swarm_jobs_running") == 1
        assert value(series, "swarm_task_start_delay_seconds_count", tier="bulk") == 3
        assert value(series, "swarm_http_requests_total", method="POST", route="/v1/tasks", status="200") == 1
        assert value(series, "swarm_http_request_duration_seconds_count", route="/v1/tasks") == 1
        assert value(series, "swarm_turn_duration_seconds_count") == value(series, "swarm_turns_total", way="http")
        assert value(series, "swarm_ledger_commit_duration_seconds_count") > 0
        assert value(series, "swarm_store_free_bytes") <= value(series, "swarm_store_size_bytes")
        assert value(series, "process_resident_memory_bytes") > 0


async def test_every_declared_metric_is_exported_in_both_formats(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        exported = {
            f"{family.name}_total" if family.type == "counter" else family.name: family.type
            for family in families(await text_of(api))
        }
        assert {name: metric.kind for name, metric in METRICS.items()}.items() <= exported.items()
        reply = await api.operator.get("/metrics", Accept="application/openmetrics-text; version=1.0.0")
        assert reply.headers["Content-Type"].startswith("application/openmetrics-text; version=1.0.0")
        assert len(list(openmetrics(reply.body.decode()))) == len(exported)


async def test_metrics_of_earlier_releases_keep_their_names_and_labels(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await api.anyone.get("/healthz")
        labels = {name: {label for label, _ in labels} for name, labels in await series_of(api)}
        assert RELEASED_METRICS.items() <= labels.items()
        api.server.alerts.begin("queue_old", "it waits", hint="add workers")
        assert value(await series_of(api), "swarm_alerts", code="queue_old") == 1


@pytest.mark.slow
async def test_metric_cardinality_is_bounded(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")

        async def generate_traffic(count: int) -> None:
            """Use many distinct workers, hosts, failure reasons, paths and methods."""
            for item in range(count):
                api.server.fleet.get_or_create(WorkerRef(f"0x{item:040x}", f"instance-{item}"), f"0x{item:040x}")
            new_tasks = [
                {"kind": "noop", "urls": [f"http://h{item}-{count}.example/"], "tier": f"t{item}"}
                for item in range(count)
            ]
            assert (await carol.post("/v1/tasks", {"tasks": new_tasks[:500]})).status == 200
            await fail_all(alice, (f"odd_{item}" for item in range(min(count, 200))))
            for item in range(min(count, 100)):
                assert (await api.anyone.get(f"/nowhere-{item}")).status == 404
                assert (await api.anyone.call(ODD_METHODS[item % len(ODD_METHODS)], "/v1/tasks")).status == 405
                assert (await carol.get(f"/v1/tasks/{item}")).status == 404
                assert (await carol.get(f"/v1/jobs/{item}")).status == 404

        await generate_traffic(2)
        await series_of(api)  # itself a request
        few = await series_of(api)
        await generate_traffic(3_000)
        many = await series_of(api)
        assert value(many, "swarm_workers", state="offline") == 3_000
        assert {name for name in many.keys() ^ few.keys() if name[0] != "swarm_alerts"} == set()
        assert len(many) < 1_000


async def test_other_metrics_survive_ledger_outage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api, serve_metrics(api.server, "127.0.0.1", 0) as url:

        async def unavailable(*_: object, **__: object) -> None:
            raise LedgerUnavailable("ledger.sqlite", "disk I/O error")

        monkeypatch.setattr(api.server.ledger, "read", unavailable)
        async with api.http.get(url) as response:
            text = await response.text()
        assert "\nswarm_ledger_up 0" in text
        assert "\nswarm_tasks{" not in text
        assert '\nswarm_workers{state="ready"} 0' in text


async def test_separate_metrics_listener_needs_no_key(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api, serve_metrics(api.server, "127.0.0.1", 0) as url:
        assert (await api.anyone.get("/metrics")).status == 401
        async with api.http.get(url) as response:
            assert response.status == 200
            assert re.search(r"^swarm_build_info\{.*version=", await response.text(), re.MULTILINE)
        async with api.http.get(url.replace("/metrics", "/v1/status")) as response:
            assert response.status == 404
        port = int(url.split(":")[2].split("/")[0])
        with pytest.raises(ConfigurationError, match=rf"cannot serve metrics on 127.0.0.1:{port}"):
            async with serve_metrics(api.server, "127.0.0.1", port):
                pass
    async with aiohttp.ClientSession() as http:
        with pytest.raises(aiohttp.ClientConnectorError):
            await http.get(url)


async def test_prefetch_capacity_is_not_counted_as_free_slots(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await (await api.worker("alice")).poll(free=14)  # of 8 slots
        status = (await api.operator.get("/v1/status")).data
        (alice,) = (await api.operator.get("/v1/workers")).data["items"]

        assert (status["slots"], status["free_slots"], alice["free"]) == (8, 8, 8)
        assert "\nswarm_free_slots 8" in await text_of(api)


async def test_only_running_tasks_make_slots_busy(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        await api.submit(api.operator, 3)
        await (await api.worker("alice")).poll(free=14, want=3)  # it could still prefetch more than its 8 slots
        await (await api.worker("bob")).poll(free=0)  # as while it waits for vouchers
        status = (await api.operator.get("/v1/status")).data

        assert (status["slots"], status["free_slots"]) == (16, 13)
        assert "\nswarm_free_slots 13" in await text_of(api)


def test_undeclared_metric_raises_key_error() -> None:
    with pytest.raises(KeyError):
        Metrics().count("swarm_surprises_total")
    with pytest.raises(KeyError):
        Metrics().observe("swarm_surprises_seconds", 1.0)
