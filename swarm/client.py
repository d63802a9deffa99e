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

import contextlib
import hashlib
import itertools
import random
import time
import uuid
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import partial
from multiprocessing.pool import AsyncResult, ThreadPool
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Literal, Self, TypeVar

import attrs
import msgspec

from swarm.api.http import DoorHttp, data_of
from swarm.api.results import MAX_CONTENT_BYTES, Result, result_of
from swarm.api.schedules import ScheduleCalls
from swarm.api.submissions import chunks, of_new_job
from swarm.content.car import CarReader
from swarm.content.manifest import UrlOutcome, decode_manifest
from swarm.content.walk import FileWalk
from swarm.errors import ContentMismatch, DoorRefused, DoorUnreachable, JobPaused, MalformedInput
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
    decode,
    encode,
)
from swarm.wire import Receipt as SignedReceipt

if TYPE_CHECKING:
    import httpx

__all__ = ["MAX_CONTENT_BYTES", "Client", "Page", "Receipt", "Result"]

#: How long a door that has answered before is waited for, seconds: a restart with recovery takes a few.
PATIENCE_S: Final = 60.0
#: Seconds between two looks at a job: the first ones quick, for small jobs; then a load that a root doesn't notice.
FIRST_LOOK_S: Final = 0.1
LATER_LOOK_S: Final = 1.0
#: Results whose contents are asked for in one request.
FETCHED_TOGETHER: Final = 25
#: Such requests at once; the door answers each in milliseconds, so the way there is what costs.
FETCHES_AT_ONCE: Final = 8
#: How a door says that it has no such call; older ones give blocks one by one.
NO_SUCH_CALL: Final = frozenset({404, 405})
#: A door that answers so is asked again.
BUSY: Final = frozenset({429, 503})
PAGE_ITEMS: Final = 200

T = TypeVar("T")


class _PageOf(msgspec.Struct, frozen=True):
    items: list[msgspec.Raw]
    next: str | None = None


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


@attrs.frozen(kw_only=True)
class Page:
    """A page as it was stored.

    Args:
        result: of the task that fetched it.
        outcome: its address, status and headers.
        body: its bytes.
        problem: why they can't be handed out; then there are none.
    """

    result: Result
    outcome: UrlOutcome
    body: bytes
    problem: str | None = None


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
        self._http = DoorHttp(url, key, timeout_s=timeout_s, transport=transport, hear=self._hear)
        self.url = self._http.url
        self._patience_s = patience_s
        self._sleep = sleep
        self._clock = clock
        self._rng = rng or random.Random()  # noqa: S311 -- jitter, no secret
        self._has_answered = False
        self._gives_many = True

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Hang up."""
        self._http.close()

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
            answer = self._call("POST", "/v1/tasks", Submitted, body=body, headers={"Idempotency-Key": key})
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
        pause_s = FIRST_LOOK_S
        while True:
            view = self.job(job)
            yield view
            if view.done:
                return
            self._sleep(pause_s)
            pause_s = min(LATER_LOOK_S, pause_s * 1.5)

    # ── look ────────────────────────────────────────────────────────────────────────────────────────────────────

    def job(self, job: JobId) -> JobView:
        """How far a job is."""
        return self._call("GET", f"/v1/jobs/{job}", JobView)

    def progress(self, job: JobId) -> JobProgress:
        """How quickly a job goes, when it is likely to end, and which sites it waits for."""
        return self._call("GET", f"/v1/jobs/{job}/progress", JobProgress)

    def jobs(self) -> Iterator[JobView]:
        """The jobs of one's own (an operator: all), the newest first."""
        return self._pages("/v1/jobs", JobView, {})

    def task(self, task: TaskId) -> TaskView:
        """One task."""
        return self._call("GET", f"/v1/tasks/{task}", TaskView)

    def tasks(self, *, job: JobId | None = None, status: Status | None = None) -> Iterator[TaskView]:
        """Tasks of one's own (an operator: all), page by page as they are consumed."""
        wanted = {"job": job, "status": status}
        return self._pages("/v1/tasks", TaskView, {name: value for name, value in wanted.items() if value})

    def history(self, task: TaskId) -> Iterator[EventView]:
        """What happened to a task, the oldest first."""
        return self._pages(f"/v1/tasks/{task}/events", EventView, {})

    def why(self, task: TaskId) -> dict[str, Any]:
        """Why a task isn't running: its own state, and each live worker's refusal."""
        return self._call("GET", f"/v1/tasks/{task}/why", dict[str, Any])

    def address(self, url: str, *, job: JobId | None = None) -> AddressView:
        """What became of an address in one's latest crawl that met it, or in this one."""
        wanted = {"url": url, "job": job}
        return self._call(
            "GET", "/v1/addresses", AddressView, params={name: value for name, value in wanted.items() if value}
        )

    def fields(self, job: JobId) -> FieldsView:
        """What the fields of a job give, and gave in its last good run; all that it has completed was looked at."""
        return self._call("GET", f"/v1/jobs/{job}/fields", FieldsView)

    def warnings(self, job: JobId) -> tuple[FieldWarning, ...]:
        """Which fields of a job don't give any more what they gave; none where the door doesn't look at fields yet."""
        try:
            return self.fields(job).warnings
        except DoorRefused as fault:
            if fault.status not in NO_SUCH_CALL:
                raise
            return ()

    def account(self) -> AccountView:
        """What one may spend on rewards, and what the chain asks for now."""
        return self._call("GET", "/v1/account", AccountView)

    def status(self) -> dict[str, Any]:
        """Totals of the swarm."""
        return self._call("GET", "/v1/status", dict[str, Any])

    def workers(self) -> Iterator[dict[str, Any]]:
        """The workers that the door knows (for operators)."""
        return self._pages("/v1/workers", dict[str, Any], {})

    # ── change ──────────────────────────────────────────────────────────────────────────────────────────────────

    def receipt(self, task: TaskId) -> SignedReceipt:
        """A completed task's receipt; its signatures are the caller's to check (``swarm.protocol.receipts``)."""
        return self._call("GET", f"/v1/tasks/{task}/receipt", SignedReceipt)

    def cancel(self, task: TaskId) -> dict[str, Any]:
        """Call one task off."""
        return self._call("POST", f"/v1/tasks/{task}/cancel", dict[str, Any])

    def cancel_job(self, job: JobId) -> dict[str, Any]:
        """Call off all tasks of a job that haven't ended."""
        return self._call("POST", f"/v1/jobs/{job}/cancel", dict[str, Any])

    def change_rules(self, job: JobId, rules: CrawlRules) -> dict[str, Any]:
        """Change what a crawl follows, also while it runs; what was left out and is in now is fetched."""
        return self._call("POST", f"/v1/jobs/{job}/rules", dict[str, Any], body=encode(rules))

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
        return self._call("POST", f"/v1/jobs/{job}/fields", FieldsView, body=body)

    def retry(self, task: TaskId) -> dict[str, Any]:
        """Queue a failed task again; its attempts are counted anew."""
        return self._call("POST", f"/v1/tasks/{task}/replay", dict[str, Any])

    def retry_job(self, job: JobId) -> dict[str, Any]:
        """Queue all failed tasks of a job again."""
        return self._call("POST", f"/v1/jobs/{job}/replay", dict[str, Any])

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
            for together in self.results_together(job):
                yield from together
            return
        for some in _ahead(self._pages(f"/v1/jobs/{job}/results", ResultView, {}), self._results):
            yield from some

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
        with ThreadPool(FETCHES_AT_ONCE) as pool:
            for ended in self._ended(job, f"/v1/jobs/{job}/results"):
                some = [ended[start : start + FETCHED_TOGETHER] for start in range(0, len(ended), FETCHED_TOGETHER)]
                read = pool.map(partial(self._results, known=known), some, chunksize=1)
                yield [result for together in read for result in together]

    def pages(self, job: JobId) -> Iterator[list[Page]]:
        """The pages that a job has stored, some at a time, in the order of its tasks; none is fetched from its site.

        Raises:
            DoorUnreachable: the door went away for longer than ``patience_s``.
        """
        return _ahead(
            self._pages(f"/v1/jobs/{job}/results", ResultView, {}), lambda rows: self.pages_of(self._results(rows))
        )

    def pages_of(self, results: Iterable[Result]) -> list[Page]:
        """The pages that some results have stored: all their bodies in one request."""
        found = [
            (result, outcome, outcome.body.cid)
            for result in results
            for outcome in (result.manifest.outcomes if result.manifest else ())
            if outcome.body is not None
        ]
        fetched = self._fetch([cid for _, _, cid in found])
        pages = []
        for result, outcome, cid in found:
            try:
                body, problem = self._content(cid, fetched, max_bytes=MAX_CONTENT_BYTES), None
            except (ContentMismatch, MalformedInput, DoorRefused) as fault:
                body, problem = b"", str(fault)
            pages.append(Page(result=result, outcome=outcome, body=body, problem=problem))
        return pages

    def _ended(self, job: JobId, path: str) -> Iterator[list[ResultView]]:
        """The tasks of a job as they end, none where none has; one that failed comes again once it is completed.

        Parts of the list that have ended aren't read again; those in which one has failed are, in the end.
        """
        after: dict[str | None, str] = {}
        failing: dict[str | None, str] = {}
        given: set[TaskId] = set()
        failed: set[TaskId] = set()
        pause_s = FIRST_LOOK_S
        while True:
            view = self.job(job)
            is_done = view.done
            cursor: str | None = None
            found = 0
            while True:
                while cursor in after or (cursor in failing and not is_done):
                    cursor = after.get(cursor) or failing[cursor]
                asked = {"limit": str(PAGE_ITEMS), **({"cursor": cursor} if cursor else {})}
                page = self._call("GET", path, _PageOf, params=asked)
                ended = [decode(bytes(item), ResultView) for item in page.items]
                again = {view.task for view in ended if view.status == Status.COMPLETED and view.task in failed}
                new = [view for view in ended if view.task not in given or view.task in again]
                yield new
                found += len(new)
                given.update(view.task for view in new)
                failed.difference_update(again)
                failed.update(view.task for view in new if view.status == Status.FAILED)
                if len(ended) == PAGE_ITEMS and page.next:
                    if failed.isdisjoint(view.task for view in ended):
                        after[cursor] = page.next
                        given.difference_update(view.task for view in ended)
                    else:
                        failing[cursor] = page.next
                cursor = page.next
                if cursor is None or not (ended or is_done):  # what was submitted later ends later, as a rule
                    break
            if is_done:
                return
            if not found:
                check_paused(view)
            pause_s = FIRST_LOOK_S if found else min(LATER_LOOK_S, pause_s * 1.5)
            self._sleep(pause_s)

    def content(self, cid: Cid, *, max_bytes: int = MAX_CONTENT_BYTES) -> bytes:
        """A content by the CID of its root block; every block is checked.

        Raises:
            ContentMismatch: the door gave other bytes.
            MalformedInput: it has more than ``max_bytes``, or isn't a file.
            DoorRefused: ``not_found``: it isn't there, or isn't yours.
        """
        return self._content(cid, {}, max_bytes=max_bytes)

    def contents(self, cids: Sequence[Cid]) -> Iterator[bytes]:
        """Yield several contents in order, fetched in batches. Raises the same errors as ``content``."""
        for start in range(0, len(cids), FETCHED_TOGETHER):
            batch = cids[start : start + FETCHED_TOGETHER]
            fetched = self._fetch(batch)
            yield from (self._content(cid, fetched, max_bytes=MAX_CONTENT_BYTES) for cid in batch)

    def _content(self, cid: Cid, fetched: Mapping[Cid, bytes], *, max_bytes: int) -> bytes:
        walk = FileWalk(cid, max_bytes=max_bytes)
        pieces: list[bytes] = []
        while (wanted := walk.wanted) is not None:
            block = fetched.get(wanted)
            pieces.append(walk.feed(self._send("GET", f"/v1/content/{wanted}") if block is None else block))
        return b"".join(pieces)

    def _results(self, rows: Sequence[ResultView], known: Container[TaskId] = ()) -> list[Result]:
        """Some results: all their manifests in one request, then all their records."""
        fetched = self._fetch([row.result for row in rows if row.result is not None and row.task not in known])
        records: list[Cid] = []
        for body in fetched.values():
            with contextlib.suppress(MalformedInput):  # told when its own turn comes
                records += [outcome.records.cid for outcome in decode_manifest(body).outcomes if outcome.records]
        fetched |= self._fetch(records)
        return [
            result_of(row, None if row.task in known else lambda cid, most: self._content(cid, fetched, max_bytes=most))
            for row in rows
        ]

    def _fetch(self, cids: Sequence[Cid]) -> dict[Cid, bytes]:
        """Blocks as the door gives them, unchecked; those that it doesn't give here are asked for one by one."""
        if len(cids) < 2 or not self._gives_many:
            return {}
        blocks: dict[Cid, bytes] = {}
        car = CarReader()
        try:
            blocks.update(car.feed(self._send("POST", "/v1/contents", body=encode({"cids": cids}))))
        except DoorRefused as refused:
            self._gives_many = refused.status not in NO_SUCH_CALL
        except MalformedInput:
            self._gives_many = False
        return blocks

    # ── calls ───────────────────────────────────────────────────────────────────────────────────────────────────

    def _pages(self, path: str, shape: type[T], params: dict[str, str]) -> Iterator[T]:
        cursor: str | None = None
        while True:
            asked = {**params, "limit": str(PAGE_ITEMS), **({"cursor": cursor} if cursor else {})}
            page = self._call("GET", path, _PageOf, params=asked)
            for item in page.items:
                yield decode(bytes(item), shape)
            cursor = page.next
            if cursor is None:
                return

    def _call(
        self,
        method: str,
        path: str,
        shape: type[T],
        *,
        params: dict[str, str] | None = None,
        body: bytes | None = None,
        headers: dict[str, str] | None = None,
    ) -> T:
        return data_of(self._send(method, path, params=params, body=body, headers=headers), shape)

    def _hear(self, headers: Mapping[str, str]) -> None:
        self.has_recovered = self.has_recovered or RECOVERED in headers

    def _send(self, method: str, path: str, **how: Any) -> bytes:
        """Send until it is answered; every call of ours may be repeated without harm."""
        give_up_at = self._clock() + self._patience_s
        pause_s = 0.25
        while True:
            fault: DoorRefused | DoorUnreachable
            try:
                answer = self._http.send(method, path, **how)
            except DoorUnreachable as unreachable:
                if not self._has_answered:
                    raise
                fault, wait_s = unreachable, pause_s
            except DoorRefused as refused:
                self._has_answered = True
                if refused.status not in BUSY:
                    raise
                fault, wait_s = refused, max(pause_s, refused.retry_after_s or 0)
            else:
                self._has_answered = True
                return answer
            wait_s *= 1 + self._rng.random() / 4
            if self._clock() + wait_s > give_up_at:
                raise fault
            self._sleep(wait_s)
            pause_s = min(5.0, pause_s * 2)


def check_paused(view: JobView) -> None:
    """Don't wait for a job that waits itself.

    Raises:
        JobPaused: a field of it has dropped, and nobody has looked at it yet.
    """
    paused_by = [warning for warning in view.warnings if warning.is_paused]
    if paused_by and not view.counts.get(Status.ACTIVE):
        raise JobPaused(
            f"{view.id} is paused: {paused_by[0].message}",
            hint=f"{paused_by[0].hint}\nswarm fields {view.id} --accept {paused_by[0].field}, if that is right",
        )


def _ahead(rows: Iterator[ResultView], read: Callable[[Sequence[ResultView]], T]) -> Iterator[T]:
    """Read what results name, some results at a time, in their order and ahead of whoever takes them."""
    # Not an executor of concurrent.futures: the end of a program waits for the threads of those, at 60 s a fetch.
    with ThreadPool(FETCHES_AT_ONCE) as pool:
        ahead: deque[AsyncResult[T]] = deque()
        while some := list(itertools.islice(rows, FETCHED_TOGETHER)):
            ahead.append(pool.apply_async(read, (some,)))
            if len(ahead) > FETCHES_AT_ONCE:
                yield ahead.popleft().get()
        while ahead:
            yield ahead.popleft().get()
