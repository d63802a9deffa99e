"""The synchronous Python client for requesters and operators.

Retries, downloads and polling are implemented in ``swarm.client``. The client does not read the saved login; see
``swarm.client.profile`` for that.
"""

from __future__ import annotations

import random
import time
import uuid
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Literal, Self
from urllib.parse import quote
from weakref import WeakValueDictionary

from swarm.client.address import split_key_id
from swarm.client.connection import Connection
from swarm.client.content import ROWS_BATCH_SIZE, ContentReader, Page, measure_result, prefetch, split_results
from swarm.client.failover import Failover
from swarm.client.following import WAIT_S, Finished, Follower
from swarm.client.job_polling import poll_job
from swarm.client.joins import join_batches
from swarm.client.open_jobs import OpenJobCalls
from swarm.client.results import MAX_CONTENT_BYTES, Receipt, Result
from swarm.client.schedules import ScheduleCalls
from swarm.client.submissions import build_headers, common_fields, may_have_credentials, new_job_fields, split_tasks
from swarm.content.calls import CODE_KIND
from swarm.errors import MalformedInput
from swarm.ipfs import walk
from swarm.model import REPLACED, Cid, JobId, Settle, Status, TaskId
from swarm.wire import (
    MAX_TASKS_PER_SUBMISSION,
    RECOVERED_HEADER,
    AcceptedBy,
    AccountView,
    AddressView,
    CrawlRules,
    DeletionView,
    EventView,
    FieldsView,
    FieldWarning,
    JobProgress,
    JobView,
    KindSupport,
    NewTask,
    OnDrop,
    RequestOptions,
    ResultView,
    Submitted,
    TaskView,
    encode,
)
from swarm.wire import Receipt as SignedReceipt
from swarm.wire.payments import JobCost
from swarm.wire.tasks import TasksCancelled

if TYPE_CHECKING:
    import httpx

__all__ = ["Client", "Page", "Receipt", "Result"]

#: Long enough for a root to restart and recover, which takes a few seconds.
PATIENCE_S: Final = 60.0


class Client(ScheduleCalls, OpenJobCalls):
    """A client for submitting jobs to a swarm and reading their results.

    Requests are retried without creating duplicate tasks, and all content is verified against its CID. The client is
    thread-safe. Use it as a context manager, or call ``close``.

    Any request can raise ``ApiError`` if the root returns an error, or ``ApiUnreachable`` if it does not respond. In a
    cluster, requests move to another root that the swarm's signed settings list, but never from HTTPS to HTTP.

    Args:
        url: The root's URL, such as ``https://root.example``. If the root has its own certificate, add ``#KEYID``.
        key: The API key of a requester or operator.
        timeout_s: The seconds that a request may go without progress. Large uploads get more.
        patience_s: The number of seconds to keep retrying while the root is busy or down. The client waits five
            times as long while the root's store is down, and 60 times as long while its key is suspended. If the root
            has never responded to this client, a connection error is raised immediately.
        transport: A custom httpx transport.
        sleep: A replacement for ``time.sleep``, for tests.
        clock: A replacement for ``time.monotonic``, for tests.
        rng: The source of retry jitter.
        roots_file: A file in which to keep a cluster's signed root URLs, so that a later client can start while ``url``
            is down.

    Attributes:
        url: The root's URL.
        has_recovered: True if this client read content that the root had lost and recovered from workers.

    Example:
        ::

            with Client("https://root.example", key) as client:
                job = client.submit([NewTask(kind="fetch", urls=("https://example.com/",))]).job
                for result in client.results(job, follow=True):
                    print(result.urls, result.status)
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
        roots_file: Path | None = None,
    ) -> None:
        self.has_recovered = False
        self.url, _ = split_key_id(url)
        roots = Failover(
            url, key, file=roots_file, on_headers=self._on_headers, timeout_s=timeout_s, transport=transport
        )
        rng = rng or random.Random()  # noqa: S311 -- used only for jitter
        self._closed = roots.http.clients.closed
        self._sleep = self._closed.sleep if sleep is time.sleep else sleep
        self._connection = Connection(
            roots.http, patience_s=patience_s, sleep=self._wait_to_retry, clock=clock, rng=rng, failover=roots
        )
        self._reader = ContentReader(self._connection)
        self._api_key = key
        self._timeout_s = timeout_s
        self._followers: WeakValueDictionary[JobId, Follower] = WeakValueDictionary()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @property
    def is_closed(self) -> bool:
        """True once ``close`` has been called."""
        return self._closed.is_set

    def close(self) -> None:
        """Close the client's connections. Calls that are in progress in other threads raise ``ClosedError``."""
        self._connection.close()

    # Submitting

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
        trusted_only: bool = False,
        trust_all_workers: bool = False,
        with_task_ids: bool = True,
    ) -> Receipt:
        """Submit any number of tasks as one job, splitting them across requests as needed.

        ``name``, ``budget_wei``, ``settle``, ``crawl``, ``on_drop`` and ``acceptance`` apply only to a new job.

        Args:
            tasks: The tasks. The iterable is consumed lazily.
            name: The job's display name.
            job: The ID of one of your jobs to add the tasks to. By default, a new job is created.
            token: An idempotency token. Repeating a call with the same token and tasks resumes it instead of submitting
                twice. Use a new token for each distinct submission.
            budget_wei: The maximum total of the job's rewards in wei, including tasks added later.
            settle: The payment method: per task (the default) or by channel. It cannot be changed later.
            crawl: Rules that make the job a crawl. Links found by its ``crawl-page`` tasks become new tasks.
            request: HTTP options for these tasks, such as headers and cookies. The root stores them until the job
                finishes.
            on_drop: The action if a selector stops matching: ``warn`` (the default), also ``pause`` the job, or
                ``repair`` the selector and the rows. With ``repair``, following the job yields results only at its end.
            acceptance: ``trust`` (the default), or ``spot-check`` to verify a sample of results before accepting them.
            on_progress: Called after each request with the number of tasks submitted so far.
            trusted_only: Give the job only to workers that the operator trusts. This also applies to tasks added later.
                Credentials in the request options or in a URL imply it.
            trust_all_workers: Give the credentials in these tasks to any worker, unless the job is ``trusted_only``.
            with_task_ids: List the task IDs in the receipt. Without them, memory does not grow with the job.

        Returns:
            The job ID, the task IDs and any warnings.

        Raises:
            MalformedInput: A task is too large, or a new job has no tasks.
            ApiError: The root rejected a request. Tasks from earlier requests remain submitted.
            ApiUnreachable: The root was unreachable for longer than ``patience_s``.
        """
        token = token or uuid.uuid4().hex
        ids: list[TaskId] = []
        warnings: dict[str, None] = {}
        created = submitted = 0
        job_fields = new_job_fields(
            name=name, budget_wei=budget_wei, settle=settle, crawl=crawl, on_drop=on_drop, acceptance=acceptance
        )
        for number, (chunk, has_more) in enumerate(split_tasks(tasks)):
            # A list that was refused at a later URL's key must resume, not start again, if this option is added.
            is_shared = trust_all_workers and (request is not None or may_have_credentials(chunk))
            common = common_fields(request=request, trusted_only=trusted_only, trust_all_workers=is_shared)
            extra = job_fields if job is None else {}
            body = encode({"tasks": chunk, "job": job, **extra, **common})
            headers = build_headers(token, number, body, has_more=has_more)
            response = self._connection.call("POST", "/v1/tasks", Submitted, body=body, headers=headers)
            if job is None:
                self._on_new_job(response.job)
            job = response.job
            if with_task_ids:
                ids += [task.id for task in response.tasks]
            submitted += len(response.tasks)
            created += sum(task.status == "created" for task in response.tasks)
            warnings.update(dict.fromkeys(response.warnings))
            if on_progress:
                on_progress(submitted)
        if job is None:
            raise MalformedInput("a submission needs at least one task")
        return Receipt(
            job=job, created=created, duplicates=submitted - created, warnings=tuple(warnings), tasks=tuple(ids)
        )

    def watch(self, job: JobId) -> Iterator[JobView]:
        """Poll a job and yield its status until it finishes. The last status has ``done`` set."""
        return poll_job(lambda: self._review_status(self.job(job)), self._sleep)

    # Inspecting jobs and tasks

    def job(self, job: JobId) -> JobView:
        """Return a job's status, including its task counts and warnings."""
        return self._connection.call("GET", f"/v1/jobs/{job}", JobView)

    def recent_status(self, job: JobId) -> JobView:
        """Return a job's status like ``job``, but reuse one that this client has just received with the job's results.

        It may be two seconds old. Use it to show progress from another thread without additional requests.
        """
        follower = self._followers.get(job)
        status = None if follower is None else follower.recent_status
        return status or self.job(job)

    def progress(self, job: JobId) -> JobProgress:
        """Return a job's speed, its estimated remaining time, and the hosts that it is waiting for."""
        return self._connection.call("GET", f"/v1/jobs/{job}/progress", JobProgress)

    def cost(self, job: JobId) -> JobCost:
        """Return the rewards that a job has paid or owes, and the rest of its budget."""
        return self._connection.call("GET", f"/v1/jobs/{job}/cost", JobCost)

    def jobs(self) -> Iterator[JobView]:
        """Iterate over your jobs, newest first. Operators see all jobs."""
        return self._connection.paginate("/v1/jobs", JobView)

    def task(self, task: TaskId) -> TaskView:
        """Return a task's definition and status."""
        return self._connection.call("GET", f"/v1/tasks/{task}", TaskView)

    def tasks(
        self, *, job: JobId | None = None, status: Status | None = None, id_suffix: str | None = None
    ) -> Iterator[TaskView]:
        """Iterate over your tasks, fetching them lazily. Operators see all tasks.

        Args:
            job: Include only this job's tasks.
            status: Include only tasks with this status.
            id_suffix: Include only tasks whose ID ends with these characters, of which there must be at least eight.
        """
        query = {"job": job, "status": status, "id_suffix": id_suffix}
        return self._connection.paginate("/v1/tasks", TaskView, {name: value for name, value in query.items() if value})

    def history(self, task: TaskId) -> Iterator[EventView]:
        """Iterate over a task's events, oldest first."""
        return self._connection.paginate(f"/v1/tasks/{task}/events", EventView)

    def why(self, task: TaskId) -> dict[str, Any]:
        """Explain why a task is not running.

        Returns:
            A dictionary with the task's ``status``, a summary ``message``, and ``workers``, which lists each online
            worker and any reason why it cannot run the task.
        """
        return self._connection.call("GET", f"/v1/tasks/{task}/why", dict[str, Any])

    def address(self, url: str, *, job: JobId | None = None) -> AddressView:
        """Report what happened to a URL in a crawl.

        Args:
            url: The URL to look up.
            job: The crawl's job ID. Defaults to your latest crawl that encountered the URL.
        """
        query = {"url": url, "job": job}
        return self._connection.call(
            "GET", "/v1/addresses", AddressView, params={name: value for name, value in query.items() if value}
        )

    def fields(self, job: JobId) -> FieldsView:
        """Return up-to-date statistics for a job's fields, compared with its last good run. Waits for any repair."""
        while (view := self._connection.call("GET", f"/v1/jobs/{job}/fields", FieldsView)).is_repairing:
            pass  # the root holds each request for several seconds
        return view

    def warnings(self, job: JobId) -> tuple[FieldWarning, ...]:
        """Return a job's warnings about broken fields or a bad run."""
        return self.fields(job).warnings

    def account(self) -> AccountView:
        """Return your role, your allowance for rewards, your storage limit, and the chain's current base fee."""
        return self._connection.call("GET", "/v1/account", AccountView)

    def kind_support(
        self, kind: str, *, labels: Iterable[str] = (), version: str | None = None, trusted: bool = False
    ) -> KindSupport:
        """Count the online workers that could run a kind of task for you.

        For calls that bring their code, only the workers that accept your code count.

        Args:
            kind: The task kind.
            labels: Count only workers that have all of these labels.
            version: Count only workers that have this version of the kind.
            trusted: Count only workers that the operator trusts.
        """
        params: dict[str, str | list[str]] = {"label": list(labels)}
        if version is not None:
            params["version"] = version
        if trusted:
            params["trusted"] = "true"
        return self._connection.call("GET", f"/v1/kinds/{quote(kind, safe='')}", KindSupport, params=params)

    def status(self) -> dict[str, Any]:
        """Return swarm-wide totals and alerts. Requires an operator key."""
        return self._connection.call("GET", "/v1/status", dict[str, Any])

    def workers(self) -> Iterator[dict[str, Any]]:
        """Iterate over the swarm's workers. Only operators see their payment and network details."""
        return self._connection.paginate("/v1/workers", dict[str, Any])

    def receipt(self, task: TaskId) -> SignedReceipt:
        """Return a completed task's signed receipt, unverified. Verify it with ``swarm.protocol.receipts``."""
        return self._connection.call("GET", f"/v1/tasks/{task}/receipt", SignedReceipt)

    # Changing jobs and tasks

    def cancel(self, task: TaskId) -> dict[str, Any]:
        """Cancel a task, and return a dictionary with its new ``status``."""
        return self._connection.call("POST", f"/v1/tasks/{task}/cancel", dict[str, Any])

    def cancel_tasks(self, tasks: Sequence[TaskId]) -> None:
        """Cancel any number of tasks. Those that have finished or do not exist are ignored."""
        for start in range(0, len(tasks), MAX_TASKS_PER_SUBMISSION):
            body = encode({"tasks": tasks[start : start + MAX_TASKS_PER_SUBMISSION]})
            self._connection.send("POST", "/v1/cancellations", body=body)

    def _cancel_waiting_tasks(self, tasks: Sequence[TaskId]) -> list[TaskId]:
        """Cancel the tasks that no worker has started, and return their IDs.

        Unstarted tasks that were already cancelled are returned too, because a request may be repeated.
        """
        cancelled: list[TaskId] = []
        for start in range(0, len(tasks), MAX_TASKS_PER_SUBMISSION):
            body = encode({"tasks": tasks[start : start + MAX_TASKS_PER_SUBMISSION]})
            cancelled += self._connection.call("POST", "/v1/cancellations/unstarted", TasksCancelled, body=body).tasks
        return cancelled

    def cancel_job(self, job: JobId) -> dict[str, Any]:
        """Cancel a job's unfinished tasks, and return a dictionary with their number in ``changed``."""
        return self._connection.call("POST", f"/v1/jobs/{job}/cancel", dict[str, Any])

    def pause_job(self, job: JobId) -> JobView:
        """Pause a job. Running tasks finish, and no others start until ``resume_job``."""
        return self._connection.call("POST", f"/v1/jobs/{job}/pause", JobView)

    def resume_job(self, job: JobId) -> JobView:
        """Resume a paused job.

        Raises:
            ApiError: The job is not paused (``wrong_status``), or someone else paused it (``forbidden``).
        """
        return self._connection.call("POST", f"/v1/jobs/{job}/resume", JobView)

    def delete_job(self, job: JobId) -> DeletionView:
        """Permanently delete a finished job and its results. The root frees the disk space in the background.

        Raises:
            ApiError: The job is unfinished, or a payment, a schedule or an unfinished crawl depends on it
                (``wrong_status``).
        """
        return self._connection.call("DELETE", f"/v1/jobs/{job}", DeletionView)

    def deletion(self, job: JobId) -> DeletionView:
        """Report whether a deleted job still occupies disk space."""
        return self._connection.call("GET", f"/v1/deletions/{job}", DeletionView)

    def change_rules(self, job: JobId, rules: CrawlRules) -> dict[str, Any]:
        """Replace a crawl's rules, even while it runs. Skipped URLs that the new rules allow are fetched.

        Args:
            job: The crawl's job ID.
            rules: The complete new rules.

        Returns:
            A dictionary with the number of newly queued pages in ``changed``.
        """
        return self._connection.call("POST", f"/v1/jobs/{job}/rules", dict[str, Any], body=encode(rules))

    def end_warnings(
        self, job: JobId, fields: Iterable[str], how: Literal["repaired", "accepted"] = "repaired"
    ) -> FieldsView:
        """Clear field warnings, and resume the job if they paused it.

        Args:
            job: The job ID.
            fields: The names of the fields.
            how: ``repaired`` if the rows were fixed, or ``accepted`` if the site has changed and later runs should be
                compared with this one.

        Returns:
            The job's updated field statistics.
        """
        body = encode({"fields": list(fields), "how": how})
        return self._connection.call("POST", f"/v1/jobs/{job}/fields", FieldsView, body=body)

    def retry(self, task: TaskId) -> dict[str, Any]:
        """Requeue a failed task and reset its attempt count. Return a dictionary with its new ``status``."""
        return self._connection.call("POST", f"/v1/tasks/{task}/replay", dict[str, Any])

    def retry_job(self, job: JobId) -> dict[str, Any]:
        """Requeue a job's failed tasks, and return a dictionary with their number in ``changed``."""
        return self._connection.call("POST", f"/v1/jobs/{job}/replay", dict[str, Any])

    # Reading results

    def results(self, job: JobId, *, follow: bool = False) -> Iterator[Result]:
        """Iterate over the results of a job's finished tasks.

        A result that cannot be read or verified has ``problem`` set instead of raising an error, so that it does not
        hide the others. Results are prefetched in threads, which end when the iterator or the client is closed.

        Args:
            job: The job ID.
            follow: Wait for the job to finish, yielding each result soon after its task does.

        Yields:
            A ``Result`` for each finished task, including failed ones.

        Raises:
            ApiUnreachable: The root was unreachable for longer than ``patience_s``.
            JobPaused: ``follow`` is set, and a field warning paused the job.
        """
        if follow:
            for batch in self.results_together(job):
                yield from batch
        else:
            for batch in join_batches(split_results(self._prefetch_results(job))):
                yield from batch

    def results_together(
        self, job: JobId, *, known: Container[TaskId] = (), final: bool = False
    ) -> Iterator[list[Result]]:
        """Follow a job until it finishes, yielding its results in batches.

        A failed or cancelled task appears a second time if it completes later, for example after a retry.

        Args:
            job: The job ID.
            known: Tasks whose content should not be downloaded. Their results have no manifest or records.
            final: Hold back the results of sent code until the job finishes, because a pool may still replace them.

        Yields:
            The results that finished since the previous batch. While there are none, empty batches let the caller do
            other work or stop.

        Raises:
            ApiUnreachable: The root was unreachable for longer than ``patience_s``.
            JobPaused: A field warning paused the job.
        """
        finished = self._create_follower(job).follow_in_batches(with_blocks=not known)
        if final:
            finished = self._wait_for_replacements(job, finished)
        batches = (self._reader.read_results(views, known, received=blocks) for views, blocks in finished)
        yield from join_batches(split_results(batches))

    def pages(self, job: JobId) -> Iterator[list[Page]]:
        """Iterate over a job's stored pages in batches, in task order. No requests are sent to the sites."""
        results = (result for batch in self._prefetch_results(job) for result in batch)
        return prefetch(results, self.pages_of, measure_result, closed=self._closed)

    def pages_of(self, results: Iterable[Result], *, with_responses: bool = False) -> list[Page]:
        """Download the stored pages of some results as one batch, optionally with each ``Page.response``."""
        return self._reader.read_pages(results, with_responses=with_responses)

    def content(self, cid: Cid, *, max_bytes: int = MAX_CONTENT_BYTES) -> bytes:
        """Download a stored file, such as a response body, and verify every block.

        Args:
            cid: The file's CID.
            max_bytes: The maximum file size.

        Returns:
            The file's contents.

        Raises:
            ContentMismatch: The data does not match the CID.
            MalformedInput: The content exceeds ``max_bytes`` or is not a file.
            ApiError: The content does not exist or is not yours (``not_found``).
        """
        return self._reader.read(cid, max_bytes)

    def stream_content(self, cid: Cid) -> Iterator[bytes]:
        """Download a stored file of any size, and yield it in verified pieces. Raises the errors of ``content``."""
        return (data for _, _, data in self._reader.walk(cid, walk.MAX_CONTENT_BYTES, {}))

    def contents(self, cids: Sequence[Cid]) -> Iterator[bytes]:
        """Download stored files in batches and yield them in order. Raises the same errors as ``content``."""
        return self._reader.read_many(cids)

    def _trust_own_root(self) -> None:
        """Leave the verification of large blocks to a root that this user runs on this machine."""
        self._reader.has_own_root = True

    def _on_new_job(self, job: JobId) -> None:
        """Handle a job whose first tasks have been submitted."""

    def _create_follower(self, job: JobId) -> Follower:
        follower = Follower(
            self._connection,
            job,
            get_status=partial(self.job, job),
            review_status=self._review_status,
            sleep=self._sleep,
            can_wait=self._timeout_s is None or self._timeout_s > 2 * WAIT_S,
        )
        self._followers[job] = follower
        return follower

    def _has_program_left(self, job: JobId) -> bool:
        """Return whether a job lacks the program whose workers ran it. That can happen only on the local swarm."""
        return False

    def _check_runnable(self, job: JobId) -> None:
        """Raise ``SwarmError`` if nothing can run a job's tasks any more. That can happen only on the local swarm."""

    def _is_reading_results(self, job: JobId) -> bool:
        """Return whether a follower of a job may be downloading results."""
        follower = self._followers.get(job)
        return follower is not None and follower.is_reading

    def _review_status(self, view: JobView) -> JobView:
        """Return the status of a followed job. If a warning has paused it, first wait for the search for a selector."""
        if any(warning.is_paused and not warning.diagnosis for warning in view.warnings):
            self.fields(view.id)
            return self.job(view.id)
        return view

    def _wait_to_retry(self, delay_s: float) -> None:
        self._sleep(delay_s)

    def _prefetch_results(self, job: JobId) -> Iterator[Iterator[Result]]:
        views = self._list_results(job)
        return prefetch(views, self._reader.read_results, batch_size=ROWS_BATCH_SIZE, closed=self._closed)

    def _wait_for_replacements(self, job: JobId, batches: Iterable[Finished]) -> Iterator[Finished]:
        """Yield a followed job's results. Those of sent code wait for its end, and then have their final reasons."""

        @cache
        def find_replaced() -> dict[TaskId, ResultView]:
            for _ in self.watch(job):
                pass
            return {view.task: view for view in self._list_results(job) if view.reason == REPLACED}

        def update(view: ResultView) -> ResultView:
            is_replaceable = view.kind == CODE_KIND and view.result is not None
            return find_replaced().get(view.task, view) if is_replaceable else view

        for views, blocks in batches:
            yield Finished(list(map(update, views)), blocks)

    def _list_results(self, job: JobId) -> Iterator[ResultView]:
        return self._connection.paginate(f"/v1/jobs/{job}/results", ResultView)

    def _on_headers(self, headers: Mapping[str, str]) -> None:
        self.has_recovered = self.has_recovered or RECOVERED_HEADER in headers
