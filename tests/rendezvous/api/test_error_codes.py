"""End-to-end tests for each policy rejection, and that ``why`` reports the same reason.

The policy and ledger tests cover the rules in detail with a fake clock. These cover the path from claim to response.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncIterator, Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from harness.api import HELLO, ApiHarness, Caller, Reply, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.ledger.models.admin_ops import SetAntiAffinity
from rendezvous.ledger.models.ops import HoldHost, SetHostPace
from rendezvous.ledger.policy import affinity, quarantine
from rendezvous.ledger.policy.hours import parse_hours
from swarm.system.text.hours import Hours
from swarm.wire import Hello, NewTask

HOST = "site.example"


class Scenario:
    """An API server with one requester, and helpers for tasks on a single host."""

    def __init__(self, api: ApiHarness, carol: Caller) -> None:
        self.api = api
        self.carol = carol

    async def worker(self, name: str, **hello: Any) -> Worker:
        """Enrol a worker and make it live."""
        worker = await self.api.worker(name)
        payload = Hello(**{"version": HELLO.version, "kinds": HELLO.kinds, "slots": 8, **hello})
        await worker.poll(hello=payload, free=0)
        return worker

    async def tasks(self, number: int, **task: Any) -> list[str]:
        new_tasks = [
            NewTask(**{"kind": "noop", "urls": (f"http://{HOST}/{item}",), "max_attempts": 9, **task})
            for item in range(number)
        ]
        return [item["id"] for item in (await self.carol.post("/v1/tasks", {"tasks": new_tasks})).data["tasks"]]

    async def claim(self, worker: Worker, task: str) -> Reply:
        return await worker.post(f"/v1/tasks/{task}/claim", {"boot": worker.boot})

    async def granted(self, worker: Worker, task: str) -> int:
        return int((await self.claim(worker, task)).data["fence"])

    async def blocked(self, worker: Worker, task: str, retry_after_s: float | None = 1e7) -> None:
        """Claim a task and report that the site blocked the worker."""
        fence = await self.granted(worker, task)
        payload = {"fence": fence, "reason": "blocked", "detail": "HTTP 429", "retry_after_s": retry_after_s}
        assert (await worker.post(f"/v1/tasks/{task}/fail", payload)).status == 200

    async def refusal(self, worker: Worker, task: str) -> Mapping[str, Any]:
        """Return the error for a claim, after checking that ``why`` reports the same one."""
        reply = await self.claim(worker, task)
        assert reply.status == 409, reply.body
        error: dict[str, Any] = reply.body["error"]
        why = (await self.carol.get(f"/v1/tasks/{task}/why")).data
        (payload,) = [row["refusal"] for row in why["workers"] if row["worker"] == worker.address]
        assert payload["code"] == error["code"]
        assert without_numbers(payload["message"]) == without_numbers(error["message"])
        assert len(error["message"]) > 20, "the message is too short to be helpful"
        return error

    async def code(self, worker: Worker, task: str) -> str:
        return str((await self.refusal(worker, task))["code"])

    async def admin(self, call: str, **payload: Any) -> Any:
        return (await self.api.operator.post(f"/v1/admin/{call}", payload)).data


def without_numbers(message: str) -> str:
    """Mask numbers, because durations change between two requests."""
    return re.sub(r"\d+(\.\d+)?", "#", message)


@contextlib.asynccontextmanager
async def open_scenario(tmp_path: Path, **settings: Any) -> AsyncIterator[Scenario]:
    """Start a scenario. Per-host rate limits are off by default."""
    async with running_api(tmp_path, **{"host_rate": 0.0, **settings}) as api:
        yield Scenario(api, await api.requester("carol"))


def later_hours() -> tuple[str, Hours]:
    """Return region hours that start two hours from now."""
    begins = datetime.now(UTC) + timedelta(hours=2)
    return parse_hours(f"eu=UTC,{begins:%H}:00-{begins + timedelta(hours=1):%H}:00")


async def test_unmet_kind_region_and_profile_requirements(tmp_path: Path) -> None:
    async with open_scenario(tmp_path) as scenario:
        alice = await scenario.worker("alice", labels=("profile:osaka",), region="eu")
        bob = await scenario.worker("bob")
        (crawl,) = await scenario.tasks(1, kind="crawl")
        assert await scenario.code(alice, crawl) == "kind_unsupported"
        (regional,) = await scenario.tasks(1, requires={"region": "us"})
        assert await scenario.code(alice, regional) == "requires_unmet"
        first, second = await scenario.tasks(2, requires={"profile": "osaka"})
        assert await scenario.code(bob, first) == "profile"
        await scenario.granted(alice, first)
        assert await scenario.code(alice, second) == "profile_maturing"


async def test_repeatedly_blocked_profile_is_retired(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_scenario(tmp_path) as scenario:
        monkeypatch.setattr(affinity, "RETIRED_AFTER", 1)
        alice = await scenario.worker("alice", labels=("profile:osaka",))
        first, second = await scenario.tasks(2, requires={"profile": "osaka"})
        await scenario.blocked(alice, first, retry_after_s=None)
        assert await scenario.code(alice, second) == "profile_retired"


async def test_session_sticks_to_its_first_worker(tmp_path: Path) -> None:
    async with open_scenario(tmp_path) as scenario:
        alice, bob = await scenario.worker("alice"), await scenario.worker("bob")
        first, second = await scenario.tasks(2, requires={"session": "basket-7"})
        await scenario.granted(alice, first)
        assert await scenario.code(bob, second) == "session_elsewhere"
        await scenario.granted(alice, second)


async def test_pause_error_includes_reason(tmp_path: Path) -> None:
    async with open_scenario(tmp_path) as scenario:
        alice = await scenario.worker("alice")
        (task,) = await scenario.tasks(1)
        job = (await scenario.carol.get(f"/v1/tasks/{task}")).data["job"]
        for target in ({}, {"host": HOST}, {"job": job}):
            await scenario.admin("pause", why="its owner called", **target)
            refusal = await scenario.refusal(alice, task)
            assert refusal["code"] == "paused"
            assert refusal["message"].endswith("its owner called")
            await scenario.admin("resume", **target)
        await scenario.granted(alice, task)


async def test_unpinned_version_is_rejected(tmp_path: Path) -> None:
    async with open_scenario(tmp_path) as scenario:
        alice = await scenario.worker("alice")
        (task,) = await scenario.tasks(1)
        await scenario.admin("approve-version", name="noop", version="2", why="1 is broken")
        assert await scenario.code(alice, task) == "version_not_approved"


async def test_held_rate_limited_and_busy_host(tmp_path: Path) -> None:
    async with open_scenario(tmp_path) as scenario:
        alice = await scenario.worker("alice")
        ledger = scenario.api.server.ledger
        first, second, third = await scenario.tasks(3)
        await ledger.call(HoldHost(host=HOST, for_s=60.0, why="its robots.txt can't be read (timeout)"))
        assert await scenario.code(alice, first) == "host_held"
        await ledger.call(HoldHost(host=HOST, for_s=0.0, why=""))
        await ledger.call(SetHostPace(host=HOST, rate_per_s=0.01, burst=1.0))
        await scenario.granted(alice, first)
        assert await scenario.code(alice, second) == "host_paced"
        await ledger.call(SetHostPace(host=HOST, rate_per_s=0.01, burst=1.0, one_at_a_time=True))
        assert await scenario.code(alice, third) == "host_busy"


async def test_swarm_rate_limit(tmp_path: Path) -> None:
    async with open_scenario(tmp_path, swarm_rate=0.01) as scenario:
        alice, bob = await scenario.worker("alice"), await scenario.worker("bob")
        tasks = await scenario.tasks(6)
        for task in tasks[:5]:
            await scenario.granted(alice, task)
        assert await scenario.code(alice, tasks[5]) == "swarm_paced"
        response = await bob.poll(want=1)
        assert response["retry_after_s"] > 1


async def test_blocked_and_quarantined_workers(tmp_path: Path) -> None:
    async with open_scenario(tmp_path) as scenario:
        alice, bob = await scenario.worker("alice"), await scenario.worker("bob")
        first, second = await scenario.tasks(2)
        await scenario.blocked(alice, first)
        refusal = await scenario.refusal(alice, second)
        assert refusal["code"] == "cooling_off"
        assert 3_000 < refusal["retry_after_s"] <= 3_600
        assert await scenario.code(bob, second) == "host_held"
        await scenario.api.server.ledger.call(HoldHost(host=HOST, for_s=0.0, why=""))
        fence = await scenario.granted(bob, second)
        await scenario.admin("quarantine", worker=bob.address, host=HOST, why="it sends nonsense")
        late = await bob.post(f"/v1/tasks/{second}/fail", {"fence": fence, "reason": "timeout"})
        assert late.code == "lease_expired"
        assert await scenario.code(bob, second) == "quarantined"
        dave = await scenario.worker("dave")
        assert await scenario.code(dave, second) == "newcomer"


async def test_network_with_several_quarantined_workers_is_flagged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with open_scenario(tmp_path) as scenario:
        monkeypatch.setattr(quarantine, "MAX_STRIKES", 1)
        alice, bob, dave = [await scenario.worker(name) for name in ("alice", "bob", "dave")]
        first, second, third = await scenario.tasks(3)
        await scenario.blocked(alice, first, None)
        assert await scenario.code(alice, third) == "quarantined"
        await scenario.blocked(bob, second, None)
        refusal = await scenario.refusal(dave, third)
        assert refusal["code"] == "egress_flagged"
        assert "127.0.0.0/24" in refusal["message"]


async def test_anti_affinity_rejects_second_worker_in_network(tmp_path: Path) -> None:
    async with open_scenario(tmp_path) as scenario:
        alice, bob = await scenario.worker("alice"), await scenario.worker("bob")
        first, second = await scenario.tasks(2)
        await scenario.api.server.ledger.call(SetAntiAffinity(host=HOST, who="olga", why="its owner asked"))
        await scenario.granted(alice, first)
        assert await scenario.code(bob, second) == "prefix_taken"


async def test_new_worker_claim_budget(tmp_path: Path) -> None:
    async with open_scenario(tmp_path, newcomer_budget=2) as scenario:
        alice = await scenario.worker("alice")
        tasks = await scenario.tasks(5)
        fences = [await scenario.granted(alice, task) for task in tasks[:2]]
        assert await scenario.code(alice, tasks[2]) == "claim_budget"
        held = [{"task": task, "fence": fence} for task, fence in zip(tasks[:2], fences, strict=True)]
        assert "grants" not in await alice.poll(want=3, free=3, held=held)
        for task, fence in zip(tasks[:2], fences, strict=True):
            done = alice.done({"task": {"id": task}, "fence": fence})
            await alice.poll(done=[done], free=0)
        assert len((await alice.poll(want=3, free=3))["grants"]) == 3


async def test_a_region_outside_its_hours(tmp_path: Path) -> None:
    async with open_scenario(tmp_path, region_hours=(later_hours(),)) as scenario:
        alice = await scenario.worker("alice", region="eu")
        (task,) = await scenario.tasks(1)
        assert await scenario.code(alice, task) == "outside_hours"


async def test_worker_is_passed_over_after_lease_expiry(tmp_path: Path) -> None:
    async with open_scenario(tmp_path, first_lease=0.2) as scenario:
        alice = await scenario.worker("alice")
        await scenario.worker("bob")
        (task,) = await scenario.tasks(1)
        await scenario.granted(alice, task)
        async with asyncio.timeout(TEST_TIMEOUT_S):  # wait for the ledger to expire the lease
            while (await scenario.carol.get(f"/v1/tasks/{task}")).data["status"] != "pending":  # noqa: ASYNC110 -- no event
                await asyncio.sleep(0.05)
        assert await scenario.code(alice, task) == "passed_over"
