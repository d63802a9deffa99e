"""``GET /v1/jobs/{id}/archive``: a finished job's task list and its signed summary.

The root signs only what it has read from its own ledger. The digest of the earlier pages travels in the cursor, under a
MAC, so each request does a bounded amount of work and any root of the swarm can answer the next one.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from typing import Final

import msgspec

from rendezvous.api.http.request import Call, Query
from rendezvous.api.resources import ApiServer
from rendezvous.errors import job_not_found
from rendezvous.ledger.db.reading import MAX_PAGE_SIZE
from rendezvous.ledger.reader import LedgerReader
from swarm.model import TERMINAL, JobId, Refusal, RefusalCode
from swarm.protocol.archives import NO_TASKS, ArchivePage, describe_task, extend_digest, sign_summary, summarize_job
from swarm.wire import JobView, ResultView, encode

CURSOR: Final = Query(name="cursor", help="The `next` value of the previous page.", format="cursor")
_CURSOR_CONTEXT: Final = b"task-swarm archive cursor"


async def archive(server: ApiServer, call: Call) -> ArchivePage | Refusal:
    """List a finished job's tasks for an archive.

    The last page has a summary of the job, signed with the swarm key. The summary contains a digest of all the tasks.
    """
    job, owner, seed = call.path("id"), call.identity.owner_filter, server.publisher.charter.seed
    position, digest = None, NO_TASKS
    if cursor := call.queries["cursor"]:
        state = cursor.rpartition("-")[0]
        if not hmac.compare_digest(cursor.encode(), _seal_cursor(seed, job, state).encode()):
            return Refusal(RefusalCode.BAD_REQUEST, "the cursor does not belong to this job's archive")
        position, _, digest_text = state.partition("-")
        digest = bytes.fromhex(digest_text)

    def read(reader: LedgerReader) -> tuple[Sequence[ResultView], str | None, JobView | None]:
        page = reader.tasks(owner, job, cursor=position, limit=MAX_PAGE_SIZE)
        tasks = reader.use_repaired_results([describe_task(view) for view in page.items])
        # Read the job afterwards, so that a concurrent deletion cannot look like the end of the list.
        return tasks, page.next, reader.job(job, owner)

    tasks, following, view = await server.ledger.read(read)
    if view is None:
        return job_not_found(job)
    if not view.done or view.awaits_repair or any(task.status not in TERMINAL for task in tasks):
        return Refusal(RefusalCode.WRONG_STATUS, f"job {job} has not finished; only a finished job can be archived")
    lines = [encode(task) for task in tasks]
    digest, items = extend_digest(digest, lines), tuple(map(msgspec.Raw, lines))
    if following is not None:
        return ArchivePage(items, next=_seal_cursor(seed, job, f"{following}-{digest.hex()}"))
    return ArchivePage(items, summary=sign_summary(seed, summarize_job(view, digest)))


def _seal_cursor(seed: bytes, job: JobId, state: str) -> str:
    key = hmac.digest(seed, _CURSOR_CONTEXT, "sha256")
    return f"{state}-{hmac.digest(key, encode([job, state]), 'sha256').hex()}"
