"""The worker's custody of the root's latest mark."""

from __future__ import annotations

from pathlib import Path

import attrs
import trio
from trio.testing import wait_all_tasks_blocked

from swarm.protocol.poll import PollRejected, PollRequest, PollResponse
from swarm.worker.marks import MarkKeeper

POLL = PollRequest(boot="boot-0001", n=1, free=1)


@attrs.define
class Root:
    """A root that records the marks it is sent."""

    mark: str
    sessions: int = 1
    seen: list[str | None] = attrs.field(factory=list)

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        self.seen.append(request.mark)
        return PollResponse(n=request.n, mark=self.mark)


async def test_latest_mark_survives_a_restart(tmp_path: Path) -> None:
    root = Root("first")
    keeper = MarkKeeper(root, None, tmp_path / "mark")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.run)
        await wait_all_tasks_blocked()
        await keeper.poll(POLL)
        root.mark = "second"
        await keeper.poll(POLL)
        nursery.cancel_scope.cancel()

    await MarkKeeper(root, None, tmp_path / "mark").poll(POLL)
    assert root.seen == [None, "first", "second"]
