"""``/metrics`` as Prometheus reads it."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from prometheus_client.openmetrics.parser import text_string_to_metric_families as openmetrics
from prometheus_client.parser import text_string_to_metric_families as families

from rendezvous.api.metrics import METRICS, Metrics
from rendezvous.api.metrics_server import serve_metrics
from rendezvous.ledger.models.base import WorkerRef
from swarm.errors import ConfigurationError, LedgerUnavailable
from tests.rendezvous.api_harness import ApiHarness, Worker, running_api

#: What earlier releases had, with its labels: dashboards name them.
KEPT = {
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

#: Of WebDAV and others: the parser knows them, no route does.
ODD_METHODS = ("PROPFIND", "MKCOL", "LOCK", "SEARCH", "REPORT", "SUBSCRIBE", "PURGE", "LINK")

Series = dict[tuple[str, frozenset[tuple[str, str]]], float]


async def text_of(stage: ApiHarness, **headers: str) -> str:
    reply = await stage.operator.get("/metrics", **headers)
    assert reply.status == 200
    return str(reply.body.decode())


async def series_of(stage: ApiHarness) -> Series:
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in families(await text_of(stage))
        for sample in family.samples
    }


def value(series: Series, name: str, **labels: str) -> float:
    return series[name, frozenset(labels.items())]


async def fail_all(worker: Worker, reasons: Iterable[str]) -> None:
    """Take as many tasks as there are reasons, and fail each for one."""
    waiting = list(reasons)
    failed: list[dict[str, Any]] = []
    while waiting or failed:
        answer = await worker.poll(failed=failed, free=64, want=min(64, len(waiting)))
        failed = [
            {"task": grant["task"]["id"], "fence": grant["fence"], "reason": waiting.pop(), "retryable": False}
            for grant in answer.get("grants", ())
        ]


async def test_metrics_say_what_happened(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")
        await stage.submit(carol, 4)
        await fail_all(alice, ["tls", "tls", "of_a_plugin"])
        text = await text_of(stage)
        assert 'swarm_tasks{status="pending"} 1' in text
        assert 'swarm_grants_total{via="want"} 3' in text
        assert 'swarm_workers{state="ready"} 1' in text
        series = await series_of(stage)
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


async def test_every_declared_metric_is_told_in_both_formats(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        told = {
            f"{family.name}_total" if family.type == "counter" else family.name: family.type
            for family in families(await text_of(stage))
        }
        assert {name: metric.kind for name, metric in METRICS.items()}.items() <= told.items()
        reply = await stage.operator.get("/metrics", Accept="application/openmetrics-text; version=1.0.0")
        assert reply.headers["Content-Type"].startswith("application/openmetrics-text; version=1.0.0")
        assert len(list(openmetrics(reply.body.decode()))) == len(told)


async def test_metrics_of_earlier_releases_keep_their_names_and_labels(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await stage.anyone.get("/healthz")
        labels = {name: {label for label, _ in labels} for name, labels in await series_of(stage)}
        assert KEPT.items() <= labels.items()
        stage.server.alerts.begin("queue_old", "it waits", hint="add workers")
        assert value(await series_of(stage), "swarm_alerts", code="queue_old") == 1


async def test_whoever_comes_and_whatever_is_asked_metrics_stay_as_many(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        alice, carol = await stage.worker("alice"), await stage.requester("carol")

        async def live(crowd: int) -> None:
            """Workers come, hosts are asked, tasks fail for odd reasons, somebody tries odd paths and methods."""
            for one in range(crowd):
                stage.server.fleet.get_or_create(WorkerRef(f"0x{one:040x}", f"instance-{one}"), f"0x{one:040x}")
            made = [
                {"kind": "noop", "urls": [f"http://h{one}-{crowd}.example/"], "tier": f"t{one}"} for one in range(crowd)
            ]
            assert (await carol.post("/v1/tasks", {"tasks": made[:500]})).status == 200
            await fail_all(alice, (f"odd_{one}" for one in range(min(crowd, 200))))
            for one in range(min(crowd, 100)):
                assert (await stage.anyone.get(f"/nowhere-{one}")).status == 404
                assert (await stage.anyone.call(ODD_METHODS[one % len(ODD_METHODS)], "/v1/tasks")).status == 405
                assert (await carol.get(f"/v1/tasks/{one}")).status == 404
                assert (await carol.get(f"/v1/jobs/{one}")).status == 404

        await live(2)
        await series_of(stage)  # itself a request
        few = await series_of(stage)
        await live(3_000)
        many = await series_of(stage)
        assert value(many, "swarm_workers", state="offline") == 3_000
        assert {name for name in many.keys() ^ few.keys() if name[0] != "swarm_alerts"} == set()
        assert len(many) < 1_000


async def test_a_ledger_that_is_away_is_told_and_takes_nothing_else_with_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_api(tmp_path) as stage, serve_metrics(stage.server, "127.0.0.1", 0) as url:

        async def away(*_: object, **__: object) -> None:
            raise LedgerUnavailable("ledger.sqlite", "disk I/O error")

        monkeypatch.setattr(stage.server.ledger, "read", away)
        async with stage.http.get(url) as answer:
            text = await answer.text()
        assert "\nswarm_ledger_up 0" in text
        assert "\nswarm_tasks{" not in text
        assert '\nswarm_workers{state="ready"} 0' in text


async def test_metrics_are_served_without_a_key_where_they_have_an_address_of_their_own(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage, serve_metrics(stage.server, "127.0.0.1", 0) as url:
        assert (await stage.anyone.get("/metrics")).status == 401
        async with stage.http.get(url) as answer:
            assert answer.status == 200
            assert re.search(r"^swarm_build_info\{.*version=", await answer.text(), re.MULTILINE)
        async with stage.http.get(url.replace("/metrics", "/v1/status")) as answer:
            assert answer.status == 404
        port = int(url.split(":")[2].split("/")[0])
        with pytest.raises(ConfigurationError, match=rf"can't be served on 127.0.0.1:{port}"):
            async with serve_metrics(stage.server, "127.0.0.1", port):
                pass
    async with aiohttp.ClientSession() as http:
        with pytest.raises(aiohttp.ClientConnectorError):
            await http.get(url)


async def test_tasks_that_a_worker_takes_ahead_are_no_free_slots(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        await (await stage.worker("alice")).poll(free=14)  # of 8 slots
        status = (await stage.operator.get("/v1/status")).data
        (alice,) = (await stage.operator.get("/v1/workers")).data["items"]

        assert (status["slots"], status["free_slots"], alice["free"]) == (8, 8, 8)
        assert "\nswarm_free_slots 8" in await text_of(stage)


def test_a_metric_that_was_not_declared_is_a_defect() -> None:
    with pytest.raises(KeyError):
        Metrics().count("swarm_surprises_total")
    with pytest.raises(KeyError):
        Metrics().observe("swarm_surprises_seconds", 1.0)
