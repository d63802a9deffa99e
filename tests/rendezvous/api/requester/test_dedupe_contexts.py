"""Tests for the default dedupe keys of tasks that require a region, a profile or a session."""

from __future__ import annotations

from pathlib import Path

from msgspec.structs import replace

from harness.api import running_api
from harness.families import build_families
from rendezvous.api.requester.submit import prepare
from rendezvous.ledger.models.ops import Submit
from swarm.wire import NewTask, Requires

TASK = NewTask(kind="fetch", urls=("http://shop.example/",))
EU, US = Requires(region="eu"), Requires(region="us")


async def test_each_context_is_a_task_of_its_own(tmp_path: Path) -> None:
    contexts = [Requires(), EU, US, Requires(profile="eu"), Requires(session="eu")]
    async with running_api(tmp_path) as api:
        tasks = [replace(TASK, requires=requires) for requires in contexts]
        response = (await api.operator.post("/v1/tasks", {"tasks": tasks * 2})).data
    assert [task["status"] for task in response["tasks"]] == ["created"] * 5 + ["duplicate"] * 5


async def test_key_of_an_earlier_release_matches_only_its_own_context(tmp_path: Path) -> None:
    job = "00000000-0000-7000-8000-000000000001"
    stored = replace(prepare(TASK, build_families(), job=job), requires=EU)
    async with running_api(tmp_path) as api:
        await api.server.ledger.call(Submit(owner="operator", job=job, job_named=False, name=None, tasks=(stored,)))
        tasks = [replace(TASK, requires=EU), replace(TASK, requires=US)]
        first, second = (await api.operator.post("/v1/tasks", {"job": job, "tasks": tasks})).data["tasks"]
    assert first == {"id": stored.id, "status": "duplicate"}
    assert second["status"] == "created"
