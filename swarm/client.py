"""Submit, watch, results: a requester's and operator's side of the door, for the CLI, scripts and notebooks (sync).

    with Client("https://root.example", key) as client:
        job = client.submit([NewTask(kind="fetch", urls=("https://example.com/",))]).job
        for view in client.watch(job):
            print(view.counts)
        for result in client.results(job):
            print(result.urls, result.records)

Invariants: what is submitted is submitted once, however often a request is repeated; nothing is handed out that
doesn't hash to its CID. A door that has answered once is waited for when it goes away. This module reads no
environment and no files, and knows nothing of workers, gossip or the ledger.
"""

from __future__ import annotations

import hashlib
import random
import time
import uuid
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Literal, Self

import attrs

from swarm.api.connection import UNSUPPORTED_STATUSES, Connection
from swarm.api.content import ContentReader, Page, prefetch
from swarm.api.http import DoorHttp
from swarm.api.job_polling import poll_finished_tasks, poll_job
from swarm.api.results import MAX_CONTENT_BYTES, Result
from swarm.api.schedules import ScheduleCalls
from swarm.api.submissions import chunks, of_new_job
from swarm.errors import DoorRefused, MalformedInput
from swarm.model import Cid, JobId, Settle, Status, TaskId
from swarm.wire import (
    RECOVERED,
    AcceptedBy,
    AccountView,
    AddressView,
    CrawlRules,
    EventView,
    FieldsView,
    FieldWarning,
    JobProgress,
    JobView,
    NewTask,
    OnDrop,
    RequestOptions,
    ResultView,
    Submitted,
    TaskView,
    encode,
)
from swarm.wire import Receipt as SignedReceipt

if TYPE_CHECKING:
    import httpx

__all__ = ["MAX_CONTENT_BYTES", "Client", "Page", "Receipt", "Result"]

#: How long a door that has answered before is waited for, seconds: a restart with recovery takes a few.
PATIENCE_S: Final = 60.0


@attrs.frozen(kw_only=True)
class Receipt:
    """What became of a submission.

    Args:
        job: the job that the tasks belong to.
        created: how many tasks are new.
        duplicates: how many the swarm knew already.
        warnings: what the door wants to be known, such as a kind that no live worker has.
        tasks: the ids in the order of submission; that of the known task for a duplicate.
    """

    job: JobId
    created: int
    duplicates: int
    warnings: tuple[str, ...] = ()
    tasks: tuple[TaskId, ...] = ()


class Client(ScheduleCalls):
    """A door, seen by somebody with a key.

    Args:
        url: where the door is, such as ``https://root.example``.
        key: the API key of a requester or operator.
        timeout_s: how long one answer may take.
        patience_s: how long a door that has answered before is waited for.
        transport: how requests travel; None is the network.
        sleep: how to wait; tests bring their own.
        clock: monotonic seconds; tests bring their own.
        rng: the jitter of retries.

    Attributes:
        has_recovered: whether the root had lost something that was read, and has it again from workers.

    Resource handling: holds connections; use it as a context manager, or ``close`` it. Safe to share among threads.
    """

    def __init__(
        self,
        url: str,
        key: str,
        *,
        timeout_s: float = 30.0,
        patience_s: float = PATIENCE_S,
        transport: httpx.BaseTransport | None = None,
        sleep: Callable[[float], None] = time.sleep,
        clock: Callable[[], float] = time.monotonic,
        rng: random.Random | None = None,
    ) -> None:
        self.has_recovered = False
        http = DoorHttp(url, key, timeout_s=timeout_s, transport=transport, hear=self._on_headers)
        self.url = http.url
        rng = rng or random.Random()  # noqa: S311 -- used only for jitter
        self._connection = Connection(http, patience_s=patience_s, sleep=sleep, clock=clock, rng=rng)
        self._reader = ContentReader(self._connection)
        self._sleep = sleep

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Hang up."""
        self._connection.close()

    # ── submit, watch ───────────────────────────────────────────────────────────────────────────────────────────

    def submit(
        self,
        tasks: Iterable[NewTask],
        *,
        name: str | None = None,
        job: JobId | None = None,
        token: str | None = None,
        budget_wei: int | None = None,
        settle: Settle | None = None,
        crawl: CrawlRules | None = None,
        request: RequestOptions | None = None,
        on_drop: OnDrop | None = None,
        acceptance: AcceptedBy | None = None,
        on_progress: Callable[[int], None] | None = None,
    ) -> Receipt:
        """Submit any number of tasks as one job, in chunks that the door takes.

        Args:
            tasks: consumed as they are sent.
            name: what the job is called in lists.
            job: an existing job of yours to add to; a new one begins without it.
            token: makes a later call with the same token and tasks go on where this one was cut off, instead of
                submitting twice. Choose it anew for each submission that you mean.
            budget_wei: the most that the rewards of a new job may come to, wei; later submissions to it included.
            settle: how the tasks of a new job are paid for, for good; None is each by itself.
            crawl: makes a crawl of a new job: what its tasks of the kind ``crawl-page`` link to becomes tasks of it.
            request: what the requests of these tasks carry, such as headers and cookies; kept until the job has ended.
            on_drop: ``pause`` pauses a new job once a field doesn't give any more what it gave; by default it only
                warns.
            acceptance: ``spot-check`` has some results of a new job looked at before they count; by default workers are
                trusted.
            on_progress: called with the number of tasks submitted so far.

        Raises:
            MalformedInput: a task is longer than the door takes.
            DoorRefused: the door said no; tasks of earlier chunks are submitted.
            DoorUnreachable: the door went away for longer than ``patience_s``.
        """
        token = token or uuid.uuid4().hex
        ids: list[TaskId] = []
        warnings: dict[str, None] = {}
        carried = {} if request is None else {"request": request}
        created = 0
        of_job = of_new_job(
            name=name, budget_wei=budget_wei, settle=settle, crawl=crawl, on_drop=on_drop, acceptance=acceptance
        )
        for number, chunk in enumerate(chunks(tasks)):
            told = of_job if job is None else {}
            body = encode({"tasks": chunk, "job": job, **told, **carried})
            key = hashlib.sha256(b"%s/%d/%s" % (token.encode(), number, body)).hexdigest()
            answer = self._connection.call("POST", "/v1/tasks", Submitted, body=body, headers={"Idempotency-Key": key})
            job = answer.job
            ids += [task.id for task in answer.tasks]
            created += sum(task.status == "created" for task in answer.tasks)
            warnings.update(dict.fromkeys(answer.warnings))
            if on_progress:
                on_progress(len(ids))
        if job is None:
            raise MalformedInput("a submission without tasks")
        return Receipt(
            job=job, created=created, duplicates=len(ids) - created, warnings=tuple(warnings), tasks=tuple(ids)
        )

    def watch(self, job: JobId) -> Iterator[JobView]:
        """Look at a job until all its tasks have ended; the last view says ``done``."""
        return poll_job(partial(self.job, job), self._sleep)

    # ── look ────────────────────────────────────────────────────────────────────────────────────────────────────

    def job(self, job: JobId) -> JobView:
        """How far a job is."""
        return self._connection.call("GET", f"/v1/jobs/{job}", JobView)

    def progress(self, job: JobId) -> JobProgress:
        """How quickly a job goes, when it is likely to end, and which sites it waits for."""
        return self._connection.call("GET", f"/v1/jobs/{job}/progress", JobProgress)

    def jobs(self) -> Iterator[JobView]:
        """The jobs of one's own (an operator: all), the newest first."""
        return self._connection.paginate("/v1/jobs", JobView)

    def task(self, task: TaskId) -> TaskView:
        """One task."""
        return self._connection.call("GET", f"/v1/tasks/{task}", TaskView)

    def tasks(self, *, job: JobId | None = None, status: Status | None = None) -> Iterator[TaskView]:
        """Tasks of one's own (an operator: all), page by page as they are consumed."""
        wanted = {"job": job, "status": status}
        return self._connection.paginate(
            "/v1/tasks", TaskView, {name: value for name, value in wanted.items() if value}
        )

    def history(self, task: TaskId) -> Iterator[EventView]:
        """What happened to a task, the oldest first."""
        return self._connection.paginate(f"/v1/tasks/{task}/events", EventView)

    def why(self, task: TaskId) -> dict[str, Any]:
        """Why a task isn't running: its own state, and each live worker's refusal."""
        return self._connection.call("GET", f"/v1/tasks/{task}/why", dict[str, Any])

    def address(self, url: str, *, job: JobId | None = None) -> AddressView:
        """What became of an address in one's latest crawl that met it, or in this one."""
        wanted = {"url": url, "job": job}
        return self._connection.call(
            "GET", "/v1/addresses", AddressView, params={name: value for name, value in wanted.items() if value}
        )

    def fields(self, job: JobId) -> FieldsView:
        """What the fields of a job give, and gave in its last good run; all that it has completed was looked at."""
        return self._connection.call("GET", f"/v1/jobs/{job}/fields", FieldsView)

    def warnings(self, job: JobId) -> tuple[FieldWarning, ...]:
        """Which fields of a job don't give any more what they gave; none where the door doesn't look at fields yet."""
        try:
            return self.fields(job).warnings
        except DoorRefused as fault:
            if fault.status not in UNSUPPORTED_STATUSES:
                raise
            return ()

    def account(self) -> AccountView:
        """What one may spend on rewards, and what the chain asks for now."""
        return self._connection.call("GET", "/v1/account", AccountView)

    def status(self) -> dict[str, Any]:
        """Totals of the swarm."""
        return self._connection.call("GET", "/v1/status", dict[str, Any])

    def workers(self) -> Iterator[dict[str, Any]]:
        """The workers that the door knows (for operators)."""
        return self._connection.paginate("/v1/workers", dict[str, Any])

    # ── change ──────────────────────────────────────────────────────────────────────────────────────────────────

    def receipt(self, task: TaskId) -> SignedReceipt:
        """A completed task's receipt; its signatures are the caller's to check (``swarm.protocol.receipts``)."""
        return self._connection.call("GET", f"/v1/tasks/{task}/receipt", SignedReceipt)

    def cancel(self, task: TaskId) -> dict[str, Any]:
        """Call one task off."""
        return self._connection.call("POST", f"/v1/tasks/{task}/cancel", dict[str, Any])

    def cancel_job(self, job: JobId) -> dict[str, Any]:
        """Call off all tasks of a job that haven't ended."""
        return self._connection.call("POST", f"/v1/jobs/{job}/cancel", dict[str, Any])

    def change_rules(self, job: JobId, rules: CrawlRules) -> dict[str, Any]:
        """Change what a crawl follows, also while it runs; what was left out and is in now is fetched."""
        return self._connection.call("POST", f"/v1/jobs/{job}/rules", dict[str, Any], body=encode(rules))

    def end_warnings(
        self, job: JobId, fields: Iterable[str], how: Literal["repaired", "accepted"] = "repaired"
    ) -> FieldsView:
        """End warnings of fields; a job that they paused goes on.

        Args:
            job: whose.
            fields: which.
            how: the rows were repaired; or the site is like that now, and later runs are compared with this one.
        """
        body = encode({"fields": list(fields), "how": how})
        return self._connection.call("POST", f"/v1/jobs/{job}/fields", FieldsView, body=body)

    def retry(self, task: TaskId) -> dict[str, Any]:
        """Queue a failed task again; its attempts are counted anew."""
        return self._connection.call("POST", f"/v1/tasks/{task}/replay", dict[str, Any])

    def retry_job(self, job: JobId) -> dict[str, Any]:
        """Queue all failed tasks of a job again."""
        return self._connection.call("POST", f"/v1/jobs/{job}/replay", dict[str, Any])

    #: Their former names.
    replay, replay_job = retry, retry_job

    # ── results ─────────────────────────────────────────────────────────────────────────────────────────────────

    def results(self, job: JobId, *, follow: bool = False) -> Iterator[Result]:
        """The tasks of a job that have ended, with results that were checked against their CIDs.

        Args:
            job: whose.
            follow: wait for the rest, too: each task comes once, soon after it ended.

        Whatever can't be read, or isn't what its CID promises, comes with a ``problem`` instead of content, so that one
        bad result doesn't hide the others.

        Raises:
            DoorUnreachable: the door went away for longer than ``patience_s``.
            JobPaused: (``follow``) a field has dropped, and the job waits for somebody to look at it.

        Resource handling: who stops early, by Ctrl-C too, waits for no fetch: those not begun are dropped, the few
        that are under way end by themselves, and hold up no program's end.
        """
        if follow:
            for batch in self.results_together(job):
                yield from batch
        else:
            for batch in prefetch(self._list_results(job), self._reader.read_results):
                yield from batch

    def results_together(self, job: JobId, *, known: Container[TaskId] = ()) -> Iterator[list[Result]]:
        """The tasks of a job soon after they ended, until all have: those at a time that ended since the last ones.

        Where none has ended for some seconds that is none, so that the caller can do something else, or stop. One that
        failed comes again once it is completed: somebody had it tried again.

        Args:
            job: whose.
            known: tasks whose results aren't read again; they come without manifest and records.

        Raises:
            DoorUnreachable: the door went away for longer than ``patience_s``.
            JobPaused: a field has dropped, and the job waits for somebody to look at it.
        """
        get_page = partial(self._connection.get_page, f"/v1/jobs/{job}/results", ResultView)
        return self._reader.read_groups(poll_finished_tasks(partial(self.job, job), get_page, self._sleep), known)

    def pages(self, job: JobId) -> Iterator[list[Page]]:
        """The pages that a job has stored, some at a time, in the order of its tasks; none is fetched from its site.

        Raises:
            DoorUnreachable: the door went away for longer than ``patience_s``.
        """
        return prefetch(self._list_results(job), lambda views: self.pages_of(self._reader.read_results(views)))

    def pages_of(self, results: Iterable[Result]) -> list[Page]:
        """The pages that some results have stored: all their bodies in one request."""
        return self._reader.read_pages(results)

    def content(self, cid: Cid, *, max_bytes: int = MAX_CONTENT_BYTES) -> bytes:
        """A content by the CID of its root block; every block is checked.

        Raises:
            ContentMismatch: the door gave other bytes.
            MalformedInput: it has more than ``max_bytes``, or isn't a file.
            DoorRefused: ``not_found``: it isn't there, or isn't yours.
        """
        return self._reader.read(cid, max_bytes)

    def contents(self, cids: Sequence[Cid]) -> Iterator[bytes]:
        """Yield several contents in order, fetched in batches. Raises the same errors as ``content``."""
        return self._reader.read_many(cids)

    def _list_results(self, job: JobId) -> Iterator[ResultView]:
        return self._connection.paginate(f"/v1/jobs/{job}/results", ResultView)

    def _on_headers(self, headers: Mapping[str, str]) -> None:
        self.has_recovered = self.has_recovered or RECOVERED in headers
