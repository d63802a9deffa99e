"""The mark of the root's latest commit, which a worker keeps so that the root notices if its ledger goes back."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Final

import structlog
import trio
from msgspec.structs import replace

from swarm.protocol.poll import MAX_MARK_CHARS, PollRejected, PollRequest, PollResponse
from swarm.system.files.atomic import write_private
from swarm.worker.api.enrolment import Member
from swarm.worker.leasing.poll import PollClient
from swarm.worker.wake import Wake

log = structlog.get_logger()

MARK_FILE: Final = "ledger.mark"
#: The minimum interval between writes. A killed worker restarts with a mark that is at most this much older.
SAVE_INTERVAL_S: Final = 1.0


class MarkKeeper:
    """A poll client that presents the worker's mark in each poll, and keeps the one in the response.

    Args:
        api: sends the polls.
        path: the file for the mark.

    Attributes:
        on_new_era: called when a poll has changed the era.
    """

    def __init__(self, api: PollClient, member: Member, path: Path) -> None:
        self._era = 0
        self._member: Final = member
        self.on_new_era: Callable[[], None] = lambda: None
        self._api: Final = api
        self._path: Final = path
        self._mark = self._saved = _read_mark(path)
        self._changed: Final = Wake()

    @property
    def sessions(self) -> int:
        return self._api.sessions

    def get_era(self) -> int:
        """Return a number that each of the root's recoveries raises. Before the first poll, only the term is known."""
        return max(self._era, self._member.settings.swarm.term)

    async def poll(self, request: PollRequest) -> PollResponse | PollRejected:
        response = await self._api.poll(replace(request, mark=self._mark))
        if isinstance(response, PollRejected):
            return response
        if response.mark is not None:
            self._mark = response.mark
            self._changed.notify()
        if response.era != self._era:
            self._era = response.era
            self.on_new_era()
        return response

    async def run(self) -> None:
        """Save the mark when it changes, and once more on cancellation."""
        try:
            while True:
                if self._mark == self._saved:
                    await self._changed.wait()
                await trio.to_thread.run_sync(self._save)
                await trio.sleep(SAVE_INTERVAL_S)
        finally:
            self._save()

    def _save(self) -> None:
        mark = self._mark
        if mark is None or mark == self._saved:
            return
        try:
            write_private(self._path, mark.encode())
        except OSError as exc:  # the journal reports a full disk
            log.debug("mark_not_saved", reason=str(exc))
        else:
            self._saved = mark


def _read_mark(path: Path) -> str | None:
    with contextlib.suppress(OSError, UnicodeDecodeError):
        mark = path.read_text("ascii")
        if 0 < len(mark) <= MAX_MARK_CHARS and mark.isprintable():
            return mark
    return None
