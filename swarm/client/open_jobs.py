"""The client's methods for jobs that grow as their results arrive, such as those of ``swarm runspider``."""

from __future__ import annotations

import contextlib
import functools
import uuid
from base64 import b64encode
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import attrs

from swarm.client.connection import Connection
from swarm.client.content import ContentReader, Page, split_views
from swarm.client.following import Follower, list_completions
from swarm.client.results import Result
from swarm.content.manifest import ContentRef
from swarm.content.transcripts import LiveOutput
from swarm.errors import ApiError, ApiUnreachable, MalformedInput
from swarm.ipfs.car import CAR_TYPE, encode_car
from swarm.ipfs.cid import parse_cid, verify_block
from swarm.model import TERMINAL, Cid, JobId, Settle, Status, TaskId
from swarm.wire import JobView, NewTask, ResultView, TaskView, encode
from swarm.wire.fetching import MAX_EXCHANGE_BODY_BYTES
from swarm.wire.jobs import Completions, Heartbeat
from swarm.wire.tasks import EXCHANGE_KIND, AcceptedBy, NewJob

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

#: They describe the transfer, whereas a stored body is complete and decompressed.
_TRANSFER_HEADERS: Final = frozenset({"content-encoding", "transfer-encoding"})


@attrs.frozen(kw_only=True)
class ExchangeResponse:
    """The outcome of an ``exchange`` task.

    Attributes:
        result: The task's result. It has a ``reason`` if the task failed, and a ``problem`` if it cannot be read.
        status: The HTTP status, or None if there is no response.
        headers: The response headers in their original order, including ``Set-Cookie``.
        body: The decompressed body.
        took_s: The time that the worker spent on the request.
    """

    result: Result
    status: int | None = None
    headers: tuple[tuple[str, str], ...] = attrs.field(default=(), repr=False)
    body: bytes = attrs.field(default=b"", repr=False)
    took_s: float = 0.0


class OpenJobCalls:
    """The methods of ``Client`` for open jobs, exchanges and results in completion order."""

    _connection: Connection
    _reader: ContentReader
    _api_key: str
    _create_follower: Callable[[JobId], Follower]

    def open_job(
        self,
        name: str | None = None,
        *,
        budget_wei: int | None = None,
        settle: Settle | None = None,
        trusted_only: bool = False,
        acceptance: AcceptedBy | None = None,
        max_running: int | None = None,
    ) -> JobId:
        """Create an empty job that is not done until ``close_job``. Add tasks with ``submit(tasks, job=job)``.

        ``max_running`` limits the number of its tasks that run at once. Such a job accepts only tasks without URLs.
        The other arguments are those of ``submit``.
        """
        budget = None if budget_wei is None else str(budget_wei)
        job = NewJob(
            name=name,
            budget_wei=budget,
            settle=settle,
            trusted_only=trusted_only,
            acceptance=acceptance,
            max_running=max_running,
        )
        headers = {"Idempotency-Key": uuid.uuid4().hex}
        return self._connection.call("POST", "/v1/jobs", JobView, body=encode(job), headers=headers).id

    def close_job(self, job: JobId) -> JobView:
        """Close an open job. It is done as soon as its remaining tasks have finished."""
        return self._connection.call("POST", f"/v1/jobs/{job}/close", JobView)

    def _send_heartbeat(self, job: JobId, *, is_drop_in: bool) -> None:
        """Postpone a job's expiry. Errors are ignored, because the next heartbeat follows soon."""
        with contextlib.suppress(ApiError, ApiUnreachable):
            self._connection.send("POST", f"/v1/jobs/{job}/heartbeat", body=encode(Heartbeat(is_drop_in)))

    def upload_input(self, job: JobId, source: Path | bytes) -> ContentRef:
        """Upload a file, a directory or a value of up to 8 GB for a job's tasks. It is kept until the job is deleted.

        Only workers that hold a task with this input can read it. Large files that you have uploaded before are not
        sent again. A directory is sent as a tar archive, with its hidden files, and with copies for its links.

        Raises:
            UnsupportedValue: The input is too large, or is or contains a special file or a broken link.
            ConfigurationError: A link leads out of the directory, or the file changed during the upload.
            OSError: The file cannot be read.
        """
        from swarm.client.inputs import refuse_outward_links, upload_input

        if not isinstance(source, bytes):
            refuse_outward_links(source)
        return upload_input(self._connection, job, source)

    def _upload_directory(self, job: JobId, directory: Path, members: Container[str] | None) -> ContentRef:
        """Upload the members that have these paths within a directory, or all. Links may lead anywhere."""
        from swarm.client.inputs import upload_input

        return upload_input(self._connection, job, directory, members)

    def _reuse_blocks(self, job: JobId, root: Cid, sizes: Mapping[Cid, int]) -> list[Cid]:
        """Begin an input whose leaves have these sizes, and return those that you have not uploaded before."""
        from swarm.client.inputs import reuse_blocks

        return reuse_blocks(self._connection, job, root, sizes)

    def _upload_blocks(self, job: JobId, root: Cid, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Upload up to 4 MB of an input's blocks. A node goes with or after the blocks that it links to."""
        from swarm.client.inputs import upload_blocks

        upload_blocks(self._connection, job, root, blocks)

    def _upload_small_inputs(self, job: JobId, inputs: Mapping[Cid, bytes]) -> None:
        """Upload inputs of one block each, by their CIDs, in one request of up to 4 MiB."""
        body = b"".join(encode_car(inputs.items()))
        self._connection.send("POST", f"/v1/jobs/{job}/small-inputs", body=body, headers={"Content-Type": CAR_TYPE})

    def _read_input(self, job: JobId, cid: Cid) -> bytes:
        """Download and verify an input of one block."""
        parse_cid(cid)
        block = self._connection.send("GET", f"/v1/jobs/{job}/inputs/{cid}")
        verify_block(cid, block)
        return block

    def _take_live_output(self, job: JobId) -> LiveOutput:
        """Return what a drop-in's running calls have printed since the last call of this method."""
        return self._connection.call("POST", f"/v1/jobs/{job}/live-output", LiveOutput)

    def _read_output(self, task: TaskId, cid: Cid) -> bytes:
        """Download and verify a block of the output of a drop-in's failed call."""
        parse_cid(cid)  # it comes from a worker
        block = self._connection.send("GET", f"/v1/tasks/{task}/output/{cid}")
        verify_block(cid, block)
        return block

    def completions(self, job: JobId, cursor: int | None = None, *, wait_s: int = 0) -> Completions:
        """List a job's finished tasks in the order in which they finished, without downloading their results.

        Args:
            job: The job ID.
            cursor: The ``cursor`` of the previous call. By default, the list starts with the first finished task.
            wait_s: The number of seconds to wait if there is nothing new, up to 20.
        """
        return list_completions(self._connection, job, cursor, wait_s=wait_s)

    def as_completed(self, job: JobId, *, raw: bool = False) -> Iterator[Result]:
        """Yield each of a job's results as soon as its task finishes, until the job is done.

        A failed task appears again if it is retried. Tasks may be submitted while iterating.

        Args:
            job: The job ID.
            raw: Leave the ``records`` of function calls empty. Each result has its record in ``raw_record``.
        """
        return self._follow_results(job, raw=raw, should_stop=lambda: False)

    def _follow_results(self, job: JobId, *, raw: bool, should_stop: Callable[[], bool]) -> Iterator[Result]:
        """Like ``as_completed``, but call ``should_stop`` whenever a wait for results has brought none."""
        for views, blocks in self._create_follower(job).follow_in_order():
            if not views and should_stop():
                return
            for group in split_views(views, blocks):
                yield from self._reader.read_results(group, received=blocks, raw=raw)

    def result(self, task: TaskView | TaskId, *, raw: bool = False) -> Result | None:
        """Download one task's result, or return None if it has not finished."""
        if isinstance(task, str):
            task = self._connection.call("GET", f"/v1/tasks/{task}", TaskView)
        if task.status not in TERMINAL:
            return None
        fields = {name: getattr(task, name) for name in ResultView.__struct_fields__ if hasattr(task, name)}
        return self._reader.read_result(ResultView(task=task.id, reporter=task.worker, **fields), {}, raw=raw)

    def exchange_task(
        self,
        url: str,
        *,
        method: str = "GET",
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        proxy: str | None = None,
        **task_fields: Any,
    ) -> NewTask:
        """Build a task that sends one request, follows no redirect and keeps no cookies.

        Read its response with ``responses_of``, using the same API key.

        Args:
            url: The URL.
            method: GET, HEAD, POST, PUT, PATCH, DELETE or OPTIONS.
            headers: The request headers, which may include ``Cookie``, ``Range`` and ``If-*``.
            body: The request body, up to 1 MiB.
            proxy: The URL of an HTTP or SOCKS5 proxy.
            task_fields: Other fields of ``NewTask``, such as ``meta`` or ``max_attempts``.

        Raises:
            MalformedInput: The request is invalid, or has a header that requesters may not set.
        """
        from swarm.content.request_options import read_options

        if len(body) > MAX_EXCHANGE_BODY_BYTES:
            raise MalformedInput(f"the request body is {len(body)} bytes; the limit is {MAX_EXCHANGE_BODY_BYTES}")
        options = {"method": method, "headers": headers or {}, "body": body, "proxy": proxy, "is_exchange": True}
        spec = {"public_key": b64encode(self._private_key.public_key().public_bytes_raw()).decode()}
        return NewTask(kind=EXCHANGE_KIND, urls=(url,), spec=spec, request=read_options(options), **task_fields)

    def responses_of(self, finished: Iterable[Result | ResultView]) -> list[ExchangeResponse]:
        """Download the responses of finished ``exchange`` tasks as one batch, and return them in the same order."""
        items = list(finished)
        loaded = self._reader.read_results([item for item in items if isinstance(item, ResultView)])
        results = [item if isinstance(item, Result) else next(loaded) for item in items]
        pages = {page.result.task: page for page in self._reader.read_pages(results)}
        return [self._build_response(result, pages.get(result.task)) for result in results]

    def _build_response(self, result: Result, page: Page | None) -> ExchangeResponse:
        from swarm.content.sealing import unseal

        if result.status is not Status.COMPLETED or result.problem:
            return ExchangeResponse(result=result)
        try:
            if page is None or page.problem or not page.outcome.answers or page.outcome.status is None:
                raise MalformedInput((page and page.problem) or "the result contains no response")
            sealed = page.outcome.sealed_head
            head = unseal(sealed, self._private_key).decode("latin-1") if sealed else page.outcome.answers[-1].head
        except MalformedInput as exc:
            return ExchangeResponse(result=attrs.evolve(result, problem=str(exc)))
        fields = (line.partition(": ") for line in head.split("\r\n")[1:])
        headers = tuple((name, value) for name, _, value in fields if name.lower() not in _TRANSFER_HEADERS)
        return ExchangeResponse(
            result=result, status=page.outcome.status, headers=headers, body=page.body, took_s=page.outcome.took_s
        )

    @functools.cached_property
    def _private_key(self) -> X25519PrivateKey:
        from swarm.content.sealing import derive_private_key

        return derive_private_key(self._api_key)
