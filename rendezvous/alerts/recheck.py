"""Has a site changed, or are its last pages only of another sort? Two pages that had a field are asked for once more.

A shop that lists its books before its toys has authors up to there, and nothing is broken. In a first run nothing else
tells that from a new layout. The pages are tasks of the same job, go first, and give no rows: the ledger knows that
another task has their page (``swarm.wire.AGAIN``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import structlog
from uuid_utils import uuid7

from rendezvous.ledger.jobs.crawl import KIND
from rendezvous.ledger.jobs.field_stats import FieldRun
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import PreparedTask, Submit
from rendezvous.ledger.reader import LedgerReader
from rendezvous.policy.field_counts import Recheck
from swarm.model import TERMINAL, Cid, Refusal, Status
from swarm.wire import AGAIN, REQUEST, TaskView

__all__ = ["Rechecks"]

log = structlog.get_logger()

#: They go before all others.
PRIORITY: Final = 9
#: A site that can't be asked now isn't asked for long, seconds.
EXPIRES_S: Final = 600.0
MAX_RUN_S: Final = 60.0
#: What is asked of a page, of all that a ``spec`` may say.
_ASKED: Final = ("extract", "each", "schema", REQUEST)


class Rechecks:
    """Asks for pages once more.

    Args:
        ledger: takes the tasks.
        is_possible: whether a live worker could do them, for nothing.
    """

    def __init__(self, ledger: Ledger, is_possible: Callable[[], bool]) -> None:
        self._ledger: Final = ledger
        self.is_possible: Final = is_possible

    async def begin(self, run: FieldRun, field: str, kind: str, letter: str) -> bool:
        """Ask for the last pages that had a field; whether there are any."""
        numbers = run.counts.had.get(kind, {}).get(f"{letter} {field}", ())
        ids = await self._ledger.read(partial(LedgerReader.tasks_by_number, tasks=numbers))
        views = [view for id_ in ids if (view := await self._ledger.read(partial(LedgerReader.task, task=id_)))]
        if not views:
            return False
        tasks = tuple(map(_again, views))
        answer = await self._ledger.call(
            Submit(owner=views[0].owner, job=run.id, job_named=True, name=None, tasks=tasks)
        )
        if isinstance(answer, Refusal):
            log.info("pages_not_asked_again", job=run.id, reason=answer.message)
            return False
        run.counts.rechecks.append(Recheck(field, kind, letter, tuple(task.id for task in tasks)))
        return True

    async def ended(self, run: FieldRun) -> Mapping[Recheck, list[Cid]]:
        """The rechecks whose pages are all there, with their results: none for a page that couldn't be had."""
        found: dict[Recheck, list[Cid]] = {}
        for recheck in run.counts.rechecks:
            views = [await self._ledger.read(partial(LedgerReader.task, task=task)) for task in recheck.tasks]
            if all(view is None or Status(view.status) in TERMINAL for view in views):
                found[recheck] = [view.result for view in views if view is not None and view.result is not None]
        return found


def _again(view: TaskView) -> PreparedTask:
    """A task that asks for another one's page."""
    spec: dict[str, Any] = {name: view.spec[name] for name in _ASKED if name in view.spec}
    id_ = str(uuid7())
    return PreparedTask(
        id=id_,
        kind=KIND,
        urls=view.urls[:1],
        host=view.host,
        spec=spec,
        meta={AGAIN: view.id},
        priority=PRIORITY,
        tier=view.tier,
        requires=view.requires,
        reward_wei=0,
        max_attempts=1,
        max_run_s=MAX_RUN_S,
        not_before_s=0.0,
        expires_in_s=EXPIRES_S,
        dedupe_key=f"again:{id_}",
        dedupe_ttl_s=EXPIRES_S,
    )
