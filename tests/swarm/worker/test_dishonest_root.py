"""Tests that a worker survives invalid responses, runs no unrequested tasks, and then recovers."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec
import pytest
import trio
from trio.testing import MockClock

from harness.memory_api import MemoryApi, MemoryIpfs
from swarm.errors import ApiUnreachable, MalformedInput
from swarm.model import RefusalCode, Status
from swarm.protocol.poll import Frame, Outcome, PollRejected, PollRequest, PollResponse
from swarm.wire import MAX_SLOTS, ErrorBody, Hello, decode
from swarm.worker.leasing.state_machine import StateMachine
from tests.swarm.worker.test_work import ScriptedExecutor, jumping_clock, running_worker

__all__ = ["jumping_clock"]

#: The worker must recover within this time, whatever delay the root requested.
RECOVERY_S: Final = 1_800.0
YEAR_S: Final = 31_536_000
TASK: Final = "01920000-0000-7000-8000-000000000001"

Lie = Callable[[PollRequest], bytes]


class LyingApi(MemoryApi):
    """A root that sends scripted responses first. As in the real client, an unparsable one ends the session."""

    def __init__(self, *lies: Lie) -> None:
        super().__init__(clock=trio.current_time, ipfs=MemoryIpfs())
        self.lies = list(lies)
        self.requests: list[PollRequest] = []

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        self.requests.append(request)
        if not self.lies:
            return await self._honest(request)
        await trio.lowlevel.checkpoint()
        try:
            frame = decode(self.lies.pop(0)(request), Frame)  # type: ignore[arg-type,var-annotated]
        except MalformedInput as exc:
            raise ApiUnreachable(self.url, str(exc)) from exc
        if not isinstance(frame, (PollResponse, PollRejected)):
            raise ApiUnreachable(self.url, "unexpected push")
        return frame

    async def _honest(self, request: PollRequest) -> PollResponse | PollRejected:
        """Respond like a correct root, which does not know the scripted grants."""
        known = {
            name: tuple(entry for entry in getattr(request, name) if entry.task in self.tasks)
            for name in ("held", "done", "failed", "released")
        }
        unknown = [e for name in ("done", "failed", "released") for e in getattr(request, name) if e not in known[name]]
        error = ErrorBody(code=RefusalCode.NOT_FOUND, message="no such task")
        response = await super().poll(msgspec.structs.replace(request, **known))
        assert isinstance(response, PollResponse)
        return msgspec.structs.replace(
            response,
            outcomes=(*response.outcomes, *(Outcome(task=e.task, fence=e.fence, error=error) for e in unknown)),
            lost=(*response.lost, *(held.fence for held in request.held if held not in known["held"])),
        )


def respond_with(**fields: Any) -> Lie:
    """Script a poll response with these fields."""
    return lambda request: json.dumps({"frame": "turn", "n": request.n, **fields}).encode()


def grant(**fields: Any) -> dict[str, Any]:
    """Build a grant of a no-op task. ``task`` overrides fields of the task itself."""
    task = {"id": TASK, "job": TASK, "kind": "noop", "urls": ["http://site.test/"], **fields.pop("task", {})}
    return {"task": task, "fence": 7, "lease_s": 60.0, "via": "want", **fields}


def reject_with(code: str, **fields: Any) -> Lie:
    """Script the rejection of a whole poll."""
    error = {"code": code, "message": "no", **fields}
    return lambda request: json.dumps({"frame": "refused", "n": request.n, "error": error}).encode()


NUMBERS: Final = (0, -1, 2**63, 2**64, 10**300)
LIES: Final[dict[str, Lie]] = {
    "nothing": lambda _: b"",
    "no JSON": lambda _: b"\xff\xfe",
    "another shape": lambda _: b"[]",
    "another frame": lambda _: b'{"frame":"nudge"}',
    "nested": lambda request: b'{"frame":"turn","n":%d,"roots":' % request.n + b"[" * 100_000,
    **{f"poll {n:g}": respond_with(n=n) for n in (*NUMBERS, 10**6)},
    **{f"fence {n:g}": respond_with(grants=[grant(fence=n)]) for n in NUMBERS},
    **{f"lost {n:g}": respond_with(lost=[n]) for n in NUMBERS},
    **{f"live_workers {n:g}": respond_with(live_workers=n) for n in NUMBERS},
    **{f"generation {n:g}": respond_with(grants=[grant(task={"generation": n})]) for n in NUMBERS},
    **{f"max_run_s {s:g}": respond_with(grants=[grant(task={"max_run_s": s})]) for s in (0, -1, 1e-9, 1e308)},
    **{f"lease_s {s:g}": respond_with(grants=[grant(lease_s=s)]) for s in (0, -1, 1e-9, YEAR_S, 1e308)},
    "no URL": respond_with(grants=[grant(task={"urls": []})]),
    "unsupported kind": respond_with(grants=[grant(task={"kind": "command", "spec": {"argv": ["true"]}})]),
    "a task with an odd name": respond_with(grants=[grant(task={"id": "../../etc/passwd\0"})]),
    "a task with a long name": respond_with(grants=[grant(task={"id": "x" * 100_000})]),
    "huge meta": respond_with(grants=[grant(task={"meta": {"x": "y" * 2_000_000}})]),
    "negative reward": respond_with(grants=[grant(task={"voucher_wei": "-5"})]),
    "nested spec": respond_with(grants=[grant(task={"spec": {"size": {"a": [[[[1]]]]}}})]),
    "one fence for two tasks": respond_with(grants=[grant(), grant(task={"id": TASK[:-1] + "2"})]),
    "one task with many fences": respond_with(grants=[grant(fence=n) for n in range(1, 100)]),
    "far more tasks than slots": respond_with(
        grants=[grant(fence=n, task={"id": f"{TASK[:-6]}{n:06}"}) for n in range(1, 20_000)]
    ),
    "unknown leases": respond_with(
        outcomes=[{"task": TASK, "fence": 9, "status": "completed"}],
        renewed=[{"task": TASK, "fence": 9, "lease_s": 60.0}],
        lost=[9],
        cancelled=[TASK],
    ),
    "a wait of a year": respond_with(retry_after_s=YEAR_S),
    "a spread of a year": respond_with(spread_s=YEAR_S),
    "many roots": respond_with(roots=["x" * 50] * 20_000),
    **{
        f"refused as {code} for a year": reject_with(code, retry_after_s=YEAR_S)
        for code in ("bad_request", "stale_turn", "rate_limited", "ledger_unavailable", "invalid_assignee", "paused")
    },
    "unknown error code": reject_with("banana"),
    "huge poll number": reject_with("stale_turn", details={"n": 2**62}),
    "invalid poll number": reject_with("stale_turn", details={"n": "many"}),
}


@pytest.mark.parametrize("lie", LIES)
async def test_worker_recovers_from_invalid_response(tmp_path: Path, jumping_clock: MockClock, lie: str) -> None:
    del jumping_clock
    api = LyingApi(LIES[lie])
    async with running_worker(tmp_path, api, api._ipfs) as alice:
        task = api.submit()
        with trio.fail_after(RECOVERY_S):
            done = await api.until_status(task, Status.COMPLETED)
        assert done.result is not None
        assert not alice.exited.is_set()
        assert not api.lies
        alice.stop.send_nowait(None)
        with trio.fail_after(RECOVERY_S):
            await alice.exited.wait()


async def test_unrequested_task_is_not_run(tmp_path: Path, jumping_clock: MockClock) -> None:
    del jumping_clock
    executor = ScriptedExecutor()
    executor.cue.set()
    unrequested = respond_with(grants=[grant(task={"kind": "scripted"})])
    api = LyingApi()
    async with running_worker(tmp_path, api, api._ipfs, executor=executor) as alice:
        await api.until(lambda: bool(api.requests))
        alice.stop.send_nowait(None)  # while draining, polls report no free slots
        api.lies = [unrequested]
        with trio.fail_after(RECOVERY_S):
            await alice.exited.wait()
    assert executor.runs == []


def test_surplus_grants_are_released_up_to_report_limit() -> None:
    machine = StateMachine(boot="b", hello=Hello(version="1", kinds={"noop": "1"}, slots=3), instance="i", now=0.0)
    machine.throttle.hold("the disk is full")
    request = machine.next_poll(0.0)
    assert request is not None
    assert request.free == 0
    flood = [grant(fence=n, task={"id": f"{TASK[:-6]}{n:06}"}) for n in range(1, 5_000)]
    response = decode(respond_with(grants=flood)(request), Frame)  # type: ignore[arg-type,var-annotated]
    assert isinstance(response, PollResponse)
    assert machine.handle_response(response, 0.1) == []
    assert tuple(machine.leases) == ()
    released = 0
    while (request := machine.next_poll(0.2)) is not None:
        released += len(request.released)
        outcomes = tuple(Outcome(task=entry.task, fence=entry.fence, status="pending") for entry in request.released)
        machine.handle_response(PollResponse(n=request.n, outcomes=outcomes), 0.2)
    assert released == 2 * MAX_SLOTS
