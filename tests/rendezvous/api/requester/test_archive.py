"""Tests for the task list and the signed summary of a job archive."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.api import Caller, running_api
from swarm.client.http import decode_data
from swarm.protocol.archives import NO_TASKS, ArchivedTask, ArchivePage, JobSummary, extend_digest, is_forged
from swarm.protocol.signing import verify
from swarm.wire import decode


async def find_job(caller: Caller, task: str) -> str:
    return str((await caller.get(f"/v1/tasks/{task}")).data["job"])


async def read_page(caller: Caller, job: str, cursor: str | None = None) -> ArchivePage:
    url = f"{caller.url}/v1/jobs/{job}/archive?cursor={cursor or ''}"
    async with caller.http.get(url, headers={"Authorization": f"Bearer {caller.key}"}) as response:
        return decode_data(await response.read(), ArchivePage)


@pytest.mark.slow
async def test_summary_signs_the_tasks_of_every_page(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, alice = await api.requester("carol"), await api.worker("alice")
        ids = await api.submit(carol, 1_000, spec={"step": {"body_params": {"password": "hunter2"}}})
        job = await find_job(carol, ids[0])
        extra = {"job": job, "tasks": [{"kind": "noop", "urls": ["http://last.example/"]}]}
        ids.append((await carol.post("/v1/tasks", extra)).data["tasks"][0]["id"])
        (grant,) = (await alice.poll(want=1))["grants"]
        await alice.poll(done=[alice.done(grant)])
        assert (await carol.get(f"/v1/jobs/{job}/archive")).code == "wrong_status"
        await carol.post(f"/v1/jobs/{job}/cancel")

        first = await read_page(carol, job)
        last = await read_page(carol, job, first.next)

        assert (await read_page(api.operator, job, first.next)).summary == last.summary
        assert (await (await api.requester("dave")).get(f"/v1/jobs/{job}/archive")).code == "not_found"
        other = await find_job(carol, (await api.submit(carol, urls=("http://other.example/",)))[0])
        assert first.next is not None
        position, digest, mac = first.next.split("-")
        for path in (f"{other}/archive?cursor={first.next}", f"{job}/archive?cursor={position}-{digest[::-1]}-{mac}"):
            assert (await carol.get(f"/v1/jobs/{path}")).code == "bad_request"
        key = api.server.publisher.key_id

    lines = [bytes(task) for task in (*first.tasks, *last.tasks)]
    tasks = [decode(line, ArchivedTask) for line in lines]
    assert [task.task for task in tasks] == ids
    assert {task.task: task.worker for task in tasks if task.worker} == {grant["task"]["id"]: alice.address}
    assert (first.summary, last.next) == (None, None)
    assert last.summary is not None
    assert last.summary.signature is not None
    data = bytes(last.summary.data)
    summary = decode(data, JobSummary)
    assert summary.tasks_digest == extend_digest(NO_TASKS, lines).hex()
    assert summary.job.counts == {"cancelled": 1_000, "completed": 1}
    assert (last.summary.signature.key, is_forged(last.summary)) == (key, False)
    assert not verify(key, data, last.summary.signature.value), "the signature must not be valid for settings"
    assert b"carol" not in data
    assert b"hunter2" not in b"".join(lines)
