"""Tests for submitting, inspecting, cancelling and replaying tasks."""

from __future__ import annotations

import gzip
import json
from pathlib import Path
from typing import Any

import pytest

from harness.api import ApiHarness, running_api
from swarm.wire import MAX_TASKS_PER_SUBMISSION


def task(**changes: Any) -> dict[str, Any]:
    return {"kind": "noop", "urls": ["http://h.example/"], **changes}


async def refusal(api: ApiHarness, body: object) -> tuple[int, str, str]:
    carol = await api.requester("carol")
    reply = await carol.post("/v1/tasks", body)
    return reply.status, reply.code, reply.body["error"]["message"]


async def test_submission_returns_job_and_task_ids(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        response = (await carol.post("/v1/tasks", {"tasks": [task(), task(urls=["http://h.example/2"])]})).data

        assert [item["status"] for item in response["tasks"]] == ["created", "created"]
        job = (await carol.get(f"/v1/jobs/{response['job']}")).data
        assert (job["total"], job["counts"]["pending"], job["done"]) == (2, 2, False)
        view = (await carol.get(f"/v1/tasks/{response['tasks'][0]['id']}")).data
        assert (view["status"], view["host"], view["owner"]) == ("pending", "h.example", "carol")


async def test_unsupported_kind_causes_warning(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        alice = await api.worker("alice")
        await alice.poll()

        assert "warnings" not in (await carol.post("/v1/tasks", {"tasks": [task()]})).data
        warning = (await carol.post("/v1/tasks", {"tasks": [task(kind="crawl")]})).data["warnings"]
        assert len(warning) == 1
        assert "crawl" in warning[0]
        elsewhere = (await carol.post("/v1/tasks", {"tasks": [task(requires={"region": "mars"})]})).data["warnings"]
        assert "mars" in elsewhere[0]


async def test_unknown_tier_causes_warning(tmp_path: Path) -> None:
    async with running_api(tmp_path, tier=(("news", 80.0), ("rest", 20.0))) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        await alice.poll()

        for tier in ("news", "bulk"):  # bulk is the implicit default
            assert "warnings" not in (await carol.post("/v1/tasks", {"tasks": [task(tier=tier)]})).data
        body = {"tasks": [task(tier="fast"), task(tier="fast", spec={"n": 2})]}
        (warning,) = (await carol.post("/v1/tasks", body)).data["warnings"]
        assert warning == "unknown tier fast, so its tasks get the smallest share; available tiers: news, rest"


async def test_the_same_idempotency_key_submits_once(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        first = (await carol.post("/v1/tasks", {"tasks": [task()]}, Idempotency_Key="k1")).data
        second = (await carol.post("/v1/tasks", {"tasks": [task()]}, Idempotency_Key="k1")).data
        other = await carol.post("/v1/tasks", {"tasks": [task(priority=9)]}, Idempotency_Key="k1")

        assert first["job"] == second["job"]
        assert first["tasks"] == second["tasks"]
        assert (other.status, other.code) == (409, "idempotency_mismatch")


async def test_duplicate_returns_original_task_id(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        response = (await carol.post("/v1/tasks", {"tasks": [task(), task(urls=["HTTP://H.example:80/#x"])]})).data

        first, second = response["tasks"]
        assert second == {"id": first["id"], "status": "duplicate"}


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"surprise": 1}, "bad_request"),
        ({"kind": "No Kind"}, "bad_request"),
        ({"priority": 10}, "bad_request"),
        ({"kind": "fetch", "urls": []}, "bad_request"),
        ({"kind": "crawl-page", "urls": []}, "bad_request"),
        ({"urls": ["ftp://h.example/"]}, "bad_url"),
        ({"urls": ["http://user:pw@h.example/"]}, "bad_url"),
        ({"urls": ["http://a.example/", "http://b.example/"]}, "urls_of_many_hosts"),
        ({"meta": {"x": "y" * 5000}}, "body_too_large"),
        ({"spec": {"x": "y" * 70_000}}, "body_too_large"),
        ({"spec": {"x": "\0"}}, "unstorable_text"),
        ({"spec": {"x": 2**70}}, "unstorable_text"),
        ({"dedupe": {"key": "k", "ttl_s": 1}}, "dedupe_ttl_too_short"),
        ({"requires": {"planet": "mars"}}, "bad_request"),
        ({"reward_wei": "-1"}, "bad_request"),
    ],
)
async def test_invalid_task_is_rejected_with_error_code(tmp_path: Path, changes: dict[str, Any], code: str) -> None:
    async with running_api(tmp_path) as api:
        _, actual_code, message = await refusal(api, json.dumps({"tasks": [task(**changes)]}).encode())
        assert actual_code == code
        assert " " in message


async def test_deeply_nested_spec_is_rejected(tmp_path: Path) -> None:
    nested: Any = {}
    for _ in range(400):
        nested = {"x": nested}
    async with running_api(tmp_path) as api:
        status, code, _ = await refusal(api, json.dumps({"tasks": [task(spec=nested)]}).encode())
        assert (status, code) == (400, "bad_request")


async def test_a_lone_surrogate_is_refused(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        body = b'{"tasks":[{"kind":"noop","urls":["http://h.example/"],"spec":{"x":"\\ud800"}}]}'
        status, code, _ = await refusal(api, body)
        assert status == 400
        assert code in {"unstorable_text", "bad_request"}


async def test_submission_size_limits(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        many = {"tasks": [task(urls=[f"http://h.example/{n}"]) for n in range(MAX_TASKS_PER_SUBMISSION + 1)]}
        assert (await refusal(api, many))[:2] == (400, "bad_request")
        carol = await api.requester("carol")
        big = await carol.post("/v1/tasks", b" " * (4 * 1024 * 1024 + 1))
        assert (big.status, big.code) == (413, "body_too_large")


async def test_malformed_body_is_bad_request(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        for body in (b"", b"[]", b"{", b"\xff\xfe", b"null"):
            assert (await refusal(api, body))[:2] == (400, "bad_request")


async def test_others_tasks_are_not_found(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, dave = await api.requester("carol"), await api.requester("dave")
        response = (await carol.post("/v1/tasks", {"tasks": [task()]})).data
        task_id, job = response["tasks"][0]["id"], response["job"]

        for path in (
            f"/v1/tasks/{task_id}",
            f"/v1/tasks/{task_id}/events",
            f"/v1/tasks/{task_id}/why",
            f"/v1/jobs/{job}",
            f"/v1/jobs/{job}/results",
        ):
            reply = await dave.get(path)
            assert (reply.status, reply.code) == (404, "not_found"), path
            assert (await carol.get(path)).status == 200, path
            assert (await api.operator.get(path)).status == 200, path
        for path in (f"/v1/tasks/{task_id}/cancel", f"/v1/tasks/{task_id}/replay", f"/v1/jobs/{job}/cancel",
                     f"/v1/jobs/{job}/replay"):  # fmt: skip
            assert (await dave.post(path)).code == "not_found", path
        assert (await dave.get("/v1/tasks")).data["items"] == []
        joined = await dave.post("/v1/tasks", {"tasks": [task()], "job": job})
        assert joined.code == "not_found"
        assert (await carol.get(f"/v1/tasks/{task_id}")).data["status"] == "pending"


async def test_pagination_returns_every_task(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        ids = await api.submit(carol, 25)
        listed: list[str] = []
        cursor = ""
        while True:
            page = (await carol.get(f"/v1/tasks?limit=10{cursor}")).data
            listed += [item["id"] for item in page["items"]]
            if page.get("next") is None:
                break
            cursor = f"&cursor={page['next']}"
        assert sorted(listed) == sorted(ids)
        assert len(listed) == 25


@pytest.mark.parametrize("query", ["limit=0", "limit=501", "limit=x", "status=nope", "limt=1", "cursor=%00"])
async def test_invalid_query_is_rejected(tmp_path: Path, query: str) -> None:
    async with running_api(tmp_path) as api:
        reply = await (await api.requester("carol")).get(f"/v1/tasks?{query}")
        assert reply.status == 400
        assert reply.code in {"bad_request", "unstorable_text"}


async def test_unknown_query_parameter_suggests_closest(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        reply = await (await api.requester("carol")).get("/v1/tasks?limt=1")
        assert "limit" in reply.body["error"]["message"]


async def test_only_tasks_that_were_never_granted_are_taken_back(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        carol = await api.requester("carol")
        alice = await api.worker("alice")
        await api.submit(carol, 2)
        held, released = (await alice.poll(free=2, want=2))["grants"]
        await alice.poll(released=[{"task": released["task"]["id"], "fence": released["fence"]}])
        (waiting,) = await api.submit(carol, urls=["http://h.example/waiting"])
        (foreign,) = await api.submit(api.operator, urls=["http://h.example/foreign"])
        tasks = [held["task"]["id"], released["task"]["id"], waiting, foreign]

        for _ in range(2):
            assert (await carol.post("/v1/cancellations/unstarted", {"tasks": tasks})).data == {"tasks": [waiting]}
        statuses = [(await api.operator.get(f"/v1/tasks/{one}")).data["status"] for one in tasks]
        assert statuses == ["active", "pending", "cancelled", "pending"]


async def test_a_released_task_is_taken_back_only_if_no_attempt_has_started(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        carol = await api.requester("carol")
        alice = await api.worker("alice")
        tasks = await api.submit(carol, 2)
        for started in (tasks[0], None):
            leases = [(one["task"]["id"], one["fence"]) for one in (await alice.poll(free=2, want=2))["grants"]]
            assert len(leases) == 2
            await alice.poll(released=[{"task": id_, "fence": n, "is_unstarted": id_ != started} for id_, n in leases])

        assert (await carol.post("/v1/cancellations/unstarted", {"tasks": tasks})).data == {"tasks": [tasks[1]]}


async def test_second_cancel_returns_wrong_status(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        (task_id,) = await api.submit(carol)

        assert (await carol.post(f"/v1/tasks/{task_id}/cancel")).data["status"] == "cancelled"
        again = await carol.post(f"/v1/tasks/{task_id}/cancel")
        assert (again.status, again.code) == (409, "wrong_status")
        history = (await carol.get(f"/v1/tasks/{task_id}/events")).data["items"]
        assert [event["move"] for event in history] == ["submitted", "cancelled"]
        assert history[-1]["who"] == "carol"


async def test_replay_requeues_dead_letter(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        (task_id,) = await api.submit(carol)
        (grant,) = (await alice.poll(want=1))["grants"]
        await alice.poll(failed=[{"task": task_id, "fence": grant["fence"], "reason": "http_4xx"}])
        view = (await carol.get(f"/v1/tasks/{task_id}")).data
        assert (view["status"], view["reason"]) == ("failed", "http_4xx")
        listed = (await carol.get(f"/v1/jobs/{view['job']}/results")).data["items"]
        assert [(row["task"], row["status"], row["reason"]) for row in listed] == [(task_id, "failed", "http_4xx")]

        changed = (await carol.post(f"/v1/jobs/{view['job']}/replay")).data
        assert changed["changed"] == 1
        assert (await carol.get(f"/v1/tasks/{task_id}")).data["status"] == "pending"


async def test_why_names_each_live_workers_refusal(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        (task_id,) = await api.submit(carol, kind="crawl")
        nobody = (await carol.get(f"/v1/tasks/{task_id}/why")).data
        assert nobody["live_workers"] == 0

        await alice.poll()
        why = (await carol.get(f"/v1/tasks/{task_id}/why")).data
        assert [(row["worker"], row["refusal"]["code"]) for row in why["workers"]] == [
            (alice.address, "kind_unsupported")
        ]


async def test_exported_tasks_can_be_resubmitted(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        await api.submit(carol, 3, spec={"a": 1})
        exported = (await api.operator.get("/v1/queue/export")).body
        rows = [json.loads(line) for line in exported.splitlines()]
        assert len(rows) == 3

        assert {row.pop("owner") for row in rows} == {"carol"}
        assert len({row.pop("job") for row in rows}) == 1
        assert len({row.pop("id") for row in rows}) == 3
        for name in ("kept_key", "status", "state"):  # only the import endpoint accepts these fields
            assert all(row.pop(name) for row in rows)
        assert (await carol.post("/v1/tasks", {"tasks": rows})).status == 200


async def test_only_large_responses_are_compressed(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        await api.submit(carol, 30)
        async with api.http.get(
            f"{api.url}/v1/tasks",
            headers={"Authorization": f"Bearer {carol.key}", "Accept-Encoding": "gzip"},
            auto_decompress=False,
        ) as response:
            assert response.headers["Content-Encoding"] == "gzip"
            assert len(json.loads(gzip.decompress(await response.read()))["data"]["items"]) == 30
        assert "Content-Encoding" not in (await carol.get("/healthz")).headers


async def test_reward_in_unpaid_swarm_rejects_whole_submission(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        for caller in (carol, api.operator):
            rejected = await caller.post("/v1/tasks", {"tasks": [task(), task(reward_wei="1")]})
            assert (rejected.status, rejected.code) == (400, "unpaid_swarm")
        assert (await carol.get("/v1/jobs")).data["items"] == []
        account = (await carol.get("/v1/account")).data
        assert account == {"owner": "carol", "role": "requester"}


async def test_budget_cannot_be_set_on_existing_job(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        job = (await carol.post("/v1/tasks", {"tasks": [task()]})).data["job"]
        rejected = await carol.post("/v1/tasks", {"tasks": [task(priority=1)], "job": job, "budget_wei": "5"})
        assert (rejected.status, rejected.code) == (400, "bad_request")


async def test_progress_reports_samples_and_waiting_sites(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        alice, bob = await api.requester("alice"), await api.requester("bob")
        tasks = [{"kind": "noop", "urls": [f"http://tea.example/{number}"]} for number in range(3)]
        job = (await alice.post("/v1/tasks", {"tasks": tasks})).data["job"]
        progress = (await alice.get(f"/v1/jobs/{job}/progress")).data
        assert (await bob.get(f"/v1/jobs/{job}/progress")).status == 404

    assert [(sample["ended"], sample["total"]) for sample in progress["samples"]] == [(0, 3), (0, 3)]
    (site,) = progress["sites"]
    assert (site["host"], site["tasks"], site["lasts_s"]) == ("tea.example", 3, 3.0)
    assert "rate_per_s" not in progress, "too early to say"


async def test_tasks_are_found_by_the_end_of_their_id_only_by_their_owner(tmp_path: Path, database: str) -> None:
    async with running_api(tmp_path, ledger=database) as api:
        carol, dave = await api.requester("carol"), await api.requester("dave")
        response = (await carol.post("/v1/tasks", {"tasks": [task(), task(urls=["http://h.example/2"])]})).data
        id_ = response["tasks"][1]["id"]

        for caller, query, expected in (
            (carol, id_[-8:], [id_]),
            (api.operator, f"{id_[-12:]}&job={response['job']}&status=pending", [id_]),
            (carol, f"{id_[-8:]}&status=failed", []),
            (dave, id_[-8:], []),
            (carol, id_[-7:], []),
            (carol, "________", []),
        ):
            items = (await caller.get(f"/v1/tasks?id_suffix={query}")).data["items"]
            assert [item["id"] for item in items] == expected


async def test_why_distinguishes_busy_workers_from_those_that_request_nothing(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        _, second = await api.submit(carol, 2)

        async def explain() -> str:
            return str((await carol.get(f"/v1/tasks/{second}/why")).data["message"])

        await alice.poll(free=0)
        assert "are idle, but are not requesting tasks" in await explain()
        await alice.poll(free=1, want=1)
        assert await explain() == "the task is waiting for a free slot: its eligible workers are running 1 task"
