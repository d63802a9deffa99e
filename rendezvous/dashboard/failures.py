"""Pages that list dead letters by reason and site, and retry them in batches."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest, Redirect, page_url
from rendezvous.ledger.models.ops import Replay
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.readers.hosts import MAX_COUNT, DeadLetters
from swarm.content.call_reports import WORKER_FAULT
from swarm.content.capture import NO_ROUTE
from swarm.model import REPLACED, Reason, Refusal, TaskId
from swarm.system.text.counts import number_of

PAGE_SIZE: Final = 50
MAX_SITES: Final = 12
#: Failed calls are grouped by exception for this many of the most frequent reasons.
MAX_CALL_REASONS: Final = 10
#: Tasks retried per ledger operation. Worker polls are served between batches.
RETRY_BATCH_SIZE: Final = 500
#: Time limit for one retry request. The page that it returns submits the next request.
RETRY_STEP_S: Final = 1.0

#: An explanation of each failure reason, with advice on retrying.
EXPLANATIONS: Final[Mapping[str, str]] = {
    Reason.DNS: "The host name could not be resolved. Check it, then retry.",
    Reason.CONNECT: "The connection failed. Retry when the site is back up.",
    Reason.TIMEOUT: "The request timed out. Retry when the site is less busy.",
    Reason.HTTP_5XX: "The site kept returning server errors. Retry later.",
    Reason.HTTP_408: "The site kept returning 408 Request Timeout. Retry later.",
    Reason.HTTP_4XX: "The site returned a client error such as 404 Not Found. Retrying rarely helps.",
    Reason.WORKER_LOST: "Workers died while running these tasks. Inspect one of the tasks before retrying.",
    Reason.FORBIDDEN: "The site denied access to these pages. They may require a login.",
    Reason.BLOCKED: "The site blocked the requests. Lower the rate limit or contact its owner before retrying.",
    Reason.TLS: "The site's TLS certificate is not valid.",
    Reason.OPTED_OUT: "The site opts these pages out of the job's purpose, so they were skipped.",
    Reason.ROBOTS: "The site's robots.txt disallows these pages.",
    Reason.TOO_LARGE: "The responses exceed the workers' size limit.",
    Reason.SELECTOR_MISSING: "A required field was not found. The site's layout may have changed.",
    Reason.ADDRESS_REFUSED: "The IP addresses are private. The root and workers need --allow-private.",
    Reason.WORKER_DECLINED: "The owners exclude a host, or limit the traffic. Retry with other workers.",
    NO_ROUTE: "No worker has the IP version that the site needs. Add one that has, then retry.",
    Reason.TOO_MANY_REDIRECTS: "The site redirected too many times, probably in a loop.",
    Reason.BAD_REDIRECT: "The site redirected to an invalid or unsupported URL.",
    Reason.BAD_ENCODING: "The responses could not be decoded.",
    Reason.BAD_SPEC: "The task spec is not valid for this kind of task. Fix it and submit the tasks again.",
    Reason.EXECUTOR_ERROR: "The function or executor raised an exception. The worker's log has the full traceback.",
    Reason.RUN_TOO_LONG: "The tasks exceeded their time limit.",
    Reason.CRASHED: "The function's process died. It may need more memory; see the worker's log.",
    Reason.SETUP_FAILED: "The function could not be loaded, or its initializer failed. Inspect one of the calls.",
    WORKER_FAULT: "The workers lacked disk space or had another fault. Inspect a call, then retry with other workers.",
    Reason.CODE_DENIED: "The requester may no longer send code. Allow it with swarm-root code allow, then retry.",
    Reason.EXPIRED: "The tasks expired before a worker was available. Add workers, then retry.",
    Reason.FUNDING_FAILED: "The rewards could not be funded on the chain.",
    Reason.REFUTED: "The results were malformed or did not match the stored pages. Retry with other workers.",
    Reason.DISPUTED: "Workers returned different results. If the function is deterministic, retry with more workers.",
    REPLACED: "The pool has sent these calls again, so they need no retry.",
    Reason.BY_HAND: "An operator marked these tasks as failed.",
    "render_timeout": "The pages' scripts never finished. Try the pages without rendering.",
    "render_crash": "The browser crashed or did not start. See the worker's log, then retry.",
    "render_memory": "The pages exceeded the browser's memory limit. Scroll or click less often.",
    "render_incomplete": "The pages have no data, because a request by their scripts was refused or failed.",
}


async def failed(server: ApiServer, request: PageRequest) -> Page:
    """Show the number of failed tasks per reason, and of failed calls per exception."""

    def load(reader: LedgerReader) -> list[tuple[DeadLetters, Any]]:
        return [(group, reader.dead_letters_by_site(group.reason, 3)) for group in reader.dead_letters()]

    groups = await server.ledger.read(load)
    context = {"groups": groups, "errors": (), "is_sample": False, "explanations": EXPLANATIONS}
    if "functions" in server.apps.names:
        context |= await _load_call_errors(server, [group for group, _ in groups])
    return Page("failed.html", context)


async def _load_call_errors(server: ApiServer, groups: Sequence[DeadLetters]) -> dict[str, Any]:
    from rendezvous.apps.functions.api.calls import group_errors, list_worker_names
    from rendezvous.apps.functions.ledger.calls import CallReader

    names = list_worker_names(server)
    is_cut = len(groups) > MAX_CALL_REASONS or any(group.tasks >= MAX_COUNT for group in groups)

    def load(reader: LedgerReader) -> dict[str, Any]:
        calls = [call for group in groups[:MAX_CALL_REASONS] for call in CallReader(reader).failed_calls(group.reason)]
        errors = group_errors(reader, calls, names)
        return {"errors": errors, "is_sample": is_cut or sum(error.failed_calls for error in errors) < len(calls)}

    return await server.ledger.read(load)


async def failed_for(server: ApiServer, request: PageRequest) -> Page:
    """List the tasks that failed for one reason, optionally filtered by site."""
    reason, host = request.path("reason"), request.query("host") or None

    def load(reader: LedgerReader) -> dict[str, Any]:
        tasks, after = reader.failed_tasks(reason, host=host, after=request.query("after") or None, limit=PAGE_SIZE)
        views = [reader.task(task) for task in tasks]
        return {
            "tasks": [view for view in views if view is not None],
            "next": after,
            "sites": reader.dead_letters_by_site(reason, MAX_SITES),
        }

    values = {"reason": reason, "host": host, "explanation": EXPLANATIONS.get(reason, "")}
    return Page("failed_for.html", {**await server.ledger.read(load), **values})


async def retry(server: ApiServer, request: PageRequest) -> Page | Redirect | Refusal:
    """Requeue the tasks that failed for one reason. If time runs out, return a page that continues the retry."""
    reason, host = request.path("reason"), request.form.get("host") or None
    form = request.form
    counts = {name: int(text) if (text := form.get(name, "")).isdecimal() else 0 for name in ("done", "refused")}
    after: str | None = request.form.get("after") or None

    def load_batch(reader: LedgerReader) -> tuple[list[TaskId], str | None]:
        return reader.failed_tasks(reason, host=host, after=after, limit=RETRY_BATCH_SIZE)

    started_at = server.clock()
    while server.clock() - started_at < RETRY_STEP_S:
        tasks, after = await server.ledger.read(load_batch)
        results = await server.ledger.call(Replay(owner=None, who=request.caller.owner, tasks=tuple(tasks)))
        rejected = sum(isinstance(result.outcome, Refusal) for result in results)
        counts["refused"] += rejected
        counts["done"] += len(results) - rejected
        if after is None:
            notice = f"{number_of(counts['done'], 'task')} requeued"
            if counts["refused"]:
                notice += f"; {counts['refused']} rejected because a newer task replaced them or they cannot be funded"
            return Redirect(page_url("failed"), notice)
    return Page("retrying.html", {"reason": reason, "host": host, "after": after, **counts})
