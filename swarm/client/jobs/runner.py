"""The one way to run a job: submit or resume it, follow it, and clean up. It prints nothing."""

from __future__ import annotations

import logging
import os
import uuid
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

import attrs

from swarm.client.jobs.locks import hold_lock
from swarm.client.results import Receipt, Result
from swarm.errors import SwarmError
from swarm.model import JobId, Status
from swarm.system.net.interruption import Interruption, ThreadGroup, interrupted_by
from swarm.wire import JobView, Submission

if TYPE_CHECKING:
    from swarm.client.client import Client

#: The longest that a program which is ending waits for the root to cancel its job.
CANCEL_TIMEOUT_S: Final = 2.0
#: Tokens that were stored before 0.8.0 lack it. Their tasks required other labels, which are part of their keys.
TOKEN_PREFIX: Final = "v2-"  # noqa: S105 -- not a secret

Warn = Callable[[str], object]

_log = logging.getLogger("swarm.crawling")


class ResumePoint(Protocol):
    """A record of an unfinished job, such as a ``ResumeFile``."""

    @property
    def key(self) -> str: ...

    def job(self, client: Client, *, warn: Warn) -> JobId | None: ...

    def save(self, job: JobId) -> None: ...

    def delete(self) -> None: ...


class Output(Protocol):
    """The destination of a job's results."""

    @property
    def location(self) -> str: ...

    @property
    def table(self) -> str: ...

    @property
    def is_stream(self) -> bool: ...


@attrs.define(eq=False)
class Run:
    """A job that has been submitted or resumed.

    Attributes:
        receipt: The outcome of the submission, or None if the job was resumed.
        is_finished: The caller has all that it needs, so the job is neither cancelled nor resumed.
        closed: Set when the context of ``open_run`` ends.
    """

    client: Client
    job: JobId
    receipt: Receipt | None
    is_finished: bool = False
    closed: Interruption = attrs.field(factory=Interruption, init=False)

    def results(self) -> Iterator[list[Result]]:
        """Follow the job until it is done, and yield its results in batches. An idle job yields empty ones.

        Raises:
            JobPaused: A field warning paused the job.
            ClosedError: Another thread has closed the run or its client.
        """
        batches = self.client.results_together(self.job)
        while True:
            with interrupted_by(self.closed):
                batch = next(batches, None)
            if batch is None:
                return
            yield batch


@contextmanager
def open_run(
    client: Client,
    build: Callable[[], Submission],
    *,
    resume: ResumePoint | None = None,
    target: Output | None = None,
    token_file: Path | None = None,
    detach: bool = False,
    warn: Warn = _log.warning,
    on_progress: Callable[[int], None] | None = None,
    max_running: int | None = None,
    allows_any_worker: bool = False,
) -> Iterator[Run]:
    """Submit or resume a job. If the context ends before the run has finished, cancel it unless it can be resumed.

    Args:
        client: A client for the swarm.
        build: Builds the submission. It is not called for a job that is resumed.
        resume: Where the job is recorded until it has finished.
        target: The output. An identical run that writes to it is refused, and others follow the same job.
        token_file: Where the idempotency token is kept, so that an interrupted submission continues.
        detach: Leave the job running even without ``resume``.
        warn: Called with each warning.
        on_progress: Called with the number of tasks submitted so far.
        max_running: The limit on the running tasks of an open job, which a submission without tasks creates.
        allows_any_worker: Replace the job if an earlier run has restricted it to trusted workers.
    """

    def start() -> Run:
        if resume is not None and (job := resume.job(client, warn=warn)):
            return Run(client, job, None)
        submission = build()
        if submission.tasks:
            receipt = _submit(client, submission, token_file, on_progress)
        else:
            receipt = _open_job(client, submission, max_running)
        if resume is not None:
            resume.save(receipt.job)
        # A crawl's progress shows them, except for the name of a credential.
        if submission.crawl is None or (receipt.warnings and client.job(receipt.job).trusted_only):
            for warning in receipt.warnings:
                warn(warning)
        return Run(client, receipt.job, receipt)

    with _lock_output(client, resume, target):
        with hold_lock(resume.key, client.url, wait=True) if resume else nullcontext():
            run = start()
            if allows_any_worker and _needs_trusted_worker(client.job(run.job)):
                client.cancel_job(run.job)
                warn(f"cancelled job {run.job}, which only trusted workers may run; starting a new job")
                if resume is not None:
                    resume.delete()
                if token_file is not None:
                    token_file.unlink(missing_ok=True)
                run = start()
        if token_file is not None:
            token_file.unlink(missing_ok=True)
        try:
            yield run
        finally:
            run.closed.set()
            if resume is not None and run.is_finished:
                resume.delete()
            elif resume is None and not (run.is_finished or detach) and not cancel_job(client, run.job):
                warn(f"job {run.job} may still be running; to cancel it: swarm cancel {run.job}")


def _needs_trusted_worker(job: JobView) -> bool:
    """Return whether a job is restricted, and has tasks that have not run."""
    return job.trusted_only and (not job.done or bool(job.counts.get(Status.CANCELLED)))


def _lock_output(client: Client, resume: ResumePoint | None, target: Output | None) -> AbstractContextManager[None]:
    if resume is None or target is None or target.is_stream:
        return nullcontext()
    location = target.location if "://" in target.location else os.path.realpath(target.location)
    return hold_lock(resume.key, client.url, location, target.table)


def list_job_options(submission: Submission) -> dict[str, Any]:
    """Return the job's settings, other than its name, as keyword arguments of ``Client.submit``."""
    names = ("crawl", "request", "on_drop", "acceptance", "settle", "trusted_only", "trust_all_workers")
    options = {name: value for name in names if (value := getattr(submission, name))}
    if submission.budget_wei is not None:
        options["budget_wei"] = int(submission.budget_wei)
    return options


def _open_job(client: Client, submission: Submission, max_running: int | None) -> Receipt:
    options = list_job_options(submission)
    options.pop("trust_all_workers", None)  # it belongs to each submission that brings credentials
    job = client.open_job(submission.name, max_running=max_running, **options)
    return Receipt(job=job, created=0, duplicates=0)


def _submit(
    client: Client, submission: Submission, token_file: Path | None, on_progress: Callable[[int], None] | None
) -> Receipt:
    options = list_job_options(submission)
    token = None if token_file is None else _ensure_token(token_file)
    return client.submit(
        submission.tasks, name=submission.name, token=token, on_progress=on_progress, with_task_ids=False, **options
    )


def _ensure_token(path: Path) -> str:
    with suppress(FileNotFoundError):
        return path.read_text()
    token = TOKEN_PREFIX + uuid.uuid4().hex
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(token)
    return token


def cancel_job(client: Client, job: JobId) -> bool:
    """Cancel a job, and return whether the root confirmed it in time. The client alone would retry for a minute."""

    def cancel() -> bool:
        with suppress(SwarmError):
            client.cancel_job(job)
            return True
        return False

    with ThreadGroup() as threads:
        try:
            return threads.submit(cancel, "cancel-job").result(CANCEL_TIMEOUT_S)
        except TimeoutError:
            return False
        except RuntimeError:  # the interpreter is exiting
            return cancel()
