"""The search for jobs, tasks and workers (``/v1/search``), which the dashboard offers too."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Call, Query
from rendezvous.api.operator import workers as workers_api
from rendezvous.api.resources import ApiServer
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.reader import LedgerReader
from swarm.content.task_names import name_task
from swarm.system.text.ids import FULL_ID, shorten_address
from swarm.wire import JobView, TaskView
from swarm.wire.summaries import SearchMatch, SearchResults

#: For each of jobs, tasks and workers.
MAX_MATCHES: Final = 20
#: Shorter parts of an address would match many workers by chance.
_MIN_ADDRESS_CHARS: Final = 4
TEXT: Final = Query(
    name="q",
    help="Part of a job's or worker's name, an ID, the last eight or more characters of one, or a worker's address.",
    required=True,
)


async def search(server: ApiServer, call: Call) -> SearchResults:
    """Search your jobs and tasks. Operators search all of them, and the workers too."""
    return await find_matches(server, call.queries["q"], call.identity.owner_filter)


async def find_matches(server: ApiServer, text: str, owner: str | None) -> SearchResults:
    """Search for what an owner may see. An owner of None is an operator."""
    text, now = text.strip(), server.wall()
    if not text:
        return SearchResults()

    def read(reader: LedgerReader) -> tuple[list[JobView], list[TaskView]]:
        jobs = reader.find_jobs(text, owner, limit=MAX_MATCHES + 1)
        if not FULL_ID.fullmatch(text.lower()):
            return jobs, reader.find_tasks(text.lower(), owner, now=now)
        task = reader.task(text.lower(), owner)
        return jobs, [] if task is None else [task]

    jobs, tasks = await server.ledger.read(read)
    groups = [
        [_describe_job(job) for job in jobs],
        [SearchMatch(type="task", id=task.id, name=name_task(task), status=task.status) for task in tasks],
    ]
    if owner is None:
        groups.append(await _find_workers(server, text))
    return SearchResults(
        matches=tuple(match for group in groups for match in group[:MAX_MATCHES]),
        has_more=any(len(group) > MAX_MATCHES for group in groups),
    )


def _describe_job(job: JobView) -> SearchMatch:
    status = "running"
    if job.done:
        status = "cancelled" if job.is_cancelled else "finished"
    return SearchMatch(type="job", id=job.id, name=job.name or "", status=status)


async def _find_workers(server: ApiServer, text: str) -> list[SearchMatch]:
    cores = await workers_api.read_cores(server)
    return [
        SearchMatch(
            type="worker",
            id=workers_api.id_of(worker.ref),
            name=worker.facts.name or "",
            status=workers_api.get_state(server, worker, cores.get(worker.ref)),
        )
        for worker in server.fleet.all()
        if _matches_worker(worker, text.casefold())
    ]


def _matches_worker(worker: Worker, text: str) -> bool:
    if text in (worker.facts.name or "").casefold():
        return True
    address = worker.ref.address
    ids = (address, shorten_address(address), workers_api.id_of(worker.ref), worker.peer_id or "")
    return len(text) >= _MIN_ADDRESS_CHARS and any(
        id_.casefold().startswith(text) or id_.casefold().endswith(text) for id_ in ids
    )
