"""Tests for polls and the single-task endpoints."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from harness.api import HELLO, ApiHarness, Worker, running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.http.rate_limit import Limits, RateLimiter
from rendezvous.apps.crawler.services import CrawlerServices
from rendezvous.fleet import registry as fleet_module
from rendezvous.wiring import save_workers
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import build, raw_cid
from swarm.model import Refusal
from swarm.wire import RobotsAnswer


async def granted(api: ApiHarness, worker: Worker, number: int = 1) -> list[dict[str, Any]]:
    """Submit tasks and claim them for the worker."""
    carol = await api.requester("carol")
    await api.submit(carol, number)
    grants: list[dict[str, Any]] = (await worker.poll(want=number))["grants"]
    assert len(grants) == number
    return grants


async def status(api: ApiHarness, task: str) -> dict[str, Any]:
    view: dict[str, Any] = (await api.operator.get(f"/v1/tasks/{task}")).data
    return view


# Polls


async def test_worker_claims_and_completes_task(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        assert grant["via"] == "want"
        assert grant["lease_s"] == 60.0

        done = alice.done(grant, meta={"a": 1})
        (outcome,) = (await alice.poll(done=[done]))["outcomes"]
        assert outcome["status"] == "completed"
        view = await status(api, grant["task"]["id"])
        assert (view["status"], view["result"], view["assignee"]) == ("completed", done["cid"], alice.address)
        assert view["accepted"] is not None
        content = await api.operator.get(f"/v1/content/{done['cid']}")
        assert content.body == done["manifest"]


async def test_offered_task_is_granted_first(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        ids = await api.submit(carol, 3)
        response = await alice.poll(offers=[ids[2]], want=1)

        assert {(grant["task"]["id"], grant["via"]) for grant in response["grants"]} == {
            (ids[2], "offer"),
            (ids[0], "want"),
        }


async def test_repeated_poll_returns_same_response(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 5)
        request = alice.build_poll(want=2)
        first = await alice.post("/v1/turns", request)
        second = await alice.post("/v1/turns", request)

        assert first.data == second.data
        assert len(first.data["grants"]) == 2
        assert (await api.operator.get("/v1/status")).data["tasks"]["active"] == 2


async def test_lower_poll_number_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await alice.poll()
        await alice.poll()
        rejected = await alice.post("/v1/turns", {"boot": alice.boot, "n": 1, "free": 8})
        assert (rejected.status, rejected.code) == (409, "stale_turn")
        assert rejected.body["error"]["details"] == {"n": alice.n}


async def test_poll_can_be_retried_after_root_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        request = alice.build_poll(done=[alice.done(grant)], want=1)
        await alice.post("/v1/turns", request)
    async with running_api(tmp_path) as api:
        again = reconnect(alice, api)
        response = (await again.post("/v1/turns", request)).data
        assert [outcome["status"] for outcome in response["outcomes"]] == ["completed"]


async def test_workers_are_remembered_after_root_restart(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await alice.poll(want=0)
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        await api.submit(carol)
        (listed,) = (await api.operator.get("/v1/workers")).data["items"]
        assert (listed["address"], listed["status"], listed["kinds"]) == (alice.address, "offline", HELLO.kinds)

        again = reconnect(alice, api)
        assert len((await again.poll(want=1))["grants"]) == 1


def reconnect(worker: Worker, api: ApiHarness) -> Worker:
    """Point a worker at another API server."""
    worker.http, worker.url = api.http, api.url
    return worker


async def test_unacknowledged_grant_is_resent(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        (again,) = (await alice.poll())["grants"]
        assert again["fence"] == grant["fence"]
        held = [{"task": grant["task"]["id"], "fence": grant["fence"]}]
        assert "grants" not in await alice.poll(held=held)


async def test_new_boot_releases_leases_without_counting_attempts(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        alice.boot, alice.n = "boot-0002", 0
        await alice.poll()
        view = await status(api, grant["task"]["id"])
        assert (view["status"], view.get("attempts", 0)) == ("pending", 0)


async def test_renewal_returns_lease_duration(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        held = {"task": grant["task"]["id"], "fence": grant["fence"], "renew": True}
        (renewed,) = (await alice.poll(held=[held]))["renewed"]
        assert renewed["lease_s"] == 60.0
        lost = (await alice.poll(held=[{**held, "fence": grant["fence"] + 7}]))["lost"]
        assert lost == [grant["fence"] + 7]


async def test_poll_reports_cancelled_tasks(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        task = grant["task"]["id"]
        await api.operator.post(f"/v1/tasks/{task}/cancel")
        response = await alice.poll(held=[{"task": task, "fence": grant["fence"], "renew": True}])
        assert response["cancelled"] == [task]


async def test_poll_with_unknown_field_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        rejected = await alice.post("/v1/turns", alice.build_poll(surprise=1))
        assert (rejected.status, rejected.code) == (400, "bad_request")
        assert "surprise" in rejected.body["error"]["message"]


# ── results ───────────────────────────────────────────────────────────────────────────────────────────────────────


async def refused_result(api: ApiHarness, worker: Worker, grant: dict[str, Any], **changes: Any) -> str:
    done = {**worker.done(grant), **changes}
    (outcome,) = (await worker.poll(done=[done]))["outcomes"]
    assert (await status(api, grant["task"]["id"]))["status"] == "active"
    return str(outcome["error"]["code"])


async def test_unreadable_result_is_rejected_and_lease_is_kept(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        assert await refused_result(api, alice, grant, manifest=None) == "result_unreadable"
        assert await refused_result(api, alice, grant, manifest=b"{}") == "result_unreadable"
        garbage = b"no manifest"
        assert await refused_result(api, alice, grant, manifest=garbage, cid=raw_cid(garbage)) == "result_unreadable"


async def test_task_with_rejected_result_is_not_granted_again(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        response = await alice.poll(done=[{**alice.done(grant), "manifest": None}])
        assert response["outcomes"][0]["error"]["code"] == "result_unreadable"
        assert "grants" not in response


async def test_a_manifest_of_another_task_or_worker_is_a_mismatch(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        (grant,) = await granted(api, alice)
        task = grant["task"]["id"]
        for body in (alice.manifest("0" * 36), bob.manifest(task)):
            assert await refused_result(api, alice, grant, manifest=body, cid=raw_cid(body)) == "result_mismatch"


async def test_referenced_content_must_be_in_store(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        page = build(b"x" * 3_000_000)
        outcome = UrlOutcome(url="http://h0.example/", body=ContentRef(cid=page.root, size_bytes=3_000_000))
        done = alice.done(grant, outcomes=(outcome,))
        (first,) = (await alice.poll(done=[done]))["outcomes"]
        assert first["error"]["code"] == "result_unreadable"
        assert first["error"]["details"]["missing"] == [page.root]

        for cid, block in page.blocks.items():
            await api.server.store.put(cid, block)  # type: ignore[attr-defined]
        (second,) = (await alice.poll(done=[done]))["outcomes"]
        assert second["status"] == "completed"
        assert (await status(api, grant["task"]["id"]))["result_bytes"] == len(done["manifest"]) + 3_000_000


async def test_completion_is_idempotent_unless_result_differs(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        (grant,) = await granted(api, alice)
        done = alice.done(grant)
        for _ in range(2):
            (outcome,) = (await alice.poll(done=[done]))["outcomes"]
            assert outcome["status"] == "completed"
        (other,) = (await alice.poll(done=[alice.done(grant, meta={"b": 2})]))["outcomes"]
        assert other["error"]["code"] == "result_differs"


# Single-task endpoints


async def test_second_worker_is_refused_with_invalid_assignee(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob, carol = await api.worker("alice"), await api.worker("bob"), await api.requester("carol")
        await alice.poll()
        await bob.poll()
        (task,) = await api.submit(carol)
        grant = (await alice.post(f"/v1/tasks/{task}/claim")).data
        rejected = await bob.post(f"/v1/tasks/{task}/claim")

        assert (rejected.status, rejected.code) == (400, "invalid_assignee")
        view = await status(api, task)
        assert (view["assignee"], view["fence"]) == (alice.address, grant["fence"])

        stolen = bob.manifest(task)
        for path, body in (
            ("complete", {"fence": grant["fence"], "cid": raw_cid(stolen), "manifest": stolen}),
            ("fail", {"fence": grant["fence"], "reason": "dns"}),
            ("release", {"fence": grant["fence"]}),
        ):
            rejected = await bob.post(f"/v1/tasks/{task}/{path}", body)
            assert (rejected.status, rejected.code) == (400, "invalid_assignee"), path
        assert (await status(api, task))["status"] == "active"

        done = alice.done(grant)
        completed = await alice.post(
            f"/v1/tasks/{task}/complete", {key: done[key] for key in ("fence", "cid", "manifest")}
        )
        assert completed.data["status"] == "completed"
        late = await bob.post(f"/v1/tasks/{task}/claim")
        assert (late.status, late.code) == (400, "invalid_assignee")


async def test_stale_fence_error_has_details(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        (grant,) = await granted(api, alice)
        task = grant["task"]["id"]
        await alice.post(f"/v1/tasks/{task}/release", {"fence": grant["fence"]})
        await bob.poll(want=1)
        stale = await alice.post(f"/v1/tasks/{task}/fail", {"fence": grant["fence"], "reason": "dns"})
        assert (stale.status, stale.code) == (400, "invalid_assignee")
        assert stale.body["error"]["details"]


async def test_claim_can_include_hello(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol)
        unknown = await alice.post(f"/v1/tasks/{task}/claim")
        assert (unknown.status, unknown.code) == (409, "kind_unsupported")
        assert (await alice.post(f"/v1/tasks/{task}/claim", {"hello": HELLO})).data["fence"] == 1


async def test_only_retryable_failures_are_retried(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        first, second = await granted(api, alice, 2)
        path = "/v1/tasks/{}/fail"
        waiting = await alice.post(path.format(first["task"]["id"]), {"fence": first["fence"], "reason": "dns"})
        failed = await alice.post(path.format(second["task"]["id"]), {"fence": second["fence"], "reason": "tls"})
        assert (waiting.data["status"], failed.data["status"]) == ("waiting", "failed")


async def test_unknown_task_is_not_found(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await alice.poll()
        for path, body in (("claim", None), ("fail", {"fence": 1, "reason": "dns"}), ("release", {"fence": 1})):
            for task in ("0192f000-0000-7000-8000-000000000000", "x", "%00"):
                reply = await alice.post(f"/v1/tasks/{task}/{path}", body)
                assert reply.code in {"not_found", "unstorable_text"}, (path, task)


# ── workers ───────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_deleting_a_worker_requeues_its_work(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        grants = await granted(api, alice, 2)
        (listed,) = (await api.operator.get("/v1/workers")).data["items"]
        assert (listed["status"], listed["free"], listed["active"]) == ("ready", 6, 2)
        item = (await api.operator.get(f"/v1/workers/{alice.address}")).data
        assert item["id"] == listed["id"]
        assert sorted(item["tasks"]) == sorted(grant["task"]["id"] for grant in grants)

        removed = (await api.operator.call("DELETE", f"/v1/workers/{listed['id']}?why=new%20disk")).data
        (act,) = (await api.operator.get("/v1/admin/acts")).data["items"]
        assert (act["act"], act["subject"], act["why"]) == ("removed", listed["id"], "new disk")
        assert removed["requeued"] == 2
        assert (await status(api, grants[0]["task"]["id"]))["status"] == "pending"
        assert (await api.operator.get("/v1/workers")).data["items"] == []
        assert (await api.operator.get(f"/v1/workers/{listed['id']}")).code == "not_found"


async def test_worker_stats_are_listed_and_summed(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        for name, requests in (("alice", 3), ("bob", 4)):
            worker = await api.worker(name)
            stats = {"uptime_s": 2.5, "requests_sent": requests, "requests_failed": 1, "items": 10}
            await worker.poll(free=0, stats={**stats, "bytes_downloaded": 100})
        listed = (await api.operator.get("/v1/workers")).data["items"]
        assert sorted(item["stats"]["requests_sent"] for item in listed) == [3, 4]
        assert {item["stats"]["uptime_s"] for item in listed} == {2.5}
        totals = (await api.operator.get("/v1/status")).data["counted"]
        assert totals == {
            "uptime_s": 5.0, "requests_sent": 7, "requests_failed": 2, "items": 20, "bytes_downloaded": 200
        }  # fmt: skip


async def test_robots_txt_is_not_fetched_from_private_addresses(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        rejected = await alice.get("/v1/robots?origin=http://127.0.0.1:9")
        assert rejected.code in {"robots_unavailable", "bad_request"}
        assert (await alice.get("/v1/robots")).code == "bad_request"
        assert (await alice.get("/v1/robots?origin=nonsense")).status < 500


async def test_evicted_worker_keeps_its_capabilities(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await alice.poll()
        await save_workers(api.server)
        monkeypatch.setattr(fleet_module, "EVICT_AFTER_S", 0.0)
        api.server.fleet.evict_silent()
        api.server.polls.evict_stale()
        monkeypatch.undo()
        assert len(api.server.polls) == 0
        assert (await api.operator.get("/v1/workers")).data["items"] == []

        await granted(api, alice, 1)
        (listed,) = (await api.operator.get("/v1/workers")).data["items"]
        assert (listed["address"], set(listed["kinds"])) == (alice.address, {"noop", "fetch"})


class _FakeRobots:
    """A robots.txt source that always succeeds and caches nothing."""

    def __init__(self, *, crawl_delay_s: float | None = None) -> None:
        self.lookups: list[str] = []
        self._crawl_delay_s = crawl_delay_s

    async def rules(self, origin: str, *, public_only: bool = False) -> RobotsAnswer | Refusal:
        self.lookups.append(origin)
        return RobotsAnswer(origin=origin, rules="", fresh_s=60.0, crawl_delay_s=self._crawl_delay_s)

    def get_cached(self, _origin: str) -> RobotsAnswer | None:
        return None


async def test_robots_lookups_for_unrelated_sites_are_rate_limited(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob, web, now_s = await api.worker("alice"), await api.worker("bob"), _FakeRobots(), [0.0]
        limiter = RateLimiter(Limits(stray_rate_per_s=0.5, stray_burst=2), clock=lambda: now_s[0])
        object.__setattr__(api.server, "limiter", limiter)
        api.server.apps.get(CrawlerServices).sites.robots = web
        (grant,) = await granted(api, alice, 1)
        assert grant["task"]["urls"] == ["http://h0.example/"]

        strays = [await alice.get(f"/v1/robots?origin=https://s{number}.example") for number in range(3)]
        assert [reply.status for reply in strays] == [200, 200, 429]
        assert (strays[2].code, strays[2].body["error"]["retry_after_s"]) == ("rate_limited", 2.0)
        assert len(web.lookups) == 2
        for _ in range(3):
            assert (await alice.get("/v1/robots?origin=http://h0.example")).status == 200
        assert (await alice.get("/v1/robots?origin=http://www.h0.example")).status == 200
        assert (await bob.get("/v1/robots?origin=http://h0.example")).status == 200
        now_s[0] += 2.0
        assert (await alice.get("/v1/robots?origin=https://s3.example")).status == 200

        await alice.poll(done=[alice.done(grant)])
        assert (await alice.get("/v1/robots?origin=http://h0.example")).code == "rate_limited"


async def test_tasks_granted_before_crawl_delay_are_released_and_serialized(
    tmp_path: Path,
) -> None:
    async with running_api(tmp_path, host_rate=0.0) as api:
        alice, bob, carol = await api.worker("alice"), await api.worker("bob"), await api.requester("carol")
        api.server.apps.get(CrawlerServices).sites.robots = _FakeRobots(crawl_delay_s=0.01)
        for number in range(3):
            await api.submit(carol, urls=(f"http://slow.example/{number}",))
        asking = "/v1/robots?origin=http://slow.example"
        early = {worker.address: (await worker.poll(want=1))["grants"] for worker in (alice, bob)}
        for worker in (alice, bob):
            rejected = await worker.get(asking)
            assert (rejected.status, rejected.code) == (409, "host_busy")
        for worker in (alice, bob):
            (grant,) = early[worker.address]
            lease = {"task": grant["task"]["id"], "fence": grant["fence"]}
            assert (await worker.poll(released=[lease]))["outcomes"][0]["status"] == "pending"

        async with asyncio.timeout(TEST_TIMEOUT_S):
            while not (grants := (await alice.poll(want=3)).get("grants")):
                pass
        assert len(grants) == 1
        assert "grants" not in await bob.poll(want=3)
        assert (await alice.get(asking)).status == 200
