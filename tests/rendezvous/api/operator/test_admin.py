"""Tests for operator actions and their audit log."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.api import ApiHarness, Reply, running_api
from rendezvous.api.dispatch import sessions as session_module
from rendezvous.ledger.models.admin_ops import Quarantine
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Sweep
from swarm import __version__
from tests.rendezvous.api.dispatch.test_session import SessionClient, open_session

WHY = "a test reason"


async def _audit_log(api: ApiHarness) -> list[dict[str, Any]]:
    items: list[dict[str, Any]] = (await api.operator.get("/v1/admin/acts")).data["items"]
    return items


async def test_manually_failed_task_records_operator_and_reason(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        response = (await api.operator.post("/v1/admin/fail", {"tasks": [task], "why": WHY})).data
        assert response["tasks"] == [{"task": task, "fence": 0, "status": "failed"}]

        view = (await carol.get(f"/v1/tasks/{task}")).data
        assert (view["status"], view["reason"], view["detail"], view["attempts"]) == ("failed", "by_hand", WHY, 1)
        last = (await carol.get(f"/v1/tasks/{task}/events")).data["items"][-1]
        assert (last["move"], last["by"]) == ("failed_by_hand", "operator")
        assert (last["who"], last["detail"]) == ("operator", WHY)
        assert WHY in (await carol.get(f"/v1/tasks/{task}/why")).data["message"]
        (act,) = await _audit_log(api)
        assert (act["who"], act["act"], act["subject"], act["why"]) == ("operator", "failed", task, WHY)
        assert (await api.operator.get("/v1/status")).data["acts"] == [act]


async def test_manually_failed_task_can_be_replayed(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        await api.operator.post("/v1/admin/fail", {"tasks": [task], "why": WHY})
        assert (await carol.post(f"/v1/tasks/{task}/replay")).data["status"] == "pending"
        (grant,) = (await alice.poll(want=1))["grants"]
        assert grant["task"]["id"] == task


async def test_manual_failure_with_retry_uses_up_attempts(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        (task,) = await api.submit(carol, 1, max_attempts=2)
        body = {"tasks": [task], "why": WHY, "retry": True}
        statuses = [(await api.operator.post("/v1/admin/fail", body)).data["tasks"][0]["status"] for _ in range(2)]
        assert statuses == ["waiting", "failed"]
        third = (await api.operator.post("/v1/admin/fail", body)).data["tasks"][0]
        assert third["error"]["code"] == "wrong_status"


async def test_manual_failure_cancels_lease_and_rejects_result(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            (grant,) = (await session.poll(want=1))["grants"]
            await api.operator.post("/v1/admin/fail", {"tasks": [task], "why": WHY})
            frame = await session.receive()
            assert (frame["frame"], frame["tasks"]) == ("cancel", [task])
            response = await session.poll(done=[alice.done(grant)])
            assert response["outcomes"][0]["error"]["code"] == "wrong_status"


async def test_revoked_worker_loses_session_leases_and_key(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        async with open_session(api, alice) as session:
            await session.poll(want=1)
            response = (await api.operator.post("/v1/admin/revoke", {"owner": alice.address, "why": WHY})).data
            assert response == {"owner": alice.address, "keys": 1, "sessions": 1, "requeued": 1}
            assert await session.closed() == session_module.CLOSE_REVOKED

        rejected = await alice.post("/v1/turns", alice.build_poll())
        assert (rejected.status, rejected.code) == (401, "key_revoked")
        assert WHY in rejected.body["error"]["message"]
        assert (await carol.get(f"/v1/tasks/{task}")).data["status"] == "pending"
        last = (await carol.get(f"/v1/tasks/{task}/events")).data["items"][-1]
        assert (last["move"], last["by"], last["who"]) == ("released", "operator", "operator")
        assert WHY in last["detail"]
        assert (await api.operator.get("/v1/workers")).data["items"] == []


async def test_long_non_ascii_reason_preserves_close_code(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        async with open_session(api, alice) as session:
            await session.poll()
            await api.operator.post("/v1/admin/revoke", {"owner": alice.address, "why": "zu spät: " + "ü" * 300})
            assert await session.closed() == session_module.CLOSE_REVOKED


async def test_revoked_worker_can_enrol_only_after_admit(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        assert (await alice.get("/v1/robots")).code == "bad_request"  # workers use this request to check their key
        await api.operator.post("/v1/admin/revoke", {"owner": alice.address, "why": WHY})
        assert (await alice.get("/v1/robots")).code == "key_revoked"
        request, _, _ = api.enrolment("alice", await api.challenge())
        rejected = await api.anyone.post("/v1/enrolments", request)
        assert (rejected.status, rejected.code) == (401, "key_revoked")
        assert WHY in rejected.body["error"]["message"]

        body = {"owner": alice.address, "why": "repaired"}
        assert (await api.operator.post("/v1/admin/admit", body)).data == {"owner": alice.address}
        assert (await api.operator.post("/v1/admin/admit", body)).code == "not_found"
        assert [act["act"] for act in await _audit_log(api)] == ["admitted", "revoked"]
        back = await api.worker("alice")
        assert (await back.poll(want=1))["frame"] == "turn"


async def test_revoked_requester_is_rejected_but_its_tasks_run(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        assert (await api.operator.post("/v1/admin/revoke", {"owner": "carol", "why": WHY})).data["keys"] == 1
        rejected = await carol.get(f"/v1/tasks/{task}")
        assert (rejected.status, rejected.code) == (401, "key_revoked")
        assert WHY in rejected.body["error"]["message"]
        assert len((await alice.poll(want=1))["grants"]) == 1

        again = await api.requester("carol")  # a new key for the same name restores access
        assert (await again.get(f"/v1/tasks/{task}")).status == 200


async def test_cannot_revoke_own_or_unknown_key(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        own = await api.operator.post("/v1/admin/revoke", {"owner": "operator", "why": WHY})
        assert (own.status, own.code) == (400, "bad_request")
        unknown = await api.operator.post("/v1/admin/revoke", {"owner": "nobody", "why": WHY})
        assert (unknown.status, unknown.code) == (404, "not_found")
        assert await _audit_log(api) == []


@pytest.mark.parametrize("path", ["/v1/admin/fail", "/v1/admin/revoke", "/v1/admin/admit", "/v1/admin/pause"])
async def test_admin_actions_require_reason_and_operator_role(tmp_path: Path, path: str) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        payload: dict[str, Any] = {"fail": {"tasks": ["0" * 36]}, "pause": {}}
        body = payload.get(path.rpartition("/")[2], {"owner": "carol"})
        assert (await api.operator.post(path, {**body, "why": ""})).code == "bad_request"
        assert (await carol.post(path, {**body, "why": WHY})).code == "forbidden"


async def test_audit_log_is_paginated_newest_first(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        tasks = await api.submit(carol, 3)
        for task in tasks:
            await api.operator.post("/v1/admin/fail", {"tasks": [task], "why": WHY})
        first = (await api.operator.get("/v1/admin/acts?limit=2")).data
        rest = (await api.operator.get(f"/v1/admin/acts?limit=2&cursor={first['next']}")).data
        assert [act["subject"] for act in (*first["items"], *rest["items"])] == tasks[::-1]
        assert "next" not in rest
        assert (await api.operator.get("/v1/admin/acts?cursor=x")).code == "bad_request"


# ── pause, quarantine, versions ───────────────────────────────────────────────────────────────────────────────────


async def test_paused_swarm_grants_nothing_and_reports_reason(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        async with open_session(api, alice) as session:
            await session.poll()
            paused = (await api.operator.post("/v1/admin/pause", {"why": WHY})).data
            assert (paused["scope"], paused["who"], paused["why"]) == ("swarm", "operator", WHY)
            frame = await session.receive()
            assert frame["frame"] == "pause"
            assert WHY in frame["reason"]

            (task,) = await api.submit(carol, 1)
            response = await _poll(session, want=1)
            assert "grants" not in response
            assert response["paused"] == frame["reason"]
            assert (await session.poll())["paused"] == frame["reason"]  # even if it requests no tasks

            why = (await carol.get(f"/v1/tasks/{task}/why")).data
            assert all(part in why["message"] for part in ("operator", WHY, "UTC"))
            refusal = why["workers"][0]["refusal"]
            assert refusal["code"] == "paused"
            assert refusal["details"]["since"] == paused["since"]
            status = (await api.operator.get("/v1/status")).data
            assert status["paused"] == [paused]

            assert (await api.operator.post("/v1/admin/resume", {})).data == {"scope": "swarm", "name": ""}
            assert await session.receive() == {"frame": "pause"}
            assert [grant["task"]["id"] for grant in (await session.poll(want=1))["grants"]] == [task]
        assert "paused" not in (await api.operator.get("/v1/status")).data
        assert [act["act"] for act in await _audit_log(api)] == ["resumed", "paused"]


async def _poll(session: SessionClient, **payload: Any) -> dict[str, Any]:
    """Poll and return the response, skipping any wake-ups."""
    frame = await session.poll(**payload)
    while frame["frame"] == "nudge":
        frame = await session.receive()
    return frame


async def test_host_pause_affects_only_that_host_and_resume_wakes_workers(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        body = {"host": "http://H0.example/some/page", "why": WHY}
        assert (await api.operator.post("/v1/admin/pause", body)).data["name"] == "h0.example"
        held, other = await api.submit(carol, 2)
        async with open_session(api, alice) as session:
            (grant,) = (await session.poll(want=2))["grants"]
            assert grant["task"]["id"] == other
            assert WHY in (await carol.get(f"/v1/tasks/{held}/why")).data["message"]
            await api.operator.post("/v1/admin/resume", {"host": "h0.example", "why": "it answers again"})
            assert (await session.receive())["frame"] == "nudge"
            response = await session.poll(want=2, held=[{"task": other, "fence": grant["fence"]}])
            assert [grant["task"]["id"] for grant in response["grants"]] == [held]


async def test_job_pause_and_invalid_pause_targets(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        job = (await carol.get(f"/v1/tasks/{task}")).data["job"]
        await api.operator.post("/v1/admin/pause", {"job": job, "why": WHY})
        assert "grants" not in await alice.poll(want=1)
        assert WHY in (await carol.get(f"/v1/tasks/{task}/why")).data["message"]

        both = await api.operator.post("/v1/admin/pause", {"job": job, "host": "h0.example", "why": WHY})
        assert both.code == "bad_request"
        assert (await api.operator.post("/v1/admin/pause", {"job": "0" * 36, "why": WHY})).code == "not_found"
        assert (await api.operator.post("/v1/admin/pause", {"host": "no host", "why": WHY})).code == "bad_request"
        assert (await api.operator.post("/v1/admin/resume", {})).code == "not_found"


async def test_pause_with_unsupported_field_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        for extra in ({"worker": "0x" + "1" * 40}, {"for_s": 60}):
            for path in ("/v1/admin/pause", "/v1/rules"):
                rejected = await api.operator.post(path, {"kind": "pause", "why": WHY, **extra})
                assert rejected.code == "bad_request"
                assert f"pause rules do not accept {next(iter(extra))}" in rejected.body["error"]["message"]
        assert (await api.operator.get("/v1/rules")).data["items"] == []


async def test_quarantine_requeues_leases_and_blocks_new_grants(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        carol = await api.requester("carol")
        await api.submit(carol, 1)
        (grant,) = (await bob.poll(want=1))["grants"]
        await bob.poll(free=0, done=[bob.done(grant)])  # new workers do not get tasks requeued from quarantine
        (task,) = await api.submit(carol, 1)
        body = {"worker": alice.address, "host": "h0.example", "why": WHY}
        async with open_session(api, alice) as session:
            await session.poll(want=1)
            response = (await api.operator.post("/v1/admin/quarantine", {**body, "for_s": 60})).data
            assert (response["requeued"], response["who"], response["left_s"]) == (1, "operator", 60)
            frame = await session.receive()
            while frame["frame"] == "nudge":  # the requeued task can wake this worker, which has free slots
                frame = await session.receive()
            assert (frame["frame"], frame["tasks"]) == ("cancel", [task])
            assert "grants" not in await _poll(session, want=1)
            verdicts = (await carol.get(f"/v1/tasks/{task}/why")).data["workers"]
            (why,) = [item["refusal"] for item in verdicts if item["worker"] == alice.address]
            assert WHY in why["message"]
        (quarantine,) = (await api.operator.get("/v1/status")).data["quarantines"]
        assert (quarantine["worker"], quarantine["host"], quarantine["why"]) == (
            f"{alice.address}:{alice.instance}",
            "h0.example",
            WHY,
        )

        assert [grant["task"]["id"] for grant in (await bob.poll(want=1))["grants"]] == [task]
        last = (await carol.get(f"/v1/tasks/{task}/events")).data["items"][-2]
        assert (last["move"], last["who"]) == ("quarantined", "operator")
        by_name = await api.operator.post("/v1/admin/unquarantine", {"worker": "alice", "host": "h0.example"})
        assert by_name.body["error"]["message"].startswith("alice is not a worker's address; use the address")
        lifted = await api.operator.post("/v1/admin/unquarantine", {"worker": alice.address, "host": "h0.example"})
        assert lifted.data == {"worker": f"{alice.address}:{alice.instance}", "host": "h0.example"}
        again = await api.operator.post("/v1/admin/unquarantine", {"worker": alice.address, "host": "h0.example"})
        assert again.code == "not_found"
        unknown = await api.operator.post("/v1/admin/quarantine", {**body, "worker": "0x" + "0" * 40})
        assert (unknown.status, unknown.code) == (404, "not_found")


async def test_quarantine_can_be_lifted_after_worker_was_revoked(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        ids = f"{alice.address}:{alice.instance}", alice.address

        async def admin(call: str, **body: str) -> Reply:
            return await api.operator.post(f"/v1/admin/{call}", body)

        for host in ("one.example", "two.example"):
            await admin("quarantine", worker=alice.address, host=host, why=WHY)
        await admin("revoke", owner=alice.address, why=WHY)
        await admin("admit", owner=alice.address, why="repaired")
        quarantines = (await api.operator.get("/v1/status")).data["quarantines"]
        assert [item["worker"] for item in quarantines] == [ids[0]] * 2

        for host, worker in zip(("one.example", "two.example"), ids, strict=True):
            other = await admin("unquarantine", worker=worker, host="three.example")
            assert (other.code, "swarm-root policy" in other.body["error"]["message"]) == ("not_found", True)
            assert (await admin("unquarantine", worker=worker, host=host)).data == {"worker": ids[0], "host": host}
        assert "quarantines" not in (await api.operator.get("/v1/status")).data


async def test_unquarantine_covers_all_sent_code_of_a_requester(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        ref = WorkerRef("0x" + "a1" * 20, "peer-1")
        kept = {"fn.code:lab.fit/bob", "fn.lab.fit/alice", "fn.code"}
        for host in (*kept, "fn.code:lab.fit/alice", "fn.code:lab.plot/alice", "fn.code:lab.fit:job/alice"):
            await api.server.ledger.call(Quarantine(worker=ref, host=host, for_s=60.0, who="olga", why=WHY))
        for host in ("fn.code:lab.fit/alice", "fn.code/alice"):
            response = await api.operator.post("/v1/admin/unquarantine", {"worker": ref.address, "host": host})
            assert response.status == 200
        assert {item["host"] for item in (await api.operator.get("/v1/status")).data["quarantines"]} == kept


async def test_unquarantine_rejects_ambiguous_address(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        first, second = WorkerRef("0x" + "a1" * 20, "peer-1"), WorkerRef("0x" + "a1" * 20, "peer-2")
        for ref in (first, second):
            await api.server.ledger.call(Quarantine(worker=ref, host="h.example", for_s=60.0, who="olga", why=WHY))
        body = {"worker": first.address, "host": "h.example"}
        response = await api.operator.post("/v1/admin/unquarantine", body)
        assert response.code == "bad_request"
        assert f"specify one of: {first.address}:peer-1, {first.address}:peer-2" in response.body["error"]["message"]
        body["worker"] += ":peer-2"
        assert (await api.operator.post("/v1/admin/unquarantine", body)).status == 200


async def test_every_rule_kind_can_be_set_listed_and_removed(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        worker = f"{alice.address}:{alice.instance}"
        rules: list[dict[str, Any]] = [
            {"kind": "pause"},
            {"kind": "pause", "host": "one.example"},
            {"kind": "version", "name": "noop", "version": "1"},
            {"kind": "apart", "host": "two.example"},
            {"kind": "quarantine", "worker": worker, "host": "one.example"},
            {"kind": "quarantine", "worker": worker, "host": "two.example"},
        ]
        for rule in rules:
            response = (await api.operator.post("/v1/rules", {**rule, "why": WHY})).data
            assert rule.items() <= response.items()
            assert (response["who"], response["why"]) == ("operator", WHY)

        first = (await api.operator.get("/v1/rules?limit=1")).data
        rest = (await api.operator.get(f"/v1/rules?limit=1&cursor={first['next']}")).data
        assert "next" not in rest
        listed = [*first["items"], *rest["items"]]
        assert len(listed) == len(rules)
        assert all(any(rule.items() <= item.items() for item in listed) for rule in rules)

        for rule in rules:
            query = "&".join(f"{name}={value}" for name, value in rule.items())
            removed = await api.operator.call("DELETE", f"/v1/rules?{query}&why=over")
            assert rule.items() <= removed.data.items()
        assert (await api.operator.get("/v1/rules")).data["items"] == []
        assert [act["why"] for act in await _audit_log(api)] == ["over"] * len(rules) + [WHY] * len(rules)


async def test_invalid_rule_error_names_missing_fields(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        for rule, missing in (
            ({"kind": "pause"}, "why"),
            ({"kind": "paws", "why": WHY}, "pause, quarantine, apart, version"),
            ({"kind": "quarantine", "host": "one.example", "why": WHY}, "worker, host"),
        ):
            rejected = await api.operator.post("/v1/rules", rule)
            assert (rejected.code, missing in rejected.body["error"]["message"]) == ("bad_request", True)


async def test_pinning_unused_version_warns(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        await alice.poll()

        async def pin(name: str, version: str, **extra: bool) -> str:
            body = {"name": name, "version": version, "why": WHY, **extra}
            return "".join((await api.operator.post("/v1/admin/approve-version", body)).data.get("warnings", []))

        assert await pin("worker", __version__) == ""
        assert "no live worker runs wrker; names that can be pinned: worker, fetch, noop" in await pin(
            "wrker", __version__
        )
        assert "no live worker runs a pinned version of noop, so none will get tasks; running versions: 1" in await pin(
            "noop", "2"
        )
        assert await pin("noop", "2", approved=False) == ""


async def test_only_pinned_versions_are_granted_tasks(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        (task,) = await api.submit(carol, 1)
        body = {"name": "noop", "version": "2", "why": WHY}
        assert (await api.operator.post("/v1/admin/approve-version", body)).data["versions"] == ["2"]
        assert "grants" not in await alice.poll(want=1)
        assert (await api.operator.get("/v1/status")).data["approved"] == [{"name": "noop", "versions": ["2"]}]
        refusal = (await carol.get(f"/v1/tasks/{task}/why")).data["workers"][0]["refusal"]
        assert "noop" in refusal["message"]
        withdrawn = await api.operator.post("/v1/admin/approve-version", {**body, "approved": False})
        assert withdrawn.data["versions"] == []
        assert len((await alice.poll(want=1))["grants"]) == 1


async def test_anti_affinity_and_policy_view(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0) as api:
        carol, alice, bob = await api.requester("carol"), await api.worker("alice"), await api.worker("bob")
        urls = ("http://site.example/",)
        first, second = await api.submit(carol, urls=urls), await api.submit(carol, urls=urls, spec={"n": 2})
        payload = {"host": "http://SITE.example/x", "why": "its owner asked"}
        response = (await api.operator.post("/v1/admin/apart", payload)).data
        assert response == {"host": "site.example", "apart": True}

        await bob.poll(free=0)
        (grant,) = (await alice.poll(want=1))["grants"]
        assert grant["task"]["id"] == first[0]
        assert (await bob.post(f"/v1/tasks/{second[0]}/claim", {"boot": bob.boot})).code == "prefix_taken"
        await alice.poll(done=[alice.done(grant)])
        await api.server.ledger.call(Sweep())
        view = (await api.operator.get("/v1/admin/policy")).data
        assert view["versions"] == [
            {"kind": "noop", "worker": __version__, "version": "1", "done": 1, "failed": 0, "success_rate": 1.0}
        ]
        assert (view["quarantines"], view["profiles"], view["quarantines_counted"]) == ([], [], 0)
        assert (await carol.get("/v1/admin/policy")).status == 403


async def test_policy_lists_are_paginated_in_sequence(tmp_path: Path) -> None:
    async with running_api(tmp_path, host_rate=0.0) as api:
        alice, bob = await api.worker("alice"), await api.worker("bob")
        for number, worker in enumerate((alice, bob, alice)):
            payload = {"worker": worker.address, "host": f"h{number}.example", "for_s": 1_000.0, "why": "a test"}
            assert (await api.operator.post("/v1/admin/quarantine", payload)).status == 200
        for number in range(3):
            named = {"requires": {"profile": f"p{number}"}, "urls": ("http://free.example/",)}
            await api.submit(await api.requester(f"carol{number}"), 1, **named)
        labels = tuple(f"profile:p{number}" for number in range(3))
        await alice.poll(want=3, hello=msgspec.structs.replace(alice.build_poll()["hello"], labels=labels))
        full = (await api.operator.get("/v1/admin/policy")).data
        assert (len(full["quarantines"]), len(full["profiles"])) == (3, 3)
        assert "next" not in full
        for limit in (1, 2, 3, 4, 5):
            collected: dict[str, list[Any]] = {"quarantines": [], "profiles": [], "versions": []}
            cursor = ""
            while True:
                page = (await api.operator.get(f"/v1/admin/policy?limit={limit}{cursor}")).data
                assert 0 < sum(len(page[name]) for name in collected) <= limit
                for name in collected:
                    collected[name] += page[name]
                if "next" not in page:
                    break
                cursor = f"&cursor={page['next']}"
            for row in (*collected["quarantines"], *full["quarantines"]):
                row.pop("left_s", None)
            assert collected == {name: full[name] for name in collected}
        for invalid in ("x", "WzFd", "////", "WzEsMiwzLDRd", "W251bGwsIlx1MDAwMCIsbnVsbCwxXQ=="):
            rejected = await api.operator.get(f"/v1/admin/policy?cursor={invalid}")
            assert (rejected.status, rejected.code) == (400, "bad_request")
