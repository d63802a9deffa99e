"""Rechecks: fetching two earlier pages again to confirm that a site's layout has changed.

A shop that lists books before toys stops yielding authors partway through a crawl, although nothing is broken. Without
a previous run, only a recheck can distinguish this from a new layout. Recheck tasks belong to the same job and have the
highest priority. They yield no rows, because ``swarm.wire.RECHECK_KEY`` marks them as duplicates of the original tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import structlog
from uuid_utils import uuid7

from rendezvous.apps.crawler.ledger.field_stats import FieldReader, FieldRun
from rendezvous.apps.crawler.ledger.operations import KIND
from rendezvous.apps.crawler.policy.field_counts import Recheck
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import PreparedTask, Submit
from rendezvous.ledger.reader import LedgerReader
from swarm.apps.crawler.jobs.options import list_spec_keys
from swarm.client.jobs.option_types import Affects
from swarm.content.steps import TEMPLATES, selectors_of
from swarm.model import TERMINAL, Cid, Refusal, Status
from swarm.wire import RECHECK_KEY, REQUEST_DIGEST_KEY, TaskView

log = structlog.get_logger()

#: The highest priority.
PRIORITY: Final = 9
#: Give up early if the site is unavailable.
EXPIRES_S: Final = 600.0
MAX_RUN_S: Final = 60.0
#: A browser may have to scroll or click many times.
MAX_RENDER_S: Final = 300.0
#: The ``spec`` keys that a recheck copies from the original task. ``step`` determines the request's method and body,
#: and the site that may receive the job's headers.
_COPIED_KEYS: Final = (
    *list_spec_keys(Affects.ROWS),
    "step",
    TEMPLATES,
    REQUEST_DIGEST_KEY,
    *list_spec_keys(Affects.RENDERING),
)


class Rechecks:
    """The submitter and tracker of recheck tasks.

    Args:
        ledger: the ledger to submit to.
        is_possible: returns whether a live worker would run the tasks without a reward.
    """

    def __init__(self, ledger: Ledger, is_possible: Callable[[], bool]) -> None:
        self._ledger: Final = ledger
        self.is_possible: Final = is_possible

    async def begin(self, run: FieldRun, field: str, kind: str, letter: str) -> bool:
        """Refetch the latest pages that had a field. Return False if no task could be submitted."""
        numbers = run.counts.had.get(kind, {}).get(f"{letter} {field}", ())
        ids = await self._ledger.read(lambda reader: FieldReader(reader).tasks_by_number(numbers))
        views = [view for task_id in ids if (view := await self._ledger.read(partial(LedgerReader.task, task=task_id)))]
        if not views:
            return False
        tasks = tuple(map(_build_recheck_task, views))
        result = await self._ledger.call(
            Submit(owner=views[0].owner, job=run.id, job_named=True, name=None, tasks=tasks, is_follow_up=True)
        )
        if isinstance(result, Refusal):
            log.info("pages_not_asked_again", job=run.id, reason=result.message)
            return False
        run.counts.rechecks.append(Recheck(field, kind, letter, tuple(task.id for task in tasks)))
        return True

    async def list_finished(self, run: FieldRun) -> Mapping[Recheck, list[Cid]]:
        """Return the finished rechecks with their results. Pages that failed are omitted."""
        finished: dict[Recheck, list[Cid]] = {}
        for recheck in run.counts.rechecks:
            views = [await self._ledger.read(partial(LedgerReader.task, task=task)) for task in recheck.tasks]
            if all(view is None or Status(view.status) in TERMINAL for view in views):
                finished[recheck] = [view.result for view in views if view is not None and view.result is not None]
        return finished


def _build_recheck_task(view: TaskView) -> PreparedTask:
    spec = {name: view.spec[name] for name in _COPIED_KEYS if name in view.spec and name != "extract"}
    spec["extract"] = selectors_of(view.spec)  # a link to a detail page is read, but not followed
    task_id = str(uuid7())
    return PreparedTask(
        id=task_id,
        kind=KIND,
        urls=view.urls[:1],
        host=view.host,
        spec=spec,
        meta={RECHECK_KEY: view.id},
        priority=PRIORITY,
        tier=view.tier,
        requires=view.requires,
        reward_wei=0,
        max_attempts=1,
        max_run_s=MAX_RENDER_S if "render" in spec else MAX_RUN_S,
        not_before_s=0.0,
        expires_in_s=EXPIRES_S,
        dedupe_key=f"again:{task_id}",
        dedupe_ttl_s=EXPIRES_S,
    )
