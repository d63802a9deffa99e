"""An in-memory subset of the root's API, for testing the client and the CLI.

Use ``transport`` for an httpx mock, or ``served`` for a real server on loopback.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import httpx
import msgspec
from msgspec.structs import replace

from swarm.apps.crawler.reports.status import report_status
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, encode_manifest
from swarm.ipfs.car import encode_car
from swarm.ipfs.cid import build
from swarm.protocol.archives import NO_TASKS, ArchivePage, describe_task, extend_digest, sign_summary, summarize_job
from swarm.protocol.root_proof import PROOF_PATH, create_proof
from swarm.wire import FieldsView, JobProgress, JobView, TaskView, encode
from swarm.wire.jobs import SiteWait
from swarm.wire.payments import JobCost
from swarm.wire.summaries import CallSummary

KEY = "key-of-alice"
#: The seed of the swarm key, which signs archives.
SEED = bytes(range(32))
WORKER, OTHER = "0x" + "a1" * 20, "0x" + "b2" * 20


def task_id(number: int) -> str:
    return f"01920000-0000-7000-8000-{number:012d}"


def answer_challenge(target: str, sock: Any, *, key: str = KEY, seed: bytes = SEED) -> tuple[int, bytes] | None:
    """Return the status and body with which a root proves its identity on a socket, if a request asks for that."""
    if not urlsplit(target).path.endswith(PROOF_PATH):
        return None
    query = dict(parse_qsl(urlsplit(target).query))
    digest = hashlib.sha256(key.encode()).digest() if "key" in query else None
    if digest is not None and not digest.hex().startswith(query["key"]):
        return _error(401, "unauthorized", "unknown API key")
    proof = create_proof(query["nonce"], sock.getpeername(), sock.getsockname(), seed=seed, key_digest=digest)
    return 200, encode({"data": proof})


class FakeApi:
    """A fake API without a ledger or workers. Tests end tasks with ``finish`` and ``fail``."""

    def __init__(self) -> None:
        self.tasks: dict[str, dict[str, Any]] = {}
        self.jobs: dict[str, dict[str, Any]] = {}
        self.blocks: dict[str, bytes] = {}
        self.cached_responses: dict[str, bytes] = {}
        #: Task → its receipt.
        self.receipts: dict[str, dict[str, Any]] = {}
        #: The response to ``GET /v1/account``.
        self.account: dict[str, Any] = {"owner": "alice", "role": "requester"}
        #: (method, path) of every request.
        self.requests: list[tuple[str, str]] = []
        #: Errors to inject, one per request: a status with an error body, or an exception to raise.
        self.errors: list[tuple[int, dict[str, Any]] | Exception] = []
        #: Called with the job ID when its status is requested, so that a test can advance the job.
        self.on_job_request: Callable[[str], object] = lambda job: None
        #: Called with the job ID when its results are requested.
        self.on_results: Callable[[str], object] = lambda job: None
        #: Called with each requested CID.
        self.on_content: Callable[[str], object] = lambda cid: None
        #: Called with the number of tasks in each accepted submission.
        self.on_submit: Callable[[int], object] = lambda count: None

    # Test controls

    def store(self, data: bytes) -> ContentRef:
        dag = build(data)
        self.blocks.update(dag.blocks)
        return ContentRef(cid=dag.root, size_bytes=len(data))

    def finish(
        self, task: str, *records: dict[str, Any], body: bytes | None = None, record_count: int | None = None
    ) -> str:
        view = self.tasks[task]
        lines = b"".join(json.dumps(record).encode() + b"\n" for record in records)
        outcome = UrlOutcome(
            url=view["urls"][0],
            status=200,
            headers={"content-type": "text/html"},
            body=self.store(body) if body is not None else None,
            records=self.store(lines) if records else None,
            record_count=len(records) or record_count,
        )
        manifest = Manifest(task=task, worker=WORKER, kind=view["kind"], outcomes=(outcome,))
        view["status"], view["result"] = "completed", self.store(encode_manifest(manifest)).cid
        view["assignee"], view["via"] = WORKER, "offer"
        return str(view["result"])

    def fail(self, task: str, reason: str) -> None:
        self.tasks[task] |= {"status": "failed", "reason": reason}

    def transport(self) -> httpx.MockTransport:
        def handle(request: httpx.Request) -> httpx.Response:
            status, body = self.respond(
                request.method, str(request.url.raw_path, "ascii"), dict(request.headers), request.content
            )
            return httpx.Response(status, content=body)

        return httpx.MockTransport(handle)

    @contextlib.contextmanager
    def served(self) -> Iterator[str]:
        api = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True  # or each body waits 40 ms for the headers to be acknowledged

            def do_GET(self) -> None:
                length = int(self.headers.get("content-length", 0))
                headers = {name.lower(): value for name, value in self.headers.items()}
                status, body = answer_challenge(self.path, self.connection) or api.respond(
                    self.command, self.path, headers, self.rfile.read(length)
                )
                self.send_response(status)
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            do_POST = do_GET

            def log_message(self, *_: object) -> None:
                pass

        class Server(ThreadingHTTPServer):
            def handle_error(self, *_: object) -> None:
                """Ignore client disconnects. A handler error shows up as a missing response."""

        with Server(("127.0.0.1", 0), Handler) as server:
            thread = threading.Thread(target=server.serve_forever, args=(0.01,))
            thread.start()
            try:
                yield f"http://127.0.0.1:{server.server_port}"
            finally:
                server.shutdown()
                thread.join()

    # Request handling

    def respond(self, method: str, target: str, headers: dict[str, str], body: bytes) -> tuple[int, bytes]:
        path, query = urlsplit(target).path, dict(parse_qsl(urlsplit(target).query))
        self.requests.append((method, path))
        if self.errors:
            error = self.errors.pop(0)
            if isinstance(error, Exception):
                raise error
            return error[0], json.dumps({"error": error[1]}).encode()
        if headers.get("authorization") != f"Bearer {KEY}":
            return _error(401, "unauthorized", "unknown API key")
        match [method, *path.strip("/").split("/")]:
            case ["POST", "v1", "tasks"]:
                return self._submit(headers["idempotency-key"], body)
            case ["GET", "v1", "account"]:
                return _data(self.account)
            case ["GET", "v1", "jobs"]:
                return self._page([self.job_view(job) for job in reversed(self.jobs)], query)
            case ["GET", "v1", "jobs", job] if job in self.jobs:
                self.on_job_request(job)
                return _data(self.job_view(job))
            case ["GET", "v1", "jobs", job, "results"] if job in self.jobs:
                self.on_results(job)
                finished = [task for task in self.tasks.values() if task["job"] == job and task["status"] != "pending"]
                rows = [{**task, "task": task["id"]} for task in finished]
                return self._page(rows, query)
            case ["GET", "v1", "jobs", job, name] if job in self.jobs and (view := self._describe(job, name)):
                return 200, encode({"data": view})
            case ["GET", "v1", "workers"]:
                return self._page([], query)
            case ["GET", "v1", "tasks"]:
                matches = [task for task in self.tasks.values() if task["id"].endswith(query.get("id_suffix", ""))]
                rows = [task for task in matches if query.get("job", task["job"]) == task["job"]]
                return self._page(
                    [task for task in rows if query.get("status", task["status"]) == task["status"]], query
                )
            case ["GET", "v1", "tasks", task] if task in self.tasks:
                return _data(self.tasks[task])
            case ["GET", "v1", "tasks", task, "events"] if task in self.tasks:
                event = {"id": 1, "task": task, "seq": 1, "to": "pending", "by": "requester", "at": 1.0}
                return self._page([{**event, "move": "submitted"}], query)
            case ["GET", "v1", "tasks", task, "receipt"] if task in self.receipts:
                return _data(self.receipts[task])
            case ["GET", "v1", "addresses"] if self.tasks:
                page = {"url": "http://site/1", "job": next(iter(self.jobs)), "task": next(iter(self.tasks))}
                return _data({**page, "status": "pending", "message": "it is pending"})
            case ["GET", "v1", "tasks", task, "why"] if task in self.tasks:
                rate_limited = {"code": "host_paced", "message": "site is limited to 1 request/s", "retry_after_s": 3.0}
                cooling_off = {"code": "cooling_off", "message": "retry in 31 s", "retry_after_s": 31.2}
                workers = [
                    {"worker": WORKER, "instance": "i", "refusal": rate_limited},
                    {"worker": OTHER, "instance": "j"},
                ]
                workers.append({"worker": OTHER, "instance": "k", "refusal": cooling_off})
                message = "an online worker is eligible"
                explanation = {"task": task, "status": "pending", "message": message, "live_workers": 2}
                return _data({**explanation, "workers": workers})
            case ["POST", "v1", "jobs", job, "cancel" | "replay" as verb] if job in self.jobs:
                return _data({"job": job, "changed": self._change([*self.tasks], verb)})
            case ["POST", "v1", "tasks", task, "cancel" | "replay" as verb] if task in self.tasks:
                self._change([task], verb)
                return _data({"task": task, "fence": 0, "status": self.tasks[task]["status"]})
            case ["POST", "v1", "contents"]:
                matches = [cid for cid in json.loads(body)["cids"] if cid in self.blocks]
                for cid in matches:
                    self.on_content(cid)
                car = b"".join(encode_car([(cid, self.blocks[cid]) for cid in matches]))
                return 200, car
            case ["GET", "v1", "content", cid] if cid in self.blocks:
                self.on_content(cid)
                return 200, self.blocks[cid]
            case _:
                return _error(404, "not_found", f"{path} was not found")

    def _describe(self, job: str, name: str) -> object:
        """Return the response to ``GET /v1/jobs/JOB/NAME``, or None for an unknown name."""
        status = msgspec.convert(self.job_view(job), JobView)
        tasks = [msgspec.convert(task, TaskView) for task in self.tasks.values() if task["job"] == job]
        match name:
            case "archive":
                numbered = (replace(task, position=number) for number, task in enumerate(tasks, 1))
                lines = [encode(describe_task(task)) for task in numbered]
                summary = sign_summary(SEED, summarize_job(status, extend_digest(NO_TASKS, lines)))
                return ArchivePage(tuple(map(msgspec.Raw, lines)), summary=summary)
            case "calls":
                return CallSummary()
            case "cost":
                return JobCost(cost_wei="0", rewards=0)
            case "fields":
                return FieldsView(job)
            case "progress":
                waiting = {task.host: task.id for task in reversed(tasks) if task.status == "pending"}
                return JobProgress(job, (), tuple(SiteWait(host, 1, task, 0.0) for host, task in waiting.items()))
            case "report":
                return report_status(status)
        return None

    def _change(self, tasks: list[str], verb: str) -> int:
        source, to = {"cancel": ("pending", "cancelled"), "replay": ("failed", "pending")}[verb]
        changed = [task for task in tasks if self.tasks[task]["status"] == source]
        for task in changed:
            self.tasks[task]["status"] = to
        return len(changed)

    def _submit(self, key: str, body: bytes) -> tuple[int, bytes]:
        digest = f"{key}/{hashlib.sha256(body).hexdigest()}"
        if digest in self.cached_responses:
            return 200, self.cached_responses[digest]
        submission = json.loads(body)
        job = submission.get("job") or f"01930000-0000-7000-8000-{len(self.jobs):012d}"
        self.jobs.setdefault(
            job,
            {
                "name": submission.get("name"),
                "budget_wei": submission.get("budget_wei"),
                "settle": submission.get("settle"),
            },
        )
        known = {task["urls"][0]: task["id"] for task in self.tasks.values() if task["job"] == job}
        results = []
        for new in submission["tasks"]:
            url = new["urls"][0]
            results.append({"id": known.get(url), "status": "duplicate" if url in known else "created"})
            if url not in known:
                known[url] = results[-1]["id"] = task_id(len(self.tasks))
                base = {"priority": 5, "tier": "bulk", "host": urlsplit(url).netloc, "status": "pending"}
                ids = {"id": known[url], "job": job, "owner": "alice", "created_at": 1.0}
                self.tasks[known[url]] = {**base, **new, **ids}
        self.on_submit(len(results))
        self.cached_responses[digest] = _data({"job": job, "tasks": results})[1]
        return 200, self.cached_responses[digest]

    def job_view(self, job: str) -> dict[str, Any]:
        statuses = [task["status"] for task in self.tasks.values() if task["job"] == job]
        counts = {status: statuses.count(status) for status in dict.fromkeys(statuses)}
        common = {"id": job, "owner": "alice", "created_at": 1.0, "name": self.jobs[job]["name"]}
        return {**common, "total": len(statuses), "counts": counts, "done": "pending" not in counts}

    def _page(self, rows: list[dict[str, Any]], query: dict[str, str]) -> tuple[int, bytes]:
        start, limit = int(query.get("cursor", 0)), int(query["limit"])
        next_cursor = str(start + limit) if start + limit < len(rows) else None
        return _data({"items": rows[start : start + limit], "next": next_cursor})


def _data(data: Any) -> tuple[int, bytes]:
    return 200, json.dumps({"data": data}).encode()


def _error(status: int, code: str, message: str) -> tuple[int, bytes]:
    return status, json.dumps({"error": {"code": code, "message": message}}).encode()
