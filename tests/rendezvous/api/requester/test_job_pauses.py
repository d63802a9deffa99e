"""Requesters pause and resume their own jobs."""

from __future__ import annotations

from pathlib import Path

from harness.api import running_api


async def test_requesters_pause_their_jobs_but_cannot_lift_an_operators_pause(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, dave, worker = await api.requester("carol"), await api.requester("dave"), await api.worker("alice")
        await worker.poll(free=0)
        (task,) = await api.submit(carol)
        job = f"/v1/jobs/{(await carol.get(f'/v1/tasks/{task}')).data['job']}"

        async def claim() -> int:
            return (await worker.post(f"/v1/tasks/{task}/claim", {"boot": worker.boot})).status

        assert (await dave.post(f"{job}/pause")).status == 404
        assert (await carol.post(f"{job}/resume")).status == 409
        assert (await carol.post(f"{job}/pause")).status == 200
        assert await claim() == 409

        assert (await api.operator.post(f"{job}/pause")).status == 200
        assert [(await carol.post(f"{job}/{action}")).status for action in ("pause", "resume")] == [403, 403]
        assert (await api.operator.post(f"{job}/resume")).status == 200

        assert [(await carol.post(f"{job}/{action}")).status for action in ("pause", "resume")] == [200, 200]
        assert await claim() == 200
