"""Tests for raising, resolving and delivering alerts."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import hmac
import json
import os
import random
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from structlog.testing import capture_logs

from harness.api import ApiHarness, Worker, full_disk, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.alerts import watch as watch_module
from rendezvous.alerts.board import Alert, Alerts
from rendezvous.alerts.watch import (
    BLOCKED,
    EXECUTOR_ERRORS,
    LEASES_EXPIRED,
    LEDGER_UNAVAILABLE,
    QUEUE_OLD,
    STORE_FULL,
    SUCCESS_LOW,
    Tally,
)
from rendezvous.alerts.webhook import MAX_QUEUED, Webhook, read_secret
from rendezvous.settings import RootSettings
from rendezvous.wiring import webhook_of
from swarm.errors import ConfigurationError, StoreFull
from swarm.ipfs.cid import raw_cid

SECRET = b"a secret of the tests"


# The alert registry


def _alerts(now: float = 100.0) -> tuple[Alerts, list[tuple[str, str, bool]]]:
    alerts, notifications = Alerts(wall=lambda: now), []
    alerts.subscribe(lambda alert, begins: notifications.append((alert.code, alert.subject, begins)))
    return alerts, notifications


def test_listeners_are_notified_once_at_start_and_end() -> None:
    alerts, notifications = _alerts()
    for message in ("bad", "worse"):
        alerts.begin("disk", message, hint="delete something", since=90.0)
    assert [(alert.message, alert.since) for alert in alerts.active] == [("worse", 90.0)]
    alerts.end("disk")
    alerts.end("disk")
    assert notifications == [("disk", "", True), ("disk", "", False)]
    assert alerts.active == ()


def test_alerts_are_keyed_by_subject() -> None:
    alerts, notifications = _alerts()
    for host in ("a", "b", "c"):
        alerts.begin("blocks", "x", hint="y", subject=host)
    alerts.end_all_except("blocks", ["b"])
    assert [alert.subject for alert in alerts.active] == ["b"]
    assert sorted(subject for _, subject, begins in notifications if not begins) == ["a", "c"]


def test_active_alerts_are_capped() -> None:
    alerts, notifications = _alerts()
    with capture_logs() as logs:
        for _ in range(3):  # detectors repeat their alerts
            for number in range(300):
                alerts.begin("low", "x", hint="y", subject=str(number))
    assert len(alerts.active) == len(notifications) == 200
    assert [line["active"] for line in logs if line["event"] == "alerts_not_listed"] == [200]
    alerts.end("low", "0")
    with capture_logs() as logs:
        for number in range(300, 310):
            alerts.begin("low", "x", hint="y", subject=str(number))
    assert [line["event"] for line in logs] == ["alert_began", "alerts_not_listed"]


def test_tally_discards_counts_outside_window() -> None:
    tally = Tally()
    for at in (0.0, 30.0, 61.0):
        tally.add("a", at=at)
    tally.add("b", at=599.0)
    assert tally.counts(now=599.0) == {"a": 3, "b": 1}
    assert tally.counts(now=601.0) == {"a": 1, "b": 1}
    assert tally.counts(now=1e6) == {}


# Alert conditions


@pytest.fixture(autouse=True)
def _short_check_interval(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_module, "CHECK_INTERVAL_S", 0.02)


async def _active_alerts(harness: ApiHarness) -> dict[str, dict[str, Any]]:
    return {alert["code"]: alert for alert in (await harness.operator.get("/v1/alerts")).data["items"]}


async def _until(probe: Callable[[], Any]) -> Any:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        while True:
            result = await probe()
            if result:
                return result
            await asyncio.sleep(0.01)


async def _fail(worker: Worker, number: int, reason: str) -> None:
    for _ in range(0, number, 8):
        grants = (await worker.poll(want=8)).get("grants", [])
        failed = [{"task": grant["task"]["id"], "fence": grant["fence"], "reason": reason} for grant in grants]
        await worker.poll(free=0, failed=failed)


async def test_low_success_alert_names_only_the_failing_worker(tmp_path: Path) -> None:
    async with running_api(tmp_path) as harness:
        alice, bob, carol = await harness.worker("alice"), await harness.worker("bob"), await harness.requester("carol")
        await harness.submit(carol, 32)
        grants = (await bob.poll(want=8))["grants"]
        await bob.poll(free=0, done=[bob.done(grant) for grant in grants])
        await _fail(alice, 24, "http_4xx")
        alert = await _until(lambda: _find_alert(harness, SUCCESS_LOW))
        assert alert["subject"] == alice.address
        assert "0 of the last 24" in alert["message"]
        assert "swarm-root revoke" in alert["hint"]
        (shown,) = (await harness.operator.get("/v1/status")).data["alerts"]
        assert shown["code"] == SUCCESS_LOW
        assert 'swarm_alerts{code="worker_success_low"} 1' in (await harness.operator.get("/metrics")).body.decode()


async def test_executor_errors_raise_an_alert_for_the_kind_instead_of_the_worker(tmp_path: Path) -> None:
    async with running_api(tmp_path) as harness:
        alice, carol = await harness.worker("alice"), await harness.requester("carol")
        await harness.submit(carol, 24)
        await _fail(alice, 24, "executor_error")

        async def has_counted_all() -> bool:
            alert = await _find_alert(harness, EXECUTOR_ERRORS)
            return alert is not None and alert["message"] == f"24 executor errors in {alert['subject']} tasks in 10 min"

        await _until(has_counted_all)
        alerts = await _active_alerts(harness)
        assert list(alerts) == [EXECUTOR_ERRORS]
        assert alerts[EXECUTOR_ERRORS]["subject"] != alice.address
        assert "revoke" not in alerts[EXECUTOR_ERRORS]["hint"]


async def _find_alert(harness: ApiHarness, code: str) -> dict[str, Any] | None:
    return (await _active_alerts(harness)).get(code)


async def test_blocking_host_raises_alert(tmp_path: Path) -> None:
    async with running_api(tmp_path, alert_blocks=2, host_rate=0.0) as harness:
        alice, carol = await harness.worker("alice"), await harness.requester("carol")
        tasks = [{"kind": "noop", "urls": [f"http://strict.example/{number}"]} for number in range(3)]
        await carol.post("/v1/tasks", {"tasks": tasks})
        await _fail(alice, 3, "blocked")
        alert = await _until(lambda: _find_alert(harness, BLOCKED))
        assert alert["subject"] == "strict.example"
        assert "swarm-root pause --host strict.example" in alert["hint"]


async def test_store_full_alert_ends_when_space_is_freed(tmp_path: Path) -> None:
    async with running_api(tmp_path, max_disk=3_000) as harness:
        stored, body = os.urandom(1_000), os.urandom(2_500)
        store = harness.server.store
        await store.put(raw_cid(stored), stored)
        with pytest.raises(StoreFull):
            await store.put(raw_cid(body), body)
        alert = await _until(lambda: _find_alert(harness, STORE_FULL))
        assert "--max-disk" in alert["hint"]
        await store.delete(raw_cid(stored))
        await store.put(raw_cid(body), body)

        await _until(lambda: _is_resolved(harness, STORE_FULL))


async def _is_resolved(harness: ApiHarness, code: str) -> bool:
    return await _find_alert(harness, code) is None


@pytest.mark.slow
async def test_ledger_unavailable_alert_ends_on_recovery(tmp_path: Path) -> None:
    async with running_api(tmp_path) as harness:
        with full_disk(tmp_path):
            task = {"kind": "noop", "urls": ["http://tea.example/"]}
            assert (await harness.operator.post("/v1/tasks", {"tasks": [task]})).status == 503
            alert = await _until(lambda: _find_alert(harness, LEDGER_UNAVAILABLE))
            assert "free up disk space" in alert["hint"]
        await _until(lambda: _is_resolved(harness, LEDGER_UNAVAILABLE))


async def test_old_queue_alert_ends_when_queue_empties(tmp_path: Path) -> None:
    async with running_api(tmp_path, alert_queue_age=0.05) as harness:
        alice, carol = await harness.worker("alice"), await harness.requester("carol")
        await harness.submit(carol, 1)
        alert = await _until(lambda: _find_alert(harness, QUEUE_OLD))
        assert alert["lasts_s"] >= 0.05  # measured from when the task became ready
        await alice.poll(want=1)

        await _until(lambda: _is_resolved(harness, QUEUE_OLD))


async def test_expired_leases_raise_alert(tmp_path: Path) -> None:
    async with running_api(tmp_path, alert_expiries=2, first_lease=0.1) as harness:
        alice, carol = await harness.worker("alice"), await harness.requester("carol")
        await harness.submit(carol, 2)
        await alice.poll(want=2)
        alert = await _until(lambda: _find_alert(harness, LEASES_EXPIRED))
        assert alert["message"].startswith("2 leases expired")


# The webhook


class Receiver:
    """A webhook endpoint with scripted response statuses."""

    def __init__(self) -> None:
        self.statuses: list[int] = []
        self.received: list[tuple[dict[str, Any], str | None]] = []
        self.arrived = asyncio.Event()
        self.unblock: asyncio.Event | None = None

    async def handle(self, request: web.Request) -> web.Response:
        body = await request.read()
        header = request.headers.get("X-Swarm-Signature")
        if header is not None:
            stamp, digest = (part.split("=", 1)[1] for part in header.split(","))
            assert digest == hmac.new(SECRET, f"{stamp}.".encode() + body, hashlib.sha256).hexdigest()
        self.received.append((json.loads(body), header))
        self.arrived.set()
        if self.unblock is not None:
            await self.unblock.wait()
        return web.Response(status=self.statuses.pop(0) if self.statuses else 204, headers={"Location": "/elsewhere"})

    async def wait_for(self, number: int) -> list[dict[str, Any]]:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            while len(self.received) < number:
                self.arrived.clear()
                await self.arrived.wait()
        return [body for body, _ in self.received]


@contextlib.asynccontextmanager
async def _receiving() -> AsyncIterator[tuple[Receiver, str]]:
    receiver, app = Receiver(), web.Application()
    app.router.add_post("/hook", receiver.handle)
    async with TestServer(app) as server:
        yield receiver, str(server.make_url("/hook"))


@contextlib.asynccontextmanager
async def _posting(url: str, *, secret: bytes | None = SECRET) -> AsyncIterator[Webhook]:
    hook = Webhook(
        url,
        secret=secret,
        swarm="tests",
        network_id="net",
        wall=lambda: 1_000.0,
        rng=random.Random(1),
        waits_s=(0.01, 0.01),
    )
    running = asyncio.create_task(hook.run())
    try:
        yield hook
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


ALERT = Alert(code="disk", message="full", hint="delete something", since=900.0, subject="root")


async def test_webhook_posts_signed_messages_in_order() -> None:
    async with _receiving() as (receiver, url), _posting(url) as hook:
        hook.enqueue(ALERT, True)
        hook.enqueue(ALERT, False)
        began, ended = await receiver.wait_for(2)
    assert (began["state"], ended["state"]) == ("began", "ended")
    assert (began["swarm"], began["network_id"], began["at"]) == ("tests", "net", 1_000.0)
    assert began["alert"] == {
        "code": "disk", "subject": "root", "message": "full", "hint": "delete something", "since": 900.0
    }  # fmt: skip
    assert receiver.received[0][1] is not None


async def test_webhook_retries_with_same_id_then_gives_up() -> None:
    async with _receiving() as (receiver, url), _posting(url, secret=None) as hook:
        receiver.statuses = [500, 429, 503, 204]
        hook.enqueue(ALERT, True)
        hook.enqueue(ALERT, False)
        attempts = await receiver.wait_for(4)
    assert [body["state"] for body in attempts] == ["began"] * 3 + ["ended"]
    assert len({body["id"] for body in attempts}) == 2
    assert receiver.received[0][1] is None


@pytest.mark.parametrize("status", [400, 404, 302])
async def test_webhook_does_not_retry_permanent_errors(status: int) -> None:
    async with _receiving() as (receiver, url), _posting(url) as hook:
        receiver.statuses = [status]
        hook.enqueue(ALERT, True)
        hook.enqueue(ALERT, False)
        assert [body["state"] for body in await receiver.wait_for(2)] == ["began", "ended"]


async def test_unresponsive_webhook_does_not_block() -> None:
    async with _receiving() as (receiver, url), _posting(url) as hook:
        receiver.unblock = asyncio.Event()
        for _ in range(2 * MAX_QUEUED):
            hook.enqueue(ALERT, True)  # doesn't wait, and is bounded
        await receiver.wait_for(1)
        assert len(hook) <= MAX_QUEUED
        receiver.unblock.set()
    async with _posting("http://127.0.0.1:9/hook") as hook:
        hook.enqueue(ALERT, True)

        async def is_drained() -> bool:
            return not len(hook)

        assert await _until(is_drained)


async def test_webhook_may_use_loopback_address(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_bytes(SECRET + b"\n")
    secret.chmod(0o600)
    async with (
        _receiving() as (receiver, url),
        running_api(tmp_path, alert_webhook=url, alert_secret_file=secret, alert_queue_age=0.05) as harness,
    ):
        alice, carol = await harness.worker("alice"), await harness.requester("carol")
        await harness.submit(carol, 1)
        (began,) = await receiver.wait_for(1)
        assert (began["alert"]["code"], began["state"]) == (QUEUE_OLD, "began")
        await alice.poll(want=1)
        assert [body["state"] for body in await receiver.wait_for(2)] == ["began", "ended"]


@pytest.mark.parametrize(("holds", "posted"), [(True, ["queue_old", "wallet_empty"]), (False, ["wallet_empty"])])
async def test_only_leader_posts_cluster_wide_alerts(holds: bool, posted: list[str]) -> None:
    alerts, _ = _alerts()
    charter = SimpleNamespace(name="tests", network_id="net")
    this_root: Any = SimpleNamespace(
        alerts=alerts,
        ledger=SimpleNamespace(cluster=SimpleNamespace(holds=lambda role: holds)),
        publisher=SimpleNamespace(charter=charter),
        wall=lambda: 1.0,
    )
    async with _receiving() as (receiver, url):
        hook = webhook_of(RootSettings(alert_webhook=url), this_root)
        assert hook is not None
        running = asyncio.create_task(hook.run())
        alerts.begin(QUEUE_OLD, "x", hint="y")
        alerts.begin("wallet_empty", "x", hint="y")  # raised only on the root that runs the reconciler
        received = await receiver.wait_for(len(posted))
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert [body["alert"]["code"] for body in received] == posted


def test_secret_file_is_validated_and_requires_webhook(tmp_path: Path) -> None:
    path = tmp_path / "secret"
    with pytest.raises(ConfigurationError, match="does not exist"):
        read_secret(path)
    path.write_text("short")
    path.chmod(0o600)
    with pytest.raises(ConfigurationError, match="16 characters"):
        read_secret(path)
    path.write_text("long enough for a secret")
    path.chmod(0o644)
    with pytest.raises(ConfigurationError, match="readable by others"):
        read_secret(path)
    with pytest.raises(ConfigurationError, match="--alert-webhook"):
        RootSettings(alert_secret_file=path).check()
