"""The route table: every endpoint of the core, with its roles and parameters.

``app.py`` builds the server from this table and ``spec/openapi.py`` the documentation. A test checks that they agree.
"""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import Final

from aiohttp import web

from rendezvous.api import invites, pages, settings, uploads
from rendezvous.api.http.request import OWNERS, WORKERS, Call, Query, Route
from rendezvous.api.http.uploads import MAX_UPLOAD_BYTES
from rendezvous.api.installer import routes as installer
from rendezvous.api.operator import admin, policy, rules, status, workers
from rendezvous.api.public_status import public_status, public_status_page
from rendezvous.api.requester import (
    account,
    archive,
    content,
    deletion,
    events,
    inputs,
    kinds,
    open_jobs,
    pauses,
    queue,
    receipt,
    schedules,
    search,
    submit,
    tasks,
)
from rendezvous.api.resources import ApiServer
from rendezvous.api.spec.docs_page import docs_page
from rendezvous.api.spec.openapi import openapi
from rendezvous.api.worker import credit, diagnostics, earnings, enrol, leases, poll, statements, tunnel
from rendezvous.api.worker.inputs import BLOCK_TYPE, input_block, input_permit
from rendezvous.application import RootApplication
from swarm.ipfs.bundle import MAX_BUNDLE_BYTES
from swarm.ipfs.car import CAR_TYPE
from swarm.model import Role, Status
from swarm.protocol.schedules import RunView, ScheduleView
from swarm.wire import (
    MAX_POLL_BYTES,
    MAX_SUBMISSION_BYTES,
    EventView,
    JobView,
    ResultView,
    TaskView,
)

_WORKER: Final = WORKERS
_OPERATOR: Final = frozenset({Role.OPERATOR})
_OWNER: Final = OWNERS
_ANY_KEY: Final = frozenset(Role)
_PAGED: Final = (tasks.LIMIT, tasks.CURSOR)
_NUMBERED: Final = (tasks.LIMIT, tasks.INTEGER_CURSOR)
_HTML: Final = "text/html"
#: Enough for 1,000 CIDs.
MAX_CID_LIST_BYTES: Final = 128 * 1024


async def openapi_json(server: ApiServer, call: Call) -> web.Response:
    """Get the OpenAPI document."""
    return web.Response(body=_openapi_document(server.routes), content_type="application/json")


@functools.lru_cache(maxsize=1)
def _openapi_document(routes: tuple[Route, ...]) -> bytes:
    """Build the document once, because that takes 50 ms and the endpoint is public."""
    return openapi(routes)


async def docs(server: ApiServer, call: Call) -> web.Response:
    """Show the API reference as HTML."""
    text = docs_page(server.routes, url=server.publisher.charter.root_urls[0])
    return web.Response(text=text, content_type=_HTML, headers=pages.HEADERS)


def list_routes(applications: Sequence[RootApplication]) -> tuple[Route, ...]:
    """Return the core's routes, and then those of the applications."""
    return (*_CORE_ROUTES, *(route for application in applications for route in application.list_routes()))


_CORE_ROUTES: Final[tuple[Route, ...]] = (
    # Public
    Route("GET", "/settings", settings.settings, enveloped=True),
    # All local users share an address, so its rate limit would let any of them lock out the others.
    Route("GET", "/v1/proof", settings.proof, queries=settings.PROOF_QUERIES, limited=False),
    Route("POST", "/v1/successor", settings.successor),
    Route("POST", "/v1/enrolments", enrol.enrol, status=201, has_hello=True),
    Route("POST", "/v1/link-checks", invites.check_link),
    Route("GET", "/healthz", status.healthz, limited=False),
    Route("GET", "/readyz", status.readyz, limited=False),
    Route("GET", "/openapi.json", openapi_json, media="application/json"),
    Route("GET", "/status", public_status_page, media=_HTML),
    Route("GET", "/status.json", public_status),
    Route("GET", "/docs", docs, media=_HTML),
    Route("GET", "/join", pages.join, media=_HTML),
    Route("GET", "/wheels/{wheel}", pages.download_wheel, media=pages.WHEEL_TYPE),
    Route("GET", "/install.sh", installer.download_sh_installer, media=installer.SCRIPT_TYPE),
    Route("GET", "/install.ps1", installer.download_powershell_installer, media=installer.SCRIPT_TYPE),
    Route("GET", "/install/python/{digest}", installer.download_python, media=installer.ARCHIVE_TYPE),
    # Requesters
    Route(
        "POST",
        "/v1/tasks",
        submit.submit,
        roles=_OWNER,
        max_body_bytes=MAX_SUBMISSION_BYTES,
        headers=(submit.IDEMPOTENCY_KEY, *submit.BATCH_HEADERS),
    ),
    Route(
        "GET",
        "/v1/tasks",
        tasks.tasks,
        roles=_OWNER,
        item=TaskView,
        queries=(
            Query(name="job", help="Filter by job ID."),
            Query(name="status", help="Filter by status.", choices=tuple(state.value for state in Status)),
            Query(name="id_suffix", help="Filter by the last eight or more characters of the ID. Returns one page."),
            *_PAGED,
        ),
    ),
    Route("GET", "/v1/tasks/{id}", tasks.task, roles=_OWNER),
    Route("GET", "/v1/tasks/{id}/events", tasks.task_events, roles=_OWNER, item=EventView, queries=_NUMBERED),
    Route("GET", "/v1/tasks/{id}/why", tasks.why, roles=_OWNER),
    Route("GET", "/v1/tasks/{id}/receipt", receipt.receipt, roles=_ANY_KEY),
    Route("POST", "/v1/tasks/{id}/cancel", tasks.cancel_task, roles=_OWNER),
    Route("POST", "/v1/cancellations", tasks.cancel_tasks, roles=_OWNER),
    Route("POST", "/v1/cancellations/unstarted", tasks.cancel_unstarted_tasks, roles=_OWNER),
    Route("POST", "/v1/tasks/{id}/replay", tasks.replay_task, roles=_OWNER),
    Route("GET", "/v1/jobs", tasks.jobs, roles=_OWNER, item=JobView, queries=_PAGED),
    Route("POST", "/v1/jobs", open_jobs.open_job, roles=_OWNER, headers=(submit.IDEMPOTENCY_KEY,), body_optional=True),
    Route("POST", "/v1/jobs/{id}/heartbeat", open_jobs.heartbeat, roles=_OWNER),
    Route("POST", "/v1/jobs/{id}/close", open_jobs.close_job, roles=_OWNER),
    Route(
        "GET",
        "/v1/jobs/{id}/completions",
        open_jobs.completions,
        roles=_OWNER,
        queries=open_jobs.QUERIES,
        headers=(open_jobs.PREFER,),
    ),
    Route(
        "POST",
        "/v1/jobs/{id}/inputs/{cid}",
        inputs.upload_input,
        roles=_OWNER,
        raw=True,
        max_body_bytes=MAX_UPLOAD_BYTES,
    ),
    Route("GET", "/v1/jobs/{id}/inputs/{cid}", inputs.download_input, roles=_OWNER, media=BLOCK_TYPE),
    Route(
        "POST", "/v1/jobs/{id}/inputs/{cid}/reuse", inputs.reuse_input, roles=_OWNER, max_body_bytes=MAX_CID_LIST_BYTES
    ),
    Route(
        "POST",
        "/v1/jobs/{id}/small-inputs",
        inputs.upload_small_inputs,
        roles=_OWNER,
        raw=True,
        max_body_bytes=MAX_UPLOAD_BYTES,
    ),
    Route("GET", "/v1/jobs/{id}", tasks.job, roles=_OWNER),
    Route("DELETE", "/v1/jobs/{id}", deletion.delete_job, roles=_OWNER),
    Route("GET", "/v1/deletions/{id}", deletion.deletion, roles=_OWNER),
    Route("GET", "/v1/jobs/{id}/progress", tasks.progress, roles=_OWNER),
    Route("GET", "/v1/jobs/{id}/cost", tasks.cost, roles=_OWNER),
    Route(
        "GET",
        "/v1/jobs/{id}/results",
        tasks.results,
        roles=_OWNER,
        item=ResultView,
        queries=_PAGED,
    ),
    Route("GET", "/v1/jobs/{id}/archive", archive.archive, roles=_OWNER, queries=(archive.CURSOR,)),
    Route("POST", "/v1/jobs/{id}/pause", pauses.pause_job, roles=_OWNER),
    Route("POST", "/v1/jobs/{id}/resume", pauses.resume_job, roles=_OWNER),
    Route("POST", "/v1/jobs/{id}/cancel", tasks.cancel_job, roles=_OWNER),
    Route("POST", "/v1/jobs/{id}/replay", tasks.replay_job, roles=_OWNER),
    Route("GET", "/v1/schedules", schedules.schedules, roles=_OWNER, item=ScheduleView, queries=_PAGED),
    Route("POST", "/v1/schedules", schedules.add, roles=_OWNER, max_body_bytes=MAX_SUBMISSION_BYTES),
    Route("GET", "/v1/schedules/{id}", schedules.schedule, roles=_OWNER),
    Route(
        "POST",
        "/v1/schedules/{id}",
        schedules.change,
        roles=_OWNER,
        max_body_bytes=MAX_SUBMISSION_BYTES,
    ),
    Route("DELETE", "/v1/schedules/{id}", schedules.remove, roles=_OWNER),
    Route(
        "POST",
        "/v1/schedules/{id}/parts",
        schedules.put_part,
        roles=_OWNER,
        max_body_bytes=MAX_SUBMISSION_BYTES,
    ),
    Route("POST", "/v1/schedules/{id}/run", schedules.run_now, roles=_OWNER, headers=(submit.IDEMPOTENCY_KEY,)),
    Route("GET", "/v1/schedules/{id}/runs", schedules.runs, roles=_OWNER, item=RunView, queries=_PAGED),
    Route("POST", "/v1/schedules/{id}/deliver", schedules.deliver, roles=_OWNER, body_optional=True),
    Route("GET", "/v1/search", search.search, roles=_OWNER, queries=(search.TEXT,)),
    Route("GET", "/v1/account", account.account, roles=_OWNER),
    Route("GET", "/v1/kinds/{kind}", kinds.kind_support, roles=_OWNER, queries=kinds.QUERIES),
    Route("GET", "/v1/content/{cid}", content.content, roles=_OWNER, media="application/vnd.ipld.raw"),
    Route(
        "POST",
        "/v1/contents",
        content.contents,
        roles=_OWNER,
        max_body_bytes=MAX_CID_LIST_BYTES,
        media=CAR_TYPE,
    ),
    Route(
        "GET",
        "/v1/events",
        events.events,
        roles=_ANY_KEY,
        media="text/event-stream",
        queries=(
            Query(name="job", help="Filter by job ID."),
            Query(name="task", help="Filter by task ID."),
            Query(name="after", help="An alternative to `Last-Event-ID` for clients that cannot set headers."),
        ),
        headers=(Query(name="Last-Event-ID", help="Resume the stream after this event ID."),),
    ),
    Route(
        "PUT",
        "/v1/uploads/{id}",
        uploads.upload_part,
        roles=_ANY_KEY,
        raw=True,
        max_body_bytes=MAX_UPLOAD_BYTES,
        queries=(Query(name="offset", help="The part's position in the body.", default=0, at_most=MAX_UPLOAD_BYTES),),
    ),
    # Workers
    Route("GET", "/v1/session", poll.session, roles=_WORKER, status=101, has_hello=True),
    Route("GET", "/v1/peer", tunnel.peer_tunnel, roles=_WORKER, status=101),
    Route("POST", "/v1/turns", poll.turns, roles=_WORKER, max_body_bytes=MAX_POLL_BYTES, has_hello=True),
    Route("POST", "/v1/blocks", uploads.upload_bundle, roles=_WORKER, raw=True, max_body_bytes=MAX_BUNDLE_BYTES),
    Route("POST", "/v1/tasks/{id}/space", uploads.reserve_space, roles=_WORKER),
    Route("GET", "/v1/deletions", deletion.deleted_jobs, roles=_WORKER, queries=(open_jobs.CURSOR,)),
    Route("POST", "/v1/statements", statements.submit_statement, roles=_WORKER, max_body_bytes=MAX_POLL_BYTES),
    Route("POST", "/v1/tasks/{id}/claim", leases.claim, roles=_WORKER, body_optional=True),
    Route("POST", "/v1/tasks/{id}/complete", leases.complete, roles=_WORKER),
    Route("GET", "/v1/tasks/{id}/inputs/{cid}/permit", input_permit, roles=_WORKER),
    Route("GET", "/v1/tasks/{id}/inputs/{cid}/blocks/{block}", input_block, roles=_WORKER, media=BLOCK_TYPE),
    Route("POST", "/v1/tasks/{id}/fail", leases.fail, roles=_WORKER),
    Route("POST", "/v1/tasks/{id}/release", leases.release, roles=_WORKER),
    Route("GET", "/v1/standing", diagnostics.standing, roles=_WORKER),
    Route("GET", "/v1/earnings", earnings.earnings, roles=_WORKER),
    Route("POST", "/v1/credit", credit.update_credit, roles=_WORKER),
    # Operators
    Route("POST", "/v1/invites", invites.create_invite, roles=_OPERATOR, status=201),
    Route("GET", "/v1/workers", workers.workers, roles=_OWNER, item=workers.WorkerView, queries=_PAGED),
    Route("GET", "/v1/workers/{id}", workers.worker, roles=_OPERATOR),
    Route(
        "DELETE",
        "/v1/workers/{id}",
        workers.remove_worker,
        roles=_OPERATOR,
        queries=(Query(name="why", help="The reason, recorded in the audit log."),),
    ),
    Route("GET", "/v1/status", status.status, roles=_OPERATOR),
    Route("GET", "/v1/queue", queue.queue, roles=_OPERATOR),
    Route(
        "POST",
        "/v1/queue/import",
        queue.import_queue,
        roles=_OPERATOR,
        queries=(queue.DEFAULT_JOB,),
        raw=True,
        max_body_bytes=MAX_SUBMISSION_BYTES,
    ),
    Route("GET", "/v1/queue/export", queue.export_queue, roles=_OPERATOR, media="application/jsonl"),
    Route("GET", "/v1/alerts", status.alerts, roles=_OPERATOR, item=status.AlertView),
    Route("POST", "/v1/alerts/test", status.send_test_alert, roles=_OPERATOR),
    Route("GET", "/v1/rules", rules.rules, roles=_OPERATOR, item=rules.RuleView, queries=_PAGED),
    Route("POST", "/v1/rules", rules.put_rule, roles=_OPERATOR),
    Route("DELETE", "/v1/rules", rules.end_rule, roles=_OPERATOR, queries=rules.RULE_QUERIES),
    Route("POST", "/v1/admin/pause", admin.pause, roles=_OPERATOR),
    Route("POST", "/v1/admin/resume", admin.resume, roles=_OPERATOR),
    Route("POST", "/v1/admin/quarantine", admin.quarantine, roles=_OPERATOR),
    Route("POST", "/v1/admin/unquarantine", admin.unquarantine, roles=_OPERATOR),
    Route("POST", "/v1/admin/approve-version", admin.approve, roles=_OPERATOR),
    Route("POST", "/v1/admin/fail", admin.fail_tasks, roles=_OPERATOR),
    Route("POST", "/v1/admin/revoke", admin.revoke, roles=_OPERATOR),
    Route("POST", "/v1/admin/admit", admin.admit, roles=_OPERATOR),
    Route("POST", "/v1/admin/apart", admin.apart, roles=_OPERATOR),
    Route("GET", "/v1/admin/policy", policy.policy, roles=_OPERATOR, queries=_PAGED),
    Route("GET", "/v1/admin/acts", admin.acts, roles=_OPERATOR, item=admin.ActView, queries=_NUMBERED),
    Route("GET", "/metrics", status.metrics, roles=_OPERATOR, media="text/plain"),
)
