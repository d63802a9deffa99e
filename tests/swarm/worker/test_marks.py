"""The worker's custody of the root's latest mark."""

from __future__ import annotations

from pathlib import Path

import attrs
import trio
from trio.testing import wait_all_tasks_blocked

from swarm.model import RefusalCode
from swarm.protocol.poll import PollRejected, PollRequest, PollResponse
from swarm.wire import ErrorBody
from swarm.worker.marks import MarkKeeper

POLL = PollRequest(boot="boot-0001", n=1, free=1)


@attrs.define
class Root:
    """A root that records the marks it is sent. Without a mark of its own, it rejects them like an older release."""

    mark: str | None
    sessions: int = 1
    seen: list[str | None] = attrs.field(factory=list)

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        self.seen.append(request.mark)
        if self.mark is None and request.mark is not None:
            return PollRejected(n=0, error=ErrorBody(code=RefusalCode.BAD_REQUEST, message="unknown field"))
        return PollResponse(n=request.n, mark=self.mark)


async def test_latest_mark_survives_a_restart(tmp_path: Path) -> None:
    root = Root("first")
    keeper = MarkKeeper(root, tmp_path / "mark")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.run)
        await wait_all_tasks_blocked()
        await keeper.poll(POLL)
        root.mark = "second"
        await keeper.poll(POLL)
        nursery.cancel_scope.cancel()

    await MarkKeeper(root, tmp_path / "mark").poll(POLL)
    assert root.seen == [None, "first", "second"]


async def test_mark_is_withheld_from_an_older_root_and_kept_until_a_newer_one_has_seen_it(tmp_path: Path) -> None:
    (tmp_path / "mark").write_text("evidence")
    root = Root(None)
    keeper = MarkKeeper(root, tmp_path / "mark")
    assert [await keeper.poll(POLL) for _ in range(2)] == [PollResponse(n=1)] * 2

    root.mark = "new"
    for _ in range(3):
        await keeper.poll(POLL)
    assert root.seen == ["evidence", None, None, None, "evidence", "new"]
