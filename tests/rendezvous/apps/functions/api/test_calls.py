"""The API for function calls: their limits."""

import pytest
from msgspec.structs import replace

from harness.api import HELLO, running_api
from swarm.wire import MAX_CALL_RUN_S, MAX_REPORT_BYTES

WORKER = replace(HELLO, kinds={"fn.one": "1"})
CALL = {"kind": "fn.one"}


@pytest.mark.parametrize("task", [{"kind": "noop"}, {"kind": "fn.one", "urls": ["http://h.example/"]}])
async def test_only_calls_may_run_for_more_than_an_hour(tmp_path, task):
    async with running_api(tmp_path) as api:
        refused = await api.operator.post("/v1/tasks", {"tasks": [{**task, "max_run_s": 3601}]})
        assert "max_run_s can be at most 3600" in refused.body["error"]["message"]
        refused = await api.operator.post("/v1/tasks", {"tasks": [{**CALL, "max_run_s": MAX_CALL_RUN_S + 1}]})
        assert refused.code == "bad_request"


async def test_default_expiry_allows_for_the_attempts_of_a_long_call(tmp_path):
    async with running_api(tmp_path) as api:
        for fields, days in [({}, 28), ({"max_attempts": 20}, 30), ({"expires_in_s": 86_400}, 1)]:
            call = {**CALL, "max_run_s": MAX_CALL_RUN_S, **fields}
            (task,) = (await api.operator.post("/v1/tasks", {"tasks": [call]})).data["tasks"]
            view = (await api.operator.get(f"/v1/tasks/{task['id']}")).data
            assert round((view["expires_at"] - view["created_at"]) / 86_400) == days


async def test_report_reaches_only_the_owner_and_goes_with_its_job(tmp_path, database):
    async with running_api(tmp_path, ledger=database) as api:
        carol, dave, alice = await api.requester("carol"), await api.requester("dave"), await api.worker("alice")
        job = (await carol.post("/v1/tasks", {"tasks": [CALL]})).data["job"]
        response = await alice.poll(hello=WORKER, want=1)
        (grant,) = response["grants"]
        task = grant["task"]["id"]
        failed = {"task": task, "fence": grant["fence"], "reason": "executor_error", "retryable": False}
        await alice.poll(failed=[{**failed, "report": "é" * MAX_REPORT_BYTES}])

        views = [(await carol.get(f"/v1/tasks/{task}")).data]
        for path, key in [("results", "items"), ("completions", "items"), ("archive", "tasks")]:
            views += (await carol.get(f"/v1/jobs/{job}/{path}")).data[key]
        expected = ("é" * (MAX_REPORT_BYTES // 2), alice.address)
        assert [(view["report"], view.get("worker") or view["reporter"]) for view in views] == [expected] * 4
        assert (await dave.get(f"/v1/tasks/{task}")).code == "not_found"
        assert (await carol.call("DELETE", f"/v1/jobs/{job}")).status == 200
        assert (await carol.get(f"/v1/tasks/{task}")).code == "not_found"


async def test_why_names_the_limit_of_the_job(tmp_path):
    async with running_api(tmp_path) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        job = (await carol.post("/v1/jobs", {"max_running": 2})).data["id"]
        calls = [{**CALL, "spec": {"number": number}} for number in range(3)]
        last = (await carol.post("/v1/tasks", {"job": job, "tasks": calls})).data["tasks"][-1]["id"]
        assert len((await alice.poll(hello=WORKER, want=8, limits={"per_host": 1, "call_slots": 2}))["grants"]) == 2

        why = (await carol.get(f"/v1/tasks/{last}/why")).data
        assert why["message"].startswith("the job is at its limit of 2 running tasks")
        assert [worker["refusal"]["code"] for worker in why["workers"]] == ["job_limit"]
        page = {"kind": "noop", "urls": ["http://h.example/"]}
        assert (await carol.post("/v1/tasks", {"job": job, "tasks": [page]})).code == "bad_request"


async def test_why_says_what_is_ahead(tmp_path, database):
    async with running_api(tmp_path, ledger=database) as api:
        carol, dave, alice = await api.requester("carol"), await api.requester("dave"), await api.worker("alice")

        async def submit(requester, count, **fields):
            calls = [{**CALL, "spec": {"number": number}, **fields} for number in range(count)]
            return (await requester.post("/v1/tasks", {"tasks": calls})).data["tasks"][-1]["id"]

        last = await submit(carol, 4)
        await submit(carol, 1)
        await submit(carol, 1, kind="fn.elsewhere")
        await submit(carol, 1, priority=4)
        await submit(dave, 1)
        await submit(dave, 3, priority=6)
        await alice.poll(hello=WORKER, want=8, limits={"per_host": 1, "call_slots": 1})

        assert (await carol.get(f"/v1/tasks/{last}/why")).data["message"].split("; ")[2:] == [
            "it is behind 2 tasks with a higher priority",
            "it is behind 3 tasks of its own job",
            "its job shares the workers with 1 other job of the same requester and 1 other requester",
        ]
